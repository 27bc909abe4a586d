use dunlin_state::model::{
    Availability, Claim, Constraint, ConstraintOp, NodeId, Resources, Slot, UpdateOrder,
    VolumeMount,
};

use super::test_cluster::{TestCluster, key, node_id, process_spec};

fn deployed(nodes: usize, replicas: u32) -> TestCluster {
    let mut cluster = TestCluster::new(nodes);
    cluster.deploy("web", process_spec(), replicas);
    assert!(cluster.run_until(1_000, |f| f.is_exact("web")).is_some());
    cluster.run(100);
    cluster.lowest = usize::MAX;
    cluster
}

#[test]
fn a_new_specification_rolls_out_one_by_one() {
    let mut cluster = deployed(3, 9);
    let mut spec = process_spec();
    spec.environment.insert("V".to_owned(), "2".to_owned());
    cluster.deploy("web", spec.clone(), 9);
    assert!(cluster.run_until(40_000, |f| f.is_exact("web")).is_some());
    assert_eq!(cluster.lowest, 8);
    cluster.lowest = usize::MAX;
    spec.environment.insert("V".to_owned(), "3".to_owned());
    spec.update.parallelism = 3;
    cluster.deploy("web", spec, 9);
    assert!(cluster.run_until(40_000, |f| f.is_exact("web")).is_some());
    assert!((6..9).contains(&cluster.lowest), "{}", cluster.lowest);
}

#[test]
fn a_broken_specification_stops_at_the_first_slot_and_a_good_one_supersedes_it() {
    let mut cluster = deployed(3, 9);
    let mut spec = process_spec();
    spec.image = "nonsense".to_owned();
    cluster.broken.insert(spec.image.clone());
    cluster.deploy("web", spec.clone(), 9);
    cluster.run(20_000);
    assert_eq!(cluster.lowest, 8);
    assert_eq!(cluster.served().len(), 8);
    spec.image = "sense".to_owned();
    cluster.deploy("web", spec, 9);
    assert!(cluster.run_until(40_000, |f| f.is_exact("web")).is_some());
    assert!(cluster.lowest >= 7, "{}", cluster.lowest);
}

#[test]
fn draining_hands_over_without_a_gap() {
    let mut cluster = deployed(3, 9);
    cluster.edit(|d| {
        d.nodes.entry(node_id(0)).or_default().availability = Availability::Drained;
    });
    let drained = |f: &TestCluster| f.claims().all(|(node, _)| node != node_id(0));
    assert!(
        cluster
            .run_until(10_000, |f| drained(f) && f.is_exact("web"))
            .is_some()
    );
    assert_eq!(cluster.lowest, 9);
    cluster.run(1_000);
    assert_eq!(cluster.running().len(), 9);
}

#[test]
fn draining_the_last_node_stops_nothing() {
    let mut cluster = deployed(1, 3);
    let drain = |cluster: &mut TestCluster, availability| {
        cluster.edit(|d| d.nodes.entry(node_id(0)).or_default().availability = availability);
    };
    drain(&mut cluster, Availability::Drained);
    cluster.run(10_000);
    assert_eq!(cluster.served().len(), 3);
    assert!(cluster.claims().all(|(_, c)| c.leaving));
    drain(&mut cluster, Availability::Active);
    cluster.run(100);
    assert!(cluster.is_exact("web"));
    assert_eq!(cluster.lowest, 3);
}

/// Two replicas with a drain timeout of 5 s, and the node of the second.
fn with_callers() -> (TestCluster, NodeId) {
    let mut cluster = TestCluster::new(2);
    let mut spec = process_spec();
    spec.drain_ms = Some(500);
    spec.traffic.drain_ms = Some(5_000);
    cluster.deploy("web", spec, 2);
    assert!(cluster.run_until(1_000, |f| f.is_exact("web")).is_some());
    cluster.run(2_000);
    let of_second = |(_, c): &(NodeId, Claim)| c.slot.slot == Slot::Replica(1);
    let holder = cluster.claims().find(of_second).unwrap().0;
    (cluster, holder)
}

fn scale(cluster: &mut TestCluster, replicas: u32) {
    cluster.edit(|d| d.services.get_mut(&key("web")).unwrap().replicas = replicas);
}

#[test]
fn a_replica_with_connections_runs_on_until_they_end() {
    let (mut cluster, holder) = with_callers();
    cluster.connect(holder, "web", &[1]);
    scale(&mut cluster, 1);
    cluster.run(2_000);
    assert_eq!((cluster.served().len(), cluster.running().len()), (1, 2));
    cluster.connect(holder, "web", &[]);
    cluster.run(300);
    assert_eq!(cluster.running().len(), 1, "its last client has left");
}

