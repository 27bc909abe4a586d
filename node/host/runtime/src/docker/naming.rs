//! Names and labels of containers.
//!
//! A container can be renamed, so its name shows the attempt that it runs or ran last. Labels are immutable, so they
//! show the attempt that it was created for.

use std::collections::HashMap;

use dunlin_state::model::{
    Cidr, NetworkOptions, Networks, NodeId, PublishMode, Segment, ServiceKey, Slot, SlotId,
    VolumeId, networks_of,
};
use dunlin_workloads::{Workload, WorkloadId};

use super::create::port_name;

const PREFIX: &str = "io.dunlin.";
/// Number of characters of the node id in container names. Several nodes may share one engine in tests and demos.
const NODE_CHARS: usize = 6;
/// More than [`NODE_CHARS`], so that no name of the cluster is also a node's.
const CLUSTER_CHARS: usize = 8;

/// The prefix of the names of internal bridges.
pub(super) const INTERNAL: &str = "internal-";

/// The cluster and node that own a container.
#[derive(Debug, Clone)]
pub(super) struct Owner {
    cluster: String,
    node: NodeId,
}

fn volume_name(owner: &str, volume: &VolumeId) -> String {
    let (namespace, name) = (volume.namespace(), volume.name());
    match volume.replica() {
        None => format!("dunlin-n-{owner}-{namespace}.{name}"),
        Some((service, slot)) => format!("dunlin-r-{owner}-{namespace}.{service}.{slot}.{name}"),
    }
}

/// An attempt, as described by its container's labels.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Labelled {
    /// The latest attempt that the container has run.
    pub(super) id: WorkloadId,
    /// The attempt that the container was created for.
    pub(super) made_for: WorkloadId,
    pub(super) revision: String,
    /// A hash of the creation settings beyond the specification. `None` if the container has no such label.
    pub(super) setting: Option<String>,
    /// The container's ports in the engine's notation, in the order of the specification.
    pub(super) ports: Vec<String>,
    /// The ports that are published through the proxies of all nodes.
    pub(super) published: Vec<String>,
    /// The full names of the service's networks when the container was created.
    pub(super) networks: Networks,
    /// The service of the replica, also for the further containers of a pod.
    pub(super) service: ServiceKey,
}

impl Owner {
    pub(super) fn new(cluster: &str, node: NodeId) -> Self {
        Self {
            cluster: cluster.to_owned(),
            node,
        }
    }

    /// A container name that is unique to the attempt, even among nodes that share an engine. DNS labels contain no
    /// dots, so namespace and service cannot be confused.
    pub(super) fn name(&self, id: &WorkloadId) -> String {
        let (slot, node) = (name_of_slot(&id.slot), self.node_part());
        format!("{slot}{}-{}-{node}", id.epoch, id.attempt)
    }

    pub(super) fn keeper_name(&self) -> String {
        format!("dunlin-keeps-volumes-{}", self.node_part())
    }

    pub(super) fn trial_name(&self) -> String {
        format!("dunlin-trial-{}", self.node_part())
    }

    /// Parses the attempt from the name of a container of this slot.
    fn attempt(&self, name: &str, slot: &SlotId) -> Option<WorkloadId> {
        let name = name.trim_start_matches('/');
        let rest = name.strip_prefix(&name_of_slot(slot))?;
        let rest = rest.strip_suffix(&self.node_part())?.strip_suffix('-')?;
        let (epoch, attempt) = rest.split_once('-')?;
        Some(WorkloadId {
            slot: slot.clone(),
            epoch: epoch.parse().ok()?,
            attempt: attempt.parse().ok()?,
        })
    }

    /// The name of the engine volume that represents one of Dunlin's volume directories. DNS labels contain no dots, so
    /// no two volumes get the same name.
    pub(super) fn volume_name(&self, volume: &VolumeId) -> String {
        volume_name(&self.node_part(), volume)
    }

    /// The name of a volume on all nodes of the cluster. Another cluster may use the same storage.
    pub(super) fn common_volume_name(&self, volume: &VolumeId) -> String {
        let cluster: String = self.cluster.chars().take(CLUSTER_CHARS).collect();
        volume_name(&cluster, volume)
    }

    /// Parses the name of an engine volume into the id of a replica's volume on this node.
    pub(super) fn volume_of(&self, name: &str) -> Option<VolumeId> {
        let rest = name.strip_prefix(&format!("dunlin-r-{}-", self.node_part()))?;
        let mut parts = rest.splitn(4, '.');
        let (namespace, service) = (parts.next()?, parts.next()?.to_owned());
        let slot = parts.next()?.parse().ok()?;
        VolumeId::new(namespace, parts.next()?, Some((service, slot))).ok()
    }

    pub(super) fn volume_labels(&self, volume: &VolumeId) -> HashMap<String, String> {
        let labels = [
            ("cluster", self.cluster.clone()),
            ("node", self.node.to_string()),
            ("volume", volume.to_string()),
        ];
        labels
            .map(|(key, value)| (format!("{PREFIX}{key}"), value))
            .into()
    }

