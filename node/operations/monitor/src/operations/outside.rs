//! Named external addresses: alert receivers and log targets.

use dunlin_api::{ErrorCode, routes};
use dunlin_base::Failure;
use dunlin_core::engine::Engine;
use dunlin_state::desired::Item;
use dunlin_state::model::{ItemKey, LogTarget, Receiver};

use crate::Monitor;

/// The kind of an external address.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Purpose {
    Alerts,
    Logs,
}

impl Purpose {
    /// Finds the secret that holds an address, and returns it with the address's name.
    pub(crate) async fn find(
        self,
        context: &Monitor,
        (namespace, name): routes::AddressKey,
    ) -> Result<(String, ItemKey, Item), Failure> {
        let (prefix, what, list) = match self {
            Self::Alerts => (Receiver::PREFIX, "receiver of alerts", "dunlin alert ls"),
            Self::Logs => (LogTarget::PREFIX, "target of logs", "dunlin ship ls"),
        };

        let key = ItemKey::new(&namespace, &format!("{prefix}{name}"));
        let key = key.map_err(|bad| Failure::new(ErrorCode::BadRequest, bad.to_string()))?;
        let asked = key.clone();
        let find = move |engine: &Engine| engine.desired().items.secrets.get(&asked).cloned();
        let found = context.engine.ask(find).await?;
        match found
            .filter(|item| Receiver::is(&key, &item.labels) || LogTarget::is(&key, &item.labels))
        {
            Some(item) => Ok((name, key, Item::clone(&item))),
            None => {
                let text = format!("no {what} is named '{name}'");
                let failure = Failure::new(ErrorCode::NoSuchItem, text);
                Err(Failure(failure.0.with_hint(format!("`{list}` lists them"))))
            }
        }
    }
}
