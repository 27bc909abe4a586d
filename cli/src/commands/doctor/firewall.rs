//! Checks that this host's packet filter admits Dunlin's traffic: DNS and services for containers, other members, and
//! published ports. Docker's own published ports bypass these rules, so hosts usually have no rules for them.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::net::Ipv4Addr;
use std::process::Command;

use dunlin_api::{Check, CheckStatus, NodeStatus, PrivateNetworks, RouteList};
use dunlin_state::model::{Cidr, DIRECT_PORT, Protocol};

use super::engine_rules;
use super::filter::{Filter, Packet};
use super::managers::{Step, Tools};
use super::nft::Ruleset;

/// An address that stands for any external client (RFC 5737).
const ANY_CLIENT: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 77);

/// The device of Docker's default network, and the name patterns of its other networks and of internal ones.
const OF_ENGINES: [&str; 3] = ["docker0", "br-+", "dl+"];

/// The comment of the daemon's rule where the kernel cannot distinguish services from other programs.
const WIDE: &str = "dunlin: to all programs of this host";

/// The daemon's own table, which lets only members reach the port of the direct path.
const OF_DIRECT_PATH: &str = "ip dunlin-direct";

/// Incoming traffic that the firewall must allow.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Need {
    /// Containers reach the virtual addresses of services. This is the first address, where DNS is served.
    Services(Ipv4Addr, &'static str),
    /// Containers on these devices reach each other and the outside.
    Forward(&'static str),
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
    is_wide: bool,
    is_flushed: bool,
}

/// Checks the rules of this host. `None` if they cannot be read, for example without root.
pub(super) fn look(
    status: &NodeStatus,
    routes: &RouteList,
    private: &PrivateNetworks,
) -> Option<Findings> {
    let (mut rules, tools) = (Rules::read()?, Tools::find());
    tools.device().clone_into(&mut rules.native.way_out);
    let mut needs = needs(status, routes);
    needs.extend(direct_path(status, private, &tools));
    Some(judge(&rules, &tools, needs))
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
                table == OF_DIRECT_PATH || is_shared && matches!(table, "ip filter" | "ip6 filter")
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

fn judge(rules: &Rules, tools: &Tools, needs: BTreeSet<Need>) -> Findings {
    let missing = needs.into_iter().filter_map(|need| {
        let packet = need.packet(tools.device());
        if let Need::Forward(_) = need {
            let chains = rules.native.refusing_to_forward(packet).into_iter();
            let steps = Vec::from_iter(chains.flat_map(|chain| tools.open_chain(chain, &need)));
            return (!steps.is_empty()).then_some((need, steps));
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
            steps.extend(tools.open_iptables(&need));
        }
        let chains = packets
            .iter()
            .flat_map(|packet| rules.native.refusing(*packet));
        for chain in BTreeSet::from_iter(chains) {
            steps.extend(tools.open_chain(chain, &need));
        }
        (!steps.is_empty()).then_some((need, steps))
    });
    Findings {
        missing: missing.collect(),
        is_wide: rules.is_wide,
        is_flushed: rules.is_flushed,
    }
}

fn needs(status: &NodeStatus, routes: &RouteList) -> BTreeSet<Need> {
    let mut needs = BTreeSet::new();
    let resolver = status.dns.as_ref().and_then(|dns| dns.for_replicas.clone());
    if let Some(Ok(first)) = resolver.map(|address| address.parse::<Ipv4Addr>()) {
        let devices = OF_ENGINES.into_iter().filter(|device| exists(device));
        needs.extend(
            devices.flat_map(|device| [Need::Services(first, device), Need::Forward(device)]),
        );
    }
    let own = status.node.address.filter(|own| !own.ip().is_loopback());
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
    let Some(start) = device.strip_suffix('+') else {
        return fs::exists(format!("/proc/sys/net/ipv4/conf/{device}")).unwrap_or(false);
    };
    let all = fs::read_dir("/proc/sys/net/ipv4/conf")
        .into_iter()
        .flatten();
    let mut names = all
        .flatten()
        .map(|entry| entry.file_name().to_string_lossy().into_owned());
    // The devices that limit bandwidth are no bridges.
    names.any(|name| name.starts_with(start) && !name.starts_with("dlbw"))
}

impl Need {
    /// The first packet of this traffic; `outside` is the device that leads to other hosts.
    fn packet<'a>(&'a self, outside: &'a str) -> Packet<'a> {
        match self {
            Self::Services(first, device) => Packet {
                device: device.trim_end_matches('+'),
                from: Ipv4Addr::new(172, 17, 0, 2),
                to: *first,
                protocol: "udp",
                port: 53,
            },
            Self::Forward(device) => Packet {
                device: device.trim_end_matches('+'),
                from: Ipv4Addr::new(172, 17, 0, 2),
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
            Self::Forward(device) => {
                format!("containers (device {device}) from each other and the outside")
            }
            Self::Direct(subnet, ..) => {
                format!("the private network {subnet} from port {DIRECT_PORT}/udp")
            }
            Self::Services(first, device) => format!(
                "containers (device {device}) from names and services at {}",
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
            let blocked = !self.missing.is_empty();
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
        let fine = kept.is_empty();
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
                false => format!("keeps {}", kept.join("; ")),
            },
            fix: (!fine).then(|| {
                format!(
                    "`dunlin doctor --fix` as root runs: {}",
                    commands.join("; ")
                )
            }),
        }
    }

    fn steps(&self) -> Vec<Step> {
        let mut all: Vec<Step> = Vec::new();
        for step in self.missing.iter().flat_map(|(_, steps)| steps) {
            if !all.iter_mut().any(|before| before.absorb(step)) {
                all.push(step.clone());
            }
        }
        all
    }

    /// Adds the missing rules, and returns what was done.
    pub(super) fn mend(&self) -> io::Result<Vec<String>> {
        let mut done = Vec::new();
        for step in self.steps() {
            step.take()?;
            done.push(step.to_string());
        }
        Ok(done)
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
mod tests {
    use super::*;

    fn port(protocol: &'static str, port: u16) -> Need {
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
        let services = Need::Services(Ipv4Addr::new(10, 93, 0, 1), "br-+");
        let rules = rules("-P INPUT DROP\n-A INPUT -p udp --dport 53 -j ACCEPT\n");
        let found = judge(&rules, &Tools::default(), [services].into());
        assert_eq!(found.check().status, CheckStatus::Fail);
    }

    #[test]
    fn only_what_is_kept_out_is_named_and_its_rule_lets_it_in() {
        let services = Need::Services(Ipv4Addr::new(10, 93, 0, 1), "br-+");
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
