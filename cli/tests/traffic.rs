//! The routes and metrics that two daemons report for their connections, before and after one daemon is killed.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dunlin_api::{ReplicaRoute, RouteList, RouteUsage, Sample};

use crate::daemon::{Daemon, until};

const COMPOSE: &str = "
services:
  web:
    command: [PROGRAM, whoami]
    ports: ['PORT:PORT']
    deploy:
      replicas: 2
      placement:
        preferences: [{spread: node.id}]
    x-dunlin:
      runtime: process
      balance: round-robin
";

/// Turns the spread preference into a hard limit of one replica per node: a node that has not reported yet takes no
/// replicas.
fn apart(text: &str) -> String {
    text.replace(
        "preferences: [{spread: node.id}]",
        "max_replicas_per_node: 1",
    )
}

/// The published port, which differs for each test process.
fn port() -> u16 {
    20_000 + u16::try_from(std::process::id() % 10_000).expect("small")
}

fn routes(daemon: &Daemon) -> RouteList {
    let said = daemon.ask(&["--json", "routes", "web"]).expect(0, &[]);
    serde_json::from_str(&said.text).expect("routes")
}

/// The nodes with replicas that receive connections.
fn used(daemon: &Daemon) -> Vec<String> {
    let web = routes(daemon).services.remove(0);
    let replicas = web.replicas.into_iter();
    let used = replicas.filter(|r| r.usage == RouteUsage::Used && !r.ends.is_empty());
    used.map(|replica| replica.node_name).collect()
}

fn value(daemon: &Daemon, name: &str, label: Option<(&str, &str)>) -> f64 {
    let said = daemon.ask(&["--json", "metrics", name]).expect(0, &[]);
    let samples: Vec<Sample> = serde_json::from_str(&said.text).expect("samples");
    let mut of = samples.iter().filter(|sample| {
        let is = |(key, value): (&str, &str)| sample.labels.get(key).is_some_and(|l| l == value);
        sample.name == name && label.is_none_or(is)
    });
    of.next().map_or(0.0, |sample| sample.value)
}

/// Calls a daemon's published port, and returns whether a replica answered.
fn call(daemon: &Daemon) -> bool {
    ask(&daemon.address).is_some()
}

fn ask(address: &str) -> Option<String> {
    let mut stream = TcpStream::connect((address, port())).ok()?;
    let request = b"GET / HTTP/1.1\r\nhost: web\r\nconnection: close\r\n\r\n";
    let mut answer = String::new();
    stream.write_all(request).ok()?;
    stream.read_to_string(&mut answer).ok()?;
    answer.contains("200 OK").then_some(answer)
}

/// Whether each replica's DNS names lead from this daemon to that replica alone, wherever it runs.
fn names_lead(daemon: &Daemon) -> bool {
    let leads = |replica: &ReplicaRoute| {
        let (slot, address) = (replica.slot, replica.addresses.first()?.to_string());
        let named = |name: &str| daemon.ask(&["dns", "query", name]).text.contains(&address);
        let whole = named(&format!("{slot}.web")) && named("tasks.web");
        let answer = ask(&address).filter(|_| whole)?;
        answer.contains(&format!("\"slot\":{slot},")).then_some(())
    };
    let replicas = routes(daemon).services.remove(0).replicas;
    replicas.len() == 2 && replicas.iter().all(|replica| leads(replica).is_some())
}

