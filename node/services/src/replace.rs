//! Performs a decided deploy. Every front ends here: the command line, archives, the panel, restarts.

use std::collections::BTreeSet;
use std::time::Duration;

use dunlin_api::{
    DeployReport, DeployedService, Empty, ErrorBody, ErrorCode, ReplaceRequest, TeardownRequest,
    VolumeInheritance, VolumeTarget, op,
};
use dunlin_base::handle::{Admission, Assumed, Unanswered, risks};
use dunlin_base::views::{self, rollouts};
use dunlin_base::{Answer, Call, Caller, Failure};
use dunlin_core::engine::Engine;
use dunlin_data::operations::{backups, volumes};
use dunlin_deploy::not_replaced;
use dunlin_state::desired::{Command, RemovedService, RolloutChange};
use dunlin_state::model::{ServiceKey, VolumeId, both_write};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::pending::{Entry, POLL, QUEUE_TIME};
use crate::projects::objects;
use crate::teardown::{Stage, Teardown, away_notes, set_running, stages, still_runs};
use crate::{Services, changes, plan, snapshot};

/// How long orphans keep running while the deployed services are not yet up to date.
const REPLACED_WITHIN: Duration = Duration::from_secs(20);

/// How long a deploy whose copy has failed waits for the same deploy of another node.
const RIVAL: Duration = Duration::from_secs(5);

/// Services that stay stopped until the deploy has written their successors.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Pause {
    pub(crate) stops: Vec<ServiceKey>,
    /// Copies that this deploy makes. They would be outdated once the stopped services run again.
    copies: Vec<VolumeId>,
    /// The services that ran before.
    known: BTreeSet<ServiceKey>,
}

pub async fn replace(context: &Services, call: Call<op::Replace>) -> Answer<DeployReport> {
    let mut units = changes::units(&call.body.deploy, &call.caller)?;
    if let Some(files) = &call.body.files {
        let project = call.body.deploy.project.as_ref();
        units.push(objects::sent(context, &call.caller, project, files).await?);
    }
    let report = write(context, &call.caller, &call.body, &units).await?;
    remove_orphans(context, &call.caller, &call.body).await?;
    Ok(report)
}

/// Writes `units`, the commands of the request's services and of their secrets and configs.
pub(crate) async fn write(
    context: &Services,
    caller: &Caller,
    request: &ReplaceRequest,
    units: &[Vec<Command>],
) -> Answer<DeployReport> {
    let written = Box::pin(attempt(context, caller, request, units)).await;
    if matches!(&written, Err(Failure(body)) if !matches!(body.code, ErrorCode::Forbidden | ErrorCode::Conflict))
    {
        objects::check_basis(context, &request.deploy).await?;
    }
    written
}

async fn attempt(
    context: &Services,
    caller: &Caller,
    request: &ReplaceRequest,
    units: &[Vec<Command>],
) -> Answer<DeployReport> {
    let replaced = request
        .stops
        .iter()
        .chain(&request.orphans)
        .map(ServiceKey::namespace);
    let copied = request
        .copies
        .iter()
        .flat_map(|copy| [&copy.from, &copy.to])
        .map(VolumeId::namespace);
    let own = request
        .deploy
        .project
        .iter()
        .map(|project| &*project.namespace);
    for namespace in replaced.chain(copied).chain(own) {
        caller.may_write(namespace)?;
    }
    let all = request
        .deploy
        .services
        .iter()
        .map(|one| one.service.clone());
    let keys: Vec<ServiceKey> = all.collect();
    let commands = units.concat();
    let caller = &caller.accepting(&request.deploy.accept, request.deploy.share_data);
    let Admission { caller, notes } = &context.engine.admit(caller, &commands, false).await?;
    let entry = context.pending.take_turn(&keys, &request.stops).await?;
    wait_for_removed_writers(context, request).await?;

    let warnings = prepare_data(context, caller, request, &commands).await?;
    let changed = if request.stops.is_empty() && request.copies.is_empty() {
        changes::write(context, caller, units, Assumed::by(&request.deploy)).await?
    } else {
        // A deploy that would be refused must not stop a running service.
        plan::plan_of(context, caller, commands).await?;
        in_place_of_others(context, caller, request, units, entry).await?
    };
    context.pending.supersede(&running(request));
    let away = away_notes(context, &request.stops).await?;
    let copied =
        |VolumeInheritance { from, to, node }: &_| format!("copied {from} to {to} on {node}");
    Ok(DeployReport {
        changed,
        services: after_deploy(context, caller, keys).await?,
        notes: request
            .copies
            .iter()
            .map(copied)
            .chain(notes.clone())
            .chain(warnings)
            .chain(away)
            .collect(),
    })
}

