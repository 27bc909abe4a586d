//! Decides which node holds a floating address.
//!
//! The link itself confirms a failure: the successor asks for the address by ARP or neighbour discovery as soon as the
//! holder is suspected, and takes it only if no device answers. So a false suspicion moves nothing, and there is no
//! need to wait until the holder is marked down.

mod hearing;

use std::net::IpAddr;

use dunlin_state::model::{Availability, Claim, FloatingAddress, FloatingReport, NodeId};

pub use self::hearing::Hearing;
use crate::engine::Engine;
use crate::hashing::{mix, node_hash, text_hash};
use crate::liveness::NodeHealth;

/// Milliseconds by which the report of a returning node may follow its first sign of life, over a new connection.
const FRESH_REPORT_MS: u64 = 2_000;
/// The same over a connection that has outlived a short partition. It retransmits with a growing backoff, and ends only
/// after 9 s of silence.
const LATE_REPORT_MS: u64 = 10_000;
/// Milliseconds in which live nodes refute the suspicions that a returning node brings along.
const REFUTE_MS: u64 = 1_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Another node holds the address or is about to.
    Release,
    /// Take the address unless a device answers for it.
    Probe,
    /// With `contested`, another node has announced the address too, and the caches of clients may lead there.
    Hold { contested: bool },
}

/// The other nodes' reports on one address.
#[derive(Debug, Clone)]
pub struct Peers {
    me: NodeId,
    address: IpAddr,
    /// Whether this node should give the address away.
    pub yields: bool,
    pub cut_off: bool,
    reports: Vec<(NodeId, NodeHealth, FloatingReport)>,
}

impl Peers {
    /// `None` if the address belongs to another site.
    pub fn of(engine: &Engine, address: IpAddr, floating: FloatingAddress) -> Option<Self> {
        let me = engine.me().node;
        let others = engine
            .observed()
            .filter(|other| other.node != me && !engine.is_remote(other.node));
        let reports = others.filter_map(|other| {
            let report = other
                .report
                .floating
                .iter()
                .find(|report| report.address == address)?;
            Some((other.node, engine.health(other.node), report.clone()))
        });
        let reports = Vec::from_iter(reports);
        let willing = reports
            .iter()
            .filter(|(_, health, report)| *health == NodeHealth::Alive && !report.yields);
        let willing = willing.map(|(node, ..)| *node);
        let intent = engine.desired().nodes.get(&me);
        let yields = engine.is_pausing()
            || serves_less(engine, willing.clone())
            || listens_less(engine, willing)
            || intent.is_some_and(|intent| intent.availability == Availability::Drained);
        (!engine.is_remote(floating.beside)).then(|| Self {
            me,
            address,
            yields,
            cut_off: !engine.knows_cluster(),
            reports,
        })
    }

    /// The number of other live nodes that can hold the address. One that returns may have held it, and released it
    /// before its report arrived.
    pub fn alive(&self) -> usize {
        self.reports
            .iter()
            .filter(|(_, health, _)| *health == NodeHealth::Alive)
            .count()
    }

    /// Whether another live node holds the address.
    pub fn is_held(&self) -> bool {
        let mut reports = self.reports.iter();
        reports.any(|(_, health, report)| *health == NodeHealth::Alive && report.holds)
    }

    /// A holder keeps the address when a node with a better rank returns: each move resets the open connections.
    pub fn step(&self, holds: bool) -> Step {
        let address = text_hash(&self.address.to_string());
        let rank = |node, yields, cut_off| (yields, cut_off, mix(address, node_hash(node)));
        let mine = rank(self.me, self.yields, self.cut_off);
        let alive = self
            .reports
            .iter()
            .filter(|(_, health, _)| *health == NodeHealth::Alive);
        let mut ranks = alive
            .map(|(node, _, report)| (rank(*node, report.yields, report.cut_off), report.holds));
        let holder = ranks
            .clone()
            .filter_map(|(rank, holds)| holds.then_some(rank))
            .min();
        match holder {
            Some(theirs) if theirs < mine => Step::Release,
            _ if holds => Step::Hold {
                contested: holder.is_some(),
            },
            _ if ranks.any(|(theirs, _)| theirs < mine) => Step::Release,
            Some((true, ..)) if !self.yields => Step::Hold { contested: true },
            Some(_) => Step::Release,
            None => Step::Probe,
        }
    }
}

