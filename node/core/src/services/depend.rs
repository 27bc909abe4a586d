//! Checks whether a service's dependencies are met.
//!
//! The gate applies only to the first replica of a revision. Until the conditions hold, an auctioneer does not award a
//! slot, a node does not claim its slot of a daemon service, and a holder does not replace its replica. The gate comes
//! before the auction and not before the start, so that a waiting service reserves nothing. Otherwise it could take the
//! capacity that its dependency needs.
//!
//! Once a slot has been awarded at that revision the gate stays open: it orders only the startup of an application. So
//! no running replica is stopped because a dependency fails later, a replica of a dead node is replaced regardless, and
//! a rolling update either waits with all its old replicas or goes through.
//!
//! While a dependency is being updated, a new revision waits for the dependency's new one ([`updates`]). After a boot,
//! a replica waits once more, but only for a while ([`boot`]).
//!
//! There is no polling: the claims of dependencies are indexed on the nodes that need them, and when a condition
//! changes, the services that wait for it are re-evaluated.

use std::collections::BTreeSet;

use dunlin_state::desired::{Desired, Outcome, RunState, Service};
use dunlin_state::model::{
    Claim, Condition, Dependency, Health, Mode, NodeId, Phase, RunId, ServiceKey, Slot, Trial,
};

use serde::{Deserialize, Serialize};

use crate::cluster::{Cluster, ClusterView};

mod boot;
mod dependents;
mod instants;
#[cfg(test)]
mod tests;
mod updates;

pub(crate) use boot::Prospect;
pub(crate) use dependents::Dependents;
pub(crate) use instants::awaited_run;

/// Whether a dependency's condition holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum State {
    Met,
    /// It does not hold yet; the text says why.
    Waiting(String),
    /// It will not hold unless a person changes something.
    Failed(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wait {
    /// Describes the wait, phrased to follow the service's name.
    pub text: String,
    /// Whether the wait never ends unless a user changes something.
    pub in_vain: bool,
}

/// All conditions of a service that others may depend on, kept to detect changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Conditions {
    started: bool,
    healthy: bool,
    completed: bool,
    rolled_out: bool,
    /// The first two for the newest revision alone.
    newest_started: bool,
    newest_healthy: bool,
    /// Changes with all that decides whether only the newest revision counts, and whether it has failed.
    update: UpdateStage,
    /// Whether a condition that does not hold now never will.
    failed: bool,
    /// The recorded times of its last run's start and end. Runs scheduled for the same time wait for these.
    runs: (Option<u64>, Option<u64>),
    /// Changes when a requested run ends, whatever the clock of the recording node says.
    asked: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct UpdateStage {
    is_coming: bool,
    is_paused: bool,
    has_failed: bool,
}

/// The replicas that can meet a condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Revisions {
    Any,
    Newest,
}

#[derive(Clone, Copy)]
pub(crate) struct Gate<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) desired: &'a Desired,
}

impl<'a> Gate<'a> {
    pub(crate) fn of(view: &'a ClusterView) -> Self {
        Self {
            cluster: &view.cluster,
            desired: &view.desired,
        }
    }

    /// The dependency that the slot must wait for before it is filled with its specification, if any.
    pub(crate) fn bars(&self, key: &ServiceKey, service: &Service, slot: Slot) -> Option<Wait> {
        let (revision, _) = service.target(slot);
        if revision != service.revision {
            // The previous revision is not held back by the new revision's dependencies.
            return None;
        }
        self.wait(key, service)
    }

    /// The first dependency that is not met.
    pub(crate) fn dependency(&self, service: &Service) -> Option<Wait> {
        let mut dependencies = service.spec.depends_on.iter();
        dependencies.find_map(|dependency| self.unmet(service, dependency))
    }

