//! Runs health probes against replicas.
//!
//! Each probe is one task with a hard timeout, after which it has failed and any process started for it has been
//! killed. There is at most one task per check of a replica: a later probe replaces an earlier one, and all of them end
//! with the replica. Concurrency is bounded. Other probes wait, and their timeout starts only when they run.

mod grpc;
mod http;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dunlin_core::io::{Probe, ProbeOrder, RuntimeEvent, SidecarProbe, WorkloadId};
use dunlin_state::model::{HttpScheme, HttpTest};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::{AbortHandle, Id, JoinError, JoinSet};

use super::Shared;

/// Connections and requests under way at the same time. Each holds a descriptor; a healthy replica
/// answers in milliseconds.
const PARALLEL_CALLS: usize = 64;

/// Commands that run at the same time: each is at least one process.
const PARALLEL_COMMANDS: usize = 8;

type Key = (WorkloadId, u8);

pub(super) struct Prober {
    tasks: JoinSet<()>,
    running: BTreeMap<Key, AbortHandle>,
    keys: BTreeMap<Id, Key>,
    calls: Arc<Semaphore>,
    commands: Arc<Semaphore>,
}

impl Prober {
    pub(super) fn new() -> Self {
        Self {
            tasks: JoinSet::new(),
            running: BTreeMap::new(),
            keys: BTreeMap::new(),
            calls: Arc::new(Semaphore::new(PARALLEL_CALLS)),
            commands: Arc::new(Semaphore::new(PARALLEL_COMMANDS)),
        }
    }

    pub(super) fn start(
        &mut self,
        order: ProbeOrder,
        shared: Arc<Shared>,
        events: mpsc::Sender<RuntimeEvent>,
    ) {
        let key = (order.id.workload.clone(), order.id.check);
        let turns = match &order.probe {
            Probe::Tcp(_) | Probe::Http { .. } => self.calls.clone(),
            Probe::Exec(_) | Probe::Sidecar(_, SidecarProbe::Exec(_)) => self.commands.clone(),
            // These mostly wait, and must not hold up others.
            Probe::Sidecar(..) => Arc::new(Semaphore::new(1)),
        };
        let handle = self.tasks.spawn(async move {
            // The semaphore is never closed.
            let _turn = turns.acquire().await;
            let result = patiently(&order, &shared).await;
            // If the receiver is gone, the daemon is shutting down.
            let _ = events
                .send(RuntimeEvent::Probed {
                    id: order.id,
                    result,
                })
                .await;
        });
        self.keys.insert(handle.id(), key.clone());
        if let Some(earlier) = self.running.insert(key, handle) {
            earlier.abort();
        }
    }

    /// Ends the probes of an attempt that has ended.
    pub(super) fn forget(&mut self, workload: &WorkloadId) {
        let all = (workload.clone(), 0)..=(workload.clone(), u8::MAX);
        self.running
            .range(all)
            .for_each(|(_, handle)| handle.abort());
    }

    /// Waits until a probe has ended. Never completes while no probe is running.
    pub(super) async fn ended(&mut self) -> Result<(), JoinError> {
        let (id, result) = match self.tasks.join_next_with_id().await {
            Some(Ok((id, ()))) => (id, Ok(())),
            Some(Err(error)) if error.is_cancelled() => (error.id(), Ok(())),
            Some(Err(error)) => (error.id(), Err(error)),
            None => std::future::pending().await,
        };
        if let Some(key) = self.keys.remove(&id)
            && self.running.get(&key).is_some_and(|h| h.id() == id)
        {
            self.running.remove(&key);
        }
        result
    }
}

/// Retries a probe that failed during a freeze. A replica that is frozen for a snapshot cannot respond, but is not
/// unhealthy.
async fn patiently(order: &ProbeOrder, shared: &Shared) -> Result<(), String> {
    loop {
        let times = shared.freezer.runs(&order.id.workload).await;
        let result = attempt(order, shared).await;
        if result.is_ok() || shared.freezer.times() == times {
            return result;
        }
    }
}

async fn attempt(order: &ProbeOrder, shared: &Shared) -> Result<(), String> {
    let limit = Duration::from_millis(order.timeout_ms);
    let id = &order.id.workload;
    match &order.probe {
        Probe::Tcp(address) => call(*address, None, limit).await,
        Probe::Http { address, test } => call(*address, Some(test), limit).await,
        Probe::Sidecar(name, probe) => shared.probe_sidecar(id, name, probe, limit).await,
        // The command enforces the time limit itself, and kills all its descendants.
        Probe::Exec(command) => shared.execute(id, command, limit).await,
    }
}

/// Connects, and sends the request if there is one.
pub(super) async fn call(
    address: SocketAddr,
    request: Option<&HttpTest>,
    limit: Duration,
) -> Result<(), String> {
    let call = async {
        match request {
            None => connect(address).await.map(drop),
            Some(test) if test.scheme == Some(HttpScheme::Grpc) => {
                grpc::check(address, test.path.trim_start_matches('/')).await
            }
            Some(test) => http::get(address, test).await,
        }
    };
    tokio::time::timeout(limit, call)
        .await
        .unwrap_or_else(|_elapsed| Err(no_answer(limit)))
}

pub(super) fn no_answer(limit: Duration) -> String {
    format!("no answer within {} s", limit.as_secs_f64())
}

async fn connect(address: SocketAddr) -> Result<TcpStream, String> {
    TcpStream::connect(address)
        .await
        .map_err(|error| format!("cannot connect to {address}: {error}"))
}

impl Shared {
    async fn probe_sidecar(
        &self,
        replica: &WorkloadId,
        name: &str,
        probe: &SidecarProbe,
        limit: Duration,
    ) -> Result<(), String> {
        let (docker, id) = (
            self.docker.as_ref().ok_or("this node runs no containers")?,
            match name {
                "" => replica.clone(),
                name => replica.of_companion(name),
            },
        );
        match probe {
            SidecarProbe::Exec(command) => self.execute(&id, command, limit).await,
            SidecarProbe::Watch => docker.watch_sidecar(&id, limit).await,
            SidecarProbe::Restart => docker.restart_container(replica, &id).await,
        }
    }

    /// Runs a command beside a replica; an error unless it ends with code 0.
    pub(crate) async fn execute(
        &self,
        id: &WorkloadId,
        command: &[String],
        limit: Duration,
    ) -> Result<(), String> {
        for runtime in self.all() {
            match runtime.execute(id, command, limit).await {
                None => {}
                Some(Ok(done)) if done.code == 0 => return Ok(()),
                Some(Ok(done)) => return Err(done.describe()),
                Some(Err(reason)) => return Err(reason),
            }
        }
        Err("the replica does not run any more".to_owned())
    }
}
