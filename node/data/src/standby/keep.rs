//! Keeps the standby copies of this node's volumes up to date.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_api::EventRecord;
use dunlin_base::clock::wall_millis;
use dunlin_base::handle::{EngineHandle, Unanswered};
use dunlin_base::host::night::is_night;
use dunlin_core::engine::Engine;
use dunlin_core::planning::standby::Copied;
use dunlin_gossip::membership::Distance;
use dunlin_runtime::transfer::Copies;
use dunlin_state::model::{NodeId, Standby, StandbyCopy, VolumeId};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use super::send::{Pace, Sender, destination};
use crate::Data;

/// Interval between checks for due updates.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Maximum concurrent transfers. They share a disk with the services.
const AT_ONCE: usize = 2;
/// Least time between two updates over a metered link.
const METERED_EVERY_MS: u64 = 3_600_000;
/// Maximum backoff after a failed update.
const LONGEST: Duration = Duration::from_secs(600);

type Key = (VolumeId, NodeId);

/// When a copy is next updated.
struct Due {
    at: Instant,
    failures: u32,
    is_busy: bool,
}

/// Updates copies until `stop` is cancelled.
pub(crate) async fn run(server: Data, sender: Sender, stop: CancellationToken) {
    let mut all: BTreeMap<Key, Due> = BTreeMap::new();
    let mut working: JoinSet<(Key, Result<(), String>)> = JoinSet::new();
    let mut looking = interval(LOOK_EVERY);
    looking.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            Some(done) = working.join_next() => if let Ok((key, result)) = done {
                ended(&server, &mut all, &key, result);
            },
            _ = looking.tick() => {
                let Ok(copied) = server.engine.ask(wanted_now).await else {
                    continue;
                };
                begin(&server, &sender, copied, &mut all, &mut working);
            }
        }
    }
}

/// The copies to update at this hour: those behind a metered link wait for the night.
fn wanted_now(engine: &Engine) -> Vec<Copied> {
    let mut all = engine.copied();
    let is_free = |node: &NodeId| engine.distance(*node) != Some(Distance::Metered);
    let mut nightly = Vec::new();
    for copied in all.iter_mut().filter(|c| !c.nodes.iter().all(is_free)) {
        let mut metered = copied.clone();
        metered.nodes = copied.nodes.extract_if(.., |node| !is_free(node)).collect();
        metered.standby.every_ms = metered.standby.every_ms.max(METERED_EVERY_MS);
        nightly.push(metered);
    }
    if !nightly.is_empty() && is_night(wall_millis()) {
        all.append(&mut nightly);
    }
    all
}

fn begin(
    server: &Data,
    sender: &Sender,
    copied: Vec<Copied>,
    all: &mut BTreeMap<Key, Due>,
    working: &mut JoinSet<(Key, Result<(), String>)>,
) {
    let now = Instant::now();
    let wanted = copied.into_iter().flat_map(|copied| {
        let nodes = copied.nodes.into_iter();
        nodes.map(move |node| ((copied.volume.clone(), node), copied.standby))
    });
    let wanted: BTreeMap<Key, Standby> = wanted.collect();
    all.retain(|key, due| due.is_busy || wanted.contains_key(key));
    for (key, standby) in wanted {
        let every = Duration::from_millis(standby.every_ms);
        let due = all.entry(key.clone()).or_insert(Due {
            at: now,
            failures: 0,
            is_busy: false,
        });
        if due.is_busy || due.at > now || working.len() >= AT_ONCE {
            continue;
        }
        due.is_busy = true;
        let patience = every.saturating_mul(1 << due.failures.min(10));
        // If an update takes longer than this, the next one starts at once.
        due.at = now + patience.min(LONGEST.max(every));
        let (engine, sender) = (server.engine.clone(), sender.clone());
        working.spawn(async move {
            let result = bring(&engine, &sender, &key, standby.rate()).await;
            (key, result)
        });
    }
}

async fn bring(
    engine: &EngineHandle,
    sender: &Sender,
    key: &Key,
    limit: u64,
) -> Result<(), String> {
    let (volume, node) = key.clone();
    let to = engine.ask(move |engine| destination(engine, node)).await;
    let to = to.map_err(|error| error.to_string())?;
    let sent = sender.bring(&to, &volume, Pace::Paused, Some(limit)).await;
    let name = &to.name;
    sent.map(drop).map_err(|body| match body.hint {
        Some(hint) => format!("{name}: {}; {hint}", body.message),
        None => format!("{name}: {}", body.message),
    })
}

fn ended(server: &Data, all: &mut BTreeMap<Key, Due>, key: &Key, result: Result<(), String>) {
    let Some(due) = all.get_mut(key) else {
        return;
    };
    due.is_busy = false;
    let before = due.failures;
    due.failures = match result {
        Ok(()) => 0,
        Err(_) => before.saturating_add(1),
    };
    // A brief failure is not worth reporting.
    let text = match result {
        Err(why) if before == 2 => format!("the copy of volume {} grows old: {why}", key.0),
        Ok(()) if before > 2 => format!("the copy of volume {} is up to date again", key.0),
        Ok(()) | Err(_) => return,
    };
    server.events.push(EventRecord {
        at: wall_millis(),
        warning: before == 2,
        text,
        node: Some(server.node),
        ..EventRecord::default()
    });
}

/// Reports this node's consistent copies to the engine.
pub(crate) async fn report(engine: &EngineHandle, copies: &Copies) -> Result<(), Unanswered> {
    let copies = copies.clone();
    let all = tokio::task::spawn_blocking(move || copies.all()).await;
    let all = all.unwrap_or_default().into_iter();
    let all = all.filter(|(volume, _)| !volume.is_files());
    let whole = all.filter_map(|(volume, state)| {
        Some(StandbyCopy {
            volume,
            from: state.from,
            generation: state.generation,
            at: state.at?,
        })
    });
    engine.copies(whole.take(dunlin_state::model::MAX_VOLUMES).collect())
}
