//! Named external addresses: alert receivers and log targets.

use axum::extract::Path;
use axum::extract::rejection::PathRejection;
use dunlin_api::ErrorCode;
use dunlin_core::engine::Engine;
use dunlin_state::desired::Item;
use dunlin_state::model::{ItemKey, LogTarget, Receiver};

use super::{Context, Failure};

/// Namespace and name from the URL path.
pub(super) type NamePath = Result<Path<(String, String)>, PathRejection>;

/// The kind of an external address.
#[derive(Debug, Clone, Copy)]
pub(super) enum Purpose {
    Alerts,
    Logs,
}

impl Purpose {
    /// Finds the secret that holds an address, and returns it with the address's name.
    pub(super) async fn find(
        self,
        context: &Context,
        path: NamePath,
    ) -> Result<(String, ItemKey, Item), Failure> {
        let (prefix, what, list) = match self {
            Self::Alerts => (Receiver::PREFIX, "receiver of alerts", "dunlin alert ls"),
            Self::Logs => (LogTarget::PREFIX, "target of logs", "dunlin ship ls"),
        };
        let Path((namespace, name)) = path?;
        let key = ItemKey::new(&namespace, &format!("{prefix}{name}"));
        let key = key.map_err(|bad| Failure::new(ErrorCode::BadRequest, bad.to_string()))?;
        let asked = key.clone();
        let find = move |engine: &Engine| engine.desired().items.secrets.get(&asked).cloned();
        match context.engine.ask(find).await? {
            Some(item) => Ok((name, key, Item::clone(&item))),
            None => {
                let text = format!("no {what} is named '{name}'");
                let failure = Failure::new(ErrorCode::NoSuchItem, text);
                Err(Failure(failure.0.with_hint(format!("`{list}` lists them"))))
            }
        }
    }
}
