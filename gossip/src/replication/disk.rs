//! Local writes and the disk.
//!
//! The document in [`Replication`] never holds a local change that is not on disk. A proposal's change is prepared
//! without modifying the document and written to disk. Only then is it applied, pushed to peers and confirmed to the
//! proposer. So no undurable change can leak into a sync step, a saved document or a snapshot, remote changes need not
//! wait for the disk, and a failed write leaves nothing to undo. Only when several proposals wait are they applied to a
//! copy, since they build on each other.
//!
//! The same holds for a peer's document when local changes that it lacks must be written into it. A document that lacks
//! nothing is used at once and saved later, like remote changes.
//!
//! One disk request is in flight at a time; work that arrives meanwhile is batched into the next. After a failed write
//! the disk's contents are unknown, so the next request replaces everything in one transaction. That makes it safe to
//! reuse the failed change's sequence number: the failed change was never sent, and is gone from the disk before the
//! new one is sent.

use std::collections::VecDeque;

use bytes::Bytes;
use dunlin_state::Now;
use dunlin_state::desired::Signed;
use dunlin_state::desired::{Command, Document, DocumentId, Rejection};
use dunlin_state::model::NodeId;

use super::differences::Comparison;
use super::peers::Topic;
use super::{Effect, PersistId, ProposalId, Replication, Write};

/// Proposals that may wait for the disk. More at once come from a runaway script.
const MAX_QUEUE: usize = 256;

/// Limit of proposals in one disk write.
const MAX_BATCH: usize = 128;

/// Size in bytes at which a batch is closed. It is below the limit for applying changes at once.
const MAX_BATCH_BYTES: usize = 2 * 1024 * 1024;

/// Milliseconds before a failed write is retried, unless a proposal comes first.
const RETRY_MS: u64 = 5_000;

/// Changes appended on disk after which the whole document is written instead: loading replays
/// them. Saving costs 55 ms at 20,000 changes.
const REWRITE_AFTER: usize = 2_000;

type Answers = Vec<(ProposalId, Result<bool, Rejection>)>;

#[derive(Debug)]
struct Proposal {
    id: ProposalId,
    work: Work,
}

impl Proposal {
    /// Whether it would be refused for the size of a document that a compaction may shrink.
    fn needs_compaction(&self, document: &Document) -> bool {
        document.may_shrink()
            && matches!(&self.work, Work::Commands(commands, _) if document.lacks_room_for(commands))
    }
}

#[derive(Debug)]
pub(super) enum Work {
    /// With their author.
    Commands(Vec<Command>, String),
    Import(Signed),
}

struct Request {
    id: PersistId,
    what: Content,
}

enum Content {
    Nothing,
    Batch {
        changes: Vec<Bytes>,
        answers: Answers,
    },
    /// A new document, with the local changes carried over, that replaces the current one.
    Successor {
        document: Box<Document>,
        carried: Vec<Bytes>,
    },
}

/// A peer's document that replaces this node's own.
#[derive(Debug)]
struct Offer {
    from: NodeId,
    id: DocumentId,
    saved: Bytes,
    /// Whether it must wait for the disk because it lacks local changes.
    waits: bool,
}

pub(super) struct Disk {
    queue: VecDeque<Proposal>,
    request: Option<Request>,
    next_id: u64,
    /// Remote changes that are in the document but not yet submitted to the disk. Empty while a full rewrite is
    /// pending.
    unsaved: Vec<Bytes>,
    /// Whether the document holds anything that the disk has not been given.
    dirty: bool,
    /// Changes appended since the last full write.
    appended: usize,
    /// Whether a full rewrite is needed. True at startup: a new node has nothing on disk, and an old one may have
    /// dropped a damaged tail.
    rewrite: bool,
    retry_at: Option<u64>,
    offer: Option<Offer>,
    compact: bool,
}

