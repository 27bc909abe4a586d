//! Updates of global services on hosts that vanish, leave or are cordoned.

use dunlin_state::model::{Availability, Mode, NodeId};

use super::*;

fn everywhere(number: u32) -> ServiceSpec {
    let mut spec = version(number);
    spec.mode = Mode::Global;
    spec.update.monitor_ms = 5_000;
    spec
}

fn fleet() -> TestCluster {
    let mut cluster = TestCluster::new(5);
    cluster.deploy("web", everywhere(1), 0);
    cluster.run(20_000);
    cluster
}

/// Returns the host that tries the update first.
fn begin(cluster: &mut TestCluster, spec: ServiceSpec) -> NodeId {
    roll(cluster, spec, |_| {});
    cluster
        .run_until(20_000, |f| !updated(f).is_empty())
        .unwrap();
    cluster.run(1_000);
    match updated(cluster)[..] {
        [Slot::Node(first)] => first,
        ref others => panic!("{others:?}"),
    }
}

fn wanted(cluster: &TestCluster) -> u32 {
    cluster
        .controller(4)
        .explain(&key("web"), cluster.now)
        .unwrap()
        .wanted
}

#[test]
fn an_update_stops_at_the_first_host_that_vanishes_until_it_is_resumed() {
    let mut cluster = fleet();
    let first = begin(&mut cluster, everywhere(2));
    cluster.kill(first);
    cluster.run(60_000);
    assert_eq!((updated(&cluster), wanted(&cluster)), (vec![], 5));
    let proposed = format!("{:?}", cluster.proposed);
    assert!(
        proposed.contains("Pause") && proposed.contains("stopped answering"),
        "{proposed}"
    );
    steer(&mut cluster, |rollout| rollout.round += 1);
    cluster.run(60_000);
    assert_eq!((updated(&cluster).len(), wanted(&cluster)), (4, 4));
}

#[test]
fn hosts_may_vanish_within_the_failure_ratio() {
    let (mut cluster, mut spec) = (fleet(), everywhere(2));
    spec.update.max_failure_permille = 200;
    let first = begin(&mut cluster, spec);
    cluster.kill(first);
    cluster.run(60_000);
    assert_eq!(updated(&cluster).len(), 4);
}

#[test]
fn a_host_that_is_cut_off_blames_no_update() {
    let mut cluster = fleet();
    assert_ne!(begin(&mut cluster, everywhere(2)), node_id(4));
    cluster.split(&[node_id(4)]);
    cluster.run(60_000);
    assert_eq!(updated(&cluster).len(), 4);
    assert!(!format!("{:?}", cluster.proposed).contains("Pause"));
}

#[test]
fn the_replica_of_a_cordoned_host_is_still_wanted() {
    let mut cluster = fleet();
    cluster.edit(|desired| {
        desired.nodes.entry(node_id(0)).or_default().availability = Availability::Cordoned;
    });
    cluster.run(1_000);
    assert_eq!((cluster.served().len(), wanted(&cluster)), (5, 5));
}

#[test]
fn a_leaving_host_does_not_claim_its_slot_again() {
    let mut cluster = fleet();
    cluster.leave(node_id(0));
    cluster.run(10_000);
    let events = cluster.reported.len();
    cluster.run(60_000);
    assert_eq!(
        (cluster.reported.len(), cluster.claims().count()),
        (events, 4)
    );
}

#[test]
fn a_hub_pauses_an_update_that_has_cut_off_all_devices_at_once() {
    let mut cluster = TestCluster::new(5);
    let [first, second] = [1, 2].map(|number| {
        let mut spec = everywhere(number);
        spec.update.parallelism = 4;
        spec.placement.constraints = vec![format!("node.id!={}", node_id(4)).parse().unwrap()];
        spec
    });
    cluster.deploy("web", first, 0);
    cluster.run(20_000);
    roll(&mut cluster, second, |_| {});
    cluster
        .run_until(20_000, |f| updated(f).len() == 4)
        .unwrap();
    cluster.run(1_000);
    (0..4).for_each(|index| cluster.kill(node_id(index)));
    cluster.run(60_000);
    assert!(format!("{:?}", cluster.proposed).contains("stopped answering"));
    steer(&mut cluster, |rollout| rollout.round += 1);
    cluster.run(1_000);
    assert_eq!(wanted(&cluster), 4, "a resume proves nothing");
}

#[test]
fn a_confined_update_runs_no_command_in_a_privileged_replica() {
    for (image, passes) in [("", 0), ("web:2", 5)] {
        let mut cluster = TestCluster::new(5);
        let process = |number: u32| ServiceSpec {
            image: String::new(),
            command: vec![number.to_string()],
            mode: Mode::Global,
            ..ServiceSpec::default()
        };
        cluster.deploy("web", process(1), 0);
        cluster.run(20_000);
        cluster.unwell.extend(cluster.started.clone());
        let mut spec = ServiceSpec {
            image: image.to_owned(),
            ..process(2)
        };
        spec.policy.update_when = vec!["false".to_owned()];
        roll(&mut cluster, spec, |_| {});
        cluster.run(30_000);
        assert_eq!(updated(&cluster).len(), passes, "{image}");
    }
}
