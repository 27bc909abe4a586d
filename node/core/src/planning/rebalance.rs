//! Moves running replicas to even out the nodes: after nodes have joined, returned or left, and after services were
//! removed.
//!
//! There is no leader. A service's auctioneer also decides its moves, from registers and desired state alone, so any
//! node can continue. A move is an auction for one filled slot: the better node is asked for a bid, reserves the
//! capacity, is awarded the slot with the next epoch, and starts its replica. The old replica stops only because the
//! new one has the better claim and is running and ready. If the new one does not come up, it gives up
//! (`replicas/replica/moving.rs`).
//!
//! Rebalancing is slow on purpose, since a running replica is worth more than an even distribution. A move has to lower
//! a potential ([`search`]) by more than a threshold, nothing moves until the cluster has been quiet for a while, few
//! replicas move at a time, and a moved replica rests before it moves again.

mod forecast;
mod ledger;
mod search;

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::Now;
use dunlin_state::desired::{Desired, Service};
use dunlin_state::model::{Availability, NodeId, ServiceKey, Slot, SlotId};
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::auction::{Message, RoundId};
use crate::cluster::liveness::NodeHealth;
use crate::cluster::{Cluster, ClusterView};
use crate::handover::Task;
use crate::io::{Effect, Outbox};
use crate::planning::plan::room::FreeCapacity;
pub(crate) use forecast::forecast;
pub use forecast::{Forecast, NodeUse};
pub use ledger::Stays;
use ledger::{Ledger, placed, takes_data};
use search::Search;
pub use search::{Gain, Move};

/// Milliseconds in which no node may have joined, left, missed probes or been drained before automatic moves start. A
/// node that restarts for an update is back well within this time.
const QUIET_MS: u64 = 300_000;

/// Milliseconds for which a replica stays on its node before an automatic move. Its caches are warm, and a recent
/// placement is still a good one.
const REST_MS: u64 = 600_000;

/// Milliseconds between two automatic moves in the whole cluster.
const PACE_MS: u64 = 20_000;

/// How much emptier, in millionths, the target must be with the replica on it. A smaller gain is not worth stopping a
/// running replica.
const LEAST_PPM: u64 = 100_000;

/// [`LEAST_PPM`] for moves that a user has asked for.
const ASKED_LEAST_PPM: u64 = 20_000;

/// Milliseconds for which moves continue after a user has requested them.
pub const ASKED_MS: u64 = 3_600_000;

/// Milliseconds by which a node's clock may be behind that of the node that got the request.
const SKEW_MS: u64 = 60_000;

/// Milliseconds between two searches for moves.
const LOOK_MS: u64 = 10_000;

/// [`LOOK_MS`] for moves that a user has asked for.
const ASKED_LOOK_MS: u64 = 1_000;

/// Minimum milliseconds until a node's next maintenance for it to receive automatic moves. A replica moved back at noon
/// should not have to leave again at night.
const STAY_MS: u64 = 86_400_000;

/// One replica may be moving per this many live nodes.
const NODES_PER_MOVE: usize = 8;

/// Timeout in milliseconds for the target's answer, and for its claim to appear after the award.
const ANSWER_MS: u64 = 3_000;

/// Milliseconds for which a node is not offered a service again after it refused it or failed to start it.
const AVOID_MS: u64 = 600_000;

/// Maximum number of avoided pairs of service and node.
const MAX_AVOIDED: usize = 1_024;

/// Rounds of moves differ from those of auctions by this bit.
const MOVE_ROUND: u64 = 1 << 63;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    Automatic,
    /// A user has asked for moves, at this time.
    Asked(u64),
}

/// A move for which the target node was asked to take the replica.
#[derive(Debug)]
struct Attempt {
    round: RoundId,
    next: Move,
    revision: String,
    until: u64,
    awarded: bool,
}