    pub(crate) fn wait(&self, key: &ServiceKey, service: &Service) -> Option<Wait> {
        let wait = self
            .dependency(service)
            .or_else(|| before_deploy(service))?;
        let claims = self.cluster.all_claims(key);
        // A rollback is the way out of a failure, which may be that of a dependency.
        if service.rollout.is_rollback && !claims.is_empty() {
            return None;
        }
        let mut past = claims
            .iter()
            .filter(|(_, c)| c.revision == service.revision);
        past.next().is_none().then_some(wait)
    }

    /// Why a scheduled run will never start: its dependency's run for the same time did not succeed.
    pub(crate) fn is_lost(&self, run: &Service) -> Option<String> {
        let mut dependencies = run.spec.depends_on.iter();
        dependencies.find_map(|dependency| {
            let state = instants::state(self.desired, run, dependency)?;
            let failed = matches!(state, State::Failed(_)) && dependency.required;
            failed
                .then(|| self.unmet(run, dependency))?
                .map(|wait| wait.text)
        })
    }

    /// The state of a dependency for this service or run.
    pub(crate) fn state_for(&self, waiting: &Service, dependency: &Dependency) -> State {
        let key = &dependency.service;
        let condition = dependency.condition;
        instants::state(self.desired, waiting, dependency).unwrap_or_else(|| {
            let known = self.desired.services.get(key);
            let only_newest = boot::is_of_replicas(condition)
                && known.is_some_and(|known| {
                    updates::needs_newest(waiting, known, &self.counted_claims(key))
                });
            if only_newest {
                self.state_of(key, condition, Revisions::Newest)
            } else {
                self.state(key, condition)
            }
        })
    }

    fn unmet(&self, waiting: &Service, dependency: &Dependency) -> Option<Wait> {
        let Dependency {
            service,
            condition,
            required,
        } = dependency;
        let state = self.state_for(waiting, dependency);
        let (why, in_vain) = match state {
            State::Met => return None,
            State::Failed(_) if !required => return None,
            State::Waiting(why) => (why, false),
            State::Failed(why) => (why, true),
        };
        Some(Wait {
            text: format!("waits for {service} {condition}: {why}"),
            in_vain,
        })
    }

    pub(crate) fn conditions(&self, key: &ServiceKey) -> Conditions {
        let started = self.state(key, Condition::ServiceStarted);
        let healthy = self.state(key, Condition::ServiceHealthy);
        let completed = self.state(key, Condition::ServiceCompletedSuccessfully);
        let failed = |state: &State| matches!(state, State::Failed(_));
        let newest = |condition| self.state_of(key, condition, Revisions::Newest);
        let newest_healthy = newest(Condition::ServiceHealthy);
        let known = self.desired.services.get(key);
        Conditions {
            newest_started: newest(Condition::ServiceStarted) == State::Met,
            newest_healthy: newest_healthy == State::Met,
            update: known.map_or_else(UpdateStage::default, |known| UpdateStage {
                is_coming: updates::is_coming(known, &self.counted_claims(key)),
                is_paused: known.rollout.paused,
                has_failed: failed(&newest_healthy),
            }),
            started: started == State::Met,
            healthy: healthy == State::Met,
            completed: completed == State::Met,
            rolled_out: self.state(key, Condition::ServiceRolledOut) == State::Met,
            failed: failed(&healthy) || failed(&completed),
            runs: self.last_runs(key),
            asked: self
                .desired
                .services
                .get(key)
                .map_or(0, |job| job.jobs.asks.len()),
        }
    }

    fn last_runs(&self, key: &ServiceKey) -> (Option<u64>, Option<u64>) {
        let runs = self.desired.services.get(key).map(|job| &job.jobs.runs);
        let runs = || runs.into_iter().flat_map(|runs| runs.values());
        let ends = runs().filter_map(|run| Some(run.result.as_ref()?.at));
        (runs().map(|run| run.since).max(), ends.max())
    }

    pub(crate) fn state(&self, key: &ServiceKey, condition: Condition) -> State {
        self.state_of(key, condition, Revisions::Any)
    }

