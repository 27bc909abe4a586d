//! Finds the bridges of container engines on this host.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use serde_json::Value;

use super::firewall::output;

/// Internal networks have bridges of their own kind, which lead nowhere.
pub(super) const INTERNAL: &str = "dl+";

/// The device of Docker's default network, and the name patterns of its other networks, of internal ones, and of Podman's.
const KINDS: [&str; 4] = ["docker0", "br-+", INTERNAL, "podman+"];

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Bridge {
    pub(super) name: String,
    /// The pattern for rules, so that they also cover later networks.
    pub(super) kind: &'static str,
    pub(super) gateway: Ipv4Addr,
    pub(super) prefix: u8,
    pub(super) mtu: u64,
}

pub(super) fn kind_of(device: &str) -> Option<&'static str> {
    let matches = |kind: &&str| {
        kind.strip_suffix('+')
            .map_or(device == *kind, |start| device.starts_with(start))
    };
    KINDS.into_iter().find(matches)
}

pub(super) fn of_host() -> Vec<Bridge> {
    let shown =
        output(&["ip", "-json", "-4", "address", "show", "type", "bridge"]).unwrap_or_default();
    let all: Vec<Value> = serde_json::from_str(&shown).unwrap_or_default();
    all.iter().filter_map(Bridge::read).collect()
}

impl Bridge {
    fn read(shown: &Value) -> Option<Self> {
        let (name, first) = (shown["ifname"].as_str()?, &shown["addr_info"][0]);
        Some(Self {
            name: name.to_owned(),
            kind: kind_of(name)?,
            gateway: first["local"].as_str()?.parse().ok()?,
            prefix: first["prefixlen"]
                .as_u64()
                .filter(|prefix| (1..31).contains(prefix))? as u8,
            mtu: shown["mtu"].as_u64()?,
        })
    }

    fn subnet(&self) -> Ipv4Net {
        Ipv4Net::new_assert(self.gateway, self.prefix)
    }

    /// The subnet's lowest address, which no engine gives to a container.
    pub(super) fn lowest(&self) -> Ipv4Addr {
        self.subnet().network()
    }

    /// The address that an engine gives out last.
    pub(super) fn highest(&self) -> Ipv4Addr {
        self.subnet().hosts().next_back().unwrap_or(self.gateway)
    }
}
