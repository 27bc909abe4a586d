//! Data that containers have written stays with their slots, and they are not replaced while their engine is down.

use dunlin_state::desired::NodeIntent;
use dunlin_state::model::{Availability, NodeId, ServiceSpec};

use super::test_cluster::{TestCluster, key, node_id, process_spec};
use crate::placement::{Reason, Verdict};

fn database() -> ServiceSpec {
    ServiceSpec {
        image: "database".to_owned(),
        ..process_spec()
    }
}

/// A running database with a volume declared by its image, and its node.
fn running(nodes: usize) -> (TestCluster, NodeId) {
    let mut cluster = TestCluster::new(nodes);
    let place = ("database".to_owned(), "/var/data".to_owned());
    cluster.image_volumes.extend([place]);
    cluster.deploy("db", database(), 1);
    assert!(cluster.run_until(20_000, |f| f.is_exact("db")).is_some());
    cluster.run(1_000);
    let home = holder(&cluster);
    (cluster, home)
}

fn holder(cluster: &TestCluster) -> NodeId {
    cluster.claims().next().expect("no node claims the slot").0
}

fn message(cluster: &TestCluster) -> String {
    let (_, claim) = cluster.claims().next().expect("no node claims the slot");
    claim.message.unwrap_or_default()
}

fn set_running(cluster: &mut TestCluster, running: bool) {
    cluster.edit(|d| d.services.get_mut(&key("db")).unwrap().running = running);
    cluster.run(10_000);
}

fn index(node: NodeId) -> usize {
    (0..9).find(|index| node_id(*index) == node).unwrap()
}

#[test]
fn an_images_volume_holds_its_slot_while_its_node_lives() {
    let (mut cluster, home) = running(3);
    let volumes = cluster.controller(0).volumes();
    let names: Vec<String> = volumes.iter().map(|v| v.held.volume.to_string()).collect();
    assert_eq!(names, ["default/anonymous.var.data@db.0"]);
    set_running(&mut cluster, false);
    assert_eq!(cluster.claims().count(), 0);
    set_running(&mut cluster, true);
    assert!(cluster.is_exact("db"));
    assert_eq!(holder(&cluster), home, "it goes back to its data");
    cluster.edit(|d| {
        let intent = NodeIntent {
            availability: Availability::Drained,
            ..NodeIntent::default()
        };
        d.nodes.insert(home, intent);
    });
    cluster.run(20_000);
    assert_eq!(holder(&cluster), home);
    let message = message(&cluster);
    assert!(
        message.contains("anonymous.var.data@db.0 has moved"),
        "{message}"
    );
}

#[test]
fn a_slot_whose_node_is_gone_begins_anew_and_says_so() {
    let (mut cluster, home) = running(3);
    cluster.kill(home);
    assert!(cluster.run_until(20_000, |f| f.is_exact("db")).is_some());
    cluster.run(1_000);
    let name = format!("n{}", index(home));
    let left = format!("is on {name}, which does not answer");
    let message = message(&cluster);
    assert!(message.contains("begins with an empty volume"), "{message}");
    assert!(message.contains(&left), "{message}");
    let events = cluster.reported.iter().filter(|text| text.contains(&left));
    assert_eq!(events.count(), 1);
    // The data on the returning node is kept but not used.
    let now = holder(&cluster);
    cluster.boot(home);
    cluster.run(20_000);
    assert!(cluster.is_exact("db") && holder(&cluster) == now);
    let copies = cluster.controller(index(now)).volumes();
    let counts = copies.iter().map(|copy| (copy.node, copy.counts));
    let counts: std::collections::BTreeMap<NodeId, bool> = counts.collect();
    assert_eq!(counts, [(now, true), (home, false)].into());
}

#[test]
fn an_older_copy_does_not_replace_the_newer_one_by_being_used() {
    let (mut cluster, first) = running(2);
    let lose = |cluster: &mut TestCluster| {
        let lost = holder(cluster);
        cluster.kill(lost);
        assert!(cluster.run_until(60_000, |f| f.is_exact("db")).is_some());
        cluster.run(1_000);
        cluster.boot(lost);
        cluster.run(20_000);
    };
    lose(&mut cluster);
    lose(&mut cluster);
    let copies = cluster.controller(0).volumes();
    assert!(copies.iter().all(|one| one.counts == (one.node != first)));
    assert_eq!(copies.len(), 2);
}

#[test]
fn a_stopped_service_keeps_its_container_until_it_is_removed() {
    let (mut cluster, home) = running(1);
    set_running(&mut cluster, false);
    assert_eq!(cluster.removed, []);
    // A restart of the daemon does not lose the container either.
    cluster.kill_daemon(home);
    cluster.boot(home);
    cluster.run(5_000);
    set_running(&mut cluster, true);
    assert_eq!(cluster.removed, []);
    set_running(&mut cluster, false);
    cluster.edit(|d| {
        d.services.remove(&key("db"));
    });
    cluster.run(1_000);
    let last = cluster.started.last().unwrap().clone();
    assert!(cluster.removed.contains(&(home, last)));
}

