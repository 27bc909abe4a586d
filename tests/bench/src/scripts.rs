//! Comparisons that other programs of the project implement. This module runs them repeatedly and parses their output.

use std::path::PathBuf;
use std::process::Command;

use super::results::{Comparison, OWN};
use super::{Bench, machine};
use dunlin_tests::lab::LabError;

const MEMBERS: [usize; 4] = [10, 100, 1_000, 5_000];

/// Bytes of memory per pair of simulated members. Cluster sizes that do not fit in memory are skipped.
const MEMORY_OF_A_PAIR: u64 = 520;

/// Cluster sizes for the placement benchmark, with one service per node and ten replicas per service.
const PLACING: [usize; 3] = [10, 100, 1_000];

/// Loads, in percent, at which a quick run measures latency. The scripts define those of a full run.
const FEW_SHARES: (&str, &str) = ("SHARES", "50 90");

/// Compares DNS servers with `tests/bench/scripts/dns`.
pub(super) fn names(bench: &Bench, taken: &mut Comparison) -> Result<(), LabError> {
    if let Some(reason) = lacks(&["dnsperf", "unbound"]) {
        taken.skipped.push(reason);
        return Ok(());
    }
    for (name, program, word) in [
        ("unbound", "unbound", "-V"),
        ("knot", "knotd", "--version"),
        ("dnsmasq", "dnsmasq", "--version"),
    ] {
        match lacks(&[program]) {
            None => {
                let version = machine::version(&found(program), &[word]);
                taken.versions.insert(name.to_owned(), version);
            }
            Some(reason) => taken.skipped.push(format!("{name}: {reason}")),
        }
    }
    let (rounds, seconds) = if bench.quick { ("1", "1") } else { ("5", "2") };
    let server = bench.built.join("examples/serve_crowd");
    let server = server.display().to_string();
    let bursts = Vec::from_iter(bench.quick.then_some(FEW_SHARES));
    let single = vec![("CLIENTS", "100"), ("OUTSTANDING", "100"), ("SHARES", "")];
    for (load, mut environment) in [("4 sockets", bursts), ("100 sockets", single)] {
        environment.push(("DUNLIN_DNS_SERVER", &server));
        let said = script(
            bench,
            "tests/bench/scripts/dns",
            &[rounds, seconds],
            &environment,
        )?;
        said.lines().for_each(|line| read_names(line, load, taken));
        expect_some(taken, &said)?;
    }
    Ok(())
}

/// Parses one output line of `tests/bench/scripts/dns`.
fn read_names(line: &str, load: &str, taken: &mut Comparison) {
    if line.starts_with("round ") {
        for (who, rate, cost) in round_of_names(line) {
            taken.add("answers a second", "1/s", who, load, rate);
            taken.add("processor time of an answer", "us", who, load, cost);
        }
    } else if let Some((share, rest)) = line
        .strip_prefix("latency at ")
        .and_then(|line| line.split_once(" % of what the slowest answers, "))
    {
        let each = rest.split_once(": ").map_or("", |(_, each)| each);
        for one in each.split(", ") {
            if let Some((who, micros)) = one.trim_end_matches(" us").split_once(' ')
                && let Ok(micros) = micros.parse()
            {
                let what = "latency, at % of what the slowest answers";
                taken.add(what, "us", who, share, micros);
            }
        }
    }
}

/// `round 1: dunlin 81038/s (3.6 us each) unbound 44794/s (6.3 us each)`
fn round_of_names(line: &str) -> Vec<(&str, f64, f64)> {
    let words: Vec<&str> = line.split_whitespace().skip(2).collect();
    let rounds = words
        .as_chunks()
        .0
        .iter()
        .filter_map(|[who, rate, cost, _us, _each]| {
            let rate = rate.trim_end_matches("/s").parse().ok()?;
            Some((*who, rate, cost.trim_start_matches('(').parse().ok()?))
        });
    rounds.collect()
}

