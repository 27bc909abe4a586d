//! The nftables rules of the direct path.
//!
//! VXLAN does not authenticate, so the rules check what the daemon checks on QUIC: a packet comes from the host that
//! claims its source, and goes to a container of this host in the same segment.

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;
use std::process::Stdio;
use std::time::Duration;

use dunlin_state::model::{DIRECT_PORT, hardware_address};
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use super::devices::{PREFIX, SOURCE_PORTS, mac_of_host, vni};
use super::plan::{Plan, proxy_address};
use super::prober::ETHER_TYPE;
use crate::network::interlock::DIRECT_MARK;
use crate::network::tools;

const PATIENCE: Duration = Duration::from_secs(10);

/// Adding a table first makes its deletion succeed. `nft` applies a whole script at once.
const REMOVAL: &str = "add table ip dunlin-direct\ndelete table ip dunlin-direct\n\
                       add table bridge dunlin-direct\ndelete table bridge dunlin-direct\n";

// Fields of a VXLAN packet, by their offset from the UDP header and their length, in bits.
const VNI: &str = "@th,96,24";
const INNER_TYPE: &str = "@th,224,16";
const INNER_SOURCE: &str = "@th,336,32";
const INNER_DESTINATION: &str = "@th,368,32";

/// The source of a probe on its way back, which keeps it from being returned again.
const RETURNED: &str = "fe:fe:00:00:00:00";

fn list<T: ToString>(items: impl Iterator<Item = T>) -> String {
    let items: Vec<String> = items.map(|item| item.to_string()).collect();
    format!("{{ {} }}", items.join(", "))
}

fn readdressing(macs: &BTreeMap<Ipv4Addr, String>) -> String {
    let map = list(macs.iter().map(|(ip, mac)| format!("{ip} : {mac}")));
    match macs.is_empty() {
        true => String::new(),
        false => format!("iifname \"{PREFIX}*\" ether daddr set ip daddr map {map}"),
    }
}

/// The rules for a plan that is not empty. Other hosts derive hardware addresses from IPv4 addresses, and `macs` has
/// the true ones of the containers for which that is wrong.
///
/// One hook both checks a packet and marks it. With two, a load between them would mark a packet that had no check.
pub(super) fn rules(own: Ipv4Addr, plan: &Plan, macs: &BTreeMap<Ipv4Addr, String>) -> String {
    let proxy = proxy_address(own);
    let (mut chains, mut of_peers) = (String::new(), BTreeMap::<Ipv4Addr, String>::new());
    for (number, (segment, shared)) in plan.iter().enumerate() {
        let local = shared.local.keys().chain([&proxy]);
        let local = list(local.map(|ip| ip.to_bits()));
        chains +=
            &format!("  chain dunlin_segment{number} {{ {INNER_DESTINATION} {local} accept; }}\n");
        for peer in shared.peers.values() {
            let sources = peer.containers.keys().copied();
            let sources = sources.chain([proxy_address(peer.host)]);
            let (sources, vni) = (list(sources.map(Ipv4Addr::to_bits)), vni(segment));
            *of_peers.entry(peer.host).or_default() += &format!(
                "    {VNI} {vni} {INNER_TYPE} 0x0800 {INNER_SOURCE} {sources} jump dunlin_segment{number}\n    \
                 {VNI} {vni} {INNER_TYPE} {ETHER_TYPE} accept\n"
            );
        }
    }
    for (host, rules) in &of_peers {
        chains += &format!("  chain dunlin_peer{} {{\n{rules}  }}\n", host.to_bits());
    }
    let hosts = || of_peers.keys().copied();
    let peers = list(hosts().map(|host| format!("{host} : jump dunlin_peer{}", host.to_bits())));
    let proxies = list(hosts().map(|host| {
        let mac = hardware_address(mac_of_host(host));
        format!("{} : {mac}", proxy_address(host))
    }));
    let ((first, last), readdressing) = (SOURCE_PORTS, readdressing(macs));
    format!(
        r#"{REMOVAL}table ip dunlin-direct {{
{chains}  chain dunlin_tunnel {{
    fib saddr . iif oif missing counter drop comment "the source is behind another interface"
    udp sport {first}-{last} ip saddr vmap {peers}
    counter drop
  }}
  chain dunlin_input {{
    type filter hook input priority -10
    ip daddr {proxy} tcp flags & (syn | ack) == syn drop comment "the proxy's address only takes answers"
    ip daddr {proxy} ip protocol != {{ tcp, icmp }} drop
  }}
  chain dunlin_passed {{
    type filter hook input priority 400
    udp dport {DIRECT_PORT} meta mark set meta mark | {DIRECT_MARK} goto dunlin_tunnel comment "the devices drop packets without this mark"
  }}
  chain dunlin_forward {{
    type filter hook forward priority -10
    udp dport {DIRECT_PORT} counter drop comment "NAT would give a container's packet the host's address"
  }}
  chain dunlin_source {{
    type nat hook postrouting priority 90
    ip saddr {proxy} snat to {proxy} comment "preempts the engine's masquerading"
  }}
}}
table bridge dunlin-direct {{
  chain dunlin_prerouting {{
    type filter hook prerouting priority -300
    iifname "{PREFIX}*" ether type {ETHER_TYPE} ether saddr != {RETURNED} ether daddr set ether saddr ether saddr set {RETURNED}
    {readdressing}
    iifname "{PREFIX}*" accept
    ether type {ETHER_TYPE} drop
    ip saddr 240.0.0.0/8 ip saddr {all_proxies} counter drop comment "only proxies have these addresses"
    ip daddr 240.0.0.0/8 ether daddr set ip daddr map {proxies} comment "answers to the proxies of other hosts"
  }}
}}
"#,
        all_proxies = list(hosts().chain([own]).map(proxy_address)),
    )
}

