//! Ports follow the newest specification at once, also while the old replicas run on.

use dunlin_state::model::{Risk, RiskKind};

use super::Change;

pub(super) fn risk(change: &Change<'_>) -> Option<Risk> {
    let (key, new) = (change.key, change.new);
    let is_staged = !new.rollout.is_rollback
        && (!new.rollout.groups.is_empty() || new.spec.policy.defers_updates());
    let old = change
        .before
        .services
        .get(key)
        .filter(|old| is_staged && old.running && old.revision != new.revision)?;
    let lost = old
        .spec
        .ports
        .iter()
        .find(|port| !new.spec.ports.contains(port))?
        .target;
    let text = format!(
        "port {lost} of {key} would close at once, while the replicas that serve it wait for their update"
    );
    Some(Risk::new(
        RiskKind::Unstaged,
        key.to_string(),
        text,
        "keep the old port beside the new one until all replicas are updated",
    ))
}
