//! Remote users, with real daemons and TLS: what their certificates allow and forbid.

use std::fs;
use std::net::{TcpListener, UdpSocket};
use std::path::Path;

use tempfile::TempDir;

use crate::daemon::{Daemon, Said, address, base, said, until};

/// A service that needs no runtime, because no replica of it is wanted.
const IDLE: &str = "services:\n  web:\n    image: x\n    deploy: {replicas: 0}\n";

/// A user on another host, with nothing but a configuration directory.
struct Person(TempDir);

impl Person {
    fn new() -> Self {
        Self(tempfile::tempdir().expect("a directory"))
    }

    fn says(&self, words: &[&str]) -> Said {
        let mut command = base(words);
        command.env("XDG_CONFIG_HOME", self.0.path());
        said(command)
    }

    fn adds(&self, name: &str, host: &str, ticket: &str) -> Said {
        self.says(&["context", "add", name, "--host", host, "--ticket", ticket])
    }

    fn file(&self, text: &str) -> String {
        let path = self.0.path().join("compose.yaml");
        fs::write(&path, text).expect("it is written");
        path.display().to_string()
    }
}

/// Starts a daemon that serves the API to other hosts, and returns it with its address.
pub(super) fn served(name: &str) -> (Daemon, String) {
    let daemon = Daemon::start(name, &["--api-listen", "127.0.0.1:0"]);
    let log = daemon.log();
    let host = log.split_whitespace().find(|w| w.starts_with("tcp://"));
    let host = host.unwrap_or_else(|| panic!("no address in {log}"));
    let host = host.to_owned();
    (daemon, host)
}

fn ticket(daemon: &Daemon, role: &str) -> String {
    let said = daemon
        .ask(&["ticket", "--role", role])
        .expect(0, &["dunlin2-"]);
    said.text.trim().to_owned()
}

fn files(directory: &Path) -> Vec<Vec<u8>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("an entry").path();
        match path.is_dir() {
            true => found.extend(files(&path)),
            false => found.extend(fs::read(&path)),
        }
    }
    found
}

#[test]
fn an_operator_acts_in_exactly_their_namespace() {
    let (node, host) = served("n1");
    let person = Person::new();
    let invitation = ticket(&node, "operator:ab");
    person
        .adds("prod", &host, &invitation)
        .expect(0, &["operator:ab"]);
    person
        .says(&["context", "use", "prod"])
        .expect(0, &["prod"]);
    person
        .says(&["context", "ls"])
        .expect(0, &["prod *", &host, "operator:ab"]);
    let file = person.file(IDLE);
    person
        .says(&["-n", "ab", "deploy", "-d", &file])
        .expect(0, &[]);
    node.ask(&["ls", "-q", "-n", "ab"]).expect(0, &["web"]);
    person
        .says(&["https", "status"])
        .expect(0, &["your namespaces"]);
    // The history names the author; a local user appears with their uid.
    node.ask(&["history", "ab/web"])
        .expect(0, &["(operator:ab)"]);
    node.ask(&["-n", "a", "deploy", "-d", &file]).expect(0, &[]);
    node.ask(&["history", "a/web"]).expect(0, &["(uid "]);
    for namespace in ["a", "abc", "default"] {
        let refused = ["'operator:ab'", &format!("'{namespace}'")];
        person
            .says(&["-n", namespace, "deploy", "-d", &file])
            .expect(7, &refused);
        let service = format!("{namespace}/web");
        for words in [
            ["stop", &service],
            ["inspect", &service],
            ["logs", &service],
            ["rm", &service],
        ] {
            person.says(&words).expect(7, &refused);
        }
        person.says(&["-n", namespace, "ls"]).expect(7, &refused);
    }
    // An unfiltered list shows only the operator's namespaces.
    let listed = person.says(&["ls", "-q"]).expect(0, &["ab/web"]);
    assert_eq!(listed.text.lines().count(), 1, "{}", listed.text);
    for words in [&["drain", "n1"][..], &["ticket"], &["leave"], &["doctor"]] {
        person.says(words).expect(7, &["'operator:ab'"]);
    }
    node.ask(&["ls", "-q", "-n", "a"]).expect(0, &["web"]);
    person
        .says(&[
            "deploy",
            "-d",
            "-p",
            "ab",
            &person.file(&IDLE.replace("web", "api")),
        ])
        .expect(0, &[]);
    person
        .says(&["down", "ab"])
        .expect(0, &["`dunlin rollback ab`"]);
    person.says(&["rollback", "ab"]).expect(0, &[]);
}

