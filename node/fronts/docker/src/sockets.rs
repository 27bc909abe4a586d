//! Accepts the clients of a Unix socket, and looks after the replicas that mount one.

use std::path::PathBuf;
use std::time::Duration;

use dunlin_base::{Answer, Caller};
use dunlin_state::model::RestartCondition;
use dunlin_swarm::{Json, read_time};
use serde_json::json;
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinSet;

use crate::connection::{self, Access};
use crate::engine::{entries, filtered};
use crate::{Docker, networks};

/// `docker stats` and log viewers keep one for each container.
const MAX_CONNECTIONS: usize = 4_096;

/// Serves for as long as it is polled.
pub async fn accept(
    front: &Docker,
    listener: &UnixListener,
    admit: impl Fn(&UnixStream) -> Access,
) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            Some(_ended) = connections.join_next() => {}
            accepted = listener.accept(), if connections.len() < MAX_CONNECTIONS => match accepted {
                Ok((stream, _)) => drop(connections.spawn(connection::serve(front.clone(), admit(&stream), Box::new(stream)))),
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection to Docker's API");
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
            }
        }
    }
}

/// Runs once, when an engine answers. `renewed` are the sockets that were bound anew at the time `at`.
pub async fn resume(front: &Docker, renewed: &[PathBuf], at: u64) {
    if front
        .services
        .runtimes
        .watch()
        .wait_for(|offer| offer.engine.is_some())
        .await
        .is_err()
    {
        return;
    }
    networks::note_guests(front).await;
    if !renewed.is_empty()
        && let Err(failure) = restart_users(front, renewed, at).await
    {
        tracing::warn!(error = %failure.0, "replicas that mount docker.sock may need a restart");
    }
}

/// A mount keeps the socket of the daemon that has crashed.
async fn restart_users(front: &Docker, renewed: &[PathBuf], at: u64) -> Answer<()> {
    let own = filtered(
        "/containers/json?",
        &json!({"label": [format!("io.dunlin.node={}", front.services.node)]}),
    );
    for user in entries(front.get(&own).await?) {
        if !user["Mounts"]
            .items()
            .iter()
            .any(|mount| renewed.contains(&mount["Source"].text().into()))
        {
            continue;
        }
        let (id, labels) = (user["Id"].text(), &user["Labels"]);
        let key = format!(
            "{}/{}",
            labels["io.dunlin.namespace"].text(),
            labels["io.dunlin.service"].text()
        );
        let desired = front.look(&Caller::member()).await?.desired;
        let service = key
            .parse()
            .ok()
            .and_then(|key| desired.services.get(&key))
            .filter(|service| service.spec.job.is_none());
        let verb = match service.map(|service| service.spec.restart.condition) {
            Some(RestartCondition::Any) => "stop",
            // After a clean exit it would stay down.
            Some(RestartCondition::OnFailure) => "kill",
            Some(RestartCondition::Never) | None => continue,
        };
        if read_time(
            front.get(&format!("/containers/{id}/json")).await?["State"]["StartedAt"].text(),
        ) < Some(at)
        {
            front.services.record(true, format!("a replica of {key} restarts, because its docker.sock has ended with the previous daemon"));
            front
                .call("POST", &format!("/containers/{id}/{verb}"), None)
                .await?;
        }
    }
    Ok(())
}
