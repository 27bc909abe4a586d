//! Hosts that answer but cannot serve, and hosts that return with older data.

use dunlin_state::desired::Command;
use dunlin_state::model::{
    Cause, DiskCause, DiskFault, Failover, Lineage, Progress, Standby, StandbyCopy, VolumeId,
    VolumeMount,
};

use super::net::{Net, deploy, node_id};
use crate::data::promote::{self, Pick};
use crate::data::{VolumeError, history, leftovers, refresh, switch};
use crate::engine::Engine;
use crate::handover::Task;
use crate::io::{Input, ReportPart, VolumeEvent};

fn data() -> VolumeId {
    "default/data".parse().unwrap()
}

fn engine(net: &Net, index: u8) -> &Engine {
    net.hosts[&node_id(index)].engine.as_ref().unwrap()
}

fn tell(net: &mut Net, index: u8, event: VolumeEvent) {
    net.input(node_id(index), Input::Volume(event));
}

/// Three nodes. The first runs a replica with the volume, and the second has a fresh standby copy.
fn cluster(failover: Failover) -> Net {
    let (mut net, mut command) = (Net::new(3), deploy(1, "1"));
    let line = Lineage::begin(&data(), node_id(0), 1, 0, Cause::Create);
    tell(
        &mut net,
        0,
        VolumeEvent::Switched(vec![(data(), Some(line))]),
    );
    if let Command::Deploy { spec, .. } = &mut command {
        let standby = Standby {
            failover,
            ..Standby::default()
        };
        spec.policy.standby.insert("data".into(), standby);
        if failover == Failover::Auto {
            spec.policy.voters = (0..3).map(node_id).collect();
        }
        spec.volumes.push(VolumeMount {
            source: "data".into(),
            target: "/data".into(),
            ..VolumeMount::default()
        });
    }
    net.run(1_000);
    net.propose(0, command);
    net.run_until(30_000, Net::is_settled).unwrap();
    refresh_copy(&mut net);
    net
}

/// Refreshes the copy as the daemon does, and returns it.
fn refresh_copy(net: &mut Net) -> StandbyCopy {
    let (mut progress, at) = (engine(net, 0).progress().clone(), net.time().wall);
    progress.begin_run(at);
    net.host(0).recovered.progress = progress.clone();
    let copy = StandbyCopy {
        volume: data(),
        from: node_id(0),
        generation: 1,
        at,
        lineage: history::active(engine(net, 0), &data()),
        position: progress.position(),
    };
    tell(net, 0, VolumeEvent::Progressed(progress));
    net.input(node_id(1), Input::Copies(vec![copy.clone()]));
    net.run(1_000);
    copy
}

fn set_disk(net: &mut Net, index: u8, cause: Option<DiskCause>) {
    let fault = cause.map(|cause| DiskFault {
        path: "/data".into(),
        has_state: true,
        volumes: Vec::new(),
        cause,
        since: net.time().wall,
    });
    let part = ReportPart::Disks(Vec::from_iter(fault));
    net.input(node_id(index), Input::Report(part));
}

fn runs(net: &Net, index: u8) -> bool {
    !net.hosts[&node_id(index)].running.is_empty()
}

fn asks_takeover(net: &Net) -> bool {
    let mut tasks = net.tasks.iter();
    tasks.any(|(node, task)| *node == node_id(1) && matches!(task, Task::TakeOver { .. }))
}

fn finish_takeover(net: &mut Net) {
    net.run_until(40_000, asks_takeover).expect("a takeover");
    assert!(!runs(net, 0));
    tell(net, 1, VolumeEvent::TakenOver(data(), 1));
    net.run_until(20_000, Net::is_settled).unwrap();
    assert!(runs(net, 1) && !runs(net, 0));
}

/// The first host loses power, and returns with the counts of an earlier time.
fn revert(net: &mut Net, progress: Progress) {
    net.kill(0);
    // The peers' transports notice the silence.
    net.run(2_000);
    net.host(0).recovered.progress = progress;
    net.boot(0);
}

#[test]
fn a_holder_with_a_failed_disk_hands_over_its_last_writes_and_yields() {
    let mut net = cluster(Failover::Auto);
    set_disk(&mut net, 0, Some(DiskCause::Fails));
    let hands_over = |net: &Net| refresh::is_handed_over(engine(net, 0), &[data()].into());
    net.run_until(30_000, hands_over).unwrap();
    assert!(!runs(&net, 0) && !asks_takeover(&net));
    let last = refresh_copy(&mut net);
    finish_takeover(&mut net);
    let line = history::active(engine(&net, 2), &data()).unwrap();
    assert_eq!(line.ancestors[0].at, Some(last.at));

    let active = promote::lost_primary(engine(&net, 2), &data(), true).unwrap();
    let back = promote::plan(engine(&net, 2), &active, Pick::On(node_id(0)));
    assert!(matches!(back, Err(VolumeError::BrokenDisk(..))), "{back:?}");
    let same = [(data(), switch::Content::Same)];
    let there = switch::plan(engine(&net, 0), &same, net.time().wall);
    assert!(matches!(there, Err(VolumeError::BrokenDisk(..))));
}

