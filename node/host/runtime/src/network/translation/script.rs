//! Writes a caller's rules as a table of nftables.

use std::fmt::Write as _;
use std::net::SocketAddrV4;

use super::plan::Rules;

pub(super) const TABLE: &str = "dunlin-calls";

/// The counters of each rule: its connections, the bytes that the caller sends, and those that it receives.
pub(super) const COUNTERS: [&str; 3] = ["new", "up", "down"];

pub(super) fn counter(kind: &str, at: SocketAddrV4) -> String {
    format!("dunlin_{kind}_{:08x}_{}", at.ip().to_bits(), at.port())
}

/// One transaction that replaces the table. The table stays even without rules, because open connections are
/// translated only while a chain of the type `nat` exists.
pub(super) fn script(rules: &Rules) -> String {
    let mut script =
        format!("add table ip {TABLE}\ndelete table ip {TABLE}\ntable ip {TABLE} {{\n");
    let mut line = |text: String| {
        let _infallible = writeln!(script, "{text}");
    };
    let [new, up, down] = COUNTERS;
    for (at, rule) in rules {
        for kind in COUNTERS {
            line(format!("counter {} {{ }}", counter(kind, *at)));
        }
        line(format!("chain {} {{", counter("to", *at)));
        line(format!("counter name \"{}\"", counter(new, *at)));
        for (left, target) in (1..=rule.targets.len()).rev().zip(&rule.targets) {
            let share = match left {
                1 => String::new(),
                _ => format!("numgen random mod {left} == 0 "),
            };
            line(format!(
                "meta l4proto tcp {share}dnat to {}",
                target.address
            ));
        }
        line("}".to_owned());
    }
    let map = |value: &dyn Fn(SocketAddrV4) -> String| {
        let entries = rules.keys();
        let entries = entries.map(|at| format!("{} . {} : {}", at.ip(), at.port(), value(*at)));
        (!rules.is_empty()).then(|| format!("{{ {} }}", Vec::from_iter(entries).join(", ")))
    };
    let mut chain = |name: &str, hook: &str, rule: Option<String>| {
        let rule = rule.unwrap_or_default();
        line(format!("chain dunlin_{name} {{ type {hook};\n{rule}\n}}"));
    };
    // Only first segments: a connection to the proxy may be older than the tracking of connections.
    let calls = map(&|at| format!("goto {}", counter("to", at)))
        .map(|map| format!("tcp flags & (syn | ack) == syn ip daddr . tcp dport vmap {map}"));
    chain("calls", "nat hook output priority -90", calls);
    // The kernel has chosen the source for the default route, which may belong to another network.
    let sources = "ct status dnat oifname != \"lo\" masquerade".to_owned();
    chain(
        "sources",
        "nat hook postrouting priority 110",
        Some(sources),
    );
    for (kind, hook, direction) in [(up, "output", "original"), (down, "input", "reply")] {
        let bytes = map(&|at| format!("\"{}\"", counter(kind, at))).map(|map| {
            let called = "ct original ip daddr . ct original proto-dst";
            let translated = format!("ct status dnat ct direction {direction} meta l4proto tcp");
            format!("{translated} counter name {called} map {map}")
        });
        chain(kind, &format!("filter hook {hook} priority 0"), bytes);
    }
    script + "}\n"
}

#[cfg(test)]
mod tests {
    use super::super::plan::{Callee, Rule, Target};
    use super::*;
    use crate::network::keywords;

    #[test]
    fn no_name_can_become_a_keyword() {
        let rule = Rule {
            port: ("shop/web".parse().unwrap(), 80),
            targets: vec![Target {
                callee: Callee::Local("web".to_owned()),
                address: "172.26.1.1:80".parse().unwrap(),
            }],
        };
        let rules = [("10.93.0.2:80".parse().unwrap(), rule)].into();
        keywords::assert_avoided(&script(&rules));
    }
}
