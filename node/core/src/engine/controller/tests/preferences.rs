//! Affinity and spreading over labels, between nodes.

use std::collections::BTreeMap;

use dunlin_state::model::{Slot, SpreadRule};

use super::placing::per_node;
use super::test_cluster::{TestCluster, key, node_id, process_spec};

/// Six nodes: three in zone a, two in b, one in c.
fn zones() -> TestCluster {
    TestCluster::with(6, |config| {
        let zone = ["a", "a", "a", "b", "b", "c"][config.seed as usize % 6];
        config.labels.insert("zone".to_owned(), zone.to_owned());
    })
}

fn per_zone(cluster: &TestCluster) -> BTreeMap<&'static str, usize> {
    let mut zones = BTreeMap::new();
    for (node, count) in per_node(cluster) {
        let index = (0..6_usize).find(|i| node_id(*i) == node).unwrap();
        let zone = ["a", "a", "a", "b", "b", "c"][index];
        *zones.entry(zone).or_insert(0) += count;
    }
    zones
}

#[test]
fn replicas_are_dealt_out_over_the_values_of_a_label() {
    let mut cluster = zones();
    let mut spec = process_spec();
    spec.placement.spread = vec![SpreadRule::over("node.labels.zone")];
    cluster.deploy("web", spec, 6);
    assert!(cluster.run_until(5_000, |f| f.is_exact("web")).is_some());
    assert_eq!(
        per_zone(&cluster),
        BTreeMap::from([("a", 2), ("b", 2), ("c", 2)])
    );
    // Existing replicas count when the service is scaled up.
    cluster.edit(|d| d.services.get_mut(&key("web")).unwrap().replicas = 9);
    assert!(cluster.run_until(5_000, |f| f.is_exact("web")).is_some());
    assert_eq!(
        per_zone(&cluster),
        BTreeMap::from([("a", 3), ("b", 3), ("c", 3)])
    );
}

#[test]
fn too_uneven_waits_and_is_explained() {
    let mut cluster = zones();
    let mut spec = process_spec();
    spec.placement.max_per_node = Some(1);
    spec.placement.spread = vec![SpreadRule {
        max_skew: Some(1),
        ..SpreadRule::over("node.labels.zone")
    }];
    cluster.deploy("web", spec, 6);
    cluster.run(10_000);
    // One node is in c: with one replica there, a and b may have two.
    assert_eq!(
        per_zone(&cluster),
        BTreeMap::from([("a", 2), ("b", 2), ("c", 1)])
    );
    let explanation = cluster
        .controller(0)
        .explain(&key("web"), cluster.now)
        .unwrap();
    let cause = explanation.cause.unwrap();
    assert!(
        cause.starts_with("1 replica cannot be placed on any node"),
        "{cause}"
    );
    let explained = explanation
        .nodes
        .iter()
        .any(|node| format!("{:?}", node.verdict).contains("Skew"));
    assert!(explained, "{:#?}", explanation.nodes);
}

#[test]
fn a_follower_goes_where_the_other_is_and_waits_for_it() {
    let mut cluster = TestCluster::new(5);
    let mut spec = process_spec();
    spec.placement.affinity = vec![key("db")];
    cluster.deploy("web", spec, 2);
    cluster.run(3_000);
    assert!(cluster.served().is_empty());
    cluster.deploy("db", process_spec(), 1);
    assert!(
        cluster
            .run_until(20_000, |f| f.is_exact("web") && f.is_exact("db"))
            .is_some()
    );
    let of = |name: &str| {
        let claims = cluster
            .claims()
            .filter(|(_, c)| c.slot.service == key(name));
        claims
            .map(|(node, c)| (c.slot.slot, node))
            .collect::<BTreeMap<_, _>>()
    };
    let db = of("db")[&Slot::Replica(0)];
    assert!(of("web").values().all(|node| *node == db));
}
