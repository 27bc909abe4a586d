//! Members of a quorum are spread, and go one at a time.

use std::collections::BTreeSet;

use dunlin_state::model::{Availability, NodeId, VolumeMount};

use super::test_cluster::{TestCluster, key, node_id, process_spec, service};

const MEMBERS: [&str; 3] = ["etcd1", "etcd2", "etcd3"];

fn deploy(cluster: &mut TestCluster, image: &str, has_data: bool) {
    let members = MEMBERS.map(|name| {
        let mut spec = process_spec();
        spec.image = image.to_owned();
        spec.policy.project = Some("store".to_owned());
        spec.policy.quorum = Some("etcd".to_owned());
        spec.volumes.extend(has_data.then(|| VolumeMount {
            source: name.to_owned(),
            target: "/data".to_owned(),
            ..VolumeMount::default()
        }));
        (key(name), service(spec, 1))
    });
    cluster.edit(|desired| desired.services.extend(members));
}

fn is_whole(cluster: &TestCluster) -> bool {
    MEMBERS.iter().all(|name| cluster.is_exact(name))
}

fn nodes(cluster: &TestCluster) -> BTreeSet<NodeId> {
    cluster.claims().map(|(node, _)| node).collect()
}

fn running(count: usize, has_data: bool) -> TestCluster {
    let mut cluster = TestCluster::new(count);
    deploy(&mut cluster, "etcd:1", has_data);
    cluster.run(5_000);
    assert!(is_whole(&cluster));
    cluster.lowest = usize::MAX;
    cluster
}

#[test]
fn members_get_a_node_each_even_if_one_is_slow() {
    for slow in 0..3 {
        let mut cluster = TestCluster::new(3);
        cluster.run(12_000);
        cluster.busy.insert(node_id(slow), 450);
        deploy(&mut cluster, "etcd:1", true);
        assert!(cluster.run_until(10_000, is_whole).is_some());
        assert_eq!(nodes(&cluster).len(), 3);
    }
    assert_eq!(nodes(&running(2, true)).len(), 2);
}

#[test]
fn an_update_takes_one_member_at_a_time() {
    for count in [1, 3] {
        let mut cluster = running(count, true);
        deploy(&mut cluster, "etcd:2", true);
        assert!(cluster.run_until(20_000, is_whole).is_some());
        assert_eq!(cluster.lowest, 2);
        assert!(cluster.claims().all(|(_, claim)| claim.message.is_none()));
    }
}

#[test]
fn an_update_waits_for_a_lost_member_and_says_so() {
    let mut cluster = running(3, true);
    cluster.kill(node_id(2));
    cluster.run(5_000);
    deploy(&mut cluster, "etcd:2", true);
    cluster.run(30_000);
    assert_eq!(cluster.lowest, 2);
    assert!(
        cluster
            .claims()
            .all(|(_, claim)| claim.message.unwrap().starts_with("waits for its quorum"))
    );
    cluster.boot(node_id(2));
    assert!(cluster.run_until(30_000, is_whole).is_some());
    assert_eq!(cluster.lowest, 2);
}

#[test]
fn drains_of_several_nodes_move_one_member_at_a_time() {
    let mut cluster = running(6, false);
    let before = nodes(&cluster);
    cluster.edit(|desired| {
        for node in &before {
            desired.nodes.entry(*node).or_default().availability = Availability::Drained;
        }
    });
    let moved = cluster.run_until(40_000, |cluster| {
        assert!(cluster.claims().filter(|(_, claim)| claim.leaving).count() <= 1);
        nodes(cluster).is_disjoint(&before)
    });
    assert!(moved.is_some());
    assert_eq!(nodes(&cluster).len(), 3);
}

#[test]
fn slots_get_a_node_each_even_if_one_is_slow() {
    for slow in 0..3 {
        let mut cluster = TestCluster::new(3);
        cluster.run(12_000);
        cluster.busy.insert(node_id(slow), 450);
        let mut spec = process_spec();
        spec.policy.quorum = Some("etcd".to_owned());
        cluster.edit(|desired| desired.services.extend([(key("etcd"), service(spec, 3))]));
        assert!(
            cluster
                .run_until(10_000, |cluster| cluster.is_exact("etcd"))
                .is_some()
        );
        assert_eq!(nodes(&cluster).len(), 3);
    }
}

#[test]
fn a_member_stays_until_its_successor_is_proven_and_a_later_drain_waits_for_it() {
    let mut cluster = running(5, false);
    let drain = |cluster: &mut TestCluster, name| {
        let (node, _) = cluster
            .claims()
            .find(|(_, claim)| claim.slot.service == key(name))
            .unwrap();
        cluster.edit(|desired| {
            desired.nodes.entry(node).or_default().availability = Availability::Drained
        });
    };
    drain(&mut cluster, "etcd3");
    cluster.run_until(1_000, |cluster| {
        cluster.claims().any(|(_, claim)| claim.leaving)
    });
    cluster.run(20);
    drain(&mut cluster, "etcd1");
    cluster.run(4_000);
    assert_eq!(cluster.claims().filter(|(_, claim)| claim.ready).count(), 4);
    assert_eq!(
        cluster.claims().filter(|(_, claim)| claim.leaving).count(),
        1
    );
}

#[test]
fn an_update_does_not_take_the_majority_while_a_member_is_stopped() {
    let mut cluster = running(3, true);
    deploy(&mut cluster, "etcd:2", true);
    cluster.edit(|desired| desired.services.get_mut(&key("etcd1")).unwrap().running = false);
    cluster.run(20_000);
    assert_eq!(cluster.lowest, 2);
}

#[test]
fn members_outlast_the_empty_copies_of_a_node_that_was_cut_off() {
    let mut cluster = running(5, false);
    let before = nodes(&cluster);
    let idle: Vec<_> = (0..5)
        .map(node_id)
        .filter(|node| !before.contains(node))
        .collect();
    cluster.split(&idle);
    assert!(
        cluster
            .run_until(60_000, |cluster| cluster
                .claims()
                .filter(|(_, claim)| claim.ready)
                .count()
                == 6)
            .is_some()
    );
    cluster.heal();
    cluster.run(20_000);
    assert!(is_whole(&cluster));
    assert_eq!(nodes(&cluster), before);
}
