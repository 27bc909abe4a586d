//! Dependencies of a replica that starts again after its host has booted.

use std::collections::BTreeSet;

use dunlin_state::model::{Claim, Condition, Health, Phase, ServiceKey, ServiceSpec};

use super::{Gate, State};

/// How far a dependency that is not met yet has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Prospect {
    /// No node that answers has it, or its replicas keep failing.
    Doubtful,
    /// A node is about to start it.
    Claimed,
    /// It runs within the time that its health check allows, or waits for a service that does.
    Starting,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BootWait {
    pub(crate) text: String,
    pub(crate) prospect: Prospect,
}

impl Gate<'_> {
    /// The dependency that is most worth waiting for. Jobs do not run again after a boot, and stopped services do not
    /// start.
    pub(crate) fn after_boot(&self, spec: &ServiceSpec) -> Option<BootWait> {
        let waits = spec.depends_on.iter().filter_map(|needs| {
            let known = self.desired.services.get(&needs.service)?;
            let is_idle = known.is_job() || !known.running || known.replicas == 0;
            if is_idle || !is_of_replicas(needs.condition) {
                return None;
            }
            let State::Waiting(why) = self.state(&needs.service, needs.condition) else {
                return None;
            };
            Some(BootWait {
                text: format!("waits for {} {}: {why}", needs.service, needs.condition),
                prospect: self.prospect(&needs.service),
            })
        });
        waits.max_by_key(|wait| wait.prospect)
    }

    fn prospect(&self, key: &ServiceKey) -> Prospect {
        let claims = self.counted_claims(key);
        if !claims.iter().any(|claim| is_coming(claim)) {
            return Prospect::Doubtful;
        }
        let mut seen = BTreeSet::from([key]);
        let mut open = vec![key];
        while let Some(next) = open.pop() {
            let claims = self.counted_claims(next);
            if claims.iter().any(|claim| is_starting(claim)) {
                return Prospect::Starting;
            }
            if let Some(service) = self.desired.services.get(next)
                && !claims.iter().any(|claim| claim.phase == Phase::Running)
            {
                let before = service.spec.depends_on.iter().map(|needs| &needs.service);
                open.extend(before.filter(|key| seen.insert(*key)));
            }
        }
        Prospect::Claimed
    }
}

pub(super) fn is_of_replicas(condition: Condition) -> bool {
    match condition {
        Condition::ServiceStarted | Condition::ServiceHealthy => true,
        Condition::ServiceCompletedSuccessfully | Condition::ServiceRolledOut => false,
    }
}

fn is_starting(claim: &Claim) -> bool {
    claim.phase == Phase::Running && claim.health == Some(Health::Starting)
}

fn is_coming(claim: &Claim) -> bool {
    match claim.phase {
        // The end by a power cut counts as an exit, and so the replica backs off.
        Phase::Claimed | Phase::Preparing | Phase::Starting | Phase::BackOff => true,
        Phase::Running => claim.health != Some(Health::Unhealthy),
        Phase::CrashLoop | Phase::Stopping | Phase::Failed | Phase::Completed => false,
    }
}
