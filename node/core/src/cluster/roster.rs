//! Remembers every member until it is removed.
//!
//! Registers live in memory, and that of a silent node is dropped after a day. The roster keeps on disk what is needed to
//! list such a node, to name it in a command, and to count it. It is not desired state: devices come and go all day,
//! and no node with the right to write need be up then.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::desired::Desired;
use dunlin_state::model::LEAF_LABEL;
use dunlin_state::model::{Facts, NodeId, NodeRegister, NodeReport, Version, roams};
use dunlin_state::observed;
use dunlin_state::route::ZONE_LABEL;

use serde::{Deserialize, Serialize};

use super::liveness::NodeHealth;

/// Twice the design size of a fleet. Any member can invent nodes.
pub(crate) const MAX_ENTRIES: usize = 4_096;

/// Bytes of an entry. A larger one keeps only the node's name and release.
const MAX_ENTRY_BYTES: usize = 4_096;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Entry {
    /// What its last report said about the host, without the work on it.
    pub host: NodeReport,
    /// Its last contact, in milliseconds since the Unix epoch; zero if that is unknown.
    pub seen: u64,
    pub left: bool,
    /// When its daemon first started after its last shutdown, by its own clock.
    pub resumed_at: u64,
}

/// A node asks a peer about members that went away while it was away itself, or before it joined.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Message {
    /// Members, each with the last contact that the sender knows of.
    Ask(Vec<(NodeId, u64)>),
    Answer(Vec<(NodeId, Entry)>),
}

/// All members but this node.
#[derive(Debug, Default)]
pub(crate) struct Roster {
    entries: BTreeMap<NodeId, Entry>,
    present: BTreeSet<NodeId>,
    unsaved: BTreeSet<NodeId>,
    /// A leaf finds its uplinks and its peers by these after a restart.
    keeps_addresses: bool,
    /// Whether a member has come, gone or changed since the sites were last derived.
    pub(crate) has_changed: bool,
}

pub(crate) fn is_roaming(desired: &Desired, node: NodeId, host: &NodeReport) -> bool {
    let of_cluster = desired.nodes.get(&node).map(|intent| &intent.labels);
    let label = |name: &str| {
        of_cluster
            .and_then(|labels| labels.get(name))
            .or(host.labels.get(name))
    };
    host.is_leaf() || roams(label)
}

/// The part of a report that an entry keeps; `None` if no register could have it.
pub(crate) fn host_of(node: NodeId, report: &NodeReport) -> Option<NodeReport> {
    let least = NodeReport {
        name: report.name.clone(),
        dunlin_version: report.dunlin_version.clone(),
        feature_level: report.feature_level,
        stopping: report.stopping,
        has_backup_key: report.has_backup_key,
        labels: report
            .labels
            .iter()
            .filter(|(key, _)| [LEAF_LABEL, ZONE_LABEL].contains(&key.as_str()))
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect(),
        disk_ok: true,
        ..NodeReport::default()
    };
    let report = NodeReport {
        labels: report.labels.clone(),
        facts: Facts {
            packets: None,
            ..report.facts.clone()
        },
        capacity: report.capacity,
        runtimes: report.runtimes.clone(),
        ..least.clone()
    };
    let register = NodeRegister {
        node,
        version: Version::default(),
        report,
    };
    observed::check(&register).ok()?;
    Some(if observed::size(&register) > MAX_ENTRY_BYTES {
        least
    } else {
        register.report
    })
}

impl Roster {
    pub(crate) fn of(entries: BTreeMap<NodeId, Entry>, keeps_addresses: bool) -> Self {
        Self {
            entries,
            keeps_addresses,
            has_changed: true,
            ..Self::default()
        }
    }

    pub(crate) fn entries(&self) -> &BTreeMap<NodeId, Entry> {
        &self.entries
    }

    /// Those that have not left.
    pub(crate) fn members(&self) -> impl Iterator<Item = (NodeId, &Entry)> + Clone {
        self.entries
            .iter()
            .filter(|(_, entry)| !entry.left)
            .map(|(node, entry)| (*node, entry))
    }

    /// The entry of a node, marked for saving. When the roster is full, a node that has left makes room.
    fn edit(&mut self, node: NodeId) -> Option<&mut Entry> {
        if self.entries.len() >= MAX_ENTRIES && !self.entries.contains_key(&node) {
            let (left, _) = self.entries.iter().find(|(_, entry)| entry.left)?;
            self.remove(*left);
        }
        self.unsaved.insert(node);
        Some(self.entries.entry(node).or_default())
    }

    /// Returns whether the entry has changed.
    pub(crate) fn note_report(&mut self, node: NodeId, report: &NodeReport) -> bool {
        let address = report.address.filter(|_| self.keeps_addresses);
        if let Some(host) = host_of(node, report).map(|host| NodeReport { address, ..host })
            && self
                .entries
                .get(&node)
                .is_none_or(|known| known.host != host)
            && let Some(entry) = self.edit(node)
        {
            if entry.host.stopping && !host.stopping {
                entry.resumed_at = report.started_at;
            }
            entry.host = host;
            self.has_changed = true;
            return true;
        }
        false
    }

    pub(crate) fn note_health(&mut self, node: NodeId, health: NodeHealth, wall: u64) {
        let is_news = match health {
            NodeHealth::Alive => self.entries.contains_key(&node) && self.present.insert(node),
            NodeHealth::Suspect => false,
            NodeHealth::Gone => self.present.remove(&node),
            NodeHealth::Left => self.present.remove(&node) || self.entries.contains_key(&node),
        };
        if is_news && let Some(entry) = self.edit(node) {
            let had_left = entry.left;
            (entry.seen, entry.left) = (wall, health == NodeHealth::Left);
            self.has_changed |= had_left != (health == NodeHealth::Left);
        }
    }

