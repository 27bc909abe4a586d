//! Commands about rollouts: pause, resume, canary, rollback.

use std::sync::Arc;

use super::{Draft, json, spec_json, voters};
use crate::desired::command::RolloutChange;
use crate::desired::in_place::{is_restart, is_same_version};
use crate::desired::keys::{Aspect, Key};
use crate::desired::rejection::Rejection;
use crate::desired::snapshot::{Previous, Rollout};
use crate::desired::validate::MAX_REGISTER_BYTES;
use crate::desired::value::StoredRollout;
use crate::desired::{Release, Service};
use crate::model::{Canary, ImageRef, Mode, Phrase, RestartCondition, ServiceKey, ServiceSpec};

/// Limit in bytes for the previous specification that a rollout keeps. The rest of the register is for the rollout's
/// other fields.
pub(super) const MAX_PREVIOUS_BYTES: usize = MAX_REGISTER_BYTES - 4 * 1024;

impl Draft {
    /// Handles a deploy that keeps the revision. Hooks and scaling bounds are not part of the revision, so the rollout
    /// continues unchanged. A failed hook is retried.
    pub(super) fn respecify(&mut self, key: &ServiceKey, spec: &ServiceSpec) {
        let known = self.desired.services.get(key);
        let has_changed = known.is_some_and(|service| service.spec.restart != spec.restart);
        if has_changed && spec.restart.condition == RestartCondition::Any {
            // Replicas that have completed must now run permanently.
            self.forget_ends(key, 0);
        }
        let proven = self.proven.contains(key);
        let Some(service) = self.desired.services.get_mut(key) else {
            return;
        };
        let mut rollout = Rollout::clone(&service.rollout);
        rollout.hooks = service.next_tries(spec);
        // A hook that is added later must not block a revision that is already rolled out.
        rollout.done |=
            proven && rollout.groups.is_empty() && rollout.hooks != service.rollout.hooks;
        // A service gets its project when a later release deploys the same file. That does not count as a change.
        let is_adopted = service.spec.policy.project.is_none() && spec.policy.project.is_some();
        if rollout.is_rollback && rollout.groups.is_empty() && *service.spec != *spec && !is_adopted
        {
            // The user now deploys this revision deliberately. The revision that the rollback undid is no longer a
            // rollback target.
            rollout = Rollout {
                hooks: rollout.hooks,
                rejected: service.rejected_images().map(str::to_owned).collect(),
                round: rollout.round.saturating_add(1),
                ..Rollout::default()
            };
        }
        if *service.spec != *spec && !has_halted_release(&rollout) {
            // A rollback with its release would undo this later change too. A change after a failure is a second try.
            rollout.release = None;
        }
        service.spec = Arc::new(spec.clone());
        if rollout != *service.rollout {
            service.rollout = Arc::new(rollout);
            self.write_rollout(key);
        }
    }

    pub(super) fn begin_rollout(&mut self, key: &ServiceKey, spec: &ServiceSpec, revision: String) {
        self.respecified.insert(key.clone());
        self.forget_ends(key, 0);
        let proven = self.proven.contains(key);
        let Some(service) = self.desired.services.get_mut(key) else {
            return;
        };
        // A job has no replicas of its own that could prove a revision.
        let mut groups = service.rollout.groups.clone();
        let is_proven_in_groups = proven || service.rollout.is_rollback;
        let proven = proven && groups.is_empty() || service.rollout.done || service.is_job();
        let had_runs = service.has_runs();
        let rejected = service.rejected_images().map(str::to_owned).collect();
        let old = Previous {
            spec: Arc::clone(&service.spec),
            revision: std::mem::replace(&mut service.revision, revision),
        };
        // In an unfinished rollout the previous revision is proven and the new one is not. In a rollback it is the
        // other way round.
        let unproven = !proven && (!service.rollout.is_rollback || !groups.is_empty());
        let is_spreading = service.is_updating() && !service.rollout.is_restart();
        if unproven && is_spreading && service.wanted_replicas() > 1 && !service.is_template() {
            self.overtaken.insert(key.clone());
        }
        let earlier = service.rollout.previous.clone();
        let earlier = earlier.filter(|e| unproven && e.revision != service.revision);
        if earlier.is_some() && has_halted_release(&service.rollout) {
            self.after_failure.insert(key.clone());
        }
        service.spec = Arc::new(spec.clone());
        // A restart or a further change must not bring a canary's version to all nodes. A return to the old one may.
        groups.retain(|_| earlier.is_some() && !service.is_job());
        let in_groups = match is_proven_in_groups {
            true => Some(old.clone()),
            false => service.rollout.proven.clone(),
        };
        let in_groups = in_groups.filter(|good| {
            service.is_template() && !groups.is_empty() && good.revision != service.revision
        });
        let (previous, update) = (earlier.unwrap_or(old), service.rollout.last_update());
        let before_restarts = is_restart(&previous.spec, spec).then(|| Rollout {
            // A user who restarts after a rollback stays with that version, so the undone one is no target.
            previous: (update.previous.clone())
                .filter(|old| !update.is_rollback && !is_same_version(&old.spec, spec)),
            ..Rollout::default()
        });
        service.rollout = Arc::new(Rollout {
            previous: Some(previous),
            before_restarts: before_restarts.map(Arc::new),
            proven: in_groups,
            canary: (!groups.is_empty()).then_some(0),
            groups,
            rejected,
            ..Rollout::default()
        });
        if !had_runs && service.has_runs() {
            // Discard leftover run records from an earlier period, so that the hooks run again.
            service.jobs = Arc::default();
            let jobs = Key::Service(key.clone(), Aspect::Jobs);
            self.writes.insert(jobs, serde_json::Value::Null);
        } else if had_runs && !service.has_runs() {
            // Drop the run requests too: it could not be determined later which of them have ended.
            self.drop_asks(key);
        }
        self.write_rollout(key);
    }