#[test]
fn receivers_of_a_namespace_do_not_reach_the_host() {
    let (node, host) = served("n1");
    let person = Person::new();
    person
        .adds("prod", &host, &ticket(&node, "operator:ab"))
        .expect(0, &[]);
    person.says(&["context", "use", "prod"]).expect(0, &[]);
    let tcp = TcpListener::bind("127.0.0.1:0").expect("a port");
    let udp = UdpSocket::bind("127.0.0.1:0").expect("a port");
    tcp.set_nonblocking(true).expect("a socket");
    udp.set_nonblocking(true).expect("a socket");
    let port = tcp.local_addr().expect("an address").port();
    let datagrams = format!("syslog+udp://{}", udp.local_addr().expect("an address"));
    for (kind, name, url) in [
        ("alert", "hook", format!("http://127.0.0.1:{port}/any")),
        (
            "alert",
            "mail",
            format!("smtp://localhost:{port}/?to=a@b.example"),
        ),
        ("ship", "loki", format!("loki+http://localhost:{port}")),
        ("ship", "tcp", format!("syslog://[::ffff:127.0.0.1]:{port}")),
        ("ship", "udp", datagrams.clone()),
    ] {
        person
            .says(&["-n", "ab", kind, "add", name, &url])
            .expect(0, &[]);
        // The node may not have opened the secret yet.
        until(&format!("the refusal of {url}"), || {
            let said = person.says(&["-n", "ab", kind, "test", name]);
            said.code == Some(6) && said.text.contains("its address is not allowed")
        });
    }
    assert!(tcp.accept().is_err() && udp.recv(&mut [0]).is_err());
    person
        .says(&["-n", "dunlin-logs", "ship", "add", "all", &datagrams])
        .expect(7, &[]);
    node.ask(&["ship", "add", "all", &datagrams]).expect(0, &[]);
    until("a line for the cluster's own target", || {
        node.ask(&["ship", "test", "all"]);
        udp.recv(&mut [0]).is_ok()
    });
}

// docs/operate/security.md: wrong scope
#[test]
fn an_operator_of_a_namespace_gets_neither_the_host_nor_word_of_other_namespaces() {
    let (node, host) = served("n1");
    let person = Person::new();
    person
        .adds("prod", &host, &ticket(&node, "operator:ab"))
        .expect(0, &["operator:ab"]);
    person
        .says(&["context", "use", "prod"])
        .expect(0, &["prod"]);
    let process =
        "services:\n  web:\n    command: [sleep, '1000']\n    x-dunlin: {runtime: process}\n";
    let bound = "services:\n  web:\n    image: x\n    volumes: ['/:/host']\n";
    for (text, why) in [(bound, "mounts '/'"), (process, "process of the host")] {
        for word in ["deploy", "plan"] {
            person
                .says(&["-n", "ab", word, &person.file(text)])
                .expect(7, &["'ab/web'", why]);
        }
    }
    // An admin may deploy a host process, but that gives the operator no access to it.
    let file = person.file(process);
    node.ask(&["-n", "ab", "deploy", &file]).expect(0, &[]);
    node.ask(&["exec", "ab/web", "true"]).expect(0, &[]);
    person
        .says(&["exec", "ab/web", "true"])
        .expect(7, &["process of the host"]);
    // Notes about other namespaces are hidden from the operator too.
    node.ask(&["-n", "a", "deploy", &file]).expect(0, &[]);
    node.ask(&["scale", "a/web=2"]).expect(0, &[]);
    node.ask(&["namespace", "set-quota", "a", "--replicas", "1"])
        .expect(0, &[]);
    node.ask(&["ps"]).expect(0, &["a is over its quota"]);
    let seen = person.says(&["ps"]).expect(0, &["web.0  ab"]).text;
    assert!(!seen.contains("quota"), "{seen}");
    assert!(!seen.lines().any(|line| line.contains(" a ")), "{seen}");
}

