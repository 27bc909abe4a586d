//! Finds the best move for one service, if any is worthwhile.
//!
//! A move is worthwhile only if it strictly lowers a potential with these components, in this order:
//!
//! 1. *Evenness*: over the rules of `spread`, the weighted sum of the pairs of replicas that share a value. Moving one
//!    from a value with `a` replicas to one with `b` lowers it by `a - 1 - b`.
//! 2. *Company*: the pairs of replicas of the service that share a node, offset by preferences about node properties. A
//!    pair is worth a preference weight of 200, as in auctions.
//! 3. *Fullness*: the nodes' fullness, sorted with the fullest first. Moving to a node that is less full even
//!    afterwards lowers it.
//!
//! The first two concern only the replicas of one service, and a move made for the third may not raise them. So their
//! sums over all services, followed by the third, fall with every move of any service, and no sequence of moves can
//! form a cycle. Placement conditions and other services' affinities only forbid moves, so they cannot cause a cycle
//! either.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::desired::{Desired, Service};
use dunlin_state::model::{NodeId, ServiceKey, Slot, SlotId, Strategy};
use serde::{Deserialize, Serialize};

use super::ledger::{has_own_files, takes_data};
use crate::placement::{Domains, NodeView, Verdict, fullness, fullness_with, preference_scores};
use crate::planning::plan::room::FreeCapacity;

/// The cost of sharing a node with a replica of the same service, in preference weights.
const COMPANY_WEIGHT: i64 = 200;

/// The minimum gain in company and preferences: one preference with the weight of a full node. Weaker preferences
/// decide where a replica starts, but are not worth stopping one.
const LEAST_COMPANY: i64 = 100;

/// The minimum relief for the source node, in millionths. Moving a replica that uses none of the node's scarcest
/// resource does not help.
const LEAST_RELIEF_PPM: u64 = 1_000;

/// Maximum source nodes per service and search; the fullest are chosen.
const MAX_SOURCES: usize = 32;

/// Maximum target nodes per search. Those with the fewest replicas of the service are chosen, and among them the
/// emptiest.
const MAX_TARGETS: usize = 64;

/// Why a replica should be moved. The greater gain goes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Gain {
    /// Its node is fuller than the target will be with it, by this many millionths.
    Room(i64),
    /// It shares its node with more replicas of its service, or the target is preferred. Measured in preference
    /// weights.
    Company(i64),
    /// The move spreads its service more evenly over labels. Measured in `spread` weights.
    Evenness(i64),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Move {
    pub slot: SlotId,
    pub from: NodeId,
    pub to: NodeId,
    pub gain: Gain,
    /// Orders moves. For room it is the relief of the fuller of both nodes, so that large replicas move first and small
    /// ones even out the rest.
    pub(super) worth: (Gain, Gain),
}

pub(super) struct Search<'a, 'd> {
    pub(super) desired: &'a Desired,
    pub(super) key: &'a ServiceKey,
    pub(super) service: &'a Service,
    pub(super) holders: &'a BTreeMap<u32, NodeId>,
    /// Slots that may be moved now.
    pub(super) rested: &'a BTreeSet<u32>,
    pub(super) room: &'a FreeCapacity<'d>,
    /// Nodes that a replica is moving to or from.
    pub(super) busy: &'a BTreeSet<NodeId>,
    /// Whether no replica may move to this node.
    pub(super) closed: &'a dyn Fn(NodeId) -> bool,
    /// How much emptier, in millionths, the target must be with the replica on it.
    pub(super) least_ppm: u64,
}

struct Target<'a> {
    node: NodeId,
    view: &'a NodeView,
    replicas: i64,
    /// How full the node is with the replica, in millionths.
    full: u64,
}

/// A replica that could move, and its node without it.
struct Source<'a> {
    slot: SlotId,
    node: NodeId,
    view: &'a NodeView,
    without: NodeView,
    /// How much emptier the node is without it, in millionths.
    relief: u64,
    domains: Domains,
}

impl Search<'_, '_> {
    pub(super) fn best(&self) -> Option<Move> {
        let targets = self.targets();
        let mut best: Option<Move> = None;
        for source in self.sources() {
            for target in targets.iter().filter(|t| t.node != source.node) {
                let Some(gain) = self.gain(&source, target) else {
                    continue;
                };
                let worth = match gain {
                    Gain::Room(room) => {
                        Gain::Room(room.min(i64::try_from(source.relief).unwrap_or(room)))
                    }
                    other => other,
                };
                let worth = (worth, gain);
                if best.as_ref().is_none_or(|known| worth > known.worth) {
                    best = Some(Move {
                        slot: source.slot.clone(),
                        from: source.node,
                        to: target.node,
                        gain,
                        worth,
                    });
                }
            }
        }
        best
    }

    fn replicas(&self, node: &NodeView) -> i64 {
        node.services.get(self.key).copied().map_or(0, i64::from)
    }

