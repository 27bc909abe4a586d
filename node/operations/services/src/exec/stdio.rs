//! Carries the input and output of a local program as frames on a stream.

use dunlin_api::{ErrorBody, ErrorCode, ExecFrame, PING_EVERY, SILENCE};
use dunlin_base::streams::frames::{self, Frames};
use dunlin_runtime::{ExecInput, ExecOutput, ExecStdio};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// Capacity of the input and output queues. With chunks of 16 KiB, each holds 128 KiB.
const PIECES: usize = 8;

/// Runs the command. Returns the last frame.
pub(crate) async fn converse<F: Future<Output = Result<i32, impl ToString>>>(
    run: impl FnOnce(ExecStdio) -> F,
    from: Frames<impl AsyncRead + Unpin>,
    to: &mut (impl AsyncWrite + Unpin),
    stop: &CancellationToken,
) -> ExecFrame {
    let (sender, input) = mpsc::channel(PIECES);
    let (output, mut printed) = mpsc::channel(PIECES);
    let cut = CancellationToken::new();
    let stdio = ExecStdio {
        input,
        output,
        cut: cut.clone(),
    };
    let mut running = std::pin::pin!(run(stdio));
    let mut listening = std::pin::pin!(listen(from, &sender));
    let mut writing = std::pin::pin!(print(&mut printed, to));
    let (mut listens, mut writes) = (true, true);
    let ended = loop {
        tokio::select! {
            ended = &mut running => break ended,
            () = &mut listening, if listens => {
                listens = false;
                cut.cancel();
            }
            // While the command runs, the writer ends only if the client has stopped reading.
            _failed = &mut writing, if writes => {
                writes = false;
                cut.cancel();
            }
            () = stop.cancelled(), if !cut.is_cancelled() => cut.cancel(),
        }
    };
    // Flush the remaining output, unless the client has gone.
    let is_delivered = writes
        && tokio::select! {
            biased;
            is_delivered = &mut writing => is_delivered,
            () = &mut listening, if listens => false,
            () = stop.cancelled() => false,
        };
    match ended {
        Ok(code) if is_delivered => ExecFrame::Exit(code),
        Ok(_) => {
            let text = "the command has ended, but not all of its output could be sent";
            ExecFrame::Failed(ErrorBody::new(ErrorCode::Unavailable, text))
        }
        Err(reason) => ExecFrame::Failed(ErrorBody::new(ErrorCode::Refused, reason.to_string())),
    }
}

/// Forwards client input until the client disconnects.
async fn listen(mut frames: Frames<impl AsyncRead + Unpin>, to: &mpsc::Sender<ExecInput>) {
    loop {
        let input = match timeout(SILENCE, frames.next()).await {
            Ok(Ok(Some(ExecFrame::Input(bytes)))) => ExecInput::Bytes(bytes),
            Ok(Ok(Some(ExecFrame::InputEnd))) => ExecInput::End,
            Ok(Ok(Some(ExecFrame::Resize(size)))) => ExecInput::Resize(size.rows, size.columns),
            Ok(Ok(Some(ExecFrame::Ping))) => continue,
            // The client has disconnected, timed out or violated the protocol.
            Ok(Ok(_) | Err(_)) | Err(_) => return,
        };
        // Input for a command that has ended is discarded, so that the client's pings behind it still arrive.
        let _ended = to.send(input).await;
    }
}

/// Forwards the command's output, and sends pings while there is none. Returns whether all was sent.
async fn print(from: &mut mpsc::Receiver<ExecOutput>, to: &mut (impl AsyncWrite + Unpin)) -> bool {
    loop {
        let frame = match timeout(PING_EVERY, from.recv()).await {
            Ok(Some(ExecOutput::Out(bytes))) => ExecFrame::Output(bytes),
            Ok(Some(ExecOutput::Err(bytes))) => ExecFrame::Error(bytes),
            Ok(None) => return true,
            Err(_elapsed) => ExecFrame::Ping,
        };
        if frames::write(to, &frame).await.is_err() {
            return false;
        }
    }
}
