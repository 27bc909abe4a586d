//! Services that share a network stack run where their data is, and move as one.

use std::collections::BTreeSet;

use dunlin_state::desired::Command;
use dunlin_state::model::{
    Availability, Cause, ContainerOptions, Lineage, NetworkMode, RuntimeKind, ServiceSpec,
    VolumeMount,
};

use super::data::{auto, engine, report_copies, volume};
use super::net::{Net, node_id};
use crate::data::{VolumeError, moves};
use crate::io::{Input, VolumeEvent};

fn service(name: &str, volumes: &[&str], change: impl FnOnce(&mut ServiceSpec)) -> Command {
    let mut command = super::net::deploy(1, "1");
    let Command::Deploy { service, spec, .. } = &mut command else {
        unreachable!()
    };
    *service = format!("default/{name}").parse().unwrap();
    spec.image = "tools".to_owned();
    spec.runtime = RuntimeKind::Docker;
    spec.volumes.extend(volumes.iter().map(|name| VolumeMount {
        source: (*name).into(),
        target: format!("/{name}"),
        ..VolumeMount::default()
    }));
    if name != "vpn" {
        spec.container = Some(Box::new(ContainerOptions {
            network_mode: Some(NetworkMode::Service("vpn".to_owned())),
            ..ContainerOptions::default()
        }));
        spec.placement
            .constraints
            .push(ContainerOptions::constraint(1));
        spec.placement.affinity.push("default/vpn".parse().unwrap());
    }
    change(spec);
    command
}

/// Gives a node the newest data of a volume, as a restore does.
fn put(net: &mut Net, name: &str, node: u8, generation: u64) {
    let line = Lineage::begin(&volume(name), node_id(node), generation, 0, Cause::Create);
    let switched = VolumeEvent::Switched(vec![(volume(name), Some(line))]);
    net.input(node_id(node), Input::Volume(switched));
    net.run(1_000);
}

fn claimed(net: &Net, node: u8) -> BTreeSet<String> {
    let claims = engine(net, node).report().claims.into_iter();
    claims
        .map(|claim| claim.slot.service.name().to_owned())
        .collect()
}

fn runs_on(net: &mut Net, node: u8, names: &[&str]) {
    let wanted = BTreeSet::from_iter(names.iter().map(|name| (*name).to_owned()));
    let is_there = |net: &Net| claimed(net, node) == wanted;
    net.run_until(90_000, is_there);
    net.run(20_000);
    assert!(is_there(net), "{:#?}", net.events);
}

/// The VPN starts before anything says where it belongs.
fn stack(home: u8, change: impl FnOnce(&mut ServiceSpec)) -> Net {
    let mut net = Net::new(3);
    for name in ["data", "log"] {
        put(&mut net, name, home, 1);
    }
    for command in [service("vpn", &[], |_| {}), service("solver", &[], |_| {})] {
        net.propose(0, command);
        net.run(5_000);
    }
    net.propose(0, service("client", &["data", "log"], change));
    runs_on(&mut net, home, &["client", "solver", "vpn"]);
    net
}

#[test]
fn an_owner_and_its_other_guests_come_to_the_data_of_a_guest() {
    for home in 0..3 {
        stack(home, |_| {});
    }
}

#[test]
fn a_stack_follows_restored_data() {
    let mut net = stack(0, |_| {});
    for name in ["data", "log"] {
        put(&mut net, name, 2, 2);
    }
    runs_on(&mut net, 2, &["client", "solver", "vpn"]);
    assert_eq!(claimed(&net, 0), BTreeSet::new());
}

#[test]
fn a_stack_fails_over_to_the_standby_of_a_guest() {
    for heir in [1, 2] {
        let mut net = stack(0, |spec| auto(&mut spec.policy));
        let now = net.time().wall;
        report_copies(&mut net, heir, &[("data", now), ("log", now)]);
        net.kill(0);
        runs_on(&mut net, heir, &["client", "solver", "vpn"]);
    }
}

#[test]
fn a_guest_with_data_elsewhere_does_not_take_the_owner_from_the_others() {
    let mut net = stack(1, |_| {});
    put(&mut net, "films", 2, 1);
    net.propose(0, service("archive", &["films"], |_| {}));
    runs_on(&mut net, 1, &["client", "solver", "vpn"]);
    let repair = moves::plan(engine(&net, 2), &volume("films"), node_id(1)).unwrap();
    assert_eq!(repair.volumes, BTreeSet::from([volume("films")]));
}

#[test]
fn a_move_takes_the_data_of_all_members_and_needs_room_for_those_without() {
    let mut net = stack(0, |_| {});
    put(&mut net, "films", 0, 1);
    net.propose(0, service("archive", &["films"], |_| {}));
    let not_there = format!("node.id != {}", node_id(2));
    net.propose(
        0,
        service("solver", &[], |spec| {
            spec.placement.constraints.push(not_there.parse().unwrap())
        }),
    );
    runs_on(&mut net, 0, &["archive", "client", "solver", "vpn"]);
    let plan = |to| moves::plan(engine(&net, 0), &volume("films"), node_id(to));
    assert_eq!(
        plan(1).unwrap().volumes,
        ["data", "films", "log"].map(volume).into()
    );
    assert!(matches!(plan(2), Err(VolumeError::Placement(key, ..)) if key.name() == "solver"));
}

#[test]
fn a_drained_stack_stays_whole_until_its_data_has_moved() {
    let mut net = stack(0, |_| {});
    let (node, availability) = (node_id(0), Availability::Drained);
    net.propose(0, Command::SetAvailability { node, availability });
    runs_on(&mut net, 0, &["client", "solver", "vpn"]);
}
