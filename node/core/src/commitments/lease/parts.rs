//! Grants for jobs that must never start twice: `singleton` on a job.
//!
//! A lease keeps two replicas from running at the same time, but has no record of earlier runs. So the voters of such a
//! job grant each part permanently to one attempt of one node, and write the grant to disk before they answer. With
//! grants from a majority the part may start. Any two majorities share a voter, so no other attempt can ever start it.
//! Grants never expire, so nothing has to be fenced: a node that is cut off continues the parts that it has started.
//!
//! An attempt that competes with others and gets no majority releases its grants, so that one of the competitors can
//! win. An abandoned attempt is withdrawn. An attempt of a dead node is not: at worst its part never starts, and counts
//! as failed as soon as that is certain.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::model::{NodeId, SlotId};
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::given::Ledger;
use super::{Memory, Part, Try};
pub use crate::wire::parts::Message;

/// Milliseconds between a node's requests for a part.
const ASK_MS: u64 = 500;

/// Like `ASK_MS`, for a part that another attempt has won and will most likely keep.
const ASK_AGAIN_MS: u64 = 5_000;

/// Milliseconds of contention without a majority after which a node releases its votes.
const CONTEST_MS: u64 = 2_000;

/// The longest random pause after giving votes back, in milliseconds.
const MAX_PAUSE_MS: u64 = 3_000;

/// Milliseconds for which the withdrawal of an attempt is resent to the voters, in case a message is lost.
const TAKE_BACK_MS: u64 = 10_000;

/// The most withdrawn attempts that are reported to voters at a time.
const MAX_TAKEN_BACK: usize = 256;

#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub(crate) enum Effect {
    /// Send to a node, possibly this one.
    Send { to: NodeId, message: Message },
    /// A slot may be started now.
    Granted(SlotId),
}

/// The status of a part for the node that holds its slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    /// Some voters have granted it to this node, but not a majority.
    Open {
        given: usize,
    },
    /// This node may start it.
    Mine,
    Begun,
    /// Another attempt has it; `by` is that attempt's node, if known.
    Taken {
        by: Option<NodeId>,
    },
}

/// A part that this node asks the voters for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Wanted {
    /// See [`Part::deployed`].
    pub(crate) deployed: u64,
    pub(crate) voters: Vec<NodeId>,
    /// The stamp of the electorate, unless the job names its voters.
    pub(crate) electorate: Option<u64>,
    pub(crate) begun: bool,
}

/// This node's grants as a voter, and its requests as a holder.
#[derive(Debug)]
pub(crate) struct Grants {
    rng: ChaCha8Rng,
    ledger: Ledger,
    requests: BTreeMap<SlotId, GrantRequest>,
    taken_back: Vec<TakenBack>,
}

#[derive(Debug)]
struct GrantRequest {
    part: Part,
    voters: Vec<NodeId>,
    electorate: Option<u64>,
    by: Try,
    given: BTreeSet<NodeId>,
    refusals: BTreeMap<NodeId, Refusal>,
    ask_at: u64,
    since: u64,
    begun: bool,
}

/// A voter's answer that it has granted the part to another attempt.
#[derive(Debug, Clone, Copy)]
struct Refusal {
    /// The node of the other attempt, if the voter remembers it.
    node: Option<NodeId>,
    other: Try,
    /// When this node learned of that attempt.
    since: u64,
    /// Whether the refusal came in the current round.
    counts: bool,
}

/// An attempt that this node has withdrawn.
#[derive(Debug)]
struct TakenBack {
    part: Part,
    voters: Vec<NodeId>,
    by: Try,
    send_at: u64,
    until: u64,
}

impl GrantRequest {
    fn fate(&self) -> Fate {
        let (given, voters) = (self.given.len(), self.voters.len());
        match self.winner() {
            _ if self.begun => Fate::Begun,
            _ if given > voters / 2 => Fate::Mine,
            Some(winner) => Fate::Taken { by: winner.node },
            None => Fate::Open { given },
        }
    }

    /// The attempt that a majority of voters names.
    fn winner(&self) -> Option<&Refusal> {
        let said = || self.refusals.values().filter(|one| one.counts);
        said().find(|one| {
            let same = said().filter(|two| (one.node, one.other) == (two.node, two.other));
            same.count() > self.voters.len() / 2
        })
    }

