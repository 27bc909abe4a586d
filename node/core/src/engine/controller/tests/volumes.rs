//! Slots go where their data is, and nowhere else.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::desired::NodeIntent;
use dunlin_state::model::{
    Availability, NodeId, ServiceSpec, Slot, VolumeId, VolumeMount, VolumeScope,
};

use super::test_cluster::{TestCluster, key, node_id, process_spec};
use crate::placement::{DataNode, Reason, Verdict};

fn spec(scope: VolumeScope, allow_empty: bool) -> ServiceSpec {
    ServiceSpec {
        volumes: vec![VolumeMount {
            source: "data".to_owned(),
            target: "/data".to_owned(),
            scope,
            allow_empty,
            ..VolumeMount::default()
        }],
        ..process_spec()
    }
}

fn homes(cluster: &TestCluster, name: &str) -> BTreeMap<Slot, NodeId> {
    let claims = cluster
        .claims()
        .filter(|(_, c)| c.slot.service == key(name));
    claims
        .map(|(node, claim)| (claim.slot.slot, node))
        .collect()
}

fn index(node: NodeId) -> usize {
    (0..9).find(|index| node_id(*index) == node).unwrap()
}

#[test]
fn replicas_that_share_a_volume_share_a_node() {
    let mut cluster = TestCluster::new(3);
    cluster.deploy("db", spec(VolumeScope::Node, false), 3);
    assert!(cluster.run_until(20_000, |f| f.is_exact("db")).is_some());
    let nodes: BTreeSet<NodeId> = homes(&cluster, "db").into_values().collect();
    assert_eq!(nodes.len(), 1);
    // Another service that names the volume follows it.
    cluster.deploy("backup", spec(VolumeScope::Node, false), 1);
    assert!(
        cluster
            .run_until(20_000, |f| f.is_exact("backup"))
            .is_some()
    );
    assert_eq!(nodes, homes(&cluster, "backup").into_values().collect());
}

#[test]
fn each_slot_goes_back_to_its_own_data() {
    let mut cluster = TestCluster::new(3);
    cluster.deploy("db", spec(VolumeScope::Replica, false), 3);
    assert!(cluster.run_until(20_000, |f| f.is_exact("db")).is_some());
    let before = homes(&cluster, "db");
    let nodes: BTreeSet<NodeId> = before.values().copied().collect();
    assert_eq!(nodes.len(), 3, "they spread as always");
    cluster.edit(|d| d.services.get_mut(&key("db")).unwrap().running = false);
    cluster.run(10_000);
    assert_eq!(cluster.claims().count(), 0);
    cluster.edit(|d| d.services.get_mut(&key("db")).unwrap().running = true);
    assert!(cluster.run_until(20_000, |f| f.is_exact("db")).is_some());
    assert_eq!(homes(&cluster, "db"), before);
}

#[test]
fn no_replica_starts_empty_away_from_its_data() {
    let mut cluster = TestCluster::new(3);
    cluster.deploy("db", spec(VolumeScope::Node, false), 1);
    assert!(cluster.run_until(20_000, |f| f.is_exact("db")).is_some());
    let home = homes(&cluster, "db")[&Slot::Replica(0)];
    cluster.kill(home);
    cluster.run(60_000);
    assert_eq!(cluster.running().len(), 0);
    let asked = (index(home) + 1) % 3;
    let explanation = cluster
        .controller(asked)
        .explain(&key("db"), cluster.now)
        .unwrap();
    let name = format!("n{}", index(home));
    for node in explanation.nodes.iter().filter(|n| n.node != home) {
        let Verdict::Refused(reasons) = &node.verdict else {
            panic!("{node:?} would take it");
        };
        let explained = reasons.iter().any(|reason| {
            matches!(reason, Reason::DataElsewhere(at) if at.name == name && matches!(at.data_node, DataNode::Silent { since: Some(_) }))
        });
        assert!(explained, "{reasons:?}");
    }
    let cause = explanation.cause.unwrap();
    assert!(
        cause.contains("the data of volume default/data is on"),
        "{cause}"
    );
    // The node comes back, and the replica continues with its data.
    cluster.boot(home);
    assert!(cluster.run_until(30_000, |f| f.is_exact("db")).is_some());
    assert_eq!(homes(&cluster, "db")[&Slot::Replica(0)], home);
}

#[test]
fn an_empty_volume_is_made_where_it_is_allowed() {
    let mut cluster = TestCluster::new(3);
    cluster.deploy("cache", spec(VolumeScope::Node, true), 1);
    assert!(cluster.run_until(20_000, |f| f.is_exact("cache")).is_some());
    let home = homes(&cluster, "cache")[&Slot::Replica(0)];
    cluster.kill(home);
    assert!(cluster.run_until(20_000, |f| f.is_exact("cache")).is_some());
    let other = homes(&cluster, "cache")[&Slot::Replica(0)];
    assert_ne!(other, home);
    cluster.boot(home);
    cluster.run(10_000);
    // Both copies are shown, and the later one is authoritative.
    let copies = cluster.controller(index(other)).volumes();
    let counts: Vec<(NodeId, bool)> = copies.iter().map(|c| (c.node, c.counts)).collect();
    assert_eq!(counts.len(), 2);
    assert!(counts.contains(&(other, true)) && counts.contains(&(home, false)));
}

