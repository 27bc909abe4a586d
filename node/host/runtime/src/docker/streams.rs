//! Carries the input and output of a program in a container, over the engine's connection.

use std::collections::VecDeque;
use std::pin::{Pin, pin};
use std::time::Duration;

use bollard::container::LogOutput;
use bollard::errors::Error;
use bollard::exec::ResizeExecOptions;
use bollard::query_parameters::ResizeContainerTTYOptions;
use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::sync::mpsc;

use super::super::exec::{ExecInput, ExecOutput, ExecStdio, PIECE};
use super::Engine;
use super::execute::INSPECT_LIMIT;
use super::listening::process_handle;

/// Docker discards the output that is unread 2 s after a program's exit. So while the client does not read, the exit
/// is looked for at this interval, and the rest of the output is then kept here.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// The most bytes of such a rest. The pipes and the engine's buffers hold less than 3 MiB.
const MAX_REST: usize = 8 << 20;

/// How Podman's errors name its connection to a container.
const PODMANS_SOCKET: &str = " unixpacket @->";

type Output = Pin<Box<dyn Stream<Item = Result<LogOutput, Error>> + Send>>;
type Input = Pin<Box<dyn AsyncWrite + Send>>;

/// A program, by the engine's id.
pub(super) enum Program {
    /// A command beside the main program.
    Command(String),
    /// The main program of this container.
    Main(String),
}

pub(super) struct Streams {
    pub(super) engine: Engine,
    pub(super) program: Program,
    /// The first size of the program's terminal, if it has one.
    pub(super) terminal: Option<(u16, u16)>,
    pub(super) output: Output,
    pub(super) input: Input,
}

pub(super) enum Carried {
    /// The output has ended, and all of it was delivered.
    Ended,
    /// The client has disconnected.
    Cut,
    /// The engine has failed.
    Broken(String),
}

impl Streams {
    pub(super) async fn carry(self, stdio: &mut ExecStdio) -> Carried {
        let engine = &self.engine;
        let program = &self.program;
        let feeding = async {
            if let Some(size) = self.terminal {
                program.resize(engine, size).await;
            }
            feed(engine, program, self.input, &mut stdio.input).await;
            std::future::pending().await
        };
        let output = if engine.is_podman {
            with_podmans_failure(self.output)
        } else {
            self.output
        };
        tokio::select! {
            () = stdio.cut.cancelled() => Carried::Cut,
            carried = print(output, &stdio.output, program.exit(engine)) => carried,
            never = feeding => never,
        }
    }
}

/// Podman gives up on the output if it cannot deliver input, as after a program's early exit. It then sends its error
/// as the program's last words, and closes the connection as if all were well.
fn with_podmans_failure(output: Output) -> Output {
    let state = Some((output, Bytes::new()));
    Box::pin(futures::stream::unfold(state, async |state| {
        let (mut output, last) = state?;
        match output.next().await {
            Some(Ok(piece)) => {
                let last = piece.clone().into_bytes();
                Some((Ok(piece), Some((output, last))))
            }
            Some(Err(error)) => Some((Err(error), None)),
            None if String::from_utf8_lossy(&last).contains(PODMANS_SOCKET) => {
                let error =
                    "Podman has dropped the connection, and output may be missing".to_owned();
                Some((Err(Error::DockerStreamError { error }), None))
            }
            None => None,
        }
    }))
}

/// Reads no faster than the client, until the program has exited.
async fn print(
    mut output: Output,
    to: &mpsc::Sender<ExecOutput>,
    exit: impl Future<Output = ()>,
) -> Carried {
    let mut exit = pin!(exit);
    let mut has_exited = false;
    let mut rest = Rest::default();
    let mut end = None;
    loop {
        if rest.pieces.is_empty()
            && let Some(end) = end.take()
        {
            return end;
        }
        let has_room = rest.pieces.is_empty() || (has_exited && rest.bytes < MAX_REST);
        tokio::select! {
            biased;
            permit = to.reserve(), if !rest.pieces.is_empty() => match permit {
                Ok(permit) => rest.send_first(permit),
                Err(_gone) => return Carried::Cut,
            },
            piece = output.next(), if has_room && end.is_none() => match piece {
                Some(Ok(piece)) => rest.push(piece),
                Some(Err(error)) => end = Some(Carried::Broken(error.to_string())),
                None => end = Some(Carried::Ended),
            },
            () = &mut exit, if !has_room && !has_exited => has_exited = true,
        }
    }
}

/// Output that the client has not taken yet.
#[derive(Default)]
struct Rest {
    pieces: VecDeque<ExecOutput>,
    bytes: usize,
}

impl Rest {
    fn push(&mut self, piece: LogOutput) {
        let kind: fn(Bytes) -> ExecOutput = match piece {
            LogOutput::StdErr { .. } => ExecOutput::Err,
            _ => ExecOutput::Out,
        };
        let mut bytes = piece.into_bytes();
        self.bytes += bytes.len();
        while !bytes.is_empty() {
            let part = bytes.split_to(bytes.len().min(PIECE));
            self.pieces.push_back(kind(part));
        }
    }

