//! Leases for services of which there must never be two: `singleton: strict`.
//!
//! The specification names voters, an odd number of nodes. Who holds a slot asks all of them for their
//! vote, again and again; a voter that gives it promises not to give it to anybody else for
//! [`VOTE_MS`] (Gray, Cheriton: "Leases", 1989). With the votes of a majority the replica may run. Two
//! majorities share a voter, so two nodes never have them at once.
//!
//! Only durations are compared, never clocks: the holder counts from when it asked, the voter from when
//! it was asked, which is later, and the holder counts a shorter time. Clocks may jump as they like, as
//! long as none of them runs a tenth faster than another. A voter that has just started has forgotten
//! whom it gave its vote to, so it gives none for that time, except to a holder that says its vote still
//! counts: then nobody else can have it. The voter gives a number to be sent with that, since an old
//! message could stem from an earlier vote. So all daemons may be restarted one after the other.
//!
//! The holder stops its replica [`FENCE_MS`] before its votes lapse, and the runtime has been given the
//! time to kill it should even the daemon not live or not be awake to do so.
//!
//! Parts of jobs must not even run one after the other: see [`parts`].

mod given;
pub mod parts;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use dunlin_state::model::{NodeId, SlotId};
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde::{Deserialize, Serialize};

use crate::cluster::volumes::KnownData;
pub use given::{Grant, Memory, Part, Try};

/// Milliseconds for which a voter keeps its word. Long enough for a holder to ask five times, and about
/// the time that a singleton is away when its host dies.
const VOTE_MS: u64 = 12_000;

/// Milliseconds for which a holder counts on a vote, from when it asked: less by what clocks may differ
/// in speed, and by what it takes to kill a process.
const HOLD_MS: u64 = 10_500;

/// Milliseconds before the end of its lease at which a holder asks its replica to stop.
pub(crate) const FENCE_MS: u64 = 3_000;

/// Milliseconds between the stop request and the kill.
pub(crate) const FENCE_GRACE_MS: u64 = 1_500;

/// Milliseconds between a holder's requests for votes.
const ASK_MS: u64 = 1_500;

/// Milliseconds without a majority after which a candidate gives its votes back, so that one of several
/// can have them all.
const CONTEST_MS: u64 = 3_000;

/// Milliseconds until voters are asked again that have not noted yet which data counts: somewhat more than it takes a
/// register to reach them and their disks.
const NOTED_MS: u64 = 250;

/// The longest pause of such a candidate in milliseconds, drawn by chance.
const MAX_PAUSE_MS: u64 = 3_000;

/// Milliseconds after a start in which what still runs may go on without votes: they are being asked
/// for, and the runtime counts on with the lease that it knows. A busy host takes seconds to have its
/// connections again.
const FRESH_MS: u64 = 5_000;

/// Votes that a node gives at a time; one takes some hundred bytes.
const MAX_VOTES: usize = 4_096;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Message {
    /// Holder to voter: may I run this?
    Ask {
        slot: SlotId,
        /// Comes back in the answer: when that was, by the holder's clock.
        sent: u64,
        /// Grant when the voter's last vote still counts: the number of its last [`Message::Forgot`],
        /// or 0.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        counts: Option<u64>,
    },
    /// Voter to holder: this voter has just started. If its last vote still counts, ask again with this
    /// number.
    Forgot {
        slot: SlotId,
        /// Chosen at the voter's start.
        number: u64,
    },
    /// Voter to holder: yes, and no other node gets this vote meanwhile.
    Granted {
        slot: SlotId,
        /// Copied from the request.
        sent: u64,
        /// Identifies what the voter has on its disk about the holder's data for the slot.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        noted: Option<u64>,
    },
    /// Voter to holder: no.
    Denied { slot: SlotId },
    /// Holder to voter: nothing of the slot runs here any more.
    Release { slot: SlotId },
    /// About a part of a job, which is given away for good.
    Part(parts::Message),
}

#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub(crate) enum Effect {
    Send {
        to: NodeId,
        message: Message,
    },
    /// Whether a slot may run has changed, or for how long.
    Changed(SlotId),
}

/// The votes that this node has cast and received.
#[derive(Debug)]
pub(crate) struct Leases {
    me: NodeId,
    started: u64,
    /// Proves to this voter that a question is newer than its start; never 0.
    number: u64,
    rng: ChaCha8Rng,
    votes: BTreeMap<SlotId, Vote>,
    held: BTreeMap<SlotId, Lease>,
}

#[derive(Debug)]
struct Vote {
    holder: NodeId,
    until: u64,
}