    fn state_of(&self, key: &ServiceKey, condition: Condition, revisions: Revisions) -> State {
        let Some(service) = self.desired.services.get(key) else {
            return State::Failed("there is no such service".to_owned());
        };
        if service.spec.is_skipped_hook() {
            return State::Met;
        }
        if !service.running {
            return State::Waiting("it is stopped".to_owned());
        }
        if service.is_job() {
            return of_job(service, condition);
        }
        if service.spec.mode == Mode::Replicated && service.wanted_replicas() == 0 {
            return State::Waiting("it has no replicas".to_owned());
        }
        let mut claims = self.counted_claims(key);
        claims.retain(|claim| revisions == Revisions::Any || claim.revision == service.revision);
        let lives = |claim: &&&Claim| claim.phase == Phase::Running;
        let ended = |claim: &&&Claim| claim.phase == Phase::Completed;
        let has_ended = || recorded(service).next().is_some();
        let met = match condition {
            Condition::ServiceStarted => {
                claims.iter().any(|c| lives(&c) || ended(&c)) || has_ended()
            }
            Condition::ServiceHealthy => claims.iter().any(|c| lives(&c) && is_well(c)),
            Condition::ServiceCompletedSuccessfully => return completed(service, &claims),
            Condition::ServiceRolledOut => return rolled_out(service, &claims),
        };
        if met {
            return State::Met;
        }
        if revisions == Revisions::Newest
            && let Some(state) = updates::unmet(service, &claims)
        {
            return state;
        }
        let message = claims.iter().find_map(|claim| claim.message.clone());
        let text = message.unwrap_or_else(|| {
            let text = match claims.first() {
                None => "no node has taken it yet",
                Some(_) if condition == Condition::ServiceHealthy => "no replica is healthy",
                Some(_) => "no replica runs",
            };
            text.to_owned()
        });
        if !claims.is_empty() && claims.iter().all(|c| c.phase == Phase::Failed) {
            return State::Failed(text);
        }
        State::Waiting(text)
    }

    fn counted_claims<'k>(&'k self, key: &'k ServiceKey) -> Vec<&'k Claim> {
        let claims = self.cluster.all_claims(key).into_iter();
        claims
            .filter(|(node, _)| self.counts(*node))
            .map(|(_, claim)| claim)
            .collect()
    }

    fn counts(&self, node: NodeId) -> bool {
        self.cluster.health(node).holds_claims() && self.cluster.is_trusted(node)
    }
}

/// Whether a replica is ready and passes its health check, if it has one. A replica with a broken image check gets
/// traffic, but does not satisfy a dependency on health.
fn is_well(claim: &Claim) -> bool {
    claim.ready && claim.health.is_none_or(|health| health == Health::Healthy)
}

/// Whether all slots of a service that is not a job have exited successfully and will not restart.
fn completed(service: &Service, claims: &[&Claim]) -> State {
    let newest = || claims.iter().filter(|c| c.revision == service.revision);
    if let Some(failed) = newest().find(|c| c.phase == Phase::Failed) {
        let why = failed.message.as_deref().unwrap_or("it has failed");
        return State::Failed(format!("slot {} {why}", failed.slot.slot));
    }
    let clean = |claim: &&&Claim| {
        let exit = claim.last_exit.as_ref();
        claim.phase == Phase::Completed && exit.is_some_and(|exit| exit.code == 0)
    };
    let mut done: BTreeSet<Slot> = newest().filter(clean).map(|c| c.slot.slot).collect();
    done.extend(recorded(service));
    let wanted = match service.spec.mode {
        Mode::Replicated => service.wanted_replicas() as usize,
        Mode::Global => newest().count().max(1),
    };
    if done.len() >= wanted {
        return State::Met;
    }
    State::Waiting(format!("{} of {wanted} replicas have ended", done.len()))
}

