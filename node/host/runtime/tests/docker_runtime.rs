//! Tests the Docker runtime against a real engine. Without an engine, each test prints a notice and returns, unless
//! `DUNLIN_REQUIRE_DOCKER=1` requires one.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

#[path = "support/container_copies.rs"]
mod copies;
#[path = "support/container_exec.rs"]
mod exec;
#[path = "support/container_files.rs"]
mod files;
#[path = "support/container_images.rs"]
mod images;
#[path = "support/container_lives.rs"]
mod lives;
#[path = "support/container_logs.rs"]
mod logs;
#[path = "support/container_networks.rs"]
mod networks;
#[path = "support/container_outputs.rs"]
mod outputs;
#[path = "support/registry.rs"]
mod registry;
#[path = "support/container_secrets.rs"]
mod secrets;
#[path = "support/runtime.rs"]
mod support;
#[path = "support/container_updates.rs"]
mod updates;
#[path = "support/way.rs"]
mod way;

use std::process::Command;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use dunlin_state::model::{
    NodeId, PortSpec, PublishMode, Resources, RuntimeKind, ServiceSpec, VolumeMount,
};
use dunlin_workloads::{Probe, RuntimeCommand, RuntimeEvent};
use support::{Lab, shell};
use way::Way;

const IMAGE: &str = "dunlin-test/busybox:2";

/// Makes an image of the host's static busybox, since tests have no registry.
const MAKE_IMAGE: &str = "
set -e
docker image inspect dunlin-test/busybox:2 > /dev/null 2>&1 && exit 0
root=$(mktemp -d); trap 'rm -rf $root' EXIT
mkdir -p $root/bin $root/tmp $root/etc
cp $(command -v busybox) $root/bin/busybox
for name in sh sleep echo env cat head tail yes true nc httpd hostname mkdir date wc; do
    ln -s busybox $root/bin/$name
done
tar -C $root -c . | docker import - dunlin-test/busybox:2 > /dev/null
";

fn image() -> Result<(), String> {
    static MADE: OnceLock<Result<(), String>> = OnceLock::new();
    MADE.get_or_init(|| {
        let made = Command::new("sh").args(["-c", MAKE_IMAGE]).output();
        match made {
            Ok(output) if output.status.success() => Ok(()),
            Ok(output) => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
            Err(error) => Err(error.to_string()),
        }
    })
    .clone()
}

/// A node with an engine, or `None` if there is no engine.
async fn lab() -> Option<Lab> {
    let lab = Lab::with(RuntimeKind::Docker, support::node()).await;
    // An engine that is busy with other tests may take longer than a daemon waits at its start.
    let mut offers = lab.handle.watch();
    let there = offers.wait_for(|offer| offer.engine.is_some());
    let answers = match std::os::unix::net::UnixStream::connect(engine_socket()).is_ok() {
        true => tokio::time::timeout(Duration::from_secs(60), there)
            .await
            .is_ok(),
        false => false,
    };
    let missing = match answers {
        false => "no container engine answers".to_owned(),
        true => match image() {
            Ok(()) => return Some(lab),
            Err(reason) => format!("no test image: {reason}"),
        },
    };
    assert!(
        std::env::var_os("DUNLIN_REQUIRE_DOCKER").is_none(),
        "DUNLIN_REQUIRE_DOCKER is set, but: {missing}"
    );
    eprintln!("skipped: {missing}");
    None
}

/// The socket of the engine under test: `DOCKER_HOST`, as for the daemon and the CLI.
fn engine_socket() -> String {
    let named = std::env::var("DOCKER_HOST").unwrap_or_default();
    match named.strip_prefix("unix://") {
        Some(path) => path.to_owned(),
        None => "/var/run/docker.sock".to_owned(),
    }
}

async fn lab_over(way: &Way) -> Lab {
    let node = support::node();
    let socket = way.socket.to_str().unwrap().to_owned();
    Lab::with_socket(RuntimeKind::Docker, node, Some(socket)).await
}

