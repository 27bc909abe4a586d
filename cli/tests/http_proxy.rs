//! The HTTP proxy of two daemons: each routes requests to a service by the requested host, and has that host's
//! certificate, whichever node created it.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use dunlin_api::{HttpProxyRoute, HttpProxyStatus, RouteList};
use tempfile::TempDir;

use crate::daemon::{Daemon, address, until};

const COMPOSE: &str = "
services:
  web:
    command: [PROGRAM, whoami]
    x-dunlin:
      runtime: process
      http: HOSTS
";

/// The HTTP proxy's first port: the same on each address, but different for each test process.
fn port() -> u16 {
    12_000 + u16::try_from(std::process::id() % 3_000).expect("small") * 2
}

/// The response as text, with the status line first.
fn ask(daemon: &Daemon, host: &str, path: &str) -> Option<String> {
    let mut stream = TcpStream::connect((daemon.address.as_str(), port())).ok()?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
    let mut answer = String::new();
    stream.write_all(request.as_bytes()).ok()?;
    stream.read_to_string(&mut answer).ok()?;
    Some(answer)
}

fn http_proxy(daemon: &Daemon) -> Option<HttpProxyStatus> {
    let said = daemon.ask(&["--json", "routes"]);
    serde_json::from_str::<RouteList>(&said.text)
        .ok()?
        .http_proxy
}

fn host(daemon: &Daemon, name: &str) -> Option<HttpProxyRoute> {
    let hosts = http_proxy(daemon)?.hosts.into_iter();
    hosts.into_iter().find(|route| route.host == name)
}

fn deploy(daemon: &Daemon, home: &Path, hosts: &str) {
    deploy_ends(daemon, home, hosts, 0, &[]);
}

fn deploy_ends(daemon: &Daemon, home: &Path, hosts: &str, code: i32, words: &[&str]) {
    let program = format!("'{}'", env!("CARGO_BIN_EXE_dunlin"));
    let text = COMPOSE.replace("PROGRAM", &program).replace("HOSTS", hosts);
    let file = home.join("compose.yaml");
    fs::write(&file, text).expect("it is written");
    let file = file.display().to_string();
    daemon.ask(&["deploy", "-f", &file]).expect(code, words);
}

fn start(name: &str, more: &[&str]) -> Daemon {
    let (http, https) = (port().to_string(), (port() + 1).to_string());
    let ports = ["--http", &http, "--https", &https];
    Daemon::start(name, &[&ports[..], more].concat())
}

#[test]
fn every_node_leads_requests_by_host() {
    let home = tempfile::tempdir().expect("a directory");
    let one = start("one", &[]);
    let ticket = one.ask(&["ticket"]).expect(0, &[]).text.trim().to_owned();
    let two = start("two", &["--join", &ticket]);
    assert!(
        ask(&one, "shop.lan", "/").is_none(),
        "no service has a host name yet"
    );
    deploy(&one, home.path(), "['shop.lan:80', 'shop.lan:80/api']");
    for daemon in [&one, &two] {
        until("an answer by host", || {
            ask(daemon, "shop.lan", "/").is_some_and(|answer| answer.contains(" 200 OK"))
        });
        let unknown = ask(daemon, "other.lan", "/").expect("an answer");
        assert!(unknown.contains(" 404 Not Found"), "{unknown}");
        // The certificate comes from the cluster's own authority, which both daemons have.
        until("a certificate", || {
            host(daemon, "shop.lan").is_some_and(|route| route.certificate.is_some())
        });
    }
    one.ask(&["routes"])
        .expect(0, &["shop.lan/api", "internal, until "]);
    // Another namespace does not get the name.
    let words = ["-n", "evil", "run", "--http", "shop.lan", "--", "true"];
    one.ask(&words).expect(6, &["belongs to"]);
    one.ask(&["rm", "web"]).expect(0, &[]);
    until("the HTTP port to close", || {
        ask(&two, "shop.lan", "/").is_none()
    });
}

/// Pebble, a test ACME authority without persistent state that imitates the faults of real ones.
struct Pebble {
    child: Child,
    home: TempDir,
    directory: String,
}

impl Drop for Pebble {
    fn drop(&mut self) {
        let _gone = self.child.kill();
        let _gone = self.child.wait();
    }
}

/// The MAC key for external account binding.
const MAC_KEY: &str = "zWNDZM6eQGHWpSRTPal5eIUYFTu7EajVIoguysqZ9wG44nMEtx3MUAsUDkMTQ12W";

