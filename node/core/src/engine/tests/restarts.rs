//! Restarts of daemons: while they are cut off, and for an upgrade.

use dunlin_state::desired::Command;
use dunlin_state::model::{UpgradePhase, UpgradeReport};

use super::net::{Net, deploy, node_id};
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
