//! One rule of iptables, and whether it matches a client's first packet to a port that Docker publishes.

use std::net::IpAddr;

use dunlin_state::model::{Cidr, Protocol};

/// Targets after which the packet goes on to the next rule.
const PASSIVE: [&str; 11] = [
    "LOG", "NFLOG", "ULOG", "AUDIT", "MARK", "CONNMARK", "TCPMSS", "SET", "TRACE", "CLASSIFY",
    "LED",
];

/// The first packet of a connection, after Docker has replaced its destination by the container's.
pub(super) struct Packet<'a> {
    pub(super) protocol: Protocol,
    pub(super) target: u16,
    pub(super) published: u16,
    pub(super) client: Cidr,
    /// The device on which it arrives.
    pub(super) device: &'a str,
}

#[derive(Debug)]
pub(super) struct Rule {
    pub(super) text: String,
    pub(super) conditions: Vec<Condition>,
    pub(super) action: Action,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action {
    Continue,
    Accept,
    Return,
    Drop,
    /// To a chain, or to a target that is not known here.
    Jump(String),
    Goto(String),
}

#[derive(Debug)]
pub(super) struct Condition {
    is_negated: bool,
    pub(super) test: Test,
}

#[derive(Debug)]
pub(super) enum Test {
    Protocol(Protocol),
    Target(Vec<[u16; 2]>),
    Published(Vec<[u16; 2]>),
    Client(Cidr),
    Input(String),
    /// The same answer for all such packets; `None` if it cannot be told.
    Fixed(Option<bool>),
}

impl Rule {
    /// Reads the words after `-A CHAIN`.
    pub(super) fn read(text: &str, words: &[String]) -> Self {
        let mut rule = Self {
            text: text.to_owned(),
            conditions: Vec::new(),
            action: Action::Continue,
        };
        let mut words = words.iter().map(String::as_str).peekable();
        let mut is_negated = false;
        while let Some(option) = words.next() {
            match option {
                "!" => is_negated = true,
                "-m" | "--comment" => drop(words.next()),
                "-j" | "-g" => {
                    rule.action = Action::read(option, words.next().unwrap_or_default());
                    break;
                }
                _ => {
                    let is_value = |word: &&str| !word.starts_with(['-', '!']);
                    let values: Vec<&str> =
                        std::iter::from_fn(|| words.next_if(is_value)).collect();
                    rule.conditions.push(Condition {
                        is_negated: std::mem::take(&mut is_negated),
                        test: Test::read(option, &values).unwrap_or(Test::Fixed(None)),
                    });
                }
            }
        }
        rule
    }

    /// `None` if that cannot be told.
    pub(super) fn matches(&self, packet: &Packet<'_>) -> Option<bool> {
        let mut answer = Some(true);
        for condition in &self.conditions {
            match condition.test.holds(packet) {
                Some(holds) if holds == condition.is_negated => return Some(false),
                Some(_) => {}
                None => answer = None,
            }
        }
        answer
    }
}

impl Action {
    fn read(option: &str, name: &str) -> Self {
        match name {
            "ACCEPT" => Self::Accept,
            "RETURN" => Self::Return,
            "DROP" | "REJECT" => Self::Drop,
            _ if PASSIVE.contains(&name) => Self::Continue,
            _ if option == "-g" => Self::Goto(name.to_owned()),
            _ => Self::Jump(name.to_owned()),
        }
    }
}

impl Test {
    fn read(option: &str, values: &[&str]) -> Option<Self> {
        let value = *values.first()?;
        let has = |list: &str, word: &str| list.split(',').any(|one| one == word);
        Some(match option {
            "-p" | "--ctproto" => match value {
                "tcp" | "6" => Self::Protocol(Protocol::Tcp),
                "udp" | "17" => Self::Protocol(Protocol::Udp),
                _ => Self::Fixed(Some(matches!(value, "all" | "0"))),
            },
            "--dport" | "--dports" | "--ctreplsrcport" => Self::Target(ports(value)?),
            "--ctorigdstport" => Self::Published(ports(value)?),
            "-s" | "--ctorigsrc" => Self::Client(value.parse().ok()?),
            "-i" => Self::Input(value.to_owned()),
            "-o" => Self::Fixed(leads_to_container(value)),
            "-d" => Self::Fixed(has_container(value.parse().ok()?)),
            "--ctstate" | "--state" => Self::Fixed(Some(has(value, "NEW") || has(value, "DNAT"))),
            "--ctdir" => Self::Fixed(Some(value == "ORIGINAL")),
            "--tcp-flags" => {
                let seen = if has(value, "SYN") { "SYN" } else { "NONE" };
                Self::Fixed(Some(*values.get(1)? == seen))
            }
            _ => return None,
        })
    }

