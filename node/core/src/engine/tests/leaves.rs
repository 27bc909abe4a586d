//! Sessions between a leaf and its uplink.

use super::net::{Net, deploy, node_id};
use crate::cluster::liveness::NodeHealth;
use crate::io::Input;

/// A leaf dials over several transports. If one is a second slower, the uplink takes the first connection for dead,
/// while the leaf has a connection all the time.
#[test]
fn a_leaf_attaches_again_when_only_its_uplink_has_seen_the_connection_replaced() {
    let mut net = Net::new(1);
    net.propose(0, deploy(0, "1"));
    net.add_leaf(1, "shop");
    let leaf = node_id(1);
    let is_listed = |net: &Net| {
        let hub = net.engines().next().expect("the full node");
        hub.register(leaf).is_some() && hub.health(leaf) == NodeHealth::Alive
    };
    net.run_until(30_000, is_listed).expect("the leaf attaches");
    net.run(20_000);
    net.input(node_id(0), Input::Disconnected(leaf));
    net.input(node_id(0), Input::Connected(leaf));
    net.run(3_000);
    assert!(is_listed(&net), "{:?}", net.events);

    // A leaf that asks for a new keyring knocks several times, and what the hub sent on the replaced connection is lost.
    let now = net.time();
    let hub = net.host(0).engine.as_mut().expect("the full node");
    for input in [Input::Disconnected(leaf), Input::Connected(leaf)] {
        let _lost = hub.handle(input, now);
    }
    net.input(node_id(0), Input::Disconnected(leaf));
    net.input(node_id(0), Input::Connected(leaf));
    net.run(3_000);
    assert!(is_listed(&net), "{:?}", net.events);
}

#[test]
fn a_lone_hub_and_a_lone_leaf_each_have_a_connection() {
    let mut net = Net::new(1);
    // A node serves no leaves while its state is empty.
    net.propose(0, deploy(0, "1"));
    net.add_leaf(1, "shop");
    let are_connected = |net: &Net| net.engines().all(|engine| engine.connection_count() == 1);
    net.run_until(30_000, are_connected)
        .expect("the trial of an upgrade needs that");
}
