//! Shows the engine's state to the checks for [`crate::risks`].

use dunlin_state::desired::{Command, Desired, Fleet, HistoryEntry, RemovedService};
use dunlin_state::model::{HeldVolume, ServiceKey};

use super::Engine;
use crate::cluster::liveness::NodeHealth;
use crate::risks::Before;
use crate::risks::filters::Host;
use crate::services::instances;

impl Before for Engine {
    fn desired(&self) -> &Desired {
        self.desired()
    }

    fn data(&self) -> Vec<HeldVolume> {
        let active = self
            .volumes()
            .into_iter()
            .filter(|copy| copy.counts && copy.held.used);
        active.map(|copy| copy.held).collect()
    }

    fn history(&self, service: &ServiceKey) -> Vec<HistoryEntry> {
        self.history(service)
    }

    fn removed(&self) -> Vec<RemovedService> {
        self.removed().services
    }

    fn fleet(&self, state: &Desired) -> Fleet {
        instances::fleet_of(state, self.controller.view())
    }

    fn hosts(&self) -> Vec<Host> {
        let registers = self.observed();
        let members = registers.filter(|one| self.health(one.node) != NodeHealth::Left);
        members.filter_map(|one| Host::of(one)).collect()
    }

    fn may_still_run(&self, service: &ServiceKey) -> bool {
        let known = self.desired().services.get(service);
        let mut members = self
            .observed()
            .filter(|register| self.health(register.node) != NodeHealth::Left);
        known.is_some_and(|known| !known.running)
            && members.any(|register| {
                let mut claims = register.report.claims.iter();
                claims.any(|claim| claim.slot.service == *service && !claim.phase.has_ended())
            })
    }

    fn completed(&self, commands: Vec<Command>) -> Vec<Command> {
        self.with_proofs(commands)
    }
}
