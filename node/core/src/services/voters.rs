//! Writes the voter that the holder of a strict singleton has nominated. The holder may lack the right to do so.

use std::collections::BTreeSet;

use dunlin_state::Now;
use dunlin_state::desired::{Command, Desired};
use dunlin_state::model::ServiceKey;

use super::turns::{PROPOSE_AGAIN_MS, Turns};
use crate::cluster::liveness::NodeHealth;
use crate::cluster::{ClusterView, voters};
use crate::commitments::lease::VOTE_MS;
use crate::io::{Outbox, Request};

#[derive(Debug, Default)]
pub(crate) struct Replacements {
    open: BTreeSet<ServiceKey>,
    turns: Turns,
    has_changed: bool,
}

impl Replacements {
    pub(crate) fn poll_timeout(&self) -> Option<u64> {
        self.turns.poll_timeout()
    }

    pub(crate) fn changed(&mut self) {
        self.has_changed = true;
    }

    pub(super) fn review(
        &mut self,
        written: &Desired,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) {
        let is_due = !self.turns.take_due(now).is_empty();
        if !std::mem::take(&mut self.has_changed) && !is_due {
            return;
        }
        let (cluster, before) = (&view.cluster, std::mem::take(&mut self.open));
        let is_alive = |node| cluster.health(node) == NodeHealth::Alive;
        let alive = cluster
            .registers()
            .filter(|register| is_alive(register.node));
        for (key, (old, new)) in alive.flat_map(|register| &register.report.nominees) {
            let Some(service) = written.services.get(key) else {
                continue;
            };
            let policy = &service.spec.policy;
            let seat = policy.voters.iter().position(|voter| voter == old);
            let Some(seat) = seat.filter(|_| policy.chooses_voters && !policy.voters.contains(new))
            else {
                continue;
            };
            self.open.insert(key.clone());
            // By then the votes of the old voter have expired, for all slots.
            let has_come = self
                .turns
                .has_come(key, VOTE_MS, PROPOSE_AGAIN_MS, cluster, now);
            if has_come && voters::is_gone(*old, cluster, written) && is_alive(*new) {
                let mut spec = Box::new(service.spec.as_ref().clone());
                spec.policy.voters[seat] = *new;
                out.push(Request::Propose(Command::Deploy {
                    service: key.clone(),
                    spec,
                    replicas: None,
                }));
            }
        }
        for key in before.difference(&self.open) {
            self.turns.end(key);
        }
    }
}
