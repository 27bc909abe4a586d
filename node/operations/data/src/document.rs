//! Sends one JSON value in frames, where it may be too large for the opening of a stream.

use bytes::Bytes;
use dunlin_api::{ErrorBody, ExecFrame, SILENCE};
use dunlin_base::streams::frames::{self, Frames};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::volume::failed;

const PIECE: usize = 32 << 10;

/// Above a ledger whose versions all have the greatest size.
const MAX_BYTES: usize = 64 << 20;

pub(crate) fn encode(value: &impl Serialize) -> Result<Vec<u8>, ErrorBody> {
    serde_json::to_vec(value).map_err(|error| failed(&error))
}

pub(crate) async fn send(to: &mut (impl AsyncWrite + Unpin), text: &[u8]) -> Result<(), ErrorBody> {
    for piece in text.chunks(PIECE) {
        frames::write(to, &ExecFrame::Input(Bytes::copy_from_slice(piece)))
            .await
            .map_err(|error| failed(&error))?;
    }
    frames::write(to, &ExecFrame::InputEnd)
        .await
        .map_err(|error| failed(&error))
}

pub(crate) async fn receive<T: DeserializeOwned>(
    from: impl AsyncRead + Unpin,
) -> Result<T, ErrorBody> {
    let (mut frames, mut text) = (Frames::new(from), Vec::new());
    while text.len() <= MAX_BYTES {
        match tokio::time::timeout(SILENCE, frames.next()).await {
            Ok(Ok(Some(ExecFrame::Input(piece)))) => text.extend_from_slice(&piece),
            Ok(Ok(Some(ExecFrame::InputEnd))) => {
                return serde_json::from_slice(&text).map_err(|error| failed(&error));
            }
            Ok(Ok(Some(ExecFrame::Failed(body)))) => return Err(body),
            Ok(Ok(Some(ExecFrame::Ping))) => {}
            _ => {
                return Err(ErrorBody::new(
                    dunlin_api::ErrorCode::PeerUnreachable,
                    "the other node has stopped answering",
                ));
            }
        }
    }
    Err(failed(&format!(
        "the message has more than {} MiB",
        MAX_BYTES >> 20
    )))
}
