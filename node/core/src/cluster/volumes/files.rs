//! Host files that services use through bind mounts.
//!
//! Only a service that names its nodes is tied to its files. For other services, either every host has its own files or
//! all hosts have the same. The specification says where a tied service runs, and this module keeps it from starting
//! there without its data: a different node with the same name does not take it, and a node that is named instead of
//! the original must have the files, which its runtime checks.

use dunlin_state::model::{Constraint, NodeId, ServiceSpec, SlotId, VolumeId};

use super::{DataNode, Elsewhere};
use crate::cluster::Cluster;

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
pub(super) fn kept_elsewhere<'a>(
    cluster: &'a Cluster,
    spec: &'a ServiceSpec,
    slot: &'a SlotId,
    node: NodeId,
) -> impl Iterator<Item = Elsewhere> + 'a {
    elsewhere(cluster, spec, slot, node)
        .filter(move |files| !is_named_instead(cluster, spec, node, files.node))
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

    use dunlin_state::model::{HeldVolume, NodeRegister, NodeReport, Slot, Version, VolumeMount};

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

    /// Such a service has the same files everywhere, or separate files on each host.
    #[test]
    fn a_service_that_names_no_node_is_not_tied() {
        let (lacks, needed) = asked(["n1", "n2"], "node.platform.os == linux", 2);
        assert!(lacks.is_empty() && needed.is_empty());
    }
}
