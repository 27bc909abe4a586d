//! A plan predicts what a deploy then does.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::desired::{Command, Rejection};
use dunlin_state::model::{
    Availability, Job, NodeId, PortSpec, Resources, Schedule, ServiceSpec, Slot, SpreadRule,
    UpdateOrder, VolumeMount, VolumeScope,
};

use super::test_cluster::{TestCluster, key, node_id, process_spec};
use crate::planning::plan::{ServicePlan, Step};

fn deploy(name: &str, spec: &ServiceSpec, replicas: u32) -> Command {
    Command::Deploy {
        service: key(name),
        spec: Box::new(spec.clone()),
        replicas: Some(replicas),
    }
}

fn plan(cluster: &TestCluster, commands: &[Command]) -> Vec<ServicePlan> {
    cluster.controller(0).plan(commands).unwrap().services
}

fn steps(plan: &ServicePlan) -> Vec<Step> {
    plan.slots.iter().map(|slot| slot.step).collect()
}

fn holders(cluster: &TestCluster, name: &str) -> BTreeMap<Slot, NodeId> {
    let claims = cluster
        .claims()
        .filter(|(_, c)| c.slot.service == key(name));
    claims
        .map(|(node, claim)| (claim.slot.slot, node))
        .collect()
}

#[test]
fn a_plan_names_the_nodes_that_an_auction_then_takes() {
    let mut cluster = TestCluster::with(5, |config| {
        let zone = ["a", "b"][config.seed as usize % 2];
        config.labels.insert("zone".to_owned(), zone.to_owned());
    });
    cluster.deploy("old", process_spec(), 3);
    cluster.run(500);
    let mut plain = process_spec();
    plain.reservation.cpu_millis = 700;
    let mut even = process_spec();
    even.placement.spread = vec![SpreadRule::over("node.labels.zone")];
    for (name, spec, replicas) in [("plain", plain, 7), ("even", even, 4)] {
        let planned = plan(&cluster, &[deploy(name, &spec, replicas)]).remove(0);
        assert!(planned.before.is_none());
        assert!(
            planned.slots.iter().all(|s| s.step == Step::Start),
            "{planned:?}"
        );
        cluster.deploy(name, spec, replicas);
        assert!(cluster.run_until(5_000, |f| f.is_exact(name)).is_some());
        // Compare counts: which slot goes to which node depends on how slots are batched in the auction.
        let count = |nodes: &mut dyn Iterator<Item = NodeId>| {
            let mut counts = BTreeMap::new();
            nodes.for_each(|node| *counts.entry(node).or_insert(0) += 1);
            counts
        };
        let expected = count(&mut planned.slots.iter().filter_map(|s| s.node));
        assert_eq!(
            expected,
            count(&mut holders(&cluster, name).into_values()),
            "{name}"
        );
    }
}

#[test]
fn a_plan_lists_each_slot_that_stays_or_changes() {
    let mut cluster = TestCluster::new(3);
    cluster.deploy("web", process_spec(), 4);
    assert!(cluster.run_until(5_000, |f| f.is_exact("web")).is_some());
    // Let the other nodes' last reports arrive.
    cluster.run(100);
    let same = plan(&cluster, &[deploy("web", &process_spec(), 4)]).remove(0);
    assert!(
        steps(&same).iter().all(|step| *step == Step::Keep),
        "{same:?}"
    );
    let fewer = plan(&cluster, &[deploy("web", &process_spec(), 2)]).remove(0);
    assert_eq!(
        steps(&fewer),
        [Step::Keep, Step::Keep, Step::Stop, Step::Stop]
    );
    let mut changed = process_spec();
    changed.command.push("--more".to_owned());
    let updated = plan(&cluster, &[deploy("web", &changed, 5)]).remove(0);
    use Step::{Move, Start, Update};
    assert_eq!(steps(&updated), [Update, Update, Update, Update, Start]);
    changed.update.order = UpdateOrder::StartFirst;
    let moved = plan(&cluster, &[deploy("web", &changed, 4)]).remove(0);
    assert_eq!(steps(&moved), [Move, Move, Move, Move]);
    assert!(
        moved
            .slots
            .iter()
            .all(|s| s.from.is_some() && s.from != s.node)
    );
    // A replica moves off a node that the constraints no longer allow.
    changed.update.order = UpdateOrder::StopFirst;
    changed.placement.constraints = vec!["node.hostname != n1".parse().unwrap()];
    let driven = plan(&cluster, &[deploy("web", &changed, 4)]).remove(0);
    let driven: BTreeSet<_> = driven
        .slots
        .iter()
        .filter(|s| s.step == Move)
        .collect::<Vec<_>>()
        .into_iter()
        .map(|s| s.from)
        .collect();
    assert_eq!(driven, BTreeSet::from([Some(node_id(1))]));
    assert_eq!(
        cluster.desired.services[&key("web")].replicas,
        4,
        "nothing has happened"
    );
}

