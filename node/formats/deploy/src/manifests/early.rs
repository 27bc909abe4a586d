//! The first step of a chart's deploy. As in Helm, the `pre-` hooks must succeed before the rest of the release changes.

use std::collections::BTreeSet;

use dunlin_api::{
    DeployRequest, DeployService, ItemSummary, KnownService, Snapshot, VolumeInheritance,
};
use dunlin_compose::{HookStage, Project, ProjectItem};
use dunlin_state::model::{ChartEvent, Keys, RegistryLogin, ServiceKey, ServiceSpec};
use serde::{Deserialize, Serialize};

use super::hooks::{is_settled, stage};
use crate::{Deployment, Facts, Refusal, mark};

/// The hooks that must run first, with what they need. The caller writes only this and waits until the hooks have
/// succeeded. Then it decides again, with [`Facts::hooks_run`] and a new snapshot.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct EarlyHooks {
    pub items: Vec<ProjectItem>,
    pub copies: Vec<VolumeInheritance>,
    pub request: DeployRequest,
}

impl EarlyHooks {
    pub fn names(&self) -> String {
        Vec::from_iter(self.request.services.iter().map(|one| one.service.name())).join(", ")
    }

    /// The refusal for hooks that are still due after their run.
    pub fn overtaken(&self) -> Refusal {
        let text = format!(
            "the hook {} was stopped or changed during the deploy; nothing else was changed",
            self.names()
        );
        Refusal::new(text).hint("deploy again")
    }
}

fn is_early(one: &DeployService, project: &Project) -> bool {
    let own = project.services.iter().find(|own| own.key == one.service);
    let both = own
        .and_then(|own| own.written.hook)
        .zip(one.spec.policy.hook);
    !one.spec.is_skipped_hook()
        && both.is_some_and(|(hook, event)| stage(&hook, event) == Some(HookStage::Pre))
}

/// Whether this deploy has run the hook. Its edition may differ, since a secret gets its content id only when it is written.
fn has_run(known: &KnownService, spec: &ServiceSpec, facts: &Facts) -> bool {
    facts.hooks_run.get(&known.service) == Some(&known.revision)
        && is_settled(
            known,
            &ServiceSpec {
                edition: known.spec.edition.clone(),
                ..spec.clone()
            },
        )
}

/// Sets [`Deployment::hooks`], and keeps the hooks that have succeeded from running again.
pub(crate) fn split(
    deployment: &mut Deployment,
    facts: &Facts,
    snapshot: &Snapshot,
) -> Result<(), Refusal> {
    let Deployment {
        project,
        request,
        notes,
        ..
    } = deployment;
    let has_changes = |request: &DeployRequest| {
        request.services.iter().any(|one| {
            snapshot
                .service(&one.service)
                .is_none_or(|known| mark(&known.spec) != mark(&one.spec))
        })
    };
    let (mut due, mut changes) = (Vec::new(), None);
    for index in 0..request.services.len() {
        let one = &request.services[index];
        if !is_early(one, project) {
            continue;
        }
        // If a user has stopped a hook before it succeeded, the deploy runs it again.
        let has_ended =
            |known: &&KnownService| !known.is_due && (known.running || known.has_succeeded);
        let runs_on = match snapshot.service(&one.service).filter(has_ended) {
            Some(known) if has_run(known, &one.spec, facts) => true,
            // If the rest changes now, an interrupted deploy has run it.
            Some(known) if is_settled(known, &one.spec) => {
                one.spec.policy.hook == Some(ChartEvent::Upgrade)
                    && *changes.get_or_insert_with(|| has_changes(request))
            }
            Some(_) | None => {
                due.push(one.clone());
                continue;
            }
        };
        request.services[index].runs_on = runs_on;
    }
    if due.is_empty() {
        return Ok(());
    }
    let items = items(&due, project, (facts, snapshot), notes)?;
    let is_mounted = |copy: &&VolumeInheritance| {
        let mut mounts = due
            .iter()
            .flat_map(|one| one.spec.containers())
            .flat_map(|one| &one.volumes);
        mounts.any(|mount| mount.source == copy.to.local_name())
    };
    let copies = deployment
        .copies
        .iter()
        .filter(is_mounted)
        .cloned()
        .collect();
    let mut decided_on = request.decided_on.clone();
    decided_on.retain(|key, _| due.iter().any(|one| one.service == *key));
    let request = DeployRequest {
        services: due,
        decided_on,
        share_data: request.share_data,
        accept: request.accept.clone(),
        ..DeployRequest::default()
    };
    deployment.hooks = Some(EarlyHooks {
        items,
        copies,
        request,
    });
    Ok(())
}

/// The items that are hooks themselves, and those that the hooks need and no workload uses yet.
fn items(
    hooks: &[DeployService],
    project: &Project,
    (facts, snapshot): (&Facts, &Snapshot),
    notes: &mut Vec<String>,
) -> Result<Vec<ProjectItem>, Refusal> {
    let event = match hooks
        .iter()
        .any(|one| one.spec.policy.hook == Some(ChartEvent::Install))
    {
        true => "pre-install",
        false => "pre-upgrade",
    };
    let is_hook = |key: &ServiceKey| {
        snapshot
            .service(key)
            .is_none_or(|known| known.spec.policy.hook.is_some())
    };
    let mut early = Vec::new();
    for item in &project.items {
        let (kind, name) = (item.kind, item.key.name());
        let known = super::stored(snapshot, kind)
            .iter()
            .find(|known| known.name == item.key);
        let user = hooks
            .iter()
            .find(|one| one.spec.item_sources().any(|source| source == (kind, name)));
        let is_annotated = item
            .labels
            .get(Keys::HOOK_LABEL)
            .is_some_and(|events| events.split(',').any(|own| own == event));
        // The hook's image may need a login that has changed, and no running pod reads one.
        if is_annotated || item.labels.contains_key(RegistryLogin::LABEL) {
            early.push(item.clone());
        } else if let Some(user) = user {
            match known.filter(|known| !known.used_by.iter().all(is_hook)) {
                None => early.push(item.clone()),
                Some(known)
                    if facts
                        .content_of(item)
                        .is_some_and(|content| content != known.content) =>
                {
                    hooks
                        .iter()
                        .try_for_each(|hook| check_keys(hook, item, known, event))?;
                    notes.push(format!("as in Helm, the hook {} gets the present content of {kind} '{name}', which changes after it", user.service.name()));
                }
                Some(_) => {}
            }
        }
    }
    Ok(early)
}

/// Refuses a hook that could not start with the present content of an item.
fn check_keys(
    hook: &DeployService,
    item: &ProjectItem,
    known: &ItemSummary,
    event: &str,
) -> Result<(), Refusal> {
    let present = BTreeSet::from_iter(
        known
            .labels
            .get(Keys::LABEL)
            .map_or("*", String::as_str)
            .split(','),
    );
    let pods = hook.spec.containers().filter_map(|one| one.pod.as_ref());
    let mut wanted = pods
        .flat_map(|pod| pod.items())
        .filter(|wanted| {
            !wanted.optional && wanted.kind == item.kind && wanted.name == item.key.name()
        })
        .filter_map(|wanted| wanted.key.as_deref());
    let Some(key) = wanted.find(|key| !present.contains(key) && !present.contains("*")) else {
        return Ok(());
    };
    let text = format!(
        "the hook {} needs the new key '{key}' of {} '{}', which changes only after the hook; nothing was changed",
        hook.service.name(),
        item.kind,
        item.key.name()
    );
    Err(Refusal::new(text).hint(format!(
        "apply that object by itself first, or give it the annotation `helm.sh/hook: {event}`"
    )))
}
