//! Gangs: runs whose replicas start together and restart together.
//!
//! Members hold their claims without starting. When every slot has one, the record of the run names that set by a hash,
//! and each member that sees the same set starts. If the set changes or a member fails, the record counts a restart,
//! which voids all claims, and the gang waits in its queue again.

use std::collections::BTreeMap;

use dunlin_state::desired::{Gang, Service};
use dunlin_state::model::{Claim, Job, NodeId, Phase, RunId, ServiceKey, Slot, SlotId};

use crate::cluster::Cluster;
use crate::hashing::{mix, node_hash, text_hash};

pub(crate) const MAX_BACKOFF_MS: u64 = 300_000;

/// The claims of a gang's present attempt, by slot.
pub(crate) struct Members<'a> {
    claims: Vec<(NodeId, &'a Claim)>,
    size: u32,
}

pub(super) enum Step {
    Wait,
    Record(Gang),
    Succeed,
    Fail(String),
}

impl<'a> Members<'a> {
    pub(crate) fn of(run: &'a ServiceKey, size: u32, gang: &Gang, cluster: &'a Cluster) -> Self {
        let mut claims = cluster.all_claims(run);
        claims.retain(|(node, claim)| {
            let counts = claim.phase == Phase::Completed || cluster.health(*node).holds_claims();
            counts && !claim.leaving && claim.gang == Some(gang.restarts)
        });
        claims.sort_by_key(|(_, claim)| claim.slot.slot);
        Self { claims, size }
    }

    /// `None` unless every slot has exactly one claim.
    pub(crate) fn hash(&self) -> Option<u32> {
        let slots = self.claims.iter().map(|(_, claim)| claim.slot.slot);
        let hash = || {
            self.claims.iter().fold(0, |hash, (node, claim)| {
                mix(mix(hash, node_hash(*node)), claim.epoch)
            })
        };
        slots
            .eq((0..self.size).map(Slot::Replica))
            .then(|| hash() as u32)
    }

    pub(super) fn claims(&self) -> Vec<&'a Claim> {
        self.claims.iter().map(|(_, claim)| *claim).collect()
    }

    pub(super) fn step(&self, gang: &Gang, job: &Job, wall: u64) -> Step {
        let restart = |reason, failures, not_before| {
            Step::Record(Gang {
                restarts: gang.restarts.saturating_add(1),
                members: None,
                failures,
                not_before,
                reason: Some(reason),
            })
        };
        let members = self.hash();
        if gang.members.is_some() && gang.members != members {
            return restart("a member has lost its node".to_owned(), gang.failures, 0);
        }
        // The first failure is the cause of the others.
        let failed = self
            .claims()
            .into_iter()
            .filter(|claim| claim.phase == Phase::Failed);
        if let Some(claim) = failed.min_by_key(|claim| claim.last_exit.as_ref().map(|exit| exit.at))
        {
            let reason = format!(
                "slot {} {:.150}",
                claim.slot.slot,
                claim.message.as_deref().unwrap_or("failed")
            );
            if gang.failures >= job.retries {
                return Step::Fail(reason);
            }
            let backoff = job
                .backoff_ms
                .saturating_mul(1 << gang.failures.min(32))
                .min(MAX_BACKOFF_MS);
            return restart(reason, gang.failures + 1, wall.saturating_add(backoff));
        }
        match (gang.members, members) {
            (None, Some(_)) => Step::Record(Gang {
                members,
                ..gang.clone()
            }),
            (Some(_), _)
                if self
                    .claims
                    .iter()
                    .all(|(_, claim)| claim.phase == Phase::Completed) =>
            {
                Step::Succeed
            }
            _ => Step::Wait,
        }
    }
}

/// A member's host name. The name of the run could make it too long, and its digits confuse launchers such as Open MPI,
/// which compress lists of numbered hosts.
pub(super) fn host_name(job: &ServiceKey, run: &RunId, rank: &str) -> String {
    let hash = text_hash(&format!("{job} {run}")).to_le_bytes();
    let letters: String = hash[..7]
        .iter()
        .map(|byte| char::from(b'a' + byte % 26))
        .collect();
    format!("{:.30}-{letters}-{rank}", job.name())
}

/// What a member learns of its gang. Members without a network of their own are at the address of their node.
pub(crate) fn variables(
    slot: &SlotId,
    service: &Service,
    cluster: &Cluster,
) -> BTreeMap<String, String> {
    let Some((run, gang)) = service.jobs.run.as_ref().zip(service.gang()) else {
        return BTreeMap::new();
    };
    let members = Members::of(&slot.service, service.replicas, gang, cluster);
    let hosts = members.claims.iter().map(|(node, claim)| {
        match cluster
            .register(*node)
            .and_then(|register| register.report.address)
        {
            Some(address) if service.spec.hostname.is_none() => address.ip().to_string(),
            _ => host_name(&run.job, &run.id, &claim.slot.slot.to_string()),
        }
    });
    let hosts: Vec<String> = hosts.collect();
    [
        ("DUNLIN_RANK", slot.slot.to_string()),
        (
            "DUNLIN_GANG_LEADER",
            hosts.first().cloned().unwrap_or_default(),
        ),
        ("DUNLIN_GANG_HOSTS", hosts.join(",")),
        ("DUNLIN_GANG_RESTARTS", gang.restarts.to_string()),
    ]
    .map(|(name, value)| (name.to_owned(), value))
    .into()
}