    /// Records the contact with all present members, in case this node loses power.
    pub(crate) fn refresh(&mut self, wall: u64) {
        for node in self.present.clone() {
            if let Some(entry) = self.edit(node) {
                entry.seen = wall;
            }
        }
    }

    pub(crate) fn remove(&mut self, node: NodeId) {
        self.has_changed = true;
        self.present.remove(&node);
        self.unsaved
            .extend(self.entries.remove(&node).map(|_| node));
    }

    pub(crate) fn is_unsaved(&self) -> bool {
        !self.unsaved.is_empty()
    }

    pub(crate) fn take_unsaved(&mut self) -> Vec<(NodeId, Option<Entry>)> {
        let nodes = std::mem::take(&mut self.unsaved).into_iter();
        nodes
            .map(|node| (node, self.entries.get(&node).cloned()))
            .collect()
    }

    /// The absent members, and the admitted nodes of which nothing is known here.
    pub(crate) fn questions(
        &self,
        admitted: impl Iterator<Item = NodeId>,
    ) -> BTreeMap<NodeId, u64> {
        let absent = self
            .members()
            .filter(|(node, _)| !self.present.contains(node))
            .map(|(node, entry)| (node, entry.seen));
        let unknown = admitted
            .filter(|node| !self.entries.contains_key(node))
            .map(|node| (node, 0));
        absent.chain(unknown).take(MAX_ENTRIES).collect()
    }

    pub(crate) fn answer(&self, asked: Vec<(NodeId, u64)>) -> Vec<(NodeId, Entry)> {
        /// Milliseconds by which nodes differ in noticing the same departure.
        const SAME_MS: u64 = 120_000;
        let asked = BTreeMap::from_iter(asked.into_iter().take(MAX_ENTRIES));
        let newer = asked.into_iter().filter_map(|(node, seen)| {
            let entry = self.entries.get(&node)?;
            (entry.left || entry.seen > seen.saturating_add(SAME_MS)).then(|| (node, entry.clone()))
        });
        // Half of them fit one message, and the next question gets the rest.
        newer.take(MAX_ENTRIES / 2).collect()
    }

    /// Takes a peer's entry. It is not signed, so it cannot rename a node that is known here.
    pub(crate) fn learn(&mut self, node: NodeId, theirs: &Entry, wall: u64) {
        if !self.entries.contains_key(&node) {
            self.note_report(node, &theirs.host);
        }
        let is_newer = self
            .entries
            .get(&node)
            .is_some_and(|known| known.seen <= theirs.seen);
        if is_newer
            && !self.present.contains(&node)
            && let Some(entry) = self.edit(node)
        {
            (entry.seen, entry.left) = (theirs.seen.min(wall), theirs.left);
            self.has_changed = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VAN: NodeId = NodeId::from_bytes([1; 32]);
    const DAY: u64 = 86_400_000;

    fn named(name: &str) -> NodeReport {
        NodeReport {
            name: name.to_owned(),
            ..NodeReport::default()
        }
    }

    fn after(name: &str, end: NodeHealth, at: u64) -> Roster {
        let mut roster = Roster::default();
        roster.note_report(VAN, &named(name));
        roster.note_health(VAN, NodeHealth::Alive, 1);
        roster.note_health(VAN, end, at);
        roster
    }

    fn ask(asker: &mut Roster, peer: &Roster) -> usize {
        let answer = peer.answer(Vec::from_iter(asker.questions([VAN].into_iter())));
        for (node, entry) in &answer {
            asker.learn(*node, entry, 9 * DAY);
        }
        answer.len()
    }

    #[test]
    fn a_newcomer_learns_of_an_absent_member_once() {
        let (mut new, hub) = (Roster::default(), after("van", NodeHealth::Gone, DAY));
        assert_eq!([ask(&mut new, &hub), ask(&mut new, &hub)], [1, 0]);
        assert_eq!(new.entries, hub.entries);
    }

    #[test]
    fn a_peer_can_report_a_departure_but_no_other_name_and_no_future() {
        let mut mine = after("van", NodeHealth::Gone, DAY);
        ask(&mut mine, &after("other", NodeHealth::Left, 99 * DAY));
        let entry = &mine.entries[&VAN];
        assert_eq!(
            (entry.host.name.as_str(), entry.seen, entry.left),
            ("van", 9 * DAY, true)
        );
    }

    #[test]
    fn the_first_start_after_a_shutdown_is_remembered() {
        let mut roster = Roster::default();
        for (started_at, stopping) in [(1, false), (1, true), (5, false), (9, false)] {
            roster.note_report(
                VAN,
                &NodeReport {
                    started_at,
                    stopping,
                    ..named("van")
                },
            );
        }
        assert_eq!(roster.entries[&VAN].resumed_at, 5);
    }

    #[test]
    fn invented_nodes_displace_no_member() {
        let mut roster = after("van", NodeHealth::Gone, DAY);
        for number in 0..2 * MAX_ENTRIES {
            roster.note_report(
                NodeId::from_bytes(blake3::hash(&number.to_be_bytes()).into()),
                &named("x"),
            );
        }
        assert!(roster.entries.len() == MAX_ENTRIES && roster.entries.contains_key(&VAN));
    }
}