/// Limits a quick run of `tests/bench/scripts/proxy` to one other proxy.
const QUICK_PEER: (&str, &str) = ("PEERS", "haproxy");

/// Compares proxies with `tests/bench/scripts/proxy`.
pub(super) fn proxy(bench: &Bench, taken: &mut Comparison) -> Result<(), LabError> {
    if let Some(reason) = lacks(&["openssl"]) {
        taken.skipped.push(reason);
        return Ok(());
    }
    for (program, word) in [
        ("haproxy", "-v"),
        ("nginx", "-v"),
        ("traefik", "version"),
        ("caddy", "version"),
    ] {
        match lacks(&[program]) {
            _ if bench.quick && program != QUICK_PEER.1 => {
                let left_out = format!("{program}: a quick run has no time for it");
                taken.skipped.push(left_out);
            }
            None => {
                let version = machine::version(&found(program), &[word]);
                taken.versions.insert(program.to_owned(), version);
            }
            Some(reason) => taken.skipped.push(reason),
        }
    }
    let seconds = if bench.quick { "1" } else { "2" };
    let built = bench.built.join("examples").display().to_string();
    for _ in 0..bench.times(5, 1) {
        // One round at a time: the script prints medians of its rounds.
        let mut environment = vec![
            ("DUNLIN_LB_EXAMPLES", built.as_str()),
            ("ONLY", "local hop bulk idle"),
            ("MTU", "1500"),
        ];
        if bench.quick {
            environment.extend([FEW_SHARES, QUICK_PEER]);
        }
        let said = script(
            bench,
            "tests/bench/scripts/proxy",
            &["1", seconds],
            &environment,
        )?;
        let mut place = String::new();
        said.lines()
            .for_each(|line| read_proxy(line, &mut place, taken));
        expect_some(taken, &said)?;
    }
    Ok(())
}

/// Names in the output of `tests/bench/scripts/proxy`, and names in the results.
const PROXIES: [(&str, &str); 7] = [
    ("dunlin", OWN),
    ("haproxy", "haproxy"),
    ("nginx", "nginx"),
    ("traefik", "traefik"),
    ("caddy", "caddy (HTTP)"),
    ("direct", "no proxy"),
    ("quinn alone", "quinn, no proxy"),
];

/// Parses one output line of `tests/bench/scripts/proxy`. `place` remembers the current heading for the lines below it.
fn read_proxy(line: &str, place: &mut String, taken: &mut Comparison) {
    let (head, rest) = line.split_once(": ").unwrap_or((line, ""));
    let mut add = |what: &str, unit, at: &str| {
        for (word, who) in PROXIES {
            if let Some(sample) = after(rest, &format!("{word} ")) {
                taken.add(what, unit, who, at, sample);
            }
        }
    };
    if head.starts_with("bulk") {
        add("one stream between two nodes", "MiB/s", "MTU 1,500");
    } else if head.contains("requests on 50") || head.contains("connections of one request") {
        let load = if head.contains("50") {
            "requests"
        } else {
            "connections"
        };
        *place = format!("{load}, {}", head.split(',').next().unwrap_or_default());
        add("a second", "1/s", place);
    } else if head.trim() == "processor time of each" {
        add("processor time of each", "us", place);
    } else if let Some((there, load)) = head.split_once(" at ")
        && let Some((share, part)) = load.split_once(" % of what the slowest carries, ")
        && let Some((_, part)) = part.split_once(", ")
    {
        let what = format!("{part} {there}, at % of what the slowest carries");
        add(&what, "us", share);
    } else if let Some((_, who)) = PROXIES
        .into_iter()
        .find(|(word, _)| head.ends_with(&format!("through {word}")))
    {
        let then = rest.split(", ").nth(1);
        if let Some(then) = then.and_then(|text| text.split(' ').next()?.parse().ok()) {
            let what = "memory with idle connections";
            taken.add(what, "MB", who, after_open(head), then);
        }
    }
}