#[test]
fn routes_and_metrics_show_what_happens() {
    let one = Daemon::start("n1", &[]);
    let mut two = Daemon::start("n2", &["--join", &one.ticket()]);
    until("a cluster of two", || one.sees(2));
    let text = COMPOSE
        .replace("PROGRAM", env!("CARGO_BIN_EXE_dunlin"))
        .replace("PORT", &port().to_string());
    one.deploy(&apart(&text), &["--timeout", "60s"])
        .expect(0, &[]);
    until("both replicas in use", || {
        BTreeSet::from_iter(used(&one)) == BTreeSet::from(["n1".to_owned(), "n2".to_owned()])
    });
    one.ask(&["routes", "web"]).expect(
        0,
        &[
            "web.default.dunlin.internal",
            "balance=round-robin",
            &format!(":{}", port()),
            "n2",
        ],
    );
    one.ask(&["routes", "nobody"])
        .expect(5, &["no service is named 'nobody'"]);

    for daemon in [&one, &two] {
        until("names that lead to each replica", || names_lead(daemon));
    }

    let service = ("service", "web");
    let before = value(&one, "dunlin_proxy_connections_total", Some(service));
    let mut calls = 0.0;
    // Every second call goes to the other node.
    until("a call that n1 brings to n2", || {
        assert!(call(&one), "{}", one.log());
        calls += 1.0;
        calls >= 4.0 && value(&two, "dunlin_hop_streams_total", None) >= 1.0
    });
    assert_eq!(
        value(&one, "dunlin_proxy_connections_total", Some(service)),
        before + calls
    );
    assert_eq!(
        value(&one, "dunlin_proxy_connect_seconds_count", Some(service)),
        before + calls
    );
    assert!(value(&one, "dunlin_proxy_sent_bytes_total", Some(service)) > 100.0);

    two.end();
    one.deploy(&text, &["--detach"]).expect(0, &[]);
    until("replicas that are used on n1 alone", || {
        used(&one) == ["n1", "n1"]
    });
    assert_eq!(value(&one, "dunlin_nodes", Some(("state", "down"))), 1.0);
    assert!(call(&one), "{}", one.log());
}

/// Calls an address repeatedly until `stop` is set, stretching each request to `takes`. Returns the number of responses
/// and the errors.
fn keep_calling(address: &str, takes: Duration, stop: &AtomicBool) -> (u64, Vec<String>) {
    let (mut answered, mut failed) = (0, Vec::new());
    while !stop.load(Ordering::Relaxed) {
        let request = b"GET / HTTP/1.1\r\nhost: web\r\nconnection: close\r\n\r\n";
        let (most, end) = request.split_at(request.len() - 2);
        let mut answer = String::new();
        let called = TcpStream::connect((address, port())).and_then(|mut stream| {
            stream.set_nodelay(true)?;
            stream.write_all(most)?;
            std::thread::sleep(takes);
            stream.write_all(end)?;
            stream.read_to_string(&mut answer)
        });
        match called {
            Ok(_) if answer.contains("200 OK") => answered += 1,
            Ok(_) => failed.push(format!("answered {answer:?}")),
            Err(error) => failed.push(error.to_string()),
        }
    }
    (answered, failed)
}

fn name_server(daemon: &Daemon) -> SocketAddr {
    let log = daemon.log();
    let (_, said) = log
        .split_once("the DNS server is running addresses=[")
        .expect("a DNS server");
    let (address, _) = said.split_once(']').expect("addresses");
    address.parse().expect("an address")
}

