//! Keeps a site on a version that works.
//!
//! Each node of a site reads from the claims which version is proven there, and saves it. That version takes the place of
//! the rollout's previous one. The site starts it until its turn comes, and returns to it when an update fails there. Neither
//! needs a link: the full nodes only learn of it from the claims.

use std::collections::BTreeSet;
use std::sync::Arc;

use dunlin_state::Now;
use dunlin_state::desired::{
    Attempt, Desired, Fallback, Previous, ProvenVersion, Service, SiteHistories, SiteHistory,
};
use dunlin_state::model::{Claim, FailureAction, Phase, RunId, ServiceKey, ServiceSpec, Trial};

use super::{Rollout, is_proven, sites, with_lines};
use crate::cluster::ClusterView;
use crate::io::{Effect, Event, Outbox, Request, Write};
use crate::timers::Timers;

/// Milliseconds for which a proven version has to run with new content of its configs before that is saved with it. The
/// content of the next version may arrive a little before its specification.
const SETTLE_MS: u64 = 60_000;

/// Milliseconds after its proof in which a crash puts a site's replica on trial again.
pub(crate) const PROBATION_MS: u64 = 60_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Wait {
    Configs,
    Probation,
}

#[derive(Debug)]
pub(crate) struct Fallbacks {
    histories: SiteHistories,
    waits: Timers<(ServiceKey, Wait)>,
    ended: BTreeSet<(ServiceKey, Wait)>,
}

impl Fallbacks {
    pub(crate) fn new(histories: SiteHistories) -> Self {
        Self {
            histories,
            waits: Timers::default(),
            ended: BTreeSet::new(),
        }
    }

    pub(crate) fn poll_timeout(&self) -> Option<u64> {
        self.waits.next()
    }

    pub(crate) fn take_due(&mut self, now: Now) -> Vec<ServiceKey> {
        let due = self.waits.take_due(now.mono);
        self.ended.extend(due.iter().cloned());
        due.into_iter().map(|(key, _)| key).collect()
    }

    /// Whether a condition has held without a break for the whole wait.
    fn has_lasted(&mut self, key: &ServiceKey, wait: Wait, holds: bool, now: Now) -> bool {
        let length = match wait {
            Wait::Configs => SETTLE_MS,
            Wait::Probation => PROBATION_MS,
        };
        let timer = (key.clone(), wait);
        let has_ended = self.ended.remove(&timer);
        let at = self.waits.get(&timer).unwrap_or(now.mono + length);
        self.waits.set(&timer, (holds && !has_ended).then_some(at));
        holds && has_ended
    }

    /// The instances whose configs may have changed without their revision.
    pub(crate) fn instances(&self) -> impl Iterator<Item = &ServiceKey> {
        self.histories.keys()
    }

    /// Records what the claims of an instance show. Returns whether desired state has to be derived again.
    pub(crate) fn review(
        &mut self,
        key: &ServiceKey,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) -> bool {
        let Some(site) = Site::of(key, &view.desired, view) else {
            self.ended.retain(|(other, _)| other != key);
            return false;
        };
        let before = self.histories.get(key).cloned().unwrap_or_default();
        let mut history = before.clone();
        site.note(&mut history);
        let changed = site.changed_configs(&mut history);
        if self.has_lasted(key, Wait::Configs, changed.is_some(), now)
            && let Some(last) = changed
        {
            last.configs = view.desired.configs_of(&key.template(), &last.spec);
        }
        let is_passing = site.is_on_probation(&history) && site.is_ready();
        if self.has_lasted(key, Wait::Probation, is_passing, now) {
            history.is_on_probation = false;
        }
        if history == before {
            return site.fallback(&history).map(|(_, state)| state)
                != site.service.rollout.fallback;
        }
        if let Some(why) = failure(&history).filter(|why| Some(*why) != failure(&before)) {
            let text = format!("{key} goes back to the version that worked at its site: {why}");
            out.effect(Effect::Event(Event::general(true, text)));
        }
        self.histories.insert(key.clone(), history);
        out.push(Request::Save(Write::Sites(self.histories.clone())));
        true
    }

