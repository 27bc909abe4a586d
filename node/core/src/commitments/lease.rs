//! Leases for services that must never run twice at once: `singleton: strict`.
//!
//! The specification names an odd number of nodes as voters. The holder of a slot periodically asks all of them for
//! their vote. A voter that grants it promises not to vote for another node for [`VOTE_MS`] (Gray, Cheriton: "Leases",
//! 1989). With the votes of a majority the replica may run. Any two majorities share a voter, so two nodes never have a
//! majority at once.
//!
//! Only durations are compared, never clocks. The holder counts from when it sent the request, the voter counts from
//! when it received it, which is later, and the holder's period is shorter. Clocks may jump freely, as long as none
//! runs 10% faster than another.
//!
//! A voter that has just started has forgotten its votes, so it grants none for one vote period. The exception is a
//! holder that states that this voter's previous vote is still valid, since no other node can have it then. The holder
//! must echo a number from the voter with that statement, because an old message could refer to an earlier vote. This
//! allows a rolling restart of all daemons.
//!
//! The holder stops its replica [`FENCE_MS`] before its votes expire. The runtime also has the deadline, and kills the
//! replica if the daemon is dead or stalled.
//!
//! A clone of the holder's disk is a *twin*: it has the same id. So a vote also binds the voter to the holder's token,
//! which a restart of the daemon keeps and a clone lacks.
//!
//! Parts of jobs must not run twice even one after the other: see [`parts`].

mod given;
pub mod parts;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use dunlin_state::model::{NodeId, SlotId};
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::cluster::volumes::KnownData;
use crate::cluster::voters::VACANT;
pub use crate::io::grants::{Grant, Memory};
pub use crate::wire::lease::Message;
pub use crate::wire::parts::{Part, Try};

/// Milliseconds for which a vote binds the voter. Long enough for a holder to ask five times, and about the downtime of
/// a singleton when its host dies.
pub(crate) const VOTE_MS: u64 = 12_000;

/// Milliseconds for which a holder relies on a vote, counted from its request. Shorter than `VOTE_MS` by the clock
/// drift and by the time that it takes to kill a process.
const HOLD_MS: u64 = 10_500;

/// Milliseconds before the end of its lease at which a holder asks its replica to stop.
pub(crate) const FENCE_MS: u64 = 3_000;

/// Milliseconds between the stop request and the kill.
pub(crate) const FENCE_GRACE_MS: u64 = 1_500;

/// Milliseconds between a holder's requests for votes.
const ASK_MS: u64 = 1_500;

/// Milliseconds without a majority after which a candidate releases its votes, so that one of several competitors can
/// win.
const CONTEST_MS: u64 = 3_000;

/// Milliseconds until the holder asks again while voters have not recorded which data is authoritative. A little more
/// than a register needs to reach them and their disks.
const NOTED_MS: u64 = 250;

/// Maximum random backoff in milliseconds after a candidate has released its votes.
const MAX_PAUSE_MS: u64 = 3_000;

/// Milliseconds after startup in which a running replica may continue without votes. The votes are being requested, and
/// the runtime still enforces the previous lease. A busy host takes seconds to reconnect.
pub(crate) const FRESH_MS: u64 = 5_000;

/// Maximum votes that a node has outstanding; each takes a few hundred bytes.
const MAX_VOTES: usize = 4_096;

#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub(crate) enum Effect {
    Send {
        to: NodeId,
        message: Message,
    },
    /// The slot's permission to run, or its deadline, has changed.
    Changed(SlotId),
}

/// The votes that this node has cast and received.
#[derive(Debug)]
pub(crate) struct Leases {
    me: NodeId,
    token: Option<u64>,
    started: u64,
    /// A nonce that proves to this voter that a request was sent after its start; never 0.
    number: u64,
    rng: ChaCha8Rng,
    votes: BTreeMap<SlotId, Vote>,
    held: BTreeMap<SlotId, Lease>,
}

#[derive(Debug)]
struct Vote {
    holder: NodeId,
    token: Option<u64>,
    latest: Request,
    until: u64,
}

