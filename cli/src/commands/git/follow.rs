//! Follows a deploy from git with its log, and reports its result.

use std::time::{Duration, Instant};

use dunlin_api::{CancelRequest, ErrorCode, Exit, GitLogQuery, GitPhase, ProjectKey, Repository};

use super::{failure, find, report};
use crate::context::Context;
use crate::failure::Failure;
use crate::progress::{self, Target, WaitArgs};

/// How long a majority may lack before the command gives up: a busy node misses a probe now and then.
const BRIEF_GAP: Duration = Duration::from_secs(5);
const LOOK: Duration = Duration::from_millis(200);

/// The part of a deploy's log that is printed.
#[derive(Default)]
struct Printed(GitLogQuery);

impl Printed {
    /// The lines of a deploy that are new, and whether more will come.
    async fn more(
        &mut self,
        project: &ProjectKey,
        run: u64,
        context: &Context,
    ) -> Result<(String, bool), Failure> {
        if self.0.run.replace(run) != Some(run) {
            self.0.from = 0;
        }
        let log = context.client.repository_log(project, &self.0).await?;
        let is_new = log.next > 0 || self.0.from == 0;
        self.0.from = self.0.from.max(log.next).max(log.text.len() as u64);
        Ok((if is_new { log.text } else { String::new() }, log.running))
    }
}

pub(super) async fn log(
    project: &ProjectKey,
    run: Option<u64>,
    follows: bool,
    context: &mut Context,
) -> Result<(), Failure> {
    let first = context
        .client
        .repository_log(project, &GitLogQuery { run, from: 0 })
        .await?;
    if context.json {
        return Ok(context.out.json(&first)?);
    }
    let (mut printed, mut text, mut running) = (
        Printed(GitLogQuery {
            run: Some(first.run),
            from: first.next,
        }),
        first.text,
        first.running,
    );
    loop {
        text.lines().try_for_each(|line| context.out.line(line))?;
        context.out.flush()?;
        if !follows || !running {
            return Ok(());
        }
        tokio::time::sleep(LOOK).await;
        (text, running) = printed.more(project, first.run, context).await?;
    }
}

pub(super) async fn cancel(project: &ProjectKey, context: &mut Context) -> Result<Exit, Failure> {
    let (run, began) = (
        find(project, context)
            .await?
            .runs
            .first()
            .map_or(0, |last| last.number),
        Instant::now(),
    );
    context
        .client
        .cancel_deploy(project, &CancelRequest { run })
        .await?;
    let hint = format!("`dunlin git show {project}` lists the deploys");
    while began.elapsed() < Duration::from_secs(300) {
        match find(project, context)
            .await?
            .runs
            .into_iter()
            .find(|one| one.number == run)
        {
            Some(one) if one.phase == GitPhase::Running => tokio::time::sleep(LOOK).await,
            Some(one) if one.phase == GitPhase::Cancelled => {
                report(
                    context,
                    &one,
                    &format!("commit {}: {}", one.commit.short(), one.reason),
                )?;
                return Ok(Exit::Ok);
            }
            _ => {
                return Err(failure(
                    ErrorCode::Conflict,
                    format!("deploy {run} had ended before it could be cancelled"),
                    hint,
                ));
            }
        }
    }
    Err(failure(
        ErrorCode::Timeout,
        format!("deploy {run} has not ended yet"),
        hint,
    ))
}

/// Waits for the result of a requested deploy, and then for its rollout.
pub(super) async fn follow(
    mut repository: Repository,
    wait: &WaitArgs,
    context: &mut Context,
) -> Result<Exit, Failure> {
    let (project, began) = (repository.project.clone(), Instant::now());
    let last = repository.runs.first().cloned();
    if let Some(node) = &repository.fetched_by {
        let text = format!("{node} fetches and deploys {}", repository.url);
        if wait.detach {
            report(context, &repository, &text)?;
            return Ok(Exit::Ok);
        }
        context.out.note(text)?;
    }
    let mut printed = Printed::default();
    let mut last_pending = began;
    while repository.pending || repository.cut_off && last_pending.elapsed() < BRIEF_GAP {
        if repository.pending {
            last_pending = Instant::now();
        }
        if !wait.timeout().is_zero() && began.elapsed() > wait.timeout() {
            return Err(failure(
                ErrorCode::Timeout,
                format!("timed out; the deploy of {project} goes on"),
                format!("`dunlin git show {project}` shows its result"),
            ));
        }
        tokio::time::sleep(LOOK).await;
        repository = find(&project, context).await?;
        if let Some(run) = repository.runs.first().filter(|run| {
            run.phase == GitPhase::Running
                || last.as_ref().is_none_or(|last| last.number != run.number)
        }) {
            // The deploy is followed even if the user may not read its log, or the log's node is away.
            let (text, _) = printed
                .more(&project, run.number, context)
                .await
                .unwrap_or_default();
            text.lines().try_for_each(|line| context.out.note(line))?;
        }
    }
    // After a deploy with --alone, later commits wait again.
    let has_ended = repository
        .runs
        .first()
        .is_some_and(|run| run.phase.has_result() && Some(run) != last.as_ref());
    if repository.cut_off && has_ended {
        (repository.cut_off, repository.fault) = (false, None);
    }
    tell_result(&repository, context)?;
    let own = context
        .client
        .projects()
        .await?
        .projects
        .into_iter()
        .filter(|one| one.project == project);
    progress::wait(
        &Vec::from_iter(own.flat_map(|one| one.services).map(Target::new)),
        wait,
        context,
    )
    .await
}

/// Fails unless the last commit is deployed.
fn tell_result(repository: &Repository, context: &mut Context) -> Result<(), Failure> {
    let project = &repository.project;
    if repository.cut_off {
        return Err(failure(
            ErrorCode::Refused,
            format!("the deploy of {project} waits: {}", repository.state().1),
            format!(
                "start or remove the lost nodes; if they are off, `dunlin git sync {project} --alone` deploys without them"
            ),
        ));
    }
    let Some(run) = repository
        .runs
        .first()
        .filter(|_| repository.fault.is_none())
    else {
        let hint = format!(
            "the cluster keeps trying; `dunlin git update {project}` changes the settings, and `dunlin git rm {project}` ends it"
        );
        return Err(failure(
            ErrorCode::Refused,
            format!("cannot fetch {}: {}", repository.url, repository.state().1),
            hint,
        ));
    };
    let commit = run.commit.short();
    if run.phase == GitPhase::Waiting {
        return Err(failure(
            ErrorCode::Refused,
            format!("commit {commit} needs approval: {}", run.reason),
            format!("`dunlin git approve {project}` lets it go on"),
        ));
    }
    if run.phase != GitPhase::Deployed {
        return Err(failure(
            ErrorCode::Refused,
            format!("commit {commit} was not deployed: {}", run.reason),
            format!("push a fix; `dunlin git log {project}` has the whole log"),
        ));
    }
    context
        .out
        .note(format!("commit {commit}: {}", run.commit.subject))?;
    if !run.reason.is_empty() {
        context.out.note(format!("warning: {}", run.reason))?;
    }
    Ok(())
}