    pub(super) fn rollout(
        &mut self,
        key: &ServiceKey,
        revision: Option<&str>,
        change: &RolloutChange,
    ) -> Result<(), Rejection> {
        let is_new = self.respecified.contains(key);
        let overtaken = self.overtaken.contains(key);
        let after_failure = self.after_failure.contains(key);
        let service = self.existing(key)?;
        if revision.is_some_and(|revision| revision != service.revision) {
            return Ok(());
        }
        let mut rollout = Rollout::clone(&service.rollout);
        let hooks = service.next_tries(&service.spec);
        let unheld = |rollout: &mut Rollout| {
            rollout.hooks = hooks;
            rollout.paused = false;
            rollout.reason = None;
            rollout.round = rollout.round.saturating_add(1);
        };
        match change {
            // A user gets an error; a node's request is merely late and is ignored.
            RolloutChange::Pause { .. } if rollout.done && revision.is_none() => {
                return Err(Rejection::RolloutIsOver(key.clone()));
            }
            RolloutChange::Pause { .. } if rollout.done => {}
            RolloutChange::Pause { reason } => {
                rollout.paused = true;
                rollout.reason.clone_from(reason);
            }
            RolloutChange::Resume => unheld(&mut rollout),
            // A file also lists services that it does not change. They have nothing to try as a canary, and their other
            // slots must not revert to the previous revision.
            RolloutChange::Canary(_) | RolloutChange::Group(_)
                if !is_new && rollout.canary.is_none() => {}
            RolloutChange::Canary(_) if overtaken => return Err(too_early_for_canary(key)),
            RolloutChange::Canary(_) | RolloutChange::Group(_) | RolloutChange::Widen(_) => {
                limit(&mut rollout, change, service, is_new).map_err(|why| {
                    Rejection::BadGroup {
                        service: key.clone(),
                        why,
                    }
                })?;
            }
            RolloutChange::Promote => {
                (rollout.canary, rollout.groups, rollout.proven) = (None, Vec::new(), None);
                unheld(&mut rollout);
            }
            RolloutChange::Unattended => rollout.unattended |= is_new,
            RolloutChange::Join(release) if is_new => {
                rollout.release = joined(release, service, after_failure);
            }
            RolloutChange::Accept => accept(&mut rollout),
            RolloutChange::Reject(digest) if is_new => reject(&mut rollout, digest),
            RolloutChange::Withdrawn if rollout.is_rollback && !rollout.paused => {
                rollout.unattended = false;
                rollout.reason = Some(format!("{}a push of the running image", Phrase::Asked));
            }
            RolloutChange::Join(_) | RolloutChange::Reject(_) | RolloutChange::Withdrawn => {}
            RolloutChange::Finish => return self.finish(key),
            RolloutChange::KeepPasswords => {
                // Only the working copy changes; the rollback writes the result.
                service.rollout = Arc::new(with_passwords(rollout, &service.spec));
                return Ok(());
            }
            RolloutChange::Rollback { reason } => {
                return self.roll_back(key, reason.as_deref(), revision.is_some());
            }
            RolloutChange::Undo { reason } => {
                service.rollout = Arc::new(to_undo(rollout));
                return self.roll_back(key, reason.as_deref(), revision.is_some());
            }
        }
        if rollout != *service.rollout {
            service.rollout = Arc::new(rollout);
            self.write_rollout(key);
        }
        Ok(())
    }

