//! Finds the node that is alive, but not heard on the link of a floating address.
//!
//! The cluster may talk over another interface or version of IP, so membership does not notice that. The standbys
//! therefore probe for the address. One silent probe could blame either end, so a holder yields only to two standbys.

use super::Peers;
use crate::liveness::NodeHealth;

/// Milliseconds of unanswered probes after which a standby reports the silence. A move of the address takes less.
const SILENCE_MS: u64 = 3_000;
/// Milliseconds between probes, and between those that follow an unanswered one.
const PROBE_MS: u64 = 5_000;
const RETRY_MS: u64 = 500;
/// Milliseconds of silence by which every other standby has noticed it too, if the holder is its cause.
const AGREED_MS: u64 = 2 * PROBE_MS + SILENCE_MS;

/// Times are milliseconds of the monotonic clock.
#[derive(Debug, Default)]
pub struct Hearing {
    /// `None` until a probe is answered: some networks pass no probes, and deliver the address all the same.
    hears: Option<bool>,
    silent_since: Option<u64>,
    /// Whether a standby has heard this holder. If none hears any holder, the address must not move in a circle.
    was_heard: bool,
    /// Whether this node's own link has failed. It then yields, and its probes say nothing about the holder.
    is_to_blame: bool,
}

impl Hearing {
    /// Takes the result of a standby's probe. Returns the milliseconds until the next one.
    pub fn probed(&mut self, is_answered: bool, now: u64) -> u64 {
        if is_answered {
            (self.hears, self.silent_since, self.is_to_blame) = (Some(true), None, false);
        } else if now < *self.silent_since.get_or_insert(now) + SILENCE_MS {
            return RETRY_MS;
        } else {
            self.hears = self.hears.and(Some(false));
        }
        PROBE_MS
    }

