//! Rebalancing moves running replicas to even out the nodes, slowly and without a gap.

use std::collections::BTreeMap;

use dunlin_state::model::{
    Availability, NodeId, Policy, Rebalancing, Resources, ServiceSpec, Slot, SpreadRule,
    VolumeMount,
};
use proptest::prelude::*;

use super::test_cluster::{TestCluster, key, node_id, process_spec};
use crate::planning::rebalance::{Gain, Stays};

const MINUTE: u64 = 60_000;

fn spec(cpu_millis: u64) -> ServiceSpec {
    ServiceSpec {
        reservation: Resources {
            cpu_millis,
            ..Resources::ZERO
        },
        ..process_spec()
    }
}

/// A cluster in which the last node joins after all services are running.
fn joined_late(nodes: usize, services: &[(&str, ServiceSpec, u32)]) -> TestCluster {
    let mut cluster = TestCluster::new(nodes);
    let late = node_id(nodes - 1);
    cluster.kill(late);
    cluster.run(15_000);
    for (name, spec, replicas) in services {
        cluster.deploy(name, spec.clone(), *replicas);
        assert!(cluster.run_until(10_000, |f| f.is_exact(name)).is_some());
    }
    cluster.run(10_000);
    cluster.boot(late);
    cluster.run(3_000);
    cluster.lowest = usize::MAX;
    cluster
}

fn per_node(cluster: &TestCluster) -> BTreeMap<NodeId, usize> {
    let mut counts = BTreeMap::new();
    for (node, _) in cluster.running() {
        *counts.entry(node).or_default() += 1;
    }
    counts
}

fn ask(cluster: &mut TestCluster) {
    let asked = Some(cluster.now().wall);
    cluster.edit(|d| {
        d.rebalancing = Rebalancing {
            asked,
            ..d.rebalancing
        }
    });
}

/// Nothing moves for a while. Then replicas move one by one without a gap, and rebalancing ends.
#[test]
fn a_node_that_joins_gets_its_share_slowly() {
    let services = [("web", spec(500), 4), ("api", spec(1_000), 4)];
    let mut cluster = joined_late(3, &services);
    let started = cluster.started.len();
    cluster.run(4 * MINUTE);
    assert_eq!(cluster.started.len(), started, "nothing moves yet");
    cluster.run(30 * MINUTE);
    let moved = cluster.started.len() - started;
    assert_eq!(per_node(&cluster)[&node_id(2)], moved);
    assert!((2..=3).contains(&moved), "{moved} replicas moved");
    assert!(cluster.lowest >= 8, "{} of 8 were served", cluster.lowest);
    assert_eq!(cluster.wrong_stops, Vec::<String>::new());
    let settled = cluster.started.len();
    cluster.run(120 * MINUTE);
    assert_eq!(cluster.started.len(), settled, "it rests");
    assert!(cluster.is_exact("web") && cluster.is_exact("api"));
}

#[test]
fn a_requested_rebalance_moves_each_replica_once_without_waiting() {
    let services = [("web", spec(500), 4), ("api", spec(1_000), 4)];
    let mut cluster = joined_late(3, &services);
    let forecast = cluster.controller(0).rebalance_forecast();
    assert!(forecast.moves.iter().all(|m| m.to == node_id(2)));
    let spread = |full: fn(&(u64, u64)) -> u64| {
        let nodes = forecast.nodes.iter().map(|n| full(&n.full_ppm));
        nodes.clone().max().unwrap() - nodes.min().unwrap()
    };
    assert!(spread(|full| full.1) < spread(|full| full.0) / 2);
    let started = cluster.started.len();
    ask(&mut cluster);
    cluster.run(2 * MINUTE);
    let moved = cluster.started.len() - started;
    // The order of equally good moves can change the count by one.
    let planned = forecast.moves.len();
    assert!(
        moved.abs_diff(planned) <= 1,
        "{moved}: {:?}",
        forecast.moves
    );
    assert!(cluster.lowest >= 8);
    assert_eq!(cluster.controller(1).rebalance_forecast().moves, Vec::new());
    cluster.run(90 * MINUTE);
    assert_eq!(cluster.started.len(), started + moved);
}

