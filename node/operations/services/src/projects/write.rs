//! Turns a project's decided deploy into a replacement, and its result into the answer.

use dunlin_api::{
    DeployRequest, DeployedProject, DeployedService, PlannedChange, SubmissionQuery,
    VolumeInheritance,
};
use dunlin_base::handle::Unanswered;
use dunlin_base::handle::risks;
use dunlin_base::{Caller, Failure};
use dunlin_deploy::EarlyHooks;
use dunlin_state::desired::{Command, NewItem};
use dunlin_state::model::{ItemKey, ItemKind, ServiceKey};

use super::decide::Decided;
use super::hooks::Revisions;
use crate::replace::ReplaceRequest;
use crate::{Services, changes, mounts, plan, replace};

/// Returns the deploy's plan without writing anything.
pub(super) async fn plan(
    context: &Services,
    caller: &Caller,
    mut decided: Decided,
    removes: bool,
) -> Result<DeployedProject, Failure> {
    let units = units(&decided, caller)?;
    let desired = context
        .engine
        .ask(|engine| std::sync::Arc::clone(engine.desired()))
        .await?;
    super::lines::add(&mut decided, &desired, caller);
    let orphans = if removes {
        &decided.deployment.orphans[..]
    } else {
        &[]
    };
    let plan = plan::ask_with(
        context,
        caller,
        units.concat(),
        orphans,
        &decided.deployment.risks,
    )
    .await?;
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
    let deployment = &decided.deployment;
    let is_changed = changes.any(|change| change != PlannedChange::Unchanged)
        || !replace::entrances::find(&desired, &deployment.request, &deployment.orphans).is_empty();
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
    manner: &SubmissionQuery,
) -> Result<DeployedProject, Failure> {
    let mut units = units(&decided, caller)?;
    let deployment = &decided.deployment;
    let request = ReplaceRequest {
        stops: deployment.stops.clone(),
        former: deployment.orphans.clone(),
        undoes: decided.undoes,
        orphans: Vec::from_iter(
            deployment
                .orphans
                .iter()
                .filter(|_| manner.remove_orphans)
                .cloned(),
        ),
        ..request(
            deployment.request.clone(),
            deployment.copies.clone(),
            manner,
        )
    };
    if units.len() >= changes::MAX_PART || !deployment.edits.offers.is_empty() {
        // A refusal must come before the first part is written.
        plan::plan_of(context, caller, units.concat()).await?;
    }
    // Objects that are in force but not stored would be undone by the next deploy. Other files may be left out.
    let needs_files = request
        .deploy
        .project
        .iter()
        .any(|project| project.basis.is_some());
    let mut notes = own_risks(context, caller, &decided, &request).await?;
    Box::pin(mounts::send(
        context,
        caller,
        &deployment.namespace,
        &deployment.edits,
    ))
    .await?;
    if !needs_files && let Err(error) = fit(context, caller, &decided.files).await {
        notes.push(format!("warning: the project's files are not stored, so the panel and rollbacks know only earlier ones: {}", error.0));
    } else if !decided.files.is_empty() {
        units.push(decided.files.clone());
    }
    let before = services(context, &request).await?;
    let mut report = replace::write(context, caller, &request, &units).await?;
    // A new comment in a Compose file is stored, but does not count as a change.
    report.changed &=
        needs_files || decided.files.is_empty() || before != services(context, &request).await?;
    let running = replace::running(&request);
    report.services.retain(|one| running.contains(&one.service));
    sweep(context, caller, &deployment.outdated).await;
    mounts::settle(context, &deployment.edits).await;
    let mut answer = answer(decided, report.services);
    answer.changed |= report.changed;
    answer.notes.extend(report.notes.into_iter().chain(notes));
    answer.removes_orphans = !request.orphans.is_empty();
    Ok(answer)
}