    fn send_first(&mut self, permit: mpsc::Permit<'_, ExecOutput>) {
        if let Some(piece) = self.pieces.pop_front() {
            let (ExecOutput::Out(bytes) | ExecOutput::Err(bytes)) = &piece;
            self.bytes -= bytes.len();
            permit.send(piece);
        }
    }
}

async fn feed(
    engine: &Engine,
    program: &Program,
    input: Input,
    orders: &mut mpsc::Receiver<ExecInput>,
) {
    let mut input = Some(input);
    while let Some(order) = orders.recv().await {
        match order {
            ExecInput::Bytes(bytes) => {
                let Some(pipe) = &mut input else { continue };
                let written = async {
                    pipe.write_all(&bytes).await?;
                    pipe.flush().await
                };
                if written.await.is_err() {
                    input = None;
                }
            }
            ExecInput::End => {
                if let Some(mut pipe) = input.take() {
                    // The engine may have closed it already.
                    let _ = pipe.shutdown().await;
                }
            }
            ExecInput::Resize(rows, columns) => program.resize(engine, (rows, columns)).await,
        }
    }
}

impl Program {
    /// Completes when the program has exited. The engine says so only after it has discarded the output.
    async fn exit(&self, engine: &Engine) {
        let mut pid = None;
        loop {
            tokio::time::sleep(LOOK_EVERY).await;
            if pid.is_none() {
                // An engine may hold its answer back while it waits for the output to be read.
                pid = tokio::time::timeout(5 * LOOK_EVERY, self.pid(engine))
                    .await
                    .unwrap_or(Some(0));
            }
            if pid.is_some_and(|pid| !process_handle::runs(pid)) {
                return;
            }
        }
    }

    /// Zero once the program has ended, and `None` while it is unknown.
    async fn pid(&self, engine: &Engine) -> Option<i64> {
        match self {
            Self::Command(id) => {
                let found = engine.client.inspect_exec(id).await.ok()?;
                let pid = found.pid.filter(|pid| *pid > 0);
                found.exit_code.map_or(pid, |_| Some(0))
            }
            Self::Main(id) => engine.inspect(id).await.ok()?.state?.pid,
        }
    }

    /// Resizes the terminal. This fails harmlessly if the program has just exited.
    async fn resize(&self, engine: &Engine, (height, width): (u16, u16)) {
        let resized = async {
            match self {
                Self::Command(id) => {
                    let size = ResizeExecOptions { height, width };
                    engine.client.resize_exec(id, size).await
                }
                Self::Main(id) => {
                    let size = ResizeContainerTTYOptions {
                        h: height.into(),
                        w: width.into(),
                    };
                    engine.client.resize_container_tty(id, size).await
                }
            }
        };
        if let Ok(Err(error)) = tokio::time::timeout(INSPECT_LIMIT, resized).await {
            tracing::debug!(%error, "a terminal keeps its size");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::FutureExt as _;
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn podmans_error_at_the_end_is_a_failure() {
        let error = "Error: write unixpacket @->/proc/self/fd/13/attach: write: broken pipe\n";
        for (pieces, is_whole) in [(["a", error], false), ([error, "Error: its own\n"], true)] {
            let pieces = pieces.map(|text| {
                let message = Bytes::from(text);
                Ok(LogOutput::StdErr { message })
            });
            let output = with_podmans_failure(Box::pin(futures::stream::iter(pieces)));
            let (to, _client) = mpsc::channel(2);
            let carried = print(output, &to, std::future::pending()).await;
            assert_eq!(matches!(carried, Carried::Ended), is_whole);
        }
    }

    #[tokio::test]
    async fn output_waits_for_its_reader_only_until_the_exit() {
        let read = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&read);
        let output = futures::stream::iter(0..50).map(move |number: u8| {
            counter.fetch_add(1, Ordering::Relaxed);
            let message = Bytes::from(vec![number; PIECE]);
            Ok(LogOutput::StdOut { message })
        });
        let (to, mut client) = mpsc::channel(1);
        let (exit, exited) = oneshot::channel();
        let mut printing = pin!(print(Box::pin(output), &to, exited.map(drop)));

        assert!(printing.as_mut().now_or_never().is_none());
        assert_eq!(read.load(Ordering::Relaxed), 2);
        exit.send(()).unwrap();
        assert!(printing.as_mut().now_or_never().is_none());
        assert_eq!(read.load(Ordering::Relaxed), 50);

        let reading = async {
            for number in 0..50 {
                let expected = ExecOutput::Out(vec![number; PIECE].into());
                assert!(client.recv().await == Some(expected), "piece {number}");
            }
        };
        assert!(matches!(tokio::join!(printing, reading).0, Carried::Ended));
    }
}
