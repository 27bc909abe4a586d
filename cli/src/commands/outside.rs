//! Named external addresses: alert receivers and log targets. Each is stored as a secret, with a label that shows the
//! address without its passwords.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::Read as _;
use std::str::FromStr;

use dunlin_api::ItemRequest;
use dunlin_state::model::{ItemKey, ItemKind, LogTarget, Receiver};

use crate::context::Context;
use crate::failure::Failure;

/// The maximum length of a secret's name, in characters.
const MAX_NAME: usize = 64;

/// The kind of external address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Alerts,
    Logs,
}

impl Purpose {
    /// The name prefix of this kind's secrets.
    fn prefix(self) -> &'static str {
        match self {
            Self::Alerts => Receiver::PREFIX,
            Self::Logs => LogTarget::PREFIX,
        }
    }

    /// The key of the secret for this name. It covers all services unless a namespace was given.
    pub(super) fn key(self, name: &str, context: &Context) -> Result<ItemKey, Failure> {
        let (everything, what) = match self {
            Self::Alerts => (Receiver::EVERYTHING, "a receiver"),
            Self::Logs => (LogTarget::EVERYTHING, "a place for logs"),
        };
        let namespace = context.namespace.as_deref().unwrap_or(everything);
        let secret = format!("{}{name}", self.prefix());
        ItemKey::new(namespace, &secret).map_err(|_bad| {
            let most = MAX_NAME - self.prefix().len();
            Failure::usage(format!(
                "'{name}' cannot name {what}: use up to {most} of a-z, A-Z, 0-9, '_', '.' and '-'"
            ))
        })
    }

    pub(super) fn request<A: FromStr<Err: Display> + Display>(
        self,
        address: &str,
    ) -> Result<(A, ItemRequest), Failure> {
        let parsed = address.parse::<A>();
        let parsed = parsed.map_err(|error| Failure::usage(error.to_string()))?;
        let label = match self {
            Self::Alerts => Receiver::SHOWN,
            Self::Logs => LogTarget::SHOWN,
        };
        let request = ItemRequest {
            value: data_encoding::BASE64.encode(address.as_bytes()),
            labels: Some(BTreeMap::from([(label.to_owned(), parsed.to_string())])),
            existing: None,
        };
        Ok((parsed, request))
    }

    /// Stores an address under a name; `-` reads it from standard input. `test` is the hint on how to test it.
    pub(super) async fn add<A>(
        self,
        (name, address): (&str, &str),
        test: &str,
        context: &mut Context,
    ) -> Result<(), Failure>
    where
        A: FromStr<Err: Display> + Display,
    {
        let address = match address {
            "-" => read_address()?,
            address => address.trim().to_owned(),
        };
        let (parsed, request) = self.request::<A>(&address)?;
        let (kind, key) = (ItemKind::Secret, self.key(name, context)?);
        let answer = context.client.put_item(kind, &key, &request).await?;
        match context.json {
            true => context.out.json(&answer)?,
            false => context.out.line(format!("{name}: {parsed}; {test}"))?,
        }
        Ok(())
    }
}

/// Removes addresses, given as pairs of name and secret key.
pub(super) async fn remove(
    found: &[(String, ItemKey)],
    context: &mut Context,
) -> Result<(), Failure> {
    for (name, key) in found {
        context.client.remove_item(ItemKind::Secret, key).await?;
        if !context.json {
            context.out.line(name)?;
        }
    }
    if context.json {
        let names: Vec<&String> = found.iter().map(|(name, _)| name).collect();
        context.out.json(&serde_json::json!({ "removed": names }))?;
    }
    Ok(())
}

pub(super) fn read_address() -> Result<String, Failure> {
    let mut text = String::new();
    // More than any address has, so overlong input fails to parse.
    let read = std::io::stdin()
        .lock()
        .take(4_096)
        .read_to_string(&mut text);
    read.map_err(|source| Failure::System {
        message: "cannot read the address from standard input".to_owned(),
        source,
    })?;
    Ok(text.trim().to_owned())
}
