//! Moves volumes to other nodes, together with the replicas that use them. This module carries out the engine's
//! decisions ([`dunlin_core::handover`]) and reports progress to the waiting users.

mod drain;
mod session;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dunlin_api::{ErrorBody, ErrorCode};
use dunlin_base::clock::Clock;
use dunlin_base::streams::CopyAct;
use dunlin_core::data::drain::Drain;
use dunlin_core::data::leftovers::KEEP_MS;
use dunlin_core::data::refresh;
use dunlin_core::handover::{Change, Order, Round, Task};
use dunlin_state::model::{VolumeId, VolumeKind};
use tokio::sync::{Mutex as Turn, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tokio_util::sync::CancellationToken;

use crate::ages::Ages;
use crate::standby::{Pace, Sender, destination, folders, take_over};
use crate::{Data, volume};
pub use session::Request;
pub use session::serve;

/// Capacity of the queue of engine tasks. Each move needs a few.
pub const QUEUE: usize = 64;
/// Capacity of a move's progress queue.
const REPORTS: usize = 64;
/// Interval between checks for expired data of volumes that have moved away.
const CLEAN_EVERY: Duration = Duration::from_secs(600);

/// Delay after a round that copied little while services are stopping. They need the CPU and the disk.
const PAUSE: Duration = Duration::from_millis(100);
/// The threshold in bytes for a round that copied little.
const LITTLE: u64 = 1 << 20;

/// A progress report for the user who waits for a move.
#[derive(Debug)]
enum Progress {
    /// A round of copying has ended.
    Copied {
        text: String,
        round: Round,
    },
    Ended(Result<(), String>),
}

/// A client that waits for a move.
#[derive(Debug)]
struct Waiting {
    progress: mpsc::Sender<Progress>,
    /// Rate limit in bytes per second.
    limit: Option<u64>,
    /// Whether the destination has been asked to prepare.
    is_prepared: bool,
}

/// The moves that clients have requested from this node.
#[derive(Debug, Clone, Default)]
pub(crate) struct Moves(Arc<Mutex<BTreeMap<u64, Waiting>>>);

impl Moves {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Waiting>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn report(&self, id: u64, progress: Progress) {
        if let Some(waiting) = self.lock().get(&id) {
            // The client may have gone.
            let _gone = waiting.progress.try_send(progress);
        }
    }
}

/// The rounds of copying of one move.
#[derive(Debug, Clone, Default)]
struct Rounds {
    /// Cancelled when the move ends. A round that kept sending would only delay the next move.
    over: CancellationToken,
    /// Serializes the rounds, because each builds on the previous one.
    turn: Arc<Turn<()>>,
}

/// Performs the engine's tasks.
pub(crate) struct MoveTask {
    pub(crate) tasks: mpsc::Receiver<Task>,
    pub(crate) server: Data,
    pub(crate) sender: Sender,
}

impl MoveTask {
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        let mut working = JoinSet::new();
        let mut copying: BTreeMap<u64, Rounds> = BTreeMap::new();
        let clock = Clock::start();
        let (mut drain, mut draining) = (Drain::default(), interval(drain::LOOK_EVERY));
        draining.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut ages = Ages::read(self.server.info.data_dir.join("moved-ages.json")).await;
        let mut cleaning = interval(CLEAN_EVERY);
        cleaning.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                task = self.tasks.recv() => {
                    let Some(task) = task else { return };
                    let worker = Worker {
                        server: self.server.clone(),
                        sender: self.sender.clone(),
                    };
                    let rounds = match &task {
                        Task::Copy { order, .. } => copying.entry(order.id).or_default().clone(),
                        Task::End { id, .. } => {
                            copying.remove(id).iter().for_each(|rounds| rounds.over.cancel());
                            Rounds::default()
                        }
                        Task::Hand { .. } | Task::Move { .. } | Task::TakeOver { .. } => {
                            Rounds::default()
                        }
                    };
                    working.spawn(async move {
                        let performing = worker.perform(task, &rounds.turn);
                        rounds.over.run_until_cancelled(performing).await;
                    });
                }
                Some(_done) = working.join_next() => {}
                _ = draining.tick() => drain::advance(&self.server, &mut drain, clock.now().mono).await,
                _ = cleaning.tick() => {
                    clean(&self.server, &mut ages).await;
                    clean_folders(&self.server).await;
                }
            }
        }
    }
}

