use std::sync::Arc;

use super::*;
use crate::model::{Autoscale, Protocol, ServiceSpec};
use crate::route::Backend;

const DB: &str = "shop/db";

fn desired(change: impl FnOnce(&mut Service)) -> Desired {
    let mut service = Service {
        spec: Arc::default(),
        revision: "r1".to_owned(),
        replicas: 1,
        running: true,
        rollout: Arc::default(),
        jobs: Arc::default(),
    };
    change(&mut service);
    let mut desired = Desired::default();
    desired.services.insert(DB.parse().unwrap(), service);
    desired
}

/// A table with one ready replica for each pair of epoch and listening ports.
fn table(replicas: &[(u64, &[u16])]) -> RouteTable {
    let mut route = ServiceRoute::default();
    for (epoch, ports) in replicas {
        let ends = ports.iter().map(|port| Endpoint {
            target: *port,
            protocol: Protocol::Tcp,
            address: ([172, 17, 0, 2], *port).into(),
            more: 0,
        });
        let endpoints: Vec<Endpoint> = ends.collect();
        route.learn(&endpoints);
        route.backends.push(Backend {
            slot: Slot::Replica(0),
            node: NodeId::from_bytes([1; 32]),
            epoch: *epoch,
            endpoints,
        });
    }
    let mut table = RouteTable::default();
    table.services.insert(DB.parse().unwrap(), route);
    table
}

fn offered(
    ports: &mut LastingPorts,
    desired: &Desired,
    mut table: RouteTable,
    now: u64,
) -> Vec<u16> {
    ports.keep(&mut table, desired, now);
    let route = &table.services[&DB.parse::<ServiceKey>().unwrap()];
    route.learned().iter().map(|port| port.target).collect()
}

#[test]
fn callers_wait_at_the_port_of_a_replica_that_is_being_replaced() {
    let (mut ports, wanted) = (LastingPorts::default(), desired(|_| {}));
    let mut see =
        |replicas: &[(u64, &[u16])], now| offered(&mut ports, &wanted, table(replicas), now);
    assert_eq!(see(&[], 0), [0_u16; 0]);
    assert_eq!(see(&[(1, &[5432])], 10), [5432]);
    // The port is kept however long the replacement takes.
    assert_eq!(see(&[], 20), [5432]);
    assert_eq!(see(&[], 900_000), [5432]);
    // The successor runs, but has not opened the port yet.
    assert_eq!(see(&[(2, &[])], 900_100), [5432]);
    assert_eq!(see(&[(2, &[8000])], 901_000), [5432, 8000]);
    assert_eq!(see(&[(2, &[5432, 8000])], 902_000), [5432, 8000]);
    // A running program that no longer reports a port has closed it.
    assert_eq!(see(&[(2, &[5432])], 950_000), [5432]);
}

#[test]
fn a_port_that_no_successor_opens_is_given_up() {
    let (mut ports, wanted) = (LastingPorts::default(), desired(|_| {}));
    offered(&mut ports, &wanted, table(&[(1, &[8000])]), 0);
    assert_eq!(ports.poll_timeout(), None);
    let successor: &[(u64, &[u16])] = &[(2, &[9000])];
    assert_eq!(
        offered(&mut ports, &wanted, table(successor), 5_000),
        [8000, 9000]
    );
    assert_eq!(ports.poll_timeout(), Some(5_000 + OPENING_MS));
    let due = 5_000 + OPENING_MS;
    assert_eq!(offered(&mut ports, &wanted, table(successor), due), [9000]);
    assert_eq!(ports.poll_timeout(), None);
}

#[test]
fn nothing_waits_for_a_slot_that_should_not_run() {
    let running = desired(|_| {});
    let stopped = desired(|service| service.running = false);
    let scaled_down = desired(|service| service.replicas = 0);
    let wakes = desired(|service| {
        let autoscale = Autoscale {
            min: 0,
            ..Autoscale::default()
        };
        service.replicas = 0;
        service.spec = Arc::new(ServiceSpec {
            autoscale: Some(Box::new(autoscale)),
            ..ServiceSpec::default()
        });
    });
    for (then, expected) in [
        (&stopped, vec![]),
        (&scaled_down, vec![]),
        (&Desired::default(), vec![]),
        // A connection wakes the service.
        (&wakes, vec![5432]),
    ] {
        let mut ports = LastingPorts::default();
        offered(&mut ports, &running, table(&[(1, &[5432])]), 0);
        assert_eq!(offered(&mut ports, then, table(&[]), 10), expected);
    }
}

#[test]
fn a_service_that_sleeps_is_woken_at_its_port_after_a_restart_too() {
    let wakes = desired(|service| {
        let autoscale = Some(Box::default());
        service.spec = Arc::new(ServiceSpec {
            autoscale,
            ..ServiceSpec::default()
        });
    });
    let sleeping = || {
        let mut table = table(&[]);
        let route = table.services.values_mut().next().unwrap();
        route.wakes = true;
        table
    };
    let mut ports = LastingPorts::default();
    offered(&mut ports, &wakes, table(&[(1, &[5432])]), 0);
    let mut last = sleeping();
    ports.keep(&mut last, &wakes, 10);
    let saved = saved_ports(&last);
    assert_eq!(
        saved,
        [(DB.parse().unwrap(), vec![(Protocol::Tcp, 5432)])].into()
    );
    let mut next = LastingPorts::recovered(saved);
    assert_eq!(offered(&mut next, &wakes, sleeping(), 0), [5432]);
    // The ports of other services are learned again from their replicas.
    assert_eq!(saved_ports(&table(&[(1, &[5432])])), SavedPorts::new());
}
