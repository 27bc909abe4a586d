//! Takes a project back to an earlier version of its stored files.

pub(super) mod destination;
pub(crate) mod outlook;
mod passwords;
mod restores;
mod steps;

use dunlin_api::{DeployReport, ErrorCode, op};
use dunlin_base::{Answer, Call, Caller, Failure};
use dunlin_state::desired::Command;
use dunlin_state::model::ProjectKey;

pub(crate) use self::destination::Extent;
pub(crate) use self::restores::Restores;
pub(crate) use self::steps::Rollback;
pub(super) use self::steps::WithData;
use super::stored::Stored;
use crate::Services;

/// The revisions between which a rollback would change the project.
pub(super) struct Revisions {
    /// Those to which services would return.
    pub(super) earlier: Vec<String>,
    pub(super) present: Vec<String>,
    /// For [`Rollback::plan`].
    pub(super) basis: String,
}

pub(super) async fn undone(
    context: &Services,
    caller: &Caller,
    project: &ProjectKey,
) -> Answer<Revisions> {
    let stored = Stored::read(context, project).await?;
    let earlier = destination::of(&stored, Extent::WithData).ok_or_else(|| nothing(project))?;
    let commands = destination::rollbacks(&stored, &earlier, caller);
    let marks = &earlier.services.marks;
    // The newest backup is then from before an earlier deploy, whose services would stay.
    if commands.is_empty() && stored.services.keys().all(|key| marks.contains_key(key)) {
        let why = match destination::differing(&stored, &earlier).next() {
            None => "would change no service, so no backup belongs to it",
            Some(_) => "would follow an earlier rollback, so its backup is not certain",
        };
        return Err(Failure::new(
            ErrorCode::Refused,
            format!(
                "a rollback of {project} {why}; `dunlin backup ls {project}` lists the backups, and `dunlin backup restore {project} --at ID` restores one while the project is stopped"
            ),
        ));
    }
    let returning = commands.iter().filter_map(Command::service);
    let previous = returning.filter_map(|key| {
        let update = stored.services[key].rollout.last_update();
        Some(update.previous.as_ref()?.revision.clone())
    });
    let present = stored.services.values();
    Ok(Revisions {
        earlier: previous.collect(),
        present: present.map(|service| service.revision.clone()).collect(),
        basis: stored.history().basis,
    })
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
        _ => destination::of(&stored, Extent::WithData)
            .is_none_or(|earlier| destination::rollbacks(&stored, &earlier, caller).is_empty()),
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