    fn finish(&mut self, key: &ServiceKey) -> Result<(), Rejection> {
        let service = self.existing(key)?;
        if !service.rollout.done {
            Arc::make_mut(&mut service.rollout).done = true;
            let revision = json(&service.revision);
            self.writes
                .insert(Key::Service(key.clone(), Aspect::Done), revision);
        }
        Ok(())
    }

    /// Only a user ends a staged update. An automatic rollback stays within the groups, if they have proven a version.
    fn roll_back(
        &mut self,
        key: &ServiceKey,
        reason: Option<&str>,
        is_automatic: bool,
    ) -> Result<(), Rejection> {
        let service = self.existing(key)?;
        let in_groups = service.rollout.proven.clone().filter(|_| is_automatic);
        let keeps_groups = in_groups.is_some();
        let Some(previous) = in_groups.or_else(|| service.rollout.previous.clone()) else {
            return Err(Rejection::NothingBefore(key.clone()));
        };
        let undone = service.revision.clone();
        let was_unattended = service.rollout.unattended;
        let release = service.rollout.release.clone().filter(|_| is_automatic);
        // Rolling back a rollback counts as deploying the undone revision again.
        let is_rollback = !service.rollout.is_rollback || !service.rollout.groups.is_empty();
        let undone_image = ImageRef::new(&service.spec.image).digest.map(str::to_owned);
        let mut spec = voters::keep(ServiceSpec::clone(&previous.spec), service);
        spec.prepare_rollback(&service.spec);
        let old = &previous.spec;
        if (&spec.ports, &spec.job, &spec.placement) != (&old.ports, &old.job, &old.placement) {
            // Replicas that still have the previous revision must stay.
            spec = crate::desired::in_place::revise(&previous.spec, spec, true);
        }
        self.specify(key, &spec, None)?;
        let service = self.existing(key)?;
        if service.revision == undone {
            return Ok(());
        }
        let mut rollout = Rollout::clone(&service.rollout);
        rollout.is_rollback = is_rollback;
        rollout.release = release;
        rollout.proven = None;
        if keeps_groups {
            rollout.rejected.splice(0..0, undone_image);
        } else {
            (rollout.canary, rollout.groups) = (None, Vec::new());
        }
        rollout.reason = reason.map(str::to_owned);
        rollout.unattended = was_unattended && rollout.failure().is_some();
        service.rollout = Arc::new(rollout);
        self.write_rollout(key);
        Ok(())
    }

    /// Writes the rollout state from the working copy. A previous specification that is too large is not kept; it is
    /// then available only from the history.
    pub(super) fn write_rollout(&mut self, key: &ServiceKey) {
        let Some(service) = self.desired.services.get(key) else {
            return;
        };
        let rollout = &service.rollout;
        let previous = rollout.previous.as_ref().map(|p| spec_json(&p.spec));
        let previous = previous.filter(|json| json.to_string().len() <= MAX_PREVIOUS_BYTES);
        let previous = previous.unwrap_or_default();
        let proven = rollout.proven.as_ref().map(|good| spec_json(&good.spec));
        let fits = |json: &serde_json::Value| {
            json.to_string().len() + previous.to_string().len() <= MAX_PREVIOUS_BYTES
        };
        let stored = StoredRollout {
            revision: service.revision.clone(),
            proven: proven.filter(fits).unwrap_or_default(),
            previous,
            earlier: rollout.before_restarts.as_ref().map(|update| {
                let earlier = update.previous.as_ref();
                earlier.map_or_else(String::new, |earlier| earlier.revision.clone())
            }),
            paused: rollout.paused,
            canary: rollout.canary,
            groups: rollout.groups.iter().map(ToString::to_string).collect(),
            rollback: rollout.is_rollback,
            round: rollout.round,
            hooks: rollout.hooks,
            reason: rollout.reason.clone(),
            unattended: rollout.unattended,
            release: rollout.release.clone(),
            rejected: rollout.rejected.clone(),
        };
        let done = rollout.done.then(|| json(&service.revision));
        let aspect = |aspect| Key::Service(key.clone(), aspect);
        self.writes.insert(aspect(Aspect::Rollout), json(&stored));
        // The `Done` register counts only if it is at least as new as the rollout register.
        self.writes
            .extend(done.map(|revision| (aspect(Aspect::Done), revision)));
    }
}

