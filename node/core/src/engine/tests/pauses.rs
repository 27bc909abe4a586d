//! The budget of pauses, and what `status` says about them.

use std::collections::BTreeSet;

use dunlin_state::model::{BackupPolicy, Policy, Standby};

use super::data::{cluster_with, engine, report_copies, volume};
use super::net::{Net, node_id};
use crate::data::{pauses, protection, refresh};
use crate::io::{Input, Measured, VolumeEvent};

fn cluster(set: impl Fn(&mut Standby, &mut Policy)) -> Net {
    cluster_with(3, |policy| {
        let mut standby = Standby::default();
        set(&mut standby, policy);
        policy.standby = [("data".into(), standby), ("log".into(), standby)].into();
    })
}

fn measure(net: &mut Net, all: impl IntoIterator<Item = Measured>) {
    for measured in all {
        let event = VolumeEvent::Measured(vec![volume("data"), volume("log")], measured);
        net.input(node_id(0), Input::Volume(event));
    }
    let problems = pauses::problems(engine(net, 0));
    net.input(node_id(0), Input::Problems(problems));
    net.run(2_000);
}

fn pause(net: &mut Net, ms: u64) {
    measure(net, vec![Measured::Refresh(ms); 5]);
}

fn interval(net: &Net) -> u64 {
    let wanted = refresh::wanted(engine(net, 0), &BTreeSet::new(), || true);
    wanted.into_values().next().unwrap().every_ms
}

/// The open risk of this rule with its next step, as another node shows it.
fn risk(net: &Net, rule: &str) -> Option<String> {
    let status = engine(net, 2).status(None, net.time().wall);
    assert!(status.incidents.iter().all(|found| found.rule() != rule));
    let found = status
        .risks
        .into_iter()
        .find(|found| found.rule() == rule)?;
    Some(format!("{}: {}", found.title, found.next.unwrap()))
}

#[test]
fn the_default_interval_stretches_up_to_half_of_the_greatest_age() {
    let mut net = cluster(|_, policy| policy.max_pause_ms = Some(60_000));
    pause(&mut net, 1_000);
    assert_eq!(interval(&net), 30_000);
    pause(&mut net, 6_000);
    assert_eq!((interval(&net), risk(&net, "long-pause")), (120_000, None));
    report_copies(&mut net, 1, &[("data", 0), ("log", 0)]);
    let at = |wall| protection::of(engine(&net, 2), &volume("data"), wall).unwrap();
    assert_eq!(at(200_000).pace, Some((6_000, 120_000)));
    assert_eq!([200_000, 300_000].map(|wall| at(wall).lapses.len()), [0, 1]);

    pause(&mut net, 30_000);
    assert_eq!(interval(&net), 300_000);
    let said = risk(&net, "long-pause").unwrap();
    assert!(
        said.contains("30.0 s every 300 s, which is 10 %") && said.contains("max_age: 20m"),
        "{said}"
    );
    pause(&mut net, 0);
    assert_eq!((interval(&net), risk(&net, "long-pause")), (30_000, None));
}

#[test]
fn a_written_interval_holds_and_its_cost_is_a_risk() {
    for every in [10_000, 30_000] {
        let mut net = cluster(|standby, _| standby.set_every(every));
        measure(&mut net, [100, 6_000, 100].map(Measured::Refresh));
        assert_eq!(risk(&net, "long-pause"), None, "one long pause");
        pause(&mut net, 2_000);
        assert_eq!(interval(&net), every);
        let said = risk(&net, "long-pause").unwrap();
        assert!(
            said.contains("for 2.0 s every")
                && said.contains("every: 50s")
                && said.contains("track_blocks"),
            "{said}"
        );
    }
}

#[test]
fn a_backup_is_at_risk_before_its_pause_or_its_room_runs_out() {
    let scheduled = |limit| {
        cluster(move |_, policy| {
            let mut backup = BackupPolicy::default();
            backup.schedule.cron = "0 3 * * *".into();
            policy.backups.insert("log".into(), backup);
            policy.max_pause_ms = limit;
        })
    };
    let forecast = |pause_ms, has_room| Measured::Forecast { pause_ms, has_room };
    let mut net = scheduled(None);
    measure(&mut net, [forecast(6_000, true)]);
    assert_eq!(risk(&net, "backup-at-risk"), None);
    measure(&mut net, [Measured::Snapshot(8_000), forecast(1_000, true)]);
    let said = risk(&net, "backup-at-risk").unwrap();
    assert!(
        said.contains("8.0 s, and fails beyond 10.0 s") && said.contains("max_pause: 30s"),
        "{said}"
    );

    let mut net = scheduled(Some(30_000));
    measure(&mut net, [forecast(8_000, true)]);
    assert_eq!(risk(&net, "backup-at-risk"), None);
    measure(&mut net, [forecast(0, false)]);
    assert!(risk(&net, "backup-at-risk").unwrap().contains("no room"));
}

#[test]
fn a_further_copy_that_is_under_way_is_no_lapse_yet() {
    let mut net = cluster(|standby, _| standby.copies = 2);
    report_copies(&mut net, 1, &[("data", 0), ("log", 0)]);
    let at = |wall| protection::of(engine(&net, 2), &volume("data"), wall).unwrap();
    assert!(at(1_000).is_copying);
    assert!(!at(3_600_000).is_copying, "the first copy has grown old");
}

#[test]
fn a_missed_write_ends_the_tracking_and_is_an_incident() {
    let mut net = cluster(|standby, _| standby.track_blocks = true);
    assert!(pauses::tracks_blocks(engine(&net, 0), &volume("data")));
    measure(&mut net, [Measured::MissedWrite, Measured::Refresh(10)]);
    assert!(!pauses::tracks_blocks(engine(&net, 0), &volume("data")));
    let incidents = engine(&net, 2).status(None, net.time().wall).incidents;
    assert!(
        incidents.iter().any(|found| found.rule() == "missed-write"),
        "{incidents:?}"
    );
}
