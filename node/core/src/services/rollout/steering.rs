//! Writes the outcome of a rollout to desired state.

use std::collections::BTreeMap;

use dunlin_state::Now;
use dunlin_state::desired::{Command, Desired, RolloutChange, Service};
use dunlin_state::model::ServiceKey;

use super::Rollout;
use super::release::Releases;
use super::sites::Pace;
use crate::cluster::ClusterView;
use crate::io::{Effect, Event, Outbox, Request};
use crate::services::turns::{PROPOSE_AGAIN_MS, Turns};

/// Milliseconds from the completion of a rollout until that is written. A user who deploys specifications back to back
/// does so within this time, which avoids two concurrent writes.
const FINISH_AFTER_MS: u64 = 5_000;

/// Milliseconds until the completion is proposed again. No running replica waits for it.
const FINISH_AGAIN_MS: u64 = 60_000;

/// Milliseconds that the daemon has to write a rollback with its configs. After that, only the services go back.
const RESTORE_WITHIN_MS: u64 = 15_000;

#[derive(Debug, Default)]
pub(crate) struct Steering {
    turns: Turns,
    /// The rollbacks that are left to the daemon, since only it can read the earlier content of configs. Each has
    /// the time of its decision.
    with_configs: BTreeMap<ServiceKey, (RolloutChange, u64)>,
    pub(crate) pace: Pace,
}

impl Steering {
    pub(crate) fn poll_timeout(&self) -> Option<u64> {
        self.turns.poll_timeout()
    }

    pub(crate) fn take_due(&mut self, now: Now) -> Vec<ServiceKey> {
        self.turns.take_due(now)
    }

    /// Proposes the outcome of a rollout: at once when it has failed, and a little later when it is complete.
    /// Whether the change was written shows in desired state.
    pub(crate) fn review(
        &mut self,
        key: &ServiceKey,
        written: &Desired,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) {
        // The outcome is that of the whole fleet, which a leaf does not see.
        let service = view
            .desired
            .services
            .get(key)
            .filter(|_| !key.is_instance() && !view.is_leaf());
        let is_connected = view.isolation.is_over();
        let outcome = |s: &Service| match self.pace.outcomes.get(key) {
            Some(((revision, round), change)) => {
                (*revision == s.revision && *round == s.rollout.round).then(|| change.clone())
            }
            None => Rollout {
                is_connected,
                ..Rollout::of(key, s, &view.cluster)
            }
            .outcome(),
        };
        let Some((service, change)) = service.and_then(|s| Some((s, outcome(s)?))) else {
            self.with_configs.remove(key);
            return self.turns.end(key);
        };
        if change == RolloutChange::Finish {
            self.with_configs.remove(key);
            if self
                .turns
                .has_come(key, FINISH_AFTER_MS, FINISH_AGAIN_MS, &view.cluster, now)
            {
                out.push(Request::Propose(Command::Rollout {
                    service: key.clone(),
                    revision: Some(service.revision.clone()),
                    change,
                }));
            }
            return;
        }
        let releases = Releases::of(view);
        let restores = matches!(change, RolloutChange::Rollback { .. })
            && releases.with_others(key, service).any(had_other_items);
        let again = if restores {
            RESTORE_WITHIN_MS
        } else {
            PROPOSE_AGAIN_MS
        };
        if !self.turns.has_come(key, 0, again, &view.cluster, now) {
            return;
        }
        let commands = releases.commands(key, change.clone(), written, now.wall);
        if service.rollout.release.is_some() && !self.with_configs.contains_key(key) {
            let text = describe(key, &commands, &view.desired);
            out.effect(Effect::Event(Event::general(true, text)));
        }
        let returning = commands.iter().filter_map(rolled_back);
        let mut returning = returning.filter_map(|key| view.desired.services.get(key));
        if returning.any(had_other_items) && !self.with_configs.contains_key(key) {
            self.with_configs.insert(key.clone(), (change, now.wall));
        } else {
            out.push(Request::ProposeTogether(commands));
        }
    }

    /// The changes that are left to the daemon. They are worked out anew, since a deploy may have come meanwhile.
    pub(crate) fn due(&self, written: &Desired, view: &ClusterView) -> Vec<Vec<Command>> {
        let releases = Releases::of(view);
        let due = self.with_configs.iter();
        due.map(|(key, (change, wall))| releases.commands(key, change.clone(), written, *wall))
            .collect()
    }
}

/// The event of a failed release.
fn describe(failed: &ServiceKey, commands: &[Command], desired: &Desired) -> String {
    let back = desired.way_back(failed);
    let returning = commands.iter().filter_map(rolled_back);
    let (own, others): (Vec<_>, Vec<_>) = returning.partition(|key| *key == failed);
    let others: Vec<String> = others.iter().map(ToString::to_string).collect();
    let sequel = if own.is_empty() {
        "is paused".to_owned()
    } else if others.is_empty() {
        "goes back".to_owned()
    } else {
        format!("goes back with {}", others.join(", "))
    };
    format!("the update of {failed} has failed, and {sequel}; {back} undoes the whole deploy")
}

/// The service that a command takes back.
pub fn rolled_back(command: &Command) -> Option<&ServiceKey> {
    match command {
        Command::Rollout {
            service,
            change: RolloutChange::Rollback { .. },
            ..
        } => Some(service),
        _ => None,
    }
}

/// Whether the previous revision may have had other content in its secrets and configs. The edition follows that content.
fn had_other_items(service: &Service) -> bool {
    service.rollout.last_good().is_some_and(|previous| {
        previous.spec.edition != service.spec.edition
            && previous.spec.item_sources().next().is_some()
    })
}
