//! A busy node does not change where a service with preferences or a spread is placed.

use dunlin_state::model::{
    Constraint, ConstraintOp, Preference, Preferred, ServiceSpec, SpreadRule,
};

use super::test_cluster::{TestCluster, key, node_id, process_spec};

/// The only node in the west. The other two are in the east.
const WEST: usize = 2;

fn zones() -> TestCluster {
    let mut cluster = TestCluster::with(3, |config| {
        let zone = ["east", "east", "west"][config.seed as usize];
        config.labels.insert("zone".to_owned(), zone.to_owned());
    });
    // Rounds give extra time to nodes that have just joined.
    cluster.run(15_000);
    cluster
}

fn spread(max_skew: Option<u32>) -> ServiceSpec {
    let mut spec = process_spec();
    spec.placement.spread = vec![SpreadRule {
        max_skew,
        ..SpreadRule::over("node.labels.zone")
    }];
    spec
}

fn prefers_west() -> ServiceSpec {
    let mut spec = process_spec();
    let west = Constraint::new("node.labels.zone".to_owned(), ConstraintOp::In, "west");
    spec.placement.preferences = vec![Preference {
        of: Preferred::Constraint(west),
        weight: 90,
    }];
    spec
}

fn per_node(cluster: &TestCluster, name: &str) -> [usize; 3] {
    [0, 1, 2].map(|index| {
        let claims = cluster.claims().filter(|(node, _)| *node == node_id(index));
        claims.filter(|(_, c)| c.slot.service == key(name)).count()
    })
}

/// Runs `deploy` for each kind of service, under enough names that each node is an auctioneer.
fn is_placed_as_usual(deploy: impl Fn(&mut TestCluster, &str, ServiceSpec, u32)) {
    let kinds = [
        ("soft", spread(None), [1, 1, 2]),
        ("hard", spread(Some(1)), [1, 1, 2]),
        ("west", prefers_west(), [0, 0, 1]),
    ];
    let mut wrong = Vec::new();
    for (kind, spec, usual) in kinds {
        for name in (0..8).map(|number| format!("{kind}{number}")) {
            let mut cluster = zones();
            let replicas = usual.iter().sum::<usize>() as u32;
            deploy(&mut cluster, &name, spec.clone(), replicas);
            cluster.run(15_000);
            let placed = per_node(&cluster, &name);
            if placed != usual || !cluster.is_exact(&name) {
                wrong.push((name, placed));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:?}");
}

#[test]
fn a_node_that_gets_the_service_late_keeps_its_share() {
    for delay in [400, 4_000] {
        is_placed_as_usual(|cluster, name, spec, replicas| {
            cluster.busy.insert(node_id(WEST), delay);
            cluster.deploy(name, spec, replicas);
            cluster.busy.clear();
        });
    }
}

#[test]
fn a_node_that_is_suspected_for_a_moment_keeps_its_share() {
    is_placed_as_usual(|cluster, name, spec, replicas| {
        cluster.suspect(node_id(WEST));
        cluster.run(10);
        cluster.busy.insert(node_id(WEST), 600);
        cluster.deploy(name, spec, replicas);
        cluster.busy.clear();
        cluster.run(500);
        cluster.heal();
    });
}

#[test]
fn a_winner_whose_claim_is_late_keeps_its_slot() {
    is_placed_as_usual(|cluster, name, spec, replicas| {
        cluster.late_registers.insert(node_id(WEST), 2_500);
        cluster.deploy(name, spec, replicas);
    });
}

#[test]
fn a_suspected_zone_still_limits_the_skew() {
    for name in (0..8).map(|number| format!("web{number}")) {
        let mut cluster = zones();
        let mut spec = spread(Some(1));
        spec.placement.anti_affinity = vec![key("other")];
        cluster.deploy("other", prefers_west(), 1);
        cluster.run(1_000);
        cluster.deploy(&name, spec, 4);
        cluster.run(100);
        let count = |cluster: &TestCluster| per_node(cluster, &name).iter().sum::<usize>();
        assert_eq!(count(&cluster), 1, "{name}");
        cluster.suspect(node_id(WEST));
        cluster.run(1_000);
        let explanation = cluster.controller(0).explain(&key(&name), cluster.now);
        let nodes = format!("{:?}", explanation.unwrap().nodes);
        cluster.heal();
        cluster.run(10_000);
        assert_eq!(count(&cluster), 1, "{name}");
        assert!(nodes.contains("Skew"), "{nodes}");
    }
}

#[test]
fn a_node_that_never_gets_the_service_delays_it_for_ten_seconds() {
    let mut cluster = zones();
    cluster.busy.insert(node_id(WEST), 600_000);
    cluster.deploy("web", prefers_west(), 1);
    cluster.busy.clear();
    let took = cluster.run_until(13_000, |c| c.is_exact("web"));
    assert!(took.is_some_and(|took| took >= 10_000), "{took:?}");
}

#[test]
fn a_late_node_that_would_not_win_delays_nothing() {
    let took = (0..8).map(|number| {
        let (mut cluster, name) = (zones(), format!("web{number}"));
        cluster.busy.insert(node_id(0), 600_000);
        cluster.deploy(&name, prefers_west(), 1);
        cluster.busy.clear();
        cluster.run_until(15_000, |c| c.is_exact(&name)).unwrap()
    });
    // If the late node ranks first, the next one takes over after 1.5 s.
    assert!(took.max().unwrap() < 2_000);
}