/// Decides on moves for the services that this node auctions.
#[derive(Debug)]
pub(crate) struct Rebalancer {
    boot: u64,
    next_seq: u64,
    rng: ChaCha8Rng,
    look_at: u64,
    quiet_since: u64,
    attempt: Option<Attempt>,
    /// The better move of another node that this one waits for, and since when.
    yields: Option<(SlotId, u64)>,
    avoided: BTreeMap<(ServiceKey, NodeId), u64>,
}

impl Rebalancer {
    pub(crate) fn new(boot: u64, seed: u64, now: u64) -> Self {
        Self {
            boot,
            next_seq: 0,
            rng: ChaCha8Rng::seed_from_u64(seed),
            look_at: now.saturating_add(LOOK_MS),
            quiet_since: now,
            attempt: None,
            yields: None,
            avoided: BTreeMap::new(),
        }
    }

    /// Restarts the quiet period after nodes have joined, left or changed.
    pub(crate) fn disturbed(&mut self, now: u64) {
        self.quiet_since = now;
    }

    /// Schedules an early search, after a user has requested or cancelled moves.
    pub(crate) fn look_soon(&mut self, now: u64) {
        let at = now.saturating_add(self.rng.next_u64() % ASKED_LOOK_MS);
        self.look_at = self.look_at.min(at);
    }

    /// When to call [`Self::handle_timeout`], in milliseconds of the monotonic clock.
    pub(crate) fn poll_timeout(&self) -> Option<u64> {
        let until = self.attempt.as_ref().map(|attempt| attempt.until);
        Some(until.unwrap_or(self.look_at))
    }

    /// Whether a round belongs to a move that this node has started.
    pub(crate) fn asked(&self, round: RoundId) -> bool {
        round.seq & MOVE_ROUND != 0
    }

    pub(crate) fn handle_timeout(&mut self, view: &ClusterView, now: Now, out: &mut Outbox) {
        if self.attempt.as_ref().is_some_and(|a| a.until <= now.mono) {
            self.give_up(now.mono);
        }
        if self.attempt.is_some() || self.look_at > now.mono {
            return;
        }
        let mode = self.mode(view, now);
        let pause = match mode {
            Some(Mode::Asked(_)) => ASKED_LOOK_MS,
            Some(Mode::Automatic) | None => LOOK_MS,
        };
        self.avoided.retain(|_, until| *until > now.mono);
        // Add jitter: nodes that search at the same time would count on the same capacity.
        let jitter = self.rng.next_u64() % pause;
        self.look_at = now.mono.saturating_add(pause / 2).saturating_add(jitter);
        let Some(next) = mode.and_then(|mode| self.next_move(mode, view, now)) else {
            return;
        };
        let key = &next.slot.service;
        let service = view.desired.services.get(key);
        if service.is_some_and(|service| takes_data(key, service, &view.desired)) {
            // Avoid this pair for now, so that other moves get their turn if this one never starts.
            let pair = (key.clone(), next.to);
            self.avoided.insert(pair, now.mono.saturating_add(AVOID_MS));
            let Move { slot, to, .. } = next;
            return out.effect(Effect::Handover(Task::Move { slot, to }));
        }
        self.ask(next, view, now, out);
    }

    fn mode(&self, view: &ClusterView, now: Now) -> Option<Mode> {
        let quiet = now.mono.saturating_sub(self.quiet_since);
        let rules = view.desired.rebalancing;
        let asked = rules.asked.filter(|at| {
            *at <= now.wall.saturating_add(SKEW_MS) && now.wall.saturating_sub(*at) < ASKED_MS
        });
        let cluster = &view.cluster;
        if !view.is_whole(now) || !cluster.is_complete() || cluster.alive().len() < 2 {
            return None;
        }
        match asked {
            // A request skips the quiet period, since the user can see which nodes are up. A service with a suspect
            // holder is still left alone.
            Some(at) => Some(Mode::Asked(at)),
            None if rules.manual || quiet < QUIET_MS => None,
            None => Some(Mode::Automatic),
        }
    }

