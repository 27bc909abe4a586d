//! The own addresses of a replica: claimed before its start, confirmed by the runtime, given up after a conflict.

use dunlin_state::model::{OwnAddress, RunId};

use super::LocalReplica;
use crate::cluster::{ClusterView, addresses};
use crate::io::Running;
use crate::replicas::surroundings::Surroundings;

/// Honest nodes need one or two. A lying member must not be able to restart a replica for ever.
const MAX_RENUMBERINGS: u32 = 5;

impl LocalReplica {
    /// Claims the addresses before anything else is waited for, so that peers can resolve its name from now on.
    pub(super) fn claim_addresses(&mut self, around: &Surroundings<'_>) {
        // The facts are missing while the container engine is late.
        let Some(spec) = self
            .spec
            .as_ref()
            .filter(|_| around.view.host.facts.packets.is_some())
        else {
            return;
        };
        self.renumberings += u32::from(self.address_conflict(around.view).is_some());
        let claim = &mut self.claim;
        claim.addresses = addresses::choose(
            &claim.slot,
            spec,
            &claim.addresses,
            around.view,
            around.now.wall,
        );
    }

    /// Reports the addresses that the container really has.
    pub(super) fn confirm_addresses(&mut self, running: &Running, around: &mut Surroundings<'_>) {
        let Some(found) = &running.addresses else {
            return;
        };
        let claim = &mut self.claim;
        let found = found.iter().map(|(segment, ip)| {
            let known = claim
                .addresses
                .iter()
                .find(|known| known.ip == *ip && known.segment == *segment);
            let since = known.map_or(claim.since, |known| known.since);
            OwnAddress {
                segment: segment.clone(),
                ip: *ip,
                since,
            }
        });
        let found: Vec<OwnAddress> = found.collect();
        if found != claim.addresses {
            claim.addresses = found;
            around.save();
        }
    }

    /// Why it must start again with other addresses. A part of a run would repeat its work, so it goes on to its end.
    pub(super) fn address_conflict<'v>(&self, view: &'v ClusterView) -> Option<&'v str> {
        let mut lost = view.address_conflicts.get(&self.claim.slot)?.iter();
        let (_, why) = lost.find(|(address, _)| self.claim.addresses.contains(address))?;
        let yields = self.renumberings < MAX_RENUMBERINGS
            && RunId::of_service(&self.claim.slot.service).is_none();
        yields.then_some(why)
    }
}