impl Pebble {
    /// Starts an authority on loopback that resolves every name to this address. `None` if Pebble is not installed.
    fn start(of_all_names: &str) -> Option<(Self, Self)> {
        let home = tempfile::tempdir().expect("a directory");
        let at = address();
        let path = |name: &str| home.path().join(name).display().to_string();
        let (key, certificate) = (path("key.pem"), path("cert.pem"));
        let subject = format!("subjectAltName=IP:{at}");
        let made = Command::new("openssl")
            .args([
                "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2",
            ])
            .args(["-subj", "/CN=pebble", "-addext", &subject])
            .args(["-addext", "basicConstraints=critical,CA:FALSE"])
            .args(["-keyout", &key, "-out", &certificate])
            .stderr(Stdio::null())
            .status();
        assert!(made.ok()?.success(), "openssl makes a certificate");
        let config = serde_json::json!({ "pebble": {
            "listenAddress": format!("{at}:14000"),
            "managementListenAddress": format!("{at}:15000"),
            "certificate": certificate,
            "privateKey": key,
            "httpPort": port(),
            "tlsPort": port() + 1,
            "externalAccountBindingRequired": true,
            "externalAccountMACKeys": { "kid-1": MAC_KEY },
        }});
        fs::write(path("binding"), format!("kid-1 {MAC_KEY}")).expect("it is written");
        fs::write(path("config.json"), config.to_string()).expect("it is written");
        let names = Command::new("pebble-challtestsrv")
            .args(["-defaultIPv4", of_all_names, "-defaultIPv6", ""])
            .args([
                "-dns01",
                &format!("{at}:8053"),
                "-management",
                &format!("{at}:8055"),
            ])
            .args(["-http01", "", "-https01", "", "-tlsalpn01", ""])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .ok()?;
        let names = Self {
            child: names,
            home: tempfile::tempdir().expect("a directory"),
            directory: String::new(),
        };
        let child = Command::new("pebble")
            .args([
                "-config",
                &path("config.json"),
                "-dnsserver",
                &format!("{at}:8053"),
            ])
            .env("PEBBLE_VA_NOSLEEP", "1")
            // Makes the authority reject a share of all nonces.
            .env("PEBBLE_WFE_NONCEREJECT", "20")
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .ok()?;
        until("the authority answers", || {
            TcpStream::connect((at.as_str(), 14_000)).is_ok()
        });
        let directory = format!("https://{at}:14000/dir");
        Some((
            Self {
                child,
                home,
                directory,
            },
            names,
        ))
    }
}

#[test]
fn one_node_orders_a_certificate_and_all_have_it() {
    let at = address();
    let Some((pebble, _names)) = Pebble::start(&at) else {
        eprintln!("skipped: needs pebble");
        return;
    };
    let root = pebble.home.path().join("cert.pem").display().to_string();
    let binding = pebble.home.path().join("binding").display().to_string();
    let acme = [
        &["--acme-directory", &pebble.directory, "--acme-root", &root][..],
        &["--acme-binding", &binding],
    ]
    .concat();
    let home = tempfile::tempdir().expect("a directory");
    let (http, https) = (port().to_string(), (port() + 1).to_string());
    let ports = ["--http", &http, "--https", &https];
    let directory = home.path().join("one");
    let one = Daemon::start_in(
        directory,
        None,
        "one",
        &at,
        &[&ports[..], &acme[..]].concat(),
    );
    let ticket = one.ask(&["ticket"]).expect(0, &[]).text.trim().to_owned();
    let two = start("two", &[&["--join", &ticket][..], &acme[..]].concat());
    deploy(&one, home.path(), "shop.example.org:80");
    for daemon in [&one, &two] {
        until("a public certificate", || {
            let route = host(daemon, "shop.example.org");
            route.is_some_and(|r| r.certificate.is_some_and(|c| c.by == "acme"))
        });
        let host = format!("shop.example.org:{http}");
        let answer = ask(daemon, &host, "/x").expect("an answer");
        let elsewhere = format!("https://shop.example.org:{https}/x");
        assert!(
            answer.contains("307") && answer.contains(&elsewhere),
            "{answer}"
        );
    }
}