async fn wait_for_offer(lab: &Lab, docker: bool) {
    let mut offers = lab.handle.watch();
    let there = offers.wait_for(|offer| offer.runtimes.contains(&"docker".to_owned()) == docker);
    let waited = tokio::time::timeout(Duration::from_secs(20), there).await;
    waited
        .expect("the offer does not follow the engine")
        .unwrap();
}

fn container(script: &str) -> ServiceSpec {
    ServiceSpec {
        image: IMAGE.into(),
        ..shell(script)
    }
}

fn docker(arguments: &[&str]) -> String {
    let output = Command::new("docker")
        .args(arguments)
        .output()
        .expect("docker runs");
    String::from_utf8(output.stdout)
        .expect("docker prints UTF-8")
        .trim()
        .to_owned()
}

/// The node's containers, including stopped ones.
fn containers_of(node: NodeId) -> Vec<String> {
    let filter = format!("label=io.dunlin.node={node}");
    let list = docker(&["ps", "-aq", "--filter", &filter]);
    list.lines().map(str::to_owned).collect()
}

fn networks_of(node: NodeId) -> Vec<String> {
    let filter = format!("label=io.dunlin.node={node}");
    let list = docker(&["network", "ls", "-q", "--filter", &filter]);
    list.lines().map(str::to_owned).collect()
}

fn volumes_of(node: NodeId) -> Vec<String> {
    let filter = format!("label=io.dunlin.node={node}");
    let list = docker(&["volume", "ls", "-q", "--filter", &filter]);
    list.lines().map(str::to_owned).collect()
}

/// Removes the resources that a test has created, even if it fails.
struct CleanUp(NodeId);

impl Drop for CleanUp {
    fn drop(&mut self) {
        let containers = containers_of(self.0);
        let containers: Vec<&str> = containers.iter().map(String::as_str).collect();
        if !containers.is_empty() {
            // Podman's `rm -f` would wait for the grace period.
            docker(&[&["kill"], &containers[..]].concat());
            docker(&[&["rm", "-fv"], &containers[..]].concat());
        }
        for network in networks_of(self.0) {
            docker(&["network", "rm", &network]);
        }
        for volume in volumes_of(self.0) {
            docker(&["volume", "rm", &volume]);
        }
    }
}

#[tokio::test]
async fn commands_run_inside_containers_and_are_killed_when_they_hang() {
    let Some(mut lab) = lab().await else { return };
    let _clean = CleanUp(lab.config.node);
    let mut spec = container("exec sleep 60");
    spec.environment.insert("COLOUR".into(), "red".into());
    let running = lab.start(0, spec).await;
    let command = |line: &str| {
        let words = ["/bin/sh", "-c", line];
        Probe::Exec(words.map(str::to_owned).to_vec())
    };
    let well = command("test $COLOUR = red");
    assert_eq!(lab.probe(&running.id, well, 30_000).await, Ok(()));
    let ill = command("echo broken pump; exit 4");
    let result = lab.probe(&running.id, ill, 30_000).await;
    assert_eq!(result, Err("exit code 4: broken pump".to_owned()));
    let hangs = command("exec sleep 1000");
    let result = lab.probe(&running.id, hangs, 2_000).await;
    assert_eq!(result, Err("no answer within 2 s".to_owned()));
    if rustix::process::geteuid().is_root() {
        // No process in the container should have this argument. The pattern is written so that it does not match
        // itself.
        let left = command("! grep -q '100[0]' /proc/[0-9]*/cmdline");
        let deadline = Instant::now() + Duration::from_secs(30);
        while lab.probe(&running.id, left.clone(), 10_000).await.is_err() {
            assert!(Instant::now() < deadline, "the command is still there");
        }
    } else {
        eprintln!("skipped: only root can kill a command in a container");
    }
    lab.stop_all().await;
}