/// Gives the versions to which the rollout can return the passwords of the `present` one.
fn with_passwords(mut rollout: Rollout, present: &ServiceSpec) -> Rollout {
    for earlier in rollout.previous.iter_mut().chain(&mut rollout.proven) {
        crate::model::passwords::keep(Arc::make_mut(&mut earlier.spec), present);
        earlier.revision = crate::desired::revision_of(&earlier.spec);
    }
    if let Some(update) = rollout.before_restarts.take() {
        let update = with_passwords(Arc::unwrap_or_clone(update), present);
        rollout.before_restarts = Some(Arc::new(update));
    }
    rollout
}

/// The rollout as a user's rollback sees it: without the restarts since the last update, and apart from its release.
fn to_undo(mut rollout: Rollout) -> Rollout {
    rollout.release = None;
    if rollout.is_restart() {
        rollout.previous = rollout.last_update().previous.clone();
        (rollout.is_rollback, rollout.proven, rollout.done) = (false, None, true);
    }
    rollout
}

/// Whether a failed release has paused, as it does after a migration.
fn has_halted_release(rollout: &Rollout) -> bool {
    rollout.paused && rollout.failure().is_some() && rollout.release.is_some()
}

/// A new service has nothing to go back to, so only its runs matter to the release.
fn joined(release: &Release, service: &Service, after_failure: bool) -> Option<Release> {
    (service.rollout.previous.is_some() || service.has_runs()).then(|| Release {
        id: release.id.clone(),
        // Its way back would also lead behind the paused release, and thus behind that one's migration.
        goes_back: release.goes_back && !after_failure,
    })
}

fn reject(rollout: &mut Rollout, digest: &str) {
    rollout.rejected.insert(0, digest.to_owned());
    rollout.rejected.truncate(Rollout::MAX_REJECTED);
}

fn accept(rollout: &mut Rollout) {
    let has_gone_back = rollout.is_rollback && rollout.release.is_some() && !rollout.paused;
    if has_gone_back && !rollout.unattended && rollout.failure().is_some() {
        rollout.reason = Some(format!("{}a deploy of this version", Phrase::Asked));
    }
}

fn too_early_for_canary(key: &ServiceKey) -> Rejection {
    Rejection::BadGroup {
        service: key.clone(),
        why: format!(
            "its last update is not complete, so a canary would take the other replicas back to the version before it; wait until `dunlin rollout status {key}` says complete, or accept that with `dunlin rollout pause {key}`"
        ),
    }
}

/// Sets the replicas that an update reaches. The error says why the service cannot have that stage.
fn limit(
    rollout: &mut Rollout,
    change: &RolloutChange,
    service: &Service,
    is_new: bool,
) -> Result<(), String> {
    let why = match change {
        RolloutChange::Canary(_) if service.spec.mode == Mode::Global => {
            "it is global, so name nodes and not a number: --canary 'node.labels.ring==1'"
        }
        RolloutChange::Canary(slots) => {
            (rollout.canary, rollout.groups) = (Some(*slots), Vec::new());
            return Ok(());
        }
        _ if service.is_job() => {
            "a job changes on all nodes at once; deploy the other services with --only"
        }
        RolloutChange::Group(text) => {
            rollout.groups.retain(|_| !is_new);
            return add_group(rollout, text);
        }
        RolloutChange::Widen(text) if !rollout.groups.is_empty() => {
            return add_group(rollout, text);
        }
        _ => "no deploy has limited its update to a group of nodes",
    };
    Err(why.to_owned())
}

fn add_group(rollout: &mut Rollout, text: &str) -> Result<(), String> {
    // The stored spelling has to be readable too, and may be longer.
    let group = Canary::group(&Canary::group(text)?.to_string())?;
    if !rollout.groups.contains(&group) {
        rollout.groups.push(group);
    }
    rollout.canary = Some(0);
    match rollout.groups.len() > Canary::MAX_GROUPS {
        true => Err(format!(
            "an update has at most {} groups; label further nodes into one of them",
            Canary::MAX_GROUPS
        )),
        false => Ok(()),
    }
}
