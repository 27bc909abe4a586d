//! Writes the commands of a deploy or a teardown, as one change unless it is too large.

use dunlin_api::{DeployRequest, DeployService, ErrorCode};
use dunlin_base::handle::Assumed;
use dunlin_base::{Answer, Caller, Context, Failure};
use dunlin_core::data::adoption::Adoption;
use dunlin_core::risks::Assessment;
use dunlin_data::adoption;
use dunlin_state::desired::{Command, RolloutChange};
use dunlin_state::model::Canary;
use dunlin_state::model::ServiceKey;

/// Maximum services, secrets and configs in one change. This many fit unless they are very large.
pub(crate) const MAX_PART: usize = 100;

/// Each unit has the commands for one object, which stay together.
pub(crate) async fn write(
    context: &Context,
    caller: &Caller,
    units: &[Vec<Command>],
    assumed: Assumed,
) -> Answer<bool> {
    // A stack: the last element is proposed next.
    let mut left: Vec<&[Vec<Command>]> = units.chunks(MAX_PART).rev().collect();
    let (mut changed, mut done) = (false, 0);
    while let Some(part) = left.pop() {
        // Once the first part is written, the rest must follow, unless that would overwrite another deploy's objects.
        let basis = match done {
            0 => assumed.clone(),
            _ => Assumed {
                project: assumed
                    .project
                    .clone()
                    .filter(|project| project.basis.is_some()),
                ..Assumed::default()
            },
        };
        let proposed = context.engine.propose_on(caller, part.concat(), basis);
        match proposed.await.map_err(Failure::from) {
            Ok(now) => {
                changed |= now;
                done += part.len();
            }
            Err(Failure(body)) if body.code == ErrorCode::TooLarge && part.len() > 1 => {
                let (first, second) = part.split_at(part.len() / 2);
                left.extend([second, first]);
            }
            Err(Failure(mut body)) => {
                if done > 0 {
                    let all = units.len();
                    body.message +=
                        &format!("; {done} of {all} objects are changed, the others not");
                }
                return Err(Failure(body));
            }
        }
    }
    Ok(changed)
}

/// The risks of a whole deploy, which may be written in parts, and the volumes that it takes over from engines.
pub(crate) async fn assess(
    context: &Context,
    caller: &Caller,
    commands: Vec<Command>,
    orphans: &[ServiceKey],
) -> Answer<(Assessment, Vec<Adoption>)> {
    let mut found = risks(context, caller, &commands, orphans).await?;
    let adoptions = adoption::plan(context, caller, commands, &mut found).await?;
    Ok((found, adoptions))
}

pub(crate) async fn risks(
    context: &Context,
    caller: &Caller,
    commands: &[Command],
    orphans: &[ServiceKey],
) -> Answer<Assessment> {
    let desired = context
        .engine
        .ask(|engine| engine.desired().clone())
        .await?;
    let removals = orphans
        .iter()
        .filter(|key| desired.services.contains_key(key))
        .map(|key| Command::Remove {
            service: key.clone(),
        });
    let whole = commands.iter().cloned().chain(removals).collect();
    Ok(context.engine.assess(&caller.consent, whole).await?)
}

/// Commands of a deploy of one service.
fn commands_of(s: DeployService) -> impl Iterator<Item = Command> {
    let canary = s.canary.map(|canary| Command::Rollout {
        service: s.service.clone(),
        revision: None,
        change: match canary {
            Canary::Slots(slots) => RolloutChange::Canary(slots),
            Canary::Nodes(group) => RolloutChange::Group(group),
        },
    });
    // A deploy starts a stopped service, unless the file says otherwise.
    let run = Command::SetRunning {
        service: s.service.clone(),
        running: !s.stopped,
    };
    let runs_on = s.runs_on.then(|| Command::RunsOn {
        service: s.service.clone(),
    });
    let deploy = Command::Deploy {
        service: s.service,
        spec: Box::new(s.spec),
        replicas: s.replicas,
    };
    let all = [runs_on, Some(deploy), canary, Some(run)];
    all.into_iter().flatten()
}

/// The commands for each service of a deploy; fails if the caller lacks the rights.
pub(crate) fn units(request: &DeployRequest, caller: &Caller) -> Answer<Vec<Vec<Command>>> {
    let unit = |one: &DeployService| {
        caller.may_write(one.service.namespace())?;
        Ok(commands_of(one.clone()).collect())
    };
    request.services.iter().map(unit).collect()
}

/// Commands of a deploy as one change; fails if the caller lacks the rights.
pub(crate) fn commands(request: &DeployRequest, caller: &Caller) -> Answer<Vec<Command>> {
    check_count("a deploy", request.services.len())?;
    Ok(units(request, caller)?.concat())
}

pub(crate) fn check_count(what: &str, count: usize) -> Result<(), Failure> {
    match (1..=MAX_SERVICES).contains(&count) {
        true => Ok(()),
        false => Err(Failure::new(
            ErrorCode::BadRequest,
            format!("{what} names 1 to {MAX_SERVICES} services, not {count}"),
        )),
    }
}

/// Maximum services in one request. A request is one change of the desired state.
const MAX_SERVICES: usize = 500;
