//! Host files that services use through bind mounts.
//!
//! Only a service that names its nodes is tied to its files. For other services, either every host has its own files or
//! all hosts have the same. The specification says where a tied service runs, and this module keeps it from starting
//! there without its data: a different node with the same name does not take it, and a node that is named instead of
//! the original must have the files, which its runtime checks.
//!
//! A move hands the files over like a volume. The specification then [follows](moved_to) them.

use dunlin_state::desired::Desired;
use dunlin_state::model::{
    Constraint, Given, NodeId, ServiceKey, ServiceSpec, Slot, SlotId, VolumeId, VolumeKind,
    VolumeMount,
};

use super::{DataNode, Elsewhere};
use crate::cluster::Cluster;
use crate::cluster::liveness::NodeHealth;

/// The files that a slot writes to, with their paths.
pub(crate) fn of_slot<'a>(
    spec: &'a ServiceSpec,
    slot: &'a SlotId,
) -> impl Iterator<Item = (VolumeId, &'a str)> {
    let mut constraints = spec.placement.constraints.iter();
    let is_tied = constraints.any(Constraint::names_nodes);
    let mounts = spec.volumes.iter().filter(move |_| is_tied);
    mounts.filter_map(move |mount| Some((mount.files(slot)?, mount.source.as_str())))
}

/// The folders behind a slot's volumes with `o: bind`. All hosts may share them, so the slot runs wherever they have files.
pub(crate) fn of_bound_volumes<'a>(
    spec: &'a ServiceSpec,
    slot: &'a SlotId,
) -> impl Iterator<Item = (VolumeId, &'a str)> {
    spec.volumes
        .iter()
        .filter(|mount| !spec.policy.is_disposable(mount))
        .filter_map(|mount| {
            let options = &spec.driver_of(mount)?.options;
            options
                .get("o")?
                .split(',')
                .find(|flag| matches!(*flag, "bind" | "rbind"))?;
            let path = options.get("device")?;
            let bind = VolumeMount {
                source: path.clone(),
                allow_empty: false,
                ..mount.clone()
            };
            Some((bind.files(slot)?, path.as_str()))
        })
}

/// Whether a slot writes to these files. All slots of a service write to the same ones, each under its own name.
pub(crate) fn are_written_by(files: &VolumeId, spec: &ServiceSpec, slot: &SlotId) -> bool {
    files.kind() == VolumeKind::PlainBind
        && of_slot(spec, slot).any(|(own, _)| {
            let service = |volume: &'_ VolumeId| volume.replica().map(|(name, _)| name.to_owned());
            (own.namespace(), own.name()) == (files.namespace(), files.name())
                && service(&own) == service(files)
        })
}

/// The path of these files on their host, and the specification of the service that writes to them.
pub fn path_of_files<'a>(
    desired: &'a Desired,
    files: &VolumeId,
) -> Option<(&'a str, &'a ServiceSpec)> {
    let (name, index) = files
        .replica()
        .filter(|_| files.kind() == VolumeKind::PlainBind)?;
    let slot = SlotId {
        service: ServiceKey::new(files.namespace(), name).ok()?,
        slot: Slot::Replica(index),
    };
    let spec = &*desired.services.get(&slot.service)?.spec;
    let mut mounts = spec.volumes.iter();
    let mount = mounts.find(|mount| mount.files(&slot).as_ref() == Some(files))?;
    Some((&mount.source, spec))
}

/// The path of a folder or file that is a volume, if a service mounts it.
pub fn path_of_volume<'a>(desired: &'a Desired, volume: &VolumeId) -> Option<&'a str> {
    let services = desired
        .services
        .iter()
        .take_while(|_| volume.kind().is_host_volume());
    let near = services.filter(|(key, _)| key.namespace() == volume.namespace());
    let mut all = near.flat_map(|(_, service)| service.spec.host_volumes());
    Some(&all.find(|whole| whole.name == volume.name())?.path)
}

/// A node's record that it has handed data over.
fn given(cluster: &Cluster, volume: &VolumeId, node: NodeId) -> Option<Given> {
    cluster.atlas().copies.get(volume)?.get(&node)?.given
}

