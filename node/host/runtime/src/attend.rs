//! Gives the program of an attended run the input and output of a client.
//!
//! The client and the start of the attempt arrive in either order, and meet by their slot. The attempt starts only when
//! the client is there, so no output precedes it. It is stopped when the client leaves.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use dunlin_state::model::SlotId;
use dunlin_workloads::{Workload, WorkloadId};
use futures::future::{BoxFuture, FutureExt as _, try_join3};
use thiserror::Error;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use crate::exec::{CUT, ExecStdio};
use crate::{Ending, Live, Runtime, RuntimesHandle, Shared, StartContext, StartError, signal};

/// How long a start waits for its client, which usually comes within milliseconds.
const PATIENCE: Duration = Duration::from_secs(30);

/// What a client wants of the program's input and output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConsoleOrder {
    pub stdin: bool,
    /// Lines and columns of the program's terminal, if it gets one.
    pub terminal: Option<(u16, u16)>,
}

/// Why a client gets no exit code, or why its signal was not sent.
#[derive(Debug, Clone, Error)]
pub enum AttendError {
    #[error("another client is attached to the command")]
    Taken,
    #[error("the command did not start: {0}")]
    NotStarted(String),
    #[error("the command does not run")]
    NotRunning,
    #[error("'{0:.20}' is not a signal")]
    UnknownSignal(String),
    #[error("{CUT}")]
    Cut,
    #[error("the command's output broke off: {0}")]
    Broken(String),
    #[error("the command has disappeared, and its exit code is unknown")]
    Lost,
    #[error("the command was stopped before its end, by a user or for the sake of its node")]
    Stopped,
}

/// The daemon's end of a program's input and output.
pub(crate) trait Connection: Send {
    /// Completes when all output was delivered. `ended` is cancelled when the program has exited.
    fn carry<'a>(
        self: Box<Self>,
        stdio: &'a mut ExecStdio,
        ended: &'a CancellationToken,
    ) -> BoxFuture<'a, Result<(), AttendError>>;
}

/// The client, as a runtime sees it.
pub(crate) struct Console {
    /// The attempt itself; the other containers of its pod have no console.
    id: WorkloadId,
    pub(crate) order: ConsoleOrder,
    connected: mpsc::Sender<Box<dyn Connection>>,
}

impl Console {
    /// Hands the streams of the program to the client, once it runs.
    pub(crate) fn connect(&self, connection: impl Connection + 'static) {
        // A client that has left stops the attempt.
        let _left = self.connected.try_send(Box::new(connection));
    }
}

impl<'a> StartContext<'a> {
    pub(crate) fn console_of(&self, id: &WorkloadId) -> Option<&'a Console> {
        self.console.filter(|console| console.id == *id)
    }
}

struct Exit {
    code: i32,
    was_stopped: bool,
}

/// The client, as its attempt sees it.
struct Client {
    order: ConsoleOrder,
    connected: mpsc::Sender<Box<dyn Connection>>,
    ended: oneshot::Sender<Result<Exit, AttendError>>,
    left: CancellationToken,
}

enum Seat {
    Waiting(Client),
    Taken(WorkloadId, Arc<dyn Runtime>),
}

/// The clients of this node's attended runs.
#[derive(Default)]
pub(crate) struct Seats(watch::Sender<BTreeMap<SlotId, Seat>>);

impl Seats {
    pub(crate) fn has_client(&self, id: &WorkloadId) -> bool {
        matches!(self.0.borrow().get(&id.slot), Some(Seat::Taken(own, _)) if own == id)
    }

    /// Waits for the client of an attempt.
    async fn take(&self, id: &WorkloadId, runtime: &Arc<dyn Runtime>) -> Client {
        let mut changes = self.0.subscribe();
        loop {
            let mut found = None;
            self.0.send_if_modified(|seats| {
                if let Some(seat @ Seat::Waiting(_)) = seats.get_mut(&id.slot) {
                    let taken = Seat::Taken(id.clone(), Arc::clone(runtime));
                    found = Some(std::mem::replace(seat, taken));
                }
                false
            });
            if let Some(Seat::Waiting(client)) = found {
                return client;
            }
            // The sender lives as long as `self`.
            let _changed = changes.changed().await;
        }
    }
}

/// Frees a client's seat and stops its program when it is dropped.
struct Presence {
    shared: Arc<Shared>,
    slot: SlotId,
    left: CancellationToken,
}

impl Drop for Presence {
    fn drop(&mut self) {
        self.left.cancel();
        let seats = &self.shared.seats.0;
        seats.send_modify(|seats| drop(seats.remove(&self.slot)));
    }
}

/// A client whose program has not started yet.
pub struct Arrival {
    presence: Presence,
    connected: mpsc::Receiver<Box<dyn Connection>>,
    ended: oneshot::Receiver<Result<Exit, AttendError>>,
}

/// A client whose program has started. Dropping it stops the program.
pub struct Attendance {
    presence: Presence,
    connection: Box<dyn Connection>,
    ended: oneshot::Receiver<Result<Exit, AttendError>>,
}

impl RuntimesHandle {
    /// Lets the attended run in this slot start.
    pub fn attend(&self, slot: &SlotId, order: ConsoleOrder) -> Result<Arrival, AttendError> {
        let (connected, connection) = mpsc::channel(1);
        let (ended, ending) = oneshot::channel();
        let left = CancellationToken::new();
        let client = Client {
            order,
            connected,
            ended,
            left: left.clone(),
        };
        let is_seated = self.shared.seats.0.send_if_modified(|seats| {
            let Entry::Vacant(seat) = seats.entry(slot.clone()) else {
                return false;
            };
            seat.insert(Seat::Waiting(client));
            true
        });
        if !is_seated {
            return Err(AttendError::Taken);
        }
        Ok(Arrival {
            presence: Presence {
                shared: Arc::clone(&self.shared),
                slot: slot.clone(),
                left,
            },
            connected: connection,
            ended: ending,
        })
    }

