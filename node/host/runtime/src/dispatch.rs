//! Dispatches the engine's commands to the tasks of the attempts that they concern.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use dunlin_state::model::ServiceSpec;
use dunlin_workloads::{Adopted, RuntimeCommand, RuntimeEvent, Workload, WorkloadId};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::attempt::{Attempt, Begin, Done, Order, QUEUE};
use super::deadline::Deadline;
use super::docker::DockerRuntime;
use super::expect::Expectations;
use super::prepare::{Fetched, Preparations, prepared};
use super::probe::Prober;
use super::{Ending, Found, Live, Runtime, Runtimes, RuntimesError, Shared, VolumeRoot};

/// Maximum endings remembered, to answer repeated commands.
const MAX_ENDED: usize = 1024;

enum Entry {
    Active(mpsc::Sender<Order>),
    Ended(Ending),
}

enum Finished {
    Attempt(Done),
    Fetched(Fetched),
    Adoption(Vec<(Found, Arc<dyn Runtime>)>),
    /// The replicas left from an earlier run of the daemon must be listed again.
    Strays,
    Side,
}

struct Dispatch {
    shared: Arc<Shared>,
    events: mpsc::Sender<RuntimeEvent>,
    tasks: JoinSet<Finished>,
    entries: BTreeMap<WorkloadId, Entry>,
    /// Ended entries, oldest first.
    ended: VecDeque<WorkloadId>,
    prober: Prober,
    preparations: Preparations,
    expectations: Expectations,
    /// Whether the engine has asked for the replicas left from an earlier run of the daemon.
    was_asked: bool,
}

impl Runtimes {
    /// Serves until `commands` is closed. Replicas go on running afterwards.
    pub async fn run(
        self,
        mut commands: mpsc::Receiver<RuntimeCommand>,
        events: mpsc::Sender<RuntimeEvent>,
    ) -> Result<(), RuntimesError> {
        let mut dispatch = Dispatch {
            shared: self.shared,
            events,
            tasks: JoinSet::new(),
            entries: BTreeMap::new(),
            ended: VecDeque::new(),
            prober: Prober::new(),
            preparations: Preparations::default(),
            expectations: Expectations::default(),
            was_asked: false,
        };
        dispatch.sweep_volumes();
        dispatch.follow_engine();
        loop {
            tokio::select! {
                command = commands.recv() => match command {
                    Some(command) => dispatch.command(command),
                    None => return Ok(()),
                },
                Some(finished) = dispatch.tasks.join_next() => dispatch.finished(finished?),
                ended = dispatch.prober.ended() => ended?,
            }
        }
    }
}

impl Dispatch {
    fn command(&mut self, command: RuntimeCommand) {
        match command {
            RuntimeCommand::Adopt => {
                self.was_asked = true;
                self.adopt();
            }
            RuntimeCommand::Expect { suspect, replicas } => {
                let getting_ready = self.expectations.replace(suspect, replicas, &self.shared);
                self.tasks.spawn(async move {
                    getting_ready.await;
                    Finished::Side
                });
            }
            RuntimeCommand::Prepare(workload) => self.prepare(workload),
            RuntimeCommand::Start(workload) => {
                let dead_by = workload.lease_ms.map(Deadline::after);
                self.order(workload.id.clone(), Order::Start(workload, dead_by));
            }
            RuntimeCommand::Stop {
                id,
                signal,
                grace_ms,
            } => self.order(id, Order::Stop { signal, grace_ms }),
            RuntimeCommand::Extend { id, lease_ms } => {
                self.order(id, Order::Extend(Deadline::after(lease_ms)));
            }
            RuntimeCommand::Resize {
                id,
                revision,
                spec,
                may_shrink,
            } => self.order(id, Order::Resize(revision, spec, may_shrink)),
            RuntimeCommand::Refresh { id, spec } => self.order(id, Order::Refresh(spec)),
            RuntimeCommand::Remove { id } => {
                self.preparations.cancel(&id);
                self.order(id, Order::Remove);
            }
            RuntimeCommand::Probe(order) => {
                self.prober
                    .start(*order, self.shared.clone(), self.events.clone());
            }
        }
    }

    fn sweep_volumes(&mut self) {
        let volumes = VolumeRoot::below(&self.shared.config.data_dir);
        self.tasks.spawn(async move {
            volumes.sweep().await;
            Finished::Side
        });
    }

