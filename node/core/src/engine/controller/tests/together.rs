//! Co-location of a project's data.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::model::{
    NodeId, Policy, Preference, Preferred, Resources, ServiceKey, ServiceSpec, VolumeMount,
};

use super::test_cluster::{TestCluster, key, node_id, process_spec, service};

/// A service of a project, with a volume of its own.
fn database(project: &str, name: &str) -> ServiceSpec {
    ServiceSpec {
        volumes: vec![VolumeMount {
            source: format!("{project}_{name}"),
            target: "/data".to_owned(),
            ..VolumeMount::default()
        }],
        policy: Policy {
            project: Some(project.to_owned()),
            ..Policy::default()
        },
        ..process_spec()
    }
}

/// Deploys all at the same moment.
fn deploy(
    cluster: &mut TestCluster,
    services: impl IntoIterator<Item = (ServiceKey, ServiceSpec)>,
) {
    cluster.edit(|desired| {
        for (key, spec) in services {
            desired.services.insert(key, service(spec, 1));
        }
    });
}

fn nodes(cluster: &TestCluster, names: &[&str]) -> BTreeSet<NodeId> {
    let keys: Vec<ServiceKey> = names.iter().map(|name| key(name)).collect();
    let claims = cluster
        .claims()
        .filter(|(_, c)| keys.contains(&c.slot.service));
    claims.map(|(node, _)| node).collect()
}

const KINDS: [&str; 4] = ["db", "files", "cache", "search"];

fn names(project: &str) -> Vec<String> {
    KINDS
        .iter()
        .map(|kind| format!("{project}-{kind}"))
        .collect()
}

#[test]
fn databases_that_are_deployed_at_once_go_to_one_node_and_projects_to_several() {
    let mut used = BTreeSet::new();
    let mut cluster = TestCluster::new(5);
    for project in ["shop", "blog", "wiki", "mail", "git", "chat"] {
        let names = names(project);
        let data = names
            .iter()
            .map(|name| (key(name), database(project, name)));
        let web = (key(&format!("{project}-web")), process_spec());
        deploy(&mut cluster, data.chain([web]).collect::<Vec<_>>());
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let all = |c: &TestCluster| names.iter().all(|name| c.is_exact(name));
        let took = cluster.run_until(2_000, all).unwrap();
        // A new volume takes half a second, in which other nodes may report that they have it.
        assert!(took < 600, "{project} took {took} ms");
        let nodes = nodes(&cluster, &names);
        assert_eq!(nodes.len(), 1, "{project}");
        used.extend(nodes);
    }
    assert!(used.len() >= 4, "{used:?}");
}

#[test]
fn replicas_that_share_a_volume_stay_with_the_other_data() {
    let mut cluster = TestCluster::new(3);
    for project in ["shop", "blog", "wiki", "mail"] {
        let db = format!("{project}-db");
        let web = format!("{project}-web");
        cluster.edit(|desired| {
            let services = &mut desired.services;
            services.insert(key(&db), service(database(project, &db), 1));
            services.insert(key(&web), service(database(project, &web), 2));
        });
        let run = |cluster: &TestCluster| cluster.is_exact(&db) && cluster.is_exact(&web);
        cluster.run_until(5_000, run).unwrap();
        assert_eq!(nodes(&cluster, &[&db, &web]).len(), 1, "{project}");
    }
}

#[test]
fn many_projects_at_one_moment_are_not_torn_apart() {
    let mut cluster = TestCluster::new(5);
    let projects: Vec<String> = (0..20).map(|n| format!("p{n}")).collect();
    let all = projects.iter().flat_map(|project| {
        let names = names(project).into_iter();
        names.map(move |name| (key(&name), database(project, &name)))
    });
    deploy(&mut cluster, all.collect::<Vec<_>>());
    cluster.run(5_000);
    for project in &projects {
        let names = names(project);
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        assert!(names.iter().all(|name| cluster.is_exact(name)));
        assert_eq!(nodes(&cluster, &names).len(), 1, "{project}");
    }
}

/// Messages take so long that the first service has its node after more than a second, or one node is so busy that all
/// others have answered before it.
#[test]
fn busy_machines_do_not_tear_data_apart() {
    let slow = |nodes: std::ops::Range<usize>, by| nodes.map(move |n| (node_id(n), by)).collect();
    let mut cases: Vec<BTreeMap<NodeId, u64>> = (0..5).map(|n| slow(n..n + 1, 450)).collect();
    cases.push(slow(0..5, 220));
    for busy in cases {
        for home in [None, busy.keys().next()] {
            let mut cluster = TestCluster::new(5);
            cluster.run(2_000);
            cluster.busy.clone_from(&busy);
            let names = names("shop");
            let mut data: Vec<(ServiceKey, ServiceSpec)> = names
                .iter()
                .map(|name| (key(name), database("shop", name)))
                .collect();
            if let Some(home) = home {
                let constraint = format!("node.id == {home}").parse().unwrap();
                data[3].1.placement.constraints = vec![constraint];
            }
            deploy(&mut cluster, data);
            cluster.run(12_000);
            let names: Vec<&str> = names.iter().map(String::as_str).collect();
            assert!(names.iter().all(|name| cluster.is_exact(name)));
            let nodes = nodes(&cluster, &names);
            assert_eq!(nodes.len(), 1, "{busy:?}");
            assert!(home.is_none_or(|home| nodes.contains(home)));
        }
    }
}