#[test]
fn a_plan_gives_every_nodes_reason_against_a_slot() {
    let mut cluster = TestCluster::new(3);
    cluster.edit(|d| {
        d.nodes.entry(node_id(2)).or_default().availability = Availability::Cordoned;
    });
    cluster.run(100);
    let mut spec = process_spec();
    spec.reservation = Resources {
        cpu_millis: 3_000,
        ..Resources::ZERO
    };
    // Of four cores on each of two nodes, one replica fits on each.
    let planned = plan(&cluster, &[deploy("big", &spec, 4)]).remove(0);
    assert_eq!(
        steps(&planned),
        [Step::Start, Step::Start, Step::Nowhere, Step::Nowhere]
    );
    let reasons: Vec<String> = planned
        .refusals
        .iter()
        .map(|(_, r)| r[0].to_string())
        .collect();
    let full = "needs 3.0 CPUs, 1.0 of 4.0 free";
    assert_eq!(reasons, [full, full, "is cordoned"]);
    // Services in one plan compete for capacity.
    let two = plan(&cluster, &[deploy("a", &spec, 2), deploy("b", &spec, 1)]);
    assert_eq!(steps(&two[1]), [Step::Nowhere]);
}

#[test]
fn what_would_be_refused_is_refused_alike() {
    let mut cluster = TestCluster::new(1);
    let mut spec = process_spec();
    spec.ports = vec![PortSpec {
        target: 80,
        published: Some(80),
        ..PortSpec::default()
    }];
    cluster.deploy("web", spec.clone(), 1);
    cluster.run(100);
    let refused = cluster.controller(0).plan(&[deploy("other", &spec, 1)]);
    assert!(
        matches!(refused, Err(Rejection::PortTaken { .. })),
        "{refused:?}"
    );
}

#[test]
fn a_plan_names_the_replicas_that_give_way() {
    let sized = |cpu_millis, priority| {
        let mut spec = process_spec();
        spec.reservation.cpu_millis = cpu_millis;
        spec.policy.priority = priority;
        spec
    };
    let mut cluster = TestCluster::new(2);
    cluster.deploy("low", sized(1_000, -5), 4);
    cluster.deploy("middle", sized(2_000, 1), 2);
    assert!(
        cluster
            .run_until(10_000, |f| f.is_exact("low") && f.is_exact("middle"))
            .is_some()
    );
    let none = plan(&cluster, &[deploy("same", &sized(2_000, -5), 1)]).remove(0);
    assert_eq!(steps(&none), [Step::Nowhere]);
    let shop = deploy("shop", &sized(2_000, 3), 1);
    let planned = plan(&cluster, &[shop]).remove(0).slots.remove(0);
    assert_eq!(planned.step, Step::Start);
    let expected: BTreeSet<_> = planned.ousts.iter().cloned().collect();
    assert_eq!(expected.len(), 2, "{expected:?}");
    cluster.deploy("shop", sized(2_000, 3), 1);
    assert!(cluster.run_until(20_000, |f| f.is_exact("shop")).is_some());
    let there = holders(&cluster, "shop")[&Slot::Replica(0)];
    assert_eq!(Some(there), planned.node);
    let nodes = (0..2).flat_map(|n| cluster.controller(n).report().preempted);
    let gone: BTreeSet<_> = nodes.map(|p| p.slot).collect();
    assert_eq!(gone, expected);
}

fn with_volume(scope: VolumeScope) -> ServiceSpec {
    ServiceSpec {
        volumes: vec![VolumeMount {
            source: "data".to_owned(),
            target: "/data".to_owned(),
            scope,
            ..VolumeMount::default()
        }],
        ..process_spec()
    }
}

/// Data decides the node, even if a node without the data would take the replica.
#[test]
fn a_plan_names_no_node_without_the_data() {
    let mut cluster = TestCluster::new(3);
    let db = with_volume(VolumeScope::Node);
    cluster.deploy("db", db.clone(), 1);
    assert!(cluster.run_until(20_000, |f| f.is_exact("db")).is_some());
    let home = holders(&cluster, "db")[&Slot::Replica(0)];
    let asked = usize::from(home == node_id(0));
    cluster.edit(|d| {
        d.services.remove(&key("db"));
    });
    cluster.run(10_000);
    let plan = |cluster: &TestCluster, name: &str| {
        let command = deploy(name, &db, 2);
        cluster.controller(asked).plan(&[command]).unwrap().services[0].clone()
    };
    let again = plan(&cluster, "other");
    assert_eq!(steps(&again), [Step::Start, Step::Start]);
    for slot in &again.slots {
        assert_eq!(slot.node, Some(home));
        let data = &slot.data[0];
        assert_eq!((data.node, data.begins), (home, false));
    }
    cluster.edit(|d| {
        d.nodes.entry(home).or_default().availability = Availability::Cordoned;
    });
    cluster.run(100);
    let barred = plan(&cluster, "other");
    assert_eq!(steps(&barred), [Step::Nowhere, Step::Nowhere]);
    assert_eq!(barred.slots[0].data[0].node, home);
    let reasons = |plan: &ServicePlan| -> BTreeMap<NodeId, String> {
        let refused = plan.refusals.iter();
        refused
            .map(|(node, reasons)| (*node, reasons[0].to_string()))
            .collect()
    };
    let refused = reasons(&barred);
    assert_eq!(refused.len(), 3);
    assert_eq!(refused[&home], "is cordoned");
    for (node, text) in &refused {
        let elsewhere = text.starts_with("the data of volume default/data is on n");
        assert!(*node == home || elsewhere, "{text}");
    }
    cluster.kill(home);
    cluster.run(10_000);
    let gone = reasons(&plan(&cluster, "other"));
    let silent = |text: &String| text.contains(", which does not answer since 2");
    assert!(gone.values().any(silent), "{gone:?}");
}

