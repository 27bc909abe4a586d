//! Checks that this host's packet filter admits Dunlin's traffic: DNS and services for containers, other members, and
//! published ports. Docker's own published ports bypass these rules, so hosts usually have no rules for them.
//!
//! The rules say which chain is in the way. For containers, a real packet must fail too before a rule is added.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::net::Ipv4Addr;
use std::process::Command;

use dunlin_api::{Check, CheckStatus, Node, NodeStatus, PrivateNetworks, RouteList};
use dunlin_state::model::{Cidr, DIRECT_PORT, LEAF_LABEL, Protocol};

use super::bridges::{self, Bridge, INTERNAL};
use super::engine_rules;
use super::filter::{Filter, Packet};
use super::managers::{Step, Tools};
use super::nft::Ruleset;
use super::probe::Probe;

/// An address that stands for any external client (RFC 5737).
pub(super) const ANY_CLIENT: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 77);

/// How many bridges of one kind may fail to forward before the kind counts as blocked. Some networks have no way out.
const TRIED_BRIDGES: usize = 4;

/// The comment of the daemon's rule where the kernel cannot distinguish services from other programs.
const WIDE: &str = "dunlin: to all programs of this host";

/// Whether a table enforces what Dunlin or the engine intends, such as internal networks. No rule is added there.
fn is_intended(table: &str) -> bool {
    table.contains(" dunlin-") || matches!(table, "ip docker-bridges" | "inet netavark")
}

/// Incoming traffic that the firewall must allow.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Need {
    /// Containers reach the virtual addresses of services. This is the first address, where DNS is served.
    Services(Ipv4Addr, Bridge),
    /// Containers reach each other and the outside. The bridges are of one kind, and at least one.
    Forward(Vec<Bridge>),
    /// The hosts of a private network reach the port of the direct path, at this host's address and device there.
    Direct(Cidr, Ipv4Addr, String),
    Port {
        protocol: &'static str,
        port: u16,
        what: String,
    },
}

/// The firewall rules of this host. A packet must pass all of them.
#[derive(Debug, Default)]
pub(super) struct Rules {
    pub(super) iptables: Filter,
    pub(super) native: Ruleset,
    /// Whether containers can also reach programs other than services.
    pub(super) is_wide: bool,
    /// Whether Docker's rules for its bridges are gone.
    pub(super) is_flushed: bool,
}

/// The blocked traffic, and the steps that allow it.
#[derive(Debug)]
pub(super) struct Findings {
    missing: Vec<(Need, Vec<Step>)>,
    /// The steps that remove a rule which lets the host's neighbours in.
    closing: Vec<Step>,
    is_wide: bool,
    is_flushed: bool,
}

/// Checks the rules of this host. `None` if they cannot be read, for example without root.
pub(super) fn look(
    status: &NodeStatus,
    routes: &RouteList,
    private: &PrivateNetworks,
    nodes: &[Node],
) -> Option<Findings> {
    let (mut rules, tools) = (Rules::read()?, Tools::find());
    tools.device().clone_into(&mut rules.native.way_out);
    let mut needs = needs(status, routes, nodes);
    needs.extend(direct_path(status, private, &tools));
    let mut found = judge(&rules, &tools, needs, Need::passes);
    found.closing = resolver(status)
        .map(|first| tools.zones.close(first))
        .unwrap_or_default();
    Some(found)
}

fn resolver(status: &NodeStatus) -> Option<Ipv4Addr> {
    status.dns.as_ref()?.for_replicas.as_ref()?.parse().ok()
}

fn direct_path(status: &NodeStatus, private: &PrivateNetworks, tools: &Tools) -> Option<Need> {
    let node = private
        .nodes
        .iter()
        .find(|one| one.name == status.node.name)?;
    let own: Ipv4Addr = node.address.as_ref()?.parse().ok()?;
    let mut subnets = private
        .subnets
        .iter()
        .filter_map(|one| one.parse::<Cidr>().ok());
    let subnet = subnets.find(|subnet| subnet.contains(own.into()))?;
    let shown =
        output(&["ip", "-o", "address", "show", "to", &own.to_string()]).unwrap_or_default();
    let device = shown.split_whitespace().nth(1).unwrap_or(tools.device());
    Some(Need::Direct(subnet, own, device.to_owned()))
}

