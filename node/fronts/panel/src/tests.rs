//! Tests that text from users and programs is escaped.

use dunlin_api::{ClusterStatus, Finding, Level, LogRecord, LogStream, NodeState, ReplicaList};
use dunlin_model::{NodeId, Slot};
use serde_json::{Value, json};

use crate::{Frame, Overview, Person, Writes, log_line, words};

#[test]
fn log_lines_are_text() {
    let line = |text: &str| {
        let record = LogRecord::Line {
            slot: Slot::Replica(0),
            node: NodeId::from_bytes([0; 32]),
            node_name: "\"><script>".to_owned(),
            stream: LogStream::Stdout,
            at: 0,
            text: text.to_owned(),
        };
        log_line(&record).into_string()
    };
    let html = line("\u{1b}[31m<b>red</b>\u{1b}[0m & \u{1b}]0;title\u{7}plain\r");
    assert!(
        html.contains("&lt;b&gt;red&lt;/b&gt; &amp; plain<"),
        "{html}"
    );
    assert!(
        !html.contains("<script") && !html.contains("title\u{7}"),
        "{html}"
    );
}

#[test]
fn escape_sequences_are_taken_out() {
    let table = [
        ("a\u{1b}[1;31mb\u{1b}[mc", "abc"),
        (
            "\u{1b}]8;;https://example.org\u{1b}\\link\u{1b}]8;;\u{7}",
            "link",
        ),
        ("\u{1b}(Bx\u{1b}", "x"),
        ("\u{9b}2Jtab\there\0", "tab\there"),
        ("cut \u{1b}[3", "cut "),
        ("ümlaut", "ümlaut"),
    ];
    for (text, expected) in table {
        assert_eq!(words::plain(text), expected, "{text:?}");
    }
}

#[test]
fn quantities_are_short() {
    let bytes = [
        (0, "0 B"),
        (1 << 20, "1 MiB"),
        (2_040_109_466, "1.9 GiB"),
        (412 << 20, "412 MiB"),
        (u64::MAX, "16 EiB"),
    ];
    for (size, text) in bytes {
        assert_eq!(words::bytes(size), text);
    }
    assert_eq!(words::cores(1_714), "1.71");
    assert_eq!(
        (
            words::percent(1, 3),
            words::percent(5, 0),
            words::percent(9, 3)
        ),
        (33, 100, 100)
    );
    let spans = [
        (59_999, "59 s"),
        (60_000, "1 min"),
        (86_400_000, "1 day"),
        (200_000_000, "2 days"),
    ];
    for (span, text) in spans {
        assert_eq!(words::span(span), text);
    }
    assert_eq!(words::list(&["a", "b", "c", "d"], 3), "a, b and 2 more");
    assert_eq!(words::sentence("no node has room"), "No node has room.");
    assert_eq!(words::sentence("blog/db waits"), "blog/db waits.");
    assert_eq!(words::shell_word("a'b c"), r"'a'\''b c'");
}

const NODE: &str = r#"{"id": "", "name": "", "this": false, "state": "alive", "availability": "active", "address": "10.0.0.1:7373",
    "labels": {}, "facts": {"os": "linux", "distribution": "debian 12", "arch": "amd64", "kernel": "6.1", "cpus": 8,
    "memory": 25276125184, "disk": 270553174016, "engine": null, "devices": {}}, "capacity": {"cpu_millis": 8000,
    "memory": 25276125184, "disk": 270553174016}, "reserved": {"cpu_millis": 0, "memory": 0, "disk": 0}, "runtimes": ["docker"],
    "disk_ok": true, "replicas": 40, "version": "0.1.0", "boot": 1, "started_at": 0}"#;

const SERVICE: &str = r#"{"service": "", "mode": "replicated", "running": true, "wanted": 4, "ready": 4,
    "image": "registry.example.org/shop/web:2.8.1", "command": [], "runtime": "docker", "ports": [], "revision": "3a21ee67b1364f90"}"#;

