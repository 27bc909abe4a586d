//! Revisions that this node has failed to start, and does not try again for a while.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::model::{FailedStart, MAX_FAILED_STARTS, MAX_FAILURE_BYTES, ServiceKey};

use crate::placement::Reason;

/// Milliseconds for which a node refuses a revision that it failed to start.
const REFUSE_MS: u64 = FailedStart::RETRY_MS;

/// Maximum number of refused revisions; beyond it the first ones are dropped.
const MAX_REFUSALS: usize = 1_024;

/// The longest reason, in characters.
const MAX_REASON: usize = 300;

#[derive(Debug, Default)]
pub(super) struct Refusals(BTreeMap<(ServiceKey, String), Refusal>);

#[derive(Debug)]
struct Refusal {
    until: u64,
    reason: String,
}

impl Refusals {
    /// Starts refusing a revision. Returns when the refusal ends.
    pub(super) fn add(
        &mut self,
        service: &ServiceKey,
        revision: &str,
        reason: &str,
        now: u64,
    ) -> u64 {
        if self.0.len() >= MAX_REFUSALS {
            self.0.pop_first();
        }
        let until = now.saturating_add(REFUSE_MS);
        let reason = reason.chars().take(MAX_REASON).collect();
        let key = (service.clone(), revision.to_owned());
        self.0.insert(key, Refusal { until, reason });
        until
    }

    /// Why this node would not start a revision although it would fit.
    pub(super) fn reason(&self, service: &ServiceKey, revision: &str, now: u64) -> Option<Reason> {
        let key = (service.clone(), revision.to_owned());
        let refusal = self.0.get(&key).filter(|r| r.until > now)?;
        Some(Reason::FailedHere {
            reason: refusal.reason.clone(),
            retry_s: (refusal.until - now).div_ceil(1_000),
        })
    }

    pub(super) fn forget_ended(&mut self, now: u64) {
        self.0.retain(|_, refusal| refusal.until > now);
    }

    /// Clears the refusals of the services that match the predicate, and returns those services.
    pub(super) fn forgive(
        &mut self,
        is_forgiven: impl Fn(&ServiceKey) -> bool,
    ) -> BTreeSet<ServiceKey> {
        let refused = self.0.keys().map(|(service, _)| service);
        let forgiven: BTreeSet<ServiceKey> = refused.filter(|s| is_forgiven(s)).cloned().collect();
        self.0.retain(|(service, _), _| !forgiven.contains(service));
        forgiven
    }

    /// The refusals to publish in this node's register.
    pub(super) fn failed_starts(&self) -> Vec<FailedStart> {
        let refusals = self.0.iter().take(MAX_FAILED_STARTS);
        let failed = refusals.map(|((service, revision), refusal)| {
            let end = refusal.reason.floor_char_boundary(MAX_FAILURE_BYTES);
            FailedStart {
                service: service.clone(),
                revision: revision.clone(),
                reason: refusal.reason[..end].to_owned(),
            }
        });
        failed.collect()
    }
}