#[tokio::test]
async fn what_the_engine_refuses_is_passed_on() {
    let Some(mut lab) = lab().await else { return };
    let _clean = CleanUp(lab.config.node);
    let holder = std::net::TcpListener::bind(("0.0.0.0", 0)).unwrap();
    let mut taken = container("true");
    taken.ports = vec![PortSpec {
        target: 80,
        published: Some(holder.local_addr().unwrap().port()),
        publish_mode: PublishMode::Host,
        ..PortSpec::default()
    }];
    let mut missing = container("true");
    missing.command = vec!["/no/such/program".into()];
    let unnamed = ServiceSpec {
        runtime: RuntimeKind::Docker,
        ..ServiceSpec::default()
    };
    let cases = [
        (taken, "address already in use"),
        (missing, "no such file"),
        (unnamed, "names no image"),
    ];
    for (slot, (spec, part)) in (0..).zip(cases) {
        lab.send_start(slot, spec).await;
        match lab.next().await {
            RuntimeEvent::StartFailed {
                reason, permanent, ..
            } => {
                let reason = reason.for_log_readers();
                assert!(reason.contains(part), "{reason}");
                assert!(permanent, "{reason}");
            }
            other => panic!("{part}: {other:?}"),
        }
    }
    assert!(containers_of(lab.config.node).is_empty());
}

