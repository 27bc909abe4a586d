//! Finds the hosts that went silent while they tried an update. The update may have cut them off, and
//! would then cut off the next host too.

use dunlin_state::model::{FailureAction, Mode, NodeId, Slot};

use super::{Rollout, is_proven};
use crate::cluster::liveness::NodeHealth;

impl Rollout<'_> {
    /// Empty while the failure ratio allows that many. Each resume allows one more batch.
    pub(crate) fn stranded(&self) -> Vec<NodeId> {
        let (rollout, policy) = (&self.service.rollout, self.policy());
        let is_on_trial = rollout.previous.is_some() && !rollout.done && !rollout.is_rollback;
        if !is_on_trial || policy.failure_action == FailureAction::Continue {
            return Vec::new();
        }
        let mut claims = match self.cluster.watch(self.key) {
            Some(watch) => Vec::from_iter(
                watch
                    .unproven()
                    .flat_map(|slot| self.cluster.claims_of(self.key, slot)),
            ),
            None => self.cluster.all_claims(self.key),
        };
        claims.retain(|(node, claim)| {
            claim.revision == self.service.revision
                && !is_proven(claim)
                && self.cluster.health(*node) == NodeHealth::Gone
                && self
                    .cluster
                    .register(*node)
                    .is_some_and(|of| !of.report.stopping)
        });
        if claims.is_empty() {
            return Vec::new();
        }
        claims.sort_unstable_by_key(|(node, _)| *node);
        claims.dedup_by_key(|(node, _)| *node);
        let by_ratio = (self.size() + claims.len())
            .saturating_mul(policy.max_failure_permille as usize)
            / 1_000;
        // A replicated service survives the ordinary failure of a host, so only a second batch shows that the update is at fault.
        let is_global = self.service.spec.mode == Mode::Global;
        let batches = rollout.round.saturating_add(u32::from(!is_global));
        let by_users = batches.saturating_mul(policy.parallelism.max(1)) as usize;
        // With no replica left, nothing could prove the update.
        let has_lost_all = || {
            is_global
                && !claims.is_empty()
                && !self
                    .cluster
                    .all_claims(self.key)
                    .iter()
                    .any(|(node, _)| self.cluster.health(*node).holds_claims())
        };
        match claims.len() > by_ratio.saturating_add(by_users) || has_lost_all() {
            true => claims.into_iter().map(|(node, _)| node).collect(),
            false => Vec::new(),
        }
    }

    /// Slots whose hosts have gone back by themselves. They serve, so they hold up no other slot.
    pub(super) fn reverted(&self) -> usize {
        let slots = self
            .cluster
            .watch(self.key)
            .into_iter()
            .flat_map(|watch| watch.unproven());
        let claims = slots.flat_map(|slot| self.claims(slot));
        claims
            .filter(|(_, claim)| {
                self.has_failed_to_change(claim)
                    && claim.failed_update.iter().any(|failed| failed.is_undone())
            })
            .count()
    }

    /// `None` also if this node may be the one that is cut off. It then holds its own slot back, and writes nothing.
    pub(super) fn describe_stranded(&self) -> Option<String> {
        let (stranded, cluster) = (self.stranded(), self.cluster);
        let names = stranded
            .iter()
            .filter_map(|node| Some(cluster.register(*node)?.report.name.as_str()));
        let names = Vec::from_iter(names.take(3)).join(", ");
        let alive = cluster.alive().len();
        // An update cannot have cut off a node that does not run the service.
        let is_bystander = self.claims(Slot::Node(cluster.me())).next().is_none();
        let is_witness = self.is_connected
            || 2 * alive >= cluster.known()
            || is_bystander && 2 * (alive + stranded.len()) > cluster.known();
        (is_witness && !names.is_empty())
            .then(|| format!("{names} stopped answering while trying the update"))
    }
}
