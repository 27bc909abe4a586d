//! Judges a service that a commit has changed.

use std::collections::BTreeSet;

use dunlin_state::model::{self, Claim, FailureAction, Phase, ServiceKey};

use crate::engine::Engine;
use crate::services::Stay;

const MAX_RESTARTS: u32 = 4;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Trial {
    /// Its rollout decides.
    Open,
    /// It waits for a window or a lock, which may take days, or a person has stopped or paused it. Or it has gone back
    /// with another service.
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
        // The service that it has followed tells why.
        None if is_undone && rollout.is_undone_automatically() => Trial::Excused,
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

/// The service that keeps the project from returning to its earlier files after the failure of `failed`, and why. The
/// rules are those of every release. `changed` are the services that the commit has changed or added.
pub fn hindrance<'a>(
    engine: &Engine,
    failed: &'a ServiceKey,
    changed: &'a BTreeSet<ServiceKey>,
) -> Option<(&'a ServiceKey, Stay)> {
    let releases = engine.releases();
    let services = &engine.desired().services;
    let service = services.get(failed)?;
    let others = changed.iter().filter(|key| *key != failed);
    let mut others = others
        .filter_map(|key| Some((key, services.get(key)?)))
        .filter(|(_, other)| !other.rollout.is_rollback);
    if !service.rollout.is_rollback {
        // The data of a new service has no earlier version that could damage it.
        let is_new = service.rollout.previous.is_none();
        let own = releases.hindrance(failed, service);
        // A backup has come before the commit, so the earlier version cannot do lasting damage.
        let is_saved =
            |stay: &Stay| *stay == Stay::Data && service.spec.policy.backup_before_update;
        let own = own.filter(|stay| !is_saved(stay));
        if let Some(stay) = own.filter(|stay| !is_new || *stay == Stay::Written) {
            return Some((failed, stay));
        }
        let mut all = others.clone().chain([(failed, service)]);
        if service.spec.update.failure_action != FailureAction::Rollback
            && all.clone().any(|(_, one)| one.rollout.previous.is_some())
            && let Some((key, _)) = all.find(|(key, one)| releases.has_migrated(key, one))
        {
            return Some((failed, Stay::Migration(key.clone())));
        }
    }
    // The earlier files remove a new service.
    others.find_map(|(key, other)| {
        let stay = releases.hindrance_to_follow(key, other)?;
        (stay != Stay::New).then_some((key, stay))
    })
}