impl Rules {
    fn read() -> Option<Self> {
        let iptables = output(&["iptables", "-w", "-S"]).ok();
        // The `nf_tables` variant of iptables stores its rules in nftables tables.
        let version = output(&["iptables", "-V"]).unwrap_or_default();
        let is_shared = iptables.is_some() && version.contains("nf_tables");
        let native = output(&["nft", "-j", "list", "ruleset"]).ok();
        let native = native.and_then(|text| {
            Ruleset::read(&text, |table| {
                is_intended(table) || is_shared && matches!(table, "ip filter" | "ip6 filter")
            })
        });
        if iptables.is_none() && native.is_none() {
            return None;
        }
        let nat = output(&["iptables", "-w", "-t", "nat", "-S"]).unwrap_or_default();
        Some(Self {
            is_flushed: (iptables.as_ref())
                .is_some_and(|filter| engine_rules::are_lost(filter, &nat, exists)),
            is_wide: iptables.as_ref().is_some_and(|text| text.contains(WIDE)),
            iptables: iptables.map_or_else(Filter::default, |text| Filter::read(&text)),
            native: native.unwrap_or_default(),
        })
    }
}

/// `passes` sends a real packet.
fn judge(
    rules: &Rules,
    tools: &Tools,
    needs: BTreeSet<Need>,
    passes: impl Fn(&Need) -> io::Result<bool>,
) -> Findings {
    let mut missing: Vec<(Need, Vec<Step>)> = Vec::new();
    for need in needs {
        let steps = opening(rules, tools, &need);
        let is_new = !steps.is_empty() && missing.iter().all(|(_, known)| *known != steps);
        if is_new && (!need.is_of_containers() || passes(&need).is_ok_and(|passes| !passes)) {
            missing.push((need, steps));
        }
    }
    Findings {
        missing,
        closing: Vec::new(),
        is_wide: rules.is_wide,
        is_flushed: rules.is_flushed,
    }
}

/// The steps that open each chain which seems to refuse this traffic.
fn opening(rules: &Rules, tools: &Tools, need: &Need) -> Vec<Step> {
    let packet = need.packet(tools.device());
    if let Need::Forward(_) = need {
        let chains = rules.native.refusing_to_forward(packet).into_iter();
        return chains
            .flat_map(|chain| tools.open_chain(chain, need))
            .collect();
    }
    let mut steps = Vec::new();
    let mut packets = vec![packet];
    if let Need::Services(..) = need {
        // Some firewalls pass only the names.
        packets.push(Packet {
            protocol: "tcp",
            port: 5432,
            ..packet
        });
    }
    if !packets.iter().all(|packet| rules.iptables.lets_in(*packet)) {
        steps.extend(tools.open_iptables(need));
    }
    let chains = packets
        .iter()
        .flat_map(|packet| rules.native.refusing(*packet));
    for chain in BTreeSet::from_iter(chains) {
        steps.extend(tools.open_chain(chain, need));
    }
    steps
}

/// A leaf calls its hubs itself. Only the other leaves of its site call it.
fn is_lone_leaf(nodes: &[Node]) -> bool {
    let mut leaves = nodes
        .iter()
        .filter(|node| node.labels.contains_key(LEAF_LABEL));
    let this = leaves.clone().find(|node| node.this);
    this.is_some_and(|this| leaves.all(|other| other.this || other.site() != this.site()))
}

fn needs(status: &NodeStatus, routes: &RouteList, nodes: &[Node]) -> BTreeSet<Need> {
    let mut needs = BTreeSet::new();
    if let Some(first) = resolver(status) {
        let all = bridges::of_host();
        for bridge in &all {
            needs.insert(Need::Services(first, bridge.clone()));
            if bridge.kind != INTERNAL {
                let alike = all.iter().filter(|other| other.kind == bridge.kind);
                needs.insert(Need::Forward(alike.take(TRIED_BRIDGES).cloned().collect()));
            }
        }
    }
    let own = status
        .node
        .address
        .filter(|own| !own.ip().is_loopback() && !is_lone_leaf(nodes));
    if let Some(own) = own {
        let base = own.port();
        for (protocol, port) in [
            ("udp", base),
            ("udp", base + 1),
            ("tcp", base + 1),
            ("udp", base + 2),
        ] {
            let what = "other members".to_owned();
            needs.insert(Need::Port {
                protocol,
                port,
                what,
            });
        }
    }
    for service in &routes.services {
        for route in &service.ports {
            let published = route
                .listeners
                .iter()
                .filter(|l| !l.is_virtual && l.failure.is_none());
            let open = published.filter(|l| !l.address.ip().is_loopback());
            let protocol = match route.port.protocol {
                Protocol::Tcp => "tcp",
                Protocol::Udp => "udp",
            };
            needs.extend(open.map(|listener| Need::Port {
                protocol,
                port: listener.address.port(),
                what: format!("clients of {}", service.service),
            }));
        }
    }
    needs
}

fn exists(device: &str) -> bool {
    fs::exists(format!("/proc/sys/net/ipv4/conf/{device}")).unwrap_or(false)
}