/// Refuses the deploy before any of its steps, or takes its volumes over from engines. Returns notes for the user.
async fn prepare_data(
    context: &Services,
    caller: &Caller,
    request: &ReplaceRequest,
    commands: &[Command],
) -> Answer<Vec<String>> {
    // An outdated deploy is decided again, and may have other risks then.
    let assumed = Assumed::by(&request.deploy);
    if let Some(service) = context
        .engine
        .ask(move |engine| assumed.broken_by(engine.desired()))
        .await?
    {
        return Err(Unanswered::Outdated(service).into());
    }
    if let Some(bounds) = caller.bounds() {
        // Its risks could tell about the data of other namespaces.
        let asked = commands.to_vec();
        context
            .engine
            .ask(move |engine| bounds.check(engine.desired(), &asked))
            .await?
            .map_err(Unanswered::from)?;
    }
    let (found, adoptions) = match request.fresh {
        true => (
            changes::risks(context, caller, commands, &request.orphans).await?,
            Vec::new(),
        ),
        false => changes::assess(context, caller, commands.to_vec(), &request.orphans).await?,
    };
    let mut notes = risks::notes(&found)?;
    backups::check_deploy(&context.data, commands, &adoptions).await?;
    for one in adoptions {
        dunlin_data::adoption::perform(&context.data, caller, &one).await?;
        notes.push(one.to_string());
    }
    Ok(notes)
}

/// The deployed services that are to run.
pub(crate) fn running(request: &ReplaceRequest) -> Vec<ServiceKey> {
    let running = request.deploy.services.iter().filter(|one| !one.stopped);
    running.map(|one| one.service.clone()).collect()
}

async fn in_place_of_others(
    context: &Services,
    caller: &Caller,
    request: &ReplaceRequest,
    units: &[Vec<Command>],
    entry: Entry,
) -> Answer<bool> {
    let assumed = Assumed::by(&request.deploy);
    let known = move |engine: &Engine| match assumed.broken_by(engine.desired()) {
        Some(service) => Err(Unanswered::Outdated(service)),
        None => {
            let all = engine.desired().services.iter();
            Ok(all
                .filter(|(_, known)| known.running)
                .map(|(key, _)| key.clone())
                .collect())
        }
    };
    let mut pause = Pause {
        stops: request.stops.clone(),
        copies: Vec::new(),
        known: context.engine.ask(known).await??,
    };
    entry.save(caller, &pause).await?;
    let steps = async {
        let began = Instant::now();
        for stage in stages(context, &request.stops).await? {
            run(context, caller, &stage.services, false).await?;
            if let Some(writer) = stage.wait(context, began, request.timeout_ms).await? {
                return Err(still_runs(
                    &writer,
                    "its data is needed, so nothing was deployed",
                ));
            }
        }
        for VolumeInheritance { from, to, node } in &request.copies {
            pause.copies.push(to.clone());
            entry.save(caller, &pause).await?;
            let copied = volumes::copy(&context.data, caller, (from, to), node).await;
            // If the copy failed, a volume of that name is not this deploy's to remove.
            if let Err(failure) = copied {
                pause.copies.pop();
                return Err(overtaken(context, request).await.unwrap_or(failure));
            }
        }
        let stops = request.stops.clone();
        let started = move |engine: &Engine| {
            stops.into_iter().find(|key| {
                engine
                    .desired()
                    .services
                    .get(key)
                    .is_some_and(|service| service.running)
            })
        };
        if let Some(service) = context.engine.ask(started).await? {
            return Err(Unanswered::Outdated(service).into());
        }
        // Stopping a service does not change its revision, so the precondition still holds.
        changes::write(context, caller, units, Assumed::by(&request.deploy)).await
    };
    let written = steps.await;
    match &written {
        Ok(_) => entry.close().await,
        Err(_) => pause.undo(context, caller, entry).await?,
    }
    written
}

impl Pause {
    /// Starts the services again, unless another deploy has given their data away.
    pub(crate) async fn undo(
        &self,
        context: &Services,
        caller: &Caller,
        entry: Entry,
    ) -> Answer<()> {
        for volume in &self.copies {
            let call = Call::new(
                caller.clone(),
                volume.clone(),
                VolumeTarget::default(),
                Empty {},
            )?;
            if let Err(Failure(error)) = volumes::remove(&context.data, call).await
                && error.code != ErrorCode::NoSuchItem
            {
                tracing::warn!(%volume, %error, "the copy of an undone deploy stays");
            }
        }
        let now = snapshot::take(context, caller, None).await?;
        let started = run(
            context,
            caller,
            &not_replaced(&self.stops, &self.known, &now),
            true,
        )
        .await;
        // The next daemon tries again if this one is stopping.
        if !matches!(&started, Err(Failure(body)) if body.code == ErrorCode::Unavailable) {
            entry.close().await;
        }
        started
    }
}

pub(crate) async fn run(
    context: &Services,
    caller: &Caller,
    services: &[ServiceKey],
    running: bool,
) -> Answer<()> {
    let units = services
        .iter()
        .map(|service| set_running(service.clone(), running));
    let units: Vec<_> = units.collect();
    changes::write(context, caller, &units, Assumed::default())
        .await
        .map(drop)
}

