//! Turns the engine's log stream into one frame for each line. A container with a terminal has no frames, so its log
//! arrives in arbitrary pieces.

use std::future::ready;
use std::io::ErrorKind;

use bollard::container::LogOutput;
use bollard::errors::Error;
use bytes::BytesMut;
use futures::{Stream, StreamExt as _, stream};

/// A terminal's line is cut off after about this many bytes.
const MAX_LINE: usize = 1 << 20;

type Frame = Result<LogOutput, Error>;

pub(super) fn by_line(frames: impl Stream<Item = Frame>) -> impl Stream<Item = Frame> {
    // Docker reports a damaged log in a last frame that the library does not know. The lines before it are intact.
    let is_damage = |frame: &Frame| matches!(frame, Err(Error::IOError { err }) if err.kind() == ErrorKind::InvalidData);
    let mut pending = BytesMut::new();
    frames
        .take_while(move |frame| ready(!is_damage(frame)))
        .map(Some)
        .chain(stream::iter([None]))
        .flat_map(move |frame| stream::iter(complete(&mut pending, frame)))
}

/// The frames that are complete once this one has arrived. `None` is the end of the log.
fn complete(pending: &mut BytesMut, frame: Option<Frame>) -> Vec<Frame> {
    let line = |text: BytesMut| {
        let message = text.freeze();
        Ok(LogOutput::Console { message })
    };
    match frame {
        Some(Ok(LogOutput::Console { message })) => {
            let mut lines = Vec::new();
            for part in message.split_inclusive(|byte| *byte == b'\n') {
                let text = part.strip_suffix(b"\n");
                if pending.len() < MAX_LINE {
                    pending.extend_from_slice(text.unwrap_or(part));
                }
                if text.is_some() {
                    pending.extend_from_slice(b"\n");
                    lines.push(line(pending.split()));
                }
            }
            lines
        }
        Some(other) => vec![other],
        None if pending.is_empty() => Vec::new(),
        None => vec![line(pending.split())],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn piece(text: &str) -> Frame {
        let message = text.to_owned().into();
        Ok(LogOutput::Console { message })
    }

    async fn lines(frames: Vec<Frame>) -> Vec<String> {
        let frames = by_line(stream::iter(frames));
        frames.map(|line| line.unwrap().to_string()).collect().await
    }

    #[tokio::test]
    async fn the_pieces_of_a_terminal_become_lines() {
        let pieces = ["a\r\nb", "c", "\r\nd\r\ne"].map(piece);
        assert_eq!(
            lines(pieces.into()).await,
            ["a\r\n", "bc\r\n", "d\r\n", "e"]
        );
    }

    #[tokio::test]
    async fn an_endless_line_is_cut_off() {
        let long = "x".repeat(MAX_LINE);
        let pieces = [&long, &long, "\nnext\n"].map(piece);
        assert!(lines(pieces.into()).await == [long + "\n", "next\n".to_owned()]);
    }

    #[tokio::test]
    async fn the_lines_before_a_damage_are_kept() {
        let damage = Err(std::io::Error::from(ErrorKind::InvalidData).into());
        assert_eq!(lines(vec![piece("a\n"), damage]).await, ["a\n"]);
    }
}
