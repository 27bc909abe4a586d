//! Transfers of data to a node.

use dunlin_api::client::{ClientError, ExecOutput, ExecReply};

/// Waits until the node has finished the import.
pub(super) async fn end(output: &mut ExecOutput) -> Result<(), ClientError> {
    loop {
        if let ExecReply::Exit(_) = output.reply().await? {
            return Ok(());
        }
    }
}