/// Removes the orphans once the deployed services are up to date, or after a timeout. Until then those services may
/// still depend on the orphans; afterwards they may need the orphans' capacity.
pub(crate) async fn remove_orphans(
    context: &Services,
    caller: &Caller,
    request: &ReplaceRequest,
) -> Answer<()> {
    let mut services = request.orphans.clone();
    // An earlier deploy of the same file may have removed them meanwhile.
    let present = move |engine: &Engine| {
        services.retain(|key| engine.desired().services.contains_key(key));
        services
    };
    let services = context.engine.ask(present).await?;
    if services.is_empty() {
        return Ok(());
    }
    let removal = TeardownRequest {
        services,
        remove: true,
        at_once: request.at_once,
        timeout_ms: request.timeout_ms,
        ..TeardownRequest::default()
    };
    let (work, entry) = Teardown::begin(context, caller, removal).await?;
    let began = Instant::now();
    while !request.at_once && began.elapsed() < REPLACED_WITHIN {
        let wanted = running(request);
        let is_reached = move |engine: &Engine| {
            views::progress(engine, |key| wanted.contains(key))
                .iter()
                .all(|service| service.settled)
        };
        if context.engine.ask(is_reached).await? {
            break;
        }
        sleep(POLL).await;
    }
    work.run(context, caller, entry).await.map(drop)
}

/// Resumes failed rollouts of these services, and returns their revisions.
async fn after_deploy(
    context: &Services,
    caller: &Caller,
    keys: Vec<ServiceKey>,
) -> Result<Vec<DeployedService>, Failure> {
    retry(context, caller, keys.clone()).await?;
    let revisions = move |engine: &Engine| {
        let known = &engine.desired().services;
        let keys = keys.into_iter();
        let deployed = keys.filter_map(|service| {
            let revision = known.get(&service)?.revision.clone();
            Some(DeployedService { service, revision })
        });
        deployed.collect()
    };
    Ok(context.engine.ask(revisions).await?)
}

/// Resumes failed rollouts when the same specification is deployed again. The cause of the failure may have been
/// outside the specification.
async fn retry(
    context: &Services,
    caller: &Caller,
    mut services: Vec<ServiceKey>,
) -> Result<(), Failure> {
    let failed = move |engine: &Engine| {
        let known = &engine.desired().services;
        services.retain(|key| known.get(key).is_some_and(rollouts::has_failed));
        services
    };
    let failed = context.engine.ask(failed).await?.into_iter();
    let resume = failed.map(|service| Command::Rollout {
        service,
        revision: None,
        change: RolloutChange::Resume,
    });
    let resume: Vec<Command> = resume.collect();
    if !resume.is_empty() {
        context.engine.propose(caller, resume).await?;
    }
    Ok(())
}

/// Another node may be making the same copies. Gives its deploy time to arrive, so that this one does not undo it.
async fn overtaken(context: &Services, request: &ReplaceRequest) -> Option<Failure> {
    let began = Instant::now();
    while began.elapsed() < RIVAL {
        let assumed = Assumed::by(&request.deploy);
        let changed = context
            .engine
            .ask(move |engine| assumed.broken_by(engine.desired()));
        if let Some(service) = changed.await.ok()? {
            return Some(Unanswered::Outdated(service).into());
        }
        sleep(POLL).await;
    }
    None
}

/// A removed service may still be writing to a volume that a service of another name is about to use.
async fn wait_for_removed_writers(context: &Services, request: &ReplaceRequest) -> Answer<()> {
    let wanted = request
        .deploy
        .services
        .iter()
        .filter(|one| !one.spec.volumes.is_empty());
    let wanted: Vec<_> = wanted
        .map(|one| (one.service.clone(), one.spec.volumes.clone()))
        .collect();
    let writers = move |engine: &Engine| {
        let known = &engine.desired().services;
        let claims = engine
            .observed()
            .flat_map(|register| &register.report.claims);
        let ending: BTreeSet<_> = claims
            .map(|claim| &claim.slot.service)
            .filter(|key| !known.contains_key(*key) && wanted.iter().all(|(own, _)| own != *key))
            .collect();
        // Reading the removed specifications takes time.
        if wanted.is_empty() || ending.is_empty() {
            return Vec::new();
        }
        let shares = |old: &RemovedService| {
            let new = wanted.iter().filter(|(key, _)| {
                key.namespace() == old.service.namespace() && !known.contains_key(key)
            });
            new.flat_map(|(_, mounts)| mounts).any(|mount| {
                old.spec
                    .volumes
                    .iter()
                    .any(|other| both_write(mount, other))
            })
        };
        let removed = engine.removed().services.into_iter();
        removed
            .filter(|old| ending.contains(&old.service) && shares(old))
            .map(|old| old.service)
            .collect()
    };
    let stage = Stage {
        services: context.engine.ask(writers).await?,
        limit: QUEUE_TIME,
    };
    if !stage.services.is_empty()
        && let Some(writer) = stage.wait(context, Instant::now(), None).await?
    {
        let text = format!(
            "the removed service '{writer}' still writes to a volume of this deploy; no service was changed"
        );
        return Err(Failure(
            ErrorBody::new(ErrorCode::Busy, text)
                .with_hint("try again when `dunlin ps` no longer shows it"),
        ));
    }
    Ok(())
}