/// The last handover, if moves have brought all data of a service from the node that its specification names to one
/// other node. Only the signed records of the nodes that gave the data count, so no node can draw a service to itself.
pub(crate) fn moved_to(cluster: &Cluster, desired: &Desired, key: &ServiceKey) -> Option<Given> {
    let spec = &desired.services.get(key)?.spec;
    let (pinned, atlas) = (spec.files_node()?, cluster.atlas());
    let is_used = |volume: &&VolumeId| match path_of_files(desired, volume) {
        Some((path, _)) => volume.namespace() == key.namespace() && spec.mounts_part_of(path),
        None => volume.kind() != VolumeKind::PlainBind && volume.is_used_by(key, &spec.volumes),
    };
    let there = atlas.nodes.get(&pinned)?.volumes.iter();
    there
        .clone()
        .find_map(|volume| given(cluster, volume, pinned))?;
    let mut last: Option<Given> = None;
    for volume in there.filter(is_used) {
        let (home, held) = atlas.home(volume)?;
        let first = given(cluster, volume, pinned);
        // A move leaves caches behind, and copies that were outdated before.
        if first.is_none() && (home != pinned || !binds(volume, key, spec)) {
            continue;
        }
        let steps = std::iter::successors(first, |step| given(cluster, volume, step.to));
        let mut steps = steps.take(atlas.copies_of(volume).count());
        let step = steps.find(|step| step.to == home && held.given.is_none())?;
        if last.replace(step).is_some_and(|other| other.to != home) {
            return None;
        }
    }
    last
}

/// Whether the service runs only where this data is.
fn binds(volume: &VolumeId, key: &ServiceKey, spec: &ServiceSpec) -> bool {
    let mut mounts = spec.volumes.iter().filter(|mount| !mount.allow_empty);
    volume.kind() == VolumeKind::PlainBind
        || volume.kind() == VolumeKind::Anonymous
        || mounts.any(|mount| volume.is_used_by(key, std::slice::from_ref(mount)))
}

/// Files of the slot that are on another node than this one.
pub(crate) fn elsewhere<'a>(
    cluster: &'a Cluster,
    spec: &'a ServiceSpec,
    slot: &'a SlotId,
    node: NodeId,
) -> impl Iterator<Item = Elsewhere> + 'a {
    of_slot(spec, slot).filter_map(move |(volume, path)| {
        let (home, held) = cluster.atlas().home(&volume)?;
        let path = Some(path.to_owned());
        (held.used && home != node).then(|| Elsewhere {
            path,
            ..Elsewhere::of(cluster, volume, home)
        })
    })
}

/// Like [`elsewhere`], but only the files that keep the slot off this node.
pub(crate) fn kept_elsewhere<'a>(
    cluster: &'a Cluster,
    spec: &'a ServiceSpec,
    slot: &'a SlotId,
    node: NodeId,
) -> impl Iterator<Item = Elsewhere> + 'a {
    elsewhere(cluster, spec, slot, node).filter(move |files| {
        // The files that a move left are outdated. A user may choose them after the newer ones are lost.
        let is_chosen = spec.policy.keeps_node && cluster.health(files.node) != NodeHealth::Alive;
        let is_outdated = given(cluster, &files.volume, node).is_some() && !is_chosen;
        is_outdated || !is_named_instead(cluster, spec, node, files.node)
    })
}

/// Whether the specification really means this node, and not just another node with the same name.
pub(crate) fn is_named_instead(
    cluster: &Cluster,
    spec: &ServiceSpec,
    node: NodeId,
    home: NodeId,
) -> bool {
    let name = |node: NodeId| {
        let register = cluster.register(node);
        let name = register.map(|register| register.report.name.as_str());
        name.or_else(|| cluster.atlas().name(node))
    };
    let is_named = |node: NodeId| {
        let id = node.to_string();
        let constraints = spec.placement.constraints.iter();
        let mut about_names = constraints.filter(|constraint| constraint.is_about_names());
        about_names.all(
            |constraint| match constraint.key().eq_ignore_ascii_case("node.id") {
                true => constraint.holds(Some(&id)),
                false => constraint.holds(name(node)),
            },
        )
    };
    is_named(node) && (!is_named(home) || name(node) != name(home))
}