const REPLICA: &str = r#"{"service": "", "slot": {"replica": 0}, "node": "", "node_name": "", "node_state": "alive",
    "phase": "running", "ready": true, "leaving": false, "superseded": false, "epoch": 1, "revision": "3a21ee67b1364f90",
    "restarts": 0, "endpoints": [], "since": 0, "started_at": 0, "message": null, "last_exit": null, "workload": null}"#;

fn read<T: serde::de::DeserializeOwned>(text: &str, changes: Value) -> T {
    let mut value: Value = serde_json::from_str(text).unwrap();
    for (name, change) in changes.as_object().unwrap() {
        value[name] = change.clone();
    }
    serde_json::from_value(value).unwrap()
}

fn frame() -> Frame {
    let person = Person {
        name: "ann".to_owned(),
        writes: Writes::Everywhere,
        verbs: dunlin_api::Verb::ALL.into(),
        can_leave: false,
    };
    Frame {
        cluster: "prod".to_owned(),
        node: "web1".to_owned(),
        at: 1_797_981_044_000,
        person,
        token: "secret".to_owned(),
        edition: "1".to_owned(),
    }
}

/// 500 services with four replicas each on 50 nodes.
fn large() -> Overview {
    let id = |n: u8| NodeId::from_bytes([n; 32]).to_string();
    let nodes = (0..50).map(|n| read(NODE, json!({ "id": id(n), "name": format!("node{n}") })));
    let names: Vec<String> = (0..500)
        .map(|n| format!("project{}/service{n}", n / 10))
        .collect();
    let services = names
        .iter()
        .map(|name| read(SERVICE, json!({ "service": name })));
    let replicas = names.iter().enumerate().flat_map(|(at, name)| {
        (0..4).map(move |slot| {
            let node = u8::try_from((at + slot * 7) % 50).unwrap();
            let place = json!({ "replica": slot });
            read(REPLICA, json!({ "service": name, "slot": place, "node": id(node), "node_name": format!("node{node}") }))
        })
    });
    let verdicts = names.iter().map(|name| {
        read(
            r#"{"level": "ok", "summary": "", "findings": []}"#,
            json!({ "service": name }),
        )
    });
    Overview {
        status: ClusterStatus {
            services: verdicts.collect(),
            ..ClusterStatus::default()
        },
        nodes: nodes.collect(),
        services: services.collect(),
        replicas: ReplicaList {
            replicas: replicas.collect(),
            ..ReplicaList::default()
        },
        ..Overview::default()
    }
}

#[test]
fn a_large_cluster_has_a_small_page() {
    let cluster = large();
    let began = std::time::Instant::now();
    let page = cluster.page(&frame()).into_string();
    eprintln!("{} bytes in {:?}", page.len(), began.elapsed());
    assert!(
        page.contains("All 500 services are up"),
        "{}",
        &page[..2_000]
    );
    assert!(page.len() < 400_000, "{}", page.len());
}

#[test]
fn what_is_wrong_comes_first() {
    let mut cluster = large();
    cluster.status.services[7].level = Level::Down;
    cluster.status.incidents.push(Finding {
        level: Level::Down,
        title: "project0/service7 is down".to_owned(),
        last_lines: vec!["<b>SMTP_HOST</b> is not set".to_owned()],
        ..Finding::default()
    });
    cluster.nodes[3].state = NodeState::Down;
    let page = cluster.page(&frame()).into_string();
    assert!(
        page.contains("1 of 500 services is down"),
        "{}",
        &page[..2_000]
    );
    let todo = page.split("Needs attention").nth(1).unwrap();
    let (down, lost) = (
        todo.find("project0/service7").unwrap(),
        todo.find("is lost").unwrap(),
    );
    assert!(down < lost);
    assert!(todo.contains("&lt;b&gt;SMTP_HOST&lt;/b&gt; is not set"));
}

