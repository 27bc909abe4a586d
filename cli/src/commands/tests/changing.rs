//! Commands that change the cluster.

use std::sync::atomic::{AtomicU32, Ordering};

use dunlin_api::fake::Asked;
use dunlin_deploy::{Source, Submission};

use super::*;

fn progress(name: &str, ready: u32, wanted: u32) -> ServiceProgress {
    ServiceProgress {
        per_site: None,
        idle: false,
        service: name.parse().unwrap(),
        revision: "r1".into(),
        wanted,
        ready,
        updated: ready,
        converged: ready == wanted,
        settled: ready == wanted,
        reason: None,
        halted: None,
        undone: None,
        follows: false,
        proven: ready == wanted,
        stuck: None,
        closed_ports: vec![],
        notes: vec![],
        unconfirmed: None,
        is_canary: false,
        awaits_hook: false,
        starting: false,
    }
}

/// The services of a submission, as its source has them.
fn submitted(request: &Asked) -> Vec<DeployService> {
    let sent: Submission = serde_json::from_str(&request.body).unwrap();
    let project = match &sent.source {
        Source::Files(named) => dunlin_compose::load_from(
            &sent.disk,
            &named.paths,
            &Default::default(),
            &sent.variables,
        ),
        Source::Arguments {
            document,
            directory,
            namespace,
        } => Submission::read_arguments(document, (directory, namespace), &sent.variables),
        Source::Without { .. } => panic!("no test deletes objects"),
    };
    dunlin_deploy::services_of(&project.unwrap())
}

fn written(daemon: &FakeDaemon) -> Asked {
    daemon
        .asked()
        .into_iter()
        .rfind(|asked| asked.line.contains("step=write"))
        .unwrap()
}

fn accept(request: &Asked) -> Answer {
    let services = submitted(request);
    let deployed = Vec::from_iter(
        services
            .iter()
            .map(|one| serde_json::json!({"service": one.service, "revision": "r1"})),
    );
    let project = serde_json::json!({"project": "shop", "namespace": services[0].service.namespace(), "changed": true, "services": deployed, "items": []});
    Answer::json(&match request.line.contains("step=write") {
        true => serde_json::json!({"written": project}),
        false => {
            serde_json::json!({"decided": {"project": project, "request": {"services": services}, "hooks": [], "folders": [], "seeds": [], "images": []}})
        }
    })
}

/// A daemon that accepts every change; its services gain one replica with each poll.
fn growing(wanted: u32) -> FakeDaemon {
    let asked = AtomicU32::new(0);
    FakeDaemon::start(move |request| {
        let changed = ChangeResponse { changed: true };
        if looks_up(&request.line) && !request.line.contains("/snapshot") {
            return unknown();
        }
        if request.line.starts_with("POST /v1/submissions") {
            return accept(request);
        }
        if request.line.starts_with("GET /v1/snapshot") {
            return Answer::json(&Snapshot::default());
        }
        if request.line.starts_with("GET /v1/convergence") {
            let ready = asked.fetch_add(1, Ordering::Relaxed).min(wanted);
            let service = request.line.split("service=").nth(1).unwrap();
            let service = service.replace("%2F", "/");
            return Answer::json(&Convergence {
                services: vec![progress(&service, ready, wanted)],
            });
        }
        if request.line.starts_with("GET /v1/replicas") {
            return no_replicas();
        }
        Answer::json(&changed)
    })
    .unwrap()
}

