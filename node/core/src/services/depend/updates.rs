//! Dependencies on a service that is being updated.
//!
//! A new worker may need the tables that the new `web` creates when it starts. So an old replica of `web` does not meet
//! the worker's condition, however healthy it is.

use std::collections::BTreeSet;

use dunlin_state::desired::{Command, RolloutChange, Service};
use dunlin_state::model::{Claim, RunId, ServiceKey};

use super::boot::is_of_replicas;
use super::{Gate, State};

/// Whether only replicas of the dependency's newest revision count for `waiting`. `claims` are those of the dependency.
pub(super) fn needs_newest(waiting: &Service, dependency: &Service, claims: &[&Claim]) -> bool {
    let is_coming = is_coming(dependency, claims);
    match &waiting.jobs.run {
        Some(run) => is_coming && !matches!(run.id, RunId::Instant(_) | RunId::Asked(_)),
        // It is new, or was stopped: a pause that has left no new replica must not keep it from starting again.
        None if waiting.rollout.previous.is_none() => is_coming,
        None => {
            let is_paused = is_awaitable(dependency) && dependency.rollout.paused;
            has_open_update(waiting) && (is_coming || is_paused)
        }
    }
}

/// Whether one of these claims has the service's update, or is going to get it.
pub(super) fn is_coming(service: &Service, claims: &[&Claim]) -> bool {
    is_awaitable(service)
        && claims.iter().any(|claim| {
            claim.revision == service.revision
                || service.target(claim.slot.slot).0 == service.revision
        })
}

/// A window or a lock may hold an update back for days, so no other one waits for it.
fn is_awaitable(service: &Service) -> bool {
    has_open_update(service) && !service.spec.policy.defers_updates()
}

fn has_open_update(service: &Service) -> bool {
    let rollout = &service.rollout;
    rollout.previous.is_some()
        && !(rollout.done || rollout.is_rollback || rollout.is_restart() || service.is_job())
}

/// The state of a condition that no replica of the newest revision meets, if more is known than its claims say.
pub(super) fn unmet(dependency: &Service, newest: &[&Claim]) -> Option<State> {
    let rollout = &dependency.rollout;
    match rollout.failure() {
        Some(why) if rollout.paused => Some(State::Failed(format!("its update has failed: {why}"))),
        _ if !newest.is_empty() => None,
        _ if rollout.paused => Some(State::Waiting("its update is paused".to_owned())),
        _ => Some(State::Waiting("no replica has its update yet".to_owned())),
    }
}

impl Gate<'_> {
    /// Pauses the updates that still wait for one that a failure has `ended`. Otherwise they would go on once it is rolled
    /// back, beside the old version. The next deploy resumes them.
    pub(crate) fn pause_waiting(
        &self,
        failed: &ServiceKey,
        ended: &[&ServiceKey],
        why: &str,
    ) -> Vec<Command> {
        let mut paused = BTreeSet::new();
        let mut open = ended.to_vec();
        while let Some(awaited) = open.pop() {
            let waiting = self.desired.services.iter().filter(|(key, service)| {
                let mut needs = service.spec.depends_on.iter().filter(|one| {
                    one.service == *awaited && one.required && is_of_replicas(one.condition)
                });
                has_open_update(service)
                    && !ended.contains(key)
                    && !(service.rollout.paused || service.is_template() || key.is_instance())
                    && needs.any(|one| self.state_for(service, one) != State::Met)
                    && self.wait(key, service).is_some()
            });
            open.extend(
                waiting
                    .map(|(key, _)| key)
                    .filter(|key| paused.insert(*key)),
            );
        }
        let pause = |key: &ServiceKey| Command::Rollout {
            service: key.clone(),
            revision: self
                .desired
                .services
                .get(key)
                .map(|one| one.revision.clone()),
            change: RolloutChange::Pause {
                reason: Some(format!(
                    "it waits for {failed}, whose update has failed: {why}"
                )),
            },
        };
        paused.into_iter().map(pause).collect()
    }
}
