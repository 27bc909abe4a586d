//! Both sides of joining without a ticket: the clusters that an empty host sees, and the hosts that a member lists.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::str::FromStr;

use dunlin_state::model::WaitingHost;
use dunlin_trust::{ClusterId, Malformed};
use serde::{Deserialize, Serialize};

/// Milliseconds for which a host looks around before it chooses. mDNS asks twice in that time.
const SETTLE_MS: u64 = 1_200;
/// Milliseconds after which a silent daemon is out of sight, and a silent host off the list.
const SILENT_MS: u64 = 15_000;
/// Milliseconds between two visits to a cluster: with consent, and without.
const EAGER_MS: u64 = 500;
const IDLE_MS: u64 = 5_000;
/// Milliseconds between two visits to a daemon that does not matter now.
const RARE_MS: u64 = 30_000;
/// Milliseconds between two mDNS queries: at first, and at most with and without consent. Every daemon answers each.
const QUERY_FIRST_MS: u64 = 500;
const QUERY_EAGER_MS: u64 = 8_000;
const QUERY_IDLE_MS: u64 = 60_000;
const MAX_VISITS: usize = 8;
/// Entries of one address, so that a single device cannot fill the list.
const MAX_OF_ADDRESS: usize = 4;

/// The clusters that a host has agreed to join.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Consent {
    #[default]
    None,
    Any,
    Only(ClusterId),
}

impl Consent {
    /// Whether the text is meant as consent, and not as a ticket or a file.
    pub fn is_meant(text: &str) -> bool {
        matches!(text, "auto" | "none") || text.starts_with("auto:")
    }
}

impl FromStr for Consent {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        match (text, text.strip_prefix("auto:")) {
            ("none", _) => Ok(Self::None),
            ("auto", _) => Ok(Self::Any),
            (_, Some(id)) => id.parse().map(Self::Only),
            (_, None) => Err(Malformed("use auto, auto:CLUSTER or none")),
        }
    }
}

impl std::fmt::Display for Consent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::None => f.write_str("none"),
            Self::Any => f.write_str("auto"),
            Self::Only(cluster) => write!(f, "auto:{cluster}"),
        }
    }
}

/// Every new daemon founds a cluster of its own. Of the clusters in sight, only those at the latest stage count.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// An empty daemon that wants to join another one.
    Joining,
    Empty,
    /// The cluster has members, services, users or tickets.
    InUse,
}

/// A daemon's answer to a visit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sighting {
    pub cluster: ClusterId,
    pub name: String,
    pub stage: Stage,
    /// Whether the cluster has admitted this host.
    pub admits: bool,
}

#[derive(Debug, Default)]
struct Neighbour {
    asked: Option<u64>,
    failures: u32,
    answer: Option<(Sighting, u64)>,
}

/// What an empty host knows of the daemons on its LAN.
#[derive(Debug, Default)]
pub struct Search {
    neighbours: BTreeMap<SocketAddr, Neighbour>,
    /// When the first of them appeared. The network may come up long after the daemon.
    since: Option<u64>,
    /// When the last mDNS query was sent, and the pause after it.
    query: Option<(u64, u64)>,
}

impl Search {
    /// Whether to send an mDNS query now. A cluster in sight does not end the queries: the answer of a second one may
    /// have been lost.
    pub fn take_query(&mut self, consent: Consent, now: u64) -> bool {
        let longest = match consent {
            Consent::None => QUERY_IDLE_MS,
            Consent::Any | Consent::Only(_) => QUERY_EAGER_MS,
        };
        let pause = match self.query {
            Some((sent, pause)) if now < sent + pause => return false,
            Some((_, pause)) => longest.min(2 * pause),
            None => QUERY_FIRST_MS,
        };
        self.query = Some((now, pause));
        true
    }

