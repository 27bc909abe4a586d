//! Every node offers the ports that containers listen on.

use dunlin_state::model::{Endpoint, PortSpec, Protocol};
use dunlin_state::observed::MAX_ENDPOINTS;

use super::net::{Net, deploy, key, node_id};
use crate::engine::Engine;
use crate::io::{Input, RuntimeEvent, WorkloadId};

fn ends(ports: impl IntoIterator<Item = u16>) -> Vec<Endpoint> {
    let ends = ports.into_iter().map(|target| Endpoint {
        target,
        protocol: Protocol::Tcp,
        address: ([172, 17, 0, 2], target).into(),
        more: 0,
    });
    ends.collect()
}

fn listening(id: &WorkloadId, learned: Vec<Endpoint>) -> Input {
    Input::Runtime(RuntimeEvent::Listening {
        id: id.clone(),
        declared: Vec::new(),
        learned,
    })
}

fn offered(engine: &Engine) -> Vec<u16> {
    let table = engine.route_table();
    let ports = table.services[&key()].learned().iter();
    ports.map(|port: &PortSpec| port.target).collect()
}

fn all_offer(net: &mut Net, expected: &[u16]) -> u64 {
    let all = |net: &Net| net.engines().all(|engine| offered(engine) == expected);
    net.run_until(5_000, all).expect("all nodes know")
}

/// A cluster with two replicas, and one of them with its node.
fn deployed() -> (Net, u8, WorkloadId) {
    let mut net = Net::new(3);
    net.propose(0, deploy(2, "1"));
    net.run_until(5_000, Net::is_settled).unwrap();
    let mut nodes = 0..3_u8;
    let found = nodes.find_map(|index| {
        let running = &net.hosts[&node_id(index)].running;
        Some((index, running.keys().next()?.clone()))
    });
    let (index, id) = found.unwrap();
    (net, index, id)
}

#[test]
fn a_port_that_opens_is_offered_by_all_nodes_at_once_and_gone_when_it_closes() {
    let (mut net, index, id) = deployed();
    net.input(node_id(index), listening(&id, ends([5432, 22])));
    let took = all_offer(&mut net, &[22, 5432]);
    assert!(took <= 300, "took {took} ms");
    net.input(node_id(index), listening(&id, ends([5432])));
    all_offer(&mut net, &[5432]);
    // An event for an attempt that is not the current one.
    let mut old = id.clone();
    old.attempt += 1;
    net.input(node_id(index), listening(&old, ends([7])));
    net.run(1_000);
    all_offer(&mut net, &[5432]);
    net.input(node_id(index), listening(&id, Vec::new()));
    all_offer(&mut net, &[]);
}

#[test]
fn a_container_with_too_many_ports_does_not_cost_its_node_the_others_ear() {
    let (mut net, index, id) = deployed();
    net.input(node_id(index), listening(&id, ends(1..=500)));
    let expected: Vec<u16> = (1..=500).take(MAX_ENDPOINTS).collect();
    all_offer(&mut net, &expected);
}