    /// The name of a network's bridge. It includes a hash of the network's options, because a bridge cannot be changed.
    /// A container's outbound traffic uses its first bridge by name, so internal bridges get names that sort last.
    pub(super) fn network_name(&self, network: &str, options: &NetworkOptions) -> String {
        let node = self.node_part();
        let network = network.replacen('/', ".", 1).replacen('*', "_", 1);
        let lead = if options.internal { INTERNAL } else { "" };
        match options.hash() {
            Some(hash) => format!("{lead}dunlin-{node}.{hash}-{network}"),
            None => format!("dunlin-{node}-{network}"),
        }
    }

    /// The name of a segment's bridge, from which [`segment_of`] reads the segment.
    pub(super) fn segment_name(&self, segment: &Segment, options: &NetworkOptions) -> String {
        let (name, subnet) = (
            self.network_name(segment.network(), options),
            segment.subnet,
        );
        format!("{name}_{}-{}", subnet.address(), subnet.prefix())
    }

    pub(super) fn network_labels(&self, network: &str) -> HashMap<String, String> {
        let labels = [
            ("cluster", self.cluster.clone()),
            ("node", self.node.to_string()),
            ("network", network.to_owned()),
        ];
        labels
            .map(|(key, value)| (format!("{PREFIX}{key}"), value))
            .into()
    }

    pub(super) fn node_part(&self) -> String {
        let mut node = self.node.to_string();
        node.truncate(NODE_CHARS);
        node
    }

    /// The labels of a container. Dunlin's labels override those of the specification.
    pub(super) fn labels(&self, workload: &Workload) -> HashMap<String, String> {
        let id = &workload.id;
        let ports: Vec<String> = workload.spec.ports.iter().map(port_name).collect();
        let published = workload.spec.ports.iter().filter(|port| {
            port.publish_mode == PublishMode::Ingress && port.publications().next().is_some()
        });
        let published: Vec<String> = published.map(port_name).collect();
        let networks = networks_of(&id.slot.service, &workload.spec.networks);
        let own = [
            ("cluster", self.cluster.clone()),
            ("node", self.node.to_string()),
            ("namespace", id.slot.service.namespace().to_owned()),
            ("service", id.slot.service.name().to_owned()),
            ("slot", slot_text(&id.slot.slot)),
            ("epoch", id.epoch.to_string()),
            ("attempt", id.attempt.to_string()),
            ("revision", workload.revision.clone()),
            ("ports", ports.join(",")),
            ("published", published.join(",")),
            (
                "networks",
                networks.into_iter().collect::<Vec<_>>().join(","),
            ),
        ];
        let spec = workload.spec.labels.clone().into_iter();
        spec.chain(own.map(|(key, value)| (format!("{PREFIX}{key}"), value)))
            .collect()
    }

    /// A filter for lists and events that matches only this node's containers.
    pub(super) fn filter(&self) -> HashMap<String, Vec<String>> {
        let labels = vec![
            format!("{PREFIX}cluster={}", self.cluster),
            format!("{PREFIX}node={}", self.node),
        ];
        HashMap::from([("label".to_owned(), labels)])
    }

    pub(super) fn filter_service(&self, service: &ServiceKey) -> HashMap<String, Vec<String>> {
        let mut filter = self.filter();
        filter.entry("label".to_owned()).or_default().extend([
            format!("{PREFIX}namespace={}", service.namespace()),
            format!("{PREFIX}service={}", service.name()),
        ]);
        filter
    }

    pub(super) fn filter_slot(&self, slot: &SlotId) -> HashMap<String, Vec<String>> {
        let mut filter = self.filter_service(&slot.service);
        let slot = format!("{PREFIX}slot={}", slot_text(&slot.slot));
        filter.entry("label".to_owned()).or_default().push(slot);
        filter
    }

    /// Reads a container's labels, and its name if known. Returns `None` if this node does not own the container.
    pub(super) fn read(
        &self,
        labels: &HashMap<String, String>,
        name: Option<&str>,
    ) -> Option<Labelled> {
        let get = |key: &str| labels.get(&format!("{PREFIX}{key}")).map(String::as_str);
        if get("cluster")? != self.cluster || get("node")? != self.node.to_string() {
            return None;
        }
        let list = |key: &str| {
            let text = get(key).unwrap_or_default();
            text.split_terminator(',').map(str::to_owned)
        };
        let slot = get("slot")?;
        let slot = match slot.parse() {
            Ok(index) => Slot::Replica(index),
            Err(_) => Slot::Node(slot.parse().ok()?),
        };
        let service = ServiceKey::new(get("namespace")?, get("service")?).ok()?;
        let made_for = WorkloadId {
            slot: SlotId { service, slot },
            epoch: get("epoch")?.parse().ok()?,
            attempt: get("attempt")?.parse().ok()?,
        };
        // A container that a user has renamed still belongs to this node.
        let named = name.and_then(|name| self.attempt(name, &made_for.slot));
        let own = &made_for.slot.service;
        let of_pod = super::pod::service_of(labels)
            .filter(|pod| own.is_companion() && pod.namespace() == own.namespace());
        Some(Labelled {
            service: of_pod.unwrap_or_else(|| own.clone()),
            id: named.unwrap_or_else(|| made_for.clone()),
            made_for,
            setting: get("setting").map(str::to_owned),
            revision: get("revision").unwrap_or_default().to_owned(),
            ports: list("ports").collect(),
            published: list("published").collect(),
            networks: list("networks").collect(),
        })
    }
}

