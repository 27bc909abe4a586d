//! Rolls a project back together with its data.

use std::collections::BTreeMap;

use dunlin_api::{Backup, DataRollback, DeployReport, DeployedService, ErrorCode, Verb, op};
use dunlin_base::{Answer, Call, Caller, Failure};
use dunlin_core::data::backups::{RollbackRecord, RollbackState, open_rollback};
use dunlin_data::operations::backups::{before_undone_update, before_update, restore_all};
use dunlin_state::desired::Command;
use dunlin_state::model::{ItemKind, ProjectKey, ServiceKey};
use tokio::time::Instant;

use super::planner::broken;
use super::{rollback, stored};
use crate::items::config;
use crate::teardown::{away_notes, stages, still_runs};
use crate::{Services, replace};

pub async fn roll_back(context: &Services, call: Call<op::RollBackData>) -> Answer<DataRollback> {
    let (context, turn) = (
        context.clone(),
        context.rolling_back.clone().lock_owned().await,
    );
    // A task of its own, so that a client that disconnects does not leave the project stopped.
    let task = tokio::spawn(async move {
        let _turn = turn;
        Box::pin(perform(&context, call)).await
    });
    task.await.map_err(|error| {
        Failure::new(
            ErrorCode::Internal,
            format!("the rollback has not finished: {error}"),
        )
    })?
}

/// The services that an interrupted rollback has stopped. Fails if another rollback must not begin now.
async fn left_stopped(
    context: &Services,
    project: &ProjectKey,
) -> Answer<BTreeMap<ServiceKey, String>> {
    let (project, me) = (project.clone(), context.node);
    let found = context
        .engine
        .ask(move |engine| match open_rollback(engine, &project) {
            Some((_, RollbackState::Running(node))) if node != me => Err(overlaps(&project)),
            Some((record, state @ RollbackState::NotStarted)) => {
                let text = format!(
                    "a rollback of {project} was interrupted: {}",
                    record.next(state)
                );
                Err(Failure::new(ErrorCode::Refused, text))
            }
            open => Ok(open.map(|(record, _)| record.stopped).unwrap_or_default()),
        });
    found.await?
}

fn overlaps(project: &ProjectKey) -> Failure {
    let text = format!(
        "another node is rolling {project} back; `dunlin project history {project}` shows the result"
    );
    Failure::new(ErrorCode::Conflict, text)
}

/// Replaces or removes the record, unless another node has begun at the same moment and its record has won.
async fn write(
    context: &Services,
    caller: &Caller,
    project: &ProjectKey,
    record: Option<&RollbackRecord>,
) -> Answer<()> {
    let asked = project.clone();
    let open = context
        .engine
        .ask(move |engine| open_rollback(engine, &asked));
    if matches!(open.await?, Some((_, RollbackState::Running(node))) if node != context.node) {
        return Err(overlaps(project));
    }
    let item = RollbackRecord::key(project).ok_or_else(|| broken("the record has no name"))?;
    let command = match record {
        Some(record) => config(item, serde_json::to_vec(record).map_err(broken)?),
        None => Command::RemoveItem {
            kind: ItemKind::Config,
            item,
        },
    };
    context.change(caller, command).await.map(drop)
}

/// What a rollback restores.
struct Plan {
    backups: Vec<Backup>,
    /// The revisions to which services return.
    earlier: Vec<String>,
    /// The basis for the rollback of the services; `None` if they are rolled back already.
    basis: Option<String>,
}

async fn plan(context: &Services, caller: &Caller, project: &ProjectKey) -> Answer<Plan> {
    let asked = project.clone();
    let open = context
        .engine
        .ask(move |engine| open_rollback(engine, &asked));
    // An interrupted rollback is finished in the way that it began.
    let began_with_data = open.await?.map(|(record, _)| {
        let mut stopped = record.stopped.values();
        !record.earlier.is_empty() && stopped.all(|revision| record.earlier.contains(revision))
    });
    if began_with_data != Some(false)
        && let Some((present, count)) = rollback::rolled_back(context, caller, project).await?
    {
        let is_interrupted = began_with_data.is_some();
        let backups =
            before_undone_update(&context.data, project, (&present, count), is_interrupted).await?;
        if !backups.is_empty() {
            let all = [
                services(context, project, true).await?,
                services(context, project, false).await?,
            ];
            let earlier = all.into_iter().flatten().map(|one| one.revision).collect();
            return Ok(Plan {
                backups,
                earlier,
                basis: None,
            });
        }
    }
    let ([earlier, of_version, present], basis) =
        rollback::undone(context, caller, project).await?;
    let backups = before_update(&context.data, project, [&of_version, &present]).await?;
    Ok(Plan {
        backups,
        earlier,
        basis: Some(basis),
    })
}