#[test]
fn a_lost_host_is_one_item_with_one_button_for_each_project() {
    let mut cluster = large();
    cluster.nodes[3].state = NodeState::Down;
    let copy = json!({"node": cluster.nodes[3].id, "node_name": "node3", "reachable": false, "counts": true, "used": true, "generation": 1, "since": 0, "backed_up": 1});
    for name in ["project0/db", "project0/files"] {
        cluster.volumes.push(read(
            "{}",
            json!({"volume": name, "used_by": ["project0/service7"], "copies": [copy]}),
        ));
    }
    let standby =
        json!({"node": cluster.nodes[4].id, "node_name": "node4", "reachable": true, "at": 2});
    let mut unsaved = copy.clone();
    unsaved["backed_up"] = Value::Null;
    let moved = json!({"node": cluster.nodes[4].id, "node_name": "node4", "reachable": true, "counts": false, "used": true, "generation": 0, "since": 0});
    cluster.volumes.push(read("{}", json!({"volume": "project1/moved", "used_by": ["project1/service11"], "copies": [unsaved, moved]})));
    cluster.status.services[3].level = Level::Down;
    cluster.volumes.extend([
        read("{}", json!({"volume": "project1/db", "used_by": ["project1/service10"], "copies": [copy], "standbys": [standby]})),
        read("{}", json!({"volume": "project2/db", "used_by": ["project2/service20"], "copies": [unsaved]})),
    ]);
    let page = cluster.page(&frame()).into_string();
    let todo = page.split("Needs attention").nth(1).unwrap();
    let todo = todo.split("</section>").next().unwrap();
    assert_eq!(todo.matches("<li>").count(), 1, "{todo}");
    assert_eq!(todo.matches("<button").count(), 2, "{todo}");
    for part in [
        "backup restore project0",
        "restore:project0/db",
        "restore:project0/files",
        "promote:project1/db",
        "promote:project1/moved",
        "Also down: project0/service3.",
        "project2/db</a> has no copy",
        "You lose what was written since",
    ] {
        assert!(todo.contains(part), "{todo}");
    }
}

#[test]
fn a_volume_without_reachable_data_is_not_healthy() {
    for (counts, users, title) in [
        (false, json!([]), "Old copies of 1 removed volume are left"),
        (
            false,
            json!(["shop/db"]),
            "Services wait for 1 removed volume",
        ),
        (true, json!([]), "The data of 1 volume is out of reach"),
    ] {
        let copy = json!({"node": NodeId::from_bytes([1; 32]), "node_name": "n1", "reachable": false, "counts": counts, "used": true, "generation": 1, "since": 0});
        let volumes = vec![read(
            "{}",
            json!({"volume": "shop/db", "used_by": users, "copies": [copy]}),
        )];
        let screen = crate::Volumes {
            volumes,
            targets: Vec::new(),
            backups: Vec::new(),
            faults: Vec::new(),
            is_reading: false,
        };
        let page = screen.page(&frame()).into_string();
        assert!(page.contains(title), "{page}");
    }
}

#[test]
fn a_risk_has_a_button_and_an_expected_state_has_a_line() {
    let finding = |name: &str, title: &str| Finding {
        name: name.to_owned(),
        title: title.to_owned(),
        level: Level::Warning,
        expected_until: Some(frame().at),
        ..Finding::default()
    };
    let mut overview = Overview::default();
    overview.status.risks = vec![finding("no-backup/shop", "there is no backup of shop/db")];
    overview.status.expected = vec![finding("node-lost/1", "node n1 was shut down")];
    let page = overview.page(&frame()).into_string();
    assert!(
        page.contains(r#"href="/settings/backups">Set up backups<"#),
        "{page}"
    );
    assert!(
        page.contains("Expected until") && page.contains("node n1 was shut down"),
        "{page}"
    );
}

#[test]
fn a_volume_without_any_copy_is_not_healthy() {
    let copy = json!({"node": NodeId::from_bytes([1; 32]), "node_name": "n1", "reachable": true, "counts": true, "used": true, "generation": 1, "since": 0});
    let volume = json!({"volume": "shop/db", "used_by": ["shop/db"], "copies": [copy], "protection": {"loss": "all", "lapses": [], "is_copying": false}});
    let screen = crate::Volumes {
        volumes: vec![read("{}", volume)],
        ..crate::Volumes::default()
    };
    let page = screen.page(&frame()).into_string();
    assert!(
        page.contains("A lost host would cost all data of 1 volume"),
        "{page}"
    );
}