    /// This node's best move, once other nodes have had time for a better one. A request moves each replica only once,
    /// so the order matters where their sizes differ.
    fn next_move(&mut self, mode: Mode, view: &ClusterView, now: Now) -> Option<Move> {
        let yielded = self.yields.take();
        let own = self.choose(mode, false, view, now)?;
        let is_ordered = mode != Mode::Automatic
            && view.cluster.knows_use()
            && view.cluster.alive().len() < 2 * NODES_PER_MOVE;
        let best = is_ordered
            .then(|| self.choose(mode, true, view, now))
            .flatten();
        let Some(best) = best.filter(|best| best.slot != own.slot) else {
            return Some(own);
        };
        let since = yielded
            .filter(|(slot, _)| *slot == best.slot)
            .map_or(now.mono, |(_, since)| since);
        self.yields = Some((best.slot, since));
        (now.mono >= since + 2 * ANSWER_MS).then_some(own)
    }

    /// The best move among the services that this node decides for, or among `all`.
    fn choose(&self, mode: Mode, all: bool, view: &ClusterView, now: Now) -> Option<Move> {
        let cluster = &view.cluster;
        let desired: &Desired = &view.desired;
        // A move with data is decided by the node that has the data and sends it.
        let decides = |key: &ServiceKey, service: &Service| {
            all || takes_data(key, service, desired) || cluster.my_rank(key) == Some(0)
        };
        let mut mine = placed(desired)
            .filter(|(key, s)| decides(key, s))
            .peekable();
        mine.peek()?;
        let ledger = Ledger::read(cluster);
        let most = (cluster.alive().len() / NODES_PER_MOVE).max(1);
        let too_soon = |at: u64| at <= now.wall && now.wall - at < PACE_MS;
        let paced = mode == Mode::Automatic && ledger.last.is_some_and(too_soon);
        // Preempted replicas need the capacity more.
        if ledger.moving >= most || paced || ledger.preempted {
            return None;
        }
        let room = FreeCapacity::new(cluster, desired);
        let moves = mine.filter_map(|(key, service)| {
            let held = ledger.holders(key, service, desired, cluster).ok()?;
            let with_data = takes_data(key, service, desired);
            let may = |since: u64| match mode {
                Mode::Automatic => since.saturating_add(REST_MS) <= now.wall,
                // So that one request moves each replica once.
                Mode::Asked(at) => since < at,
            };
            let is_mine = |node: NodeId| all || !with_data || node == view.me();
            let rested = held.iter();
            let rested = rested.filter(|(_, (node, claim))| may(claim.since) && is_mine(*node));
            let rested: BTreeSet<u32> = rested.map(|(index, _)| *index).collect();
            let holders = held.iter().map(|(index, (node, _))| (*index, *node));
            let avoids = |node| {
                self.avoided.contains_key(&(key.clone(), node))
                    || (mode == Mode::Automatic && is_worked_on_soon(desired, node, now.wall))
            };
            let search = Search {
                desired,
                key,
                service,
                holders: &holders.collect(),
                rested: &rested,
                room: &room,
                busy: &ledger.busy,
                closed: &|node| avoids(node) || !may_receive(cluster, node),
                least_ppm: match mode {
                    Mode::Automatic => LEAST_PPM,
                    Mode::Asked(_) => ASKED_LEAST_PPM,
                },
            };
            search.best()
        });
        moves.reduce(|best, next| if next.worth > best.worth { next } else { best })
    }

    fn ask(&mut self, next: Move, view: &ClusterView, now: Now, out: &mut Outbox) {
        let Some(service) = view.desired.services.get(&next.slot.service) else {
            return;
        };
        let round = RoundId {
            boot: self.boot,
            seq: self.next_seq | MOVE_ROUND,
        };
        self.next_seq += 1;
        let call = Message::Call {
            round,
            service: next.slot.service.clone(),
            revision: service.revision.clone(),
            slots: 1,
            by_force: false,
            first: match next.slot.slot {
                Slot::Replica(index) => index,
                Slot::Node(_) => 0,
            },
            moved_from: Some(next.from),
        };
        let to = next.to;
        self.attempt = Some(Attempt {
            round,
            next,
            revision: service.revision.clone(),
            until: now.mono.saturating_add(ANSWER_MS),
            awarded: false,
        });
        out.bid(to, call);
    }

