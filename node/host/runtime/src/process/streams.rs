//! Carries the input and output of a process, over pipes or a terminal.

use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use bytes::Bytes;
use rustix::termios::Winsize;
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::super::exec::{ExecInput, ExecOutput, PIECE};
use super::sys;

/// After a command exits, its output is considered complete once its pipes have been silent for this long. Only
/// processes that escaped its session can still hold them open.
const LAST_WORDS: Duration = Duration::from_millis(200);

/// The character that ends input on a terminal: the default `VEOF`.
const END_OF_INPUT: &[u8] = &[4];

/// Forwards a command's output until it ends or the receiver is dropped.
pub(super) async fn print(
    pipe: Option<impl AsyncRead + Unpin>,
    to: &mpsc::Sender<ExecOutput>,
    kind: fn(Bytes) -> ExecOutput,
    ended: &CancellationToken,
) {
    let Some(mut pipe) = pipe else { return };
    let mut buffer = vec![0; PIECE];
    loop {
        let read = tokio::select! {
            biased;
            read = pipe.read(&mut buffer) => read,
            () = silence_after(ended) => return,
        };
        match read {
            // Reading from a terminal fails instead of returning EOF when its other side is closed.
            Ok(0) | Err(_) => return,
            Ok(count) => {
                let bytes = Bytes::copy_from_slice(&buffer[..count]);
                if to.send(kind(bytes)).await.is_err() {
                    return;
                }
            }
        }
    }
}

async fn silence_after(ended: &CancellationToken) {
    ended.cancelled().await;
    tokio::time::sleep(LAST_WORDS).await;
}

pub(super) async fn feed_pipe(
    stdin: Option<impl AsyncWrite + Unpin>,
    input: &mut mpsc::Receiver<ExecInput>,
) {
    let mut stdin = stdin;
    while let Some(what) = input.recv().await {
        match what {
            ExecInput::Bytes(bytes) => {
                let Some(pipe) = &mut stdin else { continue };
                if pipe.write_all(&bytes).await.is_err() {
                    // The command no longer reads. Further input is discarded, as in a shell pipeline.
                    stdin = None;
                }
            }
            ExecInput::End => stdin = None,
            ExecInput::Resize(..) => {}
        }
    }
}

pub(super) async fn feed_terminal(mut terminal: &Terminal, input: &mut mpsc::Receiver<ExecInput>) {
    while let Some(what) = input.recv().await {
        let written = match what {
            ExecInput::Bytes(bytes) => terminal.write_all(&bytes).await,
            ExecInput::End => terminal.write_all(END_OF_INPUT).await,
            ExecInput::Resize(rows, columns) => terminal.resize((rows, columns)),
        };
        if written.is_err() {
            return;
        }
    }
}

/// The daemon's end of a pseudoterminal.
pub(super) struct Terminal(AsyncFd<OwnedFd>);

/// Makes a terminal, and the standard input, output and error of a command on it.
pub(super) fn terminal(
    size: (u16, u16),
    user: Option<(u32, u32)>,
) -> io::Result<(Terminal, [OwnedFd; 3])> {
    use rustix::fs::{Mode, OFlags};
    use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
    let ours = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC)?;
    grantpt(&ours)?;
    unlockpt(&ours)?;
    let name = ptsname(&ours, Vec::new())?;
    let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
    let theirs = rustix::fs::open(name, flags, Mode::empty())?;
    if let Some((uid, gid)) = user {
        std::os::unix::fs::fchown(&theirs, Some(uid), Some(gid))?;
    }
    rustix::fs::fcntl_setfl(&ours, OFlags::RDWR | OFlags::NONBLOCK)?;
    let stdio = [theirs.try_clone()?, theirs.try_clone()?, theirs];
    let terminal = Terminal(sys::register_both(ours)?);
    terminal.resize(size)?;
    Ok((terminal, stdio))
}

impl Terminal {
    fn resize(&self, (rows, columns): (u16, u16)) -> io::Result<()> {
        let size = Winsize {
            ws_row: rows,
            ws_col: columns,
            ws_xpixel: 0,
            ws_ypixel: 0,
        };
        Ok(rustix::termios::tcsetwinsize(&self.0, size)?)
    }
}

impl AsyncRead for &Terminal {
    fn poll_read(
        self: std::pin::Pin<&mut Self>,
        cx: &mut std::task::Context<'_>,
        buffer: &mut tokio::io::ReadBuf<'_>,
    ) -> std::task::Poll<io::Result<()>> {
        use std::task::{Poll, ready};
        loop {
            let mut guard = ready!(self.0.poll_read_ready(cx))?;
            let into = buffer.initialize_unfilled();
            match guard.try_io(|fd| Ok(rustix::io::read(fd, &mut *into)?)) {
                Ok(read) => {
                    buffer.advance(read?);
                    return Poll::Ready(Ok(()));
                }
                Err(_would_block) => {}
            }
        }
    }
}

impl AsyncWrite for &Terminal {
    fn poll_write(
        self: std::pin::Pin<&mut Self>,
        cx: &mut std::task::Context<'_>,
        bytes: &[u8],
    ) -> std::task::Poll<io::Result<usize>> {
        use std::task::{Poll, ready};
        loop {
            let mut guard = ready!(self.0.poll_write_ready(cx))?;
            if let Ok(written) = guard.try_io(|fd| Ok(rustix::io::write(fd, bytes)?)) {
                return Poll::Ready(written);
            }
        }
    }

    fn poll_flush(
        self: std::pin::Pin<&mut Self>,
        _cx: &mut std::task::Context<'_>,
    ) -> std::task::Poll<io::Result<()>> {
        std::task::Poll::Ready(Ok(()))
    }

    fn poll_shutdown(
        self: std::pin::Pin<&mut Self>,
        _cx: &mut std::task::Context<'_>,
    ) -> std::task::Poll<io::Result<()>> {
        std::task::Poll::Ready(Ok(()))
    }
}