    /// Takes the daemons that mDNS knows, and returns those to visit now.
    pub fn due(
        &mut self,
        found: &BTreeSet<SocketAddr>,
        consent: Consent,
        now: u64,
    ) -> Vec<SocketAddr> {
        self.neighbours.retain(|address, _| found.contains(address));
        for address in found {
            self.neighbours.entry(*address).or_default();
        }
        if self.since.is_none() && !found.is_empty() {
            self.query = None;
        }
        self.since = self.since.or(Some(now)).filter(|_| !found.is_empty());
        let contacts: BTreeSet<_> = self
            .candidates(consent)
            .map(|(address, _)| address)
            .collect();
        let mut due = Vec::new();
        for (address, neighbour) in &mut self.neighbours {
            let interval = match (neighbour.failures, contacts.contains(address), consent) {
                (failures @ 1.., ..) => EAGER_MS << failures.min(6),
                (_, false, _) => RARE_MS,
                (_, true, Consent::None) => IDLE_MS,
                (_, true, _) => EAGER_MS,
            };
            let at = neighbour.asked.map_or(0, |asked| asked + interval);
            if at <= now {
                due.push((at, *address, neighbour));
            }
        }
        due.sort_by_key(|(at, ..)| *at);
        let visits = due
            .into_iter()
            .take(MAX_VISITS)
            .map(|(_, address, neighbour)| {
                neighbour.asked = Some(now);
                address
            });
        visits.collect()
    }

    pub fn answered(&mut self, address: SocketAddr, sighting: Option<Sighting>, now: u64) {
        let Some(neighbour) = self.neighbours.get_mut(&address) else {
            return;
        };
        match sighting {
            Some(sighting) => (neighbour.answer, neighbour.failures) = (Some((sighting, now)), 0),
            None => {
                neighbour.failures = neighbour.failures.saturating_add(1);
                neighbour.answer.take_if(|(_, at)| now >= *at + SILENT_MS);
            }
        }
    }

    /// Visits all daemons anew, so that they learn of a change of consent, and this host of theirs.
    pub fn hurry(&mut self) {
        self.query = None;
        for neighbour in self.neighbours.values_mut() {
            neighbour.asked = None;
        }
    }

    /// One member of each cluster that this host might join.
    fn candidates(&self, consent: Consent) -> impl Iterator<Item = (SocketAddr, &Sighting)> {
        let mut all: Vec<_> = self
            .neighbours
            .iter()
            .filter_map(|(address, neighbour)| {
                let (sighting, _) = neighbour.answer.as_ref()?;
                let is_other = matches!(consent, Consent::Only(id) if id != sighting.cluster);
                (!is_other).then_some((neighbour.failures, *address, sighting))
            })
            .collect();
        let latest = all.iter().map(|(.., sighting)| sighting.stage).max();
        all.retain(|(.., sighting)| Some(sighting.stage) == latest);
        // Only some members may be able to give this host its role.
        all.sort_by_key(|(failures, _, sighting)| {
            (sighting.cluster.0, *failures, !sighting.admits)
        });
        all.dedup_by_key(|(.., sighting)| sighting.cluster);
        all.into_iter()
            .map(|(_, address, sighting)| (address, sighting))
    }

    /// The clusters among which this host has to choose.
    pub fn clusters(&self, consent: Consent) -> Vec<(SocketAddr, &Sighting)> {
        self.candidates(consent)
            .filter(|(_, sighting)| sighting.stage != Stage::Joining)
            .collect()
    }

    /// The cluster to join now: the only one, if both sides have agreed.
    pub fn choice(&self, consent: Consent, now: u64) -> Option<(SocketAddr, ClusterId)> {
        let is_sure = match consent {
            Consent::None => false,
            Consent::Only(_) => true,
            Consent::Any => {
                now >= self.since? + SETTLE_MS
                    && self
                        .neighbours
                        .values()
                        .all(|neighbour| neighbour.asked.is_some())
            }
        };
        match self.clusters(consent)[..] {
            [(address, only)] if is_sure && only.admits => Some((address, only.cluster)),
            _ => None,
        }
    }
}

/// The hosts that have visited a member lately, by the keys of their tickets.
#[derive(Debug, Default)]
pub struct WaitingList(BTreeMap<String, (WaitingHost, u64)>);

impl WaitingList {
    /// A full list keeps its entries, so a flood cannot displace the hosts that wait already.
    pub fn note(&mut self, host: WaitingHost, now: u64) {
        let beside = self
            .0
            .values()
            .filter(|(known, _)| known.address == host.address);
        let has_room = self.0.len() < WaitingHost::MAX && beside.count() < MAX_OF_ADDRESS;
        if has_room || self.0.contains_key(&host.invite) {
            self.0.insert(host.invite.clone(), (host, now));
        }
    }

    pub fn remove(&mut self, invite: &str) {
        self.0.remove(invite);
    }