#[test]
fn nothing_moves_by_itself_where_people_want_to_be_asked() {
    let mut cluster = joined_late(3, &[("web", spec(500), 4)]);
    cluster.edit(|d| d.rebalancing.manual = true);
    let started = cluster.started.len();
    cluster.run(60 * MINUTE);
    assert_eq!(cluster.started.len(), started);
    ask(&mut cluster);
    cluster.run(MINUTE);
    assert_eq!(cluster.started.len(), started + 1);
}

#[test]
fn what_must_stay_stays_and_says_why() {
    let policy = |policy| ServiceSpec {
        policy,
        ..spec(500)
    };
    let opted_out = policy(Policy {
        rebalance: Some(false),
        ..Policy::default()
    });
    let strict = policy(Policy {
        voters: vec![node_id(0)],
        ..Policy::default()
    });
    let volumes = |source: &str, allow_empty| ServiceSpec {
        volumes: vec![VolumeMount {
            source: source.to_owned(),
            allow_empty,
            ..VolumeMount::default()
        }],
        ..spec(500)
    };
    let bound = volumes("data", false);
    let volumes = volumes("cache", true);
    let services = [
        ("bound", bound, 1),
        ("opted-out", opted_out, 4),
        ("strict", strict, 2),
        ("volumes", volumes, 4),
    ];
    let mut cluster = joined_late(3, &services);
    let started = cluster.started.len();
    ask(&mut cluster);
    cluster.run(30 * MINUTE);
    assert_eq!(cluster.started[started..], []);
    let stays = cluster.controller(0).rebalance_forecast().stays;
    assert_eq!(
        stays,
        [
            (key("bound"), Stays::Data),
            (key("opted-out"), Stays::OptedOut),
            (key("strict"), Stays::Strict),
            (key("volumes"), Stays::Volumes),
        ]
    );
    // A service that allows leaving its volumes behind is moved.
    cluster.edit(|d| {
        let service = d.services.get_mut(&key("volumes")).unwrap();
        let mut spec = ServiceSpec::clone(&service.spec);
        spec.policy.rebalance = Some(true);
        service.spec = spec.into();
    });
    cluster.run(MINUTE);
    assert!(cluster.started.len() > started);
    let moved = &cluster.started[started..];
    assert!(moved.iter().all(|w| w.slot.service == key("volumes")));
}

/// A replica that fails to start on the new node keeps running on the old one.
#[test]
fn a_move_that_fails_costs_nothing() {
    let mut cluster = joined_late(3, &[("web", spec(500), 4)]);
    cluster.broken_nodes.insert(node_id(2));
    let started = cluster.started.len();
    ask(&mut cluster);
    cluster.run(5 * MINUTE);
    assert_eq!(cluster.started.len(), started);
    assert_eq!(cluster.lowest, 4);
    assert!(cluster.is_exact("web"), "nothing of it is left there");
    cluster.broken_nodes.clear();
    cluster.run(20 * MINUTE);
    assert_eq!(
        cluster.started.len(),
        started + 1,
        "it is tried again later"
    );
}

/// The node dies while a replica is moving to it, and comes back: nothing is lost or duplicated.
#[test]
fn the_death_of_the_new_node_is_survived() {
    let mut cluster = joined_late(3, &[("web", spec(500), 4)]);
    ask(&mut cluster);
    let late = node_id(2);
    let arrives = |f: &TestCluster| f.claims().any(|(_, c)| c.moved_from.is_some() && !c.ready);
    assert!(cluster.run_until(MINUTE, arrives).is_some());
    cluster.kill(late);
    cluster.run(30_000);
    assert!(cluster.is_exact("web"));
    assert_eq!(cluster.lowest, 4);
    cluster.boot(late);
    cluster.run(5 * MINUTE);
    assert!(cluster.is_exact("web"));
    assert_eq!(cluster.lowest, 4);
}

/// A moved replica is like any other: its node can be drained and can take work again.
#[test]
fn a_replica_that_has_moved_may_go_and_come_again() {
    let mut cluster = joined_late(3, &[("web", spec(500), 4)]);
    ask(&mut cluster);
    cluster.run(MINUTE);
    let late = node_id(2);
    assert_eq!(per_node(&cluster)[&late], 1);
    cluster.edit(|d| {
        let intent = d.nodes.entry(late).or_default();
        intent.availability = Availability::Drained;
    });
    cluster.run(MINUTE);
    assert_eq!(per_node(&cluster).get(&late), None);
    cluster.edit(|d| d.nodes.clear());
    cluster.run(100);
    cluster.deploy("more", spec(100), 3);
    cluster.edit(|d| d.services.get_mut(&key("web")).unwrap().replicas = 6);
    assert!(cluster.run_until(5_000, |f| f.is_exact("web")).is_some());
    assert!(per_node(&cluster)[&late] >= 2, "{:?}", per_node(&cluster));
    assert_eq!(cluster.lowest, 4);
}