    /// Gives the instances at this node's site their own previous version, and forgets those that are gone.
    pub(crate) fn apply(
        &mut self,
        desired: &mut Arc<Desired>,
        view: &ClusterView,
        out: &mut Outbox,
    ) {
        let count = self.histories.len();
        self.histories
            .retain(|key, _| Site::of(key, desired, view).is_some());
        if self.histories.len() < count {
            out.push(Request::Save(Write::Sites(self.histories.clone())));
        }
        for (key, history) in &self.histories {
            let Some(site) = Site::of(key, desired, view) else {
                continue;
            };
            let (fallback, mut service) = (site.fallback(history), site.service.clone());
            let mut known = history.proven.iter();
            let held =
                known.find(|one| service.rollout.is_held && one.revision == site.version.revision);
            let whole = Arc::make_mut(desired);
            if let Some(version) = held {
                let mut spec = ServiceSpec::clone(&service.spec);
                whole.mount_kept(key.namespace(), &mut spec, version);
                service.spec = Arc::new(spec);
            }
            if let Some((version, state)) = fallback {
                let rollout = Arc::make_mut(&mut service.rollout);
                // The full nodes give no turns for a template that has no previous version.
                rollout.done |= rollout.previous.is_none();
                rollout.previous = whole
                    .restore(view.me(), key, version)
                    .or(rollout.previous.take());
                rollout.fallback = Some(state);
            }
            whole.services.insert(key.clone(), service);
        }
    }
}

fn failure(history: &SiteHistory) -> Option<&String> {
    history.attempt.as_ref()?.failure.as_ref()
}

/// The instance at this node's place.
struct Site<'a> {
    key: &'a ServiceKey,
    service: &'a Service,
    /// The version of its template that it should run.
    version: Previous,
    desired: &'a Desired,
    view: &'a ClusterView,
}

impl<'a> Site<'a> {
    fn of(key: &'a ServiceKey, desired: &'a Desired, view: &'a ClusterView) -> Option<Self> {
        let service = desired.services.get(key).filter(|service| {
            key.is_instance()
                && service.spec.job.is_none()
                && service.jobs.run.is_none()
                && desired.fleet.is_tied_to(&service.spec, view.me())
        })?;
        let mut versions = desired.versions_for(key).into_iter();
        let version = versions.find(|one| desired.is_version(key, one, &service.revision))?;
        Some(Self {
            key,
            service,
            version,
            desired,
            view,
        })
    }

