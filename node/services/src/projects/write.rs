//! Turns a project's decided deploy into a replacement, and its result into the answer.

use dunlin_api::{
    DeployReport, DeployedItem, DeployedProject, DeployedService, PlannedChange, ReplaceRequest,
};
use dunlin_base::{Caller, Failure};
use dunlin_deploy::EarlyHooks;
use dunlin_state::desired::RolloutChange;
use dunlin_state::desired::{Command, NewItem};
use dunlin_state::model::{ItemKey, ItemKind, ServiceKey};

use super::decide::Decided;
use super::hooks::Revisions;
use crate::{Services, changes, plan, replace};

/// Returns the deploy's plan without writing anything.
pub(super) async fn plan(
    context: &Services,
    caller: &Caller,
    decided: Decided,
    removes: bool,
) -> Result<DeployedProject, Failure> {
    let units = units(&decided, caller)?;
    let orphans = if removes {
        &decided.deployment.orphans[..]
    } else {
        &[]
    };
    let plan = plan::ask(context, caller, units.concat(), orphans).await?;
    let stops = |service: &ServiceKey| {
        let mut services = decided.deployment.request.services.iter();
        services.any(|one| one.service == *service && one.stopped)
    };
    let services = plan.services.iter();
    let services = services.filter(|planned| !stops(&planned.service));
    let services = services.map(|planned| DeployedService {
        service: planned.service.clone(),
        revision: planned.revision.clone(),
    });
    let mut changes = plan.services.iter().map(|planned| planned.change);
    let is_changed = changes.any(|change| change != PlannedChange::Unchanged);
    let services = services.collect();
    let mut answer = answer(decided, services);
    answer.changed |= is_changed;
    answer.notes.extend_from_slice(&plan.notes);
    answer.plan = Some(plan);
    Ok(answer)
}

/// Writes the deploy, or nothing if it is refused.
pub(super) async fn write(
    context: &Services,
    caller: &Caller,
    decided: Decided,
    removes: bool,
) -> Result<DeployedProject, Failure> {
    let mut units = units(&decided, caller)?;
    let deployment = &decided.deployment;
    // Objects that are in force but not stored would be undone by the next deploy.
    let mut project = deployment.request.project.iter();
    let has_objects = project.any(|project| project.basis.is_some());
    units.extend(has_objects.then(|| decided.files.clone()));
    let request = ReplaceRequest {
        deploy: deployment.request.clone(),
        stops: deployment.stops.clone(),
        copies: deployment.copies.clone(),
        orphans: deployment
            .orphans
            .iter()
            .filter(|_| removes)
            .cloned()
            .collect(),
        ..ReplaceRequest::default()
    };
    if units.len() > changes::MAX_PART {
        // A refusal must come before the first part is written.
        plan::plan_of(context, caller, units.concat()).await?;
    }
    let written = replace::write(context, caller, &request, &units).await;
    let DeployReport {
        changed,
        mut services,
        mut notes,
    } = written?;
    let running = replace::running(&request);
    services.retain(|one| running.contains(&one.service));
    sweep(context, caller, &deployment.outdated).await;
    if !has_objects && !decided.files.is_empty() {
        // The deploy has succeeded even if its files cannot be stored.
        let kept = context.engine.propose(caller, decided.files.clone());
        if let Err(error) = kept.await {
            tracing::warn!(%error, "the files of a project are not kept");
            notes.push(format!("warning: the project's files are not stored, so the next deploy must bring them all: {error}"));
        }
    }
    replace::remove_orphans(context, caller, &request).await?;
    let mut answer = answer(decided, services);
    answer.changed |= changed;
    answer.notes.extend(notes);
    answer.removes_orphans = !request.orphans.is_empty();
    Ok(answer)
}

/// Writes only the hooks that come first, or nothing if the whole deploy would be refused. Returns their revisions.
pub(super) async fn hooks(
    context: &Services,
    caller: &Caller,
    mut decided: Decided,
    hooks: EarlyHooks,
    removes: bool,
) -> Result<Revisions, Failure> {
    let orphans = Vec::from_iter(
        decided
            .deployment
            .orphans
            .iter()
            .filter(|_| removes)
            .cloned(),
    );
    let plan = plan::ask(context, caller, units(&decided, caller)?.concat(), &orphans).await?;
    if let Some(question) = plan
        .question
        .filter(|question| !question.is_accepted(&caller.consent))
    {
        return Err(Failure(question));
    }
    decided.items.retain(|(kind, key, _)| {
        hooks
            .items
            .iter()
            .any(|item| item.kind == *kind && item.key == *key)
    });
    decided.deployment.request = hooks.request.clone();
    let request = ReplaceRequest {
        deploy: hooks.request,
        copies: hooks.copies,
        ..ReplaceRequest::default()
    };
    let report = replace::write(context, caller, &request, &units(&decided, caller)?).await?;
    Ok(report
        .services
        .into_iter()
        .map(|one| (one.service, one.revision))
        .collect())
}

fn answer(decided: Decided, services: Vec<DeployedService>) -> DeployedProject {
    let Decided {
        deployment,
        is_changed,
        ..
    } = decided;
    let items = is_changed.into_iter();
    let items = items.map(|((kind, name), changed)| DeployedItem {
        kind,
        name,
        changed,
    });
    let items: Vec<DeployedItem> = items.collect();
    DeployedProject {
        project: deployment.project,
        namespace: deployment.namespace,
        changed: items.iter().any(|item| item.changed),
        services,
        items,
        orphans: deployment.orphans,
        removes_orphans: false,
        notes: deployment.notes,
        plan: None,
    }
}

/// The commands for each secret, config and service, in their order; fails if the caller lacks the rights.
fn units(decided: &Decided, caller: &Caller) -> Result<Vec<Vec<Command>>, Failure> {
    let mut services = changes::units(&decided.deployment.request, caller)?;
    for (unit, one) in services
        .iter_mut()
        .zip(&decided.deployment.request.services)
        .filter(|_| decided.is_unattended)
    {
        // The first acts on a service that the commit changes, the second on one that has gone back to what it asks for.
        unit.extend(
            [RolloutChange::Unattended, RolloutChange::Withdrawn].map(|change| Command::Rollout {
                service: one.service.clone(),
                revision: None,
                change,
            }),
        );
    }
    for (_, item, _) in &decided.items {
        caller.may_write(item.namespace())?;
    }
    let put = |(kind, item, new): &(ItemKind, ItemKey, NewItem)| {
        let (kind, item, new) = (*kind, item.clone(), new.clone());
        vec![Command::PutItem { kind, item, new }]
    };
    let items = decided.items.iter().map(put);

    Ok(items.chain(services).collect())
}

/// Removes unused configs. If a rollback has started to use one again in the meantime, its removal is refused.
async fn sweep(context: &Services, caller: &Caller, outdated: &[ItemKey]) {
    for item in outdated {
        let command = Command::RemoveItem {
            kind: ItemKind::Config,
            item: item.clone(),
        };
        if caller.may_write(item.namespace()).is_ok()
            && let Err(error) = context.engine.propose(caller, vec![command]).await
        {
            tracing::debug!(%item, %error, "an earlier content of a file stays");
        }
    }
}