/// Without an HTTP listener, the authority validates a name by TLS (`tls-alpn-01`).
#[test]
fn a_name_is_checked_by_tls_where_only_that_is_served() {
    let at = address();
    let Some((pebble, _names)) = Pebble::start(&at) else {
        eprintln!("skipped: needs pebble");
        return;
    };
    let root = pebble.home.path().join("cert.pem").display().to_string();
    let binding = pebble.home.path().join("binding").display().to_string();
    let https = (port() + 1).to_string();
    let home = tempfile::tempdir().expect("a directory");
    let words = [
        &["--http", "off", "--https", &https][..],
        &["--acme-directory", &pebble.directory, "--acme-root", &root],
        &["--acme-binding", &binding],
    ];
    let directory = home.path().join("one");
    let one = Daemon::start_in(directory, None, "one", &at, &words.concat());
    deploy(&one, home.path(), "tls.example.org:80");
    until("a certificate that was checked by TLS", || {
        let route = host(&one, "tls.example.org");
        route.is_some_and(|r| r.certificate.is_some_and(|c| c.by == "acme"))
    });
}

/// Another service authorises requests, and is addressed by its name as in any Compose file.
#[test]
fn a_service_guards_others() {
    let home = tempfile::tempdir().expect("a directory");
    let one = start("one", &[]);
    let program = env!("CARGO_BIN_EXE_dunlin");
    let text = format!(
        "services:
  web:
    command: ['{program}', whoami]
    x-dunlin:
      runtime: process
      http: {{host: shop.lan, port: 80, auth: 'http://guard:80/verify', plain: true}}
  guard:
    command: ['{program}', whoami]
    ports: [80]
    x-dunlin: {{runtime: process}}
"
    );
    let file = home.path().join("compose.yaml");
    fs::write(&file, text).expect("it is written");
    one.ask(&["deploy", "-f", &file.display().to_string()])
        .expect(0, &[]);
    until("an answer that the guard allows", || {
        ask(&one, "shop.lan", "/").is_some_and(|answer| answer.contains(" 200 OK"))
    });
    one.ask(&["rm", "guard"]).expect(0, &[]);
    until("a refusal without the guard", || {
        ask(&one, "shop.lan", "/").is_some_and(|answer| answer.contains(" 502 "))
    });
}

/// Names are validated by a DNS record that the owner's own program creates.
#[test]
fn all_names_below_one_are_checked_in_dns() {
    let at = address();
    let Some((pebble, _names)) = Pebble::start(&at) else {
        eprintln!("skipped: needs pebble");
        return;
    };
    let root = pebble.home.path().join("cert.pem").display().to_string();
    let binding = pebble.home.path().join("binding").display().to_string();
    let home = tempfile::tempdir().expect("a directory");
    let program = home.path().join("records");
    let server = pebble.directory.trim_start_matches("https://");
    let (server, _) = server.split_once(':').expect("a port");
    // The script sets the record in the authority's own DNS server.
    let text = format!(
        r#"#!/bin/bash
[ "$1" = set ] && path=set-txt || path=clear-txt
body="{{\"host\": \"$2.\", \"value\": \"$3\"}}"
exec 3<>/dev/tcp/{server}/8055
printf 'POST /%s HTTP/1.0\r\nContent-Length: %s\r\n\r\n%s' "$path" "${{#body}}" "$body" >&3
read -r _ status _ <&3
[ "$status" = 200 ]
"#
    );
    fs::write(&program, text).expect("it is written");
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o755);
    fs::set_permissions(&program, mode).expect("it is a program");
    let words = [
        "--acme-directory",
        &pebble.directory,
        "--acme-root",
        &root,
        "--acme-binding",
        &binding,
        "--acme-dns",
        &program.display().to_string(),
    ];
    let one = start("one", &words);
    deploy(&one, home.path(), "'*.example.org:80'");
    until("a certificate for all names below one", || {
        let route = host(&one, "*.example.org");
        route.is_some_and(|r| r.certificate.is_some_and(|c| c.by == "acme"))
    });
}

/// The authority requires an account binding, so the second node needs the setting's secret too.
#[test]
fn public_https_is_a_setting_that_outlasts_the_node_that_made_it() {
    let mut one = start("one", &[]);
    let two = start("two", &["--join", &one.ticket_for("admin")]);
    let Some((pebble, _names)) = Pebble::start(&two.address) else {
        eprintln!("skipped: needs pebble");
        return;
    };
    let home = pebble.home.path();
    let [root, binding, key] =
        ["cert.pem", "binding", "key.pem"].map(|name| home.join(name).display().to_string());
    let enable = [
        "https",
        "enable",
        "ops@example.org",
        "--directory",
        &pebble.directory,
    ];
    one.ask(&["https", "retry"]).expect(6, &["not enabled"]);
    one.ask(&[&enable[..], &["--root", &key]].concat())
        .expect(2, &["private key"]);
    one.ask(&[&enable[..], &["--root", &root, "--binding", &binding]].concat())
        .expect(0, &["is on"]);
    until("the other node has the setting", || {
        let secret = two.ask(&["--json", "-n", "dunlin-https", "secret", "inspect", "acme"]);
        secret.text.contains("\"opens_here\": true") && two.ask(&["https"]).text.contains("is on")
    });
    one.end();
    deploy(&two, home, "shop.example.org:80");
    until("a public certificate", || {
        host(&two, "shop.example.org")
            .is_some_and(|route| route.certificate.is_some_and(|c| c.by == "acme"))
    });
}

