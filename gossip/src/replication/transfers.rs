//! Whole documents, for peers that have one with another identity.
//!
//! A small document is one message. Of a large one the sender sends the first piece, and the receiver asks for each
//! further one, so a slow link only takes longer.

use std::cmp::Ordering;

use bytes::Bytes;
use dunlin_state::desired::{DocumentId, MAX_LOADED_BYTES};
use dunlin_state::model::NodeId;

use super::limits::{MAX_DOCUMENT_BYTES, MAX_PUSH_BYTES};
use super::peers::{Topic, may_again};
use super::{Message, Replication};

/// Milliseconds between two whole documents to one peer: it needs time to load and to save one.
pub(super) const DOCUMENT_GAP_MS: u64 = 1_000;

/// A message with a document is repeated only once it could have arrived at this rate. Until then, all that the peer
/// sends is outdated.
const DOCUMENT_BYTES_A_MS: u64 = 100;

/// Minimum milliseconds between two whole documents accepted from one peer; loading one takes up to 0.1 s. It is below
/// an honest sender's gap, since its messages may bunch up.
const DOCUMENT_TAKE_GAP_MS: u64 = 500;

const PIECE_BYTES: usize = MAX_PUSH_BYTES;

/// Size from which a document goes in pieces.
const PIECES_FROM: usize = 4 * PIECE_BYTES;

/// Bytes of changes that a document in pieces may lack.
const MAX_LACKED_BYTES: usize = MAX_DOCUMENT_BYTES / 2;

/// Milliseconds after which a piece counts as lost. A connection gives up a message sooner, so copies of a piece never
/// queue up on a slow link.
const STALL_MS: u64 = 35_000;

/// Milliseconds without progress after which both sides give a transfer up.
const ABANDON_MS: u64 = 4 * STALL_MS;

/// A second download starts if the first takes long, so that one slow or lying peer cannot hold this node back.
const MAX_DOWNLOADS: usize = 2;

/// It outlasts a compaction, or a slow peer of a busy cluster would never get a whole document.
#[derive(Debug)]
pub(super) struct Upload {
    document: DocumentId,
    saved: Bytes,
    /// The document's size when it was saved.
    size: usize,
    /// The end of the last piece that was sent, and when, in monotonic milliseconds.
    sent: usize,
    sent_at: u64,
}

/// Times are in monotonic milliseconds.
#[derive(Debug)]
pub(super) struct Download {
    document: DocumentId,
    total: usize,
    received: Vec<u8>,
    began_at: u64,
    grew_at: u64,
    asked_at: u64,
}

impl Download {
    fn ask(&mut self, mono: u64) -> Message {
        self.asked_at = mono;
        Message::NextPiece {
            document: self.document,
            offset: self.received.len(),
        }
    }
}

impl Replication {
    pub(super) fn send_document(&mut self, to: NodeId, mono: u64) {
        let Some(peer) = self.peers.get_mut(&to) else {
            return;
        };
        let document = self.document.id();
        // An offer of an earlier document that the peer has not taken up is outdated.
        let is_running = |upload: &Upload| {
            (upload.document == document || upload.sent > PIECE_BYTES)
                && upload.sent < upload.saved.len()
                && mono < upload.sent_at.saturating_add(STALL_MS)
        };
        if peer.upload.as_ref().is_some_and(is_running) {
            return;
        }
        let same = peer.document_sent.filter(|(sent, _)| *sent == document);
        let gap = same
            .map_or(0, |(_, bytes)| bytes / DOCUMENT_BYTES_A_MS)
            .max(DOCUMENT_GAP_MS);
        let in_turn = may_again(&mut peer.document_sent_at, gap, mono);
        // A turn that the rate limit takes must not count as a transfer.
        peer.document_sent.take_if(|_| in_turn);
        if !in_turn || !self.rate_limiter.may_ask(to, mono) {
            return;
        }
        let (saved, size) = self.saved_for_peers();
        let Some(peer) = self.peers.get_mut(&to) else {
            return;
        };
        peer.document_sent = Some((document, saved.len().min(PIECES_FROM) as u64));
        if saved.len() > MAX_LOADED_BYTES {
            let text = format!(
                "cluster state takes {} MiB, and node {} takes at most {} MiB; remove what is not needed",
                saved.len() >> 20,
                to.short(),
                MAX_LOADED_BYTES >> 20
            );
            self.warn(Topic::DocumentSize, &text, mono);
        } else if saved.len() > PIECES_FROM {
            peer.upload = Some(Upload {
                document,
                saved,
                size,
                sent: 0,
                sent_at: mono,
            });
            self.metrics.documents_sent += 1;
            self.send_piece(to, document, 0, mono);
        } else {
            self.send(to, Message::Document { document, saved });
        }
    }