    pub fn hosts(&mut self, now: u64) -> Vec<WaitingHost> {
        self.0.retain(|_, (_, at)| now < *at + SILENT_MS);
        self.0.values().map(|(host, _)| host.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(host: u8) -> SocketAddr {
        ([10, 0, 0, host], 7401).into()
    }

    fn seeing(daemons: &[(u8, Stage, bool)]) -> Search {
        let mut search = Search::default();
        let found = (0..daemons.len() as u8).map(at).collect();
        for (address, (cluster, stage, admits)) in
            search.due(&found, Consent::Any, 0).into_iter().zip(daemons)
        {
            let sighting = Sighting {
                cluster: ClusterId([*cluster; 16]),
                name: "a".into(),
                stage: *stage,
                admits: *admits,
            };
            search.answered(address, Some(sighting), 0);
        }
        search
    }

    // docs/operate/security.md: joining needs both consents
    #[test]
    fn a_host_joins_the_only_cluster_when_both_agree() {
        let only = |id| Consent::Only(ClusterId([id; 16]));
        let (open, closed) = ((1, Stage::InUse, true), (2, Stage::InUse, false));
        for (daemons, consent, joins) in [
            (vec![open, open], Consent::Any, true),
            (vec![open], Consent::None, false),
            (vec![closed], Consent::Any, false),
            (vec![open, closed], Consent::Any, false),
            (vec![open, closed], only(1), true),
            (vec![open], only(2), false),
            (
                vec![open, (3, Stage::Empty, false), (4, Stage::Joining, false)],
                Consent::Any,
                true,
            ),
            (
                [vec![open; MAX_VISITS], vec![closed]].concat(),
                Consent::Any,
                false,
            ),
        ] {
            let choice = seeing(&daemons).choice(consent, SETTLE_MS);
            assert_eq!(choice.is_some(), joins, "{daemons:?} {consent}");
        }
        assert_eq!(seeing(&[open]).choice(Consent::Any, SETTLE_MS - 1), None);
    }

    fn queries(search: &mut Search, consent: Consent, from: u64, span: u64) -> Vec<u64> {
        let ticks = (0..span).step_by(250);
        ticks
            .filter(|tick| search.take_query(consent, from + tick))
            .collect()
    }

    #[test]
    fn queries_go_on_whatever_has_answered() {
        for (daemons, consent, longest) in [
            (vec![], Consent::Any, 8_000),
            (vec![(1, Stage::Joining, false)], Consent::Any, 8_000),
            (vec![(1, Stage::InUse, false)], Consent::Any, 8_000),
            (vec![(1, Stage::Empty, false)], Consent::None, 60_000),
        ] {
            let sent = queries(&mut seeing(&daemons), consent, 0, 600_000);
            assert_eq!(sent[..5], [0, 500, 1_500, 3_500, 7_500], "{daemons:?}");
            assert!(sent[7..].windows(2).all(|two| two[1] - two[0] == longest));
        }
    }

    #[test]
    fn a_late_network_or_a_new_consent_causes_two_quick_queries() {
        let first_answer = |search: &mut Search| {
            search.due(&[at(1)].into(), Consent::Any, 100_000);
        };
        for event in [first_answer, Search::hurry] {
            let mut search = Search::default();
            queries(&mut search, Consent::None, 0, 100_000);
            event(&mut search);
            assert_eq!(
                queries(&mut search, Consent::Any, 100_000, SETTLE_MS),
                [0, 500]
            );
        }
    }

    #[test]
    fn one_lost_answer_does_not_hide_a_cluster() {
        let mut search = seeing(&[(1, Stage::InUse, true), (2, Stage::InUse, false)]);
        search.answered(at(1), None, 2_000);
        assert_eq!(search.choice(Consent::Any, 2_000), None);
        search.answered(at(1), None, SILENT_MS);
        assert!(search.choice(Consent::Any, SILENT_MS).is_some());
    }

    // docs/operate/security.md: joining needs both consents
    #[test]
    fn a_flood_neither_grows_the_list_nor_displaces_a_host() {
        let host = |number: u32, from| WaitingHost {
            name: "pi".into(),
            invite: number.to_string(),
            address: at(from).ip(),
            consents: true,
            undecided: false,
        };
        let mut list = WaitingList::default();
        list.note(host(0, 0), 0);
        (1..100).for_each(|number| list.note(host(number, 1), 0));
        assert_eq!(list.hosts(0).len(), 1 + MAX_OF_ADDRESS);
        (100..999).for_each(|number| list.note(host(number, number as u8), 0));
        assert_eq!(list.hosts(0).len(), WaitingHost::MAX);
        list.note(host(0, 0), 1);
        assert_eq!(list.hosts(SILENT_MS), [host(0, 0)]);
    }
}
