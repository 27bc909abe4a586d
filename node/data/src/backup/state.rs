//! Backs up the desired state next to the volumes, so that a new cluster can recover a lost one.
//!
//! Every node that can decrypt all secrets takes part: when the desired state has changed and a repository does not
//! have it yet, the node saves it. The state is identified by its hash, so several nodes save it only once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_api::{ErrorBody, SavedState};
use dunlin_backup::{Keep, Subject};
use dunlin_core::engine::Engine;
use dunlin_core::liveness::NodeHealth;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::record;
use crate::Data;
use crate::saved_state::{fill, gather};

/// The name of desired state in repositories. No volume can have it.
pub(super) const NAME: &str = "/.dunlin/state";

/// Interval between checks for a changed desired state.
const LOOK: Duration = Duration::from_secs(60);
/// Time that a node gives each node before it to save the state.
const TURN: Duration = Duration::from_secs(20);
/// Maximum nodes that take turns. Further nodes share the last turn.
const TURNS: usize = 10;
/// Retention: the newest states, and one per day for a month.
const KEEP: Keep = Keep {
    last: Some(5),
    daily: Some(30),
    hourly: None,
    weekly: None,
    monthly: None,
    yearly: None,
};

/// The desired state, and the number of live nodes that come before this one.
fn look(engine: &Engine) -> (SavedState, usize) {
    let me = engine.me().node;
    let before = engine
        .observed()
        .filter(|register| register.node < me && engine.health(register.node) == NodeHealth::Alive);
    (gather(engine), before.count())
}

/// Saves desired state whenever it has changed, for as long as it is polled.
pub(super) async fn follow(server: &Data) {
    let mut ticks = interval(LOOK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut saved: BTreeMap<String, String> = BTreeMap::new();
    let mut reported = BTreeSet::new();
    loop {
        ticks.tick().await;
        let targets = server.backups.names().await.unwrap_or_default();
        if targets.is_empty() {
            continue;
        }
        let Ok((mut state, before)) = server.engine.ask(look).await else {
            continue;
        };
        if state.services.is_empty() || fill(&server.backups.vault, &mut state).is_err() {
            continue;
        }
        let Ok(text) = serde_json::to_vec(&state) else {
            continue;
        };
        let digest = blake3::hash(&text).to_hex()[..32].to_owned();
        let todo = targets
            .iter()
            .filter(|target| saved.get(*target) != Some(&digest));
        let todo: Vec<String> = todo.cloned().collect();
        if todo.is_empty() {
            continue;
        }
        sleep(TURN * u32::try_from(before.min(TURNS)).unwrap_or(0)).await;
        for target in todo {
            let done = save(server, &target, &text, &digest).await;
            let is_saved = done.is_ok();
            // A failure is retried every minute but reported only once.
            if !is_saved && reported.insert((target.clone(), digest.clone())) {
                record(
                    server,
                    &format!("desired state is saved to {target}"),
                    &done,
                );
            }
            if is_saved {
                saved.insert(target, digest.clone());
            }
        }
    }
}

/// Saves the state unless the repository has it.
async fn save(server: &Data, target: &str, text: &[u8], digest: &str) -> Result<(), ErrorBody> {
    let opened = server.backups.target(target)?;
    let tag = format!("state={digest}");
    let known = server.backups.list(&opened).await?;
    let newest = known.iter().rev().find(|backup| backup.name == NAME);
    if newest.is_some_and(|newest| newest.tags.contains(&tag)) {
        return Ok(());
    }
    let text = text.to_vec();
    let done = server.backups.with(&opened, move |open| {
        let subject = Subject {
            name: NAME.to_owned(),
            tags: vec![tag],
            at: None,
            settled: None,
        };
        open.save_text(text, &subject).map(drop)
    });
    done.await?;
    let tidied = server.backups.with(&opened, |open| open.tidy(NAME, &KEEP));
    tidied.await.map(drop)
}
