//! Each alert and its resolution are sent once.

use std::sync::Arc;

use dunlin_state::desired::Item;
use dunlin_state::model::{ContentId, ItemKey, Level, NodeId, Problem, Receiver};

use super::test_cluster::{TestCluster, key, node_id, process_spec};
use crate::alerts::Alert;

pub(super) fn receiver(namespace: &str) -> ItemKey {
    ItemKey::new(namespace, "alert.ops").unwrap()
}

pub(super) fn add(cluster: &mut TestCluster, receiver: &ItemKey) {
    let item = Item {
        version: 1,
        content: ContentId::of(b"x"),
        stored: Default::default(),
        boxes: Default::default(),
        labels: [(Receiver::SHOWN.to_owned(), "webhook".to_owned())].into(),
        updated: 0,
        signer: None,
    };
    cluster.edit(|desired| {
        let secrets = &mut Arc::make_mut(&mut desired.items).secrets;
        secrets.insert(receiver.clone(), Arc::new(item));
    });
}

pub(super) fn cluster(nodes: usize) -> TestCluster {
    let mut cluster = TestCluster::new(nodes);
    add(&mut cluster, &receiver(Receiver::EVERYTHING));
    cluster.run(15_000);
    cluster
}

/// The alerts sent, each with whether it was resolved.
pub(super) fn sent(cluster: &TestCluster) -> Vec<(String, bool)> {
    let alerts = cluster
        .notified
        .iter()
        .flat_map(|(_, _, message)| &message.alerts);
    alerts
        .map(|Alert { name, solved, .. }| (name.clone(), *solved))
        .collect()
}

fn lost(node: NodeId) -> String {
    format!("node-lost/{node}")
}

#[test]
fn a_lost_node_is_reported_once_and_once_more_when_it_is_back() {
    let mut cluster = cluster(5);
    cluster.kill(node_id(2));
    cluster.run(60_000);
    assert_eq!(sent(&cluster), [(lost(node_id(2)), false)]);
    cluster.boot(node_id(2));
    cluster.run(60_000);
    assert_eq!(
        sent(&cluster),
        [(lost(node_id(2)), false), (lost(node_id(2)), true)]
    );
    let ids = cluster.notified.iter();
    let ids: Vec<String> = ids.map(|(_, _, m)| m.alerts[0].id.clone()).collect();
    assert_eq!(ids[0], ids[1], "the resolved alert keeps its id");
    cluster.kill(node_id(2));
    cluster.run(60_000);
    assert_eq!(cluster.notified.len(), 3);
    assert_ne!(
        cluster.notified[2].2.alerts[0].id, ids[0],
        "it is another time"
    );
}

#[test]
fn an_outage_has_a_new_id_after_the_last_one_is_forgotten() {
    let mut cluster = cluster(3);
    for round in 0..2 {
        cluster.kill(node_id(2));
        cluster.run(60_000);
        cluster.boot(node_id(2));
        cluster.run(26 * 3_600_000);
        // Any change makes the nodes look at their notices again.
        add(&mut cluster, &receiver(&format!("shop{round}")));
        cluster.run(60_000);
        let mut reports = (0..3).map(|node| cluster.controller(node).report());
        assert!(reports.all(|report| report.notices.is_empty()));
    }
    let ids = Vec::from_iter(
        cluster
            .notified
            .iter()
            .map(|(.., message)| &message.alerts[0].id),
    );
    assert_eq!((ids.len(), ids[0], ids[2]), (4, ids[1], ids[3]));
    assert_ne!(ids[0], ids[2]);
}

#[test]
fn another_node_sends_what_the_first_one_cannot() {
    let mut cluster = cluster(4);
    cluster.kill(node_id(0));
    cluster.offline = (1..3).map(node_id).collect();
    cluster.run(60_000);
    assert_eq!(sent(&cluster), [(lost(node_id(0)), false)]);
    assert_eq!(cluster.notified[0].1, node_id(3));
}

#[test]
fn what_belongs_together_is_one_message() {
    let mut cluster = cluster(3);
    for service in ["a", "b", "c"] {
        let mut spec = process_spec();
        spec.image = "broken".to_owned();
        cluster.deploy(service, spec, 1);
    }
    cluster.broken.insert("broken".to_owned());
    cluster.run(50_000);
    assert_eq!(sent(&cluster), [], "it may pass by itself");
    cluster.run(60_000);
    assert_eq!(cluster.notified.len(), 1, "{:?}", sent(&cluster));
    assert_eq!(cluster.notified[0].2.alerts.len(), 3);
    cluster.edit(|desired| {
        desired.services.remove(&key("a"));
    });
    cluster.run(60_000);
    assert_eq!(
        cluster.notified[1].2.alerts[0].text,
        "default/a was removed, which closes its alert"
    );
}

#[test]
fn a_namespace_hears_of_its_own_services_only() {
    let mut cluster = TestCluster::new(3);
    add(&mut cluster, &receiver("shop"));
    let mut spec = process_spec();
    spec.image = "broken".to_owned();
    cluster.broken.insert("broken".to_owned());
    cluster.deploy("shop/web", spec.clone(), 1);
    cluster.deploy("blog/web", spec, 1);
    cluster.run(20_000);
    cluster.kill(node_id(0));
    cluster.run(120_000);
    assert_eq!(
        sent(&cluster),
        [("service-unready/shop/web".to_owned(), false)]
    );
}

