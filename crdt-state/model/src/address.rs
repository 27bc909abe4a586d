//! The addresses of containers that are valid on all hosts.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use super::{Cidr, DEFAULT_NETWORK, NetworkOptions, RuntimeKind, ServiceKey, ServiceSpec};

/// A network with its subnet. Each host that runs one of its containers has a bridge for it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Segment {
    /// The network's full name, followed by `#` and [a hash](NetworkOptions::hash) if it has options. A bridge cannot
    /// change, so other options make another segment.
    pub name: String,
    pub subnet: Cidr,
}

impl Segment {
    /// The first addresses of a subnet are left to the gateway and to containers that Dunlin does not start.
    pub const RESERVED_PREFIX: u8 = 28;

    pub fn name_of(network: &str, options: &NetworkOptions) -> String {
        match options.hash() {
            Some(hash) => format!("{network}#{hash}"),
            None => network.to_owned(),
        }
    }

    /// The network's full name.
    pub fn network(&self) -> &str {
        self.name
            .split_once('#')
            .map_or(&self.name, |(name, _)| name)
    }
}

/// The address of a container in one network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnAddress {
    pub segment: Segment,
    pub ip: Ipv4Addr,
    /// When it was chosen, in milliseconds since the Unix epoch. The older one stays in a conflict.
    pub since: u64,
}

impl OwnAddress {
    /// As many as a service has networks.
    pub const MAX_PER_CLAIM: usize = 128;
}

/// Whether a node carries the packets of containers to other hosts, and which subnets suit it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PacketFacts {
    /// Why it carries none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<String>,
    /// The `default-address-pools` of its container engine.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub pools: Vec<Cidr>,
    /// The parts of its pools that the host uses otherwise.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub taken: Vec<Cidr>,
    /// Why it cannot enforce rules for calls and bandwidth.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub no_rules: Option<String>,
    /// The ports that its chain `DOCKER-USER` filters.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub filters: Vec<super::PortFilter>,
}

impl PacketFacts {
    /// Limit for each of the lists.
    pub const MAX_SUBNETS: usize = 128;

    /// The ranges for subnets, in the order in which they are filled.
    ///
    /// The default ones lie in Docker's range, which firewalls and lists of trusted proxies name. Those come first that
    /// Docker reaches late and few Compose files ask for. The last is for hosts on which Docker has used up its range.
    pub fn ranges(&self) -> Vec<Cidr> {
        if !self.pools.is_empty() {
            return self.pools.clone();
        }
        let usual = [(26, 15), (29, 16), (24, 15), (22, 15), (18, 15), (20, 15)];
        let range = |(second, prefix)| Cidr::new([172, second, 0, 0].into(), prefix);
        usual
            .into_iter()
            .filter_map(range)
            .chain(Cidr::new([10, 94, 0, 0].into(), 15))
            .collect()
    }
}

impl ServiceSpec {
    /// The networks in which a container has an address, by their full names, with its options for each.
    pub fn attachments(&self, service: &ServiceKey) -> BTreeMap<String, NetworkOptions> {
        let container = self.container.as_deref();
        let is_process = self.runtime == RuntimeKind::Process || self.image.is_empty();
        if is_process || container.is_some_and(|options| options.network_mode.is_some()) {
            return BTreeMap::new();
        }
        let options = |name: &str| {
            let found = container.and_then(|options| options.network_options.get(name));
            found.cloned().unwrap_or_default()
        };
        let namespace = service.namespace();
        if self.networks.is_empty() {
            return [(
                format!("{namespace}/{DEFAULT_NETWORK}"),
                options(DEFAULT_NETWORK),
            )]
            .into();
        }
        let networks = self.networks.iter();
        networks
            .map(|network| (network.full(namespace), options(&network.to_string())))
            .collect()
    }
}
