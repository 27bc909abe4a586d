//! Files that containers write outlive them.

use dunlin_state::model::{PortSpec, PublishMode, ServiceSpec, VolumeMount};
use dunlin_workloads::{RuntimeCommand, RuntimeEvent};

use super::{CleanUp, IMAGE, container, containers_of, docker, lab, support};

/// An image like that of a database: it has a volume with some content, and its own stop signal.
const DATABASE: &str = "dunlin-test/database:1";

const MAKE_DATABASE: &str = "
docker image inspect dunlin-test/database:1 > /dev/null 2>&1 && exit 0
DOCKER_BUILDKIT=0 docker build --network none -t dunlin-test/database:1 - > /dev/null << END
FROM dunlin-test/busybox:2
RUN mkdir -p /var/data && echo seed > /var/data/seed
VOLUME /var/data
STOPSIGNAL SIGINT
END
";

fn database(script: &str) -> ServiceSpec {
    let made = std::process::Command::new("sh")
        .args(["-c", MAKE_DATABASE])
        .status();
    assert!(made.unwrap().success());
    ServiceSpec {
        image: DATABASE.to_owned(),
        ..container(script)
    }
}

const WRITES: &str = "cat /tmp/file /var/data/file; echo kept > /tmp/file
    mkdir -p /var/data; echo kept too > /var/data/file; echo written; exec sleep 1000";

#[tokio::test]
async fn the_next_attempt_finds_what_was_written_into_the_container() {
    let Some(mut lab) = lab().await else { return };
    let _clean = CleanUp(lab.config.node);
    let first = lab.start(0, container(WRITES)).await;
    lab.wait_for_line(&first.id, "written").await;
    docker(&["kill", &first.workload]);
    lab.expect_exit(&first.id, 137).await;
    let second = lab.start_attempt(0, 1, container(WRITES)).await;
    assert_eq!(second.workload, first.workload);
    lab.wait_for_line(&second.id, "kept too").await;
    // Removing the first attempt has no effect, because the container has been renamed.
    let id = first.id.clone();
    lab.send(RuntimeCommand::Remove { id }).await;
    docker(&["kill", &second.workload]);
    lab.expect_exit(&second.id, 137).await;

    lab.revision = "r2".to_owned();
    let third = lab.start_attempt(0, 2, container(WRITES)).await;
    assert_ne!(third.workload, first.workload, "another specification");
    lab.wait_for_line(&third.id, "written").await;
    assert_eq!(containers_of(lab.config.node).len(), 2);
}

/// An update that is rolled back at once, while the previous container is being removed.
#[tokio::test]
async fn nothing_goes_on_with_what_is_being_removed() {
    let Some(mut lab) = lab().await else { return };
    let _clean = CleanUp(lab.config.node);
    for attempt in (0..10).step_by(2) {
        let first = lab
            .start_attempt(0, attempt, container("exec sleep 1000"))
            .await;
        docker(&["kill", &first.workload]);
        lab.expect_exit(&first.id, 137).await;
        lab.send(RuntimeCommand::Remove { id: first.id }).await;
        let next = lab
            .start_attempt(0, attempt + 1, container("exec sleep 1000"))
            .await;
        assert_ne!(next.workload, first.workload);
        docker(&["kill", &next.workload]);
        lab.expect_exit(&next.id, 137).await;
    }
}

/// The engine removes the failed attempt, which must not remove the container.
#[tokio::test]
async fn a_start_that_fails_leaves_the_container_to_the_next() {
    let Some(mut lab) = lab().await else { return };
    let _clean = CleanUp(lab.config.node);
    let listener = std::net::TcpListener::bind(("0.0.0.0", 0)).unwrap();
    let mut spec = container(WRITES);
    spec.ports = vec![PortSpec {
        target: 80,
        published: Some(listener.local_addr().unwrap().port()),
        publish_mode: PublishMode::Host,
        ..PortSpec::default()
    }];
    drop(listener);
    let first = lab.start(0, spec.clone()).await;
    lab.wait_for_line(&first.id, "written").await;
    docker(&["kill", &first.workload]);
    lab.expect_exit(&first.id, 137).await;
    let taken = std::net::TcpListener::bind(("0.0.0.0", spec.ports[0].published.unwrap())).unwrap();
    let failed = support::attempt(0, 1);
    lab.send_attempt(0, 1, spec.clone()).await;
    assert!(matches!(lab.next().await, RuntimeEvent::StartFailed { id, .. } if id == failed));
    lab.send(RuntimeCommand::Remove { id: failed }).await;
    drop(taken);
    let next = lab.start_attempt(0, 2, spec).await;
    assert_eq!(next.workload, first.workload);
    lab.wait_for_line(&next.id, "kept too").await;
}