    /// Sets `peers.yields` if this node is the one that is not heard. Returns the value of `hears` for its report.
    pub fn judge(&mut self, peers: &mut Peers, holds: bool, now: u64) -> Option<bool> {
        let count = |hears| {
            let standbys = peers.reports.iter().filter(|(_, health, report)| {
                *health == NodeHealth::Alive && report.hears == Some(hears)
            });
            standbys.count()
        };
        let (hearing, deaf) = (count(true), count(false));
        if holds || !peers.is_held() {
            self.silent_since = None;
        }
        self.was_heard = holds && (self.was_heard || hearing > 0);
        if !holds {
            let has_lasted = self.silent_since.is_some_and(|at| now >= at + AGREED_MS);
            self.is_to_blame |= self.hears == Some(false) && has_lasted && hearing > 0;
        } else if hearing == 0 {
            self.is_to_blame |= self.was_heard && deaf >= 2;
        } else if !peers.is_held() {
            self.is_to_blame = false;
        }
        self.hears.take_if(|_| holds);
        peers.yields |= self.is_to_blame || self.hears == Some(false) && hearing > 0;
        self.hears.filter(|_| !self.is_to_blame)
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use dunlin_state::model::{FloatingReport, NodeId};

    use super::super::{Holder, Step};
    use super::*;

    #[derive(Default)]
    struct Node {
        holder: Holder,
        hearing: Hearing,
        probe_at: u64,
        is_drained: bool,
        is_broken: bool,
    }

    /// Nodes that always get each other's reports, on a link that can fail for each of them.
    struct Link {
        nodes: Vec<Node>,
        reports: Vec<FloatingReport>,
        now: u64,
    }

    impl Link {
        /// The node `holder` holds the address.
        fn new(count: usize, holder: usize) -> Self {
            let report = |node| FloatingReport {
                address: IpAddr::from([192, 0, 2, 50]),
                holds: node == holder,
                yields: false,
                cut_off: false,
                conflict: None,
                hears: None,
            };
            Self {
                nodes: (0..count).map(|_| Node::default()).collect(),
                reports: (0..count).map(report).collect(),
                now: 0,
            }
        }

        fn holders(&self) -> Vec<usize> {
            let all = 0..self.nodes.len();
            all.filter(|node| self.reports[*node].holds).collect()
        }

        fn step(&mut self, me: usize) {
            let id = |node: usize| NodeId::from_bytes([node as u8; 32]);
            let reaches = |other: &usize| *other != me && !self.nodes[*other].is_broken;
            let is_answered = !self.nodes[me].is_broken && self.holders().iter().any(reaches);
            let others = (0..self.nodes.len()).filter(|node| *node != me);
            let others = others.map(|at| (id(at), NodeHealth::Alive, self.reports[at].clone()));
            let mut peers = Peers {
                me: id(me),
                address: self.reports[me].address,
                yields: self.nodes[me].is_drained,
                cut_off: false,
                reports: others.collect(),
            };
            let (node, report) = (&mut self.nodes[me], &mut self.reports[me]);
            report.hears = node.hearing.judge(&mut peers, report.holds, self.now);
            report.holds = match node.holder.step(&mut peers, report.holds, self.now) {
                Step::Release => false,
                Step::Probe => !is_answered,
                Step::Hold { .. } => true,
            };
            report.yields = peers.yields;
            if !report.holds && peers.is_held() && node.probe_at <= self.now {
                node.probe_at = self.now + node.hearing.probed(is_answered, self.now);
            }
        }

        /// Returns how often a node has taken the address.
        fn run(&mut self, ms: u64) -> usize {
            let mut moves = 0;
            for _ in 0..ms / 100 {
                self.now += 100;
                for me in 0..self.nodes.len() {
                    let held = self.reports[me].holds;
                    self.step(me);
                    moves += usize::from(!held && self.reports[me].holds);
                }
            }
            moves
        }
    }

    #[test]
    fn the_address_leaves_an_unheard_holder_and_no_drain_brings_it_back() {
        for broken in 0..3 {
            let mut link = Link::new(3, broken);
            link.run(1_000);
            link.nodes[broken].is_broken = true;
            assert_eq!(link.run(10_000), 1, "{broken}");
            assert_eq!(link.run(60_000), 0, "{broken}");
            let [second] = link.holders()[..] else {
                panic!("{:?}", link.holders());
            };
            assert!(!FloatingReport::none_hears(&link.reports));
            link.nodes[second].is_drained = true;
            assert_eq!(link.run(60_000), 1, "{broken}");
            assert_eq!(link.holders(), [3 - broken - second]);
        }
    }

    #[test]
    fn a_standby_that_has_long_been_deaf_outvotes_no_holder() {
        for (deaf, other) in [(1, 2), (2, 1)] {
            let mut link = Link::new(3, 0);
            link.run(1_000);
            link.nodes[deaf].is_broken = true;
            assert_eq!(link.run(30_000), 0);
            link.nodes[other].is_broken = true;
            assert_eq!(link.run(30_000), 0);
        }
    }

    #[test]
    fn a_holder_that_is_heard_again_keeps_the_address() {
        let mut link = Link::new(3, 0);
        for standby in &mut link.nodes[1..] {
            standby.is_drained = true;
        }
        link.run(1_000);
        for is_broken in [true, false] {
            link.nodes[0].is_broken = is_broken;
            link.run(30_000);
        }
        link.nodes[1].is_drained = false;
        assert_eq!((link.run(30_000), link.holders()), (0, vec![0]));
    }

    #[test]
    fn a_single_standby_reports_the_silence_and_moves_nothing() {
        for broken in 0..2 {
            let mut link = Link::new(2, 0);
            link.run(1_000);
            link.nodes[broken].is_broken = true;
            assert_eq!(link.run(60_000), 0);
            assert!(FloatingReport::none_hears(&link.reports));
            link.nodes[broken].is_broken = false;
            assert_eq!(link.run(6_000), 0);
            assert!(!FloatingReport::none_hears(&link.reports));
        }
    }

    #[test]
    fn a_link_that_passes_no_probes_moves_the_address_at_most_once() {
        for (passes_at_first, count) in [(false, 3), (true, 3), (true, 5)] {
            let mut link = Link::new(count, 0);
            link.run(if passes_at_first { 1_000 } else { 0 });
            for node in &mut link.nodes {
                node.is_broken = true;
            }
            assert_eq!(link.run(300_000), usize::from(passes_at_first));
            assert_eq!(link.holders().len(), 1);
            assert_eq!(FloatingReport::none_hears(&link.reports), passes_at_first);
        }
    }
}
