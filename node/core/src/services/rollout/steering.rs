//! Writes the outcome of a rollout to desired state.

use dunlin_state::Now;
use dunlin_state::desired::{Command, RolloutChange};
use dunlin_state::model::ServiceKey;

use super::Rollout;
use crate::cluster::ClusterView;
use crate::io::{Outbox, Request};
use crate::services::turns::{PROPOSE_AGAIN_MS, Turns};

/// Milliseconds from the completion of a rollout until that is written. A user who deploys specifications back to back
/// does so within this time, which avoids two concurrent writes.
const FINISH_AFTER_MS: u64 = 5_000;

/// Milliseconds until the completion is proposed again. No running replica waits for it.
const FINISH_AGAIN_MS: u64 = 60_000;

#[derive(Debug, Default)]
pub(crate) struct Steering {
    turns: Turns,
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
        let service = view.desired.services.get(key);
        let is_connected = view.isolation.is_over();
        let outcome = |s| {
            Some((
                s,
                Rollout {
                    is_connected,
                    ..Rollout::of(key, s, &view.cluster)
                }
                .outcome()?,
            ))
        };
        let Some((service, change)) = service.and_then(outcome) else {
            return self.turns.end(key);
        };
        let (rest, again) = match change == RolloutChange::Finish {
            true => (FINISH_AFTER_MS, FINISH_AGAIN_MS),
            false => (0, PROPOSE_AGAIN_MS),
        };
        if self.turns.has_come(key, rest, again, &view.cluster, now) {
            out.push(Request::Propose(Command::Rollout {
                service: key.clone(),
                revision: Some(service.revision.clone()),
                change,
            }));
        }
    }
}
