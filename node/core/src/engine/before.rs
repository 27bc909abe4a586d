//! Shows the engine's state to the checks for [`crate::risks`].

use dunlin_state::desired::{Command, Desired, HistoryEntry, RemovedService};
use dunlin_state::model::{HeldVolume, ServiceKey};

use super::Engine;
use crate::risks::Before;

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

    fn completed(&self, commands: Vec<Command>) -> Vec<Command> {
        self.with_proofs(commands)
    }
}
