//! Input past the limits, sent to a daemon that may use 512 MB.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use dunlin_api::client::Client;
use http_body_util::BodyExt as _;
use rustix::process::{Resource, Rlimit, prlimit};

use super::remote::served;
use super::rights::person;
use crate::daemon::{Daemon, address, program, said, until};

const PLAN: &str = "/v1/projects?dry_run=true&project_name=blog";
const TAR: &str = "application/x-tar";
const JSON: &str = "application/json";

/// Processor time for a refusal, in hundredths of a second. Unoptimised code takes about ten times as long.
const QUICK: u64 = if cfg!(debug_assertions) { 500 } else { 100 };

fn cap(node: &Daemon) {
    let (current, maximum) = (Some(512_000_000), Some(512_000_000));
    prlimit(
        Some(node.process()),
        Resource::Data,
        Rlimit { current, maximum },
    )
    .expect("a limit");
}

fn about(node: &Daemon, file: &str) -> String {
    fs::read_to_string(format!("/proc/{}/{file}", node.process())).expect("the daemon runs")
}

/// The processor time of the daemon and its ended children. Unlike the clock, it does not depend on other tests.
fn ticks(node: &Daemon) -> u64 {
    let stat = about(node, "stat");
    stat.split(' ')
        .skip(13)
        .take(4)
        .flat_map(str::parse::<u64>)
        .sum()
}

fn megabytes(node: &Daemon, field: &str) -> u64 {
    let status = about(node, "status");
    let mut words = status.split_whitespace().skip_while(|word| *word != field);
    words
        .nth(1)
        .and_then(|kb| kb.parse::<u64>().ok())
        .expect("a size")
        / 1_000
}

fn children(node: &Daemon) -> usize {
    let all = fs::read_dir("/proc").expect("a directory").flatten();
    let stats = all.flat_map(|entry| fs::read_to_string(entry.path().join("stat")));
    let parent = node.process().to_string();
    stats
        .filter(|stat| stat.contains("(exe)") && stat.split(' ').nth(3) == Some(&parent))
        .count()
}

/// The status and the body of an answer, or why there is none.
pub(super) async fn request(
    client: &Client,
    (method, path, kind): (&str, &str, &str),
    body: Vec<u8>,
) -> String {
    let request = hyper::Request::builder()
        .method(method)
        .uri(path)
        .header("host", "dunlin")
        .header("content-type", kind)
        .header("cookie", format!("dunlin-panel={}", "a".repeat(32)))
        .body(body.into());
    let passage = client.passage();
    match passage.pass(request.expect("a request")).await {
        Ok(response) => {
            let status = response.status().as_u16();
            let body = response.collect().await.expect("a body").to_bytes();
            format!("{status} {}", String::from_utf8_lossy(&body))
        }
        Err(error) => error.to_string(),
    }
}

fn project(compose: &str, env: &str) -> Vec<u8> {
    let mut archive = tar::Builder::new(Vec::new());
    for (name, text) in [("compose.yaml", compose), (".env", env)] {
        let mut header = tar::Header::new_gnu();
        header.set_mode(0o644);
        header.set_size(text.len() as u64);
        archive
            .append_data(&mut header, name, text.as_bytes())
            .expect("an entry");
    }
    archive.into_inner().expect("an archive")
}

/// Repeats a text, with a number in place of `%`.
fn many(count: usize, text: &str) -> String {
    (0..count)
        .map(|n| text.replace('%', &n.to_string()))
        .collect()
}

/// Projects, each with the words that name its limit.
fn oversized() -> Vec<(&'static str, Vec<u8>)> {
    let long = "x".repeat(30_000);
    let (web, variable) = (
        "services: {web: {image: localhost/a}}\n",
        format!("A={long}\n"),
    );
    let services =
        |count, body: &str| format!("services:\n{}", many(count, &format!("  s%: {body}\n")));
    let extending = services(900, "{extends: base}") + &format!("  base: {{image: {long}}}");
    let reading = services(
        1,
        &format!("{{image: a, env_file: [{}]}}", ".env,".repeat(2_000)),
    );
    let configs = |count| format!("{web}configs:\n{}", many(count, "  c%: {environment: A}\n"));
    vec![
        ("archive has more than 8 MiB", vec![b'x'; (8 << 20) + 1]),
        (
            "more than 1024 KiB",
            project(&"#".repeat((1 << 20) + 1), ""),
        ),
        ("nested more than 64", project(&"- ".repeat(100), "")),
        (
            "more than 200000 values",
            project(
                &format!("a: &a [{}]\nb: [{}]", "x,".repeat(500), "*a,".repeat(500)),
                "",
            ),
        ),
        (
            "expanded the file has more than 8 MiB",
            project(&format!("a: &a {long}\nb: [{}]", "*a,".repeat(15_000)), ""),
        ),
        ("'extends' resolved", project(&extending, "")),
        (
            "at most 1000 services",
            project(&services(1_001, "{image: a}"), ""),
        ),
        ("grows beyond 128 KiB", project("a: $A$A$A$A$A", &variable)),
        (
            "grow beyond 8 MiB",
            project(&many(300, "a%: $A\n"), &variable),
        ),
        (
            "grow beyond 2 MiB",
            project(web, &(variable.clone() + &many(20_000, "V%=$A\n"))),
        ),
        (
            "take more than 16 MiB",
            project(&services(900, "{image: a, environment: [A]}"), &variable),
        ),
        (
            "reads more than 32 MiB",
            project(&reading, &format!("#{long}")),
        ),
        (
            "share of 20000 replicas",
            project(
                &services(100, "{image: localhost/a, deploy: {replicas: 10000}}"),
                "",
            ),
        ),
        // The parser has no limit of its own for these two.
        ("128 MiB of memory", project(&configs(10_000), &variable)),
        ("16 MiB for its services", project(&configs(200), &variable)),
    ]
}