/// The segment that a bridge of this name belongs to. `None` if its addresses are valid only on this host.
pub(super) fn segment_of(bridge: &str) -> Option<Segment> {
    let (rest, subnet) = bridge.rsplit_once('_')?;
    let (address, prefix) = subnet.split_once('-')?;
    let subnet = Cidr::new(address.parse().ok()?, prefix.parse().ok()?)?;
    let (owner, network) = rest
        .trim_start_matches("internal-")
        .strip_prefix("dunlin-")?
        .split_once('-')?;
    let mut name = match network.split_once('.')? {
        ("_", network) => format!("*/{network}"),
        (namespace, network) => format!("{namespace}/{network}"),
    };
    if let Some((_node, hash)) = owner.split_once('.') {
        name = format!("{name}#{hash}");
    }
    Some(Segment { name, subnet })
}

/// The label that holds a container's creation settings beyond its specification.
pub(super) fn setting_label() -> String {
    format!("{PREFIX}setting")
}

/// The label that lists the GPUs assigned exclusively to a container.
pub(super) fn gpus_label() -> String {
    format!("{PREFIX}gpus")
}

fn name_of_slot(slot: &SlotId) -> String {
    format!("{}{}-", name_of_service(&slot.service), slot.slot)
}

pub(super) fn name_of_service(service: &ServiceKey) -> String {
    format!("dunlin-{}.{}.", service.namespace(), service.name())
}

fn slot_text(slot: &Slot) -> String {
    match slot {
        Slot::Replica(index) => index.to_string(),
        Slot::Node(node) => node.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use dunlin_state::model::ServiceSpec;

    use super::*;

    fn workload(slot: Slot) -> Workload {
        let mut spec = ServiceSpec::default();
        spec.labels.insert("team".into(), "shore".into());
        spec.labels.insert("io.dunlin.node".into(), "forged".into());
        Workload {
            id: WorkloadId {
                slot: SlotId {
                    service: "shop/web".parse().unwrap(),
                    slot,
                },
                epoch: 7,
                attempt: 2,
            },
            revision: "abc".into(),
            spec: Arc::new(spec),
            node_name: "n".into(),
            node: NodeId::from_bytes([1; 32]),
            volumes: BTreeSet::new(),
            files: Vec::new(),
            given: std::collections::BTreeMap::new(),
            reports_outputs: false,
            part_of: None,
            lease_ms: None,
            addresses: Vec::new(),
        }
    }

    #[test]
    fn labels_show_the_attempt_to_their_owner_only() {
        let node = NodeId::from_bytes([1; 32]);
        let owner = Owner::new("c1", node);
        for slot in [Slot::Replica(3), Slot::Node(node)] {
            let workload = workload(slot);
            let labels = owner.labels(&workload);
            assert_eq!(labels["team"], "shore");
            let read = owner.read(&labels, None).unwrap();
            assert_eq!((&read.id, read.revision.as_str()), (&workload.id, "abc"));
            assert_eq!(Owner::new("c2", node).read(&labels, None), None);
            let other = NodeId::from_bytes([2; 32]);
            assert_eq!(Owner::new("c1", other).read(&labels, None), None);
            // Its name shows which attempt it runs now.
            let next = WorkloadId {
                epoch: 8,
                attempt: 0,
                ..workload.id.clone()
            };
            let name = format!("/{}", owner.name(&next));
            let read = owner.read(&labels, Some(&name)).unwrap();
            assert_eq!((read.id, read.made_for), (next, workload.id.clone()));
            let renamed = owner.read(&labels, Some("/mine")).unwrap();
            assert_eq!(renamed.id, workload.id);
        }
        assert_eq!(owner.read(&HashMap::new(), None), None);
    }

    #[test]
    fn the_engines_volumes_name_their_owner() {
        let owner = Owner::new("c1", NodeId::from_bytes([1; 32]));
        let volume: VolumeId = "shop/anonymous.var.lib.data@db.3".parse().unwrap();
        let name = owner.volume_name(&volume);
        assert_eq!(owner.volume_of(&name), Some(volume));
        let shared = owner.volume_name(&"shop/data".parse().unwrap());
        let hash = "0".repeat(64);
        for other in [shared.as_str(), hash.as_str(), "dunlin-r-other-a.b.0.c"] {
            assert_eq!(owner.volume_of(other), None, "{other}");
        }
    }

    #[test]
    fn names_are_what_the_engine_accepts() {
        let owner = Owner::new("c1", NodeId::from_bytes([1; 32]));
        let name = owner.name(&workload(Slot::Replica(3)).id);
        assert_eq!(name, "dunlin-shop.web.3-7-2-aeaqca");
    }
}
