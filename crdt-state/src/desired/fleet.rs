//! The members of the cluster by site. Each node derives this from its roster; it is not written.

use std::collections::BTreeMap;

use super::Desired;
use crate::model::route::{ZONE_DETECTED_LABEL, ZONE_LABEL};
use crate::model::{
    Constraint, Facts, NodeId, NodeReport, Per, ServiceSpec, instance_namespace, site_of,
    template_namespace,
};

/// A member, present or away.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Host {
    pub id: NodeId,
    pub name: String,
    pub site: Option<String>,
    pub is_leaf: bool,
    labels: BTreeMap<String, String>,
    facts: Facts,
}

impl Host {
    pub(super) fn has_label(&self, key: &str) -> bool {
        self.labels.contains_key(key)
    }

    pub fn meets(&self, constraint: &Constraint) -> bool {
        constraint.holds(
            Constraint::value_on(
                constraint.key(),
                self.id,
                &self.name,
                &self.labels,
                &self.facts,
            )
            .as_deref(),
        )
    }

    /// Whether users have meant the service for this host. A host that only lacks a device or an engine still counts, so
    /// that its site reports a replica that cannot be placed.
    pub fn is_meant_for(&self, spec: &ServiceSpec) -> bool {
        let is_equipment = |one: &Constraint| {
            one.key().starts_with(Constraint::DEVICE_PREFIX) || one.key() == "node.engine"
        };
        spec.placement
            .constraints
            .iter()
            .all(|one| is_equipment(one) || self.meets(one))
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Fleet {
    hosts: BTreeMap<NodeId, Host>,
    by_site: BTreeMap<String, Vec<NodeId>>,
    by_name: BTreeMap<String, Vec<NodeId>>,
}

impl Desired {
    /// Whether the namespace is that of an instance at another site than this node's.
    pub fn is_of_other_site(&self, node: NodeId, namespace: &str) -> bool {
        let template = template_namespace(namespace);
        let site = self.fleet.host(node).and_then(|host| host.site.as_ref());
        let hosts = site
            .into_iter()
            .flat_map(|site| self.fleet.at(Per::Site, site))
            .chain(self.fleet.host(node));
        template != namespace
            && !self.fleet.hosts.is_empty()
            && hosts
                .filter(|host| self.fleet.has_its_name(host))
                .map(|host| &host.name)
                .chain(site)
                .all(|place| instance_namespace(template, place) != namespace)
    }

    /// Whether this node, and no other, runs the instances in a namespace.
    pub(super) fn is_only_host(&self, node: NodeId, namespace: &str) -> bool {
        let hosts = self.fleet.hosts.keys();
        hosts
            .filter(|host| !self.is_of_other_site(**host, namespace))
            .eq([&node])
    }

    pub fn site_of(&self, node: NodeId, report: &NodeReport) -> Option<String> {
        let set = self
            .nodes
            .get(&node)
            .map(|intent| &intent.labels)
            .filter(|labels| labels.contains_key(ZONE_LABEL));
        let bound = self
            .trust
            .settings
            .binding(node)
            .and_then(|bound| bound.zone.as_ref());
        match (set, bound) {
            (None, Some(zone)) => Some(zone.to_ascii_lowercase()),
            _ => site_of(set.unwrap_or(&report.labels)),
        }
    }

    /// The name that counts for constraints and instances.
    pub fn name_of<'a>(&'a self, node: NodeId, report: &'a NodeReport) -> &'a str {
        let bound = self.trust.settings.binding(node);
        bound.map_or(&report.name, |bound| &bound.name)
    }
}

impl Fleet {
    pub fn of<'a>(
        desired: &Desired,
        members: impl Iterator<Item = (NodeId, &'a NodeReport)>,
    ) -> Self {
        let mut fleet = Self::default();
        for (id, report) in members {
            let (site, mut labels) = (
                desired.site_of(id, report),
                desired.labels_of(id, &report.labels),
            );
            if let Some(site) = &site {
                labels.remove(ZONE_DETECTED_LABEL);
                fleet.by_site.entry(site.clone()).or_default().push(id);
            }
            let name = desired.name_of(id, report).to_owned();
            fleet.by_name.entry(name.clone()).or_default().push(id);
            let facts = desired.facts_of(id, &report.facts);
            fleet.hosts.insert(
                id,
                Host {
                    id,
                    name,
                    site,
                    is_leaf: report.is_leaf(),
                    labels,
                    facts,
                },
            );
        }
        // A new leaf gets no instance of the node whose name it has taken.
        let is_bound = |node: &NodeId| desired.trust.settings.binding(*node).is_some();
        for named in fleet.by_name.values_mut().filter(|named| named.len() > 1) {
            if named.iter().any(is_bound) {
                named.retain(|node| {
                    is_bound(node) || fleet.hosts.get(node).is_some_and(|host| !host.is_leaf)
                });
            }
        }
        fleet
    }

    pub fn host(&self, node: NodeId) -> Option<&Host> {
        self.hosts.get(&node)
    }

    pub(super) fn has_its_name(&self, host: &Host) -> bool {
        self.by_name
            .get(&host.name)
            .is_some_and(|named| named.contains(&host.id))
    }

    fn index(&self, per: Per) -> &BTreeMap<String, Vec<NodeId>> {
        match per {
            Per::Site => &self.by_site,
            Per::Node => &self.by_name,
        }
    }

    /// The names of all sites, or of all nodes.
    pub fn places(&self, per: Per) -> impl Iterator<Item = &str> {
        self.index(per).keys().map(String::as_str)
    }

    pub fn at(&self, per: Per, place: &str) -> impl Iterator<Item = &Host> + Clone + use<'_> {
        self.index(per)
            .get(place)
            .into_iter()
            .flatten()
            .filter_map(|node| self.hosts.get(node))
    }

    /// The hosts of the node or site that the service's [tie](ServiceSpec::tie) names.
    pub fn tied(&self, spec: &ServiceSpec) -> Vec<&Host> {
        let Some(tie) = spec.tie() else {
            return Vec::new();
        };
        let place = tie.value().to_ascii_lowercase();
        match tie.key().to_ascii_lowercase().as_str() {
            "node.id" => Vec::from_iter(place.parse().ok().and_then(|node| self.host(node))),
            "node.hostname" => self.at(Per::Node, &place).collect(),
            _ => self.at(Per::Site, &place).collect(),
        }
    }

    pub fn is_tied_to(&self, spec: &ServiceSpec, node: NodeId) -> bool {
        self.tied(spec).iter().any(|host| host.id == node)
    }
}
