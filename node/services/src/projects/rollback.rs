//! Takes a project back to an earlier version of its stored files.

use dunlin_api::{DeployReport, DeployedService, ErrorCode, ProjectEdit, op};
use dunlin_base::views::rollouts::BY;
use dunlin_base::{Answer, Call, Caller, Failure};
use dunlin_deploy::{Marks, mark};
use dunlin_state::desired::{Command, RolloutChange, Service};
use dunlin_state::model::ProjectKey;

use super::configs::Restoration;
use super::stored::{Stored, job, outdated};
use super::{Terms, deploy};
use crate::Services;

/// The commands that take services back to `version` or an earlier one, and which that is.
fn rollbacks(stored: &Stored, mut version: usize, caller: &Caller) -> (usize, Vec<Command>) {
    let mut commands = Vec::new();
    for key in stored.versions.differing(version, &stored.marks) {
        let Service {
            rollout, revision, ..
        } = &stored.services[&key];
        let before = rollout
            .previous
            .as_ref()
            .filter(|_| !rollout.is_rollback)
            .map(|previous| Marks::from([(key.clone(), mark(&previous.spec))]));
        // After two bad deploys in a row, a service returns to the last one that worked.
        if let Some(worked) = before
            .map(|marks| stored.versions.current(&marks))
            .filter(|worked| *worked >= version)
        {
            version = worked;
            let change = RolloutChange::Rollback {
                reason: Some(format!("{BY}{}", caller.author())),
            };
            commands.push(Command::Rollout {
                service: key,
                revision: Some(revision.clone()),
                change,
            });
        }
    }
    (version, commands)
}

/// The revisions to which a rollback would return services, those of them that belong to the version that it restores,
/// all present ones, and the basis for [`go_back`].
pub(super) async fn undone(
    context: &Services,
    caller: &Caller,
    project: &ProjectKey,
) -> Answer<([Vec<String>; 3], String)> {
    let stored = Stored::read(context, project).await?;
    let previous = stored.previous().ok_or_else(|| nothing(project))?;
    let (version, commands) = rollbacks(&stored, previous, caller);
    // The newest backup is then from before an earlier deploy, whose services would stay.
    if commands.is_empty()
        && stored
            .services
            .keys()
            .all(|key| stored.versions.services(version).contains(key))
    {
        let why = match stored.versions.differing(version, &stored.marks).is_empty() {
            true => "would change no service, so no backup belongs to it",
            false => "would follow an earlier rollback, so its backup is not certain",
        };
        return Err(Failure::new(
            ErrorCode::Refused,
            format!(
                "a rollback of {project} {why}; `dunlin backup ls {project}` lists the backups, and `dunlin backup restore {project} --at ID` restores one while the project is stopped"
            ),
        ));
    }
    let (mut earlier, mut of_version) = (Vec::new(), Vec::new());
    for command in commands {
        if let Command::Rollout { service, .. } = command
            && let Some(previous) = &stored.services[&service].rollout.previous
        {
            earlier.push(previous.revision.clone());
            // If another service has to go further back, this revision is only a step on the way.
            let marks = Marks::from([(service, mark(&previous.spec))]);
            if stored.versions.current(&marks) >= version {
                of_version.push(previous.revision.clone());
            }
        }
    }
    let present = stored
        .services
        .values()
        .map(|service| service.revision.clone());
    Ok((
        [earlier, of_version, present.collect()],
        stored.history().basis,
    ))
}

/// If the services of the last deploy are rolled back already: the revisions of the project, and the number of its services.
/// Hooks are left out of the revisions, since a rollback changes theirs.
pub(super) async fn rolled_back(
    context: &Services,
    caller: &Caller,
    project: &ProjectKey,
) -> Answer<Option<(Vec<String>, usize)>> {
    let stored = Stored::read(context, project).await?;
    let is_rolled_back = match stored.versions.current(&stored.marks) {
        // A rollback of the project stores the version that it has restored as the newest.
        0 => stored
            .versions
            .listed(0)
            .get(1)
            .is_some_and(|last| last.rolled_back),
        current => rollbacks(&stored, current, caller).1.is_empty(),
    };
    let lasting = stored
        .services
        .values()
        .filter(|service| service.spec.policy.hook.is_none());
    let revisions = Vec::from_iter(lasting.map(|service| service.revision.clone()));
    Ok((is_rolled_back && !revisions.is_empty()).then_some((revisions, stored.services.len())))
}

fn nothing(project: &ProjectKey) -> Failure {
    Failure::new(
        ErrorCode::Refused,
        format!(
            "the cluster has no earlier version of {project}; its services can be rolled back one by one"
        ),
    )
}

