//! The task that starts, watches and stops one attempt, handling its orders in sequence.

use std::sync::Arc;
use std::time::Duration;

use dunlin_state::desired::ProgramText;
use dunlin_state::model::{BadOutputs, MAX_LAST_WORDS, Outputs, RunId, ServiceSpec};
use dunlin_workloads::{Running, RuntimeEvent, Workload, WorkloadId};
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, StreamExt as _};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::VolumeRoot;
use super::deadline::Deadline;
use super::logs::LogQuery;
use super::prepare::prepared;
use super::select::{self, Choice};
use super::{Ending, Live, Runtime, Shared, StartContext, StartError};

/// Capacity of an attempt's order queue. The engine sends a start, a stop and a removal. The rest is room for repeated
/// orders.
pub(super) const QUEUE: usize = 16;

/// How long the exit event may wait for the last lines of the log. A busy engine takes over a second.
const LAST_WORDS_LIMIT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) enum Order {
    /// Start the attempt, or report again that it runs.
    Start(Box<Workload>, Option<Deadline>),
    /// Extend the lease to this deadline.
    Extend(Deadline),
    /// Send the signal, wait for the grace period, then kill.
    Stop {
        signal: Option<String>,
        grace_ms: u64,
    },
    /// Update the attempt's secrets and configs.
    Refresh(Arc<ServiceSpec>),
    /// Apply the limits of this revision without a restart. The flag says whether the memory limit may fall.
    Resize(String, Arc<ServiceSpec>, bool),
    /// Delete the attempt's remains.
    Remove,
}

pub(super) enum Begin {
    /// Create everything that the attempt needs, without starting it.
    Make(Box<Workload>),
    Start(Box<Workload>, Option<Deadline>),
    /// Take over a running attempt, once the token signals that the engine has been notified of it.
    Adopted(Box<Live>, Arc<dyn Runtime>, CancellationToken),
}

pub(super) struct Done {
    pub(super) id: WorkloadId,
    /// `None` if the attempt was never started.
    pub(super) ending: Option<Ending>,
    /// Orders that arrived after the attempt ended.
    pub(super) rest: mpsc::Receiver<Order>,
}

pub(super) struct Attempt {
    pub(super) id: WorkloadId,
    pub(super) shared: Arc<Shared>,
    pub(super) events: mpsc::Sender<RuntimeEvent>,
    pub(super) orders: mpsc::Receiver<Order>,
}

/// A stop that arrived during startup: signal and grace period in milliseconds.
type Stop = (Option<String>, u64);

impl Attempt {
    /// Runs until the attempt has ended.
    pub(super) async fn run(mut self, begin: Begin) -> Done {
        let ending = match begin {
            Begin::Make(workload) => {
                let made = self.shared.make(&workload, &self.events).await;
                self.send(prepared(&workload, made)).await;
                return self.done(None);
            }
            Begin::Start(workload, dead_by) => self.start(&workload, dead_by).await,
            Begin::Adopted(live, runtime, announced) => {
                announced.cancelled().await;
                self.watch(*live, runtime, None, None).await
            }
        };
        // When the daemon shuts down, the replica keeps running and still needs its files.
        if !self.orders.is_closed() {
            if let Some(docker) = &self.shared.docker {
                docker.end_companions(&self.id).await;
            }
            self.shared.remove_files(&self.id).await;
        }
        if let Some(ending) = ending {
            let event = self.last_event(ending).await;
            self.send(event).await;
        }
        self.done(ending)
    }

    fn done(self, ending: Option<Ending>) -> Done {
        Done {
            id: self.id,
            ending,
            rest: self.orders,
        }
    }

