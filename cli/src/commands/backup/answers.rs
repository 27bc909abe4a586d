//! Reads the notes and results of an operation on data.

use dunlin_api::client::{ExecOutput, ExecReply};
use serde::de::DeserializeOwned;

use crate::context::Context;
use crate::failure::Failure;

/// Prints progress notes until the result arrives.
pub(in crate::commands) async fn answer<T: DeserializeOwned>(
    output: ExecOutput,
    context: &mut Context,
) -> Result<T, Failure> {
    let mut last = None;
    let keep = |result, _: &mut Context| {
        last = Some(result);
        Ok(())
    };
    each_answer(output, true, context, keep).await?;
    last.ok_or_else(|| Failure::Ended("the node's answer is empty".to_owned()))
}

/// Prints the notes of an operation on data, and passes on each of its results when it arrives.
pub(in crate::commands) async fn each_answer<T: DeserializeOwned>(
    mut output: ExecOutput,
    shows_notes: bool,
    context: &mut Context,
    mut take: impl FnMut(T, &mut Context) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut bytes = Vec::new();
    loop {
        match output.reply().await? {
            ExecReply::Output(piece) => {
                bytes.extend_from_slice(&piece);
                match serde_json::from_slice(&bytes) {
                    Ok(result) => take(result, context).map(|()| bytes.clear())?,
                    Err(error) if error.is_eof() => {}
                    Err(error) => {
                        return Err(Failure::Ended(format!(
                            "the node's answer cannot be read: {error}"
                        )));
                    }
                }
            }
            ExecReply::Error(note) if shows_notes => {
                let note = String::from_utf8_lossy(&note);
                context.note_of_data(note.trim_end()).await?;
            }
            ExecReply::Error(_) | ExecReply::Alive => {}
            ExecReply::Exit(_) => return Ok(()),
        }
    }
}