/// The number that follows a word.
fn after(text: &str, word: &str) -> Option<f64> {
    let rest = text.split(word).nth(1)?;
    let end = rest.find(|c: char| !c.is_ascii_digit() && c != '.');
    rest[..end.unwrap_or(rest.len())]
        .trim_end_matches('.')
        .parse()
        .ok()
}

/// The part of the line that says how many connections are open.
fn after_open(head: &str) -> String {
    head.split(" and idle")
        .next()
        .unwrap_or_default()
        .to_owned()
}

/// Compares HTTP proxies with `tests/bench/scripts/http`.
pub(super) fn http(bench: &Bench, taken: &mut Comparison) -> Result<(), LabError> {
    if let Some(reason) = lacks(&["nginx", "haproxy", "h2load", "openssl"]) {
        taken.skipped.push(reason);
        return Ok(());
    }
    for (program, word) in [("haproxy", "-v"), ("nginx", "-v"), ("caddy", "version")] {
        if lacks(&[program]).is_none() {
            let version = machine::version(&found(program), &[word]);
            taken.versions.insert(program.to_owned(), version);
        }
    }
    let built = bench.built.join("examples").display().to_string();
    let environment = [("DUNLIN_LB_EXAMPLES", built.as_str())];
    let seconds = if bench.quick { "1" } else { "3" };
    // The proxies differ by a few percent, and single rounds by more.
    for _ in 0..bench.times(12, 1) {
        let said = script(
            bench,
            "tests/bench/scripts/http",
            &["1", seconds],
            &environment,
        )?;
        said.lines().for_each(|line| read_http(line, taken));
        expect_some(taken, &said)?;
    }
    Ok(())
}

/// `requests by HTTP/2, 10 connections…: dunlin 41000/s, 21.5 us each (ratio 1.00); haproxy 45000/s, …`
fn read_http(line: &str, taken: &mut Comparison) {
    let (head, all) = line.split_once(": ").unwrap_or_default();
    let loads = ["HTTP/1.1", "HTTP/2", "TLS 1.3 handshakes"];
    let Some(load) = loads.into_iter().find(|load| head.contains(load)) else {
        return;
    };
    for (who, rest) in all.split("; ").filter_map(|one| one.split_once(' ')) {
        let rate = rest.split('/').next().and_then(|rate| rate.parse().ok());
        if let Some((rate, cost)) = rate.zip(after(rest, ", ")) {
            taken.add("a second", "1/s", who, load, rate);
            taken.add("processor time of each", "us", who, load, cost);
        }
    }
}

/// Compares short jobs with `tests/bench/scripts/jobs`.
pub(super) fn jobs(bench: &Bench, taken: &mut Comparison) -> Result<(), LabError> {
    if let Some(reason) = lacks(&["nomad", "curl", "python3"]) {
        taken.skipped.push(reason);
        return Ok(());
    }
    let version = machine::version(&found("nomad"), &["version"]);
    taken.versions.insert("nomad".to_owned(), version);
    let binary = bench.binary.display().to_string();
    for _ in 0..bench.times(3, 1) {
        let said = script(bench, "tests/bench/scripts/jobs", &[&binary, "100"], &[])?;
        for line in said.lines() {
            if let [who, workload, rate] = line.split('\t').collect::<Vec<_>>()[..]
                && let Ok(rate) = rate.parse()
            {
                taken.add("tasks", "1/s", who, workload, rate);
            }
        }
        expect_some(taken, &said)?;
    }
    Ok(())
}