    async fn start(
        &mut self,
        workload: &Workload,
        mut dead_by: Option<Deadline>,
    ) -> Option<Ending> {
        let (choice, runtime) = match self.shared.runtime_for(workload) {
            Ok(chosen) => chosen,
            Err(error) => return self.not_started(error).await,
        };
        if let Err(error) = self.shared.check_rules(workload, choice).await {
            return self.not_started(error).await;
        }
        if let Err(error) = self.shared.prepare_files(workload, choice).await {
            return self.not_started(error).await;
        }
        let cancel = CancellationToken::new();
        let (mut stop, mut refresh) = (None, None);
        let events = self.events.clone();
        let context = StartContext {
            events: &events,
            cancel: &cancel,
            dead_by,
            console: None,
        };
        let shared = Arc::clone(&self.shared);
        let mut starting = if workload.spec.is_attended() {
            Box::pin(super::attend::start(&shared, &runtime, workload, context))
        } else {
            runtime.start(workload, context)
        };
        let result = loop {
            tokio::select! {
                result = &mut starting => break result,
                Some(order) = self.orders.recv() => match order {
                    Order::Stop { signal, grace_ms } => {
                        cancel.cancel();
                        stop = Some((signal, grace_ms));
                    }
                    // The attempt is already starting, and an attempt that is about to run is not removed.
                    Order::Start(..) | Order::Remove | Order::Resize(..) => {}
                    Order::Extend(later) => dead_by = Some(later),
                    // A refresh that arrives during startup is applied once the attempt runs.
                    Order::Refresh(spec) => refresh = Some(spec),
                },
            }
        };
        drop(starting);
        match result {
            Ok(live) => {
                let running = live.running.clone();
                self.send(RuntimeEvent::Started(running)).await;
                if let Some(spec) = refresh {
                    self.refresh(&spec, &runtime).await;
                }
                if let Some(dead_by) = dead_by {
                    runtime.extend(&self.id, dead_by).await;
                }
                self.watch(live, runtime, stop, dead_by).await
            }
            Err(error) => self.not_started(error).await,
        }
    }

    async fn not_started(&self, error: StartError) -> Option<Ending> {
        let (reason, permanent, of_program) = match error {
            StartError::Cancelled => return Some(Ending::Lost),
            StartError::Failed { reason, permanent } => (reason.into(), permanent, false),
            StartError::Init(reason) => (reason, false, true),
        };
        self.send(RuntimeEvent::StartFailed {
            id: self.id.clone(),
            reason,
            permanent,
            of_program,
        })
        .await;
        None
    }

    /// Returns how the attempt has ended; `None` if the daemon shuts down first.
    async fn watch(
        &mut self,
        mut live: Live,
        runtime: Arc<dyn Runtime>,
        mut stop: Option<Stop>,
        mut dead_by: Option<Deadline>,
    ) -> Option<Ending> {
        loop {
            let container = live.running.workload.clone();
            let ending = self.watch_run(live, runtime.clone(), stop.take(), &mut dead_by);
            let ending = ending.await?;
            let Some(resumed) = self.resumed(&container, &runtime, &mut dead_by).await else {
                return Some(ending);
            };
            live = resumed;
            self.send(RuntimeEvent::Started(live.running.clone())).await;
            if let Some(dead_by) = dead_by {
                runtime.extend(&self.id, dead_by).await;
            }
        }
    }

    /// If `docker stop` has ended the container, waits for its `docker start`. `None` if the attempt is over.
    async fn resumed(
        &mut self,
        container: &str,
        runtime: &Arc<dyn Runtime>,
        dead_by: &mut Option<Deadline>,
    ) -> Option<Live> {
        let docker = self.shared.docker.clone();
        let docker = docker.filter(|docker| docker.is_stopped_outside(container))?;
        let id = self.id.clone();
        self.send(RuntimeEvent::StoppedOutside(id.clone())).await;
        let mut resumed = Box::pin(docker.resumed(&id, container));
        loop {
            tokio::select! {
                biased;
                order = self.orders.recv() => match order? {
                    Order::Stop { .. } => return None,
                    Order::Extend(later) => *dead_by = Some(later),
                    Order::Refresh(spec) => self.refresh(&spec, runtime).await,
                    Order::Start(..) | Order::Resize(..) | Order::Remove => {}
                },
                () = lapse(*dead_by), if dead_by.is_some() => return None,
                live = &mut resumed => return live,
            }
        }
    }

