//! Copies of volumes on nodes other than the one with the data.

use dunlin_state::model::human::{Span, in_words};
use dunlin_state::model::{
    Choice, DiskFault, Failover, NodeId, ServiceKey, ServiceSpec, SlotId, Standby, VolumeId,
    VolumeKind, YieldStage,
};
use serde::{Deserialize, Serialize};

use super::copies;
use crate::cluster::Cluster;
use crate::cluster::liveness::NodeHealth;

/// A standby copy that can replace the data of a lost node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spare {
    pub node: NodeId,
    /// The node's name.
    pub name: String,
    /// The time of the state that the copy reflects, in milliseconds since the Unix epoch.
    pub at: u64,
}

impl Spare {
    /// `silent` is when the node with the data stopped responding.
    pub(crate) fn fix(&self, volume: &VolumeId, silent: Option<u64>) -> String {
        let age = match silent {
            Some(silent) => format!("that was {} old then", age(silent.saturating_sub(self.at))),
            None => format!("of {}", in_words(self.at)),
        };
        format!(
            "{} has a copy {age}: `dunlin volume promote {volume}` switches to it",
            self.name
        )
    }
}

/// Formats a duration in milliseconds for people.
pub(crate) fn age(ms: u64) -> String {
    Span::precise(ms).to_string()
}

/// The failover policy that a service sets for one of its volumes.
fn said(volume: &VolumeId, service: &ServiceKey, spec: &ServiceSpec) -> Option<Failover> {
    setting(volume, service, spec).map(|standby| standby.failover)
}

pub(crate) fn setting(
    volume: &VolumeId,
    service: &ServiceKey,
    spec: &ServiceSpec,
) -> Option<Standby> {
    let is_it = |source: &str| {
        // No key can name an anonymous volume, so it goes with the other volumes of its service.
        volume.kind() == VolumeKind::Anonymous
            || ServiceKey::place_of(service.namespace(), source)
                == (volume.namespace(), volume.name())
    };
    let mut standbys = spec.policy.standby.iter();
    let (_, standby) = standbys.find(|(source, _)| is_it(source))?;
    Some(*standby)
}

/// The newest copy on a live node.
pub(super) fn spare(
    cluster: &Cluster,
    volume: &VolumeId,
    (service, spec): (&ServiceKey, &ServiceSpec),
) -> Option<Spare> {
    if said(volume, service, spec) == Some(Failover::Never) {
        return None;
    }
    let all = copies::standbys(cluster, volume);
    let Choice::One(copy) = copies::successor(&copies::active(cluster, volume)?, &all) else {
        return None;
    };
    Some(Spare {
        node: all.iter().find(|standby| standby.copy == *copy)?.node,
        name: copy.place.clone(),
        at: copy.at,
    })
}

/// The newest data that a move has left on a live node.
pub(super) fn left(cluster: &Cluster, volume: &VolumeId) -> Option<Spare> {
    let copies = cluster.atlas().copies.get(volume)?.iter();
    let alive = copies.filter(|(node, _)| cluster.health(**node) == NodeHealth::Alive);
    let left = alive.filter_map(|(node, held)| Some((held.generation, held.given?.at, *node)));
    let (_, at, node) = left.max()?;
    let name = cluster.atlas().name(node)?.to_owned();
    Some(Spare { node, name, at })
}

/// The node that automatically takes over a slot's lost volumes: the one with the newest copies of all of them. It must
/// first win the votes of the strict singleton. A copy of data that has since been replaced, or may have been, can only
/// be promoted manually.
pub(super) fn heir(cluster: &Cluster, spec: &ServiceSpec, slot: &SlotId) -> Option<NodeId> {
    let lacks_voters = spec.job.is_none() && spec.policy.voters.len() < Standby::LEAST_VOTERS;
    if lacks_voters || spec.policy.standby.is_empty() {
        return None;
    }
    let pinning = super::needed(cluster, spec, slot);
    let lost: Vec<VolumeId> = pinning.filter(|volume| is_lost(cluster, volume)).collect();
    let by_itself = |volume: &VolumeId| said(volume, &slot.service, spec) == Some(Failover::Auto);
    if lost.is_empty() || !lost.iter().all(by_itself) {
        return None;
    }
    best_standby(cluster, &lost)
}

/// The live node with the newest copies of all these volumes, from one pause.
pub(crate) fn best_standby(cluster: &Cluster, lost: &[VolumeId]) -> Option<NodeId> {
    let alive = cluster
        .nodes()
        .filter(|(_, known)| known.health == NodeHealth::Alive);
    let ages = alive.filter_map(|(node, known)| {
        let copies = &known.register.as_ref()?.report.copies;
        let copy = |volume: &VolumeId| {
            let latest = cluster.atlas().generation_beside(volume, node);
            let mut copies = copies.iter().filter(|copy| copy.volume == *volume);
            let active = copies::active(cluster, volume)?;
            copies.find(|copy| {
                copy.generation == latest && copies::line_of(cluster, copy).line == active.line
            })
        };
        let ages = lost.iter().map(|volume| Some(copy(volume)?.at));
        let oldest = ages.collect::<Option<Vec<_>>>()?.into_iter().min()?;
        // Voters refuse a node with older data, which the copy would overwrite.
        let is_free = lost
            .iter()
            .all(|volume| cluster.atlas().kept_on(volume).all(|other| other != node));
        // A takeover that it has announced would stay open, and keep other copies from taking over.
        let faults = || lost.iter().filter_map(|one| cluster.disk_fault(node, one));
        let (is_broken, has_room) = (faults().any(DiskFault::is_broken), faults().count() == 0);
        (is_free && !is_broken && copies::is_one_moment(cluster, node, lost))
            .then_some((has_room, oldest, node))
    });
    ages.max().map(|(.., node)| node)
}