/// Returns the warnings for the risks that only the files show. A refusal lists the other risks of the deploy too.
async fn own_risks(
    context: &Services,
    caller: &Caller,
    decided: &Decided,
    request: &ReplaceRequest,
) -> Result<Vec<String>, Failure> {
    let caller = &caller.accepting(&request.deploy.accept, request.deploy.share_data);
    let mut found = dunlin_core::risks::Assessment::default();
    let own = decided.deployment.risks.clone();
    found.add(own, &Default::default(), &caller.consent);
    if !found.refused.is_empty() {
        let commands = units(decided, caller)?.concat();
        // It checks the caller's bounds, since risks could tell about the data of other namespaces.
        let plan = plan::ask(context, caller, commands, &request.orphans).await;
        let others = plan.ok().and_then(|plan| plan.question);
        if let Some(others) = others.filter(|others| !others.is_accepted(&caller.consent)) {
            return Err(Failure(others.and_risks(found.refused)));
        }
    }
    Ok(risks::notes(&found)?)
}

async fn services(
    context: &Services,
    request: &ReplaceRequest,
) -> Result<Vec<Option<impl PartialEq + use<>>>, Failure> {
    let deployed = request.deploy.services.iter().map(|one| &one.service);
    let keys: Vec<ServiceKey> = deployed.chain(&request.former).cloned().collect();
    let known = context.engine.ask(move |engine| {
        keys.iter()
            .map(|key| engine.desired().services.get(key).cloned())
            .collect()
    });
    Ok(known.await?)
}

/// Fails if the cluster has no room for the project's files, or the caller may not store them.
async fn fit(context: &Services, caller: &Caller, files: &[Command]) -> Result<(), Failure> {
    let (bounds, files) = (caller.bounds(), files.to_vec());
    let checked = context.engine.ask(move |engine| {
        bounds.map_or(Ok(()), |bounds| bounds.check(engine.desired(), &files))?;
        engine.plan(&files).map(drop)
    });
    Ok(checked.await?.map_err(Unanswered::Rejected)?)
}

fn request(
    deploy: DeployRequest,
    copies: Vec<VolumeInheritance>,
    manner: &SubmissionQuery,
) -> ReplaceRequest {
    ReplaceRequest {
        deploy,
        copies,
        fresh: manner.fresh,
        at_once: manner.at_once,
        timeout_ms: manner.timeout_ms,
        ..ReplaceRequest::default()
    }
}

/// Writes only the hooks that come first, or nothing if the whole deploy would be refused. Returns their revisions.
pub(super) async fn hooks(
    context: &Services,
    caller: &Caller,
    mut decided: Decided,
    hooks: EarlyHooks,
    manner: &SubmissionQuery,
) -> Result<Revisions, Failure> {
    let orphans = Vec::from_iter(
        decided
            .deployment
            .orphans
            .iter()
            .filter(|_| manner.remove_orphans)
            .cloned(),
    );
    let commands = units(&decided, caller)?.concat();
    let own = &decided.deployment.risks;
    let caller = &caller.accepting(&decided.deployment.request.accept, false);
    let plan = plan::ask_with(context, caller, commands, &orphans, own).await?;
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
    let request = request(hooks.request, hooks.copies, manner);
    let report = replace::write(context, caller, &request, &units(&decided, caller)?).await?;
    Ok(report
        .services
        .into_iter()
        .map(|one| (one.service, one.revision))
        .collect())
}

pub(super) fn answer(decided: Decided, services: Vec<DeployedService>) -> DeployedProject {
    let (deployment, items) = (decided.deployment, decided.changes);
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
        warnings: deployment.warnings,
    }
}

/// The commands for each secret, config and service, in their order; fails if the caller lacks the rights.
fn units(decided: &Decided, caller: &Caller) -> Result<Vec<Vec<Command>>, Failure> {
    let mut services = changes::units(&decided.deployment.request, caller)?;
    decided
        .kind
        .mark(&mut services, &decided.deployment.request);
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