fn no_replicas() -> Answer {
    Answer::raw(200, r#"{"replicas":[],"vacant":[]}"#.to_owned())
}

fn file(text: &str) -> (tempfile::TempDir, String) {
    let directory = tempfile::tempdir().unwrap();
    let folder = directory.path().join("shop");
    std::fs::create_dir(&folder).unwrap();
    let path = folder.join("compose.yaml");
    std::fs::write(&path, text).unwrap();
    (directory, path.display().to_string())
}

#[tokio::test]
async fn deploy_sends_the_file_and_waits() {
    let (_directory, path) = file("services: {web: {image: nginx, deploy: {replicas: 2}}}\n");
    let daemon = growing(2);
    let ran = dunlin(&daemon, &["deploy", "-f", &path]).await;
    assert_eq!(ran.exit, Exit::Ok, "{}", ran.err);
    assert!(
        ran.out.starts_with("web runs, 2 of 2 ready ("),
        "{}",
        ran.out
    );
    assert_eq!(ran.err, "web: 0/2 ready\nweb: 1/2 ready\nweb: 2/2 ready\n");
    let sent = submitted(&written(&daemon)).remove(0);
    assert_eq!(
        (sent.spec.image.as_str(), sent.replicas),
        ("nginx", Some(2))
    );
    assert!(
        daemon
            .asked()
            .iter()
            .any(|asked| asked.line == "GET /v1/convergence?service=shop%2Fweb")
    );
}

#[tokio::test]
async fn deploy_can_be_left_alone_or_tried_dry() {
    let (_directory, path) = file("services: {web: {image: nginx}}\n");
    let daemon = growing(1);
    let ran = dunlin(&daemon, &["deploy", &path, "--detach"]).await;
    assert_eq!((ran.exit, ran.out.as_str()), (Exit::Ok, "web\n"));
    assert_eq!(daemon.asked().pop(), Some(written(&daemon)));

    let daemon = growing(1);
    let ran = dunlin(&daemon, &["deploy", &path, "--dry-run", "-n", "shop"]).await;
    let json: Vec<DeployService> = serde_json::from_str(&ran.out).unwrap();
    assert_eq!(json[0].service.to_string(), "shop/web");
    assert_eq!(daemon.asked(), []);
}

#[tokio::test]
async fn deploy_shows_every_fault_and_sends_nothing() {
    let (_directory, path) =
        file("services:\n  web:\n    image: nginx\n    foo: 1\n    ports: [x]\n");
    let daemon = growing(1);
    let ran = dunlin(&daemon, &["deploy", &path]).await;
    assert_eq!(ran.exit, Exit::Usage);
    assert!(ran.err.contains("compose.yaml:4:5"), "{}", ran.err);
    assert!(
        ran.err.contains("has 2 faults; nothing was changed"),
        "{}",
        ran.err
    );
    // The project's recorded env files might have mended the faults.
    let lines: Vec<String> = daemon.asked().into_iter().map(|one| one.line).collect();
    assert_eq!(lines, ["GET /v1/projects"]);
    let ran = dunlin(&daemon, &["deploy", "/nowhere/compose.yaml"]).await;
    assert_eq!(ran.exit, Exit::Usage);
    assert!(
        ran.err.contains("cannot read /nowhere/compose.yaml"),
        "{}",
        ran.err
    );
}

#[tokio::test]
async fn run_means_what_a_compose_file_means() {
    let daemon = growing(2);
    let words = [
        "run",
        "--replicas",
        "2",
        "-e",
        "K=$V",
        "-p",
        "8080:80/udp",
        "--cpus",
        "0.5",
        "-m",
        "64m",
        "--constraint",
        "node.labels.zone==north",
        "-l",
        "tier=front",
        "-v",
        "data:/data:ro",
        "ghcr.io/x/Web:1.2",
        "serve",
        "-x",
    ];
    let ran = dunlin(&daemon, &words).await;
    assert_eq!(ran.exit, Exit::Ok, "{}", ran.err);
    let DeployService {
        canary: _,
        stopped: _,
        runs_on: _,
        service,
        spec,
        replicas,
    } = &submitted(&written(&daemon))[0];
    assert_eq!(service.to_string(), "default/web");
    assert_eq!(*replicas, Some(2));
    assert_eq!(spec.image, "ghcr.io/x/Web:1.2");
    assert_eq!(spec.command, ["serve", "-x"]);
    assert_eq!(spec.environment["K"], "$V");
    assert_eq!(
        (spec.ports[0].target, spec.ports[0].published),
        (80, Some(8080))
    );
    assert_eq!(spec.reservation.cpu_millis, 500);
    assert_eq!(
        (spec.reservation.memory, spec.limit.memory),
        (64 << 20, 64 << 20)
    );
    assert_eq!(spec.placement.constraints[0].value(), "north");
    assert_eq!(spec.labels["tier"], "front");
    assert_eq!(
        (spec.volumes[0].source.as_str(), spec.volumes[0].read_only),
        ("data", true)
    );
}

#[tokio::test]
async fn run_of_a_host_process() {
    let daemon = growing(1);
    let words = ["run", "-d", "--", "/bin/sh", "-c", "echo 'a $HOME'"];
    let ran = dunlin(&daemon, &words).await;
    assert_eq!(
        (ran.exit, ran.out.as_str()),
        (Exit::Ok, "sh\n"),
        "{}",
        ran.err
    );
    let spec = &submitted(&written(&daemon))[0].spec;
    assert_eq!(spec.runtime, dunlin_state::model::RuntimeKind::Process);
    assert_eq!(spec.command, ["/bin/sh", "-c", "echo 'a $HOME'"]);
}

#[tokio::test]
async fn run_names_the_flag_that_is_wrong() {
    let daemon = growing(1);
    for (words, flag) in [
        (&["run", "-p", "0", "nginx"][..], "--publish: "),
        (&["run", "-m", "much", "nginx"], "--memory: "),
        (&["run", "--cpus", "x", "nginx"], "--cpus: "),
        (
            &["run", "--constraint", "nonsense", "nginx"],
            "--constraint: ",
        ),
        (&["run", "--restart", "perhaps", "nginx"], "--restart: "),
    ] {
        let ran = dunlin(&daemon, words).await;
        assert_eq!(ran.exit, Exit::Usage, "{words:?}");
        assert!(ran.err.contains(flag), "{words:?}: {}", ran.err);
        assert!(!ran.err.contains("-->"), "{words:?}: {}", ran.err);
    }
    assert!(daemon.asked().iter().all(|a| a.line.starts_with("GET")));
}

#[tokio::test]
async fn run_does_not_overwrite() {
    let listed = serde_json::json!({ "services": [{
        "service": "default/nginx", "mode": "replicated", "running": true, "wanted": 1,
        "ready": 1, "image": "nginx", "command": [], "runtime": "auto", "ports": [],
        "revision": "r"
    }]});
    let daemon = FakeDaemon::start(move |request| match request.line.starts_with("POST") {
        true => accept(request),
        false => Answer::json(&listed),
    })
    .unwrap();
    let ran = dunlin(&daemon, &["run", "--name", "nginx", "nginx"]).await;
    assert_eq!(ran.exit, Exit::Refused);
    assert!(ran.err.contains("`dunlin rm nginx`"), "{}", ran.err);
    dunlin(&daemon, &["run", "-d", "nginx"]).await;
    assert_eq!(submitted(&written(&daemon))[0].service.name(), "nginx-2");
}

#[tokio::test]
async fn scale_waits_for_the_new_number() {
    let daemon = growing(3);
    let ran = dunlin(&daemon, &["scale", "web=3"]).await;
    assert_eq!(ran.exit, Exit::Ok, "{}", ran.err);
    let asked = asked(&daemon);
    assert_eq!(asked[0].line, "POST /v1/services/default/web/scale");
    assert_eq!(asked[0].body, r#"{"replicas":3}"#);
    assert!(ran.err.ends_with("web: 3/3 ready\n"), "{}", ran.err);
}

#[tokio::test]
async fn replicas_share_data_only_when_that_is_said() {
    let (_directory, path) = file("services: {web: {image: nginx}}\n");
    let daemon = nameless(|_| {
        let body = ErrorBody::new(ErrorCode::SharedData, "2 replicas would write to it");
        Answer::error(&body.with_hint("--yes scales it"))
    });
    let ran = dunlin(&daemon, &["scale", "web=2"]).await;
    assert_eq!(ran.exit, Exit::Refused, "{}", ran.err);
    assert!(ran.err.contains("--yes scales it"), "{}", ran.err);
    let daemon = growing(2);
    dunlin(&daemon, &["scale", "--yes", "web=2"]).await;
    let body = asked(&daemon).swap_remove(0).body;
    assert_eq!(body, r#"{"replicas":2,"share_data":true}"#);
    let daemon = growing(1);
    dunlin(&daemon, &["deploy", "--yes", "-d", &path]).await;
    assert!(written(&daemon).line.contains("yes=true"));
    let words = ["run", "-d", "--replicas", "2", "-v", "data:/data", "nginx"];
    let ran = dunlin(&growing(2), &words).await;
    assert_eq!(ran.exit, Exit::Refused, "{}", ran.err);
    assert!(ran.err.contains("destroys databases"), "{}", ran.err);
}

#[tokio::test]
async fn a_slip_among_several_names_changes_nothing() {
    for words in [
        &["stop", "web", "b!d"][..],
        &["start", "web", "b!d"],
        &["rm", "web", "b!d"],
        &["scale", "web=1", "b!d=2"],
    ] {
        let daemon = growing(1);
        assert_eq!(dunlin(&daemon, words).await.exit, Exit::Usage);
        assert_eq!(daemon.asked(), [], "{words:?}");
    }
}

#[tokio::test]
async fn rm_and_stop_print_names() {
    let changed = ChangeResponse { changed: true };
    let daemon = nameless(move |line| match line.split(['?', ' ']).nth(1) {
        Some("/v1/replicas") => no_replicas(),
        _ if line.starts_with("GET") => missing(),
        _ => Answer::json(&changed),
    });
    let ran = dunlin(&daemon, &["rm", "web", "shop/api"]).await;
    assert_eq!(ran.out, "web\nshop/api\n", "{}", ran.err);
    let ran = dunlin(&daemon, &["stop", "web", "--json"]).await;
    let json: serde_json::Value = serde_json::from_str(&ran.out).unwrap();
    assert_eq!(json["stopped"][0], "web");
    // Many services are removed in one request.
    let daemon = nameless(|_| Answer::json(&ChangeResponse { changed: true }));
    let names: Vec<String> = (0..250).map(|n| format!("s{n}")).collect();
    let mut words = vec!["rm", "--detach"];
    words.extend(names.iter().map(String::as_str));
    let ran = dunlin(&daemon, &words).await;
    assert_eq!(ran.out.lines().count(), 250);
    let lines: Vec<String> = asked(&daemon).into_iter().map(|a| a.line).collect();
    assert_eq!(lines, ["POST /v1/teardown"]);
}

#[tokio::test]
async fn cordon_label_and_ticket() {
    let daemon = fake(|_| Answer::json(&ChangeResponse { changed: true }));
    let ran = dunlin(&daemon, &["cordon", "n1"]).await;
    assert_eq!(ran.out, "n1 is cordoned\n");
    dunlin(&daemon, &["uncordon", "n1"]).await;
    dunlin(&daemon, &["label", "n1", "zone=north", "gpu-"]).await;
    let asked = daemon.asked();
    assert_eq!(asked[0].line, "POST /v1/nodes/n1/availability");
    assert_eq!(asked[0].body, r#"{"availability":"cordoned"}"#);
    assert_eq!(asked[1].body, r#"{"availability":"active"}"#);
    assert_eq!(
        asked[2].body,
        r#"{"set":{"zone":"north"},"remove":["gpu"]}"#
    );
    assert_eq!(
        dunlin(&daemon, &["label", "n1", "zone"]).await.exit,
        Exit::Usage
    );

    let ticket = Ticket {
        ticket: "dunlin1abc".into(),
        expires_at: None,
        role: "node".to_owned(),
    };
    let ran = answered(&ticket, &["ticket"]).await;
    assert_eq!((ran.out.as_str(), ran.err.as_str()), ("dunlin1abc\n", ""));
}

#[tokio::test]
async fn drain_waits_until_the_node_is_empty() {
    let left = AtomicU32::new(0);
    let daemon = fake(move |line| {
        if line.starts_with("POST") {
            left.store(2, Ordering::Relaxed);
            return Answer::json(&ChangeResponse { changed: true });
        }
        let count = left.load(Ordering::Relaxed);
        left.store(count.saturating_sub(1), Ordering::Relaxed);
        let n1 = node("n1", 1);
        // A finished job stays listed on its node.
        let mut done = replica(9, &n1);
        done.phase = Phase::Completed;
        let running = (0..count).map(|slot| replica(slot, &n1));
        Answer::json(&ReplicaList {
            replicas: running.chain([done]).collect(),
            vacant: vec![],
            waiting: vec![],
            asleep: vec![],
            notes: vec![],
        })
    });
    let ran = dunlin(&daemon, &["drain", "n1"]).await;
    assert_eq!(ran.exit, Exit::Ok);
    assert_eq!(ran.out, "n1 is draining\nn1 is empty\n");
    assert_eq!(ran.err, "2 replicas left\n1 replica left\n");

    let ran = dunlin(&daemon, &["drain", "n1", "--detach"]).await;
    assert_eq!((ran.exit, ran.out.as_str()), (Exit::Ok, "n1 is draining\n"));
}

#[tokio::test]
async fn leave_is_refused_while_replicas_are_held() {
    let status = NodeStatus {
        node: node("n1", 1),
        cluster: "c".into(),
        api: String::new(),
        profile: "lan".into(),
        data_dir: String::new(),
        pid: 1,
        uptime_ms: 1,
        rss: 1,
        dns: None,
        document: DocumentStatus::default(),
        counts: Counts::default(),
        removed: false,
    };
    let daemon = fake(move |line| match line.starts_with("POST") {
        true => Answer::json(&ChangeResponse { changed: true }),
        false => Answer::json(&status),
    });
    let ran = dunlin(&daemon, &["leave"]).await;
    assert_eq!(ran.exit, Exit::Refused);
    assert!(ran.err.contains("`dunlin drain n1`"), "{}", ran.err);
    let ran = dunlin(&daemon, &["leave", "--force"]).await;
    assert_eq!(
        (ran.exit, ran.out.as_str()),
        (Exit::Ok, "n1 has left the cluster\n")
    );
}
