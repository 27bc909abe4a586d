//! Finds members of earlier releases.

use dunlin_state::model::Feature;

use super::ClusterView;
use super::liveness::NodeHealth;

impl ClusterView {
    /// The name of a member whose release lacks the feature. One that is down counts, since it may return.
    pub(crate) fn node_without(&self, feature: Feature) -> Option<String> {
        let (cluster, removed) = (&self.cluster, &self.desired.trust.revoked);
        let lacking = cluster.registers().find(|known| {
            !known.report.supports(feature)
                && cluster.health(known.node) != NodeHealth::Left
                && !removed.keys().any(|key| key.0 == *known.node.as_bytes())
        });
        let away = || {
            self.remembered()
                .find(|(_, entry)| !entry.host.supports(feature))
                .map(|(node, _)| node)
        };
        Some(self.name(lacking.map(|known| known.node).or_else(away)?))
    }
}
