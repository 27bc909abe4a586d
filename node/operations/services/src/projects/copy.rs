//! Gives a project the data of another project, or that of an archive.

mod passwords;
mod plan;
mod steps;
mod upload;

use std::sync::Arc;

use dunlin_api::{DataCopyReport, ErrorBody, ErrorCode, ExecFrame, PING_EVERY, op};
use dunlin_base::streams::relay::{Client, detached};
use dunlin_base::{Answer, ByteStream, Caller, Failure, Upload};
use dunlin_data::project::record;
use dunlin_state::model::ProjectKey;
use dunlin_storage::archive::PIECE;

use self::plan::{Plan, Source};
pub(crate) use self::steps::DataCopy;
use self::upload::Archive;
use super::planner::broken;
use crate::Services;

pub async fn copy(context: &Services, call: Upload<op::CopyData>) -> Answer<ByteStream> {
    let order = call.query;
    let (namespace, name) = order.from.split_once('/').unwrap_or(("", &order.from));
    let from = ProjectKey::new(namespace, name);
    let from = from.map_err(|text| Failure::new(ErrorCode::BadRequest, text))?;
    call.caller.may_write(&from.namespace)?;
    if from == call.target {
        let text = format!("cannot copy the data of {from} into the same project");
        return Err(Failure::new(ErrorCode::Refused, text));
    }
    let plan = Plan::make(context, &call.caller, call.target, Source::Project(from)).await?;
    if order.basis.is_some_and(|basis| basis != plan.report.basis) {
        let text = "the volumes of the projects have changed meanwhile; nothing was changed";
        return Err(Failure::new(ErrorCode::Conflict, text));
    }
    if !order.dry_run {
        check_consent(&plan.report, order.force)?;
    }
    let context = context.clone();
    Ok(detached(&context.clone(), call.body, move |client| {
        Box::pin(async move {
            if order.dry_run {
                return send(&client, &plan.report).await;
            }
            let client = Arc::new(client);
            with_pings(&client, run(&context, &call.caller, plan, None, &client)).await
        })
    }))
}

#[expect(clippy::unused_async, reason = "the router awaits every operation")]
pub async fn import(context: &Services, call: Upload<op::ImportData>) -> Answer<ByteStream> {
    let (mut archive, input) = Archive::of(call.body);
    let context = context.clone();
    Ok(detached(&context.clone(), input, move |client| {
        Box::pin(async move {
            let client = Arc::new(client);
            let work = async {
                let source = Source::Archive(archive.manifest().await?);
                let plan = Plan::make(&context, &call.caller, call.target, source).await?;
                check_consent(&plan.report, call.query.force)?;
                run(&context, &call.caller, plan, Some(archive), &client).await
            };
            with_pings(&client, work).await
        })
    }))
}

fn check_consent(report: &DataCopyReport, is_forced: bool) -> Answer<()> {
    let replaced = report.volumes.iter().filter(|one| one.replaces);
    let replaced: Vec<String> = replaced.map(|one| one.to.to_string()).collect();
    if is_forced || replaced.is_empty() {
        return Ok(());
    }
    let text = format!(
        "this would replace the data of {}; nothing was changed",
        replaced.join(", ")
    );
    let hint = "--force replaces it, and keeps it for a day";
    Err(Failure(
        ErrorBody::new(ErrorCode::Conflict, text).with_hint(hint),
    ))
}

async fn run(
    context: &Services,
    caller: &Caller,
    mut plan: Plan,
    archive: Option<Archive>,
    client: &Arc<Client>,
) -> Answer<()> {
    let what = match archive {
        Some(_) => format!("imports an archive of {} into {}", plan.from, plan.to),
        None => format!("copies the data of {} into {}", plan.from, plan.to),
    };
    let mut report = std::mem::take(&mut plan.report);
    let work = DataCopy::new(plan, archive, Arc::clone(client));
    let started = Box::pin(work.run(context, caller)).await;
    let result = started.map(|started| report.services = started);
    record(&context.data, caller, &what, &result);
    result?;
    send(client, &report).await
}

async fn send(client: &Client, report: &DataCopyReport) -> Answer<()> {
    for piece in serde_json::to_vec(report).map_err(broken)?.chunks(PIECE) {
        client.send(ExecFrame::Output(piece.to_vec().into())).await;
    }
    Ok(())
}

async fn with_pings(client: &Client, work: impl Future<Output = Answer<()>>) -> Answer<()> {
    let mut work = Box::pin(work);
    loop {
        match tokio::time::timeout(PING_EVERY, &mut work).await {
            Ok(result) => return result,
            Err(_elapsed) => client.send(ExecFrame::Ping).await,
        }
    }
}
