//! A project that was removed and deployed in the other dialect has other networks. Its history still has the old ones.

use dunlin_state::model::{Risk, RiskKind, networks_of};

use super::Change;

pub(super) fn risk(change: &Change<'_>) -> Option<Risk> {
    let Change { key, new, .. } = *change;
    let project = new.spec.policy.project.as_ref()?;
    if change
        .before
        .services
        .get(key)
        .is_some_and(|old| old.spec.networks == new.spec.networks)
    {
        return None;
    }
    let own = networks_of(key, &new.spec.networks);
    let others = change
        .after
        .services
        .iter()
        .filter(|(other, known)| *other != key && change.is_of_project((other, &known.spec)));
    let theirs =
        Vec::from_iter(others.flat_map(|(other, known)| networks_of(other, &known.spec.networks)));
    let as_compose = |name: &str| {
        name.replacen(
            &format!("*/{project}_"),
            &format!("{}/", key.namespace()),
            1,
        )
    };
    own.iter().filter(|network| !theirs.contains(network)).find_map(|network| {
        let twin = theirs.iter().find(|other| !own.contains(*other) && as_compose(other) == as_compose(network))?;
        let message = format!("{key} would be on the network {network}, and cannot reach the rest of its project on {twin}");
        Some(Risk::new(RiskKind::OtherNetwork, network, message, "deploy the project's file instead"))
    })
}