#[test]
fn what_no_node_can_run_is_not_waited_for() {
    let mut cluster = TestCluster::new(5);
    let mut first = database("shop", "first");
    first.placement.constraints = vec!["node.labels.disk == none".parse().unwrap()];
    let data = [(key("first"), first), (key("db"), database("shop", "db"))];
    deploy(&mut cluster, data);
    assert!(cluster.run_until(600, |c| c.is_exact("db")).is_some());
}

#[test]
fn what_is_added_later_goes_where_the_data_is() {
    let mut cluster = TestCluster::new(5);
    deploy(&mut cluster, [(key("db"), database("shop", "db"))]);
    assert!(cluster.run_until(2_000, |c| c.is_exact("db")).is_some());
    cluster.run(1_000);
    let home = nodes(&cluster, &["db"]);
    // Emptier nodes do not attract the project's data.
    let node = *home.first().unwrap();
    let mut busy = process_spec();
    busy.placement.constraints = vec![format!("node.id == {node}").parse().unwrap()];
    cluster.deploy("busy", busy, 40);
    assert!(cluster.run_until(2_000, |c| c.is_exact("busy")).is_some());
    deploy(&mut cluster, [(key("files"), database("shop", "files"))]);
    assert!(cluster.run_until(2_000, |c| c.is_exact("files")).is_some());
    assert_eq!(nodes(&cluster, &["files"]), home);
    let said = cluster.controller(0).explain(&key("files"), cluster.now);
    let said = said.unwrap().placement;
    assert_eq!(
        said.as_deref(),
        Some("keeps the data of 'shop' on one node")
    );
    // Another project of the same namespace goes elsewhere.
    deploy(&mut cluster, [(key("wiki"), database("wiki", "wiki"))]);
    assert!(cluster.run_until(2_000, |c| c.is_exact("wiki")).is_some());
    assert_ne!(nodes(&cluster, &["wiki"]), home);
}

#[test]
fn a_file_can_say_otherwise() {
    let mut cluster = TestCluster::new(5);
    let home = |cluster: &TestCluster, name: &str| nodes(cluster, &[name]);
    deploy(&mut cluster, [(key("db"), database("shop", "db"))]);
    assert!(cluster.run_until(2_000, |c| c.is_exact("db")).is_some());
    cluster.run(1_000);
    let first = home(&cluster, "db");
    let mut apart = database("shop", "apart");
    apart.policy.apart = true;
    let avoids = Preference {
        of: Preferred::Service(key("db")),
        weight: -50,
    };
    let mut averse = database("shop", "averse");
    averse.placement.preferences = vec![avoids];
    deploy(
        &mut cluster,
        [(key("apart"), apart), (key("averse"), averse)],
    );
    let both = |c: &TestCluster| c.is_exact("apart") && c.is_exact("averse");
    assert!(cluster.run_until(2_000, both).is_some());
    assert_ne!(home(&cluster, "apart"), first);
    assert_ne!(home(&cluster, "averse"), first);
}

/// The first service does not take a node that lacks capacity for the others.
#[test]
fn there_is_room_for_all_of_it() {
    let mut cluster = TestCluster::new(4);
    let reserving = |spec: ServiceSpec, cpu_millis| ServiceSpec {
        reservation: Resources {
            cpu_millis,
            ..Resources::ZERO
        },
        ..spec
    };
    // Of four cores each, three nodes have two left, and one has three.
    for (index, taken) in [2_000, 2_000, 1_000, 2_000].into_iter().enumerate() {
        let mut spec = reserving(process_spec(), taken);
        let node = node_id(index);
        spec.placement.constraints = vec![format!("node.id == {node}").parse().unwrap()];
        // One of them looks emptier by the number of its replicas.
        cluster.deploy(&format!("taken{index}"), spec, 1);
    }
    let memory = |spec: ServiceSpec| ServiceSpec {
        reservation: Resources {
            memory: 6 << 30,
            ..Resources::ZERO
        },
        ..spec
    };
    let mut spec = memory(process_spec());
    spec.placement.constraints = vec![format!("node.id == {}", node_id(2)).parse().unwrap()];
    cluster.deploy("memory", spec, 1);
    cluster.run(3_000);
    let names = ["a", "b", "c"];
    let data = names.map(|name| (key(name), reserving(database("shop", name), 1_000)));
    deploy(&mut cluster, data);
    let all = |c: &TestCluster| names.iter().all(|name| c.is_exact(name));
    assert!(cluster.run_until(3_000, all).is_some());
    assert_eq!(nodes(&cluster, &names), BTreeSet::from([node_id(2)]));
    // A service that does not fit there starts elsewhere.
    deploy(
        &mut cluster,
        [(key("d"), reserving(database("shop", "d"), 1_000))],
    );
    assert!(cluster.run_until(3_000, |c| c.is_exact("d")).is_some());
    cluster.run(1_000);
    let said = cluster.controller(0).explain(&key("d"), cluster.now);
    let said = said.unwrap().placement.unwrap();
    assert!(said.contains("is on 2 nodes"), "{said}");
}