    /// Sends a signal to the program of an attended run.
    pub async fn signal_attended(&self, slot: &SlotId, name: &str) -> Result<(), AttendError> {
        signal::parse(name).ok_or_else(|| AttendError::UnknownSignal(name.to_owned()))?;
        let (id, runtime) = match self.shared.seats.0.borrow().get(slot) {
            Some(Seat::Taken(id, runtime)) => (id.clone(), Arc::clone(runtime)),
            Some(Seat::Waiting(_)) | None => return Err(AttendError::NotRunning),
        };
        runtime.notify(&id, name).await;
        Ok(())
    }
}

impl Arrival {
    pub async fn started(mut self) -> Result<Attendance, AttendError> {
        let Some(connection) = self.connected.recv().await else {
            let failure = self.ended.await.ok().and_then(Result::err);
            return Err(failure.unwrap_or(AttendError::Lost));
        };
        Ok(Attendance {
            presence: self.presence,
            connection,
            ended: self.ended,
        })
    }
}

impl Attendance {
    /// Carries input and output until the program has ended and all its output was delivered. Returns its exit code.
    pub async fn carry(self, stdio: ExecStdio) -> Result<i32, AttendError> {
        let ExecStdio { input, output, cut } = stdio;
        let has_ended = CancellationToken::new();
        let (to, mut printed) = mpsc::channel(1);
        let carrying = async {
            // The connection outlasts the client. A program that saw the end of its input would take a part for the whole.
            let mut stdio = ExecStdio {
                input,
                output: to,
                cut: CancellationToken::new(),
            };
            self.connection.carry(&mut stdio, &has_ended).await
        };
        let forwarding = async {
            // Docker cannot end a container whose output is not read, so output without a client is discarded.
            while let Some(piece) = printed.recv().await {
                let _left = cut.run_until_cancelled(output.send(piece)).await;
            }
            Ok(())
        };
        let ending = async {
            let _ended = has_ended.drop_guard_ref();
            self.ended.await.unwrap_or(Err(AttendError::Lost))
        };
        let mut all = std::pin::pin!(try_join3(carrying, forwarding, ending));
        let ended = cut.run_until_cancelled(&mut all).await;
        if ended.is_none() {
            self.presence.left.cancel();
            let _ended = all.await;
        }
        let ended = ended.filter(|_| !cut.is_cancelled());
        match ended.ok_or(AttendError::Cut)??.2 {
            // Many programs end with 0 when they are asked to stop.
            Exit {
                code: 0,
                was_stopped: true,
            } => Err(AttendError::Stopped),
            Exit { code, .. } => Ok(code),
        }
    }
}

/// Starts an attempt once its client is there.
pub(crate) async fn start(
    shared: &Arc<Shared>,
    runtime: &Arc<dyn Runtime>,
    workload: &Workload,
    context: StartContext<'_>,
) -> Result<Live, StartError> {
    let waiting = tokio::time::timeout(PATIENCE, shared.seats.take(&workload.id, runtime));
    let client = context.cancel.run_until_cancelled(waiting).await;
    let client = client.ok_or(StartError::Cancelled)?;
    let client = client.map_err(|_elapsed| StartError::permanent("no client is attached to it"))?;
    let console = Console {
        id: workload.id.clone(),
        order: client.order,
        connected: client.connected,
    };
    let cancel = context.cancel.child_token();
    let context = StartContext {
        cancel: &cancel,
        console: Some(&console),
        ..context
    };
    let mut starting = runtime.start(workload, context);
    let started = match client.left.run_until_cancelled(&mut starting).await {
        Some(started) => started,
        None => {
            cancel.cancel();
            starting.await
        }
    };
    let mut live = match started {
        Ok(live) => live,
        Err(error) => {
            let failure = AttendError::NotStarted(error.to_string());
            let _left = client.ended.send(Err(failure));
            return Err(error);
        }
    };
    let program = Program {
        shared: Arc::clone(shared),
        runtime: Arc::clone(runtime),
        workload: workload.clone(),
        left: client.left,
        report: client.ended,
    };
    live.ended = program.watch(live.ended).boxed();
    Ok(live)
}

struct Program {
    shared: Arc<Shared>,
    runtime: Arc<dyn Runtime>,
    workload: Workload,
    left: CancellationToken,
    report: oneshot::Sender<Result<Exit, AttendError>>,
}

impl Program {
    /// Stops the program if its client leaves, and reports its end to the client.
    async fn watch(self, ended: BoxFuture<'static, Ending>) -> Ending {
        let Workload { id, spec, .. } = &self.workload;
        let stopping = async {
            self.left.cancelled().await;
            let signal = spec.stop_signal.clone();
            let grace_ms = spec.stop_grace_ms();
            self.shared.end(&self.runtime, id, signal, grace_ms).await;
            std::future::pending().await
        };
        let ending = tokio::select! {
            ending = ended => ending,
            never = stopping => never,
        };
        let exit = match ending {
            Ending::Exited { code, .. } => Ok(Exit {
                code,
                was_stopped: self.shared.stops.has(id).await,
            }),
            Ending::Lost => Err(AttendError::Lost),
        };
        let _left = self.report.send(exit);
        ending
    }
}
