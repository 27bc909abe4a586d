//! An update is prepared before the old container stops, and a failover before the old host counts as gone.

use dunlin_state::model::{ServiceSpec, VolumeMount};
use dunlin_workloads::{Expected, RuntimeCommand};

use super::images::publish;
use super::registry::Registry;
use super::{CleanUp, container, containers_of, docker, lab, networks_of, support};

#[tokio::test]
async fn the_next_container_is_made_while_the_old_one_runs() {
    let Some(mut lab) = lab().await else { return };
    let _clean = CleanUp(lab.config.node);
    let old = lab.start(0, container("echo old; exec sleep 1000")).await;
    lab.wait_for_line(&old.id, "old").await;
    lab.revision = "r2".to_owned();
    let next = container("echo new; exec sleep 1000");
    assert_eq!(lab.prepare(0, 1, next.clone()).await, Ok(()));
    assert_eq!(lab.prepare(0, 1, next.clone()).await, Ok(()), "it is there");
    let all = containers_of(lab.config.node);
    assert_eq!(all.len(), 2);
    let made = all
        .iter()
        .find(|id| !old.workload.starts_with(*id))
        .unwrap();
    // Users see the log of the running container, not of the prepared one.
    lab.wait_for_line(&old.id, "old").await;
    lab.stop_all().await;
    let new = lab.start_attempt(0, 1, next).await;
    assert!(
        new.workload.starts_with(made),
        "it is the one that was made"
    );
    lab.wait_for_line(&new.id, "new").await;
    lab.stop_all().await;
}

#[tokio::test]
async fn an_unused_container_blocks_no_other() {
    let Some(mut lab) = lab().await else { return };
    let _clean = CleanUp(lab.config.node);
    let old = container("exec sleep 1000");
    let first = lab.start(0, old.clone()).await;
    lab.revision = "r2".to_owned();
    assert_eq!(lab.prepare(0, 1, container("exec sleep 9")).await, Ok(()));
    lab.stop_all().await;
    // The old specification is started again, with the attempt number that the new container was prepared for.
    lab.revision = "r1".to_owned();
    let again = lab.start_attempt(0, 1, old).await;
    assert_eq!(again.workload, first.workload, "with its files");
    assert_eq!(containers_of(lab.config.node).len(), 1);
    lab.stop_all().await;
}

#[tokio::test]
async fn what_the_engine_would_refuse_is_known_before() {
    let Some(mut lab) = lab().await else { return };
    let _clean = CleanUp(lab.config.node);
    let old = lab.start(0, container("exec sleep 1000")).await;
    lab.revision = "r2".to_owned();
    let folder = lab.directory.path().join("missing");
    let missing = VolumeMount {
        source: folder.to_str().unwrap().into(),
        target: "/data".into(),
        read_only: true,
        ..VolumeMount::default()
    };
    let unmounted = ServiceSpec {
        volumes: vec![missing],
        ..container("true")
    };
    let options = serde_json::json!({"devices": [{"source": "/dev/nothing", "target": "/dev/x"}]});
    let without_device = ServiceSpec {
        container: serde_json::from_value(options).unwrap(),
        ..container("true")
    };
    for (spec, part) in [
        (unmounted, folder.to_str().unwrap()),
        (without_device, "/dev/nothing"),
    ] {
        let obstacle = lab.prepare(0, 1, spec).await.unwrap_err();
        assert!(obstacle.permanent, "{obstacle:?}");
        assert!(obstacle.reason.contains(part), "{obstacle:?}");
    }
    assert!(!folder.exists());
    assert_eq!(containers_of(lab.config.node).len(), 1);
    let state = docker(&["inspect", "-f", "{{.State.Running}}", &old.workload]);
    assert_eq!(state, "true");
    lab.stop_all().await;
}

// The registry must respond while the test blocks on `docker push`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_image_comes_or_is_missing_while_the_old_container_runs() {
    let Some(mut lab) = lab().await else { return };
    let _clean = CleanUp(lab.config.node);
    let registry = Registry::open().await;
    let image = publish(&registry);
    let old = lab.start(0, container("exec sleep 1000")).await;
    lab.revision = "r2".to_owned();
    let of = |image: String| ServiceSpec {
        image,
        ..container("exec sleep 1000")
    };
    let obstacle = lab
        .prepare(0, 1, of(format!("{image}.99")))
        .await
        .unwrap_err();
    assert!(obstacle.permanent, "{obstacle:?}");
    assert_eq!(obstacle.reason, format!("the registry has no {image}.99"));
    let asked = registry.asked("/manifests/1");
    assert_eq!(lab.prepare(0, 1, of(image.clone())).await, Ok(()));
    assert!(registry.asked("/manifests/1") > asked, "it was fetched");
    let state = docker(&["inspect", "-f", "{{.State.Running}}", &old.workload]);
    assert_eq!(state, "true");
    lab.stop_all().await;
    docker(&["rmi", "-f", &image]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_replica_of_a_suspect_gets_its_image_and_network_and_no_container() {
    let Some(mut lab) = lab().await else { return };
    let node = lab.config.node;
    let _clean = CleanUp(node);
    let registry = Registry::open().await;
    let image = publish(&registry);
    let spec = ServiceSpec {
        image: image.clone(),
        networks: ["back".parse().unwrap()].into(),
        ..container("exec sleep 1000")
    };
    let replicas = vec![Expected {
        addresses: Vec::new(),
        slot: support::id(0).slot,
        revision: lab.revision.clone(),
        spec: spec.clone().into(),
    }];
    let suspect = support::node();
    lab.send(RuntimeCommand::Expect { suspect, replicas }).await;
    let has_image = || !docker(&["images", "-q", &image]).is_empty();
    lab.wait_until(|_| has_image()).await;
    lab.wait_until(|_| !networks_of(node).is_empty()).await;
    let expected = networks_of(node);
    assert_eq!(containers_of(node), Vec::<String>::new());

    // The sweep that removes another empty network leaves this one.
    let mut other = container("true");
    other.networks.insert("front".parse().unwrap());
    let id = lab.start(1, other).await.id;
    lab.expect_exit(&id, 0).await;
    lab.send(RuntimeCommand::Remove { id }).await;
    lab.wait_until(|_| networks_of(node).len() < 2).await;
    let running = lab.start(0, spec).await;
    assert_eq!(networks_of(node), expected);
    docker(&["kill", &running.workload]);
    lab.expect_exit(&running.id, 137).await;
    docker(&["rmi", "-f", &image]);
}
