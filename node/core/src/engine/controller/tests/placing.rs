use std::collections::BTreeMap;

use dunlin_state::model::{
    Availability, Constraint, ConstraintOp, Mode, Resources, ServiceSpec, Slot,
};

use super::test_cluster::{TestCluster, key, node_id, process_spec, service};
use crate::placement::{Reason, Verdict};

fn reserving(cpu_millis: u64) -> ServiceSpec {
    ServiceSpec {
        reservation: Resources {
            cpu_millis,
            ..Resources::ZERO
        },
        ..process_spec()
    }
}

pub(super) fn per_node(cluster: &TestCluster) -> BTreeMap<dunlin_state::model::NodeId, usize> {
    let mut counts = BTreeMap::new();
    for (node, _) in cluster.claims() {
        *counts.entry(node).or_default() += 1;
    }
    counts
}

#[test]
fn thirty_replicas_on_three_nodes_take_one_round() {
    let mut cluster = TestCluster::new(3);
    cluster.deploy("web", process_spec(), 30);
    let took = cluster.run_until(1_000, |f| f.is_exact("web")).unwrap();
    assert!(took < 50, "took {took} ms");
    // The auctioneer asks itself without the network.
    assert_eq!(cluster.calls, 2);
    assert_eq!(
        per_node(&cluster).into_values().collect::<Vec<_>>(),
        [10, 10, 10]
    );
    cluster.run(10_000);
    assert!(cluster.is_exact("web"));
    assert_eq!(cluster.calls, 2);
    assert_eq!(cluster.running().len(), 30);
}

#[test]
fn a_lone_node_takes_everything() {
    let mut cluster = TestCluster::new(1);
    cluster.deploy("web", process_spec(), 5);
    assert!(cluster.run_until(1_000, |f| f.is_exact("web")).is_some());
}

#[test]
fn capacity_is_never_exceeded_and_explained() {
    let mut cluster = TestCluster::new(3);
    // Four cores each: two replicas of 1.5 cores per node.
    cluster.deploy("big", reserving(1_500), 8);
    cluster.run(3_000);
    assert_eq!(cluster.served().len(), 6);
    let explanation = cluster
        .controller(1)
        .explain(&key("big"), cluster.now)
        .unwrap();
    assert_eq!((explanation.wanted, explanation.ready), (8, 6));
    assert_eq!(explanation.nodes.len(), 3);
    for node in &explanation.nodes {
        let Verdict::Refused(reasons) = &node.verdict else {
            panic!("{node:?} fits")
        };
        assert_eq!(
            reasons,
            &[Reason::Cpu {
                need: 1_500,
                free: 1_000,
                total: 4_000
            }]
        );
        assert_eq!(reasons[0].to_string(), "needs 1.5 CPUs, 1.0 of 4.0 free");
        assert_eq!(
            reasons[0].fix(),
            "free 0.5 CPUs or lower deploy.resources.reservations.cpus"
        );
    }
    assert!(
        explanation
            .summary
            .starts_with("6 of 8 replicas are ready; 2 replicas cannot be placed on any node"),
        "{}",
        explanation.summary
    );
    // Smaller replicas fit.
    cluster.deploy("big", reserving(1_000), 8);
    assert!(cluster.run_until(40_000, |f| f.is_exact("big")).is_some());
}

#[test]
fn capacity_that_becomes_free_is_used_soon() {
    let mut cluster = TestCluster::new(2);
    cluster.deploy("first", reserving(4_000), 2);
    cluster.run(500);
    cluster.deploy("second", reserving(4_000), 2);
    cluster.run(20_000);
    assert!(cluster.is_exact("first") && !cluster.is_exact("second"));
    cluster.edit(|d| {
        d.services.remove(&key("first"));
    });
    let took = cluster.run_until(5_000, |f| f.is_exact("second")).unwrap();
    assert!(took < 600, "took {took} ms");
}

#[test]
fn many_services_at_once_fill_the_cluster_exactly() {
    let mut cluster = TestCluster::new(4);
    cluster.edit(|d| {
        for index in 0..16 {
            let name = key(&format!("s{index}"));
            d.services.insert(name, service(reserving(500), 2));
        }
    });
    // 16 services x 2 replicas x 0.5 cores = all of 4 x 4 cores.
    let done = cluster.run_until(10_000, |f| f.served().len() == 32);
    assert!(done.is_some(), "{} of 32 placed", cluster.served().len());
}

#[test]
fn daemon_services_run_on_every_matching_node() {
    let mut cluster = TestCluster::with(4, |config| {
        let zone = if config.seed % 2 == 0 { "a" } else { "b" };
        config.labels.insert("zone".to_owned(), zone.to_owned());
    });
    let mut spec = process_spec();
    spec.mode = Mode::Global;
    cluster.deploy("agent", spec.clone(), 1);
    cluster.run(200);
    assert_eq!(cluster.served().len(), 4);
    spec.placement.constraints = vec![Constraint::new(
        "node.labels.zone",
        ConstraintOp::Equal,
        "a",
    )];
    cluster.deploy("agent", spec, 1);
    cluster.run(20_000);
    let slots: Vec<Slot> = cluster.served().into_iter().map(|(_, slot)| slot).collect();
    assert_eq!(slots, [Slot::Node(node_id(0)), Slot::Node(node_id(2))]);
    assert_eq!(cluster.running().len(), 2);
    cluster.edit(|d| {
        let intent = d.nodes.entry(node_id(1)).or_default();
        intent.labels.insert("zone".to_owned(), "a".to_owned());
    });
    cluster.run(200);
    assert_eq!(cluster.served().len(), 3);
}

