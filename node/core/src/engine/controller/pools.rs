//! Ignores what a node claims outside its pool: such replicas hold no slot and get no traffic, and such data does not count.

use std::sync::Arc;

use dunlin_state::Now;
use dunlin_state::model::{Claim, NodeRegister, VolumeId};

use super::Controller;

impl Controller {
    /// The part of the register that counts; `None` if all of it does.
    pub(super) fn trimmed(&self, register: &NodeRegister) -> Option<NodeRegister> {
        let (node, said, trust) = (register.node, &register.report, &self.view.desired.trust);
        if node == self.view.me() || !trust.settings.is_tight() {
            return None;
        }
        let runs = |claim: &Claim| trust.may_run(node, claim.slot.service.namespace());
        // While a node's pool is unknown, its data counts: replicas must not begin with an empty volume.
        let keeps = |volume: &VolumeId| {
            trust.settings.pool(node).is_none() || trust.may_run(node, volume.namespace())
        };
        let mut data = said
            .volumes
            .iter()
            .map(|held| &held.volume)
            .chain(said.copies.iter().map(|copy| &copy.volume))
            .chain(said.kept.iter().map(|kept| &kept.volume));
        if said.claims.iter().all(runs) && data.all(keeps) {
            return None;
        }
        let mut part = register.clone();
        part.report.claims.retain(runs);
        part.report.volumes.retain(|held| keeps(&held.volume));
        part.report.copies.retain(|copy| keeps(&copy.volume));
        part.report.kept.retain(|kept| keeps(&kept.volume));
        Some(part)
    }

    pub(super) fn within_pool(&mut self, register: &Arc<NodeRegister>) -> Arc<NodeRegister> {
        self.overstepping.remove(&register.node);
        let Some(part) = self.trimmed(register) else {
            return Arc::clone(register);
        };
        self.overstepping
            .insert(register.node, Arc::clone(register));
        Arc::new(part)
    }

    /// Learns the volumes of a node that may be absent. Returns whether anything has changed.
    pub(super) fn volumes_within_pool(&mut self, register: &NodeRegister) -> bool {
        let part = self.trimmed(register);
        if part.is_some() && self.view.cluster.register(register.node).is_none() {
            self.overstepping
                .insert(register.node, Arc::new(register.clone()));
        }
        self.view
            .cluster
            .learn_volumes(part.as_ref().unwrap_or(register))
    }

    /// A claim may have arrived before the record that allows it.
    pub(super) fn pools_changed(&mut self, now: Now) {
        for known in Vec::from_iter(self.view.cluster.registers().cloned()) {
            let whole = Arc::clone(self.overstepping.get(&known.node).unwrap_or(&known));
            let part = self.within_pool(&whole);
            if !Arc::ptr_eq(&part, &known) && part.report != known.report {
                self.take_register(&whole, now);
            }
        }
        let absent = self
            .overstepping
            .extract_if(.., |node, _| self.view.cluster.register(*node).is_none());
        for (_, whole) in Vec::from_iter(absent) {
            if self.volumes_within_pool(&whole) {
                self.volumes_changed(now);
            }
        }
        self.dispatcher.changed();
        self.auctioneer.retry_now(now.mono);
        self.review_all_own();
    }
}
