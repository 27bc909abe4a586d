//! Performs a decided deploy. Every front ends here: the command line, archives, the panel, restarts.

pub(crate) mod entrances;
mod renames;
mod steps;

use std::collections::BTreeSet;

use dunlin_api::{
    DeployReport, DeployRequest, DeployedService, ErrorBody, ErrorCode, VolumeInheritance,
};
use dunlin_base::handle::{Admission, Assumed, Unanswered, risks};
use dunlin_base::operations::{Entry, QUEUE_TIME, take_turn};
use dunlin_base::views::rollouts;
use dunlin_base::{Answer, Caller, Failure};
use dunlin_core::engine::Engine;
use dunlin_data::operations::backups;
use dunlin_state::desired::{Command, RemovedService, RolloutChange, is_same_version};
use dunlin_state::model::{RiskKind, ServiceKey, VolumeId, both_write};
use tokio::time::Instant;

pub(crate) use self::steps::Replacement;
use crate::projects::objects;
use crate::teardown::{Stage, away_notes, set_running};
use crate::{Services, changes};

/// A deploy whose services may take the place of others.
#[derive(Clone, Default)]
pub(crate) struct ReplaceRequest {
    /// The services to deploy. Many are written as several changes.
    pub(crate) deploy: DeployRequest,
    /// Services that must stop first, because others take over their data. They start again if the deploy fails.
    pub(crate) stops: Vec<ServiceKey>,
    /// Data to copy once those services have stopped.
    pub(crate) copies: Vec<VolumeInheritance>,
    /// Services to remove once the deployed ones are up to date, or after 20 s.
    pub(crate) orphans: Vec<ServiceKey>,
    /// All services that have left the file. They give up the routes and aliases that the deployed ones claim.
    pub(crate) former: Vec<ServiceKey>,
    /// Remove the orphans without waiting.
    pub(crate) at_once: bool,
    /// The longest wait for replicas to stop; by default their `stop_grace_period` and 20 s.
    pub(crate) timeout_ms: Option<u64>,
    /// Whether new volumes begin empty, even if Swarm has left volumes of their names.
    pub(crate) fresh: bool,
    /// For a rollback: the time of the deploy that it undoes.
    pub(crate) undoes: Option<u64>,
}

/// Writes `units`, the commands of the request's services and of their secrets and configs. Then removes its orphans.
pub(crate) async fn write(
    context: &Services,
    caller: &Caller,
    request: &ReplaceRequest,
    units: &[Vec<Command>],
) -> Answer<DeployReport> {
    let caller = &caller.accepting(&request.deploy.accept, request.deploy.share_data);
    let written = Box::pin(attempt(context, caller, request, units)).await;
    if matches!(&written, Err(Failure(body)) if !matches!(body.code, ErrorCode::Forbidden | ErrorCode::Conflict))
    {
        objects::check_basis(context, &request.deploy).await?;
    }
    let (mut report, rest) = written?;
    if let Some((work, entry)) = rest {
        report
            .notes
            .extend(Box::pin(work.finish(context, caller, entry)).await?);
    }
    Ok(report)
}

/// Returns the replacement as well, if steps follow the write.
async fn attempt(
    context: &Services,
    caller: &Caller,
    request: &ReplaceRequest,
    units: &[Vec<Command>],
) -> Answer<(DeployReport, Option<(Replacement, Entry)>)> {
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
    let Admission { caller, notes } = &context.engine.admit(caller, &commands, false).await?;
    let mut entry = take_turn(context, &keys, &request.stops).await?;
    wait_for_removed_writers(context, request).await?;

    let warnings = prepare_data(context, caller, request, &commands).await?;
    // The whole deploy has passed. In one of its parts, a port may end that a later part serves.
    let caller = &caller.accepting_kinds(&[RiskKind::ClosedRoute]).listening();
    let (changed, rest) = match Replacement::plan(context, caller, request, units).await? {
        Some(mut work) => (
            work.write(context, caller, &mut entry).await?,
            Some((work, entry)),
        ),
        None => (
            changes::write(context, caller, units, Assumed::by(&request.deploy)).await?,
            None,
        ),
    };
    context.operations.supersede(&running(request));
    let away = away_notes(context, &request.stops).await?;
    let hidden = hidden_routes(context, keys).await?;
    let copied =
        |VolumeInheritance { from, to, node }: &_| format!("copied {from} to {to} on {node}");
    let report = DeployReport {
        changed,
        services: after_deploy(context, caller, &request.deploy).await?,
        notes: request
            .copies
            .iter()
            .map(copied)
            .chain(notes.clone())
            .chain(warnings)
            .chain(caller.take_notes())
            .chain(away)
            .chain(hidden)
            .collect(),
    };
    Ok((report, rest))
}

async fn hidden_routes(context: &Services, deployed: Vec<ServiceKey>) -> Answer<Vec<String>> {
    let desired = context.engine.ask(|engine| engine.desired().clone());
    let desired = desired.await?;
    let namespaces: BTreeSet<&str> = deployed.iter().map(ServiceKey::namespace).collect();
    let services = desired.services.iter();
    let near = services.filter(|(key, _)| namespaces.contains(key.namespace()));
    let specs = near.map(|(key, known)| (key, &*known.spec));
    Ok(dunlin_deploy::hidden_routes(specs, &deployed))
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

/// Resumes failed rollouts of the deployed services, and returns the revisions that the deploy has given them.
async fn after_deploy(
    context: &Services,
    caller: &Caller,
    deploy: &DeployRequest,
) -> Result<Vec<DeployedService>, Failure> {
    let keys = deploy.services.iter().map(|one| one.service.clone());
    retry(context, caller, keys.collect()).await?;
    let desired = context.engine.ask(|engine| engine.desired().clone());
    let desired = desired.await?;
    let deployed = deploy.services.iter().filter_map(|one| {
        let known = desired.services.get(&one.service)?;
        // A version that fails at once may have gone back already, and the caller must not wait for the earlier one.
        let undone = known.rollout.previous.as_ref().filter(|failed| {
            known.rollout.is_undone_automatically()
                && is_same_version(&failed.spec, &one.spec)
                && !is_same_version(&known.spec, &one.spec)
        });
        let revision = undone.map_or(&known.revision, |failed| &failed.revision);
        Some(DeployedService {
            service: one.service.clone(),
            revision: revision.clone(),
        })
    });
    Ok(deployed.collect())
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
