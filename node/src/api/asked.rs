//! Queries between nodes on behalf of API clients: logs, resource usage, events and roles.

use axum::body::Bytes;
use serde::{Deserialize, Serialize};

use super::events::line;
use super::{Authority, EventLog, events, logs, panel, roles, stats};
use crate::daemon::handle::EngineHandle;
use crate::history::PastQuery;
use dunlin_runtime::RuntimesHandle;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum PeerQuestion {
    Log(logs::PeerQuery),
    /// Logs of replicas that are gone.
    KeptLogs(logs::KeptQuery),
    Usage(stats::UsageQuery),
    Events(events::PastQuery),
    /// Resource usage since a given time.
    Past(PastQuery),
    /// The host's current resource usage.
    InUse,
    /// The role with which the node signs changes.
    Role,
    /// Redeems a ticket. Only admin nodes can do this.
    Redeem(panel::Redeem),
    /// Requests a certificate for a user that an OpenID provider has authenticated.
    SignIn(Box<panel::SignIn>),
}

pub(crate) async fn answer_peer(
    runtimes: &RuntimesHandle,
    engine: &EngineHandle,
    (events, people): (&EventLog, &dyn Authority),
    request: &[u8],
) -> Bytes {
    match serde_json::from_slice(request) {
        Ok(PeerQuestion::Log(query)) => line(&logs::read_here(runtimes, query).await),
        Ok(PeerQuestion::KeptLogs(query)) => line(&logs::read_kept(runtimes, query).await),
        Ok(PeerQuestion::Usage(query)) => {
            let used = stats::read_here(runtimes, engine, query).await;
            line(&Ok::<_, String>(used))
        }
        Ok(PeerQuestion::Events(query)) => line(&Ok::<_, String>(events.read(query).await)),
        Ok(PeerQuestion::Past(query)) => line(&stats::look_back(events, query).await),
        Ok(PeerQuestion::InUse) => line(&Ok::<_, String>(events.history().in_use())),
        Ok(PeerQuestion::Role) => {
            let role = engine.ask(roles::own).await;
            line(&role.map_err(|error| error.to_string()))
        }
        Ok(PeerQuestion::SignIn(login)) => line(&login.answer(engine, people).await),
        Ok(PeerQuestion::Redeem(redeem)) => line(&redeem.answer(people)),
        Err(error) => line(&Err::<(), _>(format!(
            "this node does not understand the request: {error}"
        ))),
    }
}