    async fn watch_run(
        &mut self,
        live: Live,
        runtime: Arc<dyn Runtime>,
        stop: Option<Stop>,
        dead_by: &mut Option<Deadline>,
    ) -> Option<Ending> {
        let Live { running, mut ended } = live;
        let id = self.id.clone();
        let shared = self.shared.clone();
        let end = |signal, grace_ms| -> BoxFuture<'_, ()> {
            Box::pin(shared.end(&runtime, &id, signal, grace_ms))
        };
        let mut listening = self.listening(&running, runtime.choice());
        let mut ports = None;
        let docker = shared.docker.as_ref();
        let mut detached = docker.map(|docker| docker.detached(running.workload.clone()));
        let mut gone: Option<BoxFuture<'_, ()>> = None;
        let mut stopping: Option<BoxFuture<'_, ()>> =
            stop.map(|(signal, grace)| end(signal, grace));
        loop {
            tokio::select! {
                biased;
                ending = &mut ended => return Some(ending),
                order = self.orders.recv() => match order {
                    Some(Order::Start(..)) => {
                        self.send(RuntimeEvent::Started(running.clone())).await;
                        if let Some(event) = ports.clone() {
                            self.send(event).await;
                        }
                    }
                    Some(Order::Stop { signal, grace_ms }) => {
                        stopping = Some(end(signal, grace_ms));
                    }
                    Some(Order::Extend(later)) => {
                        *dead_by = Some(later);
                        runtime.extend(&id, later).await;
                    }
                    Some(Order::Refresh(spec)) => self.refresh(&spec, &runtime).await,
                    Some(Order::Resize(revision, spec, may_shrink)) => self.resize(revision, &spec, may_shrink, &runtime).await,
                    // Only attempts that have ended are removed.
                    Some(Order::Remove) => {}
                    // The daemon is shutting down. The replica keeps running.
                    None => return None,
                },
                () = lapse(*dead_by), if dead_by.is_some() => {
                    *dead_by = None;
                    let kill = Some("SIGKILL".to_owned());
                    stopping = Some(end(kill, 0));
                }
                () = wait_for(&mut stopping), if stopping.is_some() => stopping = None,
                () = wait_for(&mut detached) => {
                    detached = None;
                    self.send(RuntimeEvent::Detached(id.clone())).await;
                }
                () = wait_for(&mut gone), if gone.is_some() => {
                    self.shared.docker.iter().for_each(|docker| docker.doubt());
                    return Some(Ending::Lost);
                }
                Some(event) = listening.next() => match event {
                    RuntimeEvent::Lost(_) => {
                        gone = self.shared.docker.as_ref().map(|docker| docker.silence());
                    }
                    event => {
                        ports = Some(event.clone());
                        self.send(event).await;
                    }
                },
            }
        }
    }

    /// Events about the ports that a container listens on. For processes only the ports in the specification are known,
    /// and job runs serve no clients.
    fn listening(&self, running: &Running, choice: Choice) -> BoxStream<'static, RuntimeEvent> {
        let serves = RunId::of_service(&self.id.slot.service).is_none();
        match self.shared.docker.as_ref() {
            Some(docker) if serves && choice == Choice::Docker => docker.listening(running),
            Some(_) | None => stream::pending().boxed(),
        }
    }

    /// Updates the attempt's files and, if they changed, signals the attempt.
    async fn refresh(&self, spec: &Arc<ServiceSpec>, runtime: &Arc<dyn Runtime>) {
        let choice = runtime.choice();
        let changed = self.shared.refresh_files(&self.id, spec, choice).await;
        if let Some(signal) = spec.secret_signal.as_deref().filter(|_| changed) {
            runtime.notify(&self.id, signal).await;
        }
    }

    async fn resize(
        &self,
        revision: String,
        spec: &ServiceSpec,
        may_shrink: bool,
        runtime: &Arc<dyn Runtime>,
    ) {
        let (id, limit) = (self.id.clone(), spec.limit.memory);
        let used = runtime.usage(&id).await.and_then(|used| used.ok()?.memory);
        // The kernel would kill it, without its grace period.
        let result =
            match may_shrink && limit > 0 && used.is_some_and(|used| used > limit - limit / 10) {
                true => Err("it uses nearly all of the new memory limit, or more".to_owned()),
                false => runtime.resize(&id, &revision, spec).await,
            };

        self.send(RuntimeEvent::Resized {
            id,
            revision,
            result,
        })
        .await;
    }

    /// The exit event, with the last lines of the log if the attempt failed.
    async fn last_event(&self, ending: Ending) -> RuntimeEvent {
        let mut event = self.shared.ended(&self.id, ending).await;
        if let RuntimeEvent::Exited {
            code,
            oom,
            last_words,
            ..
        } = &mut event
            && (*code != 0 || *oom)
        {
            let read = tokio::time::timeout(LAST_WORDS_LIMIT, self.last_words());
            *last_words = read.await.unwrap_or_default();
        }
        event
    }

    async fn last_words(&self) -> Vec<ProgramText> {
        let mut query = LogQuery::new(self.id.slot.clone());
        query.attempt = Some((self.id.epoch, self.id.attempt));
        query.tail = u32::try_from(MAX_LAST_WORDS).ok();
        for runtime in self.shared.all() {
            if let Ok(Some(chunk)) = runtime.logs(&query).await {
                let lines = chunk.lines.into_iter();
                let text = lines.map(|line| ProgramText::line(String::from_utf8_lossy(&line.text)));
                return text.collect();
            }
        }
        Vec::new()
    }

    async fn send(&self, event: RuntimeEvent) {
        // If the receiver is gone, the daemon is shutting down.
        let _ = self.events.send(event).await;
    }
}