#[test]
fn a_start_after_a_restart_of_the_daemon_has_a_new_epoch() {
    let (mut cluster, home) = running(1);
    let first = cluster.started[0].clone();
    set_running(&mut cluster, false);
    cluster.kill_daemon(home);
    cluster.leave_dead(home, &first, 143);
    cluster.boot(home);
    cluster.run(5_000);
    set_running(&mut cluster, true);
    let epochs: Vec<u64> = cluster.started.iter().map(|id| id.epoch).collect();
    assert_eq!(epochs, [1, 2]);
    assert!(cluster.is_exact("db"));
}

#[test]
fn a_container_goes_when_its_slot_runs_elsewhere() {
    let (mut cluster, home) = running(2);
    cluster.image_volumes.clear();
    let mut other = database();
    other.image = "stateless".to_owned();
    cluster.deploy("web", other, 1);
    assert!(cluster.run_until(20_000, |f| f.is_exact("web")).is_some());
    let (old, claim) = cluster
        .claims()
        .find(|(_, c)| c.slot.service == key("web"))
        .unwrap();
    let started = cluster.running();
    let (_, workload) = started
        .iter()
        .find(|(_, w)| w.slot == claim.slot)
        .unwrap()
        .clone();
    cluster.edit(|d| {
        let intent = NodeIntent {
            availability: Availability::Drained,
            ..NodeIntent::default()
        };
        d.nodes.insert(old, intent);
    });
    let gone = |f: &TestCluster| f.removed.contains(&(old, workload.clone()));
    assert!(cluster.run_until(30_000, gone).is_some());
    assert_eq!(holder(&cluster), home);
}

#[test]
fn what_has_an_image_runs_in_a_container_or_not_at_all() {
    let mut cluster = TestCluster::new(1);
    cluster.set_engine(node_id(0), false);
    cluster.deploy("db", database(), 1);
    cluster.run(30_000);
    assert_eq!(cluster.started, []);
    let explanation = cluster
        .controller(0)
        .explain(&key("db"), cluster.now)
        .unwrap();
    let docker = Reason::Runtime("docker".to_owned());
    let refused = Verdict::Refused(vec![docker]);
    assert_eq!(explanation.nodes[0].verdict, refused);
    cluster.set_engine(node_id(0), true);
    assert!(cluster.run_until(10_000, |f| f.is_exact("db")).is_some());
}

#[test]
fn a_stopped_service_starts_where_its_files_are() {
    let mut cluster = TestCluster::new(5);
    for round in 0..5 {
        let name = format!("web{round}");
        cluster.deploy(&name, database(), 1);
        assert!(cluster.run_until(20_000, |f| f.is_exact(&name)).is_some());
        let home = holder(&cluster);
        let set = |cluster: &mut TestCluster, running| {
            cluster.edit(|d| d.services.get_mut(&key(&name)).unwrap().running = running);
            cluster.run(5_000);
        };
        set(&mut cluster, false);
        // Its node is the fullest now.
        let mut other = process_spec();
        other.reservation.cpu_millis = 3_000;
        let place = format!("node.hostname == n{}", index(home));
        other.placement.constraints = vec![place.parse().unwrap()];
        cluster.deploy("other", other, 1);
        cluster.run(5_000);
        set(&mut cluster, true);
        assert!(cluster.is_exact(&name));
        let mut claims = cluster.claims();
        let (now, _) = claims.find(|(_, c)| c.slot.service == key(&name)).unwrap();
        assert_eq!(now, home);
        drop(claims);
        cluster.edit(|d| d.services.clear());
        cluster.run(5_000);
    }
}

/// Docker is late at boot, or is being restarted: its containers are found again, or started again.
#[test]
fn a_slot_waits_for_its_engine() {
    let (mut cluster, home) = running(1);
    cluster.kill_daemon(home);
    cluster.set_engine(home, false);
    cluster.boot(home);
    cluster.run(120_000);
    let why = message(&cluster);
    assert!(why.contains("neither Docker nor Podman answers"), "{why}");
    assert_eq!(cluster.started.len(), 1);
    cluster.set_engine(home, true);
    assert!(cluster.run_until(5_000, |f| f.is_exact("db")).is_some());
    assert_eq!(cluster.started.len(), 1, "it has run all the time");
    let (_, workload) = cluster.running().remove(0);
    cluster.set_engine(home, false);
    cluster.exit(home, workload, 143);
    cluster.run(30_000);
    assert_eq!(cluster.started.len(), 1, "nothing else can start it");
    cluster.set_engine(home, true);
    assert!(cluster.run_until(2_000, |f| f.is_exact("db")).is_some());
    assert_eq!(cluster.removed, []);
}

