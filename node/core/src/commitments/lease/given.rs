//! A voter's permanent grants: parts of jobs that must never start twice.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::model::{MAX_ACTIVE_RUNS, NodeId, RunId, ServiceKey};

use super::parts::Message;
use super::{Grant, Memory, Part, Try};

/// Number of most recent parts that a voter remembers. Each takes about 200 bytes, and all are written together.
const MAX_PARTS: usize = 512;

/// Number of most recent instants of one schedule that a voter remembers: more than can be active, and few enough that
/// each grant writes little.
const MAX_INSTANTS: usize = MAX_ACTIVE_RUNS + 8;

/// Maximum number of jobs for which a voter remembers the latest forgotten instant.
const MAX_FORGOTTEN: usize = 512;

/// Milliseconds before a failed write is retried.
const WRITE_AGAIN_MS: u64 = 5_000;

/// The parts that this node has granted as a voter.
#[derive(Debug)]
pub(super) struct Ledger {
    entries: BTreeMap<Part, Entry>,
    forgotten: BTreeMap<ServiceKey, u64>,
    next: u64,
    write_at: Option<u64>,
}

#[derive(Debug)]
struct Entry {
    node: NodeId,
    by: Try,
    /// The entry with the lowest number is dropped first.
    number: u64,
    /// Whether the grant is on disk; until then, the voter does not answer.
    written: bool,
}

impl Ledger {
    pub(super) fn new(memory: Memory) -> Self {
        let numbered = memory.given.into_iter().zip(0..);
        let entries = numbered.map(|(given, number)| {
            let entry = Entry {
                node: given.node,
                by: given.by,
                number,
                written: true,
            };
            (given.part, entry)
        });
        let entries: BTreeMap<Part, Entry> = entries.collect();
        Self {
            next: entries.len() as u64,
            entries,
            forgotten: memory.forgotten,
            write_at: None,
        }
    }

    /// Handles a request for a part. `open` is whether this node also considers the part outstanding. A grant is sent
    /// only after it is on disk.
    pub(super) fn ask(
        &mut self,
        from: NodeId,
        part: Part,
        by: Try,
        open: bool,
        now: u64,
    ) -> Option<Message> {
        let Some(known) = self.entries.get_mut(&part) else {
            if self.has_forgotten(&part) {
                let (node, other) = (None, Try::default());
                return Some(Message::Taken {
                    part,
                    by,
                    node,
                    other,
                });
            }
            if open {
                self.give(part, from, by, now);
            }
            return None;
        };
        if (known.node, known.by.id) != (from, by.id) {
            let (node, other) = (Some(known.node), known.by);
            return Some(Message::Taken {
                part,
                by,
                node,
                other,
            });
        }
        match by.round.cmp(&known.by.round) {
            Ordering::Less => None,
            Ordering::Equal => known.written.then_some(Message::Given { part, by }),
            Ordering::Greater => {
                // By starting a new round, the node confirms that it did not start the part in the previous one.
                (known.by, known.written) = (by, false);
                self.write_at = Some(now);
                None
            }
        }
    }

    fn give(&mut self, part: Part, node: NodeId, by: Try, now: u64) {
        while self.entries.len() >= MAX_PARTS {
            self.forget_oldest(|_| true);
        }
        if let Some((job, RunId::Instant(_))) = RunId::of_service(&part.slot.service) {
            let is_of_job = |other: &Part| {
                let run = RunId::of_service(&other.slot.service);
                matches!(run, Some((of, RunId::Instant(_))) if of == job)
            };
            while self.instants(is_of_job) > MAX_INSTANTS {
                self.forget_oldest(is_of_job);
            }
        }
        let entry = Entry {
            node,
            by,
            number: self.next,
            written: false,
        };
        self.next += 1;
        self.entries.insert(part, entry);
        self.write_at = Some(now);
    }

    fn instants(&self, counts: impl Fn(&Part) -> bool) -> usize {
        let parts = self.entries.keys().filter(|part| counts(part));
        let runs: BTreeSet<&ServiceKey> = parts.map(|part| &part.slot.service).collect();
        runs.len()
    }

    pub(super) fn distrust_after(&mut self, seconds: u64) {
        self.forgotten.retain(|_, instant| *instant <= seconds);
    }

    fn forget_oldest(&mut self, counts: impl Fn(&Part) -> bool) {
        let entries = self.entries.iter().filter(|(part, _)| counts(part));
        let oldest = entries.min_by_key(|(_, entry)| entry.number);
        let Some(part) = oldest.map(|(part, _)| part.clone()) else {
            return;
        };
        self.entries.remove(&part);
        let Some((job, RunId::Instant(instant))) = RunId::of_service(&part.slot.service) else {
            return;
        };
        let latest = self.forgotten.entry(job).or_default();
        *latest = instant.max(*latest);
        if self.forgotten.len() > MAX_FORGOTTEN {
            let longest_ago = self.forgotten.iter().min_by_key(|(_, instant)| **instant);
            let job = longest_ago.map(|(job, _)| job.clone());
            job.map(|job| self.forgotten.remove(&job));
        }
    }

    fn has_forgotten(&self, part: &Part) -> bool {
        match RunId::of_service(&part.slot.service) {
            Some((job, RunId::Instant(instant))) => {
                self.forgotten.get(&job).is_some_and(|f| instant <= *f)
            }
            Some(_) | None => false,
        }
    }

    /// Withdraws a grant: the node states that this attempt has not started the part and never will.
    pub(super) fn take_back(&mut self, from: NodeId, part: &Part, by: Try, now: u64) {
        let known = self.entries.get(part);
        let own = known.is_some_and(|known| {
            known.node == from && known.by.id == by.id && known.by.round <= by.round
        });
        if own {
            self.entries.remove(part);
            self.write_at = Some(now);
        }
    }

    pub(super) fn write_due(&self) -> Option<u64> {
        self.write_at
    }

    pub(super) fn take_unwritten(&mut self, now: u64) -> Option<Memory> {
        self.write_at.take_if(|at| *at <= now)?;
        let mut entries: Vec<(&Part, &Entry)> = self.entries.iter().collect();
        entries.sort_by_key(|(_, entry)| entry.number);
        let given = entries.into_iter().map(|(part, entry)| Grant {
            part: part.clone(),
            node: entry.node,
            by: entry.by,
        });
        Some(Memory {
            given: given.collect(),
            forgotten: self.forgotten.clone(),
        })
    }

    /// Marks all entries as saved; returns the answers that waited for that.
    pub(super) fn written(&mut self) -> Vec<(NodeId, Message)> {
        let new = self.entries.iter_mut().filter(|(_, entry)| !entry.written);
        let answers = new.map(|(part, entry)| {
            entry.written = true;
            let (part, by) = (part.clone(), entry.by);
            (entry.node, Message::Given { part, by })
        });
        answers.collect()
    }

    /// Schedules a retry after a failed write.
    pub(super) fn not_written(&mut self, now: u64) {
        let again = now.saturating_add(WRITE_AGAIN_MS);
        self.write_at.get_or_insert(again);
    }
}