/// Compares the time from an edit until it serves with `tests/bench/scripts/edit`.
pub(super) fn edit(bench: &Bench, taken: &mut Comparison) -> Result<(), LabError> {
    let binary = bench.binary.display().to_string();
    let rounds = format!("--rounds={}", bench.times(10, 2));
    let said = script(bench, "tests/bench/scripts/edit", &[&binary, &rounds], &[])?;
    for line in said.lines() {
        match line.split('\t').collect::<Vec<_>>()[..] {
            ["version", name, version] => {
                taken.versions.insert(name.to_owned(), version.to_owned());
            }
            [who, end, seconds] if let Ok(seconds) = seconds.parse() => {
                let until = if end == "serves" {
                    "all four serve"
                } else {
                    "the command ends"
                };
                taken.add("one line is edited", "s", who, until, seconds);
            }
            _ => {}
        }
    }
    expect_some(taken, &said)
}

/// Compares backups with `tests/bench/scripts/data`.
pub(super) fn backup(bench: &Bench, taken: &mut Comparison) -> Result<(), LabError> {
    if let Some(reason) = lacks(&["restic", "python3"]) {
        taken.skipped.push(reason);
        return Ok(());
    }
    let version = machine::version(&found("restic"), &["version"]);
    taken.versions.insert("restic".to_owned(), version);
    let binary = bench.binary.display().to_string();
    let environment = [("DUNLIN", binary.as_str()), ("GIGABYTES", "1")];
    for _ in 0..bench.times(3, 1) {
        let said = script(bench, "tests/bench/scripts/data", &["backup"], &environment)?;
        said.lines().for_each(|line| read_backup(line, taken));
        expect_some(taken, &said)?;
    }
    Ok(())
}

/// `first backup, 1946 MB: 24.50 s (restic 10.70 s; an application answers within 3.4 ms, beside restic 4.7 ms)`
fn read_backup(line: &str, taken: &mut Comparison) {
    let (round, times) = line.split_once(", ").unwrap_or_default();
    if let Some((own, restic)) = after(times, ": ").zip(after(times, "restic ")) {
        taken.add("backup", "s", OWN, round, own);
        taken.add("backup", "s", "restic", round, restic);
    }
    if let Some((own, restic)) = after(times, "within ").zip(after(times, "beside restic ")) {
        taken.add("answers meanwhile", "ms", OWN, round, own);
        taken.add("answers meanwhile", "ms", "restic", round, restic);
    }
}

/// Compares standby copies with `tests/bench/scripts/standby`.
pub(super) fn standby(bench: &Bench, taken: &mut Comparison) -> Result<(), LabError> {
    if let Some(reason) = lacks(&["pgbench", "dockerd", "busybox", "python3"]) {
        taken.skipped.push(reason);
        return Ok(());
    }
    let version = machine::version(&found("pgbench"), &["--version"]);
    taken.versions.insert("postgresql".to_owned(), version);
    let binary = bench.binary.display().to_string();
    let mut arguments = vec![binary.as_str(), "postgres"];
    if bench.quick {
        arguments.extend(["--sizes", "2", "--seconds", "15"]);
    }
    for _ in 0..bench.times(3, 1) {
        let said = script(bench, "tests/bench/scripts/standby", &arguments, &[])?;
        said.lines().for_each(|line| read_standby(line, taken));
        expect_some(taken, &said)?;
    }
    Ok(())
}

/// Parses one output line of `tests/bench/scripts/standby`.
fn read_standby(line: &str, taken: &mut Comparison) {
    if let [who, size, what, sample, unit] = line.split('\t').collect::<Vec<_>>()[..]
        && let Ok(sample) = sample.parse()
    {
        taken.add(what, unit, who, size, sample);
    }
}