impl Default for Disk {
    fn default() -> Self {
        Self {
            queue: VecDeque::new(),
            request: None,
            next_id: 1,
            unsaved: Vec::new(),
            dirty: false,
            appended: 0,
            rewrite: true,
            retry_at: None,
            offer: None,
            compact: false,
        }
    }
}

impl Disk {
    /// Proposals that wait for the disk.
    pub(super) fn waiting(&self) -> usize {
        self.queue.len()
    }

    /// When a refused write is tried again, in mono milliseconds.
    pub(super) fn retry_at(&self) -> Option<u64> {
        self.retry_at
    }

    /// Whether the document is about to be replaced. Changes for it are ignored meanwhile; their sender carries them
    /// over when it gets the successor.
    pub(super) fn is_succeeding(&self) -> bool {
        let what = self.request.as_ref().map(|r| &r.what);
        matches!(what, Some(Content::Successor { .. }))
    }

    pub(super) fn save_later(&mut self, changes: &[Bytes]) {
        self.dirty |= !changes.is_empty();
        if !self.rewrite {
            self.unsaved.extend_from_slice(changes);
        }
        // A disk that hangs for long must not fill the memory.
        self.rewrite |= self.unsaved.len() > REWRITE_AFTER;
        if self.rewrite {
            self.unsaved.clear();
        }
    }

    /// Whether this document, or a greater one, is about to take the place of ours.
    pub(super) fn awaits(&self, id: DocumentId) -> bool {
        let offered = self.offer.as_ref().map(|offer| offer.id);
        let succeeding = match self.request.as_ref().map(|request| &request.what) {
            Some(Content::Successor { document, .. }) => Some(document.id()),
            Some(Content::Nothing | Content::Batch { .. }) | None => None,
        };
        offered
            .max(succeeding)
            .is_some_and(|greatest| greatest >= id)
    }

    /// Keeps a peer's document for the next write; the greatest one wins.
    pub(super) fn offer(&mut self, from: NodeId, id: DocumentId, saved: Bytes) {
        if self.offer.as_ref().is_none_or(|offer| id > offer.id) {
            let waits = false;
            self.offer = Some(Offer {
                from,
                id,
                saved,
                waits,
            });
        }
    }

    /// Asks for a compaction with the next write.
    pub(super) fn compact(&mut self) {
        self.compact = true;
    }
}

impl Replication {
    pub(super) fn propose(&mut self, id: ProposalId, work: Work) {
        if self.disk.queue.len() >= MAX_QUEUE {
            self.metrics.proposals_busy += 1;
            let result = Err(Rejection::Busy { waiting: MAX_QUEUE });
            self.effects.push(Effect::Proposed { id, result });
            return;
        }
        self.disk.queue.push_back(Proposal { id, work });
    }

    /// Submits the next request, if there is one and the disk is idle.
    pub(super) fn pump(&mut self, now: Now) {
        let mut successor = self.next_successor(now);
        while self.disk.request.is_none() {
            let what = match successor.take() {
                Some(successor) => successor,
                None => self.next_batch(now),
            };
            let early = self.disk.retry_at.is_some_and(|at| now.mono < at);
            let due = self.disk.dirty && !early;
            if due || !matches!(what, Content::Nothing) {
                self.request(what);
            } else if self.disk.queue.is_empty() {
                return;
            }
        }
    }

    /// Replaces the document if that is due and needs no write; otherwise returns the content to persist first. Waits
    /// for local changes in flight, since they were made on the current document.
    fn next_successor(&mut self, now: Now) -> Option<Content> {
        match self.disk.request.as_ref().map(|request| &request.what) {
            Some(Content::Batch { .. } | Content::Successor { .. }) => return None,
            Some(Content::Nothing) | None => {}
        }
        if std::mem::take(&mut self.disk.compact) {
            self.compact(now);
        }
        let busy = self.disk.request.is_some();
        let mut offer = self.disk.offer.take_if(|offer| !(busy && offer.waits))?;
        let (document, carried) = self.adopt(&offer, now)?;
        if carried.is_empty() {
            self.metrics.documents_adopted += 1;
            self.differences
                .compared(offer.from, Comparison::Same, now.mono);
            self.succeed_unsaved(document);
            return None;
        }
        if busy {
            offer.waits = true;
            self.disk.offer = Some(offer);
            return None;
        }
        Some(Content::Successor {
            document: Box::new(document),
            carried,
        })
    }

