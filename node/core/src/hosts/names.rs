//! Decides which nodes get their names bound: leaves, and the plain nodes of a tightened cluster. Other nodes may read
//! everything anyway, and stay free to take another name.

use std::collections::BTreeMap;

use dunlin_state::desired::{Binding, Desired, Setting};
use dunlin_state::model::{NodeId, NodeReport};
use dunlin_state::route::ZONE_LABEL;
use dunlin_trust::Role;

/// The records that members still lack. Of several nodes with one name, new ones wait until they have renamed themselves;
/// those with data have shared the name since before names were bound.
pub fn unbound<'a>(
    desired: &Desired,
    members: impl Iterator<Item = (NodeId, &'a NodeReport)>,
    has_data: impl Fn(NodeId) -> bool,
) -> Vec<Setting> {
    let trust = &desired.trust;
    let is_bound = |node: NodeId| trust.settings.binding(node).is_some();
    let members = Vec::from_iter(members);
    let mut named = BTreeMap::<_, Vec<_>>::new();
    for (node, host) in &members {
        named
            .entry(desired.name_of(*node, host))
            .or_default()
            .push(*node);
    }
    let wanted = members.iter().filter(|(node, host)| {
        (host.is_leaf() || trust.settings.is_tight() && *trust.role_of(*node) == Role::Node)
            && !is_bound(*node)
    });
    let free = wanted.filter(|(node, host)| {
        let all = &named[host.name.as_str()];
        all.len() == 1 || has_data(*node) && !all.iter().copied().any(is_bound)
    });
    free.map(|(node, host)| {
        let is_given = desired
            .nodes
            .get(node)
            .is_some_and(|intent| intent.labels.contains_key(ZONE_LABEL));
        let zone = desired
            .site_of(*node, host)
            .filter(|_| host.is_leaf() && !is_given);
        let zone = zone.and_then(|_| host.labels.get(ZONE_LABEL).cloned());
        let name = host.name.clone();
        Setting::Binding(*node, Binding { name, zone })
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dunlin_state::desired::Fleet;
    use dunlin_state::model::{LEAF_LABEL, Per};

    use super::*;

    fn leaf(id: u8, name: &str) -> (NodeId, NodeReport) {
        let labels = [(LEAF_LABEL, "true"), (ZONE_LABEL, name)];
        let report = NodeReport {
            name: name.to_owned(),
            labels: labels
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .into(),
            ..NodeReport::default()
        };
        (NodeId::from_bytes([id; 32]), report)
    }

    fn listed(all: &[(NodeId, NodeReport)]) -> impl Iterator<Item = (NodeId, &NodeReport)> {
        all.iter().map(|(node, host)| (*node, host))
    }

    #[test]
    fn a_leaf_that_takes_the_name_of_another_keeps_its_own_place() {
        let (mut desired, honest) = (Desired::default(), [leaf(1, "berlin"), leaf(2, "paris")]);
        Arc::make_mut(&mut desired.trust).settings = unbound(&desired, listed(&honest), |_| false)
            .into_iter()
            .collect();
        let later = [leaf(1, "paris"), leaf(2, "paris"), leaf(3, "paris")];
        assert_eq!(unbound(&desired, listed(&later), |_| true), []);
        let fleet = Fleet::of(&desired, listed(&later));
        let at = |per, place| Vec::from_iter(fleet.at(per, place).map(|host| host.id));
        assert_eq!(at(Per::Node, "paris"), [honest[1].0]);
        assert_eq!(at(Per::Site, "berlin"), [honest[0].0]);
    }

    #[test]
    fn new_leaves_of_one_name_are_not_bound_to_it() {
        let clones = [leaf(1, "pi"), leaf(2, "pi")];
        let count = |has_data| unbound(&Desired::default(), listed(&clones), |_| has_data).len();
        assert_eq!([count(false), count(true)], [0, 2]);
    }
}
