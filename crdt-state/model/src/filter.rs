//! Ports that a host's firewall closes when Docker publishes them.
//!
//! Docker forwards a published port, so its clients pass the chain `DOCKER-USER`. The clients of Dunlin's listeners do not.

use serde::{Deserialize, Serialize};

use super::{Cidr, Protocol};

/// Ports for which the chain `DOCKER-USER` may drop the same clients.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PortFilter {
    /// TCP or UDP.
    pub protocol: Protocol,
    /// The first and the last of each range of ports in containers.
    pub targets: Vec<[u16; 2]>,
    /// The first and the last of each range of ports on the host.
    pub published: Vec<[u16; 2]>,
    /// The clients that pass. Absent if no list of networks can say that.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<Vec<String>>))]
    pub admitted: Option<Vec<Cidr>>,
    /// A rule that drops the others, as `iptables -S` shows it.
    pub rule: String,
}

impl PortFilter {
    /// Limit for the filters of one host, and for each list in a filter.
    pub const MAX: usize = 64;

    /// Longest rule, in bytes.
    pub const MAX_RULE: usize = 256;

    pub fn covers(&self, protocol: Protocol, target: u16, published: u16) -> bool {
        let has = |ranges: &[[u16; 2]], port| {
            let mut ranges = ranges.iter();
            ranges.any(|[first, last]| (*first..=*last).contains(&port))
        };
        self.protocol == protocol && has(&self.targets, target) && has(&self.published, published)
    }
}