/// Whether pools let one of the others answer for the host names of more namespaces than this node.
fn serves_less(engine: &Engine, mut others: impl Iterator<Item = NodeId>) -> bool {
    let desired = engine.desired();
    if !desired.trust.settings.is_tight() {
        return false;
    }
    let routed = desired
        .services
        .iter()
        .filter(|(_, service)| !service.spec.traffic.http.is_empty());
    let mut routed = std::collections::BTreeSet::from_iter(routed.map(|(key, _)| key.namespace()));
    routed.insert(dunlin_state::model::PanelSite::NAMESPACE);
    let served = |node| {
        routed
            .iter()
            .filter(|name| desired.trust.may_serve(node, name))
            .count()
    };
    let own = served(engine.me().node);
    others.any(|node| served(node) > own)
}

/// Whether a replica that binds its host's port is down here, and one of the others has more such replicas ready. The
/// proxy cannot lead the clients of such a port to another node.
fn listens_less(engine: &Engine, mut others: impl Iterator<Item = NodeId>) -> bool {
    let listeners = |node, ready: bool| {
        let claims = engine
            .register(node)
            .into_iter()
            .flat_map(|of| &of.report.claims);
        let binds = |claim: &&Claim| {
            let service = engine.desired().services.get(&claim.slot.service);
            service.is_some_and(|service| service.spec.host_ports().next().is_some())
        };
        claims
            .filter(|claim| claim.ready == ready)
            .filter(binds)
            .count()
    };
    let me = engine.me().node;
    listeners(me, false) > 0 && others.any(|node| listeners(node, true) > listeners(me, true))
}

/// What a holder remembers of a partition, until the reports of the other side have arrived. Times are milliseconds of
/// the monotonic clock.
#[derive(Debug, Default)]
pub struct Holder {
    outnumbered_since: Option<u64>,
    cut_off_until: u64,
    /// Until when another node's claim may date from before that node was cut off.
    doubts_until: u64,
    /// Since when another holder ranks before this one.
    outranked: Option<u64>,
}

