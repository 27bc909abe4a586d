//! The virtual disk. Synced writes survive a crash; unsynced writes may or may not.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use bytes::Bytes;
use dunlin_core::cluster::roster::Entry;
use dunlin_core::io::{KnownNodes, Recovered, Write};
use dunlin_core::lease::Memory;
use dunlin_gossip::replication::PersistId;
use dunlin_state::desired::SiteHistories;
use dunlin_state::model::{Claim, HeldVolume, KeptData, NodeId, Notice, Progress};

use crate::runtime::Data;

#[derive(Debug, Default, Clone)]
pub struct Disk {
    document: Option<Bytes>,
    changes: Vec<Bytes>,
    claims: Vec<Claim>,
    peers: Vec<SocketAddr>,
    nodes: KnownNodes,
    roster: BTreeMap<NodeId, Entry>,
    volumes: Vec<HeldVolume>,
    forgot: Option<bool>,
    parts: Memory,
    notices: Vec<Notice>,
    sites: SiteHistories,
    holders: BTreeMap<NodeId, Bytes>,
    boot: u64,
    unsynced: Vec<(PersistId, Vec<Write>)>,
    /// Data that was replaced or set aside, with its records.
    pub(crate) kept: Vec<(KeptData, Data)>,
    /// The counts of readings, in a file beside the volumes.
    pub(crate) progress: Progress,
    /// Whether writes fail.
    pub full: bool,
    /// Until this time, in simulated microseconds, every sync takes seconds.
    pub slow_until: u64,
}

impl Disk {
    /// Increases the boot counter, which is synced at once.
    pub fn next_boot(&mut self) -> u64 {
        self.boot += 1;
        self.boot
    }

    /// Makes the next boot epoch later than those of another disk, as the clock does for a daemon.
    pub(crate) fn boot_after(&mut self, other: &Self) {
        self.boot = self.boot.max(other.boot);
    }

    /// Loses the state file. The boot counter, the progress and the kept data are separate files and survive.
    pub fn lose(&mut self) {
        *self = Self {
            boot: self.boot,
            kept: std::mem::take(&mut self.kept),
            progress: std::mem::take(&mut self.progress),
            ..Self::default()
        };
    }

    /// Queues writes that are not synced yet.
    pub fn submit(&mut self, id: PersistId, writes: Vec<Write>) {
        self.unsynced.push((id, writes));
    }

    /// Syncs one request and all earlier ones. Returns whether the disk accepted the writes.
    pub fn sync(&mut self, id: PersistId) -> bool {
        let Some(at) = self.unsynced.iter().position(|(pending, _)| *pending == id) else {
            return !self.full;
        };
        if self.full {
            self.unsynced.remove(at);
            return false;
        }
        for (_, writes) in self.unsynced.drain(..=at).collect::<Vec<_>>() {
            writes.into_iter().for_each(|write| self.apply(write));
        }
        true
    }

    /// Simulates a power loss in which the first `kept` unsynced requests reach the disk.
    pub fn crash(&mut self, kept: usize) {
        let kept = kept.min(self.unsynced.len());
        let pending = std::mem::take(&mut self.unsynced);
        if !self.full {
            for (_, writes) in pending.into_iter().take(kept) {
                writes.into_iter().for_each(|write| self.apply(write));
            }
        }
    }

    pub fn pending(&self) -> usize {
        self.unsynced.len()
    }

    pub fn recover(&self) -> Recovered {
        let document = match &self.document {
            Some(saved) => Some((saved.clone(), self.changes.clone())),
            None if self.changes.is_empty() => None,
            None => Some((Bytes::new(), self.changes.clone())),
        };
        Recovered {
            forgot: self.forgot.unwrap_or(document.is_none() && self.boot > 1),
            document,
            claims: self.claims.clone(),
            peers: self.peers.clone(),
            nodes: self.nodes.clone(),
            roster: self.roster.clone(),
            volumes: self.volumes.clone(),
            parts: self.parts.clone(),
            notices: self.notices.clone(),
            sites: self.sites.clone(),
            holders: self.holders.values().cloned().collect(),
            rules: None,
            progress: self.progress.clone(),
        }
    }

    fn apply(&mut self, write: Write) {
        match write {
            Write::Document(saved) => {
                self.document = Some(saved);
                self.changes.clear();
            }
            Write::Change(change) => self.changes.push(change),
            Write::Claims(claims) => self.claims = claims,
            Write::Peers(peers) => self.peers = peers,
            Write::Roster(entries) => {
                for (node, entry) in entries {
                    self.roster.remove(&node);
                    self.roster.extend(entry.map(|entry| (node, entry)));
                }
            }
            Write::Nodes(nodes) => self.nodes = nodes,
            Write::Volumes(volumes) => self.volumes = volumes,
            Write::Forgot(forgot) => self.forgot = Some(forgot),
            Write::Parts(parts) => self.parts = parts,
            Write::Notices(notices) => self.notices = notices,
            Write::Sites(sites) => self.sites = sites,
            Write::Holder(node, bytes) if bytes.is_empty() => drop(self.holders.remove(&node)),
            Write::Holder(node, bytes) => drop(self.holders.insert(node, bytes)),
        }
    }
}
