//! Saves the addresses of members for the next start.
//!
//! Members cannot call a node behind a closed router, so that node finds its cluster only through these addresses.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use dunlin_gossip::membership;

use super::{Engine, MAX_PEERS};
use crate::io::{Effect, Write};

/// Milliseconds between two writes.
const INTERVAL_MS: u64 = 5_000;

/// So many addresses are written without that pause, since a node that has only a few may need each of them.
const FIRST_PEERS: usize = 8;

#[derive(Debug, Default)]
pub(super) struct KnownPeers {
    pub(super) addresses: BTreeSet<SocketAddr>,
    pub(super) due: Option<u64>,
    last: Option<u64>,
}

impl Engine {
    /// Joins through an address of the ticket. It is saved before a member answers, since the ticket is used up.
    pub(super) fn on_admitted(&mut self, address: SocketAddr, out: &mut Vec<Effect>) {
        self.remember_peer(address);
        self.on_join(address, out);
    }

    pub(super) fn on_join(&mut self, address: SocketAddr, out: &mut Vec<Effect>) {
        if self.is_leaf() {
            self.remember_peer(address);
        } else {
            self.membership_input(membership::Input::Join { address }, out);
        }
    }

    pub(super) fn remember_peer(&mut self, address: SocketAddr) {
        let known = &mut self.peers.addresses;
        if address == self.config.member.address || !known.insert(address) {
            return;
        }
        if known.len() > MAX_PEERS {
            // Evict any address but the new one; the choice does not matter.
            let other = known.iter().find(|a| **a != address).copied();
            if let Some(other) = other {
                known.remove(&other);
            }
        }
        if known.len() <= FIRST_PEERS {
            self.peers.due = Some(self.now.mono);
        }
        self.save_peers_soon();
    }

    pub(super) fn save_peers_soon(&mut self) {
        if self.peers.due.is_none() {
            let earliest = self.peers.last.map_or(0, |at| at + INTERVAL_MS);
            self.peers.due = Some(earliest.max(self.now.mono));
        }
    }

    /// Writes what waits to be saved, even if it is not due yet.
    pub(super) fn save_peers(&mut self, out: &mut Vec<Effect>) {
        if self.peers.due.take().is_none() {
            return;
        }
        self.peers.last = Some(self.now.mono);
        let addresses = self.peers.addresses.iter().copied().collect();
        let nodes = Write::Nodes(self.controller.known_nodes());
        let roster = Write::Roster(self.controller.roster_mut().take_unsaved());
        self.persist(vec![Write::Peers(addresses), nodes, roster], out);
    }
}
