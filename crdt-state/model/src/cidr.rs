//! Networks of IP addresses.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use ipnet::IpNet;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use thiserror::Error;

/// A network without host bits. Unlike [`IpNet`], it is text in every stored form, and a single address is one too.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Cidr(IpNet);

#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error(
    "'{0}' is not a network; write an address, or one with the bits of its network as in 10.0.0.0/8"
)]
pub struct BadCidr(pub String);

impl Cidr {
    /// Clears the host bits; `None` if `prefix` is too long.
    pub fn new(address: IpAddr, prefix: u8) -> Option<Self> {
        Some(Self(IpNet::new(address, prefix).ok()?.trunc()))
    }

    /// The first address.
    pub fn address(&self) -> IpAddr {
        self.0.network()
    }

    pub fn last(&self) -> IpAddr {
        self.0.broadcast()
    }

    pub fn prefix(&self) -> u8 {
        self.0.prefix_len()
    }

    pub fn mask(&self) -> IpAddr {
        self.0.netmask()
    }

    /// Whether the network contains `address`. An IPv6-mapped address counts as its IPv4 address.
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(&address.to_canonical())
    }

    /// Whether every address of `other` is in this network.
    pub fn includes(&self, other: &Self) -> bool {
        self.0.contains(&other.0)
    }

    /// The fewest networks that have the same addresses.
    pub fn joined(networks: impl IntoIterator<Item = Self>) -> Vec<Self> {
        let networks = networks.into_iter().map(|network| network.0).collect();
        IpNet::aggregate(&networks).into_iter().map(Self).collect()
    }

    pub fn overlaps(&self, other: &Self) -> bool {
        if self.prefix() <= other.prefix() {
            self.contains(other.address())
        } else {
            other.contains(self.address())
        }
    }
}

impl fmt::Display for Cidr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl FromStr for Cidr {
    type Err = BadCidr;

    /// The library's parser would refuse prefixes such as `/008`, and all nodes must accept the same texts.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let network = match text.split_once('/') {
            Some((address, prefix)) => (address.parse().ok())
                .zip(prefix.parse().ok())
                .and_then(|(address, prefix)| Self::new(address, prefix)),
            None => text.parse::<IpAddr>().ok().map(|one| Self(one.into())),
        };
        network.ok_or_else(|| BadCidr(text.chars().take(80).collect()))
    }
}

impl Serialize for Cidr {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Cidr {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cidr(text: &str) -> Cidr {
        text.parse().unwrap()
    }

    #[test]
    fn networks_are_read_and_know_their_addresses() {
        for (text, shown) in [
            ("10.1.2.3/8", "10.0.0.0/8"),
            ("10.1.2.3", "10.1.2.3/32"),
            ("0.0.0.0/0", "0.0.0.0/0"),
            ("fd00::1/8", "fd00::/8"),
            ("::/0", "::/0"),
            ("10.0.0.0/008", "10.0.0.0/8"),
            ("::ffff:10.0.0.1", "::ffff:10.0.0.1/128"),
        ] {
            assert_eq!(cidr(text).to_string(), shown);
        }
        for bad in [
            "",
            "10.0.0.0/33",
            "::/129",
            "x/8",
            "10.0.0.0/",
            "10.0.0.0/-1",
        ] {
            assert!(bad.parse::<Cidr>().is_err(), "{bad}");
        }
        let ten = cidr("10.0.0.0/8");
        assert!(ten.contains([10, 255, 0, 1].into()) && !ten.contains([11, 0, 0, 1].into()));
        assert!(ten.contains("::ffff:10.0.0.1".parse().unwrap()));
        assert!(!ten.contains("fd00::1".parse().unwrap()));
    }

    #[test]
    fn stored_sets_are_ordered_by_family_address_and_prefix() {
        let ordered = ["9.0.0.0/24", "10.0.0.0/8", "10.0.0.0/16", "::/0"].map(cidr);
        assert!(ordered.is_sorted());
    }

    #[test]
    fn networks_overlap_when_one_is_in_the_other() {
        assert!(cidr("10.0.0.0/8").overlaps(&cidr("10.93.0.0/16")));
        assert!(cidr("10.93.0.0/16").overlaps(&cidr("10.0.0.0/8")));
        assert!(!cidr("10.92.0.0/16").overlaps(&cidr("10.93.0.0/16")));
        assert!(!cidr("::/0").overlaps(&cidr("0.0.0.0/0")));
    }
}