#[test]
fn labels_are_evened_out_first_and_drained_nodes_get_nothing() {
    let mut cluster = TestCluster::with(4, |config| {
        let zone = if config.name == "n3" { "b" } else { "a" };
        config.labels.insert("zone".to_owned(), zone.to_owned());
    });
    let drained = node_id(3);
    cluster.edit(|d| {
        let intent = d.nodes.entry(drained).or_default();
        intent.availability = Availability::Drained;
    });
    let mut web = spec(300);
    web.placement.spread = vec![SpreadRule::over("node.labels.zone")];
    cluster.deploy("web", web, 6);
    assert!(cluster.run_until(10_000, |f| f.is_exact("web")).is_some());
    cluster.run(10_000);
    ask(&mut cluster);
    cluster.run(MINUTE);
    assert_eq!(per_node(&cluster).get(&drained), None);
    cluster.edit(|d| d.nodes.clear());
    cluster.run(100);
    let forecast = cluster.controller(0).rebalance_forecast();
    let to_b = |gain: &Gain| matches!(gain, Gain::Evenness(_));
    assert_eq!(forecast.moves.iter().filter(|m| to_b(&m.gain)).count(), 3);
    cluster.run(2 * MINUTE);
    assert_eq!(per_node(&cluster)[&drained], 3);
    assert!(cluster.is_exact("web"));
}

/// The quantities that moves reduce, in this order: the pairs of replicas of one service that share a node, and the
/// fullness of the fullest node.
fn strain(cluster: &TestCluster) -> (usize, Option<u64>) {
    let mut shared: BTreeMap<_, usize> = BTreeMap::new();
    for (node, claim) in cluster.claims() {
        *shared.entry((node, claim.slot.service)).or_default() += 1;
    }
    let pairs = shared.values().map(|n| n * (n - 1) / 2).sum();
    let nodes = cluster.controller(0).rebalance_forecast().nodes;
    (pairs, nodes.iter().map(|n| n.full_ppm.0).max())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 12, ..ProptestConfig::default() })]

    /// From any placement, carrying out the planned moves leaves nothing to do. No replica returns to its previous
    /// node, and the strain does not rise unless a replica was waiting for the capacity that the moves free.
    #[test]
    fn moves_end(sizes in prop::collection::vec((50_u64..1_200, 1_u32..6), 1..5)) {
        let mut cluster = TestCluster::new(4);
        cluster.kill(node_id(3));
        cluster.run(15_000);
        for (number, (cpu, replicas)) in sizes.iter().enumerate() {
            cluster.deploy(&format!("s{number}"), spec(*cpu), *replicas);
        }
        cluster.run(15_000);
        cluster.boot(node_id(3));
        cluster.run(10_000);
        let before = strain(&cluster);
        let wanted: u32 = sizes.iter().map(|(_, replicas)| replicas).sum();
        let waiting = cluster.claims().count() < wanted as usize;
        let mut homes: BTreeMap<_, Vec<NodeId>> = BTreeMap::new();
        for _ in 0..3 {
            ask(&mut cluster);
            cluster.run(3 * MINUTE);
            for (node, claim) in cluster.claims() {
                let slot: (_, Slot) = (claim.slot.service.clone(), claim.slot.slot);
                let seen = homes.entry(slot).or_default();
                if seen.last() != Some(&node) {
                    prop_assert!(waiting || !seen.contains(&node), "{:?} came back", claim.slot);
                    seen.push(node);
                }
            }
        }
        prop_assert!(waiting || strain(&cluster) <= before);
        let left = cluster.controller(0).rebalance_forecast().moves;
        prop_assert!(left.is_empty(), "{left:?}");
        prop_assert!(cluster.wrong_stops.is_empty(), "{:?}", cluster.wrong_stops);
    }
}