async fn perform(context: &Services, call: Call<op::RollBackData>) -> Answer<DataRollback> {
    let (caller, project) = (call.caller.accepting(&call.body.accept, false), call.target);
    caller.require(Verb::Data)?;
    let stopped = left_stopped(context, &project).await?;
    let plan = Box::pin(plan(context, &caller, &project)).await?;
    let mut answer = DataRollback {
        backups: plan.backups.clone(),
        only_data: plan.basis.is_none(),
        report: None,
    };
    match call.body.backup {
        None => {}
        Some(id) if id != plan.backups[0].id => return Err(stored::outdated()),
        Some(_) => {
            answer.report =
                Some(Box::pin(carry_out(context, caller, project, plan, stopped)).await?)
        }
    }
    Ok(answer)
}

async fn carry_out(
    context: &Services,
    caller: Caller,
    project: ProjectKey,
    Plan {
        backups,
        earlier,
        basis,
    }: Plan,
    mut stopped: BTreeMap<ServiceKey, String>,
) -> Answer<DeployReport> {
    let was_interrupted = !stopped.is_empty();
    let running = services(context, &project, true).await?;
    stopped.extend(running.into_iter().map(|one| (one.service, one.revision)));
    let started_at = context
        .engine
        .ask(|engine| engine.report().started_at)
        .await?;
    let mut record = RollbackRecord {
        project: project.clone(),
        daemon: Some((context.node, started_at)),
        stopped,
        earlier: earlier.into_iter().collect(),
        is_restored: false,
    };
    write(context, &caller, &project, Some(&record)).await?;
    let mut left = backups.clone();
    let restoring = Box::pin(restore(context, &caller, &mut record, &mut left));
    let done = match basis {
        Some(_) => {
            Box::pin(rollback::go_back(
                context,
                caller.clone(),
                project.clone(),
                basis,
                restoring,
            ))
            .await
        }
        None => restoring.await.map(|()| DeployReport {
            changed: true,
            ..DeployReport::default()
        }),
    };
    // Whatever fails from here on leaves an interrupted rollback.
    record.daemon = None;
    let done = match done {
        Err(Failure(body)) if was_interrupted || left.len() < backups.len() => {
            let text = format!(
                "{project} stays stopped, because its data may not fit its services: {}; `dunlin status` says how to go on",
                body.message.replace("; nothing was changed", "")
            );
            write(context, &caller, &project, Some(&record)).await?;
            return Err(Failure::new(ErrorCode::Refused, text));
        }
        done => done,
    };
    left_stopped(context, &project).await?;
    let away = away_notes(context, &Vec::from_iter(record.stopped.keys().cloned())).await?;
    let notes = start(context, &caller, &record).await;
    write(
        context,
        &caller,
        &project,
        notes.is_err().then_some(&record),
    )
    .await?;
    let mut report = done?;
    report.notes.extend(notes?);
    report.notes.extend(away);
    report.services = services(context, &project, true).await?;
    Ok(report)
}

/// Starts what the rollback has stopped. Returns notes on the other services.
async fn start(
    context: &Services,
    caller: &Caller,
    record: &RollbackRecord,
) -> Answer<Vec<String>> {
    let all = services(context, &record.project, false).await?.into_iter();
    let (paused, others): (Vec<_>, _) = all
        .map(|one| one.service)
        .partition(|key| record.stopped.contains_key(key));
    replace::run(context, caller, &paused, true).await?;
    let note =
        |key| format!("{key} was stopped before, and stays so: `dunlin start {key}` starts it");
    Ok(others.into_iter().map(note).collect())
}

async fn restore(
    context: &Services,
    caller: &Caller,
    record: &mut RollbackRecord,
    left: &mut Vec<Backup>,
) -> Answer<()> {
    let began = Instant::now();
    let running = Vec::from_iter(record.stopped.keys().cloned());
    for stage in stages(context, &running).await? {
        replace::run(context, caller, &stage.services, false).await?;
        if let Some(writer) = stage.wait(context, began, None).await? {
            return Err(still_runs(&writer, "nothing was restored"));
        }
    }
    // The record of a node that began at the same moment has had time to arrive.
    left_stopped(context, &record.project).await?;
    restore_all(&context.data, caller, left).await?;
    record.is_restored = true;
    write(context, caller, &record.project, Some(record)).await
}

async fn services(
    context: &Services,
    project: &ProjectKey,
    running: bool,
) -> Answer<Vec<DeployedService>> {
    let desired = context
        .engine
        .ask(|engine| engine.desired().clone())
        .await?;
    let own = desired.services.iter().filter(|(key, service)| {
        service.jobs.run.is_none() && service.running == running && project.has(key, &service.spec)
    });
    Ok(own
        .map(|(key, service)| DeployedService {
            service: key.clone(),
            revision: service.revision.clone(),
        })
        .collect())
}