    fn holds(&self, packet: &Packet<'_>) -> Option<bool> {
        let has = |ranges: &[[u16; 2]], port| {
            let mut ranges = ranges.iter();
            ranges.any(|[first, last]| (*first..=*last).contains(&port))
        };
        Some(match self {
            Self::Protocol(protocol) => *protocol == packet.protocol,
            Self::Target(ranges) => has(ranges, packet.target),
            Self::Published(ranges) => has(ranges, packet.published),
            Self::Client(network) => network.includes(&packet.client),
            Self::Input(name) => match name.strip_suffix('+') {
                Some(prefix) => packet.device.starts_with(prefix),
                None => packet.device == name,
            },
            Self::Fixed(answer) => return *answer,
        })
    }
}

/// Reads `80,8000:8080`.
fn ports(list: &str) -> Option<Vec<[u16; 2]>> {
    let range = |text: &str| {
        let (first, last) = text.split_once(':').unwrap_or((text, text));
        Some([first.parse().ok()?, last.parse().ok()?])
    };
    list.split(',').map(range).collect()
}

/// Whether this name or pattern means devices of containers. A host's own bridges have names such as `br0` or `br-lan`.
pub(super) fn is_bridge(name: &str) -> bool {
    let is_id = |id: &str| id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    let id = name.strip_prefix("br-").or(name.strip_prefix("dl"));
    let mut usual = ["docker", "veth", "podman", "dunlin"].into_iter();
    name == "br-+" || id.is_some_and(is_id) || usual.any(|prefix| name.starts_with(prefix))
}

fn leads_to_container(device: &str) -> Option<bool> {
    let mut uplinks = [
        "eth",
        "en",
        "wl",
        "ww",
        "bond",
        "ppp",
        "tun",
        "wg",
        "tailscale",
        "zt",
    ]
    .into_iter();
    // Any other may be a bridge that a Compose file has named.
    uplinks
        .any(|prefix| device.starts_with(prefix))
        .then_some(false)
}

/// Whether the container's address is in this network.
fn has_container(network: Cidr) -> Option<bool> {
    let is = |text: &str, test: fn(&Cidr, &Cidr) -> bool| {
        text.parse().is_ok_and(|known| test(&network, &known))
    };
    if is("172.16.0.0/12", Cidr::includes) {
        return Some(true);
    }
    // Containers may have public IPv6 addresses.
    let mut possible = ["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "::/0"].into_iter();
    if possible.any(|range| is(range, Cidr::overlaps)) {
        None
    } else {
        Some(false)
    }
}

/// Whether a rule with this source is about containers. Their network may be gone, as after `docker compose down`.
pub(super) fn is_of_containers(source: Cidr, bridges: &[Cidr]) -> bool {
    // Docker's range goes up to 172.31.0.0/16, but there the hosts of AWS are likelier.
    let is_usual =
        |address| matches!(address, IpAddr::V4(ip) if matches!(ip.octets(), [172, 17..=30, ..]));
    let is_bridges = |subnet: &Cidr| subnet.includes(&source);
    is_usual(source.address()) && is_usual(source.last())
        || source.to_string() == "172.16.0.0/12"
        || bridges.iter().any(is_bridges)
}
