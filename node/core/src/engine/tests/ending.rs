//! What a stop leaves to nodes that are away.

use dunlin_state::desired::{Command, Rejection};
use dunlin_state::model::Consent;

use super::net::{Net, deploy, key, node_id};
use crate::data::ending::{Remains, remains};
use crate::risks::assess;

/// Five nodes. A strict singleton runs on the last, and the last three are its voters.
fn singleton() -> Net {
    let (mut net, mut command) = (Net::new(5), deploy(1, "1"));
    if let Command::Deploy { spec, .. } = &mut command {
        spec.policy.voters = (2..5).map(node_id).collect();
        spec.placement.constraints = vec!["node.hostname == n4".parse().unwrap()];
    }
    net.propose(0, command);
    net.run_until(60_000, Net::is_settled).unwrap();
    net
}

fn stop(net: &mut Net) {
    let (service, running) = (key(), false);
    net.propose(0, Command::SetRunning { service, running });
    net.run(100);
}

fn left(net: &Net) -> Remains {
    remains(net.hosts[&node_id(0)].engine.as_ref().unwrap(), &[key()])
}

#[test]
fn a_stop_waits_for_a_silent_node_only_until_it_is_marked_down() {
    let mut net = singleton();
    net.split(&[4]);
    stop(&mut net);
    assert_eq!(left(&net).running, Some(key()));
    net.run(15_000);
    let Remains { running, away } = left(&net);
    assert_eq!((running, away.len()), (None, 1));
    assert!(!away[0].is_doubtful, "{away:?}");
    net.heal();
    net.run_until(60_000, |net| left(net) == Remains::default())
        .unwrap();
    assert_eq!(net.running_count(), 0);
}

#[test]
fn a_singleton_that_is_away_with_most_voters_does_not_count_as_stopped() {
    let mut net = singleton();
    net.split(&[3, 4]);
    stop(&mut net);
    net.run(15_000);
    assert_eq!(net.running_count(), 1);
    let away = left(&net).away;
    assert!(away[0].is_doubtful, "{away:?}");
    assert!(away[0].note.contains("it keeps its votes"));
}

#[test]
fn voters_change_only_after_the_stopped_replica_has_ended() {
    let change = |net: &Net| {
        let mut command = deploy(1, "1");
        if let Command::Deploy { spec, .. } = &mut command {
            spec.policy.voters = (0..3).map(node_id).collect();
        }
        let engine = net.hosts[&node_id(0)].engine.as_ref().unwrap();
        assess(engine, &[command], &Consent::default()).map(drop)
    };
    let mut net = singleton();
    net.split(&[3, 4]);
    stop(&mut net);
    for wait in [0, 15_000] {
        net.run(wait);
        assert_eq!(change(&net), Err(Rejection::VotersInUse(key())));
    }
    net.heal();
    net.run_until(60_000, |net| change(net).is_ok()).unwrap();
    assert_eq!(net.running_count(), 0);
}
