//! Services that wait for each other, in a cluster of nodes.

mod order;

use dunlin_state::model::{Condition, Dependency, Resources, ServiceSpec};

use crate::engine::controller::tests::test_cluster::{TestCluster, key, node_id, process_spec};

fn waiting(on: &str, condition: Condition) -> ServiceSpec {
    ServiceSpec {
        depends_on: vec![Dependency {
            service: key(on),
            condition,
            required: true,
        }],
        ..process_spec()
    }
}

fn broken(cluster: &mut TestCluster) -> ServiceSpec {
    cluster.broken.insert("nonsense".to_owned());
    ServiceSpec {
        image: "nonsense".to_owned(),
        ..process_spec()
    }
}

fn wait_of(cluster: &TestCluster, name: &str) -> Option<String> {
    let controller = cluster.nodes[&node_id(0)].controller.as_ref()?;
    Some(controller.waits_for(&key(name))?.text)
}

#[test]
fn a_service_starts_when_what_it_waits_for_is_there_and_outlives_it() {
    let mut cluster = TestCluster::new(3);
    let bad = broken(&mut cluster);
    cluster.deploy("db", bad, 1);
    cluster.deploy("web", waiting("db", Condition::ServiceHealthy), 4);
    cluster.run(10_000);
    assert!(cluster.claims().all(|(_, c)| c.slot.service != key("web")));
    let said = wait_of(&cluster, "web").unwrap();
    assert!(
        said.starts_with("waits for default/db to be ready: "),
        "{said}"
    );
    let controller = cluster.nodes[&node_id(1)].controller.as_ref().unwrap();
    let explained = controller.explain(&key("web"), cluster.now).unwrap();
    assert!(explained.summary.contains(&said), "{}", explained.summary);
    assert!(explained.slots[0].message.as_ref().unwrap().contains(&said));

    cluster.deploy("db", process_spec(), 1);
    assert!(cluster.run_until(60_000, |f| f.is_exact("web")).is_some());
    assert_eq!(wait_of(&cluster, "web"), None);

    let bad = broken(&mut cluster);
    cluster.deploy("db", bad, 1);
    cluster.run(10_000);
    assert!(cluster.is_exact("web"), "{:?}", cluster.served());
    // A replica that has to move is not held back either.
    cluster.kill(node_id(2));
    assert!(cluster.run_until(60_000, |f| f.is_exact("web")).is_some());
}

#[test]
fn an_update_waits_with_all_its_old_replicas() {
    let mut cluster = TestCluster::new(3);
    cluster.deploy("web", process_spec(), 3);
    assert!(cluster.run_until(1_000, |f| f.is_exact("web")).is_some());
    cluster.run(2_000);
    cluster.lowest = usize::MAX;
    let mut spec = waiting("cache", Condition::ServiceStarted);
    spec.environment.insert("V".to_owned(), "2".to_owned());
    cluster.deploy("web", spec, 3);
    cluster.run(20_000);
    assert_eq!((cluster.served().len(), cluster.lowest), (3, usize::MAX));
    let controller = cluster.nodes[&node_id(1)].controller.as_ref().unwrap();
    let summary = controller
        .explain(&key("web"), cluster.now)
        .unwrap()
        .summary;
    assert!(
        summary.contains("its update waits for default/cache to be started: there is no such"),
        "{summary}"
    );
    assert!(controller.waits_for(&key("web")).unwrap().in_vain);
    cluster.deploy("cache", process_spec(), 1);
    assert!(cluster.run_until(60_000, |f| f.is_exact("web")).is_some());
    // The count includes the dependency's replica.
    assert_eq!(cluster.lowest, 3);
}

#[test]
fn what_waits_takes_no_room_from_what_it_waits_for() {
    let mut cluster = TestCluster::with(1, |config| {
        config.capacity = Resources {
            cpu_millis: 1_000,
            memory: 1_000,
            disk: 0,
        };
    });
    let reserving = |spec: ServiceSpec, cpu_millis| ServiceSpec {
        reservation: Resources {
            cpu_millis,
            ..Resources::ZERO
        },
        ..spec
    };
    let web = waiting("db", Condition::ServiceHealthy);
    cluster.deploy("web", reserving(web, 400), 2);
    cluster.run(2_000);
    cluster.deploy("db", reserving(process_spec(), 500), 1);
    assert!(cluster.run_until(30_000, |f| f.is_exact("db")).is_some());
    let one = |f: &TestCluster| f.served().iter().filter(|(s, _)| *s == key("web")).count() == 1;
    assert!(cluster.run_until(30_000, one).is_some());
}

#[test]
fn a_daemon_service_waits_as_well() {
    let mut cluster = TestCluster::new(3);
    let spec = ServiceSpec {
        mode: dunlin_state::model::Mode::Global,
        ..waiting("db", Condition::ServiceStarted)
    };
    cluster.deploy("controller", spec, 1);
    cluster.run(5_000);
    assert_eq!(cluster.claims().count(), 0);
    cluster.deploy("db", process_spec(), 1);
    let all = |f: &TestCluster| {
        f.served()
            .iter()
            .filter(|(s, _)| *s == key("controller"))
            .count()
            == 3
    };
    assert!(cluster.run_until(30_000, all).is_some());
}

#[test]
fn services_that_wait_for_each_other_wait_quietly() {
    let mut cluster = TestCluster::new(3);
    cluster.deploy("a", waiting("b", Condition::ServiceStarted), 1);
    cluster.deploy("b", waiting("a", Condition::ServiceStarted), 1);
    cluster.run(30_000);
    assert_eq!(cluster.claims().count(), 0);
    assert_eq!(cluster.calls, 0);
    assert!(wait_of(&cluster, "a").unwrap().contains("default/b"));
}
