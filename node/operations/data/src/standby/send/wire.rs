//! Streams differences to another node, and reads its answers.

use std::io;
use std::time::Duration;

use dunlin_api::{ErrorBody, ErrorCode, ExecFrame, PING_EVERY, SILENCE};
use dunlin_base::streams::Stream;
use dunlin_base::streams::frames::{self, Frames};
use dunlin_runtime::Rate;
use dunlin_storage::archive::{Piece, PieceWriter, pieces};
use tokio::io::{AsyncRead, AsyncWrite, ReadHalf, WriteHalf};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::volume::failed;

/// Time for the answer of a peer that has ended a transfer.
const REASON: Duration = Duration::from_secs(2);

/// Sends what `write` writes on a blocking thread. Returns its result, and the bytes sent.
pub(super) async fn transmit<T: Send + 'static>(
    (mut into, mut frames): (WriteHalf<Stream>, Frames<ReadHalf<Stream>>),
    limit: Option<u64>,
    write: impl FnOnce(PieceWriter) -> io::Result<T> + Send + 'static,
) -> Result<(T, u64), ErrorBody> {
    let (sender, differences) = pieces();
    let written = spawn_blocking(move || {
        // The receiver must not mistake partial data for complete. It is gone if that was what caused the error.
        write(PieceWriter(sender.clone())).inspect_err(|error| {
            let _gone = sender.blocking_send(Err(io::Error::new(error.kind(), error.to_string())));
        })
    });
    // The peer replies early only if it fails.
    let (sent, answered) = {
        let mut answered = std::pin::pin!(answer(&mut frames));
        tokio::select! {
            answered = &mut answered => (Ok(0), answered),
            sent = pass_on(differences, &mut into, limit) => match sent {
                Ok(sent) => (Ok(sent), answered.await),
                // A peer that has stopped reading says why.
                Err(error) => (Err(error), timeout(REASON, answered).await.unwrap_or(Ok(()))),
            },
        }
    };
    let written = written.await.map_err(|panic| failed(&panic))?;
    answered?;
    let bytes = sent.map_err(|error| failed(&error))?;
    Ok((written.map_err(|error| failed(&error))?, bytes))
}

/// Sends the chunks, with pings while there are none. Returns the bytes sent.
async fn pass_on(
    mut from: mpsc::Receiver<Piece>,
    to: &mut (impl AsyncWrite + Unpin),
    limit: Option<u64>,
) -> io::Result<u64> {
    let (rate, mut sent) = (Rate::new(limit), 0);
    loop {
        let frame = match timeout(PING_EVERY, from.recv()).await {
            Ok(Some(piece)) => ExecFrame::Input(piece?),
            Ok(None) => break,
            Err(_elapsed) => ExecFrame::Ping,
        };
        frames::write(to, &frame).await?;
        if let ExecFrame::Input(piece) = &frame {
            sent += piece.len() as u64;
            rate.wait_for(piece.len()).await;
        }
    }
    frames::write(to, &ExecFrame::InputEnd).await?;
    Ok(sent)
}

pub(super) async fn next(
    frames: &mut Frames<impl AsyncRead + Unpin>,
) -> Result<ExecFrame, ErrorBody> {
    let lost = |why: &str| ErrorBody::new(ErrorCode::PeerUnreachable, why.to_owned());
    match timeout(SILENCE, frames.next()).await {
        Ok(Ok(Some(ExecFrame::Failed(body)))) => Err(body),
        Ok(Ok(Some(frame))) => Ok(frame),
        Ok(Ok(None)) => Err(lost("the other node has closed the stream")),
        Ok(Err(error)) => Err(lost(&error.to_string())),
        Err(_elapsed) => Err(lost("the other node has stopped answering")),
    }
}

pub(super) async fn answer(frames: &mut Frames<impl AsyncRead + Unpin>) -> Result<(), ErrorBody> {
    while !matches!(next(frames).await?, ExecFrame::Exit(_)) {}
    Ok(())
}
