//! The table on the first page: selected medians, each beside the best of the other programs.

use super::across::DIRECT;
use super::comparisons::Kind;
use super::page::{number, unit};
use super::results::{OWN, Results, Series};

/// Medians within this factor of each other count as level.
const LEVEL: f64 = 1.1;

const PROXIES: &[&str] = &["haproxy", "nginx", "traefik", "caddy"];
const RESOLVERS: &[&str] = &["unbound", "knot", "dnsmasq"];
const OVERLAY: &[&str] = &["swarm overlay"];
const TUNNELS: &[&str] = &["wireguard-go", "nebula"];

/// Label, comparison, quantity, point of the axis, and the subjects that do the same work as Dunlin.
type Row = (
    &'static str,
    Kind,
    &'static str,
    &'static str,
    &'static [&'static str],
);

#[rustfmt::skip]
const ROWS: &[Row] = &[
    ("Containers of a killed host run elsewhere", Kind::Loss, "from the loss to six containers elsewhere", "killed", &["swarm"]),
    ("12 hosts detect a failed one", Kind::Detection, "killed: known to all others", "12", &["serf"]),
    ("A write reaches 12 hosts", Kind::Spread, "from the answer until all have it", "12", &["serf"]),
    ("Deploy of 30 containers", Kind::Deploy, "from the command to the last container", "30", &["swarm stack"]),
    ("Downtime while a container is replaced", Kind::Update, "one container is replaced", "no answer for", &["docker-compose"]),
    ("A one-line edit serves in four services", Kind::Edit, "one line is edited", "all four serve", &["docker compose"]),
    ("Short tasks of one job", Kind::Jobs, "tasks", "one job with many tasks", &["nomad"]),
    ("First backup of 1.9 GB", Kind::Backup, "backup", "first backup", &["restic"]),
    ("Restore of 1.9 GB", Kind::Backup, "backup", "whole restore", &["restic"]),
    ("Backup after 1 % of the files changed", Kind::Backup, "backup", "1 % changed", &["restic"]),
    ("Longest transaction while a database of 3 GB is copied", Kind::Standby, "longest transaction", "3 GB", &["streaming replica"]),
    ("Between hosts, plain: Redis, 1 client", Kind::Across, "redis", "1 client", OVERLAY),
    ("Between hosts, plain: Redis, 50 clients", Kind::Across, "redis", "50 clients", OVERLAY),
    ("Between hosts, plain: download", Kind::Across, "download", "500 MiB", OVERLAY),
    ("Between hosts, encrypted: Redis, 1 client", Kind::Across, "redis", "1 client", TUNNELS),
    ("Between hosts, encrypted: Redis, 50 clients", Kind::Across, "redis", "50 clients", TUNNELS),
    ("Between hosts, encrypted: download", Kind::Across, "download", "500 MiB", TUNNELS),
    ("TCP proxy: requests on one node", Kind::Proxy, "a second", "requests, on one node", PROXIES),
    ("TCP proxy: encrypted requests between nodes", Kind::Proxy, "a second", "requests, between two nodes", PROXIES),
    ("TCP proxy: their latency at half load", Kind::Proxy, "p50 between two nodes, at % of what the slowest carries", "50", PROXIES),
    ("TCP proxy: one encrypted stream, MTU 1,500", Kind::Proxy, "one stream between two nodes", "MTU 1,500", PROXIES),
    ("HTTP proxy: HTTP/1.1 requests", Kind::Http, "a second", "HTTP/1.1", PROXIES),
    ("DNS: processor time per answer, bursts", Kind::Names, "processor time of an answer", "4 sockets", RESOLVERS),
    ("DNS: processor time per answer, single queries", Kind::Names, "processor time of an answer", "100 sockets", RESOLVERS),
    ("Memory of an idle daemon, 10 services", Kind::Idle, "resident memory", "3 / 10", &["serf (members only)"]),
];

pub(super) fn table(results: &Results) -> String {
    let rows: String = ROWS.iter().filter_map(|r| row(results, r)).collect();
    format!("| Median | Dunlin | Best of the others | Dunlin is |\n|---|---|---|---|\n{rows}")
}

fn row(results: &Results, (label, kind, what, at, peers): &Row) -> Option<String> {
    let mut series = results.comparisons.get(kind.name())?.table(what);
    series.retain(|s| s.at == *at);
    // The overlay does not encrypt, and neither does the direct path.
    let subject = if *peers == OVERLAY { DIRECT } else { OWN };
    let own = series.iter().find(|s| s.subject == subject)?;
    let others = series.iter().filter(|s| peers.contains(&&*s.subject));
    let best = others.max_by(|a, b| score(a).total_cmp(&score(b)))?;
    let verdict = match score(own) / score(best) {
        ratio if ratio > LEVEL => "ahead",
        ratio if ratio < 1.0 / LEVEL => "**behind**",
        _ => "level",
    };
    let figure = |s: &Series| match s.unit.as_str() {
        "1/s" => format!("{}/s", number(s.median())),
        other => format!("{} {}", number(s.median()), unit(other)),
    };
    Some(format!(
        "| [{label}](benchmarks/{}.md) | {} | {}, {} | {verdict} |\n",
        kind.name(),
        figure(own),
        figure(best),
        best.subject,
    ))
}

/// Higher is better: the median of a rate, or the reciprocal of a time or size.
fn score(series: &Series) -> f64 {
    match series.unit.ends_with("/s") {
        true => series.median(),
        false => series.median().recip(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dunlin_is_compared_with_the_best_peer() {
        for (unit, own, end) in [
            ("1/s", 150.0, "200/s, nginx | **behind** |\n"),
            ("1/s", 210.0, "200/s, nginx | level |\n"),
            ("ms", 50.0, "100 ms, haproxy | ahead |\n"),
        ] {
            let mut results = Results::default();
            let taken = results.comparisons.entry("proxy".to_owned()).or_default();
            for (who, sample) in [
                (OWN, own),
                ("haproxy", 100.0),
                ("nginx", 200.0),
                ("no proxy", 900.0),
            ] {
                taken.add("what", unit, who, "at", sample);
            }
            let row = row(&results, &("", Kind::Proxy, "what", "at", PROXIES)).unwrap();
            assert!(row.ends_with(end), "{row}");
        }
    }
}
