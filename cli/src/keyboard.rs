//! Reads standard input in the background, and controls the terminal if standard input is one.
//!
//! Reads block, so a thread does them. A thread blocked in a read could not be stopped, so it polls both standard input
//! and a pipe that [`Keyboard`] closes on drop.

use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::thread::JoinHandle;

use bytes::Bytes;
use dunlin_api::TerminalSize;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
// Commands take signals from here, because on Windows they are events of the console.
pub(crate) use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;

/// Bytes read at once.
const PIECE: usize = 16 * 1024;
/// The most chunks that wait to be sent.
const WAITING: usize = 4;

/// Standard input. Dropping this stops the reader thread.
pub(crate) struct Keyboard {
    pieces: Option<mpsc::Receiver<Bytes>>,
    wake: Option<OwnedFd>,
    thread: Option<JoinHandle<()>>,
}

impl Keyboard {
    pub(crate) fn open() -> io::Result<Self> {
        let (sender, pieces) = mpsc::channel(WAITING);
        let (asleep, wake) = rustix::pipe::pipe()?;
        let thread = std::thread::Builder::new().name("stdin".to_owned());
        let thread = thread.spawn(move || read(&asleep, &sender))?;
        Ok(Self {
            pieces: Some(pieces),
            wake: Some(wake),
            thread: Some(thread),
        })
    }

    /// The next chunk of input; `None` at the end.
    pub(crate) async fn next(&mut self) -> Option<Bytes> {
        self.pieces.as_mut()?.recv().await
    }
}

impl Drop for Keyboard {
    fn drop(&mut self) {
        // Close both before joining, so that the thread blocks neither on a full queue nor on input.
        self.pieces = None;
        self.wake = None;
        // macOS cannot poll `/dev/tty`, so the thread may be blocked in a read there.
        if let Some(thread) = self.thread.take()
            && !cfg!(target_os = "macos")
        {
            // The thread has no result.
            let _ended = thread.join();
        }
    }
}

fn read(asleep: &OwnedFd, to: &mpsc::Sender<Bytes>) {
    let stdin = io::stdin();
    let mut buffer = vec![0; PIECE];
    loop {
        let mut fds = [
            PollFd::new(&stdin, PollFlags::IN),
            PollFd::new(asleep, PollFlags::IN),
        ];
        match poll(&mut fds, None) {
            Ok(_) => {}
            Err(rustix::io::Errno::INTR) => continue,
            Err(_) => return,
        }
        if !fds[1].revents().is_empty() {
            return;
        }
        match rustix::io::read(stdin.as_fd(), &mut buffer) {
            Ok(0) => return,
            Ok(count) => {
                let piece = Bytes::copy_from_slice(&buffer[..count]);
                if to.blocking_send(piece).is_err() {
                    return;
                }
            }
            Err(rustix::io::Errno::INTR | rustix::io::Errno::AGAIN) => {}
            Err(_) => return,
        }
    }
}

/// Keeps the terminal in raw mode while this value lives.
pub(crate) struct Raw(Termios);

impl Raw {
    /// Puts the terminal into raw mode until this value is dropped.
    pub(crate) fn begin() -> io::Result<Self> {
        Self::with(Termios::make_raw)
    }

    /// Only hides the input; the terminal still edits lines.
    pub(crate) fn without_echo() -> io::Result<Self> {
        Self::with(|modes| modes.local_modes.remove(LocalModes::ECHO))
    }

    fn with(change: fn(&mut Termios)) -> io::Result<Self> {
        let before = tcgetattr(io::stdin())?;
        let mut raw = before.clone();
        change(&mut raw);
        tcsetattr(io::stdin(), OptionalActions::Now, &raw)?;
        Ok(Self(before))
    }
}

impl Drop for Raw {
    fn drop(&mut self) {
        // Fails only if the terminal is gone.
        let _gone = tcsetattr(io::stdin(), OptionalActions::Now, &self.0);
    }
}

/// Whether a pipe or a file has bytes for this process.
pub(crate) fn has_piped_input() -> bool {
    !rustix::termios::isatty(io::stdin())
        && rustix::io::ioctl_fionread(io::stdin()).is_ok_and(|bytes| bytes > 0)
}

/// The size of the terminal of this process, if it has one.
pub(crate) fn terminal_size() -> Option<TerminalSize> {
    let sizes = [tcgetwinsize(io::stdin()), tcgetwinsize(io::stdout())];
    let size = sizes.into_iter().find_map(Result::ok)?;
    (size.ws_row > 0 && size.ws_col > 0).then_some(TerminalSize {
        rows: size.ws_row,
        columns: size.ws_col,
    })
}