    /// Uploads of one document share their bytes. Anti-entropy delivers the changes that those lack, which must be few:
    /// all that a merge has added would exceed the peer's rate limit.
    fn saved_for_peers(&self) -> (Bytes, usize) {
        let (document, size) = (self.document.id(), self.document.size());
        let mut uploads = self.peers.values().filter_map(|peer| peer.upload.as_ref());
        uploads
            .find(|upload| upload.document == document && size < upload.size + MAX_LACKED_BYTES)
            .map_or_else(
                || (self.document.save_for_peer(), size),
                |upload| (upload.saved.clone(), upload.size),
            )
    }

    pub(super) fn send_piece(
        &mut self,
        to: NodeId,
        document: DocumentId,
        offset: usize,
        mono: u64,
    ) {
        let upload = self
            .peers
            .get_mut(&to)
            .and_then(|peer| peer.upload.as_mut());
        let Some(upload) = upload.filter(|upload| upload.document == document) else {
            return;
        };
        // The rate limit counts a transfer once, so only the last piece is repeated.
        let may_repeat = upload.sent.saturating_sub(offset) <= PIECE_BYTES
            && mono >= upload.sent_at + STALL_MS / 2;
        if offset >= upload.saved.len() || offset < upload.sent && !may_repeat {
            return;
        }
        let total = upload.saved.len();
        // The first piece is only an offer, which a peer passes over while it loads from another node.
        if offset > 0 && upload.sent <= PIECE_BYTES {
            let bytes = MAX_DOCUMENT_BYTES.min(total);
            self.rate_limiter.charge(to, bytes, mono);
        }
        let end = total.min(offset + PIECE_BYTES);
        (upload.sent, upload.sent_at) = (end, mono);
        let bytes = upload.saved.slice(offset..end);
        self.send(
            to,
            Message::Piece {
                document,
                total,
                offset,
                bytes,
            },
        );
    }

    pub(super) fn take_piece(
        &mut self,
        from: NodeId,
        document: DocumentId,
        total: usize,
        offset: usize,
        bytes: &[u8],
        mono: u64,
    ) {
        if total > MAX_LOADED_BYTES
            || offset >= total
            || bytes.len() != PIECE_BYTES.min(total - offset)
        {
            return self.note_misbehaviour(from, "a piece of a document has a wrong size", mono);
        }
        if document <= self.document.id() || self.disk.awaits(document) {
            return;
        }
        let may_begin = self.may_download(from, mono);
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        let is_this =
            |download: &Download| (download.document, download.total) == (document, total);
        if offset == 0 && may_begin && !peer.download.as_ref().is_some_and(is_this) {
            peer.download = Some(Download {
                document,
                total,
                received: Vec::new(),
                began_at: peer
                    .download
                    .as_ref()
                    .map_or(mono, |before| before.began_at),
                grew_at: mono,
                asked_at: mono,
            });
        }
        let Some(download) = peer.download.as_mut().filter(|download| is_this(download)) else {
            return;
        };
        if offset == download.received.len() {
            download.received.extend_from_slice(bytes);
            download.grew_at = mono;
        } else if offset > 0 {
            return;
        }
        if download.received.len() < total {
            let next = download.ask(mono);
            self.send(from, next);
        } else if let Some(whole) = peer.download.take() {
            self.offer_document(from, document, whole.received.into(), mono);
        }
    }

    fn may_download(&self, from: NodeId, mono: u64) -> bool {
        let others = self.peers.iter().filter(|(node, _)| **node != from);
        let mut others = others.filter_map(|(_, peer)| peer.download.as_ref());
        others.clone().count() < MAX_DOWNLOADS
            && others.all(|other| mono >= other.began_at.saturating_add(STALL_MS))
    }

    /// Asks again for lost pieces, and frees the memory of transfers that are over.
    pub(super) fn tend_transfers(&mut self, mono: u64) {
        let (own, mut asks) = (self.document.id(), Vec::new());
        let is_over = |at: u64| mono >= at.saturating_add(ABANDON_MS);
        for (node, peer) in &mut self.peers {
            peer.upload.take_if(|upload| is_over(upload.sent_at));
            peer.download
                .take_if(|download| is_over(download.grew_at) || download.document <= own);
            let stalled = peer
                .download
                .as_mut()
                .filter(|download| mono >= download.asked_at + STALL_MS);
            asks.extend(stalled.map(|download| (*node, download.ask(mono))));
        }
        for (node, ask) in asks {
            self.send(node, ask);
        }
    }

    pub(super) fn take_document(
        &mut self,
        from: NodeId,
        document: DocumentId,
        saved: Bytes,
        mono: u64,
    ) {
        if saved.len() > MAX_DOCUMENT_BYTES {
            return self.note_misbehaviour(from, "a document is too large", mono);
        }
        match self.document.id().cmp(&document) {
            Ordering::Greater => self.send_document(from, mono),
            Ordering::Equal => {}
            Ordering::Less => self.offer_document(from, document, saved, mono),
        }
    }

    fn offer_document(&mut self, from: NodeId, document: DocumentId, saved: Bytes, mono: u64) {
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        let fresh = may_again(&mut peer.document_taken_at, DOCUMENT_TAKE_GAP_MS, mono);
        if fresh && !self.disk.awaits(document) {
            self.disk.offer(from, document, saved);
        }
    }
}
