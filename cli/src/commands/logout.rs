//! `dunlin logout`

use clap::Args;
use dunlin_api::client::ClientError;
use dunlin_api::{ErrorBody, ErrorCode, Exit};
use dunlin_state::model::{ItemKind, RegistryLogin};
use serde_json::json;

use super::login;
use crate::context::Context;
use crate::failure::Failure;

/// Arguments of `dunlin logout`.
#[derive(Debug, Args)]
pub struct LogoutArgs {
    /// The registry [default: docker.io]
    #[arg(value_name = "REGISTRY")]
    pub registry: Option<String>,
}

/// Removes a login; running replicas are not affected.
pub async fn run(args: &LogoutArgs, context: &mut Context) -> Result<Exit, Failure> {
    let registry = login::named(args.registry.as_deref())?;
    let key = RegistryLogin::key(&login::namespace(context), &registry);
    let key = key.map_err(|bad| Failure::usage(bad.to_string()))?;
    let place = login::place(context);
    match context.client.remove_item(ItemKind::Secret, &key).await {
        Ok(_) if context.json => {
            let answer = json!({ "registry": registry, "namespace": context.namespace });
            context.out.json(&answer)?;
        }
        Ok(_) => context
            .out
            .line(format!("logged out of {registry} for {place}"))?,
        Err(ClientError::Answered(body)) if body.code == ErrorCode::NoSuchItem => {
            let text = format!("there is no login to {registry} for {place}");
            let body = ErrorBody::new(ErrorCode::NoSuchItem, text)
                .with_hint("`dunlin login --list` shows which there are");
            return Err(ClientError::Answered(body).into());
        }
        Err(error) => return Err(login::explain(error, context)),
    }
    Ok(Exit::Ok)
}
