//! Runs health probes against replicas.
//!
//! Each probe is one task with a hard timeout, after which it has failed and any process started for it has been
//! killed. There is at most one task per check of a replica: a later probe replaces an earlier one, and all of them end
//! with the replica. Concurrency is bounded. Other probes wait, and their timeout starts only when they run.

mod grpc;
mod http;

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use dunlin_state::desired::ProgramText;
use dunlin_state::model::{HttpScheme, HttpTest, ServiceKey};
use dunlin_workloads::{Probe, ProbeOrder, RuntimeEvent, SidecarProbe, WorkloadId};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::{AbortHandle, Id, JoinError, JoinSet};

use super::Shared;
use crate::network::CHECK_PORTS;

/// Connections and requests under way at the same time. Each holds a descriptor; a healthy replica
/// answers in milliseconds.
const PARALLEL_CALLS: usize = 64;

/// Commands that run at the same time: each is at least one process.
const PARALLEL_COMMANDS: usize = 8;

/// The pause before a command is tried again that the container engine has not run.
const ENGINE_PAUSE: Duration = Duration::from_secs(1);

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
            let result = patiently(&order, &shared, &turns).await;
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

/// Repeats a probe whose failure says nothing about the replica: the replica was frozen for a snapshot, or the container
/// engine has not run the command.
async fn patiently(
    order: &ProbeOrder,
    shared: &Shared,
    turns: &Semaphore,
) -> Result<(), ProgramText> {
    loop {
        // The semaphore is never closed.
        let turn = turns.acquire().await;
        let times = shared.freezer.runs(&order.id.workload).await;
        let result = attempt(order, shared).await;
        drop(turn);
        match result {
            Err(NoResult::Unknown(_)) => tokio::time::sleep(ENGINE_PAUSE).await,
            Err(NoResult::Failed(_)) if shared.freezer.times() != times => {}
            result => return result.map_err(NoResult::into_reason),
        }
    }
}

/// Why a check or a command has not succeeded, or has no exit code.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum NoResult {
    Failed(ProgramText),
    /// The container engine has not run it, or does not say how it ended. That says nothing about the replica.
    Unknown(String),
}

impl From<String> for NoResult {
    fn from(reason: String) -> Self {
        Self::Failed(reason.into())
    }
}

impl NoResult {
    pub(super) fn into_reason(self) -> ProgramText {
        match self {
            Self::Failed(reason) => reason,
            Self::Unknown(reason) => reason.into(),
        }
    }
}

async fn attempt(order: &ProbeOrder, shared: &Shared) -> Result<(), NoResult> {
    let limit = Duration::from_millis(order.timeout_ms);
    let id = &order.id.workload;
    let port = |address| Port {
        address,
        is_limited: shared.limits_bandwidth(&id.slot.service),
    };
    match &order.probe {
        Probe::Tcp(address) => Ok(call(port(*address), None, limit).await?),
        Probe::Http { address, test } => Ok(call(port(*address), Some(test), limit).await?),
        Probe::Sidecar(name, probe) => shared.probe_sidecar(id, name, probe, limit).await,
        // The command enforces the time limit itself, and kills all its descendants.
        Probe::Exec(command) => shared.execute(id, command, limit).await,
    }
}

/// A port of a replica.
#[derive(Debug, Clone, Copy)]
pub(super) struct Port {
    address: SocketAddr,
    /// Whether the replica has a limit of bandwidth, which a check must bypass.
    is_limited: bool,
}

impl From<SocketAddr> for Port {
    fn from(address: SocketAddr) -> Self {
        Self {
            address,
            is_limited: false,
        }
    }
}

/// Connects, and sends the request if there is one.
pub(super) async fn call(
    port: impl Into<Port>,
    request: Option<&HttpTest>,
    limit: Duration,
) -> Result<(), String> {
    let port = port.into();
    let call = async {
        match request {
            None => connect(port).await.map(drop),
            Some(test) if test.scheme == Some(HttpScheme::Grpc) => {
                grpc::check(port, test.path.trim_start_matches('/')).await
            }
            Some(test) => http::get(port, test).await,
        }
    };
    tokio::time::timeout(limit, call)
        .await
        .unwrap_or_else(|_elapsed| Err(no_answer(limit)))
}

pub(super) fn no_answer(limit: Duration) -> String {
    format!("no answer within {} s", limit.as_secs_f64())
}

async fn connect(
    Port {
        address,
        is_limited,
    }: Port,
) -> Result<TcpStream, String> {
    let connected = match is_limited && address.is_ipv4() {
        true => connect_past_limit(address).await,
        false => TcpStream::connect(address).await,
    };
    connected.map_err(|error| format!("cannot connect to {address}: {error}"))
}

/// Connects from one of [`CHECK_PORTS`]. A few may be taken, or still remember an earlier check.
async fn connect_past_limit(address: SocketAddr) -> io::Result<TcpStream> {
    static NEXT: AtomicU8 = AtomicU8::new(0);

    for _ in 0..=u8::MAX {
        let own = CHECK_PORTS + u16::from(NEXT.fetch_add(1, Ordering::Relaxed));
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        if socket.bind((Ipv4Addr::UNSPECIFIED, own).into()).is_ok() {
            match socket.connect(address).await {
                Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => {}
                connected => return connected,
            }
        }
    }
    TcpStream::connect(address).await
}

impl Shared {
    fn limits_bandwidth(&self, service: &ServiceKey) -> bool {
        self.routes.get().is_some_and(|routes| {
            let table = routes.borrow();
            let guard = table.guards.services.get(service);
            guard.is_some_and(|guard| !guard.bandwidth.is_unlimited())
        })
    }

    async fn probe_sidecar(
        &self,
        replica: &WorkloadId,
        name: &str,
        probe: &SidecarProbe,
        limit: Duration,
    ) -> Result<(), NoResult> {
        let (docker, id) = (
            self.docker
                .as_ref()
                .ok_or_else(|| "this node runs no containers".to_owned())?,
            match name {
                "" => replica.clone(),
                name => replica.of_companion(name),
            },
        );
        match probe {
            SidecarProbe::Exec(command) => self.execute(&id, command, limit).await,
            SidecarProbe::Watch => docker
                .watch_sidecar(&id, limit)
                .await
                .map_err(NoResult::Failed),
            SidecarProbe::Restart => Ok(docker.restart_container(replica, &id).await?),
        }
    }

    /// Runs a command beside a replica; an error unless it ends with code 0.
    pub(crate) async fn execute(
        &self,
        id: &WorkloadId,
        command: &[String],
        limit: Duration,
    ) -> Result<(), NoResult> {
        for runtime in self.all() {
            match runtime.execute(id, command, limit).await {
                None => {}
                Some(Ok(done)) if done.code == 0 => return Ok(()),
                Some(Ok(done)) => return Err(NoResult::Failed(done.describe())),
                Some(Err(reason)) => return Err(reason),
            }
        }
        Err("the replica does not run any more".to_owned().into())
    }
}
