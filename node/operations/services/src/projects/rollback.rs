//! Takes a project back to an earlier version of its stored files.

pub(crate) mod outlook;
mod passwords;
mod steps;

use dunlin_api::{DeployReport, ErrorCode, op};
use dunlin_base::views::rollouts::BY;
use dunlin_base::{Answer, Call, Caller, Failure};
use dunlin_deploy::{Marks, mark};
use dunlin_state::desired::{Command, RolloutChange, Service};
use dunlin_state::model::ProjectKey;

pub(crate) use self::steps::Rollback;
pub(super) use self::steps::WithData;
use super::stored::Stored;
use crate::Services;

/// The commands that take services back to `version` or an earlier one, and which that is.
fn rollbacks(stored: &Stored, mut version: usize, caller: &Caller) -> (usize, Vec<Command>) {
    let mut commands = Vec::new();
    for key in stored.versions.differing(version, &stored.marks) {
        let Service {
            rollout, revision, ..
        } = &stored.services[&key];
        let rollout = rollout.last_update();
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
            let change = RolloutChange::Undo {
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
/// all present ones, and the basis for [`Rollback::plan`].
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
            && let Some(previous) = &stored.services[&service].rollout.last_update().previous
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
    let work = Rollback::plan(
        context,
        &call.caller,
        call.target,
        call.query.basis,
        call.query.accept,
    );
    Box::pin(work).await?.run(context, &call.caller).await
}
