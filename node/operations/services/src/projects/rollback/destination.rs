//! Works out to which state the rollback of a project's last deploy returns.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_api::DeployService;
use dunlin_base::views::rollouts::BY;
use dunlin_base::{Answer, Caller};
use dunlin_core::engine::Engine;
use dunlin_deploy::{Earlier, Marks, mark};
use dunlin_state::desired::{Command, RolloutChange, Service};
use dunlin_state::model::{ServiceKey, ServiceSpec};

use super::Restores;
use crate::Services;
use crate::projects::stored::Stored;
use crate::rollouts::past_specs;

/// What goes back.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Extent {
    Services,
    /// A backup fits only the services of its own time, so no service can go further back than the others.
    WithData,
}

/// What the deploy has found, apart from versions of services that have never worked. `None` if there is no earlier
/// version.
pub(in crate::projects) fn of(stored: &Stored, extent: Extent) -> Option<Earlier> {
    let versions = &stored.versions;
    let mut earlier = if has_ended_at_hooks(stored) {
        versions.whole(versions.current(&stored.marks))?
    } else {
        versions.before(0)?
    };
    let mut mended = never_worked(stored, &earlier);
    // After two bad deploys in a row, the project returns to the last one that worked.
    let takes_all = |key: &ServiceKey| extent == Extent::WithData || has_failed(stored, key);
    while mended.keys().any(takes_all)
        && let Some(next) = versions.before(earlier.version)
    {
        earlier = next;
        mended = never_worked(stored, &earlier);
    }
    // The deploy has mended these. The other services have worked beside their earlier replicas.
    if !mended.is_empty() {
        let found = &mut earlier.services;
        found.images.retain(|key, _| !mended.contains_key(key));
        found.marks.extend(mended);
        earlier.version = versions.describing(&found.marks, earlier.version);
    }
    add_first_steps(stored, &mut earlier);
    Some(earlier)
}

/// Such a deploy has stored no version.
fn has_ended_at_hooks(stored: &Stored) -> bool {
    stored.services.iter().any(|(key, service)| {
        service.spec.policy.hook.is_some()
            && !service.spec.is_skipped_hook()
            && stored.versions.with(key, &service.spec).is_none()
    })
}

/// A change of manifests writes its first hooks, and deletes objects, before it records the services.
fn add_first_steps(stored: &Stored, earlier: &mut Earlier) {
    let whole = stored.versions.whole(earlier.version).unwrap_or_default();
    let found = &mut earlier.services;
    for (key, mark) in whole.services.marks.iter().filter(|_| stored.has_objects()) {
        found.marks.entry(key.clone()).or_insert(mark.clone());
    }
    for (key, service) in &stored.services {
        if service.spec.policy.hook.is_some() {
            found.images.remove(key);
            match whole.services.marks.get(key) {
                Some(mark) => found.marks.insert(key.clone(), mark.clone()),
                None => found.marks.remove(key),
            };
        }
    }
}

fn has_failed(stored: &Stored, key: &ServiceKey) -> bool {
    let update = stored.services[key].rollout.last_update();
    // The rollback of a later deploy has brought the service to the newest version, and not away from it.
    let newest = stored.versions.get(0);
    let has_left = newest.is_some_and(|newest| !newest.gave(key, &stored.marks[key]));
    (update.is_rollback && has_left) || stored.unproven.contains(key)
}

/// The specification that the service had before its last update, or to which it has gone back.
fn last_working(service: &Service) -> Option<&ServiceSpec> {
    let update = service.rollout.last_update();
    if update.is_rollback {
        return Some(&service.spec);
    }
    Some(&update.previous.as_ref()?.spec)
}

/// The services that have left a version of this state that never worked, each with the mark of the last that did.
fn never_worked(stored: &Stored, earlier: &Earlier) -> Marks {
    let all = stored.services.iter().filter_map(|(key, service)| {
        let found = earlier.services.marks.get(key)?;
        if stored.marks.get(key) == Some(found) {
            return None;
        }
        if earlier.services.failed.contains(key) {
            return Some((key.clone(), before_failures(stored, earlier, key)?));
        }
        // Its update was not judged before the next one came.
        let working = mark(last_working(service)?);
        let is_older = working != *found && stored.versions.is_older(key, &working, found);
        is_older.then(|| (key.clone(), working))
    });
    all.collect()
}