    fn targets(&self) -> Vec<Target<'_>> {
        let (key, service) = (self.key, self.service);
        // The node that is named for the files changes with them.
        let takes_files =
            takes_data(key, service, self.desired) && has_own_files(key, service, self.desired);
        let unpinned = takes_files.then(|| service.spec.with_files_node(None));
        let spec = unpinned.as_ref().unwrap_or(&service.spec);
        let nodes = self.room.nodes().into_iter();
        let open = nodes.filter(|node| !self.busy.contains(node) && !(self.closed)(*node));
        let fits = open.filter_map(|node| {
            let view = self.room.view(node)?;
            match self.room.judge(node, spec, self.key)? {
                Verdict::Fit { .. } => Some(Target {
                    node,
                    view,
                    replicas: self.replicas(view),
                    full: self.with_one_more(view, Slot::Replica(0)),
                }),
                Verdict::Refused(_) => None,
            }
        });
        let mut targets: Vec<Target<'_>> = fits.collect();
        targets.sort_by_key(|t| (t.replicas, t.full, t.node));
        targets.truncate(MAX_TARGETS);
        targets
    }

    fn with_one_more(&self, view: &NodeView, slot: Slot) -> u64 {
        let (spec, expected) = (&self.service.spec, self.room.expected(self.key, slot));
        fullness_with(
            view,
            Some((
                spec.settled_reservation(expected.map(AsRef::as_ref)),
                expected.map(AsRef::as_ref),
            )),
        )
    }

    fn slot(&self, index: u32) -> SlotId {
        SlotId {
            service: self.key.clone(),
            slot: Slot::Replica(index),
        }
    }

    /// The highest movable slot of each node. The lowest slots are the ones that users look at and that canaries run
    /// in.
    fn sources(&self) -> Vec<Source<'_>> {
        let mut highest: BTreeMap<NodeId, u32> = BTreeMap::new();
        for (index, node) in self.holders {
            if self.rested.contains(index) && !self.busy.contains(node) {
                highest.insert(*node, *index);
            }
        }
        let seen = highest.into_iter().filter_map(|(node, index)| {
            let view = self.room.view(node)?;
            Some((node, index, view))
        });
        let mut seen: Vec<(NodeId, u32, &NodeView)> = seen.collect();
        seen.sort_by_key(|(node, _, view)| (Reverse((self.replicas(view), fullness(view))), *node));
        seen.truncate(MAX_SOURCES);
        let sources = seen.into_iter().filter_map(|(node, index, view)| {
            let slot = self.slot(index);
            let without = self.room.without(node, &slot)?;
            let others = self.holders.iter().filter(|(other, _)| **other != index);
            let others = others.map(|(_, node)| *node);
            let domains = match self.service.spec.placement.spread.is_empty() {
                true => Domains::default(),
                false => self.room.domains(&self.service.spec, others),
            };
            Some(Source {
                relief: fullness(view).saturating_sub(fullness(&without)),
                slot,
                node,
                view,
                without,
                domains,
            })
        });
        sources.filter(|source| !self.is_followed(source)).collect()
    }

    /// Whether another service on the node has affinity to this service, and this is its only replica there.
    fn is_followed(&self, source: &Source<'_>) -> bool {
        let alone = !source.without.services.contains_key(self.key);
        let mut others = source.without.services.keys();
        alone
            && others.any(|other| {
                let other = self.desired.services.get(other);
                other.is_some_and(|s| s.spec.placement.affinity.contains(self.key))
            })
    }

    /// The gain of a move, if it is worth making.
    fn gain(&self, source: &Source<'_>, target: &Target<'_>) -> Option<Gain> {
        let spec = &self.service.spec;
        if source.domains.refusal(target.node).is_some() {
            return None;
        }
        let (here, there) = (
            preference_scores(spec, &source.without),
            preference_scores(spec, target.view),
        );
        if there.company < here.company {
            return None;
        }
        let even = source.domains.cost(source.node) - source.domains.cost(target.node);
        let spreads = spec.placement.strategy == Strategy::Spread;
        let crowd = self.replicas(&source.without) - target.replicas;
        let crowd = if spreads { crowd * COMPANY_WEIGHT } else { 0 };
        let company = crowd + there.node - here.node;
        let relieved = source.relief >= LEAST_RELIEF_PPM;
        let room =
            fullness(source.view).saturating_sub(self.with_one_more(target.view, source.slot.slot));
        match () {
            () if even > 0 => Some(Gain::Evenness(even)),
            () if even < 0 => None,
            () if company >= LEAST_COMPANY => Some(Gain::Company(company)),
            () if spreads && company >= 0 && relieved && room >= self.least_ppm => {
                Some(Gain::Room(i64::try_from(room).unwrap_or(i64::MAX)))
            }
            () => None,
        }
    }
}