async fn lapse(dead_by: Option<Deadline>) {
    if let Some(dead_by) = dead_by {
        tokio::time::sleep(dead_by.left()).await;
    }
}

async fn wait_for(future: &mut Option<BoxFuture<'_, ()>>) {
    match future {
        Some(future) => future.await,
        None => std::future::pending().await,
    }
}

impl Shared {
    pub(super) async fn end(
        &self,
        runtime: &Arc<dyn Runtime>,
        id: &WorkloadId,
        signal: Option<String>,
        grace_ms: u64,
    ) {
        self.stops.record(id).await;
        // A frozen replica could not use its grace period.
        self.freezer.release(id).await;
        runtime.stop(id, signal, grace_ms).await;
    }

    pub(super) async fn prepare_files(
        &self,
        workload: &Workload,
        choice: Choice,
    ) -> Result<(), StartError> {
        let (files, outputs) = (self.files.clone(), self.outputs.clone());
        let (workload, volumes) = (workload.clone(), VolumeRoot::below(&self.config.data_dir));
        let prepare = move || {
            volumes
                .open_host_volumes(&workload)
                .map_err(|error| StartError::transient(error.to_string()))?;
            files.prepare(&workload, choice)?;
            outputs.prepare(&workload, choice)
        };
        let prepared = tokio::task::spawn_blocking(prepare).await;
        prepared.unwrap_or_else(|_panic| Err(StartError::transient("writing its files failed")))
    }

    /// The exit event, with the attempt's outputs.
    pub(super) async fn ended(&self, id: &WorkloadId, ending: Ending) -> RuntimeEvent {
        let outputs = self.read_outputs(id).await;
        ending.event(id.clone(), outputs)
    }

    pub(super) async fn read_outputs(&self, id: &WorkloadId) -> Result<Outputs, BadOutputs> {
        let (outputs, id) = (self.outputs.clone(), id.clone());
        let read = tokio::task::spawn_blocking(move || outputs.read(&id)).await;
        read.unwrap_or_else(|error| Err(BadOutputs::Unreadable(error.to_string())))
    }

    pub(super) async fn remove_outputs(&self, id: &WorkloadId) {
        let (outputs, id) = (self.outputs.clone(), id.clone());
        let removed = tokio::task::spawn_blocking(move || outputs.remove(&id)).await;
        if removed.is_err() {
            tracing::error!("deleting a file of outputs panicked");
        }
    }

    async fn refresh_files(
        &self,
        id: &WorkloadId,
        spec: &Arc<ServiceSpec>,
        choice: Choice,
    ) -> bool {
        let (files, id, spec) = (self.files.clone(), id.clone(), Arc::clone(spec));
        let refreshed =
            tokio::task::spawn_blocking(move || files.refresh(&id, &spec, choice)).await;
        refreshed.unwrap_or(false)
    }

    pub(super) async fn remove_files(&self, id: &WorkloadId) {
        let (files, id) = (self.files.clone(), id.clone());
        if tokio::task::spawn_blocking(move || files.remove(&id))
            .await
            .is_err()
        {
            tracing::error!("deleting the files of secrets panicked");
        }
    }

    pub(super) fn runtime_for(
        &self,
        workload: &Workload,
    ) -> Result<(Choice, Arc<dyn Runtime>), StartError> {
        let docker = self.docker.as_ref();
        let engine_up = docker.is_some_and(|docker| docker.version().is_some());
        let choice = select::choose(&workload.spec, self.config.allowed, engine_up)?;
        let runtime = match choice {
            Choice::Process => self.process.clone().map(|r| r as Arc<dyn Runtime>),
            Choice::Docker => self.docker.clone().map(|r| r as Arc<dyn Runtime>),
        };
        let runtime =
            runtime.ok_or_else(|| StartError::transient("the runtime it needs has just gone"));
        Ok((choice, runtime?))
    }
}
