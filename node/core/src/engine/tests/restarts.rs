//! Restarts of daemons: while they are cut off, and for an upgrade.

use dunlin_state::desired::Command;
use dunlin_state::model::{UpgradePhase, UpgradeReport};

use super::net::{Net, address, deploy, node_id};
use crate::io::{Input, ReportPart};

#[test]
fn nodes_that_restart_together_while_cut_off_stay_isolated() {
    let mut net = Net::at(5, 1_000, false);
    let mut command = deploy(5, "1");
    if let Command::Deploy { spec, .. } = &mut command {
        spec.policy.stop_isolated_after_ms = Some(1_000);
    }
    net.propose(0, command);
    net.run(10_000);
    net.split(&[3, 4]);
    for _ in 0..2 {
        for index in [3, 4] {
            net.kill(index);
        }
        net.run(2_000);
        for index in [3, 4] {
            net.boot(index);
        }
        net.run(20_000);
        assert_eq!(net.host(3).running.len() + net.host(4).running.len(), 0);
        assert_eq!(net.running_count(), 5);
    }
    net.heal();
    let is_whole =
        |net: &Net| net.is_settled() && net.engines().all(|engine| engine.knows_cluster());
    net.run_until(30_000, is_whole).expect("the isolation ends");
}

#[test]
fn replicas_of_a_node_that_upgrades_are_replaced_late() {
    let mut net = Net::at(3, 1_000, false);
    net.propose(0, deploy(3, "1"));
    net.run_until(20_000, Net::is_settled).unwrap();
    let report = UpgradeReport {
        phase: UpgradePhase::Next,
        ..UpgradeReport::default()
    };
    net.input(node_id(2), Input::Report(ReportPart::Upgrade(Some(report))));
    net.run(1_000);
    net.kill(2);
    let waited = net.run_until(60_000, |net| net.running_count() == 3);
    assert!(waited.is_some_and(|waited| waited > 40_000), "{waited:?}");
}

#[test]
fn a_node_that_loses_power_just_after_it_has_joined_calls_the_members() {
    let mut net = Net::at(3, 1_000, false);
    net.run(1);
    for index in 0..3 {
        net.kill(index);
        net.boot(index);
        let engine = net.host(index).engine.as_ref().unwrap();
        let others = (0..3).filter(|other| *other != index).map(address);
        assert_eq!(
            Vec::from_iter(engine.known_addresses()),
            Vec::from_iter(others)
        );
    }
}

#[test]
fn an_admitted_node_finds_its_cluster_after_a_restart_before_any_answer() {
    let mut net = Net::at(2, 1_000, false);
    net.split(&[1]);
    // Neither node knows the other, so only the ticket's address can bring them together.
    for index in 0..2 {
        net.kill(index);
        net.host(index).recovered = Default::default();
        net.boot(index);
    }
    net.run(100);
    net.input(node_id(1), Input::Admitted(address(0)));
    net.run(1);
    net.kill(1);
    net.heal();
    net.boot(1);
    let is_joined = |net: &Net| net.engines().all(|engine| engine.members().len() == 1);
    net.run_until(5_000, is_joined).expect("the node calls");
}

#[test]
fn a_daemon_that_stops_saves_the_addresses_that_wait_for_their_write() {
    let mut net = Net::at(1, 1_000, false);
    for index in 1..=20 {
        net.input(node_id(0), Input::Admitted(address(index)));
        net.run(1);
    }
    assert_eq!(net.host(0).recovered.peers.len(), 8, "the others wait");
    net.input(node_id(0), Input::Exit);
    assert_eq!(net.host(0).recovered.peers.len(), 20);
}

#[test]
fn a_node_that_restarts_after_a_departure_does_not_miss_the_host() {
    let mut net = Net::new(3);
    net.propose(0, deploy(1, "1"));
    net.run(5_000);
    net.kill(1);
    net.input(node_id(2), Input::Leave);
    net.run(2_000);
    net.kill(2);
    net.boot(1);
    net.run(60_000);
    for engine in net.engines() {
        assert_eq!(
            engine.health(node_id(2)),
            crate::cluster::liveness::NodeHealth::Left
        );
        assert_eq!(engine.status(None, net.time().wall).incidents, []);
    }
}