/// Queries a daemon's DNS server for a service repeatedly. Returns the number of answers and the errors.
fn keep_resolving(server: SocketAddr, stop: &AtomicBool) -> (u64, Vec<String>) {
    let mut query = vec![0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in ["web", "default", "dunlin", "internal", ""] {
        query.push(u8::try_from(label.len()).expect("a label"));
        query.extend(label.as_bytes());
    }
    query.extend([0, 1, 0, 1]);
    let socket = UdpSocket::bind((server.ip(), 0)).expect("a socket");
    socket.connect(server).expect("a server");
    let patience = Some(Duration::from_secs(60));
    socket.set_read_timeout(patience).expect("a timeout");
    let (mut answered, mut failed) = (0, Vec::new());
    while !stop.load(Ordering::Relaxed) {
        let mut answer = [0; 512];
        let asked = socket.send(&query).and_then(|_| socket.recv(&mut answer));
        // The response code and the number of answer records.
        match asked.map(|_| (answer[3] & 0xf, answer[7])) {
            Ok((0, 1)) => answered += 1,
            other => failed.push(format!("{other:?}")),
        }
    }
    (answered, failed)
}

#[test]
fn a_daemon_is_replaced_without_refusing_clients() {
    // Longer than any start on a busy machine takes.
    let more = ["--hand-over", "60s"];
    let mut one = Daemon::start("n1", &more);
    let two = Daemon::start("n2", &["--join", &one.ticket()]);
    until("a cluster of two", || one.sees(2));
    let text = COMPOSE
        .replace("PROGRAM", env!("CARGO_BIN_EXE_dunlin"))
        .replace("PORT", &port().to_string())
        // A hard limit, not a preference, so that each node is sure to get one replica.
        .replace(
            "preferences: [{spread: node.id}]",
            "max_replicas_per_node: 1",
        );
    one.deploy(&text, &["--timeout", "60s"]).expect(0, &[]);
    let both = || BTreeSet::from(["n1".to_owned(), "n2".to_owned()]);
    for daemon in [&one, &two] {
        until("both replicas in use", || {
            BTreeSet::from_iter(used(daemon)) == both() && call(daemon)
        });
    }
    let virtual_one = routes(&one).services[0].addresses[0].to_string();
    until("an answer at the virtual address", || {
        ask(&virtual_one).is_some()
    });
    let places = [
        one.address.clone(),
        virtual_one.clone(),
        two.address.clone(),
    ];
    let names = name_server(&one);
    let stop = AtomicBool::new(false);
    let (resolved, counts) = std::thread::scope(|scope| {
        let stop = &stop;
        let calls = |place: &'_ String| {
            let place = place.clone();
            scope.spawn(move || keep_calling(&place, Duration::ZERO, stop))
        };
        let running: Vec<_> = places.iter().map(calls).collect();
        let resolving = scope.spawn(move || keep_resolving(names, stop));
        for _ in 0..2 {
            one.upgrade(&more);
            until("both replicas in use again", || {
                BTreeSet::from_iter(used(&one)) == both()
            });
        }
        stop.store(true, Ordering::Relaxed);
        let ended = running
            .into_iter()
            .map(|calls| calls.join().expect("calls"));
        let resolved = resolving.join().expect("queries");
        (resolved, ended.collect::<Vec<_>>())
    });
    println!("{names}: {} queries answered", resolved.0);
    assert!(resolved.0 > 0 && resolved.1.is_empty(), "{:?}", resolved.1);
    for (place, (answered, failed)) in places.iter().zip(&counts) {
        println!(
            "{place}: {answered} calls answered, {} failed",
            failed.len()
        );
        let refused = failed.iter().any(|error| error.contains("refused"));
        // A call may fail only if it was open and outlasted the last three seconds of its daemon.
        let fine = *answered > 0 && !refused && failed.len() <= 3;
        assert!(fine, "{failed:?}\n{}", one.log());
    }
    assert_eq!(
        routes(&one).services[0].addresses[0].to_string(),
        virtual_one
    );
    assert!(one.log().contains("taken over"), "{}", one.log());
}

/// A command that serves until it gets a signal, and then exits at once, even in the middle of a request.
const ABRUPT: &str = "[sh, -c, 'PROGRAM whoami & trap \"kill -9 $$!; exit\" TERM; wait']";

#[test]
fn requests_that_take_three_seconds_outlive_an_update() {
    let one = Daemon::start("n1", &[]);
    let two = Daemon::start("n2", &["--join", &one.ticket()]);
    until("a cluster of two", || one.sees(2));
    let text = apart(COMPOSE)
        .replace("[PROGRAM, whoami]", ABRUPT)
        .replace("PROGRAM", env!("CARGO_BIN_EXE_dunlin"))
        .replace("PORT", &port().to_string());
    one.deploy(&text, &["--timeout", "60s"]).expect(0, &[]);
    for daemon in [&one, &two] {
        until("both replicas in use", || {
            BTreeSet::from_iter(used(daemon)).len() == 2 && call(daemon)
        });
    }
    let stop = AtomicBool::new(false);
    let counts = std::thread::scope(|scope| {
        let (stop, takes) = (&stop, Duration::from_secs(3));
        // Two clients per node, so that each proxy has one connection to its own replica and one to the other.
        let places = [&one, &two, &one, &two].map(|daemon| daemon.address.as_str());
        let calls = places.map(|place| scope.spawn(move || keep_calling(place, takes, stop)));
        let service = Some(("service", "web"));
        for daemon in [&one, &two] {
            until("two open requests", || {
                value(daemon, "dunlin_proxy_connections_open", service) >= 2.0
            });
        }
        let newer = text.replace("    ports:", "    environment: {VERSION: '2'}\n    ports:");
        let said = one.deploy(&newer, &["--timeout", "60s"]);
        stop.store(true, Ordering::Relaxed);
        said.expect(0, &[]);
        calls.map(|calls| calls.join().expect("calls"))
    });
    for (answered, failed) in counts {
        assert!(
            answered > 0 && failed.is_empty(),
            "{failed:?}\n{}",
            one.log()
        );
    }
}

