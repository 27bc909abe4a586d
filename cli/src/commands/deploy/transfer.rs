//! Streams the archive of one cluster volume into another.

use dunlin_api::client::{Client, ClientError, ExecInput, ExecOutput, ExecReply};
use dunlin_api::{ExecFrame, VolumeTarget};
use dunlin_state::model::VolumeId;

/// Copies a volume's data into another volume on the same node. Returns the archive's size in bytes.
pub(super) async fn copy(
    from: &VolumeId,
    to: &VolumeId,
    node: &str,
    client: &Client,
) -> Result<u64, ClientError> {
    let target = VolumeTarget {
        node: Some(node.to_owned()),
        ..VolumeTarget::default()
    };
    // The request stream must stay open: closing it ends the response.
    let (_asked, mut archive) = client.export_volume(from, &target).await?;
    let (mut input, mut output) = client.import_volume(to, &target).await?;
    let mut ending = std::pin::pin!(end(&mut output));
    tokio::select! {
        // The import ends first only on failure.
        ended = &mut ending => ended.map(|()| 0),
        passed = pass(&mut archive, &mut input) => {
            let bytes = passed?;
            ending.await?;
            Ok(bytes)
        }
    }
}

/// Forwards the archive. The end frame is sent only after all of it has arrived; otherwise a truncated archive could be
/// taken as complete.
async fn pass(from: &mut ExecOutput, to: &mut ExecInput) -> Result<u64, ClientError> {
    let mut bytes = 0;
    loop {
        let (next, last) = match from.reply().await? {
            ExecReply::Output(piece) => {
                bytes += piece.len() as u64;
                (ExecFrame::Input(piece), false)
            }
            ExecReply::Exit(_) => (ExecFrame::InputEnd, true),
            ExecReply::Error(_) | ExecReply::Alive => (ExecFrame::Ping, false),
        };
        // If the node has stopped reading, its response says why.
        if !to.send(&next).await || last {
            return Ok(bytes);
        }
    }
}

/// Waits until the node has finished the import.
pub(super) async fn end(output: &mut ExecOutput) -> Result<(), ClientError> {
    loop {
        if let ExecReply::Exit(_) = output.reply().await? {
            return Ok(());
        }
    }
}
