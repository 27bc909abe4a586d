//! Has the daemon stop or remove services, and reports the replicas that remain.

use std::collections::BTreeSet;
use std::time::Duration;

use dunlin_api::client::{Client, ClientError};
use dunlin_api::{
    Exit, NodeState, PendingStop, Replica, ReplicaQuery, TeardownReport, TeardownRequest,
};
use dunlin_state::model::{RunId, ServiceKey, Slot};
use tokio::time::{Instant, sleep};

use super::{operation, show};
use crate::context::Context;
use crate::failure::Failure;
use crate::progress::WaitArgs;

/// Interval between checks whether the replicas have stopped.
const ASK_EVERY: Duration = Duration::from_millis(200);

/// Stops services and waits until their processes have exited, for `timeout` or else for as long as their
/// `stop_grace_period` allows. Returns the remaining replicas.
pub(super) async fn stop(
    keys: &[ServiceKey],
    timeout: Option<Duration>,
    client: &Client,
) -> Result<Vec<Replica>, ClientError> {
    Ok(tear_down(&stopping(keys, timeout), client).await?.1)
}

pub(super) fn stopping(keys: &[ServiceKey], timeout: Option<Duration>) -> TeardownRequest {
    TeardownRequest {
        services: keys.to_vec(),
        timeout_ms: timeout.map(operation::millis),
        ..TeardownRequest::default()
    }
}

pub(super) fn removal(keys: &[ServiceKey], wait: &WaitArgs) -> TeardownRequest {
    TeardownRequest {
        services: keys.to_vec(),
        remove: true,
        at_once: wait.detach,
        timeout_ms: Some(operation::millis(wait.timeout())),
        ..TeardownRequest::default()
    }
}

/// Returns the daemon's report, and the replicas that it waited for in vain.
pub(super) async fn tear_down(
    request: &TeardownRequest,
    client: &Client,
) -> Result<(TeardownReport, Vec<Replica>), ClientError> {
    let report = operation::patient(client).teardown(request).await?;
    match request.at_once {
        true => Ok((report, Vec::new())),
        false => Ok((report, listed(&request.services, client).await?)),
    }
}

/// Waits until no replica of these services is left on reachable nodes; a timeout of 0 waits forever. Returns those
/// that remain, also on unreachable nodes: they may still run, and stop when their nodes are back.
pub(super) async fn remaining(
    services: &[ServiceKey],
    timeout: Duration,
    client: &Client,
) -> Result<Vec<Replica>, ClientError> {
    remaining_of(services, |_| true, timeout, client).await
}

async fn remaining_of(
    services: &[ServiceKey],
    mut is_meant: impl FnMut(&Replica) -> bool,
    timeout: Duration,
    client: &Client,
) -> Result<Vec<Replica>, ClientError> {
    let began = Instant::now();
    loop {
        let mut left = listed(services, client).await?;
        left.retain(&mut is_meant);
        let is_over = !timeout.is_zero() && began.elapsed() > timeout;
        if is_over || !left.iter().any(|replica| answers(replica.node_state)) {
            return Ok(left);
        }
        sleep(ASK_EVERY).await;
    }
}

/// The replicas beyond the new scale whose nodes are not alive. A service's progress leaves those out, so this waits
/// until a suspected node has stopped them or is marked down.
pub(super) async fn unheard(
    service: &ServiceKey,
    replicas: u32,
    timeout: Duration,
    client: &Client,
) -> Result<Vec<Replica>, ClientError> {
    let mut silent = BTreeSet::new();
    let is_meant = |replica: &Replica| {
        if replica.node_state != NodeState::Alive {
            silent.insert(replica.node);
        }
        replica.slot >= Slot::Replica(replicas) && silent.contains(&replica.node)
    };
    remaining_of(std::slice::from_ref(service), is_meant, timeout, client).await
}

/// The replicas of these services, including those of job runs, that may still have a running process.
pub(super) async fn listed(
    services: &[ServiceKey],
    client: &Client,
) -> Result<Vec<Replica>, ClientError> {
    let spaces: BTreeSet<&str> = services.iter().map(ServiceKey::namespace).collect();
    let mut found = Vec::new();
    for space in spaces {
        // A removed service cannot be queried by name, so list its whole namespace.
        found.extend(unfinished(space, client).await?);
    }
    found.retain(|replica| belongs_to(replica, services));
    Ok(found)
}

/// The replicas in a namespace that may still have a running process, although their services are not among `existing`.
pub(super) async fn orphans(
    namespace: &str,
    existing: &[ServiceKey],
    client: &Client,
) -> Result<Vec<Replica>, ClientError> {
    let mut found = unfinished(namespace, client).await?;
    found.retain(|replica| !belongs_to(replica, existing));
    Ok(found)
}

async fn unfinished(namespace: &str, client: &Client) -> Result<Vec<Replica>, ClientError> {
    let query = ReplicaQuery {
        namespace: Some(namespace.to_owned()),
        ..ReplicaQuery::default()
    };
    let mut replicas = client.replicas(&query).await?.replicas;
    replicas.retain(|replica| !replica.phase.has_ended() && replica.node_state != NodeState::Left);
    Ok(replicas)
}

fn belongs_to(replica: &Replica, services: &[ServiceKey]) -> bool {
    let job = RunId::of_service(&replica.service).map(|(job, _)| job);
    let is_one = |key: &ServiceKey| services.contains(key) || services.contains(&key.template());
    is_one(&replica.service) || job.as_ref().is_some_and(is_one)
}

/// Whether a node in this state can stop replicas now. Other nodes do so when they are back.
pub(super) fn answers(state: NodeState) -> bool {
    match state {
        NodeState::Alive | NodeState::Suspect => true,
        NodeState::Down | NodeState::Left => false,
    }
}

/// Reports replicas that remain after their services were stopped or removed. The daemon decides whether one on a node
/// that is away is a reason to fail.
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
                // The daemon names no stop if the service was deployed or started again meanwhile.
                let stop = replica.pending_stop.clone().unwrap_or_else(|| PendingStop {
                    note: format!(
                        "{node} does not answer: {name} may still run there, and is stopped when {node} is back"
                    ),
                    doubtful: true,
                });
                if stop.doubtful && exit == Exit::Ok {
                    exit = Exit::Unreachable;
                }
                stop.note
            }
        };
        context.out.note(text)?;
    }
    Ok(exit)
}