#[test]
fn another_node_takes_over_from_an_engine_that_does_not_come_back() {
    let (mut cluster, home) = running(2);
    cluster.image_volumes.clear();
    let mut web = database();
    web.image = "stateless".to_owned();
    cluster.deploy("web", web, 1);
    assert!(cluster.run_until(20_000, |f| f.is_exact("web")).is_some());
    let of_web = |f: &TestCluster| {
        let mut claims = f.claims();
        claims
            .find(|(_, c)| c.slot.service == key("web"))
            .map(|(node, _)| node)
    };
    let old = of_web(&cluster).unwrap();
    assert_ne!(old, home, "they spread");
    let workload = cluster.running().into_iter().find(|(node, _)| *node == old);
    cluster.set_engine(old, false);
    cluster.exit(old, workload.unwrap().1, 137);
    cluster.run(4_000);
    assert_eq!(of_web(&cluster), Some(old), "engines come back");
    let moved = |f: &TestCluster| f.is_exact("web") && of_web(f) == Some(home);
    assert!(cluster.run_until(6_000, moved).is_some());
}

/// The runtime remembers the ended attempt, and would report its end again.
#[test]
fn what_is_done_is_done_again_by_another_specification() {
    let mut cluster = TestCluster::new(1);
    let mut once = database();
    once.restart.condition = dunlin_state::model::RestartCondition::OnFailure;
    cluster.deploy("once", once.clone(), 1);
    assert!(
        cluster
            .run_until(5_000, |f| !f.running().is_empty())
            .is_some()
    );
    let (node, first) = cluster.running().remove(0);
    cluster.exit(node, first.clone(), 0);
    cluster.run(20_000);
    let (_, claim) = cluster.claims().next().unwrap();
    assert_eq!(claim.phase, dunlin_state::model::Phase::Completed);
    assert_eq!(cluster.started.len(), 1);
    // The container is still known after a restart of the daemon, and is removed when its successor has ended.
    cluster.leave_dead(node, &first, 0);
    cluster.kill_daemon(node);
    cluster.boot(node);
    cluster.run(5_000);
    assert_eq!((cluster.started.len(), cluster.removed.len()), (1, 0));
    once.command = vec!["again".to_owned()];
    cluster.deploy("once", once, 1);
    assert!(
        cluster
            .run_until(5_000, |f| !f.running().is_empty())
            .is_some()
    );
    let (_, second) = cluster.running().remove(0);
    assert_ne!(second, first);
    cluster.exit(node, second, 0);
    cluster.run(1_000);
    assert_eq!(cluster.removed, [(node, first)]);
}

#[test]
fn a_replica_is_ready_once_it_has_opened_an_undeclared_port() {
    let mut cluster = TestCluster::new(1);
    cluster.exposes.insert("web".to_owned(), (8_000, 2_000));
    let web = |version: &str| ServiceSpec {
        image: "web".to_owned(),
        environment: [("VERSION".to_owned(), version.to_owned())].into(),
        ..ServiceSpec::default()
    };
    let ready = |cluster: &TestCluster| cluster.claims().filter(|(_, claim)| claim.ready).count();
    cluster.deploy("web", web("1"), 1);
    cluster.run(1_500);
    assert_eq!(ready(&cluster), 0, "the port is not open yet");
    cluster.run(2_500);
    assert_eq!(ready(&cluster), 1);

    // A custom command may run a different program from the image, but the predecessor's ports are known.
    let worker = |version| ServiceSpec {
        command: vec!["work".to_owned()],
        ..web(version)
    };
    cluster.deploy("worker", worker("1"), 1);
    cluster.run(1_000);
    assert_eq!(ready(&cluster), 2);
    cluster.run(2_000);
    cluster.deploy("worker", worker("2"), 1);
    cluster.run(1_500);
    assert_eq!(ready(&cluster), 1);
    cluster.run(2_500);
    assert_eq!(ready(&cluster), 2);
}

#[test]
fn a_call_to_an_undeclared_port_ends_before_the_replica_does() {
    let mut cluster = TestCluster::new(2);
    cluster.exposes.insert("web".to_owned(), (8_000, 100));
    let web = |version: &str| ServiceSpec {
        image: "web".to_owned(),
        environment: [("VERSION".to_owned(), version.to_owned())].into(),
        ..ServiceSpec::default()
    };
    cluster.deploy("web", web("1"), 1);
    cluster.run(3_000);
    let before = cluster.running();
    cluster.connect(before[0].0, "web", &[0]);
    cluster.deploy("web", web("2"), 1);
    cluster.run(1_000);
    assert_eq!(cluster.running(), before, "a client is still connected");
    cluster.connect(before[0].0, "web", &[]);
    let replaced = |f: &TestCluster| f.is_exact("web") && f.running() != before;
    assert!(cluster.run_until(5_000, replaced).is_some());
}