#[test]
fn a_restart_of_all_repeats_nothing() {
    let mut cluster = cluster(1);
    let problem = Problem {
        alert: "disk-filling/n0".to_owned(),
        namespace: None,
        text: "the disk is full".to_owned(),
        impact: None,
    };
    let report =
        |cluster: &mut TestCluster| cluster.report_problems(node_id(0), vec![problem.clone()]);
    report(&mut cluster);
    cluster.run(30_000);
    assert_eq!(cluster.notified.len(), 1);
    cluster.kill_daemon(node_id(0));
    cluster.boot(node_id(0));
    report(&mut cluster);
    cluster.run(60_000);
    assert_eq!(cluster.notified.len(), 1);
    cluster.report_problems(node_id(0), Vec::new());
    cluster.run(60_000);
    assert_eq!(
        sent(&cluster).last(),
        Some(&("disk-filling/n0".to_owned(), true))
    );
}

#[test]
fn each_side_of_a_split_cluster_sends_its_own() {
    let mut cluster = cluster(4);
    cluster.split(&[node_id(2), node_id(3)]);
    cluster.run(60_000);
    let mut names = sent(&cluster);
    names.sort();
    let mut all: Vec<_> = (0..4).map(|index| (lost(node_id(index)), false)).collect();
    all.sort();
    assert_eq!(names, all);
    assert_eq!(cluster.notified.len(), 2, "one message on each side");
    cluster.heal();
    cluster.run(60_000);
    assert_eq!(
        sent(&cluster).iter().filter(|(_, solved)| *solved).count(),
        4
    );
}

// docs/operate/security.md: one namespace takes all
#[test]
fn the_alerts_of_one_namespace_hide_no_others() {
    let mut cluster = cluster(7);
    let problem = |alert: String, namespace: Option<&str>| Problem {
        alert,
        namespace: namespace.map(str::to_owned),
        text: "it is wrong".to_owned(),
        impact: None,
    };
    let flood = |node| (0..50).map(move |n| problem(format!("rule.a{n}/{node}"), Some("blog")));
    for node in 0..7 {
        cluster.report_problems(node_id(node), flood(node).collect());
    }
    cluster.run(120_000);
    let later = [
        problem("rule.z/node".to_owned(), None),
        problem("rule.z/shop".to_owned(), Some("shop")),
    ];
    cluster.report_problems(node_id(0), flood(0).chain(later.clone()).collect());
    cluster.run(60_000);
    for problem in later {
        assert!(sent(&cluster).contains(&(problem.alert, false)));
    }
}

// docs/operate/security.md: one namespace takes all
#[test]
fn the_receivers_of_one_namespace_leave_room_for_other_alerts() {
    let mut cluster = cluster(1);
    for number in 0..10 {
        add(
            &mut cluster,
            &ItemKey::new("blog", &format!("alert.r{number}")).unwrap(),
        );
    }
    let problem = |number| Problem {
        alert: format!("rule.a{number}/n0"),
        namespace: (number < 30).then(|| "blog".to_owned()),
        text: "it is wrong".to_owned(),
        impact: None,
    };
    cluster.report_problems(node_id(0), (0..30).map(problem).collect());
    cluster.run(60_000);
    assert_eq!(sent(&cluster).len(), 100);
    cluster.report_problems(node_id(0), (0..31).map(problem).collect());
    cluster.run(60_000);
    assert_eq!(sent(&cluster).last(), Some(&(problem(30).alert, false)));
}

#[test]
fn a_full_volume_hides_no_outage_of_another_project() {
    let mut cluster = cluster(1);
    cluster.deploy("blog/web", process_spec(), 1);
    let problem = |alert: &str, service, level| {
        let problem = Problem {
            alert: alert.to_owned(),
            namespace: None,
            text: "text".to_owned(),
            impact: None,
        };
        vec![problem.affecting(vec![key(service)], level, "next")]
    };
    cluster.report_problems(
        node_id(0),
        problem("volume-full/n0/shop/data", "shop/db", Level::Degraded),
    );
    cluster.run(10_000);
    cluster.report_problems(
        node_id(0),
        problem("requests-failing/blog/web", "blog/web", Level::Down),
    );
    cluster.run(45_000);
    assert!(sent(&cluster).contains(&("requests-failing/blog/web".to_owned(), false)));
}

#[test]
fn a_node_that_was_cut_off_drops_the_losses_that_it_could_not_report() {
    let mut cluster = cluster(3);
    cluster.offline.insert(node_id(2));
    cluster.split(&[node_id(2)]);
    cluster.run(60_000);
    cluster.offline.clear();
    cluster.heal();
    cluster.run(200_000);
    assert_eq!(
        sent(&cluster),
        [false, true].map(|solved| (lost(node_id(2)), solved))
    );
    assert!(
        cluster
            .controller(2)
            .report()
            .notices
            .iter()
            .all(|notice| notice.solved)
    );
}
