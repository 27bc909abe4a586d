//! What the cluster makes of a standby's or a voter's broken disk.

use std::collections::BTreeSet;

use dunlin_state::model::{DiskCause, DiskFault, Finding, NodeId};

use super::data::{auto, cluster_with, engine, report_copies, volume};
use super::net::{Net, node_id};
use crate::data::{protection, refresh};
use crate::hosts::disks::written_volumes;
use crate::io::{Input, ReportPart};

/// The first node has the data, and the second its standby copies.
fn cluster() -> Net {
    let mut net = cluster_with(3, auto);
    let now = net.time().wall;
    report_copies(&mut net, 1, &[("data", now), ("log", now)]);
    net
}

fn set_fault(net: &mut Net, index: u8, path: &str, cause: Option<DiskCause>) {
    let fault = cause.map(|cause| DiskFault {
        path: path.to_owned(),
        has_state: path == "/state",
        volumes: vec![volume("data")],
        cause,
        since: net.time().wall,
    });
    let part = ReportPart::Disks(Vec::from_iter(fault));
    net.input(node_id(index), Input::Report(part));
    net.run(2_000);
}

fn of_disks(net: &Net) -> Vec<Finding> {
    let mut all = engine(net, 0).status(None, net.time().wall).incidents;
    all.retain(|finding| finding.name.starts_with("disk-"));
    all
}

fn receivers(net: &Net) -> Vec<NodeId> {
    let wanted = refresh::wanted(engine(net, 0), &BTreeSet::new(), || true);
    wanted.into_keys().map(|(_, node)| node).collect()
}

#[test]
fn a_copy_on_a_broken_disk_does_not_count_and_another_node_gets_one() {
    for (path, name) in [
        ("/state", "disk-failing/n1"),
        ("/mnt", "disk-failing/n1/mnt"),
    ] {
        let mut net = cluster();
        set_fault(&mut net, 1, path, Some(DiskCause::Hangs));
        let [found] = of_disks(&net).try_into().unwrap();
        assert_eq!(found.name, name);
        assert_eq!(found.title, format!("the disk of {path} on node n1 hangs"));
        let cost = "after a loss of n0, no standby copy of default/data could take over";
        assert!(found.reason.starts_with(cost), "{found:?}");
        let safe = protection::of(engine(&net, 0), &volume("data"), net.time().wall);
        assert_eq!(safe.unwrap().safe_at, None);
        assert_eq!(receivers(&net), [node_id(2)]);
        set_fault(&mut net, 1, path, None);
        assert_eq!(
            (of_disks(&net), receivers(&net)),
            (vec![], vec![node_id(1)])
        );
    }
}

#[test]
fn a_voter_with_a_failing_disk_is_a_lapse_and_one_with_a_full_disk_is_not() {
    let mut net = cluster();
    for (cause, name, lapses) in [
        (DiskCause::Full, "disk-full/n2", vec![]),
        (
            DiskCause::Fails,
            "disk-failing/n2",
            vec!["the disk of the voter n2 takes no writes"],
        ),
    ] {
        set_fault(&mut net, 2, "/state", Some(cause));
        let [found] = of_disks(&net).try_into().unwrap();
        assert_eq!(found.name, name);
        let safe = protection::of(engine(&net, 0), &volume("data"), net.time().wall);
        assert_eq!(safe.unwrap().lapses, lapses);
    }
}

#[test]
fn a_voter_that_has_left_needs_a_successor_and_no_removal() {
    let mut net = cluster_with(3, auto);
    net.input(node_id(2), Input::Leave);
    net.run(2_000);
    net.kill(2);
    net.run(20_000);
    let safe = protection::of(engine(&net, 0), &volume("data"), net.time().wall);
    let lapses = safe.unwrap().lapses.join("\n");
    assert!(
        lapses.contains("add a host") && !lapses.contains("node rm"),
        "{lapses}"
    );
}

#[test]
fn the_disks_of_data_and_of_copies_are_probed() {
    let net = cluster();
    let both = [(volume("data"), true), (volume("log"), true)];
    let found = [0, 1, 2].map(|index| Vec::from_iter(written_volumes(engine(&net, index))));
    assert_eq!(found, [both.to_vec(), both.to_vec(), vec![]]);
}
