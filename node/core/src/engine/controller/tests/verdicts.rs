//! One cause is one incident, which ends only when its services are well.

use std::collections::BTreeSet;

use dunlin_state::model::{ClusterStatus, Condition, Dependency, Level, Problem, UncheckedTag};

use super::alerts::{add, cluster, receiver, sent};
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
fn a_ready_service_is_not_well_while_one_that_it_depends_on_is_stopped() {
    let (mut cluster, mut web) = (cluster(2), process_spec());
    web.depends_on.push(Dependency {
        service: key("db"),
        condition: Condition::ServiceStarted,
        required: true,
    });
    cluster.deploy("db", process_spec(), 1);
    cluster.deploy("web", web, 1);
    cluster.run(20_000);
    for (name, running, expected) in [
        ("db", false, Some("it needs default/db, which is stopped")),
        ("db", true, None),
        ("web", false, None),
        ("db", false, None),
    ] {
        cluster.edit(|state| state.services.get_mut(&key(name)).unwrap().running = running);
        cluster.run(60_000);
        let incidents = status(&cluster).incidents;
        assert_eq!(incidents.first().map(|one| one.reason.as_str()), expected);
    }
    assert_eq!(sent(&cluster), []);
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

const FOLLOWERS: [&str; 3] = ["blog/web", "shop/api", "shop/web"];

/// One node with an engine, and containers that follow tags of one registry.
fn followers() -> TestCluster {
    let mut cluster = cluster(1);
    cluster.set_engine(node_id(0), true);
    for name in FOLLOWERS {
        let mut spec = process_spec();
        spec.image = format!("r.test/{name}:1");
        spec.policy.follow_ms = Some(60_000);
        cluster.deploy(name, spec, 1);
    }
    cluster.run(20_000);
    assert_eq!(status(&cluster).level, Level::Ok);
    cluster
}

fn refuse(cluster: &mut TestCluster, names: &[&str], reason: &str) {
    let tags = names.iter().map(|name| UncheckedTag {
        service: key(name),
        refused: true,
        reason: reason.to_owned(),
        since: 0,
    });
    cluster.report_tags(node_id(0), tags.collect());
    cluster.run(60_000);
}

#[test]
fn a_failing_registry_is_one_incident_until_all_its_tags_are_checked() {
    let mut cluster = followers();
    for names in [&FOLLOWERS[..1], &FOLLOWERS, &FOLLOWERS[2..]] {
        refuse(&mut cluster, names, "it answers 429 Too Many Requests");
        let incidents = status(&cluster).incidents;
        assert_eq!(
            (incidents.len(), incidents[0].affects.len()),
            (1, names.len())
        );
        assert!(
            incidents[0]
                .next
                .as_ref()
                .unwrap()
                .contains("longer interval")
        );
    }
    refuse(&mut cluster, &[], "");
    assert_eq!(
        sent(&cluster),
        [false, true].map(|solved| ("registry-failing/r.test".to_owned(), solved))
    );
    refuse(&mut cluster, &FOLLOWERS, "it answers 404 Not Found");
    assert_eq!(status(&cluster).incidents.len(), 3, "each tag is a cause");
}

#[test]
fn https_being_off_is_one_incident_and_a_namespace_sees_only_its_part() {
    let mut cluster = followers();
    add(&mut cluster, &receiver("shop"));
    let problems = FOLLOWERS.map(|name| {
        let problem = Problem {
            alert: format!("certificate-invalid/{}.org", name.replace('/', ".")),
            namespace: Some(key(name).namespace().to_owned()),
            text: format!("{name} is not trusted"),
            impact: None,
        };
        problem.affecting(vec![key(name)], Level::Down, "`dunlin https enable EMAIL`")
    });
    cluster.report_problems(node_id(0), problems.into());
    cluster.run(60_000);
    assert_eq!(status(&cluster).incidents.len(), 1);
    assert_eq!(
        sent(&cluster),
        ["", "@shop"].map(|part| (format!("certificate-invalid/https-off{part}"), false))
    );
    let shop = cluster
        .controller(0)
        .status(Some(&["shop".to_owned()].into()), cluster.now());
    assert_eq!(
        (shop.incidents.len(), shop.counts().as_str()),
        (1, "2 down")
    );
    assert!(!format!("{shop:?}").contains("blog"), "{shop:?}");
}

#[test]
fn a_silent_engine_is_one_incident_that_makes_its_containers_unknown() {
    let mut cluster = followers();
    cluster.set_engine(node_id(0), false);
    cluster.run(60_000);
    let silent = status(&cluster);
    assert_eq!(
        (silent.incidents.len(), silent.counts().as_str()),
        (1, "3 unknown")
    );
    cluster.set_engine(node_id(0), true);
    cluster.run(60_000);
    let alert = format!("engine-lost/{}", cluster.controller(0).report().name);
    assert_eq!(
        sent(&cluster),
        [false, true].map(|solved| (alert.clone(), solved))
    );
}

#[test]
fn an_outage_names_the_automatic_update_that_it_follows() {
    // A first deploy from git is unattended too, but no update.
    for is_update in [true, false] {
        let mut cluster = site();
        cluster.edit(|desired| {
            let web = desired.services.get_mut(&key("web")).unwrap();
            let previous = is_update.then(|| dunlin_state::desired::Previous {
                spec: std::sync::Arc::new(process_spec()),
                revision: "earlier".to_owned(),
            });
            let rollout = std::sync::Arc::make_mut(&mut web.rollout);
            (rollout.unattended, rollout.previous) = (true, previous);
        });
        requests(&mut cluster, Some(Level::Down));
        cluster.run(40_000);
        let text = &cluster.notified[0].2.alerts[0].text;
        assert_eq!(
            text.contains("after the automatic update"),
            is_update,
            "{text}"
        );
    }
}

fn shut_down(cluster: &mut TestCluster, index: usize) {
    cluster.pause(node_id(index));
    cluster.run(5_000);
    cluster.halt(node_id(index));
    cluster.run(5_000);
    cluster.kill(node_id(index));
}

#[test]
fn a_reboot_raises_no_alert_although_a_service_waits_for_it() {
    let mut cluster = site();
    shut_down(&mut cluster, 1);
    cluster.run(120_000);
    let away = status(&cluster);
    assert_eq!(away.level, Level::Down);
    assert!(away.incidents[0].expected_until.is_some(), "{away:?}");
    cluster.boot(node_id(1));
    cluster.run(900_000);
    assert_eq!(
        (status(&cluster).level, sent(&cluster)),
        (Level::Ok, vec![])
    );

    shut_down(&mut cluster, 1);
    cluster.run(240_000);
    assert_eq!(
        sent(&cluster),
        [(format!("node-lost/{}", node_id(1)), false)]
    );
}

#[test]
fn a_host_that_was_shut_down_is_expected_back_until_a_deadline() {
    let mut cluster = cluster(3);
    shut_down(&mut cluster, 2);
    cluster.run(500_000);
    let away = status(&cluster);
    assert!(
        !away.level.is_wrong() && away.incidents.is_empty(),
        "{away:?}"
    );
    assert_eq!((away.expected.len(), &away.expected[0].next), (1, &None));
    assert_eq!(sent(&cluster), []);
    cluster.run(200_000);
    assert_eq!(
        (
            status(&cluster).incidents.len(),
            status(&cluster).expected.len()
        ),
        (1, 0)
    );
    assert_eq!(
        sent(&cluster),
        [(format!("node-lost/{}", node_id(2)), false)]
    );
}

#[test]
fn a_degraded_service_that_goes_down_alerts_again() {
    let mut cluster = site();
    let alert = |rule: &str, solved| (format!("{rule}/default/web"), solved);
    requests(&mut cluster, Some(Level::Degraded));
    cluster.run(60_000);
    requests(&mut cluster, Some(Level::Down));
    cluster.run(60_000);
    assert_eq!(
        sent(&cluster),
        [
            alert("requests-failing", false),
            alert("service-down", false)
        ]
    );
    requests(&mut cluster, Some(Level::Degraded));
    cluster.run(60_000);
    requests(&mut cluster, None);
    cluster.run(120_000);
    assert_eq!(
        sent(&cluster)[2..],
        [alert("service-down", true), alert("requests-failing", true)]
    );
}

#[test]
fn work_that_has_drifted_onto_one_host_gets_a_remark() {
    let mut cluster = TestCluster::new(2);
    cluster.run(15_000);
    cluster.deploy("web", process_spec(), 10);
    cluster.run(20_000);
    assert_eq!(status(&cluster).remarks, Vec::<String>::new());
    shut_down(&mut cluster, 1);
    cluster.run(60_000);
    cluster.boot(node_id(1));
    cluster.run(20_000);
    assert!(status(&cluster).remarks[0].contains("runs 10 of 10 replicas"));
}

#[test]
fn work_that_a_node_reports_as_expected_is_no_incident() {
    let mut cluster = site();
    let problem = Problem {
        alert: "volume-unprotected/default/data".to_owned(),
        namespace: Some("default".to_owned()),
        text: "default/data is getting its first standby copy".to_owned(),
        impact: None,
    };
    let until = cluster.now().wall + 900_000;
    cluster.report_problems(node_id(1), vec![problem.expected(until)]);
    cluster.run(600_000);
    let found = status(&cluster);
    assert_eq!(
        (found.incidents.len(), found.expected[0].expected_until),
        (0, Some(until))
    );
    assert_eq!(sent(&cluster), []);
}

#[test]
fn a_host_that_is_back_is_not_waited_for() {
    let mut cluster = site();
    cluster.edit(|desired| {
        let web = desired.services.get_mut(&key("web")).unwrap();
        std::sync::Arc::make_mut(&mut web.spec).policy.voters = vec![node_id(1)];
    });
    let problem = Problem {
        alert: "volume-unprotected/default/data".to_owned(),
        namespace: Some("default".to_owned()),
        text: "a voter is lost".to_owned(),
        impact: None,
    };
    let problem = problem.affecting(vec![key("web")], Level::Warning, "bring it back");
    cluster.report_problems(node_id(0), vec![problem]);
    shut_down(&mut cluster, 1);
    cluster.run(30_000);
    let said = |cluster: &TestCluster| format!("{:?}", status(cluster));
    assert!(said(&cluster).contains("is back"), "{}", said(&cluster));
    cluster.boot(node_id(1));
    cluster.run(20_000);
    assert!(!said(&cluster).contains("is back"), "{}", said(&cluster));
    assert!(said(&cluster).contains("a voter is lost"));
}

#[test]
fn the_unprotected_volumes_of_a_project_are_one_incident() {
    let mut cluster = site();
    let problems = ["rows", "uploads"].map(|volume| Problem {
        alert: format!("volume-unprotected/default/{volume}"),
        namespace: Some("default".to_owned()),
        text: "there is no target".to_owned(),
        impact: None,
    });
    cluster.report_problems(node_id(1), problems.into());
    cluster.run(1_000);
    let names = Vec::from_iter(status(&cluster).incidents.into_iter().map(|one| one.name));
    assert_eq!(names, ["volume-unprotected/default"]);
}

#[test]
fn a_service_that_waits_for_a_stopped_one_is_down() {
    let mut cluster = cluster(1);
    cluster.deploy("db", process_spec(), 1);
    cluster.edit(|desired| desired.services.get_mut(&key("db")).unwrap().running = false);
    let mut web = process_spec();
    web.depends_on
        .push(serde_json::from_value(serde_json::json!({"service": "default/db"})).unwrap());
    cluster.deploy("web", web, 1);
    cluster.run(20_000);
    assert_eq!(status(&cluster).incidents[0].title, "default/web is down");
}

#[test]
fn a_full_disk_is_not_solved_when_its_node_dies() {
    let mut cluster = cluster(3);
    cluster.fill_disk(node_id(2));
    cluster.run(40_000);
    let alert = format!("disk-full/{}", cluster.controller(2).report().name);
    assert_eq!(sent(&cluster), [(alert.clone(), false)]);
    cluster.kill(node_id(2));
    cluster.run(300_000);
    assert!(!sent(&cluster).contains(&(alert, true)));
}