    fn refused(&mut self, voter: NodeId, node: Option<NodeId>, other: Try, now: u64) {
        let known = self.refusals.get(&voter);
        let known = known.filter(|known| (known.node, known.other.id) == (node, other.id));
        let refusal = Refusal {
            node,
            other,
            since: known.map_or(now, |known| known.since),
            counts: true,
        };
        self.refusals.insert(voter, refusal);
    }

    fn due(&self) -> Option<u64> {
        match self.fate() {
            Fate::Open { .. } | Fate::Taken { .. } => Some(self.ask_at),
            Fate::Mine | Fate::Begun => None,
        }
    }

    /// Asks the voters that have not granted the part yet, or releases all grants after prolonged contention.
    fn pursue(&mut self, rng: &mut ChaCha8Rng, now: u64, effects: &mut Vec<Effect>) {
        let is_lost = self.winner().is_some();
        let contested = !is_lost && self.refusals.values().any(|refusal| refusal.counts);
        if contested && now.saturating_sub(self.since) >= CONTEST_MS {
            let (part, by) = (self.part.clone(), self.by);
            effects.extend(to_all(&self.voters, &Message::TakeBack { part, by }));
            self.by.round = self.by.round.saturating_add(1);
            self.given.clear();
            for refusal in self.refusals.values_mut() {
                refusal.counts = false;
            }
            self.since = now.saturating_add(rng.next_u64() % MAX_PAUSE_MS);
            self.ask_at = self.since;
            return;
        }
        let pause = if is_lost { ASK_AGAIN_MS } else { ASK_MS };
        self.ask_at = now.saturating_add(pause);
        let (part, by) = (self.part.clone(), self.by);
        let ask = Message::Ask {
            part,
            by,
            electorate: self.electorate,
        };
        let others = self.voters.iter().filter(|v| !self.given.contains(v));
        effects.extend(others.map(|to| Effect::Send {
            to: *to,
            message: ask.clone(),
        }));
    }
}

