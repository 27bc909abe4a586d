//! The bytes of a stream that have arrived and are not read yet.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

/// A piece keeps the whole batch of packets in memory that it came with. So only pieces of this size stay uncopied,
/// and only while the backlog is no longer than [`BURST`].
const LARGE: usize = 1 << 10;

/// More than a fast sender delivers between two turns of a reader.
const BURST: usize = 256 << 10;

/// The size of the buffers for copies.
const BLOCK: usize = 8 << 10;

/// The pieces for which an empty backlog keeps room.
const IDLE_CAPACITY: usize = 256;

#[derive(Default)]
pub(crate) struct Backlog {
    pieces: VecDeque<Bytes>,
    /// Copies that follow the pieces.
    tail: BytesMut,
    len: usize,
}

impl Backlog {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(crate) fn push(&mut self, piece: Bytes) {
        let stays = self.is_empty() || (piece.len() >= LARGE && self.len <= BURST);
        self.len += piece.len();
        if stays {
            self.close_tail();
            self.pieces.push_back(piece);
            return;
        }
        if self.tail.capacity() - self.tail.len() < piece.len() {
            self.close_tail();
            self.tail = BytesMut::with_capacity(BLOCK.max(piece.len()));
        }
        self.tail.extend_from_slice(&piece);
    }

    /// Takes the next piece, or its first `most` bytes.
    pub(crate) fn pop(&mut self, most: usize) -> Option<Bytes> {
        if self.pieces.is_empty() {
            self.close_tail();
        }
        let first = self.pieces.front_mut()?;
        let piece = if first.len() > most {
            first.split_to(most)
        } else {
            self.pieces.pop_front()?
        };
        self.len -= piece.len();
        if self.is_empty() {
            self.tail = BytesMut::new();
            self.pieces.shrink_to(IDLE_CAPACITY);
        }
        Some(piece)
    }

    fn close_tail(&mut self) {
        if !self.tail.is_empty() {
            self.pieces.push_back(self.tail.split().freeze());
        }
    }
}