    fn follow_engine(&mut self) {
        let Some(docker) = self.shared.docker.clone() else {
            return;
        };
        let following = docker.follow();
        self.tasks.spawn(async move {
            following.await;
            Finished::Side
        });
        let guarding = docker.guard();
        self.tasks.spawn(async move {
            guarding.await;
            Finished::Side
        });
        let reading = docker.clone().follow_filters();
        self.tasks.spawn(async move {
            reading.await;
            Finished::Side
        });
        self.look_for_strays(&docker);
        let shared = self.shared.clone();
        self.tasks.spawn(async move {
            loop {
                let change = docker.changes();
                // The subscription precedes this refresh, so no change is missed.
                shared.refresh_offer();
                change.await;
            }
        });
    }

    fn look_for_strays(&mut self, docker: &DockerRuntime) {
        let strays = docker.strays();
        self.tasks.spawn(async move {
            strays.await;
            Finished::Strays
        });
    }

    /// Reports strays to the engine, which adopts those that it wants and stops the rest.
    fn found_strays(&mut self) {
        if let Some(docker) = self.shared.docker.clone() {
            self.look_for_strays(&docker);
        }
        if self.was_asked {
            self.adopt();
        }
    }

    fn order(&mut self, id: WorkloadId, order: Order) {
        match (self.entries.get(&id), order) {
            (Some(Entry::Active(orders)), order) => {
                if orders.try_send(order).is_err() {
                    warn!(slot = %id.slot, "dropped a command: too many are queued for this attempt");
                }
            }
            (Some(Entry::Ended(ending)), Order::Start(..) | Order::Stop { .. }) => {
                let (shared, ending) = (self.shared.clone(), *ending);
                self.send_event(async move { shared.ended(&id, ending).await });
            }
            (Some(Entry::Ended(_)) | None, Order::Remove) => {
                self.entries.remove(&id);
                self.ended.retain(|other| *other != id);
                self.remove(id);
            }
            // The attempt has ended, or has not been adopted yet. In that case the order is sent again after adoption.
            (
                Some(Entry::Ended(_)) | None,
                Order::Refresh(_) | Order::Extend(_) | Order::Resize(..),
            ) => {}
            (None, Order::Start(workload, dead_by)) => {
                self.spawn(id, Begin::Start(workload, dead_by));
            }
            (None, Order::Stop { .. }) => {
                self.send_event(std::future::ready(RuntimeEvent::Lost(id)));
            }
        }
    }

    fn prepare(&mut self, workload: Box<Workload>) {
        let (shared, events) = (self.shared.clone(), self.events.clone());
        if let Some(fetching) = self.preparations.begin(workload, shared, events) {
            self.tasks
                .spawn(async move { Finished::Fetched(fetching.await) });
        }
    }

    fn fetched(&mut self, fetched: Fetched) {
        if !self.preparations.end(&fetched) {
            return;
        }
        let Fetched {
            workload, result, ..
        } = fetched;
        // The replica may have been started again meanwhile, with this very attempt.
        if result.is_ok() && !self.entries.contains_key(&workload.id) {
            return self.spawn(workload.id.clone(), Begin::Make(workload));
        }
        self.send_event(std::future::ready(prepared(&workload, result)));
    }

    fn spawn(&mut self, id: WorkloadId, begin: Begin) {
        let (sender, orders) = mpsc::channel(QUEUE);
        self.entries.insert(id.clone(), Entry::Active(sender));
        let attempt = Attempt {
            id,
            shared: self.shared.clone(),
            events: self.events.clone(),
            orders,
        };
        self.tasks
            .spawn(async move { Finished::Attempt(attempt.run(begin).await) });
    }

    fn adopt(&mut self) {
        let shared = self.shared.clone();
        self.tasks.spawn(async move {
            let mut all = Vec::new();
            for runtime in shared.all() {
                let mut found = runtime.adopt().await;
                for found in &mut found {
                    let adopted = &mut found.adopted;
                    adopted.was_stopped = shared.stops.has(&adopted.running.id).await;
                    if adopted.exited.is_some() {
                        adopted.outputs = shared.read_outputs(&adopted.running.id).await;
                    }
                }
                all.extend(found.into_iter().map(|found| (found, runtime.clone())));
            }
            Finished::Adoption(all)
        });
    }

