//! Applies the restart policy after a replica has ended.

use dunlin_state::model::{Phase, RestartCondition, RestartPolicy, SlotId};

use crate::cluster::ClusterView;

/// Milliseconds up to which the delay doubles: a user who fixes the cause should not have to wait longer.
const MAX_DELAY_MS: u64 = 300_000;

/// Failures in a row from which a replica counts as crash-looping.
pub(super) const CRASH_LOOP_FAILURES: u32 = 5;

/// The action after a replica has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sequel {
    Restart { delay_ms: u64 },
    Complete,
    Fail,
}

/// Applies the policy. `failures` counts consecutive exits including this one. `random` jitters the delay by a tenth,
/// so that replicas that died together do not restart together.
pub(super) fn sequel(policy: &RestartPolicy, clean: bool, failures: u32, random: u64) -> Sequel {
    let again = match policy.condition {
        RestartCondition::Never => false,
        RestartCondition::OnFailure => !clean,
        RestartCondition::Any => true,
    };
    if !again {
        return if clean {
            Sequel::Complete
        } else {
            Sequel::Fail
        };
    }
    if policy.max_attempts.is_some_and(|max| failures > max) {
        return if clean {
            Sequel::Complete
        } else {
            Sequel::Fail
        };
    }
    let delay_ms = delay(policy.delay_ms, failures, random);
    Sequel::Restart { delay_ms }
}

/// The delay before the restart that follows the n-th failure in a row.
pub(super) fn delay(first_ms: u64, failures: u32, random: u64) -> u64 {
    let doublings = failures.saturating_sub(1).min(32);
    let base = first_ms
        .saturating_mul(1 << doublings)
        .min(MAX_DELAY_MS.max(first_ms));
    (base - base / 20).saturating_add(random % (base / 10).max(1))
}

/// How often a part of a run has failed on other nodes, including gone ones, according to their claims. Its retry limit
/// applies to all nodes together.
pub(super) fn failures_elsewhere(slot: &SlotId, view: &ClusterView) -> u32 {
    let claims = view.cluster.all_claims(&slot.service).into_iter();
    let others = claims.filter(|(node, c)| *node != view.me() && c.slot == *slot);
    let failures = others.map(|(_, claim)| {
        let waits = matches!(claim.phase, Phase::BackOff | Phase::CrashLoop);
        claim.restarts.saturating_add(u32::from(waits))
    });
    failures.fold(0, u32::saturating_add)
}