    fn succeed_unsaved(&mut self, document: Document) {
        self.disk.rewrite = true;
        self.disk.dirty = true;
        self.disk.unsaved.clear();
        self.succeed(document, &[]);
    }

    /// Builds the changes of the waiting proposals. A proposal that changes nothing is answered at once, unless an
    /// earlier one waits for the disk.
    fn next_batch(&mut self, now: Now) -> Content {
        if self
            .disk
            .queue
            .front()
            .is_some_and(|first| first.needs_compaction(&self.document))
        {
            self.compact(now);
        }
        if self.disk.queue.len() < 2 {
            return self.next_single(now);
        }
        let mut copy = self.document.clone();
        let mut changes = Vec::new();
        let mut answers = Vec::new();
        let mut bytes = 0;
        while answers.len() < MAX_BATCH && bytes < MAX_BATCH_BYTES {
            let fits = |next: &mut Proposal| changes.is_empty() || !next.needs_compaction(&copy);
            let Some(proposal) = self.disk.queue.pop_front_if(fits) else {
                break;
            };
            let result = match &proposal.work {
                Work::Commands(commands, author) => copy.propose(commands, author, now),
                Work::Import(registers) => {
                    copy.prepare_import(registers, now.wall).and_then(|change| {
                        let applied = copy.apply_changes(change.as_slice());
                        applied
                            .map(|_| change)
                            .map_err(|refused| Rejection::BadShare(refused.to_string()))
                    })
                }
            };
            let result = result.map(|change| {
                let changed = change.is_some();
                bytes += change.as_ref().map_or(0, Bytes::len);
                changes.extend(change);
                changed
            });
            answers.push((proposal.id, result));
        }
        if changes.is_empty() {
            self.answer(answers);
            return Content::Nothing;
        }
        Content::Batch { changes, answers }
    }

    /// The common case of a single proposal. It avoids copying the document, which costs time in proportion to the
    /// number of services.
    fn next_single(&mut self, now: Now) -> Content {
        let Some(Proposal { id, work }) = self.disk.queue.pop_front() else {
            return Content::Nothing;
        };
        let change = match work {
            Work::Commands(commands, author) => self.document.prepare(&commands, &author, now),
            Work::Import(registers) => self.document.prepare_import(&registers, now.wall),
        };
        match change {
            Ok(Some(change)) => Content::Batch {
                changes: vec![change],
                answers: vec![(id, Ok(true))],
            },
            other => {
                self.answer(vec![(id, other.map(|_none| false))]);
                Content::Nothing
            }
        }
    }

    fn adopt(&mut self, offer: &Offer, now: Now) -> Option<(Document, Vec<Bytes>)> {
        if offer.id <= self.document.id() {
            return None;
        }
        let mut document = self.document.clone();
        match document.adopt(&offer.saved, offer.id, now.wall) {
            Ok(adopted) => Some((document, adopted.carried)),
            Err(refused) => {
                self.note_misbehaviour(offer.from, &refused.to_string(), now.mono);
                None
            }
        }
    }

    fn compact(&mut self, now: Now) {
        let mut document = self.document.clone();
        match document.compact(now.wall) {
            Ok(_) => {
                self.metrics.compactions += 1;
                self.succeed_unsaved(document);
            }
            Err(refused) => {
                let text = format!("cluster state could not be compacted: {refused}");
                self.warn(Topic::Compaction, &text, now.mono);
            }
        }
    }

