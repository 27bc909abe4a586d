//! Notices when moves and failovers have left nearly all work on one host.

use dunlin_state::model::{Availability, Claim, Mode};

use crate::cluster::ClusterView;

/// Fewer replicas are not worth spreading.
const LEAST_REPLICAS: usize = 8;

/// The share of all replicas, in percent, from which one host counts as having nearly all.
const MOST_PERCENT: usize = 80;

pub(super) fn remark(view: &ClusterView) -> Option<String> {
    // A replica with constraints may be where its user wants it.
    let may_move = |claim: &&Claim| {
        let service = view.desired.services.get(&claim.slot.service);
        claim.ready
            && service.is_some_and(|service| {
                service.spec.mode == Mode::Replicated
                    && service.spec.placement.constraints.is_empty()
            })
    };
    let is_active = |node: &_| {
        view.desired
            .nodes
            .get(node)
            .is_none_or(|intent| intent.availability == Availability::Active)
    };
    let hosts = view
        .cluster
        .alive()
        .filter(is_active)
        .filter_map(|node| view.cluster.register(node));
    let hosts = hosts.filter(|host| !host.report.runtimes.is_empty() && !host.report.is_leaf());
    let counts = Vec::from_iter(hosts.map(|host| {
        (
            host.report.claims.iter().filter(may_move).count(),
            &host.report.name,
        )
    }));
    let all: usize = counts.iter().map(|(count, _)| count).sum();
    let (most, name) = counts.iter().max()?;
    (counts.len() > 1 && all >= LEAST_REPLICAS && most * 100 >= all * MOST_PERCENT).then(|| {
        format!("{name} runs {most} of {all} replicas; `dunlin rebalance --plan` shows what can move, and `dunlin volume move` moves data")
    })
}
