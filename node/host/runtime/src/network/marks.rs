//! Marks containers' UDP replies, so that they are routed back to the proxy ([`super::rules`]).
//!
//! A program may send its own requests from the port that it serves, as WireGuard and NTP do. The port therefore cannot
//! distinguish replies from requests, but the kernel can: it marks packets that are destined for a socket with a
//! client's address, and ICMP errors for packets that such a socket has sent.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use super::iptables;

/// The packet mark. It is only checked on packets from the same containers.
pub(crate) const MARK: u32 = 93;

/// Identifies these rules, both to administrators and to the daemon.
const COMMENT: &str = "dunlin: answers to clients";

const TABLE: &str = "mangle";
const CHAIN: &str = "PREROUTING";

/// Adds the rule that marks a container's replies, unless it exists. Returns `false` if this host cannot do that.
pub(crate) async fn add(container: Ipv4Addr) -> bool {
    let (source, mark) = (container.to_string(), MARK.to_string());
    let rule = rule(&source, &mark);
    let with = |verb: &'static str| [&["-t", TABLE, verb, CHAIN][..], &rule].concat();
    iptables::run(&with("-C")).await.is_some() || iptables::run(&with("-A")).await.is_some()
}

/// Removes the rules of all other containers, and restores missing rules for these. Some firewalls flush the whole
/// packet filter when they restart.
pub(crate) async fn keep(containers: &BTreeSet<Ipv4Addr>) {
    let rules = iptables::list(TABLE, CHAIN, COMMENT).await;
    let is_of = |rule: &str, container: &Ipv4Addr| rule.contains(&format!("-s {container}/32 "));
    for rule in &rules {
        if !containers.iter().any(|container| is_of(rule, container)) {
            iptables::remove(TABLE, rule).await;
        }
    }
    for container in containers {
        if !rules.iter().any(|rule| is_of(rule, container)) {
            add(*container).await;
        }
    }
}

fn rule<'a>(source: &'a str, mark: &'a str) -> [&'a str; 13] {
    [
        "-s",
        source,
        "-m",
        "socket",
        "--transparent",
        "-m",
        "comment",
        "--comment",
        COMMENT,
        "-j",
        "MARK",
        "--set-mark",
        mark,
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Needs `iptables` and permission to change its rules, and tests nothing without them.
    #[tokio::test]
    async fn marks_stay_as_long_as_their_container() {
        let (one, other) = (Ipv4Addr::new(192, 0, 2, 91), Ipv4Addr::new(192, 0, 2, 92));
        if !add(one).await {
            return eprintln!("skipped: needs root, and iptables that can mark packets");
        }
        assert!(add(one).await && add(other).await);
        let count = async |address: Ipv4Addr| {
            let rules = iptables::list(TABLE, CHAIN, COMMENT).await;
            let source = format!("-s {address}/32 ");
            rules.iter().filter(|rule| rule.contains(&source)).count()
        };
        assert_eq!((count(one).await, count(other).await), (1, 1));
        keep(&BTreeSet::from([other])).await;
        assert_eq!((count(one).await, count(other).await), (0, 1));
        for rule in iptables::list(TABLE, CHAIN, COMMENT).await {
            iptables::remove(TABLE, &rule).await;
        }
        keep(&BTreeSet::from([other])).await;
        assert_eq!(count(other).await, 1, "it is restored");
        keep(&BTreeSet::new()).await;
        assert_eq!(count(other).await, 0);
    }
}