/// Whether the data of a volume is on a node that is gone, has left, or has yielded it.
pub(super) fn is_lost(cluster: &Cluster, volume: &VolumeId) -> bool {
    let home = cluster.atlas().home(volume);
    home.is_some_and(|(home, held)| match cluster.health(home) {
        NodeHealth::Gone | NodeHealth::Left => true,
        NodeHealth::Alive | NodeHealth::Suspect => held.reached(YieldStage::Yielded).is_some(),
    })
}

/// When the node with a volume's data stopped serving it, and why in words. The time is `None` if the node has not
/// answered since this one started.
pub(crate) fn lost_since(
    cluster: &Cluster,
    volume: &VolumeId,
    name: &str,
) -> (Option<u64>, String) {
    let home = cluster.atlas().home(volume);
    match home.and_then(|(_, held)| held.reached(YieldStage::Yielded)) {
        Some(impediment) => (Some(impediment.since), impediment.cause.describe(name)),
        None => (
            home.and_then(|(home, _)| cluster.silent_since(home)),
            format!("{name} does not answer"),
        ),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dunlin_state::desired::Desired;
    use dunlin_state::model::{
        HeldVolume, NodeRegister, NodeReport, Slot, StandbyCopy, Version, VolumeMount,
    };

    use super::*;

    fn id(n: u8) -> NodeId {
        NodeId::from_bytes([n; 32])
    }

    fn spec(voters: u8, failover: Failover) -> ServiceSpec {
        let mut spec = ServiceSpec::default();
        spec.policy.voters = (1..=voters).map(id).collect();
        for source in ["data", "log"] {
            let standby = Standby {
                failover,
                ..Standby::default()
            };
            spec.policy.standby.insert(source.to_owned(), standby);
            spec.volumes.push(VolumeMount {
                source: source.to_owned(),
                target: format!("/{source}"),
                ..VolumeMount::default()
            });
        }
        spec
    }

    /// The first node has the data; the others have copies of these ages.
    fn cluster(home: NodeHealth, copies: &[(u8, &str, u64)]) -> Cluster {
        let mut cluster = Cluster::new(id(9));
        for node in 1..=3 {
            let held = ["shop/data", "shop/log"].map(|volume| HeldVolume {
                volume: volume.parse().unwrap(),
                generation: 1,
                used: true,
                since: 5,
                backup: None,
                given: None,
                succeeds: None,
                lineage: None,
                impediment: None,
                is_written: false,
            });
            let copies = copies.iter().filter(|(at, ..)| *at == node);
            let copies = copies.map(|(_, volume, at)| StandbyCopy {
                volume: volume.parse().unwrap(),
                from: id(1),
                generation: 1,
                at: *at,
                lineage: None,
                position: None,
            });
            let report = NodeReport {
                volumes: held.into_iter().filter(|_| node == 1).collect(),
                copies: copies.collect(),
                ..NodeReport::default()
            };
            let register = NodeRegister {
                node: id(node),
                version: Version { boot: 1, seq: 1 },
                report,
            };
            cluster.set_register(&Arc::new(register), false);
            let health = if node == 1 { home } else { NodeHealth::Alive };
            cluster.set_health(id(node), health, &Desired::default());
        }
        cluster
    }

    fn found(cluster: &Cluster, spec: &ServiceSpec) -> Option<NodeId> {
        let slot = SlotId {
            service: "shop/db".parse().unwrap(),
            slot: Slot::Replica(0),
        };
        heir(cluster, spec, &slot)
    }

    #[test]
    fn the_newest_copies_of_all_volumes_take_over() {
        let copies = [
            (2, "shop/data", 50),
            (2, "shop/log", 20),
            (3, "shop/data", 30),
            (3, "shop/log", 40),
        ];
        let lost = cluster(NodeHealth::Gone, &copies);
        let auto = spec(3, Failover::Auto);
        assert_eq!(found(&lost, &auto), Some(id(3)), "its oldest is newer");
        let partly = cluster(NodeHealth::Gone, &copies[..3]);
        assert_eq!(found(&partly, &auto), Some(id(2)));
        let apart = [copies[0], copies[3]];
        assert_eq!(found(&cluster(NodeHealth::Gone, &apart), &auto), None);
    }

    #[test]
    fn none_does_without_votes_or_a_loss() {
        let copies = [(2, "shop/data", 50), (2, "shop/log", 20)];
        let lost = cluster(NodeHealth::Gone, &copies);
        for spec in [spec(1, Failover::Auto), spec(3, Failover::Ask)] {
            assert_eq!(found(&lost, &spec), None);
        }
        for health in [NodeHealth::Alive, NodeHealth::Suspect] {
            let there = cluster(health, &copies);
            assert_eq!(found(&there, &spec(3, Failover::Auto)), None);
        }
    }
}