#[test]
fn a_viewer_reads_everything_and_changes_nothing() {
    let (node, host) = served("n1");
    let person = Person::new();
    let file = person.file(IDLE);
    node.ask(&["deploy", "-p", "p", "-n", "default", "-d", &file])
        .expect(0, &[]);
    person
        .adds("prod", &host, &ticket(&node, "viewer"))
        .expect(0, &["viewer"]);
    for words in [
        &["nodes"][..],
        &["ls"],
        &["inspect", "web"],
        &["doctor"],
        &["events"],
    ] {
        person
            .says(&[&["--context", "prod"], words].concat())
            .expect(0, &[]);
    }
    // The same key works on any node of the cluster.
    person.says(&["-H", &host, "nodes"]).expect(0, &["n1"]);
    for words in [
        &["rm", "web"][..],
        &["scale", "web=3"],
        &["drain", "n1"],
        &["leave"],
    ] {
        let said = person.says(&[&["--context", "prod"], words].concat());
        said.expect(7, &["'viewer'"]);
    }
    person.says(&["context", "rm", "prod"]).expect(0, &["prod"]);
    person
        .says(&["--context", "prod", "nodes"])
        .expect(5, &["no context 'prod'"]);
    person
        .says(&["-H", &host, "nodes"])
        .expect(7, &["dunlin context add"]);
}

#[test]
fn tickets_and_servers_that_do_not_fit_are_refused_with_the_reason() {
    let ((ours, host), (_theirs, elsewhere)) = (served("n1"), served("n2"));
    let (person, other) = (Person::new(), Person::new());
    let invitation = ticket(&ours, "admin");
    let foreign = person.adds("prod", &elsewhere, &invitation);
    foreign.expect(7, &[&elsewhere, "is not trusted", "belongs to the cluster"]);
    person
        .adds("prod", &host, &invitation)
        .expect(0, &["admin"]);
    person
        .adds("prod", &host, &invitation)
        .expect(6, &["already"]);
    other
        .adds("prod", &host, &invitation)
        .expect(7, &["used as often as it was made for (1)"]);
    until("the log's word", || {
        ours.log().contains("used as often as it was made for (1)")
    });
    let altered = invitation.replacen("dunlin2-", "dunlin2-a", 1);
    other.adds("prod", &host, &altered).expect(2, &["damaged"]);
    other
        .adds("prod", &host, &ticket(&ours, "node"))
        .expect(7, &["the ticket is for a host"]);
    // The certificate is valid for its own cluster only.
    let lost = person.says(&["--context", "prod", "-H", &elsewhere, "nodes"]);
    lost.expect(7, &["is not trusted", "belongs to the cluster"]);
    person
        .says(&["--context", "prod", "ticket", "--role", "viewer"])
        .expect(0, &["dunlin2-"]);
    // Neither the ticket nor the user's key is stored anywhere on the node.
    let kept = files(person.0.path());
    assert!(kept.iter().any(|file| !file.is_empty()));
    let secret = invitation.as_bytes();
    let node = [files(&ours.directory), vec![ours.log().into_bytes()]].concat();
    assert!(
        !node
            .iter()
            .any(|file| file.windows(secret.len()).any(|w| w == secret))
    );
}

#[test]
fn a_context_and_a_socket_contradict_each_other() {
    let person = Person::new();
    let said = person.says(&["--context", "prod", "-H", "unix:///run/x.sock", "ls"]);
    said.expect(2, &["leave one out"]);
    person
        .says(&["context", "use", "prod"])
        .expect(5, &["no context 'prod'"]);
    person
        .says(&["context", "use", "../prod"])
        .expect(2, &["not a valid context name"]);
    person.says(&["context", "show"]).expect(0, &["default"]);
    person
        .says(&["context", "add", "x", "--ticket", "t"])
        .expect(2, &["--host"]);
}

#[test]
fn a_daemon_says_when_it_cannot_serve_other_hosts() {
    let node = Daemon::start("n1", &[]);
    node.ask(&["ticket", "--role", "king"])
        .expect(6, &["'king' is not a role"]);
    let home = tempfile::tempdir().expect("a directory");
    let words = crate::daemon::up(&home.path().join("d"), "n2", &address());
    let wrong = crate::daemon::refused(&words, &["--api-group", "no-such-group-here"]);
    wrong.expect(1, &["no group 'no-such-group-here'"]);
    let taken = TcpListener::bind("127.0.0.1:0").expect("a port");
    let place = taken.local_addr().expect("an address").to_string();
    let wrong = crate::daemon::refused(&words, &["--api-listen", &place]);
    wrong.expect(1, &[&place, "choose another --api-listen"]);
}