struct Worker {
    server: Data,
    sender: Sender,
}

impl Worker {
    async fn perform(self, task: Task, turn: &Turn<()>) {
        let change = match task {
            Task::Copy { order, round } => self.copy(order, round, turn).await,
            Task::Hand { order, generations } => self.hand(order, generations).await,
            Task::Move { slot, to } => return drain::even_out(&self.server, slot, to).await,
            Task::TakeOver { volume, generation } => {
                return take_over(&self.server, &volume, generation).await;
            }
            Task::End { id, result } => {
                if let Err(why) = &result {
                    tracing::info!("data stays here: {why}");
                    self.record_failure(id, why);
                }
                return self.server.moves.report(id, Progress::Ended(result));
            }
        };
        if let Err(error) = self.server.engine.handover(change) {
            // The engine retries or times out.
            tracing::warn!(%error, "the engine could not be notified of a move");
        }
    }

    /// Records why a move for a drain or for rebalancing has failed. A client that waits gets the reason directly.
    fn record_failure(&self, id: u64, why: &str) {
        if !self.server.moves.lock().contains_key(&id) {
            let text = format!("data stays on {}: {why}", self.server.name);
            self.server.events.note(self.server.node, true, text);
        }
    }

    async fn copy(&self, order: Order, round: Round, turn: &Turn<()>) -> Change {
        let id = order.id;
        let copied = {
            let _turn = turn.lock().await;
            self.try_copy(&order, round).await
        };
        match copied {
            Ok((took, bytes)) => {
                if round == Round::Stopping && bytes < LITTLE {
                    sleep(PAUSE).await;
                }
                let took_ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
                Change::Copied { id, round, took_ms }
            }
            Err(body) => Change::Failed {
                id,
                why: in_words(&body),
            },
        }
    }

    /// Runs one round of copying. Returns its duration and the bytes sent.
    async fn try_copy(&self, order: &Order, round: Round) -> Result<(Duration, u64), ErrorBody> {
        let (node, all) = (order.to, order.volumes.clone());
        let asked = self.server.engine.ask(move |engine| {
            let staged = refresh::copied_to(engine, &all, node);
            (
                destination(engine, node),
                folders::copied(engine, &all),
                staged,
            )
        });
        let (to, copied, staged) = asked.await.map_err(volume::unanswered)?;
        let (limit, is_prepared) = match self.server.moves.lock().get_mut(&order.id) {
            Some(waiting) => {
                let was = std::mem::replace(&mut waiting.is_prepared, true);
                (waiting.limit, was)
            }
            None => (None, false),
        };
        if !is_prepared && round == Round::Live {
            folders::check_sources(&self.server, &order.volumes, &copied).await?;
            for volume in &copied {
                self.sender.ask(&to, volume, CopyAct::Prepare).await?;
            }
        }
        let root = self.server.volumes.root().to_owned();
        let has_room = move || Ok(dunlin_storage::copies_fit(&root, &[]));
        let has_room = volume::blocking("the disk cannot be measured", has_room).await?;
        let begun = Instant::now();
        let mut copied = Vec::from_iter(copied);
        copied.retain(|volume| match round {
            // Without room, the last round sends these differences directly.
            Round::Live => has_room || !staged.contains(volume),
            Round::Stopping => self.sender.may_send_any_time(&to, volume),
            Round::Last => true,
        });
        let (pace, limit) = match round {
            Round::Live => (Pace::Live, limit),
            Round::Stopping => (Pace::Live, None),
            Round::Last => (Pace::Still, None),
        };
        let bytes = self.sender.bring(&to, &copied, pace, limit).await?;
        let took = begun.elapsed();
        let seconds = took.as_secs_f32();
        let megabytes = bytes.div_ceil(1_000_000);
        let sent = format!("{megabytes} MB in {seconds:.1} s");
        let text = match round {
            Round::Live => format!("sent {sent}"),
            Round::Stopping => format!("sent {sent} while services end"),
            Round::Last => format!("sent the last {sent} while the services were stopped"),
        };
        if round != Round::Stopping || bytes >= LITTLE {
            let progress = Progress::Copied { text, round };
            self.server.moves.report(order.id, progress);
        }
        Ok((took, bytes))
    }

