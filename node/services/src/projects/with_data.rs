//! Rolls a project back together with its data.

use dunlin_api::{Backup, DataRollback, DeployedService, ErrorCode, Verb, op};
use dunlin_base::{Answer, Call, Caller, Failure};
use dunlin_data::operations::backups::{before_update, restore_all};
use dunlin_state::model::{ProjectKey, ServiceKey};
use tokio::time::Instant;

use super::stored;
use crate::teardown::{stages, still_runs};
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

async fn perform(context: &Services, call: Call<op::RollBackData>) -> Answer<DataRollback> {
    let (caller, project) = (call.caller.accepting(&call.body.accept, false), call.target);
    caller.require(Verb::Data)?;
    let [earlier, present] = stored::undone(context, &caller, &project).await?;
    let backups = before_update(&context.data, &project, [&earlier, &present]).await?;
    match call.body.backup {
        None => {
            return Ok(DataRollback {
                backups,
                report: None,
            });
        }
        Some(id) if id != backups[0].id => return Err(stored::outdated()),
        Some(_) => {}
    }
    let (running, mut left) = (services(context, &project, true).await?, backups.clone());
    let running = Vec::from_iter(running.into_iter().map(|one| one.service));
    let restoring = Box::pin(restore(context, &caller, &running, &mut left));
    let mut done = Box::pin(stored::go_back(
        context,
        caller.clone(),
        project.clone(),
        None,
        restoring,
    ))
    .await;
    if let Err(Failure(body)) = &done
        && left.len() < backups.len()
    {
        let text = format!(
            "the data of {project} is restored in whole or in part, and this command has not started it: {}; unless `dunlin project history {project}` shows that it is rolled back, repeat the command; then `dunlin start {project}`",
            body.message.replace("; nothing was changed", "")
        );
        return Err(Failure::new(ErrorCode::Refused, text));
    }
    let (paused, stopped): (Vec<_>, _) = services(context, &project, false)
        .await?
        .into_iter()
        .partition(|one| running.contains(&one.service));
    let paused = Vec::from_iter(paused.into_iter().map(|one| one.service));
    replace::run(context, &caller, &paused, true).await?;
    if let Ok(report) = &mut done {
        report.services = services(context, &project, true).await?;
        report.notes.extend(stopped.iter().map(|one| {
            format!(
                "{0} was stopped before, and stays so: `dunlin start {0}` starts it",
                one.service
            )
        }));
    }
    Ok(DataRollback {
        backups,
        report: Some(done?),
    })
}

async fn restore(
    context: &Services,
    caller: &Caller,
    running: &[ServiceKey],
    left: &mut Vec<Backup>,
) -> Answer<()> {
    let began = Instant::now();
    for stage in stages(context, running).await? {
        replace::run(context, caller, &stage.services, false).await?;
        if let Some(writer) = stage.wait(context, began, None).await? {
            return Err(still_runs(&writer, "nothing was restored"));
        }
    }
    restore_all(&context.data, caller, left).await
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
