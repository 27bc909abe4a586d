//! A node that has lost its state file still has its data, and its peers remember that.

use dunlin_state::desired::Command;
use dunlin_state::model::{HeldVolume, VolumeMount};

use super::net::{Net, deploy, node_id};
use crate::io::Recovered;

/// A cluster of three with a service that has its data on the returned host.
fn with_data() -> (Net, u8, HeldVolume) {
    let mut net = Net::new(3);
    let Command::Deploy {
        service, mut spec, ..
    } = deploy(1, "1")
    else {
        unreachable!("it is a deploy")
    };
    spec.volumes.push(VolumeMount {
        source: "data".to_owned(),
        target: "/data".to_owned(),
        ..VolumeMount::default()
    });
    let replicas = Some(1);
    net.propose(
        0,
        Command::Deploy {
            service,
            spec,
            replicas,
        },
    );
    net.run_until(10_000, Net::is_settled).expect("it runs");
    net.run(1_000);
    let copies = net.engines().next().expect("an engine").volumes();
    let [copy] = &copies[..] else {
        panic!("one copy: {copies:?}")
    };
    let host = (0..3).find(|host| node_id(*host) == copy.node);
    (net, host.expect("a host"), copy.held.clone())
}

/// Makes the host start with only its data, of which it knows just the name.
fn forget(net: &mut Net, host: u8, held: &HeldVolume) {
    let lost = net.host(host);
    lost.document = None;
    lost.holders.clear();
    lost.recovered = Recovered {
        forgot: true,
        volumes: vec![HeldVolume {
            volume: held.volume.clone(),
            generation: 0,
            used: true,
            since: 0,
            backup: None,
            given: None,
            succeeds: None,
            lineage: None,
            impediment: None,
            is_written: false,
        }],
        ..Recovered::default()
    };
}

/// Whether all nodes know that the host has the data, with its original record.
fn is_known(net: &Net, host: u8, held: &HeldVolume) -> bool {
    let mut engines = net.engines();
    engines.all(|engine| {
        let copies = engine.volumes();
        copies.len() == 1 && copies[0].node == node_id(host) && copies[0].held == *held
    })
}

#[test]
fn others_remember_what_a_node_has_forgotten() {
    let (mut net, host, held) = with_data();
    net.kill(host);
    net.run(3_000);
    forget(&mut net, host, &held);
    net.boot(host);
    let back = |net: &Net| net.is_settled() && is_known(net, host, &held);
    net.run_until(30_000, back)
        .expect("it runs where its data is");
    assert_eq!(net.host(host).running.len(), 1);
    assert!(!net.host(host).recovered.forgot);
}

#[test]
fn others_remember_it_after_a_power_loss_of_all() {
    let (mut net, host, held) = with_data();
    net.run(20_000);
    for index in 0..3 {
        net.kill(index);
    }
    forget(&mut net, host, &held);
    for index in 0..3 {
        net.boot(index);
    }
    let back = |net: &Net| net.is_settled() && is_known(net, host, &held);
    net.run_until(60_000, back)
        .expect("it runs where its data is");
}

/// The host's file system is not mounted, but the host remains the location of the data.
#[test]
fn data_that_is_not_found_is_missed_and_not_forgotten() {
    let (mut net, host, held) = with_data();
    net.kill(host);
    net.run(3_000);
    forget(&mut net, host, &held);
    net.host(host).recovered.volumes.clear();
    net.boot(host);
    let known = |net: &Net| is_known(net, host, &held);
    net.run_until(30_000, known).expect("it is known");
}

/// The node has been isolated for a long time, and reports nothing until it has asked its peers.
#[test]
fn a_node_that_is_alone_asks_the_first_that_it_meets() {
    let (mut net, host, held) = with_data();
    net.kill(host);
    forget(&mut net, host, &held);
    net.split(&[host]);
    net.boot(host);
    net.run(60_000);
    net.kill(host);
    net.boot(host);
    net.run(10_000);
    assert!(net.host(host).recovered.forgot);
    net.heal();
    let known = |net: &Net| is_known(net, host, &held);
    net.run_until(60_000, known).expect("it is known");
}
