//! The revision to which a rollback returns.

use dunlin_state::desired::{Command, Service};

use super::net::{Net, deploy, key};

fn service(net: &Net) -> &Service {
    &net.engines().next().unwrap().desired().services[&key()]
}

/// The version that precedes the third, if `halt` comes right after the second is deployed or proven.
fn version_before(halt: Command, is_proven: bool) -> String {
    let proven = |net: &Net| {
        net.engines()
            .all(|engine| engine.controller.is_proven(&key()))
    };
    let mut net = Net::new(3);
    net.run(1_000);
    net.propose(0, deploy(1, "1"));
    net.run_until(20_000, proven).unwrap();
    net.propose(0, deploy(1, "2"));
    net.run(100);
    if is_proven {
        net.run_until(20_000, proven).unwrap();
    }
    assert!(!service(&net).rollout.done, "the end is not recorded yet");
    net.propose(0, halt);
    net.run(20_000);
    assert_eq!(net.running_count(), 0);
    net.propose(0, deploy(1, "3"));
    net.run(100);
    service(&net)
        .rollout
        .previous
        .as_ref()
        .unwrap()
        .spec
        .command[1]
        .clone()
}

#[test]
fn a_revision_stays_proven_if_its_service_stops_right_after_the_rollout() {
    let stop = Command::SetRunning {
        service: key(),
        running: false,
    };
    let scale = Command::Scale {
        service: key(),
        replicas: 0,
    };
    for halt in [stop, scale] {
        assert_eq!(version_before(halt.clone(), true), "2", "{halt:?}");
        assert_eq!(version_before(halt, false), "1");
    }
}
