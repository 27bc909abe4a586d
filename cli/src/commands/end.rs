//! Stops and removes services as Docker does: dependents stop before their dependencies, and the command returns once
//! the processes have exited.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_api::client::{Client, ClientError};
use dunlin_api::{ErrorCode, Exit, NodeState, RemoveRequest, Replica, ReplicaQuery};
use dunlin_deploy::{StopStage, stop_order};
use dunlin_state::model::{RunId, ServiceKey, Slot};
use tokio::time::{Instant, sleep};

use super::show;
use crate::context::Context;
use crate::failure::Failure;
use crate::progress::WaitArgs;

/// The most services removed in one request: few enough for one change of the document.
const MAX_PART: usize = 100;

/// Interval between checks whether the replicas have stopped.
const ASK_EVERY: Duration = Duration::from_millis(200);

/// Stops services and waits until their processes have exited, for `timeout` or else for as long as their
/// `stop_grace_period` allows. Returns the remaining replicas.
pub(super) async fn stop(
    keys: &[ServiceKey],
    timeout: Option<Duration>,
    client: &Client,
) -> Result<Vec<Replica>, ClientError> {
    let mut left = Vec::new();
    for stage in stages(keys, client).await? {
        for key in &stage.services {
            client.stop(key).await?;
        }
        left.extend(remaining(&stage.services, timeout.unwrap_or(stage.limit), client).await?);
    }
    Ok(left)
}

/// Removes services. Returns the removed services, even after an error, and the replicas that remain at the timeout.
pub(super) async fn remove(
    keys: &[ServiceKey],
    wait: &WaitArgs,
    client: &Client,
) -> (BTreeSet<ServiceKey>, Result<Vec<Replica>, ClientError>) {
    let mut removed = BTreeSet::new();
    if wait.detach {
        let result = remove_at_once(keys, &mut removed, client).await;
        return (removed, result.map(|()| Vec::new()));
    }
    let result = remove_in_turn(keys, wait.timeout, &mut removed, client).await;
    (removed, result)
}

async fn remove_in_turn(
    keys: &[ServiceKey],
    timeout: Duration,
    removed: &mut BTreeSet<ServiceKey>,
    client: &Client,
) -> Result<Vec<Replica>, ClientError> {
    let began = Instant::now();
    let mut left = Vec::new();
    for stage in stages(keys, client).await? {
        remove_at_once(&stage.services, removed, client).await?;
        // A replica that does not stop in time must not keep later services from stopping.
        let rest = match timeout.is_zero() {
            true => timeout,
            false => timeout.saturating_sub(began.elapsed()).max(ASK_EVERY),
        };
        left.extend(remaining(&stage.services, rest, client).await?);
    }
    Ok(left)
}

async fn stages(keys: &[ServiceKey], client: &Client) -> Result<Vec<StopStage>, ClientError> {
    let mut specs = BTreeMap::new();
    for key in keys {
        let spec = match client.inspect(key).await {
            Ok(detail) => Some(detail.spec),
            // The stop or removal itself will report the error.
            Err(ClientError::Answered(body)) if body.code == ErrorCode::NoSuchService => None,
            Err(error) => return Err(error),
        };
        specs.insert(key, spec);
    }
    Ok(stop_order(keys, |key| specs.get(key)?.as_ref()))
}