/// Two services that name one volume are auctioned by different nodes at the same moment.
#[test]
fn of_two_that_make_one_volume_at_once_one_gives_way() {
    for seed in 0..20 {
        let mut cluster = TestCluster::new(5);
        cluster.run(seed);
        for name in ["a", "b", "c", "d"] {
            cluster.deploy(name, spec(VolumeScope::Node, false), 1);
        }
        let all = |f: &TestCluster| ["a", "b", "c", "d"].iter().all(|name| f.is_exact(name));
        assert!(cluster.run_until(40_000, all).is_some());
        cluster.run(2_000);
        let nodes: BTreeSet<NodeId> = cluster.claims().map(|(node, _)| node).collect();
        assert_eq!(nodes.len(), 1, "seed {seed}");
        assert_eq!(
            cluster.controller(0).volumes().len(),
            1,
            "nothing else was written to"
        );
    }
}

#[test]
fn a_drain_says_why_data_keeps_a_replica() {
    let mut cluster = TestCluster::new(3);
    cluster.deploy("db", spec(VolumeScope::Node, false), 1);
    assert!(cluster.run_until(20_000, |f| f.is_exact("db")).is_some());
    let home = homes(&cluster, "db")[&Slot::Replica(0)];
    cluster.edit(|d| {
        let intent = NodeIntent {
            availability: Availability::Drained,
            ..NodeIntent::default()
        };
        d.nodes.insert(home, intent);
    });
    cluster.run(20_000);
    let claim = cluster.claims().next().unwrap().1;
    assert!(claim.ready && claim.leaving, "it goes on meanwhile");
    let message = claim.message.unwrap();
    assert!(message.contains("until volume default/data"), "{message}");
    // A user moves the data to another node, so now the replica can move.
    let other = node_id((index(home) + 1) % 3);
    let volume: VolumeId = "data".parse().unwrap();
    cluster.put_volume(other, volume);
    let moved = |f: &TestCluster| f.is_exact("db") && homes(f, "db")[&Slot::Replica(0)] == other;
    assert!(cluster.run_until(30_000, moved).is_some());
}

/// A replica is updated on the node with its data, even with start-first order.
#[test]
fn an_update_stays_with_the_data() {
    let mut cluster = TestCluster::new(3);
    cluster.deploy("db", spec(VolumeScope::Node, false), 1);
    assert!(cluster.run_until(20_000, |f| f.is_exact("db")).is_some());
    let home = homes(&cluster, "db");
    let mut next = spec(VolumeScope::Node, false);
    next.update.order = dunlin_state::model::UpdateOrder::StartFirst;
    next.image = "web:2".to_owned();
    cluster.deploy("db", next, 1);
    cluster.run(1_000);
    assert!(cluster.run_until(30_000, |f| f.is_exact("db")).is_some());
    assert_eq!(homes(&cluster, "db"), home);
}

#[test]
fn a_replica_that_stays_for_its_data_says_so_only_while_its_node_is_drained() {
    let mut cluster = TestCluster::new(2);
    cluster.deploy("db", spec(VolumeScope::Node, false), 1);
    assert!(cluster.run_until(20_000, |f| f.is_exact("db")).is_some());
    let home = homes(&cluster, "db")[&Slot::Replica(0)];
    let message = |cluster: &TestCluster| {
        let claims = cluster.claims().map(|(_, claim)| claim);
        claims.last().unwrap().message
    };
    for (availability, says) in [(Availability::Drained, true), (Availability::Active, false)] {
        cluster.edit(|d| d.nodes.entry(home).or_default().availability = availability);
        cluster.run(1_000);
        assert_eq!(message(&cluster).is_some(), says, "{:?}", message(&cluster));
    }
}

/// Deploys a service with a new volume. Returns the node that has reserved it, before its replica starts.
fn reserve(cluster: &mut TestCluster) -> NodeId {
    cluster.deploy("db", spec(VolumeScope::Node, false), 1);
    let claimed = cluster.run_until(20_000, |f| f.claims().count() == 1);
    assert!(claimed.is_some() && cluster.running().is_empty());
    homes(cluster, "db")[&Slot::Replica(0)]
}

#[test]
fn a_new_volume_waits_for_its_peers_but_not_on_a_single_node() {
    for nodes in [1, 3] {
        let mut cluster = TestCluster::new(nodes);
        reserve(&mut cluster);
        assert!(cluster.run_until(1_000, |f| f.is_exact("db")).is_some());
    }
}

#[test]
fn a_new_volume_without_answers_starts_late_and_ranks_last() {
    let mut cluster = TestCluster::new(3);
    let first = reserve(&mut cluster);
    let runs = |f: &TestCluster| f.running().iter().any(|(node, _)| *node == first);
    cluster.split(&[first]);
    assert_eq!(cluster.run_until(19_000, runs), None);
    assert!(cluster.run_until(5_000, runs).is_some());
    let volumes = cluster.controller(index(first)).volumes();
    let own = volumes.iter().find(|copy| copy.node == first).unwrap();
    assert!(own.held.since + 5_000 > cluster.now().wall, "{own:?}");
}