#[test]
fn a_site_for_https_only_is_down_without_a_certificate_and_serves_no_plain_http() {
    let (home, one) = (tempfile::tempdir().expect("a directory"), start("one", &[]));
    let hosts = "[{host: shop.example.org, port: 80, plain: false}, 'www.example.org:80']";
    deploy(&one, home.path(), hosts);
    let answer = ask(&one, "shop.example.org", "/").expect("an answer");
    assert!(answer.contains(" 307 "), "{answer}");
    until("the verdict", || {
        one.ask(&["status"]).text.contains("1 down")
    });
    for (words, code) in [
        (&["status"][..], 1),
        (&["doctor"], 1),
        (&["explain", "web"], 0),
    ] {
        one.ask(words)
            .expect(code, &["not trusted by browsers", "dunlin https enable"]);
    }
    one.ask(&["status"])
        .expect(1, &["1 incident.", "public HTTPS is off"]);
    deploy_ends(
        &one,
        home.path(),
        hosts,
        0,
        &[
            "runs, but browsers refuse its certificate at https://shop",
            "warning: the certificate",
        ],
    );
}

mod long {
    use super::*;

    #[test]
    fn a_deploy_fails_until_the_certificate_in_its_secret_fits() {
        let (home, one) = (tempfile::tempdir().expect("a directory"), start("one", &[]));
        let file = home.path().join("tls.pem").display().to_string();
        for (verb, name, code, words) in [
            (
                "create",
                "other.lan",
                1,
                "error: the certificate of shop.lan is for another name",
            ),
            ("update", "shop.lan", 0, "answers at https://"),
        ] {
            let request = "req -x509 -newkey rsa:2048 -nodes -subj /CN=site -keyout - -addext";
            let made = Command::new("openssl")
                .args(request.split(' '))
                .arg(format!("subjectAltName=DNS:{name}"))
                .output();
            fs::write(&file, made.expect("openssl runs").stdout).expect("it is written");
            one.ask(&["-n", "shop", "secret", verb, "tls", &file])
                .expect(0, &[]);
            let hosts = "{host: shop.lan, port: 80, certificate: tls}\nname: shop";
            deploy_ends(&one, home.path(), hosts, code, &[words]);
        }
    }

    #[test]
    fn a_new_authority_replaces_the_certificates_on_all_nodes() {
        let one = start("one", &[]);
        let two = start("two", &["--join", &one.ticket_for("admin")]);
        let home = tempfile::tempdir().expect("a directory");
        deploy(&one, home.path(), "shop.example.org:80");
        let end = |daemon| {
            let route = host(daemon, "shop.example.org").filter(|route| route.warning.is_none())?;
            route
                .certificate
                .filter(|c| c.by == "acme")
                .map(|c| c.until)
        };
        let enable = ["https", "enable", "ops@example.org", "--directory"];
        let mut before = None;
        for _authority in 0..2 {
            let Some((pebble, _names)) = Pebble::start(&one.address) else {
                eprintln!("skipped: needs pebble");
                return;
            };
            let [root, binding] = ["cert.pem", "binding"]
                .map(|name| pebble.home.path().join(name).display().to_string());
            one.ask(
                &[
                    &enable[..],
                    &[&pebble.directory, "--root", &root, "--binding", &binding],
                ]
                .concat(),
            )
            .expect(0, &[]);
            until("both have its certificate", || {
                end(&one) > before && end(&one) == end(&two)
            });
            before = end(&one);
        }
        let closed = format!("https://{}:14000/dir", one.address);
        one.ask(&[&enable[..], &[&closed]].concat()).expect(0, &[]);
        until("a warning", || {
            one.ask(&["status"]).text.contains("previous authority")
        });
        one.ask(&["status"])
            .expect(1, &["cannot be reached", "can connect"]);
    }
}
