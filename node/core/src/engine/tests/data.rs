//! The decisions about volumes and images, on the views of whole engines.

use dunlin_state::desired::{Command, RolloutChange};
use dunlin_state::model::{Availability, StandbyCopy, VolumeId, VolumeMount};

use super::net::{Net, deploy, key, node_id};
use crate::data::create::{self, Creation};
use crate::data::drain::Drain;
use crate::data::{VolumeError, moves, promote};
use crate::engine::Engine;
use crate::images::tags;
use crate::io::{Input, VolumeEvent};

fn volume(name: &str) -> VolumeId {
    format!("default/{name}").parse().unwrap()
}

fn engine(net: &Net, index: u8) -> &Engine {
    net.hosts[&node_id(index)].engine.as_ref().unwrap()
}

/// Three nodes. The first runs a replica with the volumes `data` and `log`.
fn cluster() -> Net {
    let (mut net, mut command) = (Net::new(3), deploy(1, "1"));
    for name in ["data", "log"] {
        net.input(node_id(0), Input::Volume(VolumeEvent::Put(volume(name))));
        if let Command::Deploy { spec, .. } = &mut command {
            spec.volumes.push(VolumeMount {
                source: name.into(),
                target: format!("/{name}"),
                ..VolumeMount::default()
            });
        }
    }
    net.run(1_000);
    net.propose(0, command);
    net.run_until(20_000, Net::is_settled).unwrap();
    net
}

fn report_copies(net: &mut Net, index: u8, copies: &[(&str, u64)]) {
    let copies = copies.iter().map(|(name, at)| StandbyCopy {
        volume: volume(name),
        from: node_id(0),
        generation: 1,
        at: *at,
    });
    net.input(node_id(index), Input::Copies(copies.collect()));
    net.run(2_000);
}

fn set_availability(net: &mut Net, index: u8, availability: Availability) {
    let node = node_id(index);
    net.propose(0, Command::SetAvailability { node, availability });
    net.run(1_000);
}

#[test]
fn a_move_takes_all_volumes_to_a_node_that_can_run_the_replica() {
    let mut net = cluster();
    set_availability(&mut net, 2, Availability::Cordoned);
    let plan = |from, to| moves::plan(engine(&net, from), &volume("data"), node_id(to));
    assert_eq!(plan(0, 1).unwrap().volumes.len(), 2);
    assert!(matches!(plan(0, 0), Err(VolumeError::SameNode(..))));
    assert!(matches!(plan(0, 2), Err(VolumeError::Placement(..))));
    assert!(matches!(plan(1, 0), Err(VolumeError::NotLocal(_))));
}

#[test]
fn a_drain_prefers_the_standby_and_then_tries_nodes_in_turn() {
    let (mut net, mut drain) = (cluster(), Drain::default());
    report_copies(&mut net, 2, &[("data", 1)]);
    assert_eq!(drain.next_move(engine(&net, 0), 0), None);
    set_availability(&mut net, 0, Availability::Drained);
    for (now, to) in [
        (0, Some(2)),
        (59_999, None),
        (60_000, Some(1)),
        (120_000, Some(2)),
    ] {
        let next = drain.next_move(engine(&net, 0), now);
        assert_eq!(next.map(|(_, to)| to), to.map(node_id), "at {now}");
    }
}

#[test]
fn a_promotion_needs_a_lost_node_and_copies_of_all_volumes() {
    let (mut net, data) = (cluster(), volume("data"));
    report_copies(&mut net, 1, &[("data", 30), ("log", 10)]);
    report_copies(&mut net, 2, &[("data", 20)]);
    let early = |force| promote::lost_primary(engine(&net, 2), &data, force);
    assert!(matches!(early(false), Err(VolumeError::PrimaryAlive(..))));
    assert!(early(true).is_ok());
    net.kill(0);
    net.run(10_000);
    let lost = promote::lost_primary(engine(&net, 2), &data, false).unwrap();
    let plan = |node| promote::plan(engine(&net, 2), &lost, node);
    let newest = plan(None).unwrap();
    assert_eq!((newest.to, newest.at), (node_id(1), Some(10)));
    let missing = VolumeError::MissingCopy(volume("log"), "n2".into());
    assert_eq!(plan(Some(node_id(2))), Err(missing));
}

#[test]
fn an_empty_volume_supersedes_data_only_by_force() {
    let (mut net, data, on) = (cluster(), volume("data"), node_id(1));
    let plan = |net: &Net, node, force| create::plan(engine(net, 1), &data, node, force);
    assert_eq!(plan(&net, None, false), Ok(Creation::Exists("n0".into())));
    let refusal = |net: &Net, force| plan(net, Some(on), force).unwrap_err();
    assert!(matches!(
        refusal(&net, false),
        VolumeError::ExistingData(..)
    ));
    assert!(matches!(refusal(&net, true), VolumeError::InUse(..)));
    net.kill(0);
    net.run(10_000);
    assert!(matches!(
        refusal(&net, false),
        VolumeError::UnreachableData(..)
    ));
    let superseded = vec!["n0".to_owned()];
    assert_eq!(
        plan(&net, None, true),
        Ok(Creation::Empty { on, superseded })
    );
}

#[test]
fn a_tag_does_not_bring_back_an_image_that_was_rolled_back() {
    let digest = |n: u8| format!("sha256:{n:064}");
    let mut net = Net::new(1);
    for n in [1, 2] {
        let mut command = deploy(1, "1");
        if let Command::Deploy { spec, .. } = &mut command {
            spec.image = format!("web:1@{}", digest(n));
        }
        net.propose(0, command);
        net.run(30_000);
    }
    let change = RolloutChange::Rollback { reason: None };
    net.propose(
        0,
        Command::Rollout {
            service: key(),
            revision: None,
            change,
        },
    );
    net.run(1_000);
    let service = &engine(&net, 0).desired().services[&key()];
    let updates = [1, 2, 3].map(|n| tags::update(service, "web:1", &digest(n), &[]).is_some());
    assert_eq!(updates, [false, false, true]);
}
