//! Lets a replica wait for its dependencies after a boot, so that it does not use up its restarts while they start.
//!
//! Unlike the gate of a deploy, this wait ends by itself: the service has worked before, and may be of use without them.

use dunlin_state::model::{RestartCondition, RestartPolicy};

use super::{LocalReplica, Surroundings};
use crate::services::depend::{Gate, Prospect};

/// Milliseconds for which a dependency may show no progress. The slowest host of a rack needs as long to boot.
const PATIENCE_MS: u64 = 180_000;

/// Milliseconds until the dependencies are looked at again.
const LOOK_MS: u64 = 250;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BootOrder {
    /// The replica was found dead after a restart of the daemon, or has not been looked for yet.
    Due,
    /// It waits until this time, unless a dependency makes progress.
    Until(u64),
    Over,
}

impl LocalReplica {
    pub(super) fn awaits_boot_order(&mut self, around: &Surroundings<'_>) -> bool {
        let now = around.now.mono;
        let Some(spec) = self.spec.clone().filter(|spec| !spec.depends_on.is_empty()) else {
            self.boot_order = BootOrder::Over;
            return false;
        };
        let mut until = match self.boot_order {
            BootOrder::Over => return false,
            BootOrder::Until(until) => until,
            BootOrder::Due => {
                // This node's report may still list the replicas that ran before the boot.
                self.boot_order = BootOrder::Until(now.saturating_add(PATIENCE_MS));
                self.wait("waits for its dependencies", now.saturating_add(LOOK_MS));
                return true;
            }
        };
        let wait = Gate::of(around.view).after_boot(&spec).filter(|wait| {
            // A replica that is restarted for ever loses nothing by trying.
            wait.prospect > Prospect::Doubtful || has_few_tries(&spec.restart)
        });
        if wait
            .as_ref()
            .is_some_and(|w| w.prospect == Prospect::Starting)
        {
            until = now.saturating_add(PATIENCE_MS);
        }
        let Some(wait) = wait.filter(|_| now < until) else {
            self.boot_order = BootOrder::Over;
            self.claim.message = None;
            return false;
        };
        self.boot_order = BootOrder::Until(until);
        // The time until it may start does not count against its revision.
        self.trial_since = None;
        self.wait(&wait.text, now.saturating_add(LOOK_MS));
        true
    }
}

fn has_few_tries(policy: &RestartPolicy) -> bool {
    policy.condition == RestartCondition::Never || policy.max_attempts.is_some()
}