    /// Takes over the attempts that were found, then reports them to the engine. A command about one of them can only
    /// follow that event, so the attempt is already known by then. No event about any of them is sent earlier.
    fn adopted(&mut self, all: Vec<(Found, Arc<dyn Runtime>)>) {
        let list: Vec<Adopted> = all.iter().map(|(found, _)| found.adopted.clone()).collect();
        let living = list
            .iter()
            .filter(|a| a.exited.is_none())
            .map(|a| a.running.id.clone());
        let living = living.chain(self.entries.keys().cloned()).collect();
        let known = list.iter().map(|a| a.running.id.clone());
        let known = known.chain(self.entries.keys().cloned()).collect();
        let shared = self.shared.clone();
        let is_partial = shared
            .docker
            .as_ref()
            .is_some_and(|docker| docker.may_hide_containers());
        let sweep = move || {
            // The containers of a slow engine still need their secrets. Its answer brings another adoption.
            if is_partial {
                return;
            }
            shared.files.sweep(&living);
            shared.outputs.sweep(&known);
            shared.stops.sweep(&known);
        };
        self.tasks.spawn(async move {
            // A failed sweep leaves files until the next start.
            let _swept = tokio::task::spawn_blocking(sweep).await;
            Finished::Side
        });
        let announced = CancellationToken::new();
        for (found, runtime) in all {
            self.take_over(found, runtime, &announced);
        }
        let events = self.events.clone();
        self.tasks.spawn(async move {
            let _ = events.send(RuntimeEvent::Adopted(list)).await;
            announced.cancel();
            Finished::Side
        });
    }

    fn finished(&mut self, finished: Finished) {
        match finished {
            Finished::Attempt(done) => self.attempt_done(done),
            Finished::Fetched(fetched) => self.fetched(fetched),
            Finished::Adoption(all) => self.adopted(all),
            Finished::Strays => self.found_strays(),
            Finished::Side => {}
        }
    }

    fn take_over(
        &mut self,
        found: Found,
        runtime: Arc<dyn Runtime>,
        announced: &CancellationToken,
    ) {
        let running = found.adopted.running;
        let id = running.id.clone();
        let Some(ended) = found.ended else { return };
        let grace_ms = ServiceSpec::DEFAULT_STOP_GRACE_MS;
        // An attempt that has ended may have been restarted by another program.
        if !matches!(self.entries.get(&id), Some(Entry::Active(_))) {
            let live = Box::new(Live { running, ended });
            self.spawn(id.clone(), Begin::Adopted(live, runtime, announced.clone()));
            if found.is_attended {
                let signal = None;
                self.order(id, Order::Stop { signal, grace_ms });
            }
        } else if found.is_attended && !self.shared.seats.has_client(&id) {
            // Its start was ordered again before this adoption, and only waits for a client that will not come.
            let shared = self.shared.clone();
            self.tasks.spawn(async move {
                tokio::select! {
                    _ = ended => {}
                    () = shared.end(&runtime, &id, None, grace_ms) => {}
                }
                Finished::Side
            });
        }
    }

    fn attempt_done(&mut self, mut done: Done) {
        self.entries.remove(&done.id);
        self.prober.forget(&done.id);
        if let Some(ending) = done.ending {
            self.entries.insert(done.id.clone(), Entry::Ended(ending));
            self.ended.push_back(done.id.clone());
            if self.ended.len() > MAX_ENDED
                && let Some(oldest) = self.ended.pop_front()
            {
                self.entries.remove(&oldest);
            }
        }
        while let Ok(order) = done.rest.try_recv() {
            self.order(done.id.clone(), order);
        }
    }

    fn remove(&mut self, id: WorkloadId) {
        let shared = self.shared.clone();
        if let Some(docker) = &shared.docker {
            docker.doom(&id);
        }
        self.tasks.spawn(async move {
            if let Some(docker) = &shared.docker {
                // An outage of the engine may have left them running.
                docker.end_companions(&id).await;
                for companion in docker.companions(&id) {
                    shared.keep_log(&companion, &**docker).await;
                    docker.remove(&companion).await;
                }
            }
            for runtime in shared.all() {
                shared.keep_log(&id, &*runtime).await;
                runtime.remove(&id).await;
            }
            shared.remove_outputs(&id).await;
            shared.stops.forget(&id).await;
            Finished::Side
        });
    }

    /// Sends the event from a separate task. This loop must never wait for the engine, which may be waiting for this
    /// loop.
    fn send_event(&mut self, event: impl Future<Output = RuntimeEvent> + Send + 'static) {
        let events = self.events.clone();
        self.tasks.spawn(async move {
            let _ = events.send(event.await).await;
            Finished::Side
        });
    }
}
