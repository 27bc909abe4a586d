//! Writes the outcome of a rollout to desired state.

use std::collections::BTreeMap;

use dunlin_state::Now;
use dunlin_state::desired::Service;
use dunlin_state::desired::{Command, RolloutChange};
use dunlin_state::model::ServiceKey;

use super::Rollout;
use super::sites::Pace;
use crate::cluster::ClusterView;
use crate::io::{Outbox, Request};
use crate::services::depend::Gate;
use crate::services::turns::{PROPOSE_AGAIN_MS, Turns};

/// Milliseconds from the completion of a rollout until that is written. A user who deploys specifications back to back
/// does so within this time, which avoids two concurrent writes.
const FINISH_AFTER_MS: u64 = 5_000;

/// Milliseconds until the completion is proposed again. No running replica waits for it.
const FINISH_AGAIN_MS: u64 = 60_000;

/// Milliseconds that the daemon has to write a rollback with its configs. After that, only the service goes back.
const RESTORE_WITHIN_MS: u64 = 15_000;

#[derive(Debug, Default)]
pub(crate) struct Steering {
    turns: Turns,
    /// The rollbacks that are left to the daemon, since only it can read the earlier content of configs.
    pub(crate) with_configs: BTreeMap<ServiceKey, Command>,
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
        let restores = matches!(change, RolloutChange::Rollback { .. }) && had_other_items(service);
        let (rest, again) = match change {
            RolloutChange::Finish => (FINISH_AFTER_MS, FINISH_AGAIN_MS),
            _ if restores => (0, RESTORE_WITHIN_MS),
            _ => (0, PROPOSE_AGAIN_MS),
        };
        if self.turns.has_come(key, rest, again, &view.cluster, now) {
            if let RolloutChange::Pause { reason } | RolloutChange::Rollback { reason } = &change {
                let why = reason.as_deref().unwrap_or("no reason was recorded");
                for pause in Gate::of(view).pause_waiting(key, why) {
                    out.push(Request::Propose(pause));
                }
            }
            let command = Command::Rollout {
                service: key.clone(),
                revision: Some(service.revision.clone()),
                change,
            };
            if restores && !self.with_configs.contains_key(key) {
                self.with_configs.insert(key.clone(), command);
            } else {
                out.push(Request::Propose(command));
            }
        }
    }
}

/// Whether the previous revision may have had other content in its secrets and configs. The edition follows that content.
fn had_other_items(service: &Service) -> bool {
    service.rollout.last_good().is_some_and(|previous| {
        previous.spec.edition != service.spec.edition
            && previous.spec.item_sources().next().is_some()
    })
}
