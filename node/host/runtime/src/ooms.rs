//! Reports when the kernel has OOM-killed part of a replica and the replica keeps running. Its log may not mention
//! that, and there is no exit code.
//!
//! With cgroup v2 the whole replica is killed, which its supervisor reports. With cgroup v1 the kernel picks one
//! process, such as a web server's worker. In containers it does so with both versions, and their engine reports it.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use dunlin_state::model::SlotId;
use dunlin_workloads::{RuntimeEvent, WorkloadId};
use tokio::sync::mpsc::WeakSender;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use crate::RuntimesHandle;
use crate::supervisor::cgroup::CgroupPlan;
use crate::supervisor::{LaunchSpec, Paths, read_json};

/// Polling interval. Each poll reads one small file per replica with a limit.
const EVERY: Duration = Duration::from_secs(3);

/// Maximum number of watched replicas: more than a host would reasonably run.
const MAX_WATCHED: usize = 4_096;

#[derive(Debug)]
struct Seen {
    slot: SlotId,
    /// The replica's cgroup, if it has a memory limit.
    limited: Option<CgroupPlan>,
    kills: u64,
}

/// Kills that an engine has reported and this node has not, by container.
#[derive(Debug, Default)]
pub(crate) struct OomKills(Mutex<BTreeMap<String, (SlotId, u64)>>);

impl OomKills {
    pub(crate) fn note(&self, container: String, slot: SlotId) {
        let mut kills = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if kills.len() < MAX_WATCHED || kills.contains_key(&container) {
            kills.entry(container).or_insert((slot, 0)).1 += 1;
        }
    }

    /// Takes the kills since the last call.
    pub(crate) fn take(&self) -> BTreeMap<String, (SlotId, u64)> {
        std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// The kernel has killed processes of a replica that keeps running.
#[derive(Debug, PartialEq, Eq)]
pub struct Kill {
    pub slot: SlotId,
    /// The warning for users.
    pub text: String,
}

/// Reports out-of-memory kills to users and to the engine until `stop` is cancelled.
pub async fn watch(
    data_dir: PathBuf,
    runtimes: RuntimesHandle,
    report: impl Fn(Kill),
    engine: WeakSender<RuntimeEvent>,
    stop: CancellationToken,
) {
    let root = data_dir.join("workloads");
    let mut seen = BTreeMap::new();
    let mut tick = interval(EVERY);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            _ = tick.tick() => {}
        }
        let folder = root.clone();
        let looked = tokio::task::spawn_blocking(move || {
            let event = look(&folder, &mut seen);
            (seen, event)
        });
        let event;
        (seen, event) = match looked.await {
            Ok(looked) => looked,
            Err(error) => {
                tracing::error!(%error, "cannot check for processes that were killed for lack of memory");
                return stop.cancelled().await;
            }
        };
        let containers = runtimes.oom_kills().await.into_iter();
        let containers = containers.map(|(slot, count)| killed(&slot, count, None));
        for event in event.into_iter().chain(containers) {
            if let Some(engine) = engine.upgrade() {
                let _full = engine.try_send(RuntimeEvent::OutOfMemory(event.slot.clone()));
            }
            report(event);
        }
    }
}

/// Out-of-memory kills since the last call.
fn look(root: &Path, seen: &mut BTreeMap<PathBuf, Seen>) -> Vec<Kill> {
    let below = |folders: Vec<PathBuf>| folders.iter().flat_map(|f| children(f)).collect();
    let attempts: Vec<PathBuf> = below(below(children(root)));
    seen.retain(|path, _| attempts.contains(path));
    let mut event = Vec::new();
    for path in attempts.into_iter().take(MAX_WATCHED) {
        if let Some(known) = seen.get_mut(&path) {
            let limited = known.limited.as_ref();
            let (kills, limit) = limited.map_or((0, 0), |group| (group.oom_kills(), group.memory));
            let new = kills.saturating_sub(known.kills);
            known.kills = kills.max(known.kills);
            if new > 0 {
                event.push(killed(&known.slot, new, Some(limit)));
            }
        } else if let Ok(spec) = read_json::<LaunchSpec>(&Paths::new(&path).spec()) {
            let limited = spec.cgroup.filter(|group| group.memory > 0);
            let kills = limited.as_ref().map_or(0, CgroupPlan::oom_kills);
            let slot = WorkloadId::from(spec.id).slot;
            let found = Seen {
                slot,
                limited,
                kills,
            };
            seen.insert(path, found);
        }
    }
    event
}

fn killed(slot: &SlotId, count: u64, limit: Option<u64>) -> Kill {
    let (who, were) = match count {
        1 => ("one process".to_owned(), "was"),
        more => (format!("{more} processes"), "were"),
    };
    let limit = limit.map_or(String::new(), |bytes| format!(" of {} MiB", bytes >> 20));
    Kill {
        text: format!(
            "{slot} ran out of memory: {who} of it {were} killed at its limit{limit}, and the \
             rest goes on; raise its memory limit, or have it start fewer workers"
        ),
        slot: slot.clone(),
    }
}

fn children(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten();
    let mut paths: Vec<PathBuf> = entries.filter_map(|e| Some(e.ok()?.path())).collect();
    paths.sort();
    paths
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn counts_kills_in_containers_and_reports_them_once() {
        let kills = OomKills::default();
        let slot = |name: &str| {
            let service = dunlin_state::model::ServiceKey::new("shop", name).unwrap();
            SlotId {
                service,
                slot: dunlin_state::model::Slot::Replica(0),
            }
        };
        kills.note("a".to_owned(), slot("php"));
        kills.note("a".to_owned(), slot("php"));
        kills.note("b".to_owned(), slot("ended"));
        let reported = kills.take();
        assert_eq!(reported["a"], (slot("php"), 2));
        assert_eq!(reported["b"], (slot("ended"), 1));
        assert!(kills.take().is_empty());
    }

    #[test]
    fn reports_a_killed_worker_once() {
        let root = tempfile::tempdir().unwrap();
        let (group, attempt) = (
            root.path().join("group"),
            root.path().join("all/shop/php/1-0"),
        );
        fs::create_dir_all(&group).unwrap();
        fs::create_dir_all(&attempt).unwrap();
        let count = |kills: u64| {
            let text = format!("oom_kill_disable 0\nunder_oom 0\noom_kill {kills}\n");
            fs::write(group.join("memory.oom_control"), text).unwrap();
        };
        let spec = json!({
            "id": {"slot": {"service": "shop/php", "slot": {"replica": 0}}, "epoch": 1, "attempt": 0},
            "revision": "r", "argv": ["php"], "dunlin": "/dunlin", "environment": {},
            "working_dir": null, "user": null, "address": "127.0.0.1", "ports": [], "volumes": [],
            "cgroup": {
                "group": {"v1": {"cpu": group, "memory": group}}, "cpu_millis": 0, "memory": 100 << 20,
            },
            "log_file_bytes": 1,
        });
        fs::write(attempt.join("spec.json"), spec.to_string()).unwrap();
        let mut seen = BTreeMap::new();
        let all = root.path().join("all");
        count(1);
        assert_eq!(look(&all, &mut seen), [], "from before");
        count(3);
        let reported = look(&all, &mut seen);
        assert!(
            reported[0]
                .text
                .contains("2 processes of it were killed at its limit of 100 MiB")
        );
        assert_eq!(look(&all, &mut seen), []);
        fs::remove_dir_all(&attempt).unwrap();
        assert_eq!(look(&all, &mut seen), []);
        assert!(seen.is_empty());
    }
}