pub(super) async fn load(script: &str) -> io::Result<()> {
    let running = async {
        let mut command = Command::new("nft");
        command.args(["-f", "-"]).kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::null());
        let mut child = command.stderr(Stdio::piped()).spawn()?;
        if let Some(mut input) = child.stdin.take() {
            input.write_all(script.as_bytes()).await?;
        }
        child.wait_with_output().await
    };
    let output = tokio::time::timeout(PATIENCE, running).await;
    let problem = match output.unwrap_or_else(|late| Err(late.into())) {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => {
            let said = String::from_utf8_lossy(&output.stderr);
            format!(
                "`nft` refuses its rules: {}",
                said.lines().next().unwrap_or_default()
            )
        }
        Err(error) => format!("it cannot run `nft` ({error}); install nftables"),
    };
    Err(io::Error::other(problem))
}

pub(super) async fn is_loaded() -> bool {
    // In one script, nft 1.0.6 finds only the table of the last command.
    for chain in [
        "ip dunlin-direct dunlin_input",
        "bridge dunlin-direct dunlin_prerouting",
    ] {
        if load(&format!("list chain {chain}\n")).await.is_err() {
            return false;
        }
    }
    true
}

pub(super) async fn remove() {
    let _never_loaded = load(REMOVAL).await;
    let removals = routing_rules().map(|rule| format!("rule del {rule}"));
    tools::batch_each("ip", &Vec::from_iter(removals.into_iter().rev())).await;
}

/// Let only the host itself send to the port of the direct path.
fn routing_rules() -> [String; 3] {
    let port = format!("ipproto udp dport {DIRECT_PORT}");
    [
        "pref 92 protocol 93 nop".to_owned(),
        format!("pref 90 protocol 93 iif lo {port} goto 92"),
        format!("pref 91 protocol 93 {port} prohibit"),
    ]
}

/// Repeats the chain `dunlin_forward` in routing rules, which outlast a flush of the tables.
pub(super) async fn forbid_forwarding() {
    tools::batch_each(
        "ip",
        &routing_rules().map(|rule| format!("rule add {rule}")),
    )
    .await;
}

#[cfg(test)]
mod tests {
    use dunlin_state::model::{NodeId, Segment};

    use super::super::plan::{Peer, Reach, SharedSegment};
    use super::*;
    use crate::network::keywords;

    #[test]
    fn no_name_can_become_a_keyword() {
        let segment = Segment {
            name: "shop/default".to_owned(),
            subnet: "172.26.0.0/22".parse().unwrap(),
        };
        let local = Ipv4Addr::new(172, 26, 1, 1);
        let peer = Peer {
            host: Ipv4Addr::new(10, 0, 0, 2),
            containers: [(Ipv4Addr::new(172, 26, 1, 2), Reach::Packets)].into(),
        };
        let shared = SharedSegment {
            local: [(local, None)].into(),
            peers: [(NodeId::from_bytes([2; 32]), peer)].into(),
        };
        let macs = [(local, "02:00:00:00:00:07".to_owned())].into();
        let script = rules(
            Ipv4Addr::new(10, 0, 0, 1),
            &[(segment, shared)].into(),
            &macs,
        );
        keywords::assert_avoided(&script);
    }
}
