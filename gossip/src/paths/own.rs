//! This node's own addresses: those of its interfaces, and those that others see.

use std::net::{IpAddr, SocketAddr};

use super::Paths;
use super::message::{Card, MAX_ADDRESSES};

#[derive(Debug)]
pub(super) struct Own {
    /// Starts with the announced address.
    local: Vec<SocketAddr>,
    /// Addresses at which members see this node, newest first.
    seen: Vec<SocketAddr>,
    /// The port that the router forwards to this node.
    mapped: Option<u16>,
    relays: bool,
    pub(super) is_leaf: bool,
}

/// Whether an address has a meaning only within one network.
pub fn is_private(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => {
            // 100.64.0.0/10 is for the NAT of carriers (RFC 6598).
            let is_shared = ip.octets()[0] == 100 && ip.octets()[1] & 0xc0 == 64;
            ip.is_private() || ip.is_loopback() || ip.is_link_local() || is_shared
        }
        IpAddr::V6(ip) => ip.is_loopback() || ip.is_unique_local() || ip.is_unicast_link_local(),
    }
}

impl Own {
    pub(super) fn new(relays: bool) -> Self {
        Self {
            local: Vec::new(),
            seen: Vec::new(),
            mapped: None,
            relays,
            is_leaf: false,
        }
    }

    pub(super) fn announced(&self) -> Option<SocketAddr> {
        self.local.first().copied()
    }

    pub(super) fn is_local(&self, address: SocketAddr) -> bool {
        self.local.contains(&address)
    }

    pub(super) fn is_translated(&self) -> bool {
        !self.seen.is_empty()
    }

    /// Whether the router has changed this node's port, as those do that choose one for each destination.
    pub(super) fn ports_change(&self) -> bool {
        let own = self.announced().map(|address| address.port());
        let newest = self.seen.first().map(SocketAddr::port);
        newest.is_some() && newest != own && newest != self.mapped
    }

    pub(super) fn is_seen_at(&mut self, address: SocketAddr) {
        if !self.is_local(address) {
            self.seen.retain(|known| *known != address);
            self.seen.insert(0, address);
            self.seen.truncate(MAX_ADDRESSES - 1);
        }
    }

    /// Whether a member may make this node ping that address.
    pub(super) fn may_ping(&self, address: SocketAddr) -> bool {
        let ip = address.ip();
        let on_loopback = self.announced().is_some_and(|own| own.ip().is_loopback());
        let is_host = !ip.is_unspecified() && !ip.is_multicast() && address.port() != 0;
        is_host && !self.is_local(address) && (on_loopback || !ip.is_loopback())
    }

    pub(super) fn card(&self, no_udp: bool) -> Card {
        let outside = self.seen.iter().find(|address| address.is_ipv4());
        let mapped = outside.zip(self.mapped);
        let mapped = mapped.map(|(address, port)| SocketAddr::new(address.ip(), port));
        Card {
            local: self.local.clone(),
            public: mapped.into_iter().chain(self.seen.clone()).collect(),
            ports_change: self.ports_change(),
            no_udp,
            no_relay: !self.relays || self.is_leaf,
            is_leaf: self.is_leaf,
        }
    }
}

impl Paths {
    /// Sets the addresses of this host's interfaces, starting with the one that it announces.
    pub fn set_addresses(&mut self, mut local: Vec<SocketAddr>, now: u64) {
        local.dedup();
        local.truncate(MAX_ADDRESSES);
        if local == self.own.local {
            return;
        }
        if self.own.announced() != local.first().copied() {
            self.own.seen.clear();
            self.own.mapped = None;
            self.calls.hurry();
            for peer in self.peers.values_mut() {
                peer.doubt(now);
            }
        }
        self.own.local = local;
        self.retry_direct(now);
    }

    /// Sets the port that the router forwards to this node.
    pub fn set_mapping(&mut self, port: Option<u16>, now: u64) {
        if std::mem::replace(&mut self.own.mapped, port) != port {
            self.retry_direct(now);
        }
    }
}
