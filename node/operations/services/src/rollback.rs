//! Undoes the last operation on a project, service or volume, for all fronts.
//!
//! [`subject`] finds what the name stands for, [`last`] its newest operation, and [`plan`] what would return. Only then
//! does anything change.

mod consent;
mod last;
mod plan;
mod subject;
mod swap;

use dunlin_api::{
    DataRollbackRequest, DeployReport, DeployedService, Empty, ErrorCode, RollbackReport,
    RollbackRequest, Undone, op,
};
use dunlin_base::{Answer, Call, Caller, Failure};
use dunlin_state::model::{ProjectKey, ServiceKey};
use futures::FutureExt as _;

use self::plan::{Plan, Way};
pub(crate) use self::swap::Swap;
use crate::projects::rollback::Rollback;
use crate::projects::with_data;
use crate::{Services, rollouts, update};

pub async fn roll_back(context: &Services, call: Call<op::RollBack>) -> Answer<RollbackReport> {
    let request = call.body;
    if request.data && request.keep_passwords {
        let text = "the earlier data needs its own passwords, so a rollback with data cannot keep the present ones";
        return Err(Failure::new(ErrorCode::BadRequest, text));
    }
    let caller = &call.caller.accepting(&request.accept, false);
    let plan = Plan::of(context, caller, &request).boxed().await?;
    if request.dry_run {
        return Ok(plan.report);
    }
    let basis = request.basis.as_ref();
    if basis.is_some_and(|basis| *basis != plan.report.basis) {
        let subject = &plan.report.subject;
        let text = format!("{subject} has changed in the meantime; nothing was changed");
        return Err(Failure::new(ErrorCode::Conflict, text));
    }
    consent::check(context, caller, &request, &plan)
        .boxed()
        .await?;
    perform(context, caller, &request, plan).boxed().await
}

async fn perform(
    context: &Services,
    caller: &Caller,
    request: &RollbackRequest,
    Plan { way, mut report }: Plan,
) -> Answer<RollbackReport> {
    match way {
        Way::Updates(keys) => {
            for key in keys {
                let done = undo_update(context, caller, request, key).boxed().await?;
                add_deployed(&mut report, done);
            }
        }
        Way::Deploy { project, basis } => {
            let work = plan_deploy(context, caller, request, project, basis)
                .boxed()
                .await?;
            add_deployed(&mut report, work.run(context, caller).boxed().await?);
        }
        Way::DeployWithData { project, backup } => {
            let body = DataRollbackRequest {
                backup,
                accept: request.accept.clone(),
            };
            let call = Call::new(caller.clone(), project, Empty {}, body)?;
            let done = with_data::roll_back(context, call).boxed().await?;
            add_deployed(&mut report, done.report.unwrap_or_default());
            report.volumes = report.replaces.clone();
        }
        Way::Return(undo) => {
            let undone = undo.perform(&context.data, caller).boxed().await?;
            add_undone(&mut report, undone);
        }
        Way::Swap(swap) => add_undone(&mut report, swap.run(context, caller).boxed().await?),
    }
    Ok(report)
}

async fn plan_deploy(
    context: &Services,
    caller: &Caller,
    request: &RollbackRequest,
    project: ProjectKey,
    basis: String,
) -> Answer<Rollback> {
    let accept = request.accept.clone();
    if request.keep_passwords {
        Rollback::keeping_passwords(context, caller, project, Some(basis), accept).await
    } else {
        Rollback::plan(context, caller, project, Some(basis), accept).await
    }
}

async fn undo_update(
    context: &Services,
    caller: &Caller,
    request: &RollbackRequest,
    key: ServiceKey,
) -> Answer<DeployReport> {
    if let Some(revision) = &request.revision {
        return update::return_to(context, caller, key, revision, request.keep_passwords).await;
    }
    let done = rollouts::undo(context, caller, key.clone(), request.keep_passwords).await?;
    Ok(DeployReport {
        notes: done.notes,
        ..update::changed(context, &[key]).await?
    })
}

fn add_deployed(report: &mut RollbackReport, done: DeployReport) {
    report.services.extend(done.services);
    report.notes.extend(done.notes);
}

fn add_undone(report: &mut RollbackReport, undone: Undone) {
    let started = |service| DeployedService {
        service,
        revision: String::new(),
    };
    report.services = undone.services.into_iter().map(started).collect();
    report.items = undone.items;
    report.volumes = undone.volumes;
    for note in undone.notes {
        if !report.notes.contains(&note) {
            report.notes.push(note);
        }
    }
}