impl Grants {
    pub(crate) fn new(seed: u64, memory: Memory) -> Self {
        Self {
            rng: ChaCha8Rng::seed_from_u64(seed),
            ledger: Ledger::new(memory),
            requests: BTreeMap::new(),
            taken_back: Vec::new(),
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.requests.is_empty()
    }

    /// The status of a part, if this node has requested it.
    pub(crate) fn fate(&self, slot: &SlotId) -> Option<Fate> {
        self.requests.get(slot).map(GrantRequest::fate)
    }

    /// Whether this node can never win a part, because too many voters have granted it to attempts that are over.
    /// `is_over` gets the attempt's node and the time when this node learned of the attempt.
    pub(crate) fn is_unobtainable(
        &self,
        slot: &SlotId,
        is_over: impl Fn(Option<NodeId>, u64) -> bool,
    ) -> bool {
        let Some(request) = self.requests.get(slot) else {
            return false;
        };
        let refusals = request.refusals.values();
        let for_good = refusals.filter(|one| is_over(one.node, one.since));
        let left = request.voters.len().saturating_sub(for_good.count());
        left <= request.voters.len() / 2
    }

    /// Sets the slots on this node that need a grant from voters.
    pub(crate) fn want(&mut self, wanted: BTreeMap<SlotId, Wanted>, now: u64) {
        let mut given_up = Vec::new();
        self.requests.retain(|slot, request| {
            let same = wanted.get(slot);
            let same = same.filter(|wanted| wanted.deployed == request.part.deployed);
            request.begun |= same.is_some_and(|wanted| wanted.begun);
            // What has begun needs no voters any more.
            let same = same.filter(|wanted| request.begun || wanted.voters == request.voters);
            if let Some(wanted) = same {
                request.electorate = wanted.electorate;
            }
            if same.is_none() && !request.begun {
                given_up.push(TakenBack {
                    part: request.part.clone(),
                    voters: request.voters.clone(),
                    by: request.by,
                    send_at: now,
                    until: now.saturating_add(TAKE_BACK_MS),
                });
            }
            same.is_some()
        });
        let room = MAX_TAKEN_BACK.saturating_sub(self.taken_back.len());
        self.taken_back.extend(given_up.into_iter().take(room));
        for (slot, wanted) in wanted {
            if self.requests.contains_key(&slot) {
                continue;
            }
            let id = self.rng.next_u64();
            let deployed = wanted.deployed;
            let request = GrantRequest {
                part: Part {
                    slot: slot.clone(),
                    deployed,
                },
                voters: wanted.voters,
                electorate: wanted.electorate,
                by: Try { id, round: 0 },
                given: BTreeSet::new(),
                refusals: BTreeMap::new(),
                ask_at: now,
                since: now,
                begun: wanted.begun,
            };
            self.requests.insert(slot, request);
        }
    }

    /// Handles a message from a node. `open` is whether this node considers the part outstanding and itself one of its
    /// voters.
    pub(crate) fn handle(
        &mut self,
        from: NodeId,
        message: Message,
        open: bool,
        now: u64,
    ) -> Vec<Effect> {
        match message {
            Message::Ask { part, by, .. } => {
                let answer = self.ledger.ask(from, part, by, open, now);
                let answer = answer.map(|message| Effect::Send { to: from, message });
                answer.into_iter().collect()
            }
            Message::TakeBack { part, by } => {
                self.ledger.take_back(from, &part, by, now);
                Vec::new()
            }
            Message::Given { part, by } => {
                let Some(request) = asked(&mut self.requests, from, &part, by) else {
                    return Vec::new();
                };
                let before = request.fate();
                request.given.insert(from);
                request.refusals.remove(&from);
                let granted = request.fate() == Fate::Mine && before != Fate::Mine;
                granted
                    .then_some(Effect::Granted(part.slot))
                    .into_iter()
                    .collect()
            }
            Message::Taken {
                part,
                by,
                node,
                other,
            } => {
                if let Some(request) = asked(&mut self.requests, from, &part, by)
                    && !request.given.contains(&from)
                {
                    request.refused(from, node, other, now);
                }
                Vec::new()
            }
        }
    }

    pub(crate) fn handle_timeout(&mut self, now: u64) -> Vec<Effect> {
        let mut effects = Vec::new();
        for request in self.requests.values_mut() {
            if request.due().is_some_and(|at| at <= now) {
                request.pursue(&mut self.rng, now, &mut effects);
            }
        }
        self.taken_back.retain_mut(|one| {
            if one.send_at <= now {
                one.send_at = now.saturating_add(ASK_MS);
                let (part, by) = (one.part.clone(), one.by);
                effects.extend(to_all(&one.voters, &Message::TakeBack { part, by }));
            }
            one.until > now
        });
        effects
    }

    /// When to call [`Self::handle_timeout`], in milliseconds of the monotonic clock.
    pub(crate) fn poll_timeout(&self) -> Option<u64> {
        let requests = self.requests.values().filter_map(GrantRequest::due);
        let taken_back = self.taken_back.iter().map(|one| one.send_at.min(one.until));
        requests
            .chain(taken_back)
            .chain(self.ledger.write_due())
            .min()
    }

    /// Ends the refusal of instants up to one that lies after this time, in seconds: a wrong clock has caused it.
    pub(crate) fn distrust_after(&mut self, seconds: u64) {
        self.ledger.distrust_after(seconds);
    }

    /// The voter state to persist, if it has changed.
    pub(crate) fn take_unwritten(&mut self, now: u64) -> Option<Memory> {
        self.ledger.take_unwritten(now)
    }

    /// Handles the success or failure of the last write.
    pub(crate) fn written(&mut self, written: bool, now: u64) -> Vec<Effect> {
        if !written {
            self.ledger.not_written(now);
            return Vec::new();
        }
        let answers = self.ledger.written().into_iter();
        answers
            .map(|(to, message)| Effect::Send { to, message })
            .collect()
    }
}

/// The request that a voter's answer refers to, if it is still current.
fn asked<'a>(
    requests: &'a mut BTreeMap<SlotId, GrantRequest>,
    from: NodeId,
    part: &Part,
    by: Try,
) -> Option<&'a mut GrantRequest> {
    let request = requests.get_mut(&part.slot)?;
    (request.part == *part && request.by == by && request.voters.contains(&from)).then_some(request)
}

fn to_all<'a>(voters: &'a [NodeId], message: &'a Message) -> impl Iterator<Item = Effect> + 'a {
    voters.iter().map(|to| Effect::Send {
        to: *to,
        message: message.clone(),
    })
}
