//! Secrets and configs of Swarm's size reach replicas on other nodes.

use std::fs;

use dunlin_state::model::MAX_LARGE_ITEM_BYTES;

use crate::daemon::{Daemon, until};

#[test]
fn a_secret_and_a_config_of_500_kib_reach_a_replica_and_can_change() {
    let one = Daemon::start("n1", &[]);
    let two = Daemon::start("n2", &["--join", &one.ticket_for("node")]);
    until("a cluster of two", || one.sees(2) && two.sees(2));
    let place = tempfile::tempdir().expect("a folder");
    let at = |name: &str| place.path().join(name).display().to_string();
    let file = format!(
        "
name: p
services:
  w:
    command: [sh, -c, 'trap exit TERM; while :; do cat $$DUNLIN_SECRETS_DIR/ca $$DUNLIN_CONFIGS_DIR/ini >{0}.new; mv {0}.new {0}; sleep 0.2; done']
    configs: [ini]
    secrets: [ca]
    deploy: {{placement: {{constraints: [node.hostname == n2]}}}}
    x-dunlin: {{runtime: process}}
configs: {{ini: {{file: ./content}}}}
secrets: {{ca: {{file: ./content}}}}",
        at("seen")
    );
    fs::write(at("compose.yaml"), file).expect("it is written");
    let deploy = || one.ask(&["deploy", "--timeout", "60s", &at("compose.yaml")]);
    for round in 0..2_u8 {
        let content = Vec::from_iter(
            (0..=250)
                .cycle()
                .skip(round.into())
                .take(MAX_LARGE_ITEM_BYTES),
        );
        fs::write(at("content"), &content).expect("it is written");
        deploy().expect(0, &[]);
        until("the content", || {
            fs::read(at("seen")).is_ok_and(|seen| seen == content.repeat(2))
        });
    }
    let listed = two.ask(&["config", "ls"]).text;
    assert!(!listed.contains("piece"), "{listed}");
    fs::write(at("content"), vec![b'x'; MAX_LARGE_ITEM_BYTES + 1]).expect("it is written");
    deploy().expect(2, &["more than 500 KiB"]);
}
