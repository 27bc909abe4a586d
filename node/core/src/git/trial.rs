//! Judges a service that a commit has changed.

use std::collections::BTreeSet;

use dunlin_state::desired::Service;
use dunlin_state::model::{self, Claim, FailureAction, Phase, ServiceKey};

use crate::engine::Engine;

const MAX_RESTARTS: u32 = 4;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Trial {
    /// Its rollout decides.
    Open,
    /// It waits for a window or a lock, which may take days, or a person has stopped or paused it.
    Excused,
    /// A person has changed, removed or rolled back the service.
    Overtaken,
    Failed(String),
}

/// `revision` is the one that the commit has written.
pub fn trial(engine: &Engine, key: &ServiceKey, revision: &str) -> Trial {
    let Some(service) = engine.desired().services.get(key) else {
        return Trial::Overtaken;
    };
    let (rollout, is_current) = (&service.rollout, service.revision == revision);
    let is_undone = rollout.is_rollback
        && rollout
            .previous
            .as_ref()
            .is_some_and(|undone| undone.revision == revision);
    let mut claims = engine
        .reachable()
        .flat_map(|register| &register.report.claims)
        .filter(|claim| claim.slot.service == *key && claim.revision == revision);
    match rollout.failure() {
        Some(why) if is_undone || is_current && rollout.paused => Trial::Failed(why.to_owned()),
        _ if !is_current => Trial::Overtaken,
        _ if !service.running || rollout.paused || service.spec.policy.defers_updates() => {
            Trial::Excused
        }
        // A new service has no rollout that could fail.
        _ if service.update().max_failure_permille == 0 && claims.any(keeps_crashing) => {
            Trial::Failed("its program ends with an error".to_owned())
        }
        _ => Trial::Open,
    }
}

/// A program may end a few times at first, while its database starts.
fn keeps_crashing(claim: &Claim) -> bool {
    let restarts = claim.restarts_since_update();
    matches!(claim.phase, Phase::CrashLoop | Phase::Failed)
        || restarts >= MAX_RESTARTS
            && claim.phase == Phase::BackOff
            && claim.trial != model::Trial::Proven
}

/// A service among those that a commit has changed whose data it may have migrated. The earlier version could damage
/// that data, unless a backup has come before the commit or the file asks for the rollback.
pub fn may_have_migrated<'a>(
    engine: &Engine,
    changed: &'a BTreeSet<ServiceKey>,
) -> Option<&'a ServiceKey> {
    changed.iter().find(|key| {
        engine.desired().services.get(key).is_some_and(|service| {
            let spec = &service.spec;
            let has_data = spec.may_migrate_data() || engine.cluster().atlas().has_unnamed(key);
            has_data
                && service.rollout.previous.is_some()
                && !service.rollout.is_rollback
                && !spec.policy.backup_before_update
                && spec.update.failure_action != FailureAction::Rollback
        })
    })
}

/// Whether the failure of this service takes its project back.
pub fn goes_back(service: &Service) -> bool {
    service.rollout.is_rollback
        || !service.spec.policy.pauses_on_failure
            && service.spec.update.failure_action != FailureAction::Continue
}
