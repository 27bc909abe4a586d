//! Placement by measured use, and resizing.

use std::collections::BTreeMap;

use dunlin_state::model::{NodeId, ReservationBounds, Resources, ServiceSpec, SlotId};

use super::test_cluster::{TestCluster, key, node_id, process_spec};
use crate::hashing::{mix, text_hash};
use crate::placement::Sample;

fn cpu(cpu_millis: u64) -> Sample {
    Sample {
        cpu_millis,
        memory: 0,
        network: 0,
    }
}

fn memory(memory: u64) -> Resources {
    Resources {
        memory,
        ..Resources::ZERO
    }
}

#[test]
fn new_replicas_avoid_a_node_that_is_busy_without_reservations() {
    for busy in [
        cpu(3_000),
        Sample {
            memory: 6 << 30,
            ..cpu(0)
        },
        Sample {
            network: 100_000_000,
            ..cpu(0)
        },
    ] {
        let mut cluster = TestCluster::new(2);
        cluster.deploy("busy", process_spec(), 1);
        cluster.use_for_a_minute(|_| busy);
        let (taken, _) = cluster.running().remove(0);
        for name in ["a", "b", "c", "d"] {
            cluster.deploy(name, process_spec(), 1);
            cluster.run(2_000);
        }
        let beside = cluster
            .running()
            .into_iter()
            .filter(|(node, _)| *node == taken);
        assert_eq!(
            (beside.count(), cluster.running().len()),
            (1, 5),
            "{busy:?}"
        );
    }
}

#[test]
fn a_rebalance_evens_out_loads_that_differ_tenfold_and_then_rests() {
    let mut cluster = TestCluster::new(4);
    for n in 0..24 {
        cluster.deploy(&format!("s{n}"), process_spec(), 1);
        cluster.run(500);
    }
    let heavy = Vec::from_iter(
        cluster
            .running()
            .into_iter()
            .filter(|(node, _)| *node == node_id(0))
            .map(|(_, id)| id.slot),
    );
    let load = |slot: &SlotId| if heavy.contains(slot) { 600 } else { 60 };
    let busiest = |cluster: &TestCluster| {
        let mut sums = BTreeMap::<NodeId, u64>::new();
        cluster
            .running()
            .iter()
            .for_each(|(node, id)| *sums.entry(*node).or_default() += load(&id.slot));
        sums.values().max().unwrap() * 400 / sums.values().sum::<u64>()
    };
    let before = busiest(&cluster);
    cluster.use_for_a_minute(|slot| cpu(load(slot)));
    let asked = Some(cluster.now().wall);
    cluster.edit(|desired| desired.rebalancing.asked = asked);
    (0..10).for_each(|_| cluster.use_for_a_minute(|slot| cpu(load(slot))));
    let (after, started) = (busiest(&cluster), cluster.started.len());
    println!("the busiest node has {before} % of the mean before and {after} % after");
    assert!(before > 250 && after <= 120);
    for minute in 0..30 {
        cluster.use_for_a_minute(|slot| {
            cpu(load(slot) * (70 + mix(text_hash(&slot.to_string()), minute) % 61) / 100)
        });
    }
    assert_eq!(cluster.started.len(), started, "noise moves nothing");
}

#[test]
fn new_limits_restart_a_replica_only_if_the_runtime_cannot_apply_them() {
    let mut cluster = TestCluster::new(2);
    for (limit, starts) in [(64 << 20, 2), (128 << 20, 2), (1_000, 4)] {
        cluster.deploy(
            "web",
            ServiceSpec {
                limit: memory(limit),
                ..process_spec()
            },
            2,
        );
        cluster.run(60_000);
        let revision = &cluster.desired.services[&key("web")].revision;
        assert!(
            cluster
                .claims()
                .all(|(_, claim)| claim.revision == *revision && claim.ready)
        );
        assert_eq!(cluster.started.len(), starts, "{limit}");
    }
}

#[test]
fn a_reservation_follows_the_use_within_its_bounds() {
    for (used, reserved) in [(1, 64), (200, 240), (900, 512)] {
        let mut cluster = TestCluster::new(1);
        let mut spec = ServiceSpec {
            reservation: memory(64 << 20),
            ..process_spec()
        };
        spec.policy.reservations = Some(ReservationBounds {
            min: spec.reservation,
            max: memory(512 << 20),
        });
        cluster.deploy("web", spec, 1);
        cluster.use_for_a_minute(|_| Sample {
            memory: used << 20,
            ..cpu(0)
        });
        assert_eq!(
            cluster.claims().next().unwrap().1.resources.memory >> 20,
            reserved
        );
        assert_eq!(cluster.started.len(), 1);
    }
}