    fn request(&mut self, what: Content) {
        let disk = &mut self.disk;
        let unsaved = std::mem::take(&mut disk.unsaved);
        let mut writes = Vec::new();
        if let Content::Successor { document, .. } = &what {
            writes.push(Write::Document(document.save()));
        } else if disk.rewrite || disk.appended > REWRITE_AFTER {
            writes.push(Write::Document(self.document.save()));
        } else {
            writes.extend(unsaved.into_iter().map(Write::Change));
        }
        if matches!(writes.first(), Some(Write::Document(_))) {
            disk.appended = 0;
        }
        if let Content::Batch { changes, .. } = &what {
            writes.extend(changes.iter().cloned().map(Write::Change));
        }
        disk.appended += writes.len();
        disk.rewrite = false;
        disk.dirty = false;
        disk.retry_at = None;
        let id = PersistId(disk.next_id);
        disk.next_id += 1;
        disk.request = Some(Request { id, what });
        self.effects.push(Effect::Persist { id, writes });
    }

    fn take_request(&mut self, id: PersistId) -> Option<Request> {
        self.disk.request.take_if(|request| request.id == id)
    }

    /// Local changes take effect only now, after the disk sync.
    pub(super) fn persisted(&mut self, id: PersistId) {
        let Some(request) = self.take_request(id) else {
            return;
        };
        match request.what {
            Content::Nothing => {}
            Content::Batch { changes, answers } => match self.document.apply_changes(&changes) {
                Ok(applied) if applied.refused.is_empty() => {
                    self.disclose(&changes);
                    self.answer(answers);
                    self.announce(!applied.changes.is_empty());
                }
                Ok(applied) => {
                    self.announce(!applied.changes.is_empty());
                    self.undo(answers, &applied.refused[0].to_string());
                }
                Err(refused) => self.undo(answers, &refused.to_string()),
            },
            Content::Successor { document, carried } => {
                self.metrics.documents_adopted += 1;
                self.succeed(*document, &carried);
            }
        }
    }

    /// Handles a local change that the document rejects. The change exists only on disk, and the next request removes
    /// it.
    fn undo(&mut self, answers: Answers, reason: &str) {
        self.disk.rewrite = true;
        self.disk.dirty = true;
        self.refuse(answers, &Rejection::Internal(reason.to_owned()));
    }

    fn refuse(&mut self, answers: Answers, because: &Rejection) {
        let refused = |(id, result): (_, Result<bool, _>)| (id, result.and(Err(because.clone())));
        self.answer(answers.into_iter().map(refused).collect());
    }

    fn answer(&mut self, answers: Answers) {
        for (id, result) in answers {
            match result {
                Ok(_) => self.metrics.proposals_accepted += 1,
                Err(_) => self.metrics.proposals_refused += 1,
            }
            self.effects.push(Effect::Proposed { id, result });
        }
    }

    /// Refuses the proposals in the failed write and schedules a full rewrite.
    pub(super) fn persist_failed(&mut self, id: PersistId, reason: &str, mono: u64) {
        let Some(request) = self.take_request(id) else {
            return;
        };
        self.metrics.disk_refusals += 1;
        self.disk.rewrite = true;
        self.disk.dirty = true;
        self.disk.unsaved.clear();
        self.disk.retry_at = Some(mono.saturating_add(RETRY_MS));
        let reason: String = reason.chars().take(300).collect();
        match request.what {
            Content::Nothing => {}
            Content::Batch { answers, .. } => {
                let reason = reason.clone();
                self.refuse(answers, &Rejection::DiskRefused { reason });
            }
            // The peer offers it again.
            Content::Successor { .. } => {}
        }
        let text = format!(
            "the disk refused to save cluster state ({reason}); no change can be accepted here \
             until it does"
        );
        self.warn(Topic::Disk, &text, mono);
    }
}