    fn claims(&self) -> Vec<&'a Claim> {
        let cluster = &self.view.cluster;
        let all = cluster.all_claims(self.key).into_iter();
        all.filter(|(node, _)| cluster.health(*node).holds_claims())
            .map(|(_, claim)| claim)
            .collect()
    }

    fn note(&self, history: &mut SiteHistory) {
        let (claims, rollout) = (self.claims(), &self.service.rollout);
        if let Some(last) = history
            .proven
            .first()
            .filter(|last| last.revision == self.version.revision)
        {
            // Only a crash soon after the update takes a proof back. Replicas that start later say nothing about it.
            let has_lost_proof = |claim: &&Claim| {
                claim.revision == last.claimed
                    && (history.is_on_probation || claim.updated_at_restart.is_some())
                    && !is_proven(claim)
            };
            if rollout.is_rollback || history.proven.len() < 2 || !claims.iter().any(has_lost_proof)
            {
                history.attempt = None;
                return;
            }
            history.proven.remove(0);
            history.is_on_probation = false;
        }
        if let Some(version) = self.proven(&claims, history) {
            history
                .proven
                .retain(|other| other.revision != version.revision);
            history.proven.insert(0, version);
            history.proven.truncate(2);
            history.is_on_probation = history.proven.len() > 1 && !rollout.is_rollback;
            history.attempt = None;
        } else if self.has_begun(&claims) && !history.proven.is_empty() {
            let is_same = |known: &Attempt| {
                known.revision == self.version.revision && known.round == rollout.round
            };
            let failure = history
                .attempt
                .take()
                .filter(is_same)
                .and_then(|known| known.failure);
            history.attempt = Some(Attempt {
                revision: self.version.revision.clone(),
                round: rollout.round,
                failure: failure
                    .or_else(|| self.failure(&claims).filter(|_| self.may_go_back(history))),
            });
        }
    }

    /// The version that all replicas have proven. A node without a history also takes one that is being replaced.
    fn proven(&self, claims: &[&Claim], history: &SiteHistory) -> Option<ProvenVersion> {
        let claimed = &claims.first()?.revision;
        if !claims
            .iter()
            .all(|claim| claim.revision == *claimed && is_proven(claim))
        {
            return None;
        }
        let mut versions = self.desired.versions_for(self.key).into_iter();
        let Previous { spec, revision } = versions.find(|one| {
            (one.revision == self.version.revision || history.proven.is_empty())
                && one.spec.policy.sealed.is_none()
                && self.desired.is_version(self.key, one, claimed)
        })?;
        let held = history
            .proven
            .iter()
            .find(|known| self.service.rollout.is_held && known.revision == revision);
        Some(ProvenVersion {
            configs: held.map_or_else(
                || self.desired.configs_of(&self.key.template(), &spec),
                |known| known.configs.clone(),
            ),
            claimed: claimed.clone(),
            revision,
            spec,
        })
    }

    fn is_on_probation(&self, history: &SiteHistory) -> bool {
        let last = history.proven.first();
        history.is_on_probation && last.is_some_and(|last| last.revision == self.version.revision)
    }

    fn is_ready(&self) -> bool {
        let claims = self.claims();
        !claims.is_empty()
            && claims
                .iter()
                .all(|claim| claim.ready || claim.phase == Phase::Completed)
    }

    /// Whether the update may have changed the site's data.
    fn has_begun(&self, claims: &[&Claim]) -> bool {
        let has_run = |hook: RunId| {
            let run = hook.service(self.key);
            self.service.jobs.result(&hook).is_some()
                || run.is_some_and(|run| !self.view.cluster.all_claims(&run).is_empty())
        };
        claims
            .iter()
            .any(|claim| claim.revision == self.service.revision)
            || self.service.pre_hook().is_some_and(has_run)
    }

    fn failure(&self, claims: &[&Claim]) -> Option<String> {
        let failed = Trial::Failed(self.service.rollout.round);
        let claim = claims
            .iter()
            .find(|claim| claim.revision == self.service.revision && claim.trial == failed)?;
        let why = claim
            .message
            .as_deref()
            .unwrap_or("it is not ready in time");
        Some(with_lines(why.to_owned(), super::own_last_words(claim)))
    }

    /// The rule is that of the whole service. A version whose secret was removed cannot start any more.
    fn may_go_back(&self, history: &SiteHistory) -> bool {
        let service = self.service;
        let is_asked = match service.update().failure_action {
            FailureAction::Rollback => true,
            FailureAction::Pause => {
                Rollout::of(self.key, service, &self.view.cluster).goes_back_by_default()
            }
            FailureAction::Continue => false,
        };
        let previous = service
            .rollout
            .previous
            .as_ref()
            .filter(|_| self.previous(history).is_some());
        is_asked
            && !service.rollout.is_rollback
            && previous.is_some_and(|previous| {
                self.desired
                    .missing_item(self.key, &previous.spec)
                    .is_none()
            })
    }

    fn previous<'h>(&self, history: &'h SiteHistory) -> Option<&'h ProvenVersion> {
        history
            .proven
            .iter()
            .find(|one| one.revision != self.version.revision)
    }

    /// The site's previous version, and when it runs.
    fn fallback<'h>(&self, history: &'h SiteHistory) -> Option<(&'h ProvenVersion, Fallback)> {
        let (previous, rollout) = (self.previous(history)?, &self.service.rollout);
        let is_last = history
            .proven
            .first()
            .is_some_and(|last| last.revision == previous.revision);
        let state = match &history.attempt {
            Some(Attempt {
                revision,
                round,
                failure: Some(why),
            }) if *revision == self.version.revision
                && *round == rollout.round
                && !rollout.is_rollback =>
            {
                Fallback::AfterFailure(why.clone())
            }
            // An update that the site has not undone may have migrated its data.
            None
            | Some(Attempt {
                failure: Some(_), ..
            }) if is_last
                && sites::keeps_version(self.key, self.service, self.desired, self.view) =>
            {
                Fallback::BeforeTurn(self.claims().iter().map(|claim| claim.slot.slot).collect())
            }
            _ if self.is_on_probation(history) => Fallback::Probation,
            _ => Fallback::Unused,
        };
        Some((previous, state))
    }

    /// The site's present version, if the project's configs have other content than it was proven with.
    fn changed_configs<'h>(&self, history: &'h mut SiteHistory) -> Option<&'h mut ProvenVersion> {
        history.proven.first_mut().filter(|last| {
            last.revision == self.version.revision
                && !self.service.rollout.is_held
                && last.configs != self.desired.configs_of(&self.key.template(), &last.spec)
        })
    }
}
