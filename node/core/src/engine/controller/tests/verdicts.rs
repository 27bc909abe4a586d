//! One cause is one incident, which ends only when its services are well.

use std::collections::BTreeSet;

use dunlin_state::model::{ClusterStatus, Level, Problem};

use super::alerts::{cluster, sent};
use super::test_cluster::{TestCluster, key, node_id, process_spec};

fn status(cluster: &TestCluster) -> ClusterStatus {
    cluster.controller(0).status(None, cluster.now())
}

/// Two nodes. `web` names `db` in a variable, and `db` can run only on the second node.
fn site() -> TestCluster {
    let mut cluster = cluster(2);
    let (mut web, mut db) = (process_spec(), process_spec());
    let name = cluster.controller(1).report().name;
    db.placement
        .constraints
        .push(format!("node.hostname=={name}").parse().unwrap());
    web.environment
        .insert("DATABASE".into(), "mysql://app:pw@db:3306/app".into());
    cluster.deploy("db", db, 1);
    cluster.deploy("web", web, 1);
    cluster.run(20_000);
    assert_eq!(status(&cluster).level, Level::Ok);
    cluster
}

fn requests(cluster: &mut TestCluster, level: Option<Level>) {
    let problem = Problem {
        alert: "requests-failing/default/web".to_owned(),
        namespace: Some("default".to_owned()),
        text: "requests fail".to_owned(),
        impact: None,
    };
    let problem = level.map(|level| problem.affecting(vec![key("web")], level, "read its log"));
    cluster.report_problems(node_id(0), Vec::from_iter(problem));
}

fn crash(cluster: &mut TestCluster, name: &str, seconds: u64) {
    for _ in 0..seconds * 10 {
        for (node, workload) in cluster.running() {
            if workload.slot.service == key(name) {
                cluster.exit(node, workload, 1);
            }
        }
        cluster.run(100);
    }
}

/// Keeps the requests failing for a minute, which must not end the only alert, and then lets them succeed.
fn recover(mut cluster: TestCluster, alert: &str) {
    cluster.run(60_000);
    assert_eq!(sent(&cluster), [(alert.to_owned(), false)]);
    requests(&mut cluster, None);
    cluster.run(120_000);
    assert_eq!(sent(&cluster)[1..], [(alert.to_owned(), true)]);
    assert_eq!(status(&cluster).level, Level::Ok);
}

#[test]
fn an_outage_that_changes_its_kind_or_becomes_unknown_is_not_solved() {
    let mut cluster = site();
    requests(&mut cluster, Some(Level::Down));
    cluster.run(40_000);
    requests(&mut cluster, None);
    crash(&mut cluster, "web", 100);
    assert_eq!(status(&cluster).incidents[0].name, "crash-loop/default/web");
    requests(&mut cluster, Some(Level::Unknown));
    cluster.run(600_000);
    assert_eq!(status(&cluster).level, Level::Unknown);
    recover(cluster, "requests-failing/default/web");
}

#[test]
fn a_crashing_database_is_the_incident_of_its_clients() {
    let mut cluster = site();
    requests(&mut cluster, Some(Level::Down));
    crash(&mut cluster, "db", 50);
    let incidents = status(&cluster).incidents;
    assert_eq!(
        (incidents.len(), &incidents[0].affects),
        (1, &vec![key("web")])
    );
    recover(cluster, "crash-loop/default/db");
}

#[test]
fn a_lost_node_is_one_incident_until_its_services_are_back() {
    let mut cluster = site();
    cluster.kill(node_id(1));
    requests(&mut cluster, Some(Level::Down));
    cluster.run(200_000);
    let incidents = status(&cluster).incidents;
    assert_eq!((incidents.len(), incidents[0].affects.len()), (1, 2));
    cluster.boot(node_id(1));
    recover(cluster, &format!("node-lost/{}", node_id(1)));
}

#[test]
fn a_service_that_does_not_recover_with_its_cause_gets_its_own_alert() {
    let mut cluster = site();
    requests(&mut cluster, Some(Level::Down));
    crash(&mut cluster, "db", 50);
    cluster.run(300_000);
    assert!(sent(&cluster).contains(&("crash-loop/default/db".to_owned(), true)));
    assert!(sent(&cluster).contains(&("requests-failing/default/web".to_owned(), false)));
}

#[test]
fn a_scope_hides_other_namespaces() {
    let mut cluster = site();
    requests(&mut cluster, Some(Level::Down));
    cluster.run(1_000);
    let other = cluster
        .controller(0)
        .status(Some(&BTreeSet::from(["shop".to_owned()])), cluster.now());
    assert_eq!(
        (other.level, other.incidents, other.services),
        (Level::Ok, vec![], vec![])
    );
}