#[derive(Debug)]
struct Lease {
    voters: Vec<NodeId>,
    /// Until when each vote is valid.
    granted: BTreeMap<NodeId, u64>,
    /// The number in each voter's last [`Message::Forgot`].
    numbers: BTreeMap<NodeId, u64>,
    /// What each voter has noted of this node's data.
    noted: BTreeMap<NodeId, u64>,
    /// What this node knows of it as a voter.
    data: KnownData,
    ask_at: u64,
    /// Since when it has had no majority.
    lacking: u64,
    /// Whether another node seems to have votes.
    denied: bool,
    /// Whether the replica was last allowed to run.
    valid: bool,
}

impl Lease {
    fn ask(&self, slot: &SlotId, voter: &NodeId, now: u64) -> Message {
        let counts = self.granted.get(voter).is_some_and(|until| *until > now);
        let number = || self.numbers.get(voter).copied().unwrap_or(0);
        Message::Ask {
            slot: slot.clone(),
            sent: now,
            counts: counts.then(number),
        }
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
            started: now,
            number: rng.next_u64() | 1,
            rng,
            votes: BTreeMap::new(),
            held: BTreeMap::new(),
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.held.is_empty()
    }

    /// Takes note of which slots need a lease, and whose votes count for them.
    pub(crate) fn want(&mut self, wanted: BTreeMap<SlotId, Vec<NodeId>>, now: u64) -> Vec<Effect> {
        let mut effects = Vec::new();
        let me = self.me;
        self.held.retain(|slot, lease| {
            let kept = wanted.get(slot) == Some(&lease.voters);
            if !kept {
                let released = Message::Release { slot: slot.clone() };
                effects.extend(to_all(&lease.voters, &released));
            }
            kept
        });
        for (slot, voters) in wanted {
            self.held.entry(slot).or_insert(Lease {
                voters,
                granted: BTreeMap::new(),
                numbers: BTreeMap::new(),
                noted: BTreeMap::new(),
                data: KnownData::default(),
                ask_at: now,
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

    /// Takes note of what this node knows, as a voter, of its own data for a slot.
    pub(crate) fn set_data(&mut self, slot: &SlotId, data: KnownData) {
        if let Some(lease) = self.held.get_mut(slot) {
            lease.data = data;
        }
    }

    /// Whether a majority of voters has noted this of the data with which the slot runs here. If not, they are asked
    /// soon.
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

    /// Why a replica may not run now. `runs` says that it does.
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

    /// `data` is what this node knows of the data of the sender.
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
            Message::Ask { slot, sent, counts } => {
                self.votes.retain(|_, vote| vote.until > now);
                let known = self.votes.get(&slot);
                let taken = known.is_some_and(|vote| vote.holder != from);
                let full = self.votes.len() >= MAX_VOTES && known.is_none();
                let forgetful = known.is_none() && now < self.started.saturating_add(VOTE_MS);
                // While a vote counts, no other node can have gone on with other data.
                let had_vote = known.is_some() || forgetful && counts.is_some();
                if taken || full || data.outdated && !had_vote {
                    return Some(Message::Denied { slot });
                }
                if forgetful && counts != Some(self.number) {
                    let number = self.number;
                    return counts.map(|_number| Message::Forgot { slot, number });
                }
                let vote = Vote {
                    holder: from,
                    until: now.saturating_add(VOTE_MS),
                };
                self.votes.insert(slot.clone(), vote);
                let noted = data.noted;
                Some(Message::Granted { slot, sent, noted })
            }
            Message::Release { slot } => {
                if self.votes.get(&slot).is_some_and(|v| v.holder == from) {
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
            Message::Granted { slot, sent, noted } => {
                let Some(lease) = self.held.get_mut(&slot) else {
                    return;
                };
                if !lease.voters.contains(&from) {
                    return;
                }
                lease.noted.extend(noted.map(|noted| (from, noted)));
                // A voter that says otherwise gains nothing by it.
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
            Message::Denied { slot } => {
                if let Some(lease) = self.held.get_mut(&slot)
                    && lease.voters.contains(&from)
                {
                    lease.denied = true;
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
            if !lease.valid && now.saturating_sub(lease.lacking) >= CONTEST_MS {
                let pause = self.rng.next_u64() % MAX_PAUSE_MS;
                lease.lacking = now.saturating_add(pause);
                lease.ask_at = lease.lacking;
                // What runs until its own end still needs the votes to be its own; so does what was started
                // so before this daemon started.
                if lease.until().max(earlier) <= now {
                    lease.granted.clear();
                    effects.extend(to_all(&lease.voters, &Message::Release { slot }));
                }
                continue;
            }
            lease.ask_at = now.saturating_add(ASK_MS);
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

fn to_all<'a>(voters: &'a [NodeId], message: &'a Message) -> impl Iterator<Item = Effect> + 'a {
    voters.iter().map(|to| Effect::Send {
        to: *to,
        message: message.clone(),
    })
}