/// Advice for the user when files are on a node that does not run their service.
pub(super) fn fix(files: &Elsewhere) -> String {
    let name = &files.name;
    let first = match files.data_node {
        DataNode::Answers | DataNode::Begins => format!("let it run on {name}"),
        DataNode::Silent { .. } => format!("start {name}"),
        DataNode::Left => format!("let {name} join again"),
    };
    format!(
        "{first}, or restore them on another host and name that under deploy.placement.constraints"
    )
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dunlin_state::model::{HeldVolume, NodeRegister, NodeReport, Version, VolumeMount};

    use super::super::lacks;
    use super::*;

    fn id(n: u8) -> NodeId {
        NodeId::from_bytes([n; 32])
    }

    fn slot() -> SlotId {
        SlotId {
            service: "shop/db".parse().unwrap(),
            slot: Slot::Replica(0),
        }
    }

    fn spec(constraint: &str) -> ServiceSpec {
        let mut spec = ServiceSpec::default();
        spec.volumes.push(VolumeMount {
            source: "/srv/pg".to_owned(),
            target: "/data".to_owned(),
            ..VolumeMount::default()
        });
        let constraints = &mut spec.placement.constraints;
        constraints.extend((!constraint.is_empty()).then(|| constraint.parse().unwrap()));
        spec
    }

    /// A cluster with these node names, numbered from 1, as node 2 sees it. Node 1 has the files.
    fn cluster(names: [&str; 2]) -> Cluster {
        let mut cluster = Cluster::new(id(2));
        let files = HeldVolume {
            volume: spec("").volumes[0].files(&slot()).unwrap(),
            generation: 1,
            used: true,
            since: 5,
            backup: None,
            given: None,
            succeeds: None,
            lineage: None,
            impediment: None,
            is_written: false,
        };
        for (n, name) in (1..).zip(names) {
            let report = NodeReport {
                name: name.to_owned(),
                volumes: if n == 1 {
                    vec![files.clone()]
                } else {
                    Vec::new()
                },
                ..NodeReport::default()
            };
            let version = Version { boot: 1, seq: 1 };
            let node = id(n);
            let register = NodeRegister {
                node,
                version,
                report,
            };
            cluster.set_register(&Arc::new(register), false);
        }
        cluster
    }

    /// The reasons that keep the slot off a node, and the files that the node would need.
    fn asked(names: [&str; 2], constraint: &str, node: u8) -> (Vec<String>, Vec<String>) {
        let (cluster, spec, slot) = (cluster(names), spec(constraint), slot());
        let lacks = lacks(&cluster, &slot.service, &spec, slot.slot, id(node));
        let needed = elsewhere(&cluster, &spec, &slot, id(node));
        let needed = needed.map(|files| files.to_string()).collect();
        (lacks.iter().map(ToString::to_string).collect(), needed)
    }

    #[test]
    fn a_second_host_of_the_same_name_does_not_begin_anew() {
        let by_name = "node.hostname == pi";
        assert!(asked(["pi", "pi"], by_name, 1).0.is_empty());
        let (lacks, _) = asked(["pi", "pi"], by_name, 2);
        assert_eq!(lacks.len(), 1);
        assert!(
            lacks[0].starts_with("its files are on pi (/srv/pg)"),
            "{lacks:?}"
        );
    }

    #[test]
    fn a_host_that_is_named_instead_has_to_have_the_files() {
        let by_id = format!("node.id == {}", id(2));
        for constraint in [&by_id, "node.hostname == n2", "node.hostname in (n1, n2)"] {
            let (lacks, needed) = asked(["n1", "n2"], constraint, 2);
            assert!(lacks.is_empty(), "{constraint}: {lacks:?}");
            let [files] = &needed[..] else {
                panic!("{constraint}: {needed:?}")
            };
            assert!(files.contains("on n1 (/srv/pg)"), "{files}");
        }
    }

    /// Adds a node's record of the files.
    fn report(cluster: &mut Cluster, node: u8, generation: u64, to: Option<u8>) {
        let held = HeldVolume {
            volume: spec("").volumes[0].files(&slot()).unwrap(),
            generation,
            used: true,
            since: 5,
            backup: None,
            given: to.map(|to| Given { to: id(to), at: 9 }),
            succeeds: None,
            lineage: None,
            impediment: None,
            is_written: false,
        };
        let register = NodeRegister {
            node: id(node),
            version: Version {
                boot: 2 + u64::from(to.is_some()),
                seq: generation,
            },
            report: NodeReport {
                name: format!("n{node}"),
                volumes: vec![held],
                ..NodeReport::default()
            },
        };
        cluster.set_register(&Arc::new(register), false);
    }

    #[test]
    fn a_service_follows_only_files_that_were_given_and_taken() {
        let (mut cluster, key) = (cluster(["n1", "n2"]), slot().service);
        let mut spec = spec(&format!("node.id == {}", id(1)));
        let moved = |cluster: &Cluster, spec: &ServiceSpec| {
            let mut desired = Desired::default();
            let service = crate::engine::controller::tests::test_cluster::service(spec.clone(), 1);
            desired.services.insert(key.clone(), service);
            moved_to(cluster, &desired, &key).map(|given| given.to)
        };
        report(&mut cluster, 1, 1, Some(2));
        assert_eq!(moved(&cluster, &spec), None, "not taken yet");
        report(&mut cluster, 2, 2, None);
        assert_eq!(moved(&cluster, &spec), Some(id(2)));
        assert_eq!(lacks(&cluster, &key, &spec, slot().slot, id(1)).len(), 1);
        report(&mut cluster, 3, 3, None);
        assert_eq!(moved(&cluster, &spec), None, "never given to that node");
        report(&mut cluster, 2, 2, Some(3));
        assert_eq!(moved(&cluster, &spec), Some(id(3)));
        spec.policy.keeps_node = true;
        assert_eq!(moved(&cluster, &spec), None);
    }

    /// Such a service has the same files everywhere, or separate files on each host.
    #[test]
    fn a_service_that_names_no_node_is_not_tied() {
        let (lacks, needed) = asked(["n1", "n2"], "node.platform.os == linux", 2);
        assert!(lacks.is_empty() && needed.is_empty());
    }
}