    /// Handles a bid for a move, and awards it if nothing has changed. Returns the awarded slot with its epoch.
    pub(crate) fn bid(
        &mut self,
        from: NodeId,
        round: RoundId,
        view: &ClusterView,
        now: Now,
    ) -> (Vec<(Slot, u64)>, Option<Move>) {
        let expected = |a: &&mut Attempt| a.round == round && a.next.to == from && !a.awarded;
        let Some(attempt) = self.attempt.as_mut().filter(expected) else {
            return (Vec::new(), None);
        };
        if !view.is_whole(now) || !stands(attempt, view) {
            self.attempt = None;
            return (Vec::new(), None);
        }
        attempt.awarded = true;
        attempt.until = now.mono.saturating_add(ANSWER_MS);
        let slot = &attempt.next.slot;
        let watch = view.cluster.watch(&slot.service);
        let epoch = watch.map_or(0, |w| w.highest_epoch(slot.slot));
        let next = attempt.next.clone();
        (vec![(slot.slot, epoch.saturating_add(1))], Some(next))
    }

    /// Handles the target's transient or permanent refusal.
    pub(crate) fn refused(&mut self, from: NodeId, round: RoundId, transient: bool, now: u64) {
        let mine = |a: &Attempt| a.round == round && a.next.to == from;
        if self.attempt.as_ref().is_some_and(mine) {
            if transient {
                self.attempt = None;
            } else {
                self.give_up(now);
            }
        }
    }

    /// Ends the attempt. If nothing was awarded, the target is avoided for this service for a while.
    fn give_up(&mut self, now: u64) {
        let Some(attempt) = self.attempt.take() else {
            return;
        };
        if !attempt.awarded && self.avoided.len() < MAX_AVOIDED {
            let pair = (attempt.next.slot.service, attempt.next.to);
            self.avoided.insert(pair, now.saturating_add(AVOID_MS));
        }
    }
}

/// Whether the reasons for the attempted move still hold.
fn stands(attempt: &Attempt, view: &ClusterView) -> bool {
    let Move { slot, from, to, .. } = &attempt.next;
    let Some(service) = view.desired.services.get(&slot.service) else {
        return false;
    };
    let held = Ledger::read(&view.cluster);
    let held = held.holders(&slot.service, service, &view.desired, &view.cluster);
    let there = |index: u32| match &held {
        Ok(held) => held.get(&index).is_some_and(|(node, _)| node == from),
        Err(_) => false,
    };
    let still = match slot.slot {
        Slot::Replica(index) => there(index),
        Slot::Node(_) => false,
    };
    still
        && service.revision == attempt.revision
        && view.cluster.my_rank(&slot.service) == Some(0)
        && may_receive(&view.cluster, *to)
        && is_active(&view.desired, *to)
}

/// Whether a node's next maintenance starts within `STAY_MS`.
fn is_worked_on_soon(desired: &Desired, node: NodeId, wall: u64) -> bool {
    let next = desired.nodes.get(&node).and_then(|n| n.next_maintenance);
    next.is_some_and(|at| at < wall.saturating_add(STAY_MS))
}

fn is_active(desired: &Desired, node: NodeId) -> bool {
    let intent = desired.nodes.get(&node);
    intent.is_none_or(|intent| intent.availability == Availability::Active)
}

/// Whether a node is alive and its register is current, so that replicas may move to it.
fn may_receive(cluster: &Cluster, node: NodeId) -> bool {
    cluster.health(node) == NodeHealth::Alive && cluster.is_trusted(node)
}
