//! Moves the HTTP routes and aliases of orphans to the deployed services that claim them.

use dunlin_api::DeployRequest;
use dunlin_base::handle::Assumed;
use dunlin_core::engine::Engine;
use dunlin_deploy::{offer_entrances, release_entrances, taken_entrances};
use dunlin_state::desired::{Command, Desired};
use dunlin_state::model::{ServiceKey, ServiceSpec};
use serde::{Deserialize, Serialize};

use super::renames::{self, Condition};

/// An orphan that has routes or aliases of a deployed service.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Succession {
    pub(super) old: ServiceKey,
    pub(super) new: ServiceKey,
}

pub(crate) fn find(
    desired: &Desired,
    request: &DeployRequest,
    orphans: &[ServiceKey],
) -> Vec<Succession> {
    let mut all = Vec::new();
    for old in orphans {
        let Some(known) = desired.services.get(old) else {
            continue;
        };
        let deployed = request.services.iter().filter(|one| !one.stopped);
        let successors = deployed.filter(|one| !taken_entrances(&known.spec, &one.spec).is_empty());
        all.extend(successors.map(|one| Succession {
            old: old.clone(),
            new: one.service.clone(),
        }));
    }
    all
}

/// The commands that mark the orphans' routes as outgoing. They follow those of `request`, which may take ports from
/// the same orphans.
pub(super) fn offers(
    all: &[Succession],
    desired: &Desired,
    request: &DeployRequest,
) -> Vec<Vec<Command>> {
    let spec_of = |key: &ServiceKey| {
        let deployed = request.services.iter().find(|one| one.service == *key);
        let known = desired.services.get(key).map(|known| &*known.spec);
        deployed.map(|one| &one.spec).or(known)
    };
    edits(all, spec_of, offer_entrances)
}

/// How the successors are doing.
#[derive(Default)]
pub(super) struct Judged {
    /// The commands that take routes and aliases from orphans for good, since their successors work.
    pub(super) releases: Vec<Vec<Command>>,
    /// Keeps those commands from bringing back an orphan that is removed meanwhile.
    pub(super) assumed: Assumed,
    pub(super) waiting: Vec<Succession>,
    /// Whether a person has stopped or removed a successor before it worked.
    pub(super) has_lost_successor: bool,
}

pub(super) fn judge(engine: &Engine, all: Vec<Succession>) -> Judged {
    let mut judged = Judged::default();
    let mut working = Vec::new();
    for one in all {
        match renames::judge(engine, &one.new) {
            Condition::Works => working.push(one),
            Condition::Gone => judged.has_lost_successor = true,
            Condition::Replaced
            | Condition::Running
            | Condition::Starting
            | Condition::Unplaced
            | Condition::Failing(..) => judged.waiting.push(one),
        }
    }
    let services = &engine.desired().services;
    let spec_of = |key: &ServiceKey| services.get(key).map(|known| &*known.spec);
    judged.releases = edits(&working, spec_of, release_entrances);
    for Succession { old, .. } in working {
        let revision = services.get(&old).map(|known| known.revision.clone());
        judged.assumed.revisions.insert(old, revision);
    }
    judged
}

/// One command for each orphan that `edit` changes. Neither routes nor aliases are part of a revision, so its replicas
/// run on.
fn edits<'a>(
    all: &[Succession],
    spec_of: impl Fn(&ServiceKey) -> Option<&'a ServiceSpec>,
    edit: fn(&mut ServiceSpec, &ServiceSpec),
) -> Vec<Vec<Command>> {
    let of_orphan = |successions: &[Succession]| {
        let service = successions.first()?.old.clone();
        let before = spec_of(&service)?;
        let mut spec = Box::new(before.clone());
        for successor in successions.iter().filter_map(|one| spec_of(&one.new)) {
            edit(&mut spec, successor);
        }
        (*spec != *before).then(|| {
            vec![Command::Deploy {
                service,
                spec,
                replicas: None,
            }]
        })
    };
    let by_orphan = all.chunk_by(|one, other| one.old == other.old);
    by_orphan.filter_map(of_orphan).collect()
}
