//! Rolls a project back together with its data.

use std::collections::BTreeMap;

use dunlin_api::{Backup, DataRollback, DeployedService, ErrorBody, ErrorCode, Verb, op};
use dunlin_base::{Answer, Call, Caller, Failure};
use dunlin_core::data::backups::{RollbackRecord, RollbackState, open_rollback};
use dunlin_data::operations::backups::{Lines, before_undone_update, before_update};
use dunlin_state::desired::Command;
use dunlin_state::model::{ItemKind, ProjectKey, RiskKind, ServiceKey};
use tokio::time::Instant;

use super::planner::broken;
use super::rollback::{self, Extent, Rollback, WithData};
use super::stored;
use crate::items::config;
use crate::rollouts::last_return;
use crate::teardown::{away_notes, stages, still_runs};
use crate::{Services, replace};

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

/// Fails if another node has begun at the same moment, and its record has won.
async fn check_own(context: &Services, project: &ProjectKey) -> Answer<()> {
    let asked = project.clone();
    match context
        .engine
        .ask(move |engine| open_rollback(engine, &asked))
        .await?
    {
        Some((_, RollbackState::Running(node))) if node != context.node => Err(overlaps(project)),
        _ => Ok(()),
    }
}

/// Replaces or removes the record.
pub(super) async fn write(
    context: &Services,
    caller: &Caller,
    project: &ProjectKey,
    record: Option<&RollbackRecord>,
) -> Answer<()> {
    check_own(context, project).await?;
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
            if !is_interrupted {
                check_current(context, project, present, &backups).await?;
            }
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
    let undone = rollback::undone(context, caller, project).await?;
    let revisions = [&undone.earlier[..], &undone.present];
    let backups = before_update(&context.data, project, revisions).await?;
    if began_with_data.is_none() {
        check_current(context, project, undone.earlier.clone(), &backups).await?;
    }
    Ok(Plan {
        backups,
        earlier: undone.earlier,
        basis: Some(undone.basis),
    })
}

/// Refuses backups from an earlier time at which the project had these revisions. Not every update is saved first, so the
/// newest backup that fits them may be weeks older than the update that is undone.
async fn check_current(
    context: &Services,
    project: &ProjectKey,
    revisions: Vec<String>,
    backups: &[Backup],
) -> Answer<()> {
    let asked = project.clone();
    let since = context.engine.ask(move |engine| {
        let services = engine.desired().services.iter();
        let own = services.filter(|(key, service)| asked.has(key, &service.spec));
        let times = own.filter_map(|(key, _)| last_return(engine.history(key), &revisions));
        times.max().unwrap_or(0)
    });
    let since = since.await?;
    if backups.iter().all(|backup| backup.at >= since) {
        return Ok(());
    }
    let text = format!("{project} was not saved before its last update; nothing was changed");
    let hint = format!(
        "`dunlin backup ls {project}` lists its backups; roll back without --data, stop the project, and run `dunlin backup restore {project} --at ID`"
    );
    Err(Failure(
        ErrorBody::new(ErrorCode::Refused, text).with_hint(hint),
    ))
}

pub async fn roll_back(context: &Services, call: Call<op::RollBackData>) -> Answer<DataRollback> {
    let turn = context.rolling_back.clone().lock_owned().await;
    let (caller, project) = (call.caller, call.target);
    caller.require(Verb::Data)?;
    let mut stopped = left_stopped(context, &project).await?;
    let plan = Box::pin(plan(context, &caller, &project)).await?;
    dunlin_data::operations::backups::check_restores(&context.data, &caller, &plan.backups).await?;
    let mut answer = DataRollback {
        backups: plan.backups.clone(),
        only_data: plan.basis.is_none(),
        report: None,
    };
    let Some(id) = call.body.backup else {
        return Ok(answer);
    };
    if id != plan.backups[0].id {
        return Err(stored::outdated());
    }
    let is_touched = !stopped.is_empty();
    let running = services(context, &project, true).await?;
    stopped.extend(running.into_iter().map(|one| (one.service, one.revision)));
    let data = WithData {
        record: RollbackRecord {
            project: project.clone(),
            daemon: None,
            stopped,
            earlier: plan.earlier.into_iter().collect(),
            is_restored: false,
        },
        lines: Lines::of(
            &context.data,
            plan.backups
                .iter()
                .map(|backup| backup.volume.clone())
                .collect(),
        )
        .await?,
        left: plan.backups,
        is_touched,
        turn: Some(turn),
    };
    // The restored data has the earlier passwords.
    let accept = format!("{},{}", call.body.accept, RiskKind::ChangedPassword.name());
    let mut work = Rollback::of_data_alone(project, accept);
    if plan.basis.is_some() {
        work = Box::pin(work.aim(context, &caller, plan.basis, Extent::WithData)).await?;
    }
    answer.report = Some(work.with(data).run(context, &caller).await?);
    Ok(answer)
}

/// Starts what the rollback has stopped. Returns notes on the other services.
pub(super) async fn start(
    context: &Services,
    caller: &Caller,
    record: &RollbackRecord,
) -> Answer<Vec<String>> {
    check_own(context, &record.project).await?;
    let away = away_notes(context, &Vec::from_iter(record.stopped.keys().cloned())).await?;
    let all = services(context, &record.project, false).await?.into_iter();
    let (paused, others): (Vec<_>, _) = all
        .map(|one| one.service)
        .partition(|key| record.stopped.contains_key(key));
    replace::run(context, caller, &paused, true).await?;
    let note =
        |key| format!("{key} was stopped before, and stays so: `dunlin start {key}` starts it");
    Ok(others.into_iter().map(note).chain(away).collect())
}

pub(super) async fn stop(
    context: &Services,
    caller: &Caller,
    record: &RollbackRecord,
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
    check_own(context, &record.project).await
}

pub(super) async fn services(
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
