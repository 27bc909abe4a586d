//! The decisions about volumes, on the views of whole engines.

use std::collections::BTreeSet;

use dunlin_state::desired::Command;
use dunlin_state::model::{
    Availability, BackupPolicy, Cause, CopyKind, Failover, KeptData, Level, Lineage, Mode, NodeId,
    Policy, Standby, StandbyCopy, VolumeId, VolumeMount,
};

use super::net::{Net, deploy, key, node_id};
use crate::data::create::{self, Creation};
use crate::data::drain::{self, Drain};
use crate::data::promote::{self, Pick};
use crate::data::{VolumeError, history, moves, protection, refresh, rollback};
use crate::engine::Engine;
use crate::handover::{Change, Order};
use crate::io::{Input, VolumeEvent};

pub(super) fn volume(name: &str) -> VolumeId {
    format!("default/{name}").parse().unwrap()
}

pub(super) fn engine(net: &Net, index: u8) -> &Engine {
    net.hosts[&node_id(index)].engine.as_ref().unwrap()
}

/// Three nodes. The first runs a replica with the volumes `data` and `log`.
fn cluster() -> Net {
    cluster_with(3, |_| {})
}

pub(super) fn cluster_with(nodes: u8, set: impl Fn(&mut Policy)) -> Net {
    let (mut net, mut command) = (Net::new(nodes), deploy(1, "1"));
    for name in ["data", "log"] {
        let line = Lineage::begin(&volume(name), node_id(0), 1, 0, Cause::Create);
        net.input(
            node_id(0),
            Input::Volume(VolumeEvent::Switched(vec![(volume(name), Some(line))])),
        );
        if let Command::Deploy { spec, .. } = &mut command {
            set(&mut spec.policy);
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

pub(super) fn report_copies(net: &mut Net, index: u8, copies: &[(&str, u64)]) {
    let copies = copies.iter().map(|(name, at)| StandbyCopy {
        volume: volume(name),
        from: node_id(0),
        generation: 1,
        at: *at,
        lineage: None,
        position: None,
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
    // A new drain begins at once.
    for (availability, moves) in [
        (Availability::Cordoned, false),
        (Availability::Drained, true),
    ] {
        set_availability(&mut net, 0, availability);
        assert_eq!(drain.next_move(engine(&net, 0), 120_001).is_some(), moves);
    }
}

#[test]
fn a_drain_names_what_keeps_a_volume_on_its_node() {
    let mut net = cluster_with(2, |_| {});
    let reasons = |net: &Net, wall| {
        Vec::from_iter(
            drain::obstacles(engine(net, 0), wall)
                .into_iter()
                .map(|found| found.reason),
        )
    };
    set_availability(&mut net, 1, Availability::Cordoned);
    assert!(reasons(&net, 0).is_empty());
    set_availability(&mut net, 0, Availability::Drained);
    let refused = reasons(&net, 0);
    assert!(
        matches!(&refused[..], [one] if one.contains("cordoned")),
        "{refused:?}"
    );

    set_availability(&mut net, 1, Availability::Active);
    assert!(reasons(&net, 0).is_empty());
    let (plan, to) = Drain::default().next_move(engine(&net, 0), 0).unwrap();
    let (id, volumes, why) = (1, plan.volumes, "its disk is full".to_owned());
    for change in [
        Change::Begin(Order { id, volumes, to }),
        Change::Failed { id, why },
    ] {
        net.input(node_id(0), Input::Handover(change));
    }
    let at = engine(&net, 0).failed_move(&volume("log")).unwrap().at;
    let failed = reasons(&net, at + 60_000);
    assert!(
        matches!(&failed[..], [one] if one.ends_with("failed: its disk is full")),
        "{failed:?}"
    );
    assert!(reasons(&net, at + 3_600_000).is_empty());

    net.kill(1);
    net.run(60_000);
    assert_eq!(reasons(&net, at), ["no other node answers"]);
}

#[test]
fn a_drain_moves_a_database_before_its_client() {
    let mut net = cluster();
    let line = Lineage::begin(&volume("attachments"), node_id(0), 1, 0, Cause::Create);
    net.input(
        node_id(0),
        Input::Volume(VolumeEvent::Switched(vec![(
            volume("attachments"),
            Some(line),
        )])),
    );
    let mut client = deploy(1, "1");
    if let Command::Deploy { service, spec, .. } = &mut client {
        let database = std::mem::replace(service, "default/client".parse().unwrap());
        spec.depends_on
            .push(serde_json::from_value(serde_json::json!({"service": database})).unwrap());
        spec.volumes.push(VolumeMount {
            source: "attachments".into(),
            target: "/attachments".into(),
            ..VolumeMount::default()
        });
    }
    net.propose(0, client);
    net.run(20_000);
    set_availability(&mut net, 0, Availability::Drained);
    let mut drain = Drain::default();
    for expected in ["data", "attachments"] {
        let (plan, _) = drain.next_move(engine(&net, 0), 0).unwrap();
        assert!(plan.volumes.contains(&volume(expected)), "{expected}");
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
    let newest = plan(Pick::Newest).unwrap();
    assert_eq!((newest.to, newest.at), (node_id(1), Some(10)));
    let missing = VolumeError::MissingCopy(volume("log"), "n2".into());
    assert_eq!(plan(Pick::On(node_id(2))), Err(missing));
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

pub(super) fn auto(policy: &mut Policy) {
    let standby = Standby {
        failover: Failover::Auto,
        ..Standby::default()
    };
    policy.standby = [("data".into(), standby), ("log".into(), standby)].into();
    policy.chooses_voters = true;
}

#[test]
fn the_loss_of_a_node_says_that_standby_copies_take_over() {
    let mut net = cluster_with(3, auto);
    report_copies(&mut net, 1, &[("data", 1), ("log", 1)]);
    net.kill(0);
    let is_said = |net: &Net| {
        let incidents = engine(net, 2).status(None, net.time().wall).incidents;
        incidents
            .iter()
            .any(|found| found.reason.contains("are to take over"))
    };
    net.run_until(20_000, is_said).unwrap();
}

#[test]
fn a_plan_shows_the_restart_that_automatic_failover_begins_with() {
    let mut net = cluster();
    // A daemon that has just started lets replicas run without votes.
    net.run(10_000);
    let mut spec = Box::new((*engine(&net, 0).desired().services[&key()].spec).clone());
    auto(&mut spec.policy);
    spec.policy.voters = (0..3).map(node_id).collect();
    let (service, replicas) = (key(), None);
    let command = Command::Deploy {
        service,
        spec,
        replicas,
    };
    let plan = engine(&net, 0)
        .plan(std::slice::from_ref(&command))
        .unwrap();
    assert_eq!(
        plan.services[0].slots[0].step,
        crate::planning::plan::Step::Update
    );
    let before = net.host(0).running.clone();
    net.propose(0, command);
    net.run_until(20_000, |net| net.hosts[&node_id(0)].running != before)
        .unwrap();
}

fn voters(net: &Net) -> Vec<NodeId> {
    engine(net, 0).desired().services[&key()]
        .spec
        .policy
        .voters
        .clone()
}

#[test]
fn a_voter_that_leaves_is_replaced_while_the_replica_runs_but_a_silent_one_is_not() {
    let mut net = cluster_with(5, auto);
    let (before, running) = (voters(&net), net.host(0).running.clone());
    assert_eq!((before.len(), running.len()), (3, 1));
    let voter = (1..5)
        .find(|index| before.contains(&node_id(*index)))
        .unwrap();
    net.kill(voter);
    net.run(60_000);
    assert_eq!(voters(&net), before);
    net.boot(voter);
    net.run(20_000);
    net.input(node_id(voter), Input::Leave);
    net.run_until(60_000, |net| voters(net) != before).unwrap();
    net.run(30_000);
    let stayed: Vec<_> = before
        .iter()
        .filter(|old| voters(&net).contains(old))
        .collect();
    assert!(stayed.len() == 2 && !stayed.contains(&&node_id(voter)));
    assert_eq!(net.host(0).running, running);
}

#[test]
fn two_nodes_cannot_fail_over_automatically() {
    let (mut net, mut command) = (Net::new(2), deploy(1, "1"));
    if let Command::Deploy { spec, .. } = &mut command {
        auto(&mut spec.policy);
    }
    net.propose(0, command);
    net.run(1_000);
    let refusal = net.host(0).answers.remove(0).unwrap_err().to_string();
    assert!(refusal.contains("at least 3 nodes"), "{refusal}");
}

#[test]
fn a_copy_beyond_its_maximum_age_waits_for_a_user() {
    let mut net = cluster_with(3, auto);
    let old = net.time().wall - 3_600_000;
    report_copies(&mut net, 1, &[("data", old), ("log", old)]);
    net.kill(0);
    let says_why = |net: &Net| {
        engine(net, 1)
            .report()
            .claims
            .iter()
            .flat_map(|claim| &claim.message)
            .any(|text| text.contains("max_age"))
    };
    net.run_until(60_000, says_why).unwrap();
}

#[test]
fn data_that_a_shutdown_did_not_hand_over_waits_for_its_host() {
    for stop in [Input::Pause, Input::Halt] {
        let mut net = cluster_with(3, auto);
        let now = net.time().wall;
        report_copies(&mut net, 1, &[("data", now), ("log", now)]);
        net.input(node_id(0), stop);
        net.run(2_000);
        net.kill(0);
        net.run(120_000);
        let report = engine(&net, 1).report();
        let said = Vec::from_iter(report.claims.iter().flat_map(|claim| &claim.message));
        assert!(
            said.iter().any(|text| text.contains("was shut down")),
            "{said:?}"
        );
        assert!(net.host(1).running.is_empty());
        assert!(promote::lost_primary(engine(&net, 1), &volume("data"), false).is_ok());
        net.boot(0);
        net.run(120_000);
        assert_eq!(net.host(0).running.len(), 1);
        // The copy has had no refresh since.
        net.kill(0);
        net.run(120_000);
        let report = engine(&net, 1).report();
        assert!(
            report
                .claims
                .iter()
                .flat_map(|claim| &claim.message)
                .any(|text| text.contains("was shut down"))
        );
    }
}

#[test]
fn only_a_live_node_has_writes_that_its_removal_would_drop() {
    let mut net = cluster_with(3, auto);
    let at_risk = |net: &Net, index| crate::data::failing_over_from(engine(net, 1), node_id(index));
    assert_eq!(
        (at_risk(&net, 0), at_risk(&net, 2)),
        (Some(volume("data")), None)
    );
    net.kill(0);
    net.run(20_000);
    assert_eq!(at_risk(&net, 0), None);
}

#[test]
fn a_live_node_takes_its_active_volumes_along() {
    let mut net = cluster();
    let at_risk = |net: &Net, index| crate::data::leaving_with(engine(net, 1), node_id(index));
    assert_eq!(
        (at_risk(&net, 0), at_risk(&net, 1)),
        (Some(volume("data")), None)
    );
    net.kill(0);
    net.run(20_000);
    assert_eq!(at_risk(&net, 0), None);
}

#[test]
fn copies_of_two_moments_are_promoted_only_by_id() {
    let (mut net, data) = (cluster(), volume("data"));
    let copies = [("data", 30), ("log", 10)].map(|(name, at)| StandbyCopy {
        volume: volume(name),
        from: node_id(0),
        generation: 1,
        at,
        lineage: history::active(engine(&net, 0), &volume(name)),
        position: None,
    });
    net.input(node_id(1), Input::Copies(copies.into()));
    let engine = engine(&net, 1);
    let lost = promote::lost_primary(engine, &data, true).unwrap();
    assert!(matches!(
        promote::plan(engine, &lost, Pick::Newest),
        Err(VolumeError::MixedSet(..))
    ));
    let id = history::standbys(engine, &data).remove(0).copy.id;
    assert_eq!(
        promote::plan(engine, &lost, Pick::Id(&id)).unwrap().to,
        node_id(1)
    );
}

#[test]
fn another_node_stands_in_for_a_copy_that_fails() {
    let net = cluster_with(3, auto);
    let wanted = |failing| -> BTreeSet<_> {
        refresh::wanted(engine(&net, 0), failing, || true)
            .into_keys()
            .collect()
    };
    let none = BTreeSet::new();
    let first = wanted(&none);
    assert_eq!(
        first.iter().map(|(set, _)| set.len()).collect::<Vec<_>>(),
        [2]
    );
    assert_eq!(wanted(&first).difference(&first).count(), 1);
}

#[test]
fn protection_lapses_when_copies_grow_old_or_backups_are_late() {
    const HOUR: u64 = 3_600_000;
    let mut net = cluster_with(3, |policy| {
        auto(policy);
        let mut backup = BackupPolicy::default();
        backup.schedule.cron = "0 3 * * *".into();
        policy.backups.insert("log".into(), backup);
    });
    let at = |net: &Net, name, wall| protection::of(engine(net, 2), &volume(name), wall).unwrap();
    assert_eq!(
        at(&net, "data", 0).loss,
        "a loss of n0 costs all of default/data"
    );
    report_copies(&mut net, 1, &[("data", 1_000), ("log", 1_000)]);
    let fresh = at(&net, "data", 21_000);
    assert_eq!(
        fresh.loss,
        "a loss of n0 costs the last 20 s of default/data (standby copy on n1)"
    );
    assert!(fresh.lapses.is_empty(), "{fresh:?}");
    assert!(at(&net, "data", HOUR).lapses[0].starts_with("0 of 1 standby copies"));
    assert!(at(&net, "log", 21_000).lapses[0].contains("there is no target"));
    assert_eq!(
        [6 * HOUR - 1, 6 * HOUR].map(|wall| at(&net, "log", wall).is_late),
        [false, true]
    );
}

#[test]
fn successors_from_two_files_do_not_share_a_volume() {
    for (co_writers, running) in [
        (Some(vec![]), 1),
        (Some(vec!["web".to_owned()]), 2),
        (None, 1),
    ] {
        let mut net = cluster_with(3, |policy| policy.co_writers = Some(Vec::new()));
        let mut spec = Box::new(
            engine(&net, 0).desired().services[&key()]
                .spec
                .as_ref()
                .clone(),
        );
        if co_writers.is_none() {
            let record = spec.policy.docker.get_or_insert_default();
            (record.id, record.name) = ("a".repeat(25), "other".to_owned());
        }
        spec.policy.co_writers = co_writers;
        net.propose(
            1,
            Command::Deploy {
                service: "other".parse().unwrap(),
                spec,
                replicas: Some(1),
            },
        );
        net.run(20_000);
        assert_eq!(net.running_count(), running);
    }
}

#[test]
fn a_member_that_is_away_can_be_the_third_voter() {
    let (mut net, mut command) = (Net::new(3), deploy(1, "1"));
    if let Command::Deploy { spec, .. } = &mut command {
        auto(&mut spec.policy);
    }
    net.kill(2);
    net.run(15_000);
    net.propose(0, command);
    net.run_until(30_000, |net| net.running_count() == 1)
        .unwrap();
}

#[test]
fn a_restore_does_not_overwrite_the_newer_standby_of_a_lost_node() {
    let (mut net, data) = (cluster(), volume("data"));
    report_copies(&mut net, 1, &[("data", 30)]);
    let mut backup = history::standbys(engine(&net, 1), &data).remove(0).copy;
    backup.at = 20;
    let check = |net: &Net| promote::check_no_newer_standby(engine(net, 1), &data, &backup);
    assert_eq!(check(&net), Ok(()));
    net.kill(0);
    net.run(10_000);
    assert!(matches!(check(&net), Err(VolumeError::NewerStandby(..))));
}

#[test]
fn the_volumes_of_a_service_come_back_from_one_removal() {
    let kept = [("data", 10), ("log", 20), ("log", 900), ("other", 30)].map(|(name, at)| {
        let lineage = Lineage::begin(&volume(name), node_id(0), 1, 0, Cause::Create);
        (
            node_id(0),
            KeptData {
                volume: volume(name),
                generation: 1,
                at,
                kind: CopyKind::Removed,
                lineage,
                deleted: false,
            },
        )
    });
    assert_eq!(
        rollback::removed_with(engine(&cluster(), 1), &kept[0], &kept),
        kept[1..2]
    );
}

#[test]
fn a_service_is_down_while_its_hook_waits_for_lost_data() {
    let mut net = cluster();
    net.kill(0);
    net.run(30_000);
    let mut spec = (*engine(&net, 1).desired().services[&key()].spec).clone();
    let hooks = serde_json::json!({"pre_deploy": {"command": ["migrate"]}});
    (spec.hooks, spec.restarts) = (Some(serde_json::from_value(hooks).unwrap()), 1);
    net.propose(
        1,
        Command::Deploy {
            service: key(),
            spec: Box::new(spec),
            replicas: None,
        },
    );
    net.run(5_000);
    let status = engine(&net, 1).status(Default::default(), net.time().wall);
    let verdict = status
        .services
        .iter()
        .find(|one| one.service == key())
        .unwrap();
    assert_eq!(verdict.level, Level::Down, "{verdict:?}");
}

#[test]
fn a_global_service_that_others_call_is_told_of_its_separate_volumes() {
    let warnings = |mode, is_called: bool| {
        let mut spec = (*engine(&cluster(), 0).desired().services[&key()].spec).clone();
        spec.mode = mode;
        spec.ports = Vec::from_iter(
            is_called.then(|| serde_json::from_value(serde_json::json!({"target": 5432})).unwrap()),
        );
        let deploy = Command::Deploy {
            service: key(),
            spec: Box::new(spec),
            replicas: None,
        };
        crate::risks::global::warnings(&Default::default(), &[deploy]).len()
    };
    let cases = [
        (Mode::Global, true),
        (Mode::Global, false),
        (Mode::Replicated, true),
    ];
    assert_eq!(
        cases.map(|(mode, is_called)| warnings(mode, is_called)),
        [1, 0, 0]
    );
}