/// The mark that a service had before the deploys in which it failed.
fn before_failures(stored: &Stored, earlier: &Earlier, key: &ServiceKey) -> Option<String> {
    let before = |state: &Earlier| stored.versions.before(state.version);
    let mut states = std::iter::successors(before(earlier), before);
    let mut found = states.find(|state| !state.services.failed.contains(key))?;
    found.services.marks.remove(key)
}

/// The present services that do not stay as they are.
pub(super) fn differing<'a>(
    stored: &'a Stored,
    earlier: &'a Earlier,
) -> impl Iterator<Item = (&'a ServiceKey, &'a Service)> {
    let services = stored.services.iter();
    services.filter(|(key, service)| !earlier.services.has(key, &service.spec))
}

/// The commands for the services that return to the version before their last update.
pub(super) fn rollbacks(stored: &Stored, earlier: &Earlier, caller: &Caller) -> Vec<Command> {
    let returning = differing(stored, earlier).filter(|(key, service)| {
        let update = service.rollout.last_update();
        let previous = update.previous.as_ref().filter(|_| !update.is_rollback);
        previous.is_some_and(|previous| earlier.services.has(key, &previous.spec))
    });
    let undo = |(key, service): (&ServiceKey, &Service)| Command::Rollout {
        service: key.clone(),
        revision: Some(service.revision.clone()),
        change: RolloutChange::Undo {
            reason: Some(format!("{BY}{}", caller.author())),
        },
    };
    returning.map(undo).collect()
}

/// The specifications of the earlier state, as far as the cluster still has them.
pub(super) async fn specs(
    context: &Services,
    stored: &Stored,
    earlier: &Earlier,
) -> Answer<BTreeMap<ServiceKey, ServiceSpec>> {
    let found = earlier.services.clone();
    let project = stored.project.clone();
    let find = move |engine: &Engine| {
        let own = found.marks.keys();
        let own = own.filter(|key| !key.is_one_off() && !key.is_instance());
        let specs = own.filter_map(|key| {
            // A client may have written the record.
            let is_it = |spec: &ServiceSpec| project.has(key, spec) && found.has(key, spec);
            let service = engine.desired().services.get(key);
            let at_hand = service.into_iter().flat_map(|service| {
                let previous = service.rollout.last_update().previous.iter();
                [&service.spec]
                    .into_iter()
                    .chain(previous.map(|one| &one.spec))
            });
            let at_hand = at_hand.map(AsRef::as_ref).find(|spec| is_it(spec)).cloned();
            let spec =
                at_hand.or_else(|| past_specs(engine.history(key)).into_iter().rfind(is_it))?;
            Some((key.clone(), spec))
        });
        specs.collect()
    };
    Ok(context.engine.ask(find).await?)
}

/// The services that were not as the earlier files describe them.
pub(super) fn apart(stored: &Stored, earlier: &Earlier) -> BTreeSet<ServiceKey> {
    let files = stored.versions.get(earlier.version);
    let marks = earlier.services.marks.iter();
    let apart = marks.filter(|(key, mark)| !files.is_some_and(|files| files.gave(key, mark)));
    apart.map(|(key, _)| key.clone()).collect()
}

/// The terms for the deploy of the earlier files.
pub(super) async fn restores(
    context: &Services,
    stored: &Stored,
    earlier: &Earlier,
    keeps_passwords: bool,
) -> Answer<Restores> {
    let mut specs = specs(context, stored, earlier).await?;
    // Files with other passwords give other specifications on purpose, and so do manifests whose Secrets stay.
    if keeps_passwords || stored.has_objects() {
        let apart = apart(stored, earlier);
        specs.retain(|key, _| apart.contains(key) || !stored.services.contains_key(key));
    }
    let mut scales = BTreeMap::new();
    if specs.keys().any(|key| !stored.services.contains_key(key)) {
        let removed = context.engine.ask(Engine::removed).await?.services;
        scales.extend(removed.into_iter().map(|one| (one.service, one.replicas)));
    }
    let mut exact = BTreeMap::new();
    for (key, spec) in specs {
        let service = DeployService {
            service: key.clone(),
            spec,
            replicas: scales.get(&key).copied(),
            canary: None,
            stopped: false,
            runs_on: false,
        };
        exact.insert(key, service);
    }
    Ok(Restores {
        version: earlier.version,
        undoes: stored.versions.deployed_at(0),
        services: earlier.services.clone(),
        exact,
        keeps_passwords,
    })
}