pub async fn roll_back(
    context: &Services,
    call: Call<op::RollBackProject>,
) -> Answer<DeployReport> {
    let caller = call.caller.accepting(&call.query.accept, false);
    go_back(
        context,
        caller,
        call.target,
        call.query.basis,
        Box::pin(async { Ok(()) }),
    )
    .await
}

/// First rolls the services back, which keeps their exact images and runs no hooks. A deploy of the earlier files then
/// restores the rest: secrets, scale, schedules, and which services there are. `prepare` runs once no question is open.
pub(crate) async fn go_back(
    context: &Services,
    caller: Caller,
    project: ProjectKey,
    basis: Option<String>,
    prepare: futures::future::BoxFuture<'_, Answer<()>>,
) -> Answer<DeployReport> {
    let (caller, stored) = (caller.going_back(), Stored::read(context, &project).await?);
    if basis.is_some_and(|basis| basis != stored.history().basis) {
        return Err(outdated());
    }
    let nothing = || nothing(&project);
    let previous = stored.previous().ok_or_else(nothing)?;
    let (version, commands) = rollbacks(&stored, previous, &caller);
    let terms = Terms {
        restores: Some((version, stored.versions.services(version))),
        ..stored.terms()
    };
    let again = async |kept, dry_run| {
        let edit = ProjectEdit {
            project: Some(project.name.clone()),
            namespace: Some(project.namespace.clone()),
            remove_orphans: true,
            dry_run,
            ..ProjectEdit::default()
        };
        deploy(context, &caller, &job(Some(kept), edit), &terms)
            .await?
            .deployed()
    };
    // A question must come before the first step. Other faults of the files need not keep the services from going back.
    if let Ok(kept) = stored.files(version)?
        && let Ok(planned) = again(kept, true).await
        && let Some(question) = planned.plan.and_then(|plan| plan.question)
        && !question.is_accepted(&caller.consent)
    {
        return Err(Failure(question));
    }
    let (changed, mut notes) = Box::pin(revert(
        context,
        &caller,
        (&stored, version),
        commands,
        prepare,
    ))
    .await?;
    let kept = match stored.files(version)? {
        Ok(kept) => kept,
        Err(_) if !changed => return Err(nothing()),
        Err(lack) => {
            notes.push(format!("only the services are rolled back: {lack}"));
            let services = revisions(context, &project).await?;
            return Ok(DeployReport {
                changed,
                services,
                notes,
            });
        }
    };
    let deployed = again(kept, false)
        .await
        .map_err(|failure| half_done(failure, changed))?;
    notes.extend(deployed.notes);
    Ok(DeployReport {
        changed: changed || deployed.changed,
        services: deployed.services,
        notes,
    })
}

/// Writes the rollbacks of services, and in the same change the content that their replicas start with. Returns whether
/// anything has changed, and notes.
async fn revert(
    context: &Services,
    caller: &Caller,
    (stored, version): (&Stored, usize),
    commands: Vec<Command>,
    prepare: futures::future::BoxFuture<'_, Answer<()>>,
) -> Answer<(bool, Vec<String>)> {
    let mut notes = context.engine.warnings(caller, commands.clone()).await?;
    let desired = context
        .engine
        .ask(|engine| engine.desired().clone())
        .await?;
    caller
        .check_bounds(&desired, &commands)
        .map_err(dunlin_base::handle::Unanswered::from)?;
    prepare.await?;
    let restoration = match stored.files(version)? {
        Ok(kept) => Restoration::of_project(context, caller, &stored.versions, &kept).await?,
        Err(_) => Restoration::default(),
    };
    let write = |puts: Vec<Command>| {
        let all = [puts, commands.clone()].concat();
        async move { Ok(!all.is_empty() && context.engine.propose(caller, all).await?) }
    };
    let (changed, more) = restoration.write_by(write).await?;
    notes.extend(more);
    Ok((changed, notes))
}

async fn revisions(context: &Services, project: &ProjectKey) -> Answer<Vec<DeployedService>> {
    let services = Stored::read(context, project).await?.services.into_iter();
    Ok(services
        .map(|(service, now)| DeployedService {
            service,
            revision: now.revision,
        })
        .collect())
}

fn half_done(Failure(mut error): Failure, has_rolled_back: bool) -> Failure {
    if has_rolled_back {
        error.message = format!(
            "the services are rolled back, but not their secrets and settings: {}",
            error.message.replace("; nothing was changed", "")
        );
    }
    Failure(error)
}
