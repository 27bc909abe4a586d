//! Decides what a failed update means for its release: the services that one deploy has changed.
//!
//! The node that writes the failure action writes it for all of them in one change, so no crash leaves half of it. Each
//! command names the revision that it is about, so a second node writes the same or nothing.

use std::fmt;

use dunlin_state::desired::{
    Command, Desired, RolloutChange, RunRecord, RunResult, RunState, Service, preview,
};
use dunlin_state::model::{
    Condition, DockerRecord, FailureAction, Outcome, Phase, Phrase, RunId, ServiceKey, ServiceSpec,
    passwords,
};

use super::Rollout;
use crate::cluster::{Cluster, ClusterView};
use crate::services::depend::Gate;

/// Why an automatic rollback leaves a service at its new version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stay {
    /// Its file names another `failure_action`.
    Written,
    /// Its kind of deploy has no rollback by default.
    NotAsked,
    Staged,
    Paused,
    Data,
    /// This job, or the hook of this service, has begun.
    Migration(ServiceKey),
    Password,
    RunsOnce,
    New,
    /// Its earlier version needs this.
    Lacks(String),
}

impl fmt::Display for Stay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Written => "its failure_action says so",
            Self::NotAsked => "only 'failure_action: rollback' takes this update back",
            Self::Staged => "its update goes in stages",
            Self::Paused => "its update was paused by a user",
            Self::Data => "it has data, which the new version may have migrated",
            Self::Migration(key) => return write!(f, "{key} may have migrated data"),
            Self::Password => "its earlier version has another password",
            Self::RunsOnce => "going back would run it again",
            Self::New => "it has no earlier version",
            Self::Lacks(what) => return write!(f, "its earlier version needs {what}"),
        })
    }
}

/// Why a service does not go back after its own failure, whatever else its release has.
pub(super) fn own_hindrance(
    key: &ServiceKey,
    service: &Service,
    cluster: &Cluster,
) -> Option<Stay> {
    let Service { spec, rollout, .. } = service;
    match service.update().failure_action {
        FailureAction::Rollback => return None,
        FailureAction::Continue => return Some(Stay::Written),
        FailureAction::Pause if spec.policy.pauses_on_failure => return Some(Stay::Written),
        FailureAction::Pause => {}
    }
    let is_default = rollout.release.as_ref().is_some_and(|own| own.goes_back);
    let is_staged = rollout.canary.is_some() || service.is_template() || key.is_instance();
    let hook = has_pre_hook(spec).then_some(key);
    if !rollout.unattended && !is_default {
        Some(Stay::NotAsked)
    } else if !rollout.unattended && is_staged {
        Some(Stay::Staged)
    } else if spec.writes_data() || cluster.atlas().has_unnamed(key) {
        Some(Stay::Data)
    } else if let Some(migration) = awaited(spec).next().or(hook) {
        // No replica of its new version starts before that has run.
        Some(Stay::Migration(migration.clone()))
    } else {
        has_new_password(service).then_some(Stay::Password)
    }
}

fn has_pre_hook(spec: &ServiceSpec) -> bool {
    spec.hooks.iter().any(|hooks| hooks.pre_deploy.is_some())
}

fn awaited(spec: &ServiceSpec) -> impl Iterator<Item = &ServiceKey> {
    let all = spec.depends_on.iter();
    all.filter(|needs| needs.condition == Condition::ServiceCompletedSuccessfully)
        .map(|needs| &needs.service)
}

/// The database keeps the new password, so the earlier version could not log in.
fn has_new_password(service: &Service) -> bool {
    let earlier = service.rollout.last_good();
    earlier.is_some_and(|earlier| !passwords::changed(&earlier.spec, &service.spec).is_empty())
}

/// The rules of automatic rollbacks, applied to the present state.
#[derive(Clone, Copy)]
pub(crate) struct Releases<'a> {
    view: &'a ClusterView,
}

impl<'a> Releases<'a> {
    pub(crate) fn of(view: &'a ClusterView) -> Self {
        Self { view }
    }

    /// The other services whose present revision is from the same deploy.
    fn others(&self, key: &ServiceKey, service: &Service) -> Vec<(&'a ServiceKey, &'a Service)> {
        let Some(release) = &service.rollout.release else {
            return Vec::new();
        };
        let all = self.view.desired.services.iter();
        all.filter(|(other, known)| {
            let theirs = known.rollout.release.as_ref();
            theirs.is_some_and(|theirs| theirs.id == release.id)
                && *other != key
                && other.namespace() == key.namespace()
                && !known.rollout.is_rollback
        })
        .collect()
    }