impl Need {
    fn is_of_containers(&self) -> bool {
        matches!(self, Self::Services(..) | Self::Forward(_))
    }

    /// Whether a real packet passes. This host cannot send those of other hosts.
    fn passes(&self) -> io::Result<bool> {
        match self {
            Self::Services(first, bridge) => Probe::on(bridge)?.reaches_services(*first),
            Self::Forward(bridges) => bridges.iter().try_fold(false, |has_left, bridge| {
                Ok(has_left || Probe::on(bridge)?.leaves_host()?)
            }),
            Self::Direct(..) | Self::Port { .. } => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    /// The first packet of this traffic; `outside` is the device that leads to other hosts.
    fn packet<'a>(&'a self, outside: &'a str) -> Packet<'a> {
        match self {
            Self::Services(first, bridge) => Packet {
                device: &bridge.name,
                from: bridge.highest(),
                to: *first,
                protocol: "udp",
                port: 53,
            },
            Self::Forward(bridges) => Packet {
                device: &bridges[0].name,
                from: bridges[0].highest(),
                to: ANY_CLIENT,
                protocol: "tcp",
                port: 443,
            },
            Self::Direct(_, own, device) => Packet {
                device,
                // A neighbour in the subnet.
                from: (own.to_bits() ^ 1).into(),
                to: *own,
                protocol: "udp",
                port: DIRECT_PORT,
            },
            Self::Port { protocol, port, .. } => Packet {
                device: outside,
                from: ANY_CLIENT,
                to: Ipv4Addr::new(192, 0, 2, 1),
                protocol,
                port: *port,
            },
        }
    }

    fn what(&self) -> String {
        match self {
            Self::Forward(bridges) => {
                format!(
                    "containers (device {}) from each other and the outside",
                    bridges[0].name
                )
            }
            Self::Direct(subnet, ..) => {
                format!("the private network {subnet} from port {DIRECT_PORT}/udp")
            }
            Self::Services(first, bridge) => format!(
                "containers (device {}) from names and services at {}",
                bridge.name,
                range(*first)
            ),
            Self::Port {
                protocol,
                port,
                what,
            } => format!("{what} from port {port}/{protocol}"),
        }
    }
}

/// The /16 network that holds all virtual addresses.
pub(super) fn range(first: Ipv4Addr) -> String {
    let [a, b, ..] = first.octets();
    format!("{}/16", Ipv4Addr::new(a, b, 0, 0))
}

impl Findings {
    pub(super) fn check(&self) -> Check {
        let mut check = self.check_needs();
        if self.is_flushed {
            let blocked = !self.steps().is_empty();
            let also = |text: &str| match blocked {
                true => format!("; {text}"),
                false => String::new(),
            };
            check.status = CheckStatus::Fail;
            check.detail = engine_rules::FOUND.to_owned() + &also(&check.detail);
            check.fix = Some(engine_rules::FIX.to_owned() + &also(&check.fix.unwrap_or_default()));
        }
        check
    }

    fn check_needs(&self) -> Check {
        let kept: Vec<String> = self.missing.iter().map(|(need, _)| need.what()).collect();
        let commands: Vec<String> = self.steps().iter().map(ToString::to_string).collect();
        let mut faults = Vec::new();
        if !kept.is_empty() {
            faults.push(format!("keeps {}", kept.join("; ")));
        }
        if !self.closing.is_empty() {
            faults.push(
                "lets neighbours reach this host's closed ports at the addresses of services"
                    .to_owned(),
            );
        }
        let fine = faults.is_empty();
        if fine && self.is_wide {
            return Check {
                name: "firewall".to_owned(),
                status: CheckStatus::Warn,
                detail: "lets containers reach all programs of this host, not only services"
                    .to_owned(),
                fix: Some("load the kernel module xt_socket, then restart the daemon".to_owned()),
            };
        }
        Check {
            name: "firewall".to_owned(),
            status: if fine {
                CheckStatus::Ok
            } else {
                CheckStatus::Fail
            },
            detail: match fine {
                true => "lets in containers, members and clients".to_owned(),
                false => faults.join("; it "),
            },
            fix: (!fine).then(|| {
                format!(
                    "`dunlin doctor --fix` as root runs: {}",
                    commands.join("; ")
                )
            }),
        }
    }

    pub(super) fn steps(&self) -> Vec<Step> {
        let mut all = self.closing.clone();
        for step in self.missing.iter().flat_map(|(_, steps)| steps) {
            if !all.iter_mut().any(|before| before.absorb(step)) {
                all.push(step.clone());
            }
        }
        all
    }

    /// The traffic of containers that was blocked, each with whether a real packet passes now.
    pub(super) fn prove(&self) -> Vec<(String, bool)> {
        let needs = self
            .missing
            .iter()
            .map(|(need, _)| need)
            .filter(|need| need.is_of_containers());
        needs
            .map(|need| (need.what(), need.passes().unwrap_or(false)))
            .collect()
    }

    /// Whether the steps remove a rule on which containers may have relied.
    pub(super) fn closes(&self) -> bool {
        !self.closing.is_empty()
    }

    /// Whether some of the added rules are lost at the next boot.
    pub(super) fn are_lost_at_boot(&self) -> bool {
        self.missing
            .iter()
            .any(|(_, steps)| !steps.iter().any(Step::is_kept))
    }
}

/// Runs a command and returns its output; fails if the command fails.
pub(super) fn output(words: &[&str]) -> io::Result<String> {
    let (program, arguments) = words.split_first().unwrap_or((&"true", &[]));
    let ended = Command::new(program).args(arguments).output()?;
    if !ended.status.success() {
        let said = String::from_utf8_lossy(&ended.stderr).trim().to_owned();
        return Err(io::Error::other(format!("{}: {said}", words.join(" "))));
    }
    Ok(String::from_utf8_lossy(&ended.stdout).into_owned())
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in super::super) const FIRST: Ipv4Addr = Ipv4Addr::new(10, 93, 0, 1);

    pub(in super::super) fn services(name: &str) -> Need {
        let (name, gateway) = (name.to_owned(), Ipv4Addr::new(172, 26, 0, 1));
        Need::Services(
            FIRST,
            Bridge {
                name,
                kind: "br-+",
                gateway,
                prefix: 22,
                mtu: 1_500,
            },
        )
    }

    fn judge(rules: &Rules, tools: &Tools, needs: BTreeSet<Need>) -> Findings {
        super::judge(rules, tools, needs, |_| Ok(false))
    }

    #[test]
    fn containers_get_no_rule_unless_a_real_packet_has_failed() {
        let (rules, tools) = (rules("-P INPUT DROP\n"), Tools::default());
        let steps = |passes: fn(&Need) -> io::Result<bool>| {
            super::judge(
                &rules,
                &tools,
                [services("br-1"), services("br-2")].into(),
                passes,
            )
            .steps()
            .len()
        };
        assert_eq!(steps(|_| Ok(true)), 0);
        assert_eq!(steps(|_| Err(io::ErrorKind::NotFound.into())), 0);
        assert_eq!(steps(|_| Ok(false)), 1);
    }

    pub(in super::super) fn port(protocol: &'static str, port: u16) -> Need {
        let what = "clients of shop/web".to_owned();
        Need::Port {
            protocol,
            port,
            what,
        }
    }

    fn rules(iptables: &str) -> Rules {
        Rules {
            iptables: Filter::read(iptables),
            native: Ruleset::default(),
            is_wide: iptables.contains(WIDE),
            is_flushed: false,
        }
    }

    #[test]
    fn a_firewall_that_passes_only_names_is_in_the_way() {
        let services = services("br-1");
        let rules = rules("-P INPUT DROP\n-A INPUT -p udp --dport 53 -j ACCEPT\n");
        let found = judge(&rules, &Tools::default(), [services].into());
        assert_eq!(found.check().status, CheckStatus::Fail);
    }

    #[test]
    fn only_what_is_kept_out_is_named_and_its_rule_lets_it_in() {
        let services = services("br-1");
        let needs = BTreeSet::from([services, port("tcp", 80), port("tcp", 8080)]);
        let mut text = "-P INPUT DROP\n-A INPUT -p tcp -m tcp --dport 80 -j ACCEPT\n".to_owned();
        let tools = Tools::default();
        let found = judge(&rules(&text), &tools, needs.clone());
        let check = found.check();
        assert_eq!(check.status, CheckStatus::Fail);
        assert!(check.detail.contains("port 8080/tcp") && !check.detail.contains("port 80/tcp"));
        assert!(found.are_lost_at_boot());
        for step in found.steps() {
            let inserted = step.to_string().replace("iptables -w -I INPUT", "-A INPUT");
            text += &format!("{inserted}\n");
        }
        let found = judge(&rules(&text), &tools, needs);
        assert_eq!(found.check().status, CheckStatus::Ok, "{found:?}");
        text += &format!("-A DUNLIN-SERVICES -m comment --comment \"{WIDE}\" -j ACCEPT\n");
        let found = judge(&rules(&text), &tools, BTreeSet::new());
        assert_eq!(found.check().status, CheckStatus::Warn, "{found:?}");
    }
}