/// The request that a holder has sent last. It need not be the last to arrive.
#[derive(Debug, Clone, Copy)]
struct Request {
    /// By the holder's clock.
    sent: u64,
    /// When a request with an earlier time may replace it, as after a restart of the holder.
    until: u64,
}

#[derive(Debug)]
struct Lease {
    token: Option<u64>,
    voters: Vec<NodeId>,
    /// Votes that were asked for before this time have been released, even if they arrive only now.
    begun: u64,
    /// Until when each vote is valid.
    granted: BTreeMap<NodeId, u64>,
    /// The number in each voter's last [`Message::Forgot`].
    numbers: BTreeMap<NodeId, u64>,
    /// The stamp of this node's data that each voter has recorded.
    noted: BTreeMap<NodeId, u64>,
    /// The stamp of the voters in each voter's last vote.
    counted: BTreeMap<NodeId, Option<u64>>,
    /// The voters that are bound to a twin, each with the time when that ends at the latest.
    twins: BTreeMap<NodeId, u64>,
    /// The deadline that the runtime may have got before this node's own vote was withdrawn.
    relied: u64,
    /// This node's knowledge of its own data, in its role as a voter.
    data: KnownData,
    ask_at: u64,
    /// By then the votes for a lost predecessor have expired.
    eager_until: u64,
    /// Since when the lease has had no majority.
    lacking: u64,
    /// Whether another node seems to have votes.
    denied: bool,
    /// Whether the replica was last allowed to run.
    valid: bool,
}

/// Whether two tokens of one node belong to different hosts.
fn are_twins(one: Option<u64>, other: Option<u64>) -> bool {
    one.zip(other).is_some_and(|(one, other)| one != other)
}

impl Lease {
    fn ask(&self, slot: &SlotId, voter: &NodeId, now: u64) -> Message {
        let counts = self.granted.get(voter).is_some_and(|until| *until > now);
        let number = || self.numbers.get(voter).copied().unwrap_or(0);
        Message::Ask {
            slot: slot.clone(),
            sent: now,
            counts: counts.then(number),
            voters: self.data.voters,
            token: self.token,
        }
    }

    fn release(&mut self, slot: &SlotId, now: u64) -> impl Iterator<Item = Effect> {
        self.granted.clear();
        self.begun = now;
        let token = self.token;
        self.voters.iter().map(move |to| Effect::Send {
            to: *to,
            message: Message::Release {
                slot: slot.clone(),
                sent: Some(now),
                token,
            },
        })
    }

    /// Until when a majority of votes is valid.
    fn until(&self) -> u64 {
        let mut ends: Vec<u64> = self.granted.values().copied().collect();
        ends.sort_unstable_by(|a, b| b.cmp(a));
        ends.get(self.voters.len() / 2).copied().unwrap_or(0)
    }

    /// Whether the replica may run and still has time to stop.
    fn is_valid(&self, now: u64) -> bool {
        self.until() > now.saturating_add(FENCE_MS)
    }
}