/// Slots that are recorded as completed, whatever the state of their nodes.
fn recorded(service: &Service) -> impl Iterator<Item = Slot> + '_ {
    let slots = service.jobs.ended.slots.iter().copied().map(Slot::Replica);
    slots.filter(|slot| service.has_ended(*slot))
}

/// The state of a job according to its recorded runs, which are the same on every node.
fn of_job(service: &Service, condition: Condition) -> State {
    let jobs = &service.jobs;
    let job = service.spec.job.as_deref();
    let runs_at_deploy = job.is_some_and(|job| job.schedule.is_none() && !job.manual);
    let counts = |id: &RunId, run: &RunState| match (id, &run.revision) {
        (RunId::Revision(revision), _) => *revision == service.revision,
        // A requested run can stand in for a failed one, but not for the migration of a later deploy.
        (RunId::Asked(_), Some(of)) if runs_at_deploy => service.revision.starts_with(of),
        (RunId::Asked(_), None) if runs_at_deploy => run.since >= jobs.deployed,
        (RunId::Instant(_) | RunId::Asked(_), _) => !run.missed,
        (RunId::Pre(..) | RunId::Post(..), _) => false,
    };
    let own = || {
        let runs = jobs.runs.iter();
        runs.filter(|(id, run)| counts(id, run)).map(|(_, run)| run)
    };
    let result =
        |run: &RunState, outcome| run.result.as_ref().is_some_and(|r| r.outcome == outcome);
    let met = match condition {
        Condition::ServiceStarted | Condition::ServiceHealthy | Condition::ServiceRolledOut => {
            own().next().is_some()
        }
        Condition::ServiceCompletedSuccessfully => own().any(|run| result(run, Outcome::Succeeded)),
    };
    if met {
        return State::Met;
    }
    if own().any(|run| run.result.is_none()) {
        return State::Waiting("its run has not ended".to_owned());
    }
    let last = own()
        .filter_map(|run| run.result.as_ref())
        .max_by_key(|r| r.at);
    match last {
        Some(result) => {
            let why = result.reason.as_deref().unwrap_or("its run has failed");
            State::Failed(format!("its run has failed: {why}"))
        }
        None => State::Waiting("it has not run yet".to_owned()),
    }
}

/// Whether all slots have proven the current revision.
fn rolled_out(service: &Service, claims: &[&Claim]) -> State {
    let proven = |c: &&&Claim| c.revision == service.revision && c.trial == Trial::Proven;
    let mut slots: BTreeSet<Slot> = claims.iter().filter(proven).map(|c| c.slot.slot).collect();
    slots.extend(recorded(service));
    // Slots beyond a scale-down may still be stopping.
    let is_wanted = |slot: &Slot| match slot {
        Slot::Replica(index) => *index < service.wanted_replicas(),
        Slot::Node(_) => true,
    };
    slots.retain(is_wanted);
    let old = claims.iter().any(|c| c.revision != service.revision);
    let wanted = match service.spec.mode {
        Mode::Replicated => service.wanted_replicas() as usize,
        Mode::Global => claims.len().max(1),
    };
    if slots.len() >= wanted && !old {
        return State::Met;
    }
    State::Waiting(format!("{} of {wanted} replicas are proven", slots.len()))
}

/// The wait for a service's pre-deploy hook, if any.
fn before_deploy(service: &Service) -> Option<Wait> {
    let hook = service.pre_hook()?;
    // A hook that was changed later must not block a revision that is already rolled out.
    if service.rollout.done {
        return None;
    }
    let result = service
        .jobs
        .runs
        .get(&hook)
        .and_then(|run| run.result.as_ref());
    let (text, in_vain) = match result {
        None => ("waits for its pre-deploy hook to end".to_owned(), false),
        Some(result) if result.outcome == Outcome::Succeeded => return None,
        Some(result) => {
            let why = result.reason.as_deref().unwrap_or("it failed");
            (
                format!("is blocked, as its pre-deploy hook has failed: {why}"),
                true,
            )
        }
    };
    Some(Wait { text, in_vain })
}