#[test]
fn constraints_that_exclude_each_other_are_named() {
    let mut cluster = TestCluster::new(2);
    let mut spec = process_spec();
    let constraints = [
        "node.cpus >= 2",
        "node.hostname == n0",
        "node.hostname != n0",
    ];
    spec.placement.constraints = constraints.map(|c| c.parse().unwrap()).into();
    cluster.deploy("web", spec, 1);
    cluster.run(5_000);
    let explanation = cluster
        .controller(0)
        .explain(&key("web"), cluster.now)
        .unwrap();
    let expected = "no node can ever run it: its constraints 'node.hostname == n0' and \
                    'node.hostname != n0' exclude each other";
    assert_eq!(explanation.cause.as_deref(), Some(expected));
    assert!(explanation.summary.ends_with(expected), "{explanation:?}");
}

#[test]
fn a_cordoned_node_keeps_what_it_has_and_takes_nothing() {
    let mut cluster = TestCluster::new(2);
    cluster.deploy("web", process_spec(), 4);
    cluster.run(200);
    cluster.edit(|d| {
        d.nodes.entry(node_id(0)).or_default().availability = Availability::Cordoned;
        d.services.get_mut(&key("web")).unwrap().replicas = 8;
    });
    cluster.run(500);
    assert!(cluster.is_exact("web"));
    assert_eq!(per_node(&cluster)[&node_id(0)], 2);
}

#[test]
fn what_cannot_start_on_a_node_goes_to_another() {
    let mut cluster = TestCluster::new(3);
    cluster.broken_nodes.insert(node_id(1));
    cluster.deploy("web", process_spec(), 6);
    assert!(cluster.run_until(10_000, |f| f.is_exact("web")).is_some());
    assert!(!per_node(&cluster).contains_key(&node_id(1)));
}

#[test]
fn an_image_that_no_node_can_start_is_explained() {
    let mut cluster = TestCluster::new(3);
    let mut spec = process_spec();
    spec.image = "nonsense".to_owned();
    cluster.broken.insert(spec.image.clone());
    cluster.deploy("web", spec, 2);
    cluster.run(10_000);
    assert!(cluster.served().is_empty());
    let asked: Vec<_> = (0..3)
        .map(|i| {
            cluster
                .controller(i)
                .explain(&key("web"), cluster.now)
                .unwrap()
        })
        .collect();
    // The service's auctioneer knows the answers of all other nodes.
    let complete = asked.iter().any(|explanation| {
        explanation.nodes.iter().all(|n| match &n.verdict {
            Verdict::Refused(reasons) => reasons
                .iter()
                .any(|r| r.to_string().contains("no such program")),
            Verdict::Fit { .. } => false,
        })
    });
    assert!(complete, "{asked:#?}");
}

#[test]
fn scaling_down_stops_the_highest_slots_and_removing_stops_all() {
    let mut cluster = TestCluster::new(3);
    cluster.deploy("web", process_spec(), 9);
    cluster.run(200);
    cluster.edit(|d| d.services.get_mut(&key("web")).unwrap().replicas = 4);
    assert!(cluster.run_until(500, |f| f.is_exact("web")).is_some());
    cluster.edit(|d| d.services.get_mut(&key("web")).unwrap().running = false);
    cluster.run(500);
    assert!(cluster.running().is_empty() && cluster.claims().next().is_none());
    cluster.edit(|d| d.services.get_mut(&key("web")).unwrap().running = true);
    assert!(cluster.run_until(2_000, |f| f.is_exact("web")).is_some());
    // Epochs never go back while the service exists, so storage can recognize the newest holder.
    assert!(cluster.claims().all(|(_, c)| c.epoch == 2));
    cluster.edit(|d| {
        d.services.remove(&key("web"));
    });
    cluster.run(500);
    assert!(cluster.running().is_empty() && cluster.claims().next().is_none());
}

/// When only a sample of nodes is asked, it includes the few that can take a replica.
#[test]
fn in_a_large_cluster_the_right_ones_are_asked() {
    const NODES: usize = 90;
    let mut cluster = TestCluster::with(NODES, |config| {
        if config.name == "n77" || config.name == "n78" {
            config.labels.insert("camera".to_owned(), "yes".to_owned());
        }
    });
    let mut spec = process_spec();
    spec.placement.constraints = vec!["node.labels.camera == yes".parse().unwrap()];
    cluster.deploy("eye", spec, 2);
    assert!(cluster.run_until(5_000, |f| f.is_exact("eye")).is_some());
    assert_eq!(per_node(&cluster).len(), 2);
    let before = cluster.calls;
    cluster.deploy("web", process_spec(), 3);
    assert!(cluster.run_until(5_000, |f| f.is_exact("web")).is_some());
    let asked = cluster.calls - before;
    assert!((3..NODES / 2).contains(&asked), "{asked} were asked");
}