impl Holder {
    /// [`Peers::step`] for reports that may be late. It sets `peers.cut_off` to the value that this node must report.
    pub fn step(&mut self, peers: &mut Peers, holds: bool, now: u64) -> Step {
        let has_majority = 2 * peers.alive() >= peers.reports.len();
        let mut reports = peers.reports.iter();
        let succeeds = has_majority
            && reports.any(|(_, health, report)| report.holds && *health != NodeHealth::Alive);
        if !holds {
            *self = Self::default();
            if succeeds && !peers.cut_off {
                self.doubts_until = now + LATE_REPORT_MS;
            }
            return peers.step(false);
        }
        self.outnumbered_since = (!has_majority).then(|| self.outnumbered_since.unwrap_or(now));
        // The suspicions of a returning holder make its successor look cut off for a moment.
        let is_rumour = now < self.doubts_until
            && self
                .outnumbered_since
                .is_none_or(|since| now < since + REFUTE_MS);
        if peers.cut_off && !is_rumour {
            self.cut_off_until = now + LATE_REPORT_MS;
        }
        peers.cut_off = now < self.cut_off_until;
        if peers.cut_off {
            self.doubts_until = 0;
        } else if succeeds {
            // Once the wait has begun, a holder that stays away must not prolong it.
            self.doubts_until = self.outranked.unwrap_or(now) + LATE_REPORT_MS;
        }
        match peers.step(true) {
            Step::Release if !peers.yields => {
                let since = *self.outranked.get_or_insert(now);
                match now < self.doubts_until.max(since + FRESH_REPORT_MS) {
                    true => Step::Hold { contested: false },
                    false => Step::Release,
                }
            }
            Step::Hold { contested } => Step::Hold {
                contested: self.outranked.take().is_some() || contested,
            },
            step => step,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The step of a node among four. Each set has one bit for each node.
    fn step(me: u8, holders: u8, drained: u8, silent: u8) -> Step {
        let address = IpAddr::from([192, 0, 2, 50]);
        let has = |set: u8, node: u8| set & (1 << node) != 0;
        let reports = (0..4).filter(|node| *node != me).map(|node| {
            let health = if has(silent, node) {
                NodeHealth::Suspect
            } else {
                NodeHealth::Alive
            };
            let report = FloatingReport {
                address,
                holds: has(holders, node),
                yields: has(drained, node),
                cut_off: node == 3,
                conflict: None,
                hears: None,
            };
            (NodeId::from_bytes([node; 32]), health, report)
        });
        let peers = Peers {
            me: NodeId::from_bytes([me; 32]),
            address,
            yields: has(drained, me),
            cut_off: me == 3,
            reports: reports.collect(),
        };
        peers.step(has(holders, me))
    }

    #[test]
    fn every_state_leads_to_one_holder_in_two_rounds() {
        for state in 0..0xf00_u16 {
            let [first, drained, silent] = [0, 4, 8].map(|shift| (state >> shift) as u8 & 15);
            let round = |holders: u8| -> u8 {
                let alive = (0..4).filter(|node| silent & (1 << node) == 0);
                let holding = alive.filter(|node| {
                    step(*node, holders | (first & silent), drained, silent) != Step::Release
                });
                holding.map(|node| 1 << node).sum()
            };
            assert_ne!(round(first), 0, "{state:x}");
            let last = round(round(first));
            assert_eq!((last.count_ones(), round(last)), (1, last), "{state:x}");
            assert!(last & drained == 0 || drained | silent == 15, "{state:x}");
            if first.count_ones() == 1 && first & (drained | silent) == 0 {
                assert_eq!(last, first, "{state:x}");
            }
        }
    }

    #[test]
    fn of_two_holders_the_one_that_was_cut_off_gives_way() {
        for other in 0..3 {
            assert_eq!(step(3, 8 | 1 << other, 0, 0), Step::Release);
        }
    }

    /// Two of `nodes` hold the address, and `lone` was cut off from the others until the time 0. Its engine says so for
    /// `noticed` ms more, and reports flow after `delay` ms. Returns the node that gives way, and when.
    fn heal(nodes: u8, lone: u8, noticed: u64, delay: u64) -> Option<(u8, u64)> {
        let address = IpAddr::from([192, 0, 2, 50]);
        let (mut holders, mut reported) = (<[Holder; 2]>::default(), [false; 2]);
        let mut turns = (0..30_000)
            .step_by(100)
            .flat_map(|now| [(0, now), (1, now)]);
        turns.find(|&(me, now)| {
            // A lone node that has noticed brings its suspicions along.
            let is_misled = me != lone && delay > 100 && (100..noticed).contains(&now);
            let reports = (0..nodes).filter(|node| *node != me).map(|node| {
                let health = match now == 0 && [me, node].contains(&lone) || is_misled && now == 100
                {
                    true => NodeHealth::Suspect,
                    false => NodeHealth::Alive,
                };
                let is_new = node < 2 && now >= delay;
                let report = FloatingReport {
                    address,
                    holds: node == lone || is_new,
                    yields: false,
                    cut_off: is_new && reported[usize::from(node)],
                    conflict: None,
                    hears: None,
                };
                (NodeId::from_bytes([node; 32]), health, report)
            });
            let mut peers = Peers {
                me: NodeId::from_bytes([me; 32]),
                address,
                yields: false,
                cut_off: me == lone && now < noticed || is_misled,
                reports: reports.collect(),
            };
            let step = holders[usize::from(me)].step(&mut peers, true, now);
            reported[usize::from(me)] = peers.cut_off;
            step == Step::Release
        })
    }

    #[test]
    fn the_larger_side_keeps_the_address_although_reports_are_late() {
        for lone in [0, 1] {
            for delay in [100, 1_500, 2_500, 5_000, 9_500] {
                assert_eq!(
                    heal(3, lone, 3_000, delay),
                    Some((lone, delay + FRESH_REPORT_MS))
                );
            }
        }
    }

    #[test]
    fn one_holder_gives_way_also_if_neither_knows_that_it_was_cut_off() {
        for lone in [0, 1] {
            for (nodes, limit) in [(2, 100 + FRESH_REPORT_MS), (3, LATE_REPORT_MS)] {
                let (_, at) = heal(nodes, lone, 0, 100).unwrap();
                assert!(at <= limit, "{nodes} nodes: {at} ms");
            }
        }
    }

    #[test]
    fn the_address_of_a_suspect_is_not_taken_without_a_probe() {
        let mut steps: Vec<_> = (1..4).map(|me| step(me, 1, 0, 1)).collect();
        steps.retain(|step| *step != Step::Release);
        assert_eq!(steps, [Step::Probe]);
    }
}