/// Removes services as one change, or as several if there are many.
async fn remove_at_once(
    keys: &[ServiceKey],
    removed: &mut BTreeSet<ServiceKey>,
    client: &Client,
) -> Result<(), ClientError> {
    let parts = keys.chunks(MAX_PART).rev();
    // A stack: the last part is removed next.
    let mut left: Vec<&[ServiceKey]> = parts.collect();
    while let Some(part) = left.pop() {
        match remove_part(part, client).await {
            Ok(()) => removed.extend(part.iter().cloned()),
            Err(ClientError::Answered(body))
                if body.code == ErrorCode::TooLarge && part.len() > 1 =>
            {
                let (first, second) = part.split_at(part.len() / 2);
                left.extend([second, first]);
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

async fn remove_part(part: &[ServiceKey], client: &Client) -> Result<(), ClientError> {
    match part {
        [service] => client.remove(service).await?,
        several => {
            let services = several.to_vec();
            client.remove_all(&RemoveRequest { services }).await?
        }
    };
    Ok(())
}

/// Waits until no replica of these services is left on reachable nodes. Returns those that remain at the timeout; a
/// timeout of 0 waits forever.
pub(super) async fn still_running(
    services: &[ServiceKey],
    timeout: Duration,
    client: &Client,
) -> Result<Vec<Replica>, ClientError> {
    let mut left = remaining(services, timeout, client).await?;
    left.retain(|replica| answers(replica.node_state));
    Ok(left)
}

/// Like [`still_running`], but also returns replicas on unreachable nodes, without waiting for them. They may still
/// run, and stop when their nodes are back.
pub(super) async fn remaining(
    services: &[ServiceKey],
    timeout: Duration,
    client: &Client,
) -> Result<Vec<Replica>, ClientError> {
    let began = Instant::now();
    loop {
        let left = listed(services, client).await?;
        let is_over = !timeout.is_zero() && began.elapsed() > timeout;
        if is_over || !left.iter().any(|replica| answers(replica.node_state)) {
            return Ok(left);
        }
        sleep(ASK_EVERY).await;
    }
}

/// The replicas beyond the new scale that are on unreachable nodes.
pub(super) async fn unheard(
    service: &ServiceKey,
    replicas: u32,
    client: &Client,
) -> Result<Vec<Replica>, ClientError> {
    let mut left = listed(std::slice::from_ref(service), client).await?;
    left.retain(|replica| {
        let is_beyond = replica.slot >= Slot::Replica(replicas);
        is_beyond && !answers(replica.node_state)
    });
    Ok(left)
}

/// The replicas of these services, including those of job runs, that may still have a running process.
async fn listed(services: &[ServiceKey], client: &Client) -> Result<Vec<Replica>, ClientError> {
    let spaces: BTreeSet<&str> = services.iter().map(ServiceKey::namespace).collect();
    let mut found = Vec::new();
    for space in spaces {
        let query = ReplicaQuery {
            namespace: Some(space.to_owned()),
            ..ReplicaQuery::default()
        };
        // A removed service cannot be queried by name, so list its whole namespace.
        let replicas = client.replicas(&query).await?.replicas;
        found.extend(replicas.into_iter().filter(|replica| {
            let job = RunId::of_service(&replica.service).map(|(job, _)| job);
            let is_one = |key: &ServiceKey| services.contains(key);
            let is_gone = replica.phase.has_ended() || replica.node_state == NodeState::Left;
            !is_gone && (is_one(&replica.service) || job.as_ref().is_some_and(is_one))
        }));
    }
    Ok(found)
}

/// Whether a node in this state can stop replicas now. Other nodes do so when they are back.
fn answers(state: NodeState) -> bool {
    match state {
        NodeState::Alive | NodeState::Suspect => true,
        NodeState::Down | NodeState::Left => false,
    }
}

/// Reports replicas that remain after their services were stopped or removed.
pub(super) fn report(left: &[Replica], context: &mut Context) -> Result<Exit, Failure> {
    let mut exit = Exit::Ok;
    for replica in left {
        let name = show::slot_name(&context.display(&replica.service), replica.slot);
        let node = &replica.node_name;
        let text = match answers(replica.node_state) {
            true => {
                exit = Exit::TimedOut;
                format!(
                    "{name} still runs on {node}; it is being stopped, and killed when its \
                     `stop_grace_period` is over"
                )
            }
            false => {
                if exit == Exit::Ok {
                    exit = Exit::Unreachable;
                }
                format!(
                    "{node} does not answer: {name} may still run there, and is stopped when {node} is back"
                )
            }
        };
        context.out.note(text)?;
    }
    Ok(exit)
}