#[test]
fn a_full_holder_without_its_replica_brings_an_old_copy_up_to_date_before_it_yields() {
    let mut net = cluster(Failover::Auto);
    let mut old = refresh_copy(&mut net);
    old.at -= 3_600_000;
    net.input(node_id(1), Input::Copies(vec![old]));
    net.host(0).recovered.claims.clear();
    let progress = engine(&net, 0).progress().clone();
    revert(&mut net, progress);
    set_disk(&mut net, 0, Some(DiskCause::Full));
    assert_eq!(net.run_until(120_000, asks_takeover), None);
    assert!(refresh::is_handed_over(engine(&net, 0), &[data()].into()));
    refresh_copy(&mut net);
    finish_takeover(&mut net);
}

#[test]
fn a_holder_serves_again_when_its_disk_recovers_in_time() {
    let mut net = cluster(Failover::Auto);
    set_disk(&mut net, 0, Some(DiskCause::Hangs));
    net.run_until(5_000, |net| !runs(net, 0)).unwrap();
    set_disk(&mut net, 0, None);
    net.run_until(30_000, |net| runs(net, 0)).unwrap();
    assert!(!asks_takeover(&net));
}

#[test]
fn a_replica_that_serves_or_has_no_heir_is_left_alone() {
    for (failover, holder, standby) in [
        (Failover::Auto, DiskCause::Full, None),
        (Failover::Auto, DiskCause::Fails, Some(DiskCause::Fails)),
        (Failover::Ask, DiskCause::Fails, None),
    ] {
        let mut net = cluster(failover);
        set_disk(&mut net, 1, standby);
        set_disk(&mut net, 0, Some(holder));
        let stops = net.run_until(120_000, |net| !runs(net, 0));
        assert_eq!(stops, None, "{failover:?} {holder:?} {standby:?}");
        let needs_no_force = promote::lost_primary(engine(&net, 2), &data(), false).is_ok();
        assert_eq!(needs_no_force, holder == DiskCause::Fails);
    }
}

#[test]
fn a_power_cut_is_no_revert() {
    let mut net = cluster(Failover::Ask);
    let progress = engine(&net, 0).progress().clone();
    revert(&mut net, progress);
    net.run_until(10_000, |net| runs(net, 0)).unwrap();
}

#[test]
fn a_newer_copy_takes_over_from_a_reverted_holder() {
    let mut net = cluster(Failover::Auto);
    let snapshot = engine(&net, 0).progress().clone();
    refresh_copy(&mut net);
    revert(&mut net, snapshot);
    let started = net.run_until(40_000, |net| runs(net, 0) || asks_takeover(net));
    assert!(started.is_some());
    finish_takeover(&mut net);
}

#[test]
fn reverted_data_waits_for_a_person_and_overwrites_no_copy() {
    let mut net = cluster(Failover::Ask);
    let snapshot = engine(&net, 0).progress().clone();
    let copy = refresh_copy(&mut net);
    revert(&mut net, snapshot.clone());
    assert_eq!(net.run_until(60_000, |net| runs(net, 0)), None);
    assert!(engine(&net, 0).copied().is_empty());
    let line = copy.lineage.clone().unwrap();
    let sent =
        refresh::check_continues(engine(&net, 1), &copy, (node_id(0), &line), Some(&snapshot));
    assert!(matches!(sent, Err(VolumeError::Reverted(_))));
    let status = engine(&net, 2).status(None, net.time().wall);
    let names = Vec::from_iter(status.incidents.iter().map(|one| one.name.as_str()));
    assert_eq!(names, ["data-reverted/default"]);

    let changes = promote::locally(engine(&net, 0), &data()).unwrap();
    let switches = switch::plan(engine(&net, 0), &changes, net.time().wall).unwrap();
    let lines = switches.into_iter().map(|one| (one.volume, one.line));
    tell(&mut net, 0, VolumeEvent::Switched(lines.collect()));
    net.run_until(10_000, Net::is_settled).unwrap();
    let kept = leftovers::last_copies(engine(&net, 1), net.time().wall);
    assert!(
        matches!(&kept[..], [one] if one.lineage == line),
        "{kept:?}"
    );
}

fn revert_to_before_the_deploy(net: &mut Net) {
    net.host(0).recovered.volumes.clear();
    net.host(0).recovered.claims.clear();
    revert(net, Progress::default());
}

#[test]
fn a_copy_takes_over_from_a_holder_from_before_the_deploy() {
    let mut net = cluster(Failover::Auto);
    revert_to_before_the_deploy(&mut net);
    finish_takeover(&mut net);
    net.run(2_000);
    let holders = engine(&net, 2).volumes().into_iter().map(|copy| copy.node);
    assert_eq!(Vec::from_iter(holders), [node_id(1)]);
}

#[test]
fn a_holder_from_before_the_deploy_does_not_start_empty() {
    let mut net = cluster(Failover::Ask);
    revert_to_before_the_deploy(&mut net);
    assert_eq!(net.run_until(60_000, |net| net.running_count() > 0), None);
    let plan = promote::orphan(engine(&net, 2), &data(), Pick::Newest).unwrap();
    assert_eq!(plan.to, node_id(1));
}