/// Measures the cost of membership and the speed of placement in simulated clusters.
pub(super) fn simulator(bench: &Bench, taken: &mut Comparison) -> Result<(), LabError> {
    let members = if bench.quick {
        &MEMBERS[..3]
    } else {
        &MEMBERS[..]
    };
    for nodes in members {
        let needs = (*nodes as u64).pow(2) * MEMORY_OF_A_PAIR;
        if needs > machine::free_memory() {
            let needs = needs >> 30;
            taken.skipped.push(format!(
                "{nodes} members: they take {needs} GB of memory, which was not free"
            ));
            continue;
        }
        let text = nodes.to_string();
        let said = simulated(bench, "examples/swim_figures", &["size", &text])?;
        let line = said.lines().find(|line| line.contains("at rest"));
        for (word, what, unit) in [
            (
                "processor ",
                "processor time of a member, each minute",
                "ms",
            ),
            (
                "cold caches ",
                "processor time of a member with cold caches, each minute",
                "ms",
            ),
            (
                "datagrams ",
                "datagrams of a member, each minute",
                "datagrams",
            ),
            ("bytes ", "bytes of a member, each minute", "bytes"),
        ] {
            let sample = line.and_then(|line| after(line, word));
            let sample = sample.ok_or_else(|| LabError::new("read what members cost", &said))?;
            taken.add(what, unit, OWN, nodes, sample);
        }
        let line = said.lines().find(|line| line.starts_with("down at each"));
        let known = line.and_then(|line| after(line, "max "));
        let known = known.ok_or_else(|| LabError::new("read when a crash was known", &said))?;
        taken.add("from a crash until all know", "ms", OWN, nodes, known);
    }
    let placing = if bench.quick {
        &PLACING[..2]
    } else {
        &PLACING[..]
    };
    for nodes in placing {
        for seed in 1..=bench.times(3, 1) {
            let (nodes, seed) = (nodes.to_string(), seed.to_string());
            let words = ["--scenario", "placement", "--threads", "1", "--seed", &seed];
            let size = ["--nodes", &nodes, "--services", &nodes];
            let said = simulated(bench, "sim", &[&words[..], &size].concat())?;
            let line = said.lines().find(|line| line.starts_with("placement"));
            let rate = line.and_then(|l| l.split_whitespace().last()?.parse().ok());
            let rate = rate.ok_or_else(|| LabError::new("read the simulator's figures", &said))?;
            taken.add(
                "slots awarded a second of wall time",
                "1/s",
                OWN,
                nodes,
                rate,
            );
        }
    }
    Ok(())
}

fn simulated(bench: &Bench, program: &str, arguments: &[&str]) -> Result<String, LabError> {
    let said = Command::new(bench.built.join(program))
        .args(arguments)
        .output()
        .map_err(|e| LabError::new("run a simulation", e))?;
    Ok(String::from_utf8_lossy(&said.stdout).into_owned())
}

fn script(
    bench: &Bench,
    name: &str,
    arguments: &[&str],
    environment: &[(&str, &str)],
) -> Result<String, LabError> {
    let mut command = Command::new(bench.root.join(name));
    stdout(command.args(arguments).envs(environment.iter().copied()))
}

/// Runs a command. If it fails, the error has its standard error.
pub(super) fn stdout(command: &mut Command) -> Result<String, LabError> {
    let what = format!("run {}", command.get_program().display());
    let output = command.output().map_err(|e| LabError::new(&what, e))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let complaint = String::from_utf8_lossy(&output.stderr).into_owned();
    Err(LabError::new(&what, complaint))
}

fn expect_some(taken: &Comparison, said: &str) -> Result<(), LabError> {
    match taken.series.is_empty() {
        true => Err(LabError::new("find figures in what was printed", said)),
        false => Ok(()),
    }
}

/// Why the comparison cannot run: the first program that is missing.
pub(super) fn lacks(programs: &[&str]) -> Option<String> {
    let missing = programs.iter().find(|name| !found(name).exists());
    missing.map(|name| format!("{name} is not installed, and could not be"))
}