impl Leases {
    pub(crate) fn new(me: NodeId, seed: u64, now: u64) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        Self {
            me,
            token: None,
            started: now,
            number: rng.next_u64() | 1,
            rng,
            votes: BTreeMap::new(),
            held: BTreeMap::new(),
        }
    }

    pub(crate) fn with_token(self, token: Option<u64>) -> Self {
        Self { token, ..self }
    }

    pub(crate) fn holds_any(&self, now: u64) -> bool {
        self.held.values().any(|lease| lease.until() > now)
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.held.is_empty()
    }

    pub(crate) fn slots(&self) -> impl Iterator<Item = &SlotId> {
        self.held.keys()
    }

    /// Whether the lease is valid, and each of these voters has confirmed that it counts the same voters.
    pub(crate) fn all_agree(&self, slot: &SlotId, voters: &[NodeId], now: u64) -> bool {
        self.held.get(slot).is_some_and(|lease| {
            let agrees = |voter| lease.counted.get(voter) == Some(&lease.data.voters);
            lease.is_valid(now) && voters.iter().all(agrees)
        })
    }

    /// Whether each of these voters has a valid vote for this node.
    pub(crate) fn has_votes_of(&self, slot: &SlotId, voters: &[NodeId], now: u64) -> bool {
        self.held.get(slot).is_some_and(|lease| {
            let is_valid = |until: &u64| *until > now.saturating_add(FENCE_MS);
            (voters.iter()).all(|voter| lease.granted.get(voter).is_some_and(is_valid))
        })
    }

    pub(crate) fn is_valid(&self, slot: &SlotId, now: u64) -> bool {
        self.held.get(slot).is_some_and(|lease| lease.is_valid(now))
    }

    /// Sets the slots that need a lease, each with its voters.
    pub(crate) fn want(&mut self, wanted: BTreeMap<SlotId, Vec<NodeId>>, now: u64) -> Vec<Effect> {
        let mut effects = Vec::new();
        let me = self.me;
        self.held.retain(|slot, lease| {
            let Some(voters) = wanted.get(slot) else {
                effects.extend(lease.release(slot, now));
                return false;
            };
            if *voters != lease.voters {
                // The promises of those that stay still hold, so the replica runs on.
                lease.voters.clone_from(voters);
                lease.granted.retain(|voter, _| voters.contains(voter));
                lease.noted.retain(|voter, _| voters.contains(voter));
                lease.ask_at = now;
            }
            true
        });
        for (slot, voters) in wanted {
            self.held.entry(slot).or_insert(Lease {
                token: self.token,
                voters,
                begun: now,
                granted: BTreeMap::new(),
                numbers: BTreeMap::new(),
                noted: BTreeMap::new(),
                counted: BTreeMap::new(),
                twins: BTreeMap::new(),
                relied: 0,
                data: KnownData::default(),
                ask_at: now,
                eager_until: now.saturating_add(VOTE_MS),
                lacking: now,
                denied: false,
                valid: false,
            });
        }
        let (own, others) = self.split(effects);
        debug_assert!(own.iter().all(|m| matches!(m, Message::Release { .. })));
        for message in own {
            self.vote(me, message, KnownData::default(), now);
        }
        others
    }

    /// Stops asking for a slot's votes without releasing them. Returns whether it had asked.
    pub(crate) fn abandon(&mut self, slot: &SlotId) -> bool {
        self.held.remove(slot).is_some()
    }

    /// Updates this node's knowledge, as a voter, of its own data for a slot.
    pub(crate) fn set_data(&mut self, slot: &SlotId, data: KnownData) {
        if let Some(lease) = self.held.get_mut(slot) {
            lease.data = data;
        }
    }

    /// Whether a majority of voters has recorded `stamp` for the slot's local data. If not, schedules an early request.
    pub(crate) fn is_noted(&mut self, slot: &SlotId, stamp: u64, now: u64) -> bool {
        let Some(lease) = self.held.get_mut(slot) else {
            return false;
        };
        let noted = lease.noted.values().filter(|noted| **noted == stamp);
        let is_noted = noted.count() > lease.voters.len() / 2;
        if !is_noted {
            lease.ask_at = lease.ask_at.min(now.saturating_add(NOTED_MS));
        }
        is_noted
    }

    /// Until when the runtime may let a replica run, in milliseconds of the monotonic clock.
    pub(crate) fn until(&self, slot: &SlotId) -> u64 {
        self.held.get(slot).map_or(0, Lease::until)
    }

    /// The reason why a replica may not run now, if any. `runs` is whether it is already running.
    pub(crate) fn bars(&self, slot: &SlotId, runs: bool, now: u64) -> Option<String> {
        let lease = self.held.get(slot);
        if lease.is_some_and(|lease| lease.is_valid(now)) {
            return None;
        }
        let fresh = now < self.started.saturating_add(FRESH_MS);
        let refused = lease.is_some_and(|lease| lease.denied);
        if runs && fresh && !refused {
            return None;
        }
        let (have, all) = lease.map_or((0, 0), |lease| {
            let stopped = now.saturating_add(FENCE_MS);
            let valid = lease.granted.values().filter(|until| **until > stopped);
            (valid.count(), lease.voters.len())
        });
        Some(format!(
            "a strict singleton must never run twice, and it has the votes of {have} of {all} voters; it needs {}",
            all / 2 + 1
        ))
    }

    /// `data` is this node's knowledge of the sender's data.
    pub(crate) fn handle(
        &mut self,
        from: NodeId,
        message: Message,
        data: KnownData,
        now: u64,
    ) -> Vec<Effect> {
        let mut effects = Vec::new();
        if let Some(answer) = self.vote(from, message.clone(), data, now) {
            let to = from;
            effects.push(Effect::Send {
                to,
                message: answer,
            });
        }
        self.count(from, message, now, &mut effects);
        effects
    }

    /// Handles a message to this node as a voter.
    fn vote(
        &mut self,
        from: NodeId,
        message: Message,
        data: KnownData,
        now: u64,
    ) -> Option<Message> {
        match message {
            Message::Ask {
                slot,
                sent,
                counts,
                voters,
                token,
            } => {
                // A voter that knows no such service cannot judge its data either: it may have been removed meanwhile.
                let disagrees = voters.is_some() && voters != data.voters;
                self.votes.retain(|_, vote| vote.until > now);
                let known = self.votes.get(&slot);
                let taken = known.is_some_and(|vote| vote.holder != from);
                let twin = !taken && known.is_some_and(|vote| are_twins(vote.token, token));
                let full = self.votes.len() >= MAX_VOTES && known.is_none();
                let forgetful = known.is_none() && now < self.started.saturating_add(VOTE_MS);
                // While a vote is valid, no other node can have taken over with other data.
                let had_vote = known.is_some() || forgetful && counts.is_some();
                if taken || twin || full || disagrees || data.outdated && !had_vote {
                    return Some(Message::Denied { slot, token, twin });
                }
                if forgetful && counts != Some(self.number) {
                    let number = self.number;
                    return counts.map(|_number| Message::Forgot { slot, number });
                }
                let until = now.saturating_add(VOTE_MS);
                let later = known.map(|vote| vote.latest);
                let later = later.filter(|other| other.sent > sent && other.until > now);
                let vote = Vote {
                    holder: from,
                    token,
                    latest: later.unwrap_or(Request { sent, until }),
                    until,
                };
                self.votes.insert(slot.clone(), vote);
                let KnownData { noted, voters, .. } = data;
                Some(Message::Granted {
                    slot,
                    sent,
                    noted,
                    voters,
                    token,
                })
            }
            Message::Release { slot, sent, token } => {
                let is_meant = |vote: &Vote| sent.is_none_or(|sent| vote.latest.sent <= sent);
                let vote = self
                    .votes
                    .get(&slot)
                    .filter(|vote| !are_twins(vote.token, token));
                if vote.is_some_and(|vote| vote.holder == from && is_meant(vote)) {
                    self.votes.remove(&slot);
                }
                None
            }
            Message::Granted { .. }
            | Message::Denied { .. }
            | Message::Forgot { .. }
            | Message::Part(_) => None,
        }
    }

    /// Handles a message to this node as a holder.
    fn count(&mut self, from: NodeId, message: Message, now: u64, effects: &mut Vec<Effect>) {
        match message {
            Message::Granted { token, .. } | Message::Denied { token, .. }
                if are_twins(token, self.token) => {}
            Message::Granted {
                slot,
                sent,
                noted,
                voters,
                token: _,
            } => {
                let Some(lease) = self.held.get_mut(&slot) else {
                    return;
                };
                if !lease.voters.contains(&from) || sent < lease.begun {
                    return;
                }
                lease
                    .twins
                    .retain(|voter, until| *voter != from && *until > now);
                if from == self.me && !lease.twins.is_empty() {
                    return;
                }
                lease.counted.insert(from, voters);
                lease.noted.extend(noted.map(|noted| (from, noted)));
                // Clamp the time, so that a voter cannot extend the lease by echoing a later one.
                let until = sent.min(now).saturating_add(HOLD_MS);
                let before = lease.until();
                let known = lease.granted.entry(from).or_default();
                *known = until.max(*known);
                if lease.until() > before && lease.is_valid(now) {
                    lease.valid = true;
                    lease.denied = false;
                    lease.lacking = now;
                    effects.push(Effect::Changed(slot));
                }
            }
            Message::Denied { slot, twin, .. } => {
                if let Some(lease) = self.held.get_mut(&slot)
                    && lease.voters.contains(&from)
                {
                    lease.denied = true;
                    if twin {
                        // If this node is a voter, then so is the twin, and each has its own vote.
                        lease.twins.insert(from, now.saturating_add(VOTE_MS));
                        lease.relied = lease.relied.max(lease.until());
                        lease.granted.remove(&self.me);
                    }
                }
            }
            Message::Forgot { slot, number } => {
                if let Some(lease) = self.held.get_mut(&slot)
                    && lease.voters.contains(&from)
                    && lease.numbers.insert(from, number) != Some(number)
                {
                    let message = lease.ask(&slot, &from, now);
                    effects.push(Effect::Send { to: from, message });
                }
            }
            Message::Ask { .. } | Message::Release { .. } | Message::Part(_) => {}
        }
    }

    pub(crate) fn handle_timeout(&mut self, now: u64) -> Vec<Effect> {
        let mut effects = Vec::new();
        let earlier = self.started.saturating_add(HOLD_MS);
        let fresh_until = self.started.saturating_add(FRESH_MS);
        let due = self.held.iter_mut().filter(|(_, lease)| lease.due() <= now);
        for (slot, lease) in due {
            if lease.valid && !lease.is_valid(now) {
                lease.valid = false;
                lease.lacking = now;
                effects.push(Effect::Changed(slot.clone()));
            }
            if lease.ask_at > now {
                continue;
            }
            let slot = slot.clone();
            // A successor that all voters refuse blocks no competitor, and should ask soon after their promises end.
            let awaits_expiry = lease.denied && now < lease.eager_until && !lease.valid;
            // After a restart, the replica may run for too short a time to allow a pause, or a few lost requests.
            let is_fresh = now < fresh_until && !lease.denied && !lease.valid;
            if is_fresh || awaits_expiry && lease.granted.is_empty() {
                lease.lacking = now;
            }
            if !lease.valid && now.saturating_sub(lease.lacking) >= CONTEST_MS {
                let pause = self.rng.next_u64() % MAX_PAUSE_MS;
                lease.lacking = now.saturating_add(pause);
                lease.ask_at = lease.lacking;
                // Keep the votes while a replica may still run until its deadline, including a deadline set before this
                // daemon started.
                if lease.until().max(lease.relied).max(earlier) <= now {
                    effects.extend(lease.release(&slot, now));
                }
                continue;
            }
            let is_urgent = is_fresh || awaits_expiry;
            lease.ask_at = now.saturating_add(if is_urgent { NOTED_MS } else { ASK_MS });
            let questions = lease.voters.iter().map(|voter| Effect::Send {
                to: *voter,
                message: lease.ask(&slot, voter, now),
            });
            effects.extend(questions);
        }
        let (own, mut others) = self.split(effects);
        for message in own {
            let me = self.me;
            let data = match &message {
                Message::Ask { slot, .. } => self.held.get(slot).map(|lease| lease.data),
                _ => None,
            };
            if let Some(answer) = self.vote(me, message, data.unwrap_or_default(), now) {
                self.count(me, answer, now, &mut others);
            }
        }
        others
    }

    /// When to call [`Self::handle_timeout`], in milliseconds of the monotonic clock.
    pub(crate) fn poll_timeout(&self) -> Option<u64> {
        self.held.values().map(Lease::due).min()
    }

    /// Separates this node's messages to itself from all other effects.
    fn split(&self, effects: Vec<Effect>) -> (Vec<Message>, Vec<Effect>) {
        let mut own = Vec::new();
        let mut others = Vec::new();
        for effect in effects {
            match effect {
                Effect::Send { to, message } if to == self.me => own.push(message),
                Effect::Send { to, .. } if to == VACANT => {}
                Effect::Send { .. } | Effect::Changed(_) => others.push(effect),
            }
        }
        (own, others)
    }
}

impl Lease {
    fn due(&self) -> u64 {
        let fence = self.until().saturating_sub(FENCE_MS);
        if self.valid {
            self.ask_at.min(fence)
        } else {
            self.ask_at
        }
    }
}