    /// The service and the rest of its release.
    pub(super) fn with_others(
        &self,
        key: &ServiceKey,
        service: &'a Service,
    ) -> impl Iterator<Item = &'a Service> {
        let others = self.others(key, service).into_iter();
        others.map(|(_, other)| other).chain([service])
    }

    /// Whether this run has begun, or may begin on another node at any moment.
    fn has_begun(&self, key: &ServiceKey, service: &Service, run: &RunId) -> bool {
        let has_claims = |run: ServiceKey| !self.view.cluster.all_claims(&run).is_empty();
        // A run is recorded while it still waits.
        let has_ends = |state: &RunState| state.result.is_some() || !state.done.is_empty();
        service.jobs.state(run).is_some_and(has_ends)
            || run.service(key).is_some_and(has_claims)
            || Gate::of(self.view).dependency(service).is_none()
    }

    /// Whether the service's new revision has run a `pre_deploy` hook, or is a job that has run for another service.
    pub(crate) fn has_migrated(&self, key: &ServiceKey, service: &Service) -> bool {
        let mut all = self.view.desired.services.values();
        let is_awaited = all.any(|other| awaited(&other.spec).any(|job| job == key));
        let run = if is_awaited {
            RunId::Revision(service.revision.clone())
        } else if has_pre_hook(&service.spec) {
            RunId::Pre(service.revision.clone(), service.rollout.hooks.pre)
        } else {
            return false;
        };
        service.is_template() || self.has_begun(key, service, &run)
    }

    /// Why a service does not go back after its own failure.
    pub(crate) fn hindrance(&self, key: &ServiceKey, service: &Service) -> Option<Stay> {
        let own = own_hindrance(key, service, &self.view.cluster);
        own.or_else(|| self.hindrance_by_others(key, service))
    }

    fn hindrance_by_others(&self, key: &ServiceKey, service: &Service) -> Option<Stay> {
        if service.update().failure_action == FailureAction::Rollback {
            return None;
        }
        let mut others = self.others(key, service).into_iter();
        let found = others.find(|(other, known)| self.has_migrated(other, known));
        let migration = found.map(|(other, _)| Stay::Migration(other.clone()));
        migration.or_else(|| self.lack(key, service))
    }

    /// A secret, config or dependency of the earlier version that has been removed since.
    fn lack(&self, key: &ServiceKey, service: &Service) -> Option<Stay> {
        let desired = &self.view.desired;
        let earlier = &service.rollout.last_good()?.spec;
        // Sites may have secrets of their own.
        let item = desired.missing_item(key, earlier);
        let item = item.filter(|_| !service.is_template());
        let what = item.map(|missing| missing.what).or_else(|| {
            let mut all = earlier.depends_on.iter().filter(|needs| needs.required);
            let gone = all.find(|needs| !desired.services.contains_key(&needs.service))?;
            Some(format!("{}, which does not exist", gone.service))
        })?;
        Some(Stay::Lacks(what))
    }

    /// Why a service does not follow when another one of its release goes back.
    pub(crate) fn hindrance_to_follow(&self, key: &ServiceKey, service: &Service) -> Option<Stay> {
        let Service { spec, rollout, .. } = service;
        let desired = &self.view.desired;
        if rollout.last_good().is_none() {
            return Some(Stay::New);
        }
        // Swarm's default is a pause, and a stack does not record whether its file writes that.
        let is_stack = spec.labels.contains_key(DockerRecord::STACK) && !rollout.unattended;
        let is_written = match spec.update.failure_action {
            FailureAction::Rollback => false,
            FailureAction::Continue => true,
            FailureAction::Pause => spec.policy.pauses_on_failure || is_stack,
        };
        let mut places = desired.instances_of(key).map(|(key, _)| key).chain([key]);
        if self.runs_once(key, service) {
            Some(Stay::RunsOnce)
        } else if is_written {
            Some(Stay::Written)
        } else if spec.writes_data() || places.any(|key| self.view.cluster.atlas().has_unnamed(key))
        {
            Some(Stay::Data)
        } else if rollout.paused && rollout.failure().is_none() {
            Some(Stay::Paused)
        } else if has_new_password(service) {
            Some(Stay::Password)
        } else {
            self.lack(key, service)
        }
    }

    /// Whether its earlier revision would run to its end a second time. The cluster forgets the first.
    fn runs_once(&self, key: &ServiceKey, service: &Service) -> bool {
        let mut earlier = service.rollout.last_good().into_iter();
        let mut claims = self.view.cluster.all_claims(key).into_iter();
        earlier.any(|earlier| {
            let job = earlier.spec.job.as_deref();
            job.is_some_and(|job| job.schedule.is_none() && !job.manual)
        }) || !service.jobs.ended.slots.is_empty()
            || claims.any(|(_, claim)| claim.phase == Phase::Completed)
    }

    /// Why a service still has the revision of its release. It is about its own failure while that has paused it.
    pub(crate) fn why_stays(&self, key: &ServiceKey) -> Option<Stay> {
        let service = self.view.desired.services.get(key)?;
        let rollout = &service.rollout;
        if rollout.is_rollback || key.is_instance() {
            return None;
        }
        let tally = Rollout::of(key, service, &self.view.cluster).tally();
        if rollout.paused && tally.failed > 0 && rollout.previous.is_some() {
            return self.hindrance(key, service);
        }
        self.hindrance_to_follow(key, service)
    }

    /// The one change that records a pause or a rollback of a failed service. `written` is desired state
    /// as users wrote it.
    pub(crate) fn commands(
        &self,
        key: &ServiceKey,
        change: RolloutChange,
        written: &Desired,
        wall: u64,
    ) -> Vec<Command> {
        let Some(service) = self.view.desired.services.get(key) else {
            return Vec::new();
        };
        let RolloutChange::Rollback { reason } = change else {
            return self.with_pauses(key, vec![steer(key, service, change)]);
        };
        let pause = |reason| {
            let pause = steer(key, service, RolloutChange::Pause { reason });
            self.with_pauses(key, vec![pause])
        };
        if self.hindrance_by_others(key, service).is_some() {
            return pause(reason);
        }
        let change = RolloutChange::Rollback {
            reason: reason.clone(),
        };
        let mut wanted = vec![steer(key, service, change)];
        let mut cancellations = Vec::new();
        for (other, known) in self.others(key, service) {
            if self.hindrance_to_follow(other, known).is_none() {
                let reason = Some(format!("{}the failure of {key}", Phrase::Asked));
                wanted.push(steer(other, known, RolloutChange::Rollback { reason }));
            } else {
                cancellations.extend(self.cancellation(other, known, wall));
            }
        }
        let mut commands = in_possible_order(wanted.clone(), written);
        if !commands.contains(&wanted[0]) {
            let refusal = preview(written, &wanted[..1]).err();
            let refusal = refusal.map_or_else(String::new, |why| why.to_string());
            let reason = reason.unwrap_or_default();
            return pause(Some(format!("it cannot go back: {refusal}; {reason}")));
        }
        commands.extend(cancellations);
        self.with_pauses(key, commands)
    }

    /// Keeps a job that still waits from running its new version beside the old services. The next deploy repeats it.
    fn cancellation(&self, key: &ServiceKey, job: &Service, wall: u64) -> Option<Command> {
        let run = job.own_run().filter(|_| job.has_runs())?;
        let result = RunResult {
            outcome: Outcome::Cancelled,
            at: wall,
            reason: Some("its release was rolled back".to_owned()),
        };
        let state = RunState {
            since: wall,
            result: Some(result),
            ..RunState::default()
        };
        (!self.has_begun(key, job, &run)).then(|| Command::RecordRuns {
            service: key.clone(),
            record: RunRecord {
                runs: [(run, state)].into(),
                ..RunRecord::default()
            },
        })
    }

    /// Adds a pause for each update that stays and still waits for one of these.
    fn with_pauses(&self, failed: &ServiceKey, mut commands: Vec<Command>) -> Vec<Command> {
        let why = commands.iter().find_map(|command| match command {
            Command::Rollout {
                service,
                change: RolloutChange::Pause { reason } | RolloutChange::Rollback { reason },
                ..
            } if service == failed => Some(reason.clone()),
            _ => None,
        });
        let Some(why) = why else {
            return commands;
        };
        let why = why.as_deref().unwrap_or("no reason was recorded");
        let ended: Vec<&ServiceKey> = commands.iter().filter_map(Command::service).collect();
        let pauses = Gate::of(self.view).pause_waiting(failed, &ended, why);
        commands.extend(pauses);
        commands
    }
}

fn steer(key: &ServiceKey, service: &Service, change: RolloutChange) -> Command {
    Command::Rollout {
        service: key.clone(),
        revision: Some(service.revision.clone()),
        change,
    }
}

/// Orders rollbacks so that a port or host name is free before a service takes it again. Leaves out those that no order
/// allows, since one of them would have the whole change refused.
fn in_possible_order(mut left: Vec<Command>, written: &Desired) -> Vec<Command> {
    if preview(written, &left).is_ok() {
        return left;
    }
    let mut ordered = Vec::new();
    let mut state = written.clone();
    loop {
        let before = ordered.len();
        left.retain(|command| {
            let Ok(next) = preview(&state, std::slice::from_ref(command)) else {
                return true;
            };
            state = next;
            ordered.push(command.clone());
            false
        });
        if ordered.len() == before {
            return ordered;
        }
    }
}
