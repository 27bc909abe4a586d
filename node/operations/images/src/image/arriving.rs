//! Receives an image archive from another node.
//!
//! The local container engine reads the archive as a stream and cannot resume a truncated one. So if the connection
//! breaks, the other node sends the rest over a new connection, and the engine does not notice. If the rest belongs to
//! a different archive, the engine rejects it, because it verifies the archive as a whole.

use std::future::Future;
use std::io;

use bytes::Bytes;
use dunlin_api::{ErrorCode, ExecFrame, SILENCE};
use dunlin_base::streams::frames::Frames;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use tokio::io::AsyncRead;
use tokio::time::timeout;

/// Maximum connection breaks per archive.
const MAX_BREAKS: u32 = 100;

struct Arriving<R, A> {
    frames: Frames<R>,
    /// Reopens the archive at a byte offset, if possible.
    again: A,
    bytes: u64,
    breaks: u32,
}

/// The chunks of an archive. The archive is complete only if the sender signals its end.
pub(crate) fn archive<R, A, F>(frames: Frames<R>, again: A) -> BoxStream<'static, io::Result<Bytes>>
where
    R: AsyncRead + Send + Unpin + 'static,
    A: FnMut(u64) -> F + Send + 'static,
    F: Future<Output = Option<Frames<R>>> + Send + 'static,
{
    let arriving = Arriving {
        frames,
        again,
        bytes: 0,
        breaks: 0,
    };
    stream::unfold(Some(arriving), async |arriving| arriving?.next().await).boxed()
}

impl<R, A, F> Arriving<R, A>
where
    R: AsyncRead + Unpin,
    A: FnMut(u64) -> F,
    F: Future<Output = Option<Frames<R>>>,
{
    /// The next chunk, and the state from which to continue.
    async fn next(mut self) -> Option<(io::Result<Bytes>, Option<Self>)> {
        loop {
            let why = match timeout(SILENCE, self.frames.next()).await {
                Ok(Ok(Some(ExecFrame::Output(piece)))) => {
                    self.bytes += piece.len() as u64;
                    return Some((Ok(piece), Some(self)));
                }
                Ok(Ok(Some(ExecFrame::Ping))) => continue,
                Ok(Ok(Some(ExecFrame::Exit(_)))) => return None,
                // `Unavailable` is retried, because a stopping daemon may be back at once.
                Ok(Ok(Some(ExecFrame::Failed(body)))) if body.code != ErrorCode::Unavailable => {
                    return Some((Err(io::Error::other(body.message)), None));
                }
                Ok(Ok(_)) | Err(_) => "the other node has gone".to_owned(),
                Ok(Err(error)) => error.to_string(),
            };
            self.breaks += 1;
            let rest = match self.bytes > 0 && self.breaks <= MAX_BREAKS {
                true => (self.again)(self.bytes).await,
                false => None,
            };
            match rest {
                Some(frames) => self.frames = frames,
                None => return Some((Err(io::Error::other(why)), None)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use dunlin_api::ErrorBody;
    use futures::TryStreamExt as _;

    use super::*;

    fn frames(all: &[ExecFrame]) -> Frames<&'static [u8]> {
        let bytes: Vec<u8> = all
            .iter()
            .flat_map(|frame| frame.encode().to_vec())
            .collect();
        Frames::new(bytes.leak())
    }

    fn output(text: &'static str) -> ExecFrame {
        ExecFrame::Output(Bytes::from_static(text.as_bytes()))
    }

    async fn read(
        first: &[ExecFrame],
        rests: Vec<(u64, Vec<ExecFrame>)>,
    ) -> Result<String, String> {
        let mut rests = rests.into_iter();
        let again = move |after| {
            let next = rests.next();
            let next = next.inspect(|(expected, _)| assert_eq!(after, *expected));
            std::future::ready(next.map(|(_, rest)| frames(&rest)))
        };
        let pieces: Result<Vec<Bytes>, io::Error> =
            archive(frames(first), again).try_collect().await;
        let text = pieces.map(|pieces| String::from_utf8(pieces.concat()).unwrap());
        text.map_err(|error| error.to_string())
    }

    #[tokio::test]
    async fn an_archive_goes_on_after_breaks() {
        let end = || ExecFrame::Exit(0);
        let stops = || ExecFrame::Failed(ErrorBody::new(ErrorCode::Unavailable, "it stops"));
        let rests = vec![
            (2, vec![output("cd"), stops()]),
            (4, vec![]),
            (4, vec![ExecFrame::Ping, output("e"), end()]),
        ];
        let whole = read(&[output("a"), output("b")], rests).await;
        assert_eq!(whole.as_deref(), Ok("abcde"));
        let cut = read(&[output("a")], vec![]).await;
        assert_eq!(cut.unwrap_err(), "the other node has gone");
    }

    #[tokio::test]
    async fn what_the_other_node_refuses_is_not_asked_again() {
        let fault = ExecFrame::Failed(ErrorBody::new(ErrorCode::PeerUnreachable, "its disk fails"));
        let rest = vec![(1, vec![output("b"), ExecFrame::Exit(0)])];
        let refused = read(&[output("a"), fault], rest).await;
        assert_eq!(refused.unwrap_err(), "its disk fails");
    }
}
