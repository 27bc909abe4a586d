//! Members whose program is too old. The engines that play them only report another version.

use dunlin_state::model::NodeId;

use super::net::{Net, deploy, key, node_id};
use crate::cluster::liveness::NodeHealth;
use crate::engine::Engine;
use crate::io::Input;

const OLD: &str = "0.4.0";
const SUPPORTED: &str = "0.5.0";

fn engine(net: &Net, index: u8) -> &Engine {
    net.hosts[&node_id(index)].engine.as_ref().unwrap()
}

/// Replaces the daemon, and leaves its replicas running.
fn restart(net: &mut Net, index: u8, version: &'static str) {
    net.input(node_id(index), Input::Exit);
    let running = net.host(index).running.clone();
    net.kill(index);
    net.run(1_600);
    net.host(index).running = running;
    net.host(index).version = version;
    net.boot(index);
}

fn replicas(net: &Net, index: u8) -> u32 {
    engine(net, index).desired().services[&key()].wanted_replicas()
}

fn is_alive(net: &Net, node: NodeId) -> bool {
    engine(net, 0).health(node) == NodeHealth::Alive
}

fn problems(net: &Net) -> String {
    format!("{:?}", engine(net, 0).agreement_problems())
}

#[test]
fn an_old_member_counts_as_away_and_its_changes_merge_after_its_upgrade() {
    let mut net = Net::new(3);
    net.propose(0, deploy(3, "1"));
    net.run_until(5_000, Net::is_settled).unwrap();
    restart(&mut net, 2, OLD);
    net.run(30_000);
    assert_eq!(engine(&net, 0).health(node_id(2)), NodeHealth::Gone);
    assert_eq!(engine(&net, 0).upgrade_blockers().unwrap(), "n2 (0.4.0)");
    let reported = problems(&net);
    assert!(
        reported.contains("n2 (0.4.0)") && reported.contains("upgrade all hosts to 0.5.0 first"),
        "{reported}"
    );

    // It gets neither changes nor work.
    net.propose(0, deploy(6, "1"));
    net.run(30_000);
    assert_eq!(replicas(&net, 2), 3);
    assert_eq!(net.host(0).running.len() + net.host(1).running.len(), 6);

    net.propose(2, deploy(9, "1"));
    net.run(30_000);
    assert_eq!(replicas(&net, 0), 6);

    restart(&mut net, 2, SUPPORTED);
    let has_merged = |net: &Net| replicas(net, 0) == 9 && net.is_settled();
    net.run_until(60_000, has_merged).expect("it is back");
    assert!(is_alive(&net, node_id(2)));
    assert_eq!(engine(&net, 0).upgrade_blockers(), None);
    assert_eq!(problems(&net), "[]");
}

#[test]
fn members_that_remember_each_other_as_old_meet_after_all_were_upgraded() {
    let mut net = Net::new(3);
    for index in 0..3 {
        restart(&mut net, index, OLD);
        net.run(10_000);
    }
    for index in 0..3 {
        assert!(engine(&net, index).upgrade_blockers().is_some());
        net.input(node_id(index), Input::Exit);
        net.kill(index);
    }
    net.run(5_000);
    for index in 0..3 {
        net.host(index).version = SUPPORTED;
        net.boot(index);
    }
    net.propose(0, deploy(3, "1"));
    net.run_until(15_000, Net::is_settled).expect("they meet");
    assert!(net.engines().all(|one| one.upgrade_blockers().is_none()));
}

#[test]
fn an_old_leaf_blocks_an_upgrade_only_once_it_is_back() {
    let mut net = Net::new(1);
    // A node serves no leaves while its state is empty.
    net.propose(0, deploy(0, "1"));
    net.add_leaf(1, "shop");
    let leaf = node_id(1);
    net.run_until(10_000, |net| is_alive(net, leaf)).unwrap();
    net.run(10_000);
    restart(&mut net, 1, OLD);
    net.run(60_000);
    assert_eq!(engine(&net, 0).health(leaf), NodeHealth::Gone);
    assert_eq!(engine(&net, 0).upgrade_blockers().unwrap(), "n1 (0.4.0)");

    net.kill(1);
    restart(&mut net, 0, SUPPORTED);
    net.run(30_000);
    assert_eq!(engine(&net, 0).upgrade_blockers(), None);
    assert_eq!(problems(&net), "[]");

    net.boot(1);
    let is_named = |net: &Net| problems(net).contains("n1 (0.4.0)");
    net.run_until(60_000, is_named).expect("it is turned away");

    restart(&mut net, 1, SUPPORTED);
    net.run_until(60_000, |net| is_alive(net, leaf)).unwrap();
    assert_eq!(problems(&net), "[]");
}

#[test]
fn an_old_server_blocks_an_upgrade_also_while_it_is_down() {
    let mut net = Net::new(2);
    restart(&mut net, 1, OLD);
    net.run(10_000);
    net.kill(1);
    restart(&mut net, 0, SUPPORTED);
    assert_eq!(engine(&net, 0).upgrade_blockers().unwrap(), "n1 (0.4.0)");
}
