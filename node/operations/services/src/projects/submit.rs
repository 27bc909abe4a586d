//! Decides and writes the deploys of the command line.

use dunlin_api::{Decision, ProjectQuery, SubmissionAnswer, SubmissionStep, op};
use dunlin_base::{Answer, Caller, Upload};
use dunlin_deploy::Submission;

use super::decide::{Decided, decide};
use super::planner::{Files, Job};
use super::{Settled, Terms, receive, settle, write};
use crate::Services;

pub async fn submit(context: &Services, call: Upload<op::Submit>) -> Answer<SubmissionAnswer> {
    let (caller, query) = (call.caller, call.query);
    let turn = context.deploys.take(&caller).await;
    let body = receive(call.body, Submission::MAX_BYTES).await?;
    let job = Job {
        files: Files::Submitted { length: body.len() },
        query: ProjectQuery {
            remove_orphans: query.remove_orphans,
            yes: query.yes,
            accept: query.accept.clone(),
            ..ProjectQuery::default()
        },
    };
    let (step, job) = (query.step, (&job, &body[..]));
    let terms = Terms {
        submitted: Some(query),
        ..Terms::default()
    };
    if step == SubmissionStep::Write {
        let written = Box::pin(settle(
            context,
            &caller,
            job,
            &terms,
            turn,
            Box::pin(std::future::pending()),
        ));
        return match written.await? {
            Settled::Reply(reply) => Ok(reply),
            other => Ok(SubmissionAnswer::Written(Box::new(other.deployed()?))),
        };
    }
    match decide(context, &caller, job, &terms, &Default::default()).await? {
        Settled::Reply(reply) => Ok(reply),
        other => Box::pin(show(context, &caller, other.deployed()?, (step, job.0))).await,
    }
}

async fn show(
    context: &Services,
    caller: &Caller,
    mut decided: Decided,
    (step, job): (SubmissionStep, &Job),
) -> Answer<SubmissionAnswer> {
    let outcome = &mut decided.deployment;
    let mut request = outcome.request.clone();
    // Workloads of manifests may come from the stored objects.
    request
        .services
        .iter_mut()
        .for_each(|one| caller.redact(&one.service, &mut one.spec));
    let hooks = outcome
        .hooks
        .iter()
        .flat_map(|hooks| &hooks.request.services);
    let hooks = hooks.map(|one| one.service.clone()).collect();
    let (folders, seeds, images) = (
        outcome.folders.clone(),
        outcome.seeds.clone(),
        outcome.images.clone(),
    );
    let project = match step {
        SubmissionStep::Plan => {
            write::plan(context, caller, decided, job.query.remove_orphans).await?
        }
        SubmissionStep::Decide | SubmissionStep::Write => write::answer(decided, Vec::new()),
    };
    Ok(SubmissionAnswer::Decided(Box::new(Decision {
        project,
        request,
        hooks,
        folders,
        seeds,
        images,
    })))
}