#[test]
fn an_unclaimed_listener_is_closed_in_the_end() {
    let mut daemon = Daemon::start("n1", &["--hand-over", "1s"]);
    let text = COMPOSE
        .replace("PROGRAM", env!("CARGO_BIN_EXE_dunlin"))
        .replace("PORT", &port().to_string());
    daemon.deploy(&text, &["--timeout", "60s"]).expect(0, &[]);
    until("an answer", || call(&daemon));
    daemon.stop();
    assert!(daemon.log().contains("are held"), "{}", daemon.log());
    until("a port that is closed", || {
        TcpStream::connect((daemon.address.as_str(), port())).is_err()
    });
    let left = daemon.directory.join("listeners.sock");
    until("a holder that has ended", || !left.exists());
}

/// A database, and two programs that keep calling it at its virtual address.
const APART: &str = "
services:
  db:
    command: [PROGRAM, whoami]
    expose: ['PORT']
    networks: [back]
    x-dunlin: {runtime: process}
networks: {back: {}, front: {}}
";
const CLIENTS: &str = "
services:
  insider: {command: [bash, -c, 'ASK'], networks: [front, back], x-dunlin: {runtime: process}}
  outsider: {command: [bash, -c, 'ASK'], networks: [front], x-dunlin: {runtime: process}}
networks: {back: {}, front: {}}
";
const ASK: &str = "while :; do \
    if exec 3<>/dev/tcp/ADDRESS/PORT && printf \"GET / HTTP/1.0\\r\\n\\r\\n\" >&3 && read -r line <&3; \
    then echo answered; else echo turned away; fi; sleep 0.2; done";

/// Only root can read this folder.
fn is_root() -> bool {
    std::fs::read_dir("/proc/1/fd").is_ok()
}

#[test]
fn services_that_share_no_network_are_kept_apart() {
    let daemon = Daemon::start("n1", &[]);
    let port = port().to_string();
    let db = APART
        .replace("PROGRAM", env!("CARGO_BIN_EXE_dunlin"))
        .replace("PORT", &port);
    daemon.deploy(&db, &["--timeout", "60s"]).expect(0, &[]);
    let said = daemon.ask(&["--json", "routes", "db"]).expect(0, &[]);
    let routes: RouteList = serde_json::from_str(&said.text).expect("routes");
    // If a replica can have its own resolv.conf, the short name resolves without any setup.
    let by_name = Path::new("/etc/resolv.conf").exists() && daemon.log().contains(":53] suffix");
    let address = match by_name && is_root() {
        true => "db".to_owned(),
        false => routes.services[0].addresses[0].to_string(),
    };
    let text = CLIENTS.replace(
        "ASK",
        &ASK.replace("ADDRESS", &address).replace("PORT", &port),
    );
    daemon.deploy(&text, &["--timeout", "60s"]).expect(0, &[]);
    let log = |service: &str| daemon.ask(&["logs", service]).expect(0, &[]).text;
    until("an answer for the insider", || {
        log("insider").contains("answered")
    });
    until("refusals of the outsider", || {
        let isolated = Some(("reason", "isolated"));
        value(&daemon, "dunlin_proxy_refused_total", isolated) >= 3.0
    });
    let outside = log("outsider");
    assert!(!outside.contains("answered"), "{outside}");
    assert!(!log("insider").contains("turned away"), "{}", daemon.log());
    daemon
        .ask(&["routes", "db"])
        .expect(0, &["networks: default/back"]);
    daemon
        .ask(&["explain", "insider"])
        .expect(0, &["networks: default/back, default/front"]);
    // A service that joins the network gets access.
    let text = text.replace("networks: [front], x-dunlin", "networks: [back], x-dunlin");
    daemon.deploy(&text, &["--timeout", "60s"]).expect(0, &[]);
    until("an answer for the service that joined", || {
        log("outsider").contains("answered")
    });
    daemon
        .ask(&["rm", "insider", "outsider", "db"])
        .expect(0, &[]);
    until("an empty node", || {
        daemon.ask(&["--json", "ps"]).text.trim() == "[]"
    });
}