pub(super) fn found(program: &str) -> PathBuf {
    let usual = ["/usr/local/sbin", "/usr/sbin", "/sbin"].map(PathBuf::from);
    // `scripts/bench` puts the programs that it downloads in a folder of their own.
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path)
        .chain(usual)
        .map(|folder| folder.join(program))
        .find(|path| path.exists())
        .unwrap_or_else(|| PathBuf::from(program))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_of_names_are_read() {
        let line = "round 1: dunlin 81038/s (3.60 us each) unbound 44794/s (6.30 us each)";
        assert_eq!(
            round_of_names(line),
            [("dunlin", 81_038.0, 3.6), ("unbound", 44_794.0, 6.3)]
        );
    }

    #[test]
    fn latencies_of_names_are_read() {
        let mut taken = Comparison::default();
        let line =
            "latency at 25 % of what the slowest answers, 9000/s: dunlin 53 us, unbound 71 us";
        read_names(line, "4 sockets", &mut taken);
        let read: Vec<(&str, &str, f64)> = taken
            .series
            .iter()
            .map(|s| (s.subject.as_str(), s.at.as_str(), s.samples[0]))
            .collect();
        assert_eq!(read, [("dunlin", "25", 53.0), ("unbound", "25", 71.0)]);
    }

    #[test]
    fn lines_of_the_http_proxy_are_read() {
        let mut taken = Comparison::default();
        let line = "full TLS 1.3 handshakes (P-256): dunlin 900/s, 210.5 us each (ratio 1.00); nginx 700/s, 421.0 us each (ratio 2.00)";
        read_http(line, &mut taken);
        let samples: Vec<f64> = taken.series.iter().map(|s| s.samples[0]).collect();
        assert_eq!(samples, [900.0, 210.5, 700.0, 421.0]);
    }

    #[test]
    fn lines_of_standby_copies_are_read() {
        let mut taken = Comparison::default();
        read_standby("==> installing postgresql", &mut taken);
        read_standby("no copy\t3 GB\tlongest transaction\t41.50\tms", &mut taken);
        let read: Vec<(&str, &str, f64)> = taken
            .series
            .iter()
            .map(|s| (s.subject.as_str(), s.at.as_str(), s.samples[0]))
            .collect();
        assert_eq!(read, [("no copy", "3 GB", 41.5)]);
    }

    #[test]
    fn lines_of_the_proxy_are_read() {
        let mut taken = Comparison::default();
        let mut place = String::new();
        for line in [
            "on one node, requests on 50 connections that stay: dunlin 82358/s, haproxy 80782/s (ratio 1.02), nginx 60000/s (ratio 1.37)",
            "  processor time of each: dunlin 13.7 us, haproxy 14.1 us (ratio 1.03), nginx 15 us (ratio 1.09)",
            "  p99: dunlin 700 us, haproxy 800 us (ratio 1.14), nginx 900 us (ratio 1.29)",
            "on one node at 50 % of what the slowest carries, 30000/s, p99: direct 49 us, dunlin 1460 us, haproxy 1950 us, added beside haproxy: ratio 0.74",
            "bulk between two nodes: dunlin 463 MiB/s (ratio 1.00), haproxy 452 MiB/s (ratio 1.02), quinn alone 644 MiB/s (ratio 0.72)",
            "9900 connections open and idle through haproxy: 13 MB before, 47 MB then",
        ] {
            read_proxy(line, &mut place, &mut taken);
        }
        let read: Vec<(&str, &str, f64)> = taken
            .series
            .iter()
            .map(|s| (s.what.as_str(), s.subject.as_str(), s.samples[0]))
            .collect();
        let latency = "p99 on one node, at % of what the slowest carries";
        assert_eq!(
            read,
            [
                ("a second", "dunlin", 82_358.0),
                ("a second", "haproxy", 80_782.0),
                ("a second", "nginx", 60_000.0),
                ("processor time of each", "dunlin", 13.7),
                ("processor time of each", "haproxy", 14.1),
                ("processor time of each", "nginx", 15.0),
                (latency, "dunlin", 1_460.0),
                (latency, "haproxy", 1_950.0),
                (latency, "no proxy", 49.0),
                ("one stream between two nodes", "dunlin", 463.0),
                ("one stream between two nodes", "haproxy", 452.0),
                ("one stream between two nodes", "quinn, no proxy", 644.0),
                ("memory with idle connections", "haproxy", 47.0),
            ]
        );
    }
}
