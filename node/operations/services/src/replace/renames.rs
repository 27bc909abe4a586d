//! Finds the services that a deploy renames, and judges whether their successors work.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_api::DeployRequest;
use dunlin_base::views;
use dunlin_core::engine::Engine;
use dunlin_state::desired::Desired;
use dunlin_state::model::{Claim, Phase, PortSpec, ServiceKey, ServiceSpec, Trial, both_write};
use serde::{Deserialize, Serialize};

/// How long a crash loop must last: a program may just be waiting for its database.
const CRASHING: Duration = Duration::from_secs(8);

/// How long no node may be able to start a service. Images and keys take a moment to spread.
pub(super) const STUCK: Duration = Duration::from_secs(20);

/// A running service that gives its data or ports to others.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Rename {
    pub(super) old: ServiceKey,
    /// As it has published them.
    pub(super) ports: Vec<PortSpec>,
    pub(super) successors: Vec<ServiceKey>,
}

fn succeeds(new: &ServiceSpec, old: &ServiceSpec) -> bool {
    let has_data = new.volumes.iter().any(|a| {
        old.volumes.iter().any(|b| {
            both_write(a, b) || !a.kind().is_bind() && !a.read_only && a.source == b.source
        })
    });
    let published = |spec: &ServiceSpec| {
        Vec::from_iter(
            spec.ports
                .iter()
                .filter_map(|port| Some((port.protocol, port.published?))),
        )
    };
    new.job.is_none()
        && (has_data
            || published(new)
                .iter()
                .any(|port| published(old).contains(port)))
}

pub(super) fn find(desired: &Desired, request: &DeployRequest) -> Vec<Rename> {
    let running = |key: &ServiceKey| desired.services.get(key).filter(|known| known.running);
    let stopping = request.services.iter().filter(|one| one.stopped);
    let renames = stopping.filter_map(|one| {
        let old = &running(&one.service)?.spec;
        let new = request.services.iter().filter(|new| {
            !new.stopped && running(&new.service).is_none() && succeeds(&new.spec, old)
        });
        let successors = Vec::from_iter(new.map(|new| new.service.clone()));
        (!successors.is_empty()).then(|| Rename {
            old: one.service.clone(),
            ports: old.ports.clone(),
            successors,
        })
    });
    renames.collect()
}

/// How a successor is doing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Condition {
    Works,
    /// A later deploy has stopped it, and starts it again if its own successor fails.
    Replaced,
    /// A person has stopped or removed it.
    Gone,
    /// A replica runs, and has not proven itself yet.
    Running,
    Starting,
    /// No node has taken it while one is away. The old service could not run either.
    Unplaced,
    /// It counts as failed once this has lasted for so long.
    Failing(Duration, String),
}

/// Whether all `deployed` services are up to date, and how the successors are doing.
pub(super) fn look(
    engine: &Engine,
    deployed: &BTreeMap<ServiceKey, String>,
    successors: Vec<ServiceKey>,
) -> (bool, Vec<(Condition, ServiceKey)>) {
    let progress = views::progress(engine, |key| deployed.contains_key(key));
    let conditions = successors.into_iter().map(|key| (judge(engine, &key), key));
    // A replica that crashes right after its start takes the release back, and the earlier one may need the orphans.
    let is_settled = progress.iter().all(|one| one.settled && one.proven);
    (is_settled, conditions.collect())
}

/// Whether a service has left the mark that the deploy has given it, by an automatic rollback.
pub(super) fn has_gone_back(engine: &Engine, deployed: &BTreeMap<ServiceKey, String>) -> bool {
    deployed.iter().any(|(key, written)| {
        let known = engine.desired().services.get(key);
        known.is_some_and(|known| {
            known.rollout.is_undone_automatically() && dunlin_deploy::mark(&known.spec) != *written
        })
    })
}

pub(super) fn judge(engine: &Engine, key: &ServiceKey) -> Condition {
    let operations = engine
        .reachable()
        .flat_map(|register| &register.report.operations);
    // The first one is the operation that asks.
    let has_rival = operations
        .filter(|one| one.namespace.as_deref() == Some(key.namespace()))
        .count()
        > 1;
    let service = match engine.desired().services.get(key) {
        Some(service) if service.running => service,
        Some(_) if has_rival => return Condition::Replaced,
        _ => return Condition::Gone,
    };
    let (alive, away): (Vec<_>, Vec<_>) = engine
        .observed()
        .filter(|register| !register.report.left)
        .partition(|register| engine.health(register.node).holds_claims());
    let claims = alive.iter().flat_map(|register| &register.report.claims);
    let claims: Vec<&Claim> = claims
        .filter(|claim| claim.slot.service == *key && claim.revision == service.revision)
        .collect();
    let progress = views::progress(engine, |other| other == key).pop();
    let has_ended =
        |claim: &&Claim| claim.trial == Trial::Proven || claim.phase == Phase::Completed;
    if claims.iter().any(has_ended)
        || progress
            .as_ref()
            .is_some_and(|all| all.converged && all.proven)
    {
        return Condition::Works;
    }
    let why = |claim: &Claim| {
        claim
            .message
            .clone()
            .unwrap_or_else(|| "its program has ended".to_owned())
    };
    let has = |phase| claims.iter().find(|claim| claim.phase == phase);
    let waits = has(Phase::BackOff).map(|claim| why(claim));
    match (
        has(Phase::Failed),
        has(Phase::CrashLoop),
        progress.and_then(|all| all.stuck),
    ) {
        (Some(claim), ..) => Condition::Failing(Duration::ZERO, why(claim)),
        (_, Some(claim), _) => Condition::Failing(CRASHING, why(claim)),
        _ if has(Phase::Running).is_some() => Condition::Running,
        // Its image cannot be fetched, for example. The old service had its own.
        _ if waits.is_some() => Condition::Failing(STUCK, waits.unwrap_or_default()),
        _ if claims.is_empty() && !away.is_empty() => Condition::Unplaced,
        (.., Some(stuck)) => Condition::Failing(STUCK, stuck),
        (.., None) => Condition::Starting,
    }
}