#[test]
fn connections_without_an_end_hold_a_replica_up_no_longer_than_proxies_let_them() {
    let (mut cluster, holder) = with_callers();
    cluster.connect(holder, "web", &[1]);
    scale(&mut cluster, 1);
    cluster.run(2_900);
    assert_eq!(cluster.running().len(), 2);
    // The replica has 2 s to close its connections before the proxies reset them.
    cluster.run(200);
    assert_eq!(cluster.running().len(), 1);
}

#[test]
fn a_replica_without_a_stand_in_is_replaced_without_waiting_for_connections() {
    let (mut cluster, _) = with_callers();
    scale(&mut cluster, 1);
    cluster.run(1_000);
    let holder = cluster.claims().next().unwrap().0;
    cluster.connect(holder, "web", &[0]);
    let mut spec = process_spec();
    spec.drain_ms = Some(500);
    spec.environment.insert("V".to_owned(), "2".to_owned());
    cluster.deploy("web", spec, 1);
    assert!(cluster.run_until(1_000, |f| f.is_exact("web")).is_some());
}

#[test]
fn an_explicit_drain_holds_even_the_only_replica_for_its_connections() {
    let (mut cluster, _) = with_callers();
    scale(&mut cluster, 1);
    cluster.run(1_000);
    let holder = cluster.claims().next().unwrap().0;
    cluster.connect(holder, "web", &[0]);
    let mut spec = process_spec();
    spec.drain_ms = Some(500);
    spec.traffic.drain_ms = Some(5_000);
    spec.environment.insert("V".to_owned(), "2".to_owned());
    cluster.deploy("web", spec, 1);
    assert!(cluster.run_until(2_000, |f| f.is_exact("web")).is_none());
    cluster.connect(holder, "web", &[]);
    assert!(cluster.run_until(1_000, |f| f.is_exact("web")).is_some());
}

#[test]
fn constraints_that_match_no_more_move_replicas_without_a_gap() {
    let mut cluster = deployed(3, 6);
    let mut spec = process_spec();
    spec.placement.constraints = vec![Constraint::new(
        "node.hostname",
        ConstraintOp::NotEqual,
        "n1",
    )];
    cluster.deploy("web", spec, 6);
    assert!(cluster.run_until(40_000, |f| f.is_exact("web")).is_some());
    assert!(cluster.claims().all(|(node, _)| node != node_id(1)));
    // In-place updates have a gap of one; moves have none.
    assert_eq!(cluster.lowest, 5);
}

#[test]
fn a_bigger_reservation_that_fits_nowhere_keeps_the_old_replicas() {
    let mut cluster = deployed(2, 2);
    let mut spec = process_spec();
    spec.reservation = Resources {
        cpu_millis: 5_000,
        ..Resources::ZERO
    };
    cluster.deploy("web", spec, 2);
    cluster.run(10_000);
    assert_eq!(cluster.served().len(), 2);
    let explanation = cluster
        .controller(0)
        .explain(&key("web"), cluster.now)
        .unwrap();
    let explained = explanation.slots.iter().any(|s| {
        s.message
            .as_deref()
            .is_some_and(|m| m.contains("needs 5.0 CPUs"))
    });
    assert!(explained, "{explanation:#?}");
}

/// A start-first update has no other node to use, and the service's data allows only one writer.
#[test]
fn an_update_never_runs_two_on_one_directory() {
    let directory = VolumeMount {
        source: "/srv/db".to_owned(),
        target: "/data".to_owned(),
        ..VolumeMount::default()
    };
    let volume = VolumeMount {
        source: "db".to_owned(),
        allow_empty: true,
        ..directory.clone()
    };
    for mount in [directory, volume] {
        let mut cluster = TestCluster::new(1);
        let mut spec = process_spec();
        spec.update.order = UpdateOrder::StartFirst;
        spec.volumes = vec![mount];
        cluster.deploy("db", spec.clone(), 1);
        assert!(cluster.run_until(5_000, |f| f.is_exact("db")).is_some());
        cluster.run(5_000);
        spec.environment.insert("V".to_owned(), "2".to_owned());
        cluster.deploy("db", spec, 1);
        let both = cluster.run_until(20_000, |f| f.running().len() > 1);
        assert_eq!(both, None);
        assert!(cluster.is_exact("db"));
        assert_eq!(cluster.started.len(), 2);
    }
}