#[tokio::test]
async fn a_missing_image_is_fetched_and_the_failure_names_it() {
    let Some(mut lab) = lab().await else { return };
    // Nothing listens there: a registry that does not answer is no reason to give up on a node.
    let mut spec = container("true");
    spec.image = "127.0.0.1:1/no/image:1".into();
    let id = lab.send_start(0, spec).await;
    assert!(matches!(lab.next().await, RuntimeEvent::Preparing(found) if found == id));
    match lab.next().await {
        RuntimeEvent::StartFailed {
            reason, permanent, ..
        } => {
            let reason = reason.for_log_readers();
            assert!(reason.contains("127.0.0.1:1/no/image:1"), "{reason}");
            assert!(!permanent, "{reason}");
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_stop_asks_first_and_kills_after_the_grace() {
    let Some(mut lab) = lab().await else { return };
    let _clean = CleanUp(lab.config.node);
    let polite = container("trap 'exit 5' TERM; echo up; while :; do sleep 0.05; done");
    let polite = lab.start(0, polite).await.id;
    lab.wait_for_line(&polite, "up").await;
    lab.send(RuntimeCommand::Stop {
        id: polite.clone(),
        signal: None,
        grace_ms: 20_000,
    })
    .await;
    lab.expect_exit(&polite, 5).await;

    // A container's first process ignores signals that it does not handle.
    let stubborn = lab.start(1, container("echo up; sleep 1000")).await.id;
    lab.wait_for_line(&stubborn, "up").await;
    lab.send(RuntimeCommand::Stop {
        id: stubborn.clone(),
        signal: None,
        grace_ms: 100,
    })
    .await;
    lab.expect_exit(&stubborn, 137).await;
}

#[tokio::test]
async fn containers_survive_the_daemon_and_are_adopted() {
    let Some(mut lab) = lab().await else { return };
    let _clean = CleanUp(lab.config.node);
    let mut spec = container("sleep 1000");
    spec.ports = vec![PortSpec {
        target: 80,
        ..PortSpec::default()
    }];
    let lasting = lab.start(0, spec.clone()).await;
    let brief = lab.start(1, container("sleep 0.3; exit 9")).await;
    let mut lab = lab.restart().await;
    assert_eq!(docker(&["wait", &brief.workload]), "9");

    let mut adopted = lab.adopt().await;
    adopted.sort_by_key(|a| a.running.id.clone());
    assert_eq!(adopted.len(), 2);
    assert_eq!((&adopted[0].running, adopted[0].exited), (&lasting, None));
    assert_eq!(adopted[0].revision, "r1");
    assert_eq!(adopted[1].exited, Some((9, false)));

    assert_eq!(
        lab.start(0, spec.clone()).await,
        lasting,
        "a repeated start starts nothing"
    );
    // A stopped container of another specification with the same name is replaced.
    lab.revision = "r2".to_owned();
    let again = lab.start(1, container("exit 4")).await.id;
    lab.expect_exit(&again, 4).await;

    docker(&["kill", &lasting.workload]);
    lab.expect_exit(&lasting.id, 137).await;
}

#[tokio::test]
async fn a_container_removed_behind_our_back_is_noticed() {
    let Some(mut lab) = lab().await else { return };
    let _clean = CleanUp(lab.config.node);
    let running = lab.start(0, container("sleep 1000")).await;
    docker(&["rm", "-f", &running.workload]);
    match lab.next().await {
        RuntimeEvent::Exited { id, code: 137, .. } | RuntimeEvent::Lost(id) => {
            assert_eq!(id, running.id);
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn reports_an_end_while_the_engine_was_away_when_it_is_back() {
    if lab().await.is_none() {
        return;
    }
    let mut way = Way::new();
    let mut lab = lab_over(&way).await;
    let _clean = CleanUp(lab.config.node);
    wait_for_offer(&lab, true).await;
    let ends = lab.start(0, container("exec sleep 1000")).await;
    let stays = lab.start(1, container("exec sleep 1000")).await;
    let vanishes = lab.start(2, container("exec sleep 1000")).await;

    way.cut().await;
    wait_for_offer(&lab, false).await;
    lab.send_start(3, container("true")).await;
    match lab.next().await {
        RuntimeEvent::StartFailed { reason, .. } => {
            assert!(reason.for_log_readers().contains("answers"))
        }
        other => panic!("{other:?}"),
    }
    docker(&["kill", &ends.workload, &vanishes.workload]);
    docker(&["rm", "-f", &vanishes.workload]);

    way.mend();
    let mut events = vec![lab.next().await, lab.next().await];
    events.sort_by_key(|event| matches!(event, RuntimeEvent::Lost(_)));
    assert!(
        matches!(&events[0], RuntimeEvent::Exited { id, code: 137, .. } if *id == ends.id),
        "{events:?}"
    );
    assert!(
        matches!(&events[1], RuntimeEvent::Lost(id) if *id == vanishes.id),
        "{events:?}"
    );
    assert_eq!(lab.start(1, container("true")).await, stays);
}

#[tokio::test]
async fn reports_what_runs_in_an_engine_that_comes_late() {
    if lab().await.is_none() {
        return;
    }
    let mut way = Way::new();
    let mut lab = lab_over(&way).await;
    let _clean = CleanUp(lab.config.node);
    wait_for_offer(&lab, true).await;
    let running = lab.start(0, container("exec sleep 1000")).await;
    way.cut().await;
    let mut lab = lab.restart().await;
    assert!(lab.adopt().await.is_empty());
    way.mend();
    match lab.next().await {
        RuntimeEvent::Adopted(found) => {
            assert_eq!(found.len(), 1);
            assert_eq!(found[0].running, running);
        }
        other => panic!("{other:?}"),
    }

    // A busy engine has its socket, and answers only after the daemon has stopped waiting.
    way.cut().await;
    let busy = tokio::net::UnixListener::bind(&way.socket).unwrap();
    let mut lab = lab.restart().await;
    assert!(lab.adopt().await.is_empty());
    way.serve(busy);
    match lab.next().await {
        RuntimeEvent::Adopted(found) => assert_eq!(found[0].running, running),
        other => panic!("{other:?}"),
    }
    wait_for_offer(&lab, true).await;
    docker(&["kill", &running.workload]);
    lab.expect_exit(&running.id, 137).await;
}

#[tokio::test]
async fn containers_of_others_are_left_alone() {
    let Some(lab) = lab().await else { return };
    let mut other = Lab::with(RuntimeKind::Docker, support::node()).await;
    let _clean = CleanUp(other.config.node);
    let running = other.start(0, container("sleep 1000")).await;
    let mut lab = lab.restart().await;
    assert!(lab.adopt().await.is_empty());
    lab.send(RuntimeCommand::Remove {
        id: running.id.clone(),
    })
    .await;
    let stop = RuntimeCommand::Stop {
        id: running.id.clone(),
        signal: None,
        grace_ms: 0,
    };
    lab.send(stop).await;
    assert!(matches!(lab.next().await, RuntimeEvent::Lost(_)));
    assert_eq!(
        docker(&["inspect", "-f", "{{.State.Running}}", &running.workload]),
        "true"
    );
}

#[tokio::test]
async fn memory_limits_are_enforced_and_their_victims_named() {
    let Some(mut lab) = lab().await else { return };
    let _clean = CleanUp(lab.config.node);
    let mut spec = container("");
    spec.command = ["tail", "/dev/zero"].map(str::to_owned).to_vec();
    spec.limit = Resources {
        memory: 20 << 20,
        cpu_millis: 500,
        ..Resources::ZERO
    };
    let id = lab.start(0, spec).await.id;
    match lab.next().await {
        RuntimeEvent::Exited {
            id: found,
            code,
            oom,
            ..
        } => {
            assert_eq!((found, code), (id, 137));
            // Podman learns of the OOM kill from a helper process, on some hosts too late.
            let podman = docker(&["version"]).contains("Podman");
            assert!(oom || podman, "the end is not put down to memory");
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_named_volume_outlives_its_containers() {
    let Some(mut lab) = lab().await else { return };
    let _clean = CleanUp(lab.config.node);
    let name = format!("v{}", &lab.config.node.to_string()[..12]);
    let mut spec = container("cat /data/file; echo kept > /data/file");
    spec.volumes = vec![VolumeMount {
        source: name.clone(),
        target: "/data".into(),
        read_only: false,
        ..VolumeMount::default()
    }];
    let first = lab.start_attempt(0, 0, spec.clone()).await.id;
    lab.expect_exit(&first, 0).await;
    let second = lab.start_attempt(0, 1, spec).await.id;
    lab.expect_exit(&second, 0).await;
    assert_eq!(lab.wait_for_line(&second, "kept").await, "kept");
    for container in containers_of(lab.config.node) {
        docker(&["rm", &container]);
    }
    let mut node = lab.config.node.to_string();
    node.truncate(6);
    // The engine volume is removed with the data, but a foreign volume of the same name is not.
    let entry = format!("dunlin-n-{node}-default.{name}");
    let listed = || docker(&["volume", "ls", "--quiet"]).contains(&entry);
    assert!(listed());
    let volume = name.parse().unwrap();
    lab.handle.forget_volume(&volume).await;
    assert!(!listed());
    docker(&["volume", "create", &entry]);
    lab.handle.forget_volume(&volume).await;
    assert!(listed());
    docker(&["volume", "rm", &entry]);
}

#[tokio::test]
async fn thirty_containers_start_together() {
    let Some(mut lab) = lab().await else { return };
    let _clean = CleanUp(lab.config.node);
    let begin = Instant::now();
    for slot in 0..30 {
        lab.send_start(slot, container("exec sleep 1000")).await;
    }
    for _ in 0..30 {
        match lab.next().await {
            RuntimeEvent::Started(running) => lab.live.push(running.id),
            other => panic!("{other:?}"),
        }
    }
    eprintln!("30 containers started in {:?}", begin.elapsed());
    let ids = std::mem::take(&mut lab.live);
    for id in &ids {
        let id = id.clone();
        lab.send(RuntimeCommand::Stop {
            id,
            signal: None,
            grace_ms: 0,
        })
        .await;
    }
    for _ in &ids {
        match lab.next().await {
            // The runtime does not wait long for an engine that is busy with thirty exits.
            RuntimeEvent::Exited { code: 137, .. } | RuntimeEvent::Lost(_) => {}
            other => panic!("{other:?}"),
        }
    }
}