    async fn hand(&self, order: Order, generations: Vec<(VolumeId, u64)>) -> Change {
        let (id, node) = (order.id, order.to);
        let to = self
            .server
            .engine
            .ask(move |engine| destination(engine, node));
        let Ok(to) = to.await else {
            return Change::Unanswered { id };
        };
        let Some((first, _)) = generations.first().cloned() else {
            return Change::Taken { id };
        };
        let act = CopyAct::Take { generations };
        match self.sender.ask(&to, &first, act).await {
            Ok(()) => {
                for volume in &order.volumes {
                    self.sender.forget(volume, node).await;
                }
                Change::Taken { id }
            }
            Err(body) if body.code == ErrorCode::Refused => Change::Refused {
                id,
                why: in_words(&body),
            },
            Err(body) => {
                tracing::warn!(why = body.message, "{} has not taken the data yet", to.name);
                Change::Unanswered { id }
            }
        }
    }
}

fn in_words(body: &ErrorBody) -> String {
    match &body.hint {
        Some(hint) => format!("{}; {hint}", body.message),
        None => body.message.clone(),
    }
}

/// The volumes that have moved away and whose old data is still here, each by a key for that move.
async fn left_behind(server: &Data) -> Option<BTreeMap<String, VolumeId>> {
    let me = server.node;
    let old = server.engine.ask(move |engine| {
        let copies = engine.volumes().into_iter();
        let old = copies.filter(|copy| copy.node == me && !copy.counts);
        old.filter_map(|copy| {
            let (at, held) = (copy.held.given?.at, copy.held);
            Some((
                format!("{} {} {at}", held.volume, held.generation),
                held.volume,
            ))
        })
        .collect()
    });
    old.await.ok()
}

async fn clean(server: &Data, ages: &mut Ages) {
    let Some(old) = left_behind(server).await else {
        return;
    };
    ages.count(Vec::from_iter(old.keys().cloned())).await;
    for (key, volume) in old {
        // Deleting takes long, and the next volume may have moved back meanwhile.
        if !ages.has_expired(&key)
            || left_behind(server)
                .await
                .is_none_or(|old| !old.contains_key(&key))
        {
            continue;
        }
        match volume::erase(server, &volume).await {
            Ok(()) => {
                tracing::info!("deleted the data of volume {volume}, which was moved a day ago")
            }
            Err(body) => tracing::warn!("cannot delete old data of {volume}: {}", body.message),
        }
    }
}

/// Deletes the copies of folders, and the incomplete copies of volumes, that failed transfers left a day ago.
async fn clean_folders(server: &Data) {
    let handed = server.engine.ask(|engine| {
        let copies = engine.data().into_iter();
        let handed = copies.filter(|copy| copy.counts && copy.held.given.is_some());
        handed.map(|copy| copy.held.volume).collect::<Vec<_>>()
    });
    // The sender of these waits for this node to take them.
    let Ok(handed) = handed.await else { return };
    let copies = server.copies.clone();
    let cleaning = tokio::task::spawn_blocking(move || {
        for (files, state) in copies.all() {
            let is_old = copies.idle(&files) > Some(Duration::from_millis(KEEP_MS));
            let is_left = (files.kind() == VolumeKind::PlainBind || state.at.is_none())
                && is_old
                && !handed.contains(&files);
            if is_left && let Err(error) = copies.remove(&files) {
                tracing::warn!(%error, "cannot delete the unused copy of {files}");
            }
        }
    });
    let _panicked = cleaning.await;
}
