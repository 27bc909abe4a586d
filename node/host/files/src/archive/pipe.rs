//! Channels between the blocking threads that pack and unpack archives and the async tasks that transfer them.

use std::io::{self, Read, Write};

use bytes::Bytes;
use tokio::sync::mpsc;

/// Size of one piece of an archive, in bytes.
pub const PIECE: usize = 32 * 1024;
/// Capacity of a channel, in pieces.
const PIECES: usize = 32;

/// A piece of an archive, or the error that ended it.
pub type Piece = io::Result<Bytes>;

/// A bounded channel for pieces.
pub fn pieces() -> (mpsc::Sender<Piece>, mpsc::Receiver<Piece>) {
    mpsc::channel(PIECES)
}

/// Writes into a channel; blocking.
pub struct PieceWriter(pub mpsc::Sender<Piece>);

impl Write for PieceWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece = &bytes[..bytes.len().min(PIECE)];
        let sent = self.0.blocking_send(Ok(Bytes::copy_from_slice(piece)));
        sent.map_err(|_closed| io::Error::from(io::ErrorKind::BrokenPipe))?;
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A reader that also writes all that it reads.
pub struct Tee<R, W> {
    pub from: R,
    pub to: W,
}

impl<R: Read, W: Write> Read for Tee<R, W> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.from.read(into)?;
        self.to.write_all(&into[..count])?;
        Ok(count)
    }
}

/// Reads from a channel; blocking.
pub struct PieceReader {
    from: mpsc::Receiver<Piece>,
    rest: Bytes,
}

impl PieceReader {
    /// Reads from the channel until all its senders are dropped.
    pub fn new(from: mpsc::Receiver<Piece>) -> Self {
        let rest = Bytes::new();
        Self { from, rest }
    }
}

impl Read for PieceReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.rest.is_empty() {
            match self.from.blocking_recv() {
                Some(piece) => self.rest = piece?,
                None => return Ok(0),
            }
        }
        let count = self.rest.len().min(into.len());
        into[..count].copy_from_slice(&self.rest.split_to(count));
        Ok(count)
    }
}
