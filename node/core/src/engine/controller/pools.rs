//! Ignores the claims that a node makes outside its pool: they hold no slot, and get no traffic.

use std::sync::Arc;

use dunlin_state::Now;
use dunlin_state::model::{Claim, NodeRegister};

use super::Controller;

impl Controller {
    pub(super) fn within_pool(&mut self, register: &Arc<NodeRegister>) -> Arc<NodeRegister> {
        let (node, mut register) = (register.node, Arc::clone(register));
        let counts = |claim: &Claim| {
            self.view
                .desired
                .trust
                .may_run(node, claim.slot.service.namespace())
        };
        self.overstepping.remove(&node);
        if node != self.view.me()
            && self.view.desired.trust.settings.is_tight()
            && !register.report.claims.iter().all(counts)
        {
            self.overstepping
                .retain(|other, _| self.view.cluster.has(*other));
            self.overstepping.insert(node, Arc::clone(&register));
            Arc::make_mut(&mut register).report.claims.retain(counts);
        }
        register
    }

    /// A claim may have arrived before the record that allows it.
    pub(super) fn pools_changed(&mut self, now: Now) {
        for known in Vec::from_iter(self.view.cluster.registers().cloned()) {
            let whole = Arc::clone(self.overstepping.get(&known.node).unwrap_or(&known));
            if self.within_pool(&whole).report.claims != known.report.claims {
                self.take_register(&whole, now);
            }
        }
        self.dispatcher.changed();
        self.auctioneer.retry_now(now.mono);
        self.review_all_own();
    }
}