/// A new shared volume is created once and the other replicas follow it. Per-replica volumes bind no other replica.
#[test]
fn a_plan_begins_a_shared_volume_once() {
    let cluster = TestCluster::new(4);
    let shared = with_volume(VolumeScope::Node);
    let two = plan(
        &cluster,
        &[deploy("a", &shared, 2), deploy("b", &shared, 1)],
    );
    let slots: Vec<_> = two.iter().flat_map(|plan| &plan.slots).collect();
    let nodes: BTreeSet<_> = slots.iter().map(|slot| slot.node).collect();
    assert_eq!((slots.len(), nodes.len()), (3, 1), "{slots:?}");
    assert!(slots.iter().all(|slot| slot.data[0].begins));
    let own = plan(
        &cluster,
        &[deploy("c", &with_volume(VolumeScope::Replica), 3)],
    );
    let nodes: BTreeSet<_> = own[0].slots.iter().map(|slot| slot.node).collect();
    assert_eq!(nodes.len(), 3);
}

/// An update that names a volume with data on another node moves the replica there. A replica that has a volume is
/// updated in place, even with start-first order.
#[test]
fn a_plan_of_an_update_follows_the_data() {
    let mut cluster = TestCluster::new(3);
    let mut db = with_volume(VolumeScope::Node);
    cluster.deploy("db", db.clone(), 1);
    assert!(cluster.run_until(20_000, |f| f.is_exact("db")).is_some());
    let home = holders(&cluster, "db")[&Slot::Replica(0)];
    db.update.order = UpdateOrder::StartFirst;
    db.command.push("--more".to_owned());
    let updated = plan(&cluster, &[deploy("db", &db, 1)]).remove(0);
    assert_eq!(steps(&updated), [Step::Update]);
    let mut web = process_spec();
    let away = format!("node.id != {home}");
    web.placement.constraints = vec![away.parse().unwrap()];
    cluster.deploy("web", web, 1);
    assert!(cluster.run_until(20_000, |f| f.is_exact("web")).is_some());
    cluster.run(100);
    let driven = plan(
        &cluster,
        &[deploy("web", &with_volume(VolumeScope::Node), 1)],
    )
    .remove(0);
    assert_eq!(steps(&driven), [Step::Move]);
    assert_eq!(driven.slots[0].node, Some(home));
}

/// The parts of a job that the deploy starts are placed like replicas. The nodes of later runs are not known yet.
#[test]
fn a_plan_names_the_nodes_of_the_parts_that_begin() {
    let job = |change: &dyn Fn(&mut Job)| {
        let mut job = Job {
            completions: 5,
            parallelism: 2,
            ..Job::default()
        };
        change(&mut job);
        ServiceSpec {
            job: Some(Box::new(job)),
            ..process_spec()
        }
    };
    let mut cluster = TestCluster::new(3);
    let begun = deploy("work", &job(&|_| {}), 1);
    let planned = plan(&cluster, std::slice::from_ref(&begun)).remove(0);
    assert_eq!(steps(&planned), [Step::Start, Step::Start]);
    cluster.edit(|d| drop(d.services.insert(key("work"), planned.after.clone())));
    let busy = |f: &TestCluster| f.running().len() == 2;
    assert!(cluster.run_until(5_000, busy).is_some());
    let expected: BTreeSet<_> = planned.slots.iter().filter_map(|s| s.node).collect();
    let taken: BTreeSet<_> = cluster
        .running()
        .into_iter()
        .map(|(node, _)| node)
        .collect();
    assert_eq!(expected, taken);
    cluster.run(100);
    let same = plan(&cluster, &[begun]).remove(0);
    assert_eq!(steps(&same), [Step::Keep, Step::Keep]);
    let nightly = Schedule {
        cron: "@daily".to_owned(),
        ..Schedule::default()
    };
    let later = [
        job(&|job| job.manual = true),
        job(&|job| job.schedule = Some(nightly.clone())),
    ];
    for spec in later {
        assert_eq!(steps(&plan(&cluster, &[deploy("later", &spec, 1)])[0]), []);
    }
}

#[test]
fn a_plan_tells_a_resize_from_a_restart() {
    let mut cluster = TestCluster::new(1);
    let mut web = process_spec();
    web.limit.memory = 1 << 30;
    cluster.deploy("web", web.clone(), 1);
    assert!(cluster.run_until(20_000, |f| f.is_exact("web")).is_some());
    for (memory, step) in [(2 << 30, Step::Resize), (0, Step::Update)] {
        web.limit.memory = memory;
        assert_eq!(steps(&plan(&cluster, &[deploy("web", &web, 1)])[0]), [step]);
    }
}
