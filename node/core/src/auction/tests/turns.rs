//! The order of auctions in a cluster that is nearly full.

use super::*;
use crate::auction::turns::{TURN_MS, Turns};

fn small() -> ServiceKey {
    "small".parse().unwrap()
}

/// Five nodes of two cores; `web` wants one core for each of its replicas, `small` a quarter.
fn crowd(large: u32, little: u32) -> ClusterView {
    let mut desired = desired(1_000, large);
    let mut other = desired.services[&web()].clone();
    let mut spec = ServiceSpec::clone(&other.spec);
    spec.reservation.cpu_millis = 250;
    other.spec = Arc::new(spec);
    other.replicas = little;
    desired.services.insert(small(), other);
    let mut cluster = Cluster::new(id(0));
    for node in 0..5 {
        let _ = cluster.set_health(id(node), NodeHealth::Alive, &desired);
        report_claims(&mut cluster, node, 1, Vec::new());
    }
    let _ = cluster.set_service(&web(), &desired);
    view(cluster, desired)
}

fn report_claims(cluster: &mut Cluster, node: u8, seq: u64, claims: Vec<Claim>) {
    let report = NodeReport {
        claims,
        ..report(2_000)
    };
    let version = Version { boot: 1, seq };
    let node = id(node);
    let register = NodeRegister {
        node,
        version,
        report,
    };
    let _ = cluster.set_register(&Arc::new(register), true);
}

fn wait(view: &ClusterView, service: &ServiceKey) -> u64 {
    let reservation = view.desired.services[service].spec.reservation;
    Turns::default().wait(reservation, view, 1_000)
}

#[test]
fn small_replicas_wait_for_larger_ones_where_room_is_scarce() {
    let view = crowd(7, 10);
    assert_eq!(wait(&view, &web()), 0);
    assert_eq!(wait(&view, &small()), TURN_MS);
}

#[test]
fn nothing_waits_where_there_is_room() {
    // Seven and a half of ten cores.
    let view = crowd(5, 10);
    assert_eq!(wait(&view, &small()), 0);
}

#[test]
fn nothing_waits_for_a_placed_slot() {
    let mut view = crowd(7, 10);
    let spec = Arc::clone(&view.desired.services[&web()].spec);
    let won = |index: u8| {
        let slot = SlotId {
            service: web(),
            slot: Slot::Replica(u32::from(index)),
        };
        Claim::won(slot, 1, "r1", &spec, 0)
    };
    for node in 0..5 {
        // The last two slots go to nodes that already have one.
        let held = [node, node + 5].into_iter().filter(|index| *index < 7);
        report_claims(&mut view.cluster, node, 2, held.map(won).collect());
    }
    assert_eq!(wait(&view, &small()), 0);
    report_claims(&mut view.cluster, 3, 3, Vec::new());
    assert_eq!(wait(&view, &small()), TURN_MS);
}

#[test]
fn a_replica_without_reservations_never_waits() {
    let mut view = crowd(12, 0);
    let desired = Arc::make_mut(&mut view.desired);
    let service = desired.services.get_mut(&small()).unwrap();
    service.replicas = 3;
    service.spec = Arc::new(ServiceSpec::default());
    assert_eq!(wait(&view, &small()), 0);
}
