//! The tasks of removed services. As on Swarm, they are listed until they have ended: `docker stack rm --detach=false`
//! and many scripts wait for that.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dunlin_api::NodeState;
use dunlin_state::desired::{RemovedService, Service};
use dunlin_state::model::{Claim, RunId, ServiceKey};

use crate::cluster::{Cluster, Listed, Member};
use crate::filters::Filters;
use crate::services::has_labels;
use crate::tasks::{Task, attempts};

impl Cluster {
    /// A node that is down may only be cut off, so its claims count too.
    fn ending_claims(&self) -> impl Iterator<Item = (ServiceKey, &Member, &Claim)> {
        let members = self
            .members
            .values()
            .filter(|member| member.state != NodeState::Left);
        members.flat_map(move |member| {
            member
                .register
                .report
                .claims
                .iter()
                .filter_map(move |claim| {
                    let key = &claim.slot.service;
                    let owner = RunId::of_service(key).map_or_else(|| key.clone(), |(job, _)| job);
                    let is_ending =
                        !claim.phase.has_ended() && !self.desired.services.contains_key(&owner);
                    (is_ending && self.sees(owner.namespace())).then_some((owner, member, claim))
                })
        })
    }

    /// Whether [`Self::removed_owners`] can find any. Reading the removed services takes time.
    pub fn has_ending_tasks(&self, filters: &Filters) -> bool {
        filters.get("service").is_empty()
            && filters.is("runtime", "container")
            && self.ending_claims().next().is_some()
    }

    pub fn removed_owners(&self, removed: Vec<RemovedService>, filters: &Filters) -> Vec<Listed> {
        let owners = BTreeSet::from_iter(self.ending_claims().map(|(owner, ..)| owner));
        let listed = removed
            .into_iter()
            .filter(|old| owners.contains(&old.service))
            .map(|old| {
                let service = Service {
                    spec: old.spec,
                    revision: String::new(),
                    replicas: old.replicas,
                    running: false,
                    rollout: Arc::default(),
                    jobs: Arc::default(),
                };
                Listed::new(&old.service, service)
            });
        listed
            .filter(|listed| has_labels(listed, filters))
            .collect()
    }

    /// Leaves out attempts that have ended. Docker's client counts one again in each answer, and then stops waiting too
    /// early or never.
    pub(crate) fn ending_tasks<'a>(
        &'a self,
        removed: &'a [Listed],
    ) -> impl Iterator<Item = Task<'a>> {
        let owners = BTreeMap::from_iter(removed.iter().map(|listed| (&listed.key, listed)));
        self.ending_claims()
            .filter_map(move |(owner, member, claim)| {
                attempts(owners.get(&owner)?, member, claim)
                    .into_iter()
                    .next()
            })
    }
}
