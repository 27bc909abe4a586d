//! Finds out which members share this node's site, and names the site where no user has.
//!
//! A member is at another site if a router that translates addresses lies in between, or if it never answers fast. As
//! long as no member is, nodes get no zone, and this module costs nothing.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_gossip::membership::{Distance, Distances};
use dunlin_state::desired::Desired;
use dunlin_state::model::{NodeId, NodeRegister};
use dunlin_state::route::{METERED_LABEL, ZONE_DETECTED_LABEL, ZONE_LABEL};

#[derive(Debug, Default)]
pub(crate) struct Sites {
    /// Members behind a router or a relay.
    remote: BTreeSet<NodeId>,
    /// Members that have answered fast, and those that never have.
    fast: BTreeSet<NodeId>,
    slow: BTreeSet<NodeId>,
    pub(crate) distances: Distances,
    /// The zone that this node reports although no user has set it.
    pub(crate) zone: Option<String>,
}

/// The value of a node's label. The cluster's labels override those of its command line.
fn label<'a>(desired: &'a Desired, register: &'a NodeRegister, name: &str) -> Option<&'a String> {
    let intent = desired.nodes.get(&register.node);
    let of_cluster = intent.and_then(|intent| intent.labels.get(name));
    of_cluster.or_else(|| register.report.labels.get(name))
}

pub(crate) fn is_metered(desired: &Desired, register: &NodeRegister) -> bool {
    label(desired, register, METERED_LABEL).is_some_and(|value| value == "true")
}

/// The zone that a user has given the node.
fn set_zone<'a>(desired: &'a Desired, register: &'a NodeRegister) -> Option<&'a String> {
    let intent = desired.nodes.get(&register.node);
    let is_detected = register.report.labels.contains_key(ZONE_DETECTED_LABEL)
        && intent.is_none_or(|intent| !intent.labels.contains_key(ZONE_LABEL));
    label(desired, register, ZONE_LABEL).filter(|_| !is_detected)
}

impl Sites {
    pub(crate) fn set_remote(&mut self, remote: BTreeSet<NodeId>) {
        self.remote = remote;
    }

    pub(crate) fn is_remote(&self, node: NodeId) -> bool {
        self.remote.contains(&node)
    }

    pub(crate) fn measured(&mut self, node: NodeId, is_near: bool) {
        let (into, out_of) = match is_near {
            true => (&mut self.fast, &mut self.slow),
            false => (&mut self.slow, &mut self.fast),
        };
        into.insert(node);
        out_of.remove(&node);
    }

    pub(crate) fn forget(&mut self, node: NodeId) {
        self.fast.remove(&node);
        self.slow.remove(&node);
    }

    /// Whether [`Self::review`] could change anything.
    pub(crate) fn matters(&self) -> bool {
        !(self.remote.is_empty() && self.slow.is_empty() && self.distances.of.is_empty())
    }

    /// Works out the distances and the zone. `is_there` says whether a member runs.
    pub(crate) fn review<'a>(
        &mut self,
        (me, desired): (&NodeRegister, &Desired),
        register: impl Fn(NodeId) -> Option<&'a NodeRegister>,
        is_there: impl Fn(NodeId) -> bool,
    ) {
        let metered = is_metered(desired, me);
        let far = self.remote.union(&self.slow).filter_map(|id| register(*id));
        let far = far.map(|other| match metered || is_metered(desired, other) {
            true => (other.node, Distance::Metered),
            false => (other.node, Distance::Far),
        });
        let of: BTreeMap<NodeId, Distance> = far.collect();
        let near = self
            .fast
            .difference(&self.remote)
            .filter(|id| is_there(**id));
        let near: Vec<&NodeRegister> = near.filter_map(|id| register(*id)).collect();
        let needs_zone = !of.is_empty() && set_zone(desired, me).is_none();
        self.zone = needs_zone.then(|| name(desired, me, &near));
        self.distances = Distances { of, metered };
    }
}

/// A site has the zone that a user has given one of its nodes, or else the name of its first node.
fn name(desired: &Desired, me: &NodeRegister, near: &[&NodeRegister]) -> String {
    let set = near
        .iter()
        .filter_map(|other| set_zone(desired, other))
        .min();
    let names = near.iter().map(|other| &other.report.name);
    let first = names.fold(&me.report.name, Ord::min);
    set.cloned().unwrap_or_else(|| format!("site-{first}"))
}

#[cfg(test)]
mod tests {
    use dunlin_state::model::{NodeReport, Version};

    use super::*;

    fn id(name: &str) -> NodeId {
        NodeId::from_bytes([name.as_bytes()[0]; 32])
    }

    fn register(name: &str, labels: &[(&str, &str)]) -> NodeRegister {
        let labels = labels
            .iter()
            .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()));
        NodeRegister {
            node: id(name),
            version: Version::default(),
            report: NodeReport {
                name: name.to_owned(),
                labels: labels.collect(),
                ..NodeReport::default()
            },
        }
    }

    /// The view of the first node. All others answer fast, and those in `remote` are behind routers.
    fn seen(all: &[NodeRegister], remote: &[&str]) -> Sites {
        let mut sites = Sites::default();
        sites.set_remote(remote.iter().map(|name| id(name)).collect());
        for other in &all[1..] {
            sites.measured(other.node, true);
        }
        let find = |node| all.iter().find(|register| register.node == node);
        sites.review((&all[0], &Desired::default()), find, |_| true);
        sites
    }

    #[test]
    fn a_site_is_named_only_once_there_is_another_one() {
        let all = [register("c", &[]), register("b", &[]), register("a", &[])];
        assert_eq!(seen(&all, &[]).zone, None);
        assert!(!seen(&all, &[]).matters());
        assert_eq!(seen(&all, &["a"]).zone.as_deref(), Some("site-b"));
        assert_eq!(seen(&all, &["a", "b"]).zone.as_deref(), Some("site-c"));
    }

    #[test]
    fn a_zone_that_a_user_has_set_names_the_site_but_a_detected_one_does_not() {
        let (set, detected) = ((ZONE_LABEL, "van"), (ZONE_DETECTED_LABEL, "true"));
        let zone = |own: &[_], other: &[_]| {
            let all = [register("c", own), register("b", other), register("a", &[])];
            seen(&all, &["a"]).zone
        };
        assert_eq!(zone(&[], &[set]).as_deref(), Some("van"));
        assert_eq!(
            zone(&[set, detected], &[set, detected]).as_deref(),
            Some("site-b")
        );
        assert_eq!(zone(&[set], &[]), None);
    }

    #[test]
    fn a_link_is_metered_if_either_end_is_and_it_leaves_the_site() {
        let metered = [(METERED_LABEL, "true")];
        let all = [
            register("a", &[]),
            register("b", &metered),
            register("c", &metered),
            register("d", &[]),
        ];
        let expected = [(id("c"), Distance::Metered), (id("d"), Distance::Far)];
        assert_eq!(seen(&all, &["c", "d"]).distances.of, expected.into());
        let from_there = seen(&all[2..], &["d"]).distances;
        assert_eq!(from_there.of, [(id("d"), Distance::Metered)].into());
    }
}