#[tokio::test]
async fn an_images_volume_belongs_to_the_slot() {
    let Some(mut lab) = lab().await else { return };
    let _clean = CleanUp(lab.config.node);
    let first = lab.start(0, database(WRITES)).await;
    let volume = VolumeMount::anonymous("/var/data").volume(&first.id.slot);
    assert_eq!(first.volumes, volume.into_iter().collect::<Vec<_>>());
    lab.wait_for_line(&first.id, "written").await;
    docker(&["kill", &first.workload]);
    lab.expect_exit(&first.id, 137).await;
    let id = first.id.clone();
    lab.send(RuntimeCommand::Remove { id }).await;
    let node = lab.config.node;
    lab.wait_until(|_| containers_of(node).is_empty()).await;

    lab.revision = "r2".to_owned();
    let second = lab.start_attempt(0, 1, database(WRITES)).await;
    lab.wait_for_line(&second.id, "kept too").await;
    let seed = docker(&["exec", &second.workload, "cat", "/var/data/seed"]);
    assert_eq!(seed, "seed", "what the image has there is copied");
    // Another slot gets its own volume, and an explicit mount replaces the image's volume.
    let other = lab.start(1, database(WRITES)).await;
    assert_ne!(other.volumes, second.volumes);
    let mut mounted = database(WRITES);
    mounted.volumes = vec![VolumeMount {
        source: "named".to_owned(),
        target: "/var/data/".to_owned(),
        ..VolumeMount::default()
    }];
    let mounted = lab.start(2, mounted).await;
    assert_eq!(mounted.volumes, []);
}

/// An earlier release let the engine create these volumes, and removed them with the container.
#[tokio::test]
async fn volumes_that_the_engine_has_made_are_taken_along() {
    let Some(mut lab) = lab().await else { return };
    let _clean = CleanUp(lab.config.node);
    let first = lab.start(0, container("true")).await;
    lab.expect_exit(&first.id, 0).await;
    let format = "{{range $k, $v := .Config.Labels}}--label={{$k}}={{$v}}\n{{end}}";
    let labels = docker(&["inspect", "-f", format, &first.workload]);
    let name = docker(&["inspect", "-f", "{{.Name}}", &first.workload]);
    docker(&["rm", &first.workload]);
    let mut run = vec!["run", "--name", name.trim_start_matches('/')];
    run.extend(labels.lines().filter(|label| !label.is_empty()));
    run.extend([
        "-v",
        "/var/data",
        IMAGE,
        "sh",
        "-c",
        "echo old > /var/data/file",
    ]);
    docker(&run);

    lab.revision = "r2".to_owned();
    let second = lab.start_attempt(0, 1, database(WRITES)).await;
    lab.wait_for_line(&second.id, "old").await;
    assert_eq!(second.volumes, []);
}

#[tokio::test]
async fn an_image_says_how_it_is_stopped() {
    let Some(mut lab) = lab().await else { return };
    let _clean = CleanUp(lab.config.node);
    let script = "trap 'exit 5' TERM; trap 'exit 6' INT; echo up; while :; do sleep 0.05; done";
    for (slot, signal, code) in [(0, None, 6), (1, Some("SIGTERM".to_owned()), 5)] {
        let id = lab.start(slot, database(script)).await.id;
        lab.wait_for_line(&id, "up").await;
        let stop = RuntimeCommand::Stop {
            id: id.clone(),
            signal,
            grace_ms: 20_000,
        };
        lab.send(stop).await;
        lab.expect_exit(&id, code).await;
    }
}