// docs/operate/security.md: small input, much work
// docs/operate/security.md: Nothing grows without end
#[tokio::test]
async fn input_past_each_limit_is_refused_quickly_in_512_mb() {
    let (node, host) = served("n1");
    cap(&node);
    let blog = person(&node, &host, "operator:blog").await;
    let stranger = person(&node, &host, "nobody").await;
    let tiny = many(90_000, r#"{"service":"blog/s%","spec":{}},"#);
    let bodies = [
        (
            &blog,
            "/v1/deploy",
            "more than 4096 KiB",
            vec![b' '; (4 << 20) + 1],
        ),
        (
            &blog,
            "/v1/deploy",
            "60000 objects",
            format!(r#"{{"services":[{tiny}"#).into(),
        ),
        (
            &blog,
            "/v1/deploy",
            "500000 strings",
            r#""","#.repeat(500_001).into(),
        ),
        (
            &stranger,
            "/v1/redeem",
            "more than 64 KiB",
            vec![b' '; (64 << 10) + 1],
        ),
    ];
    let projects = oversized()
        .into_iter()
        .map(|(limit, body)| (&blog, PLAN, limit, body));
    for (client, path, limit, body) in projects.chain(bodies) {
        let (before, kind) = (ticks(&node), if path == PLAN { TAR } else { JSON });
        let answer = request(client, ("POST", path, kind), body).await;
        assert!(
            answer.starts_with('4') && answer.contains(limit),
            "{limit}: {answer:.600}"
        );
        until("the planner's end", || children(&node) == 0);
        let spent = ticks(&node) - before;
        println!("{spent:4}0 ms: {limit}");
        assert!(spent < QUICK, "{limit}");
    }
    let largest = format!(
        "services:\n{}",
        many(500, "  s%: {image: localhost/a, deploy: {replicas: 0}}\n")
    );
    let answer = request(
        &blog,
        ("POST", PLAN, TAR),
        project(&largest, &many(20_000, "V%=$A\n")),
    )
    .await;
    assert!(answer.starts_with("200"), "{answer:.600}");
    println!("{} MB at most", megabytes(&node, "VmHWM:"));
}

// docs/operate/security.md: small input, much work
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn reading_a_project_ends_when_its_caller_leaves() {
    let (node, host) = served("n1");
    let blog = person(&node, &host, "operator:blog").await;
    let shop = person(&node, &host, "operator:shop").await;
    // Each document is merged into all keys before it.
    let slow = project(&many(60_000, "x-%: a\n---\n"), "");
    let before = ticks(&node);
    let callers = [(); 4].map(|()| {
        let (blog, slow) = (blog.clone(), slow.clone());
        tokio::spawn(async move { request(&blog, ("POST", PLAN, TAR), slow).await })
    });
    until("a planner", || children(&node) == 1);
    let other = ("POST", &*PLAN.replace("blog", "shop"), TAR);
    let answer = request(
        &shop,
        other,
        project("services: {web: {image: localhost/a}}", ""),
    )
    .await;
    assert!(answer.starts_with("200"), "{answer}");
    for caller in callers {
        assert!(!caller.is_finished());
        caller.abort();
    }
    until("the planner's end", || children(&node) == 0);
    assert!(ticks(&node) - before < 900, "it ran to its limit");
}

// docs/operate/security.md: strangers hold memory or places
#[test]
fn strangers_hold_neither_memory_nor_the_port_for_metrics() {
    let ip = address();
    let (https, metrics) = (format!("{ip}:11443"), format!("{ip}:11100"));
    let node = Daemon::start(
        "n1",
        &["--http", "off", "--https", &https, "--metrics", &metrics],
    );
    cap(&node);
    let connect = || TcpStream::connect(&metrics).expect("a connection");
    let _idle = [(); 100].map(|()| connect());
    let (start, mut scrape, mut answer) = (Instant::now(), connect(), String::new());
    scrape
        .write_all(b"GET /metrics HTTP/1.0\r\n\r\n")
        .expect("a request");
    scrape.read_to_string(&mut answer).expect("an answer");
    assert!(answer.contains("dunlin_") && start.elapsed() < Duration::from_secs(9));

    node.ask(&["panel", "publish", "panel.test"]).expect(0, &[]);
    let curl = || {
        let mut curl = program("curl");
        curl.args([
            "-sk",
            "--noproxy",
            "*",
            "--connect-to",
            &format!("::{https}"),
        ]);
        curl.args(["-X", "POST", "-T", "-", "-H", "x-gitea-signature: 00"]);
        curl.arg("https://panel.test/webhooks/no/such");
        curl
    };
    until("the panel", || {
        said(curl()).text.contains("no webhook matches")
    });
    let before = megabytes(&node, "RssAnon:");
    let unfinished = |bytes| {
        let mut call = curl()
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("curl");
        call.stdin
            .as_mut()
            .expect("a pipe")
            .write_all(&vec![b'x'; bytes])
            .expect("a body");
        call
    };
    let calls = [4_000_000; 15].map(unfinished);
    let grown = megabytes(&node, "RssAnon:").saturating_sub(before);
    let finish = |call: Child| call.wait_with_output().expect("an end").stdout;
    assert!(
        calls
            .map(finish)
            .iter()
            .all(|answer| answer.starts_with(b"no webhook"))
    );
    assert!(grown < 25, "60 MB of bodies took {grown} MB");
}
