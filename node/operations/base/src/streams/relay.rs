//! Relays concurrent streams of frames between a client and the node that does the work.
//!
//! The response owns both directions, so closing the connection stops everything behind it. Only [`detached`]
//! work goes on.

use std::time::Duration;

use dunlin_api::{ErrorBody, ErrorCode, ExecFrame, FrameReader, SILENCE};
use futures::future::BoxFuture;
use futures::stream::{self, StreamExt as _};
use tokio::io::{ReadHalf, WriteHalf};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::frames::{Frames, write};
use super::{Destination, Stream, StreamRequest};
use crate::caller::Caller;
use crate::{Answer, ByteStream, Context};

/// Timeout for the replica's node to find the replica and send its first frame.
const BEGIN: Duration = Duration::from_secs(15);

/// Time for the client to close the connection after the last frame.
const LINGER: Duration = Duration::from_secs(5);

/// Waits until the node has started the requested operation, then relays frames between it and the client.
pub async fn converse(
    context: &Context,
    caller: &Caller,
    input: impl Into<Input>,
    to: Destination,
    request: StreamRequest,
) -> Answer<ByteStream> {
    let is_command = matches!(
        request,
        StreamRequest::Exec { .. } | StreamRequest::OneOff { .. }
    );
    let stream = context.streams.open_for(caller, &to, request).await?;
    let (from, into) = tokio::io::split(stream);
    let mut frames = Frames::new(from);
    let first = frames.reply(&to, BEGIN).await?;
    // A client that reads slowly must still be heard, or the other node would take it for dead.
    let (heard, hearing) = watch::channel(());
    let passing = AbortOnDropHandle::new(tokio::spawn(pass_on(input.into(), into, heard)));
    let ending = linger(is_command.then_some(hearing));
    Ok(answer(passing, ending, frames, first, to))
}

/// The channel from [`detached`] work to its client, which may have disconnected.
pub struct Client(mpsc::Sender<ExecFrame>);

impl Client {
    /// A client that has stopped reading does not hold the work up for long.
    pub async fn send(&self, frame: ExecFrame) {
        let _gone = match frame {
            ExecFrame::Ping | ExecFrame::Error(_) => self.0.try_send(frame).is_err(),
            _ => self.0.send_timeout(frame, SILENCE).await.is_err(),
        };
    }
}

/// Runs work to its end even if the client leaves. Returns its frames, and last its result.
pub fn detached(
    context: &Context,
    input: ByteStream,
    work: impl FnOnce(Client) -> BoxFuture<'static, Answer<()>>,
) -> ByteStream {
    let (to, frames) = mpsc::channel(64);
    let (work, client, tasks) = (work(Client(to.clone())), Client(to), context.tasks.clone());
    tokio::spawn(async move {
        client.send(ExecFrame::Ping).await;
        let result = tasks.finish(work).await;
        client
            .send(result.map_or_else(
                |failure| ExecFrame::Failed(failure.0),
                |()| ExecFrame::Exit(0),
            ))
            .await;
    });
    let frames = stream::unfold(frames, async |mut frames| {
        Some((Ok(frames.recv().await?.encode()), frames))
    });
    let linger = stream::once(tokio::time::sleep(LINGER)).filter_map(|()| std::future::ready(None));
    Box::pin(frames.chain(linger).take_until(input.count()))
}

/// Waits for the client to close the connection after the last frame. If the server closed it with client data still in
/// flight, the frames that the client has not read could be lost. The reader of a command may pause for any time, so
/// its pings prolong the wait.
async fn linger(hearing: Option<watch::Receiver<()>>) {
    match hearing {
        Some(mut hearing) => while let Ok(Ok(())) = timeout(SILENCE, hearing.changed()).await {},
        None => tokio::time::sleep(LINGER).await,
    }
}

/// The response body, which ends with `passing`, or with `ending` after the last frame.
fn answer(
    passing: AbortOnDropHandle<()>,
    ending: impl Future<Output = ()> + Send + 'static,
    frames: Frames<ReadHalf<Stream>>,
    first: ExecFrame,
    to: Destination,
) -> ByteStream {
    let outputs = stream::unfold(Some((frames, to)), |state| async move {
        let (mut frames, to) = state?;
        match timeout(SILENCE, frames.next()).await {
            Ok(Ok(Some(frame))) => {
                let ends = matches!(frame, ExecFrame::Exit(_) | ExecFrame::Failed(_));
                Some((Some(frame), (!ends).then_some((frames, to))))
            }
            Ok(Ok(None)) => Some((Some(lost(&to, "it has closed the stream")), None)),
            Ok(Err(error)) => Some((Some(lost(&to, &error)), None)),
            Err(_elapsed) => Some((Some(lost(&to, "it has stopped answering")), None)),
        }
    });
    let outputs = stream::once(std::future::ready(Some(first))).chain(outputs);
    let outputs = outputs.chain(stream::once(ending).map(|()| None));
    // The end of the client's input means that the client has disconnected.
    let pass = stream::once(passing).map(|_ended| None);
    let both = stream::select(outputs, pass);
    let frames = both.take_while(|frame| std::future::ready(frame.is_some()));
    let bytes = frames.filter_map(|frame| {
        let bytes = frame.map(|frame| Ok(frame.encode()));
        std::future::ready(bytes)
    });
    Box::pin(bytes)
}

fn lost(to: &Destination, why: &(impl std::fmt::Display + ?Sized)) -> ExecFrame {
    let text = format!("lost {}, and the command with it: {why}", to.name);
    ExecFrame::Failed(ErrorBody::new(ErrorCode::PeerUnreachable, text))
}

/// Forwards the client's frames until its input ends.
async fn pass_on(mut input: Input, mut into: WriteHalf<Stream>, heard: watch::Sender<()>) {
    let mut takes = true;
    while let Ok(Some(frame)) = input.next().await {
        heard.send_replace(());
        // A command that has exited accepts no more input.
        takes = takes && write(&mut into, &frame).await.is_ok();
    }
}

pub struct Input {
    body: ByteStream,
    reader: FrameReader,
}

impl From<ByteStream> for Input {
    fn from(body: ByteStream) -> Self {
        Self {
            body,
            reader: FrameReader::default(),
        }
    }
}

impl Input {
    pub async fn next(&mut self) -> Result<Option<ExecFrame>, String> {
        loop {
            if let Some(frame) = self.reader.take().map_err(|bad| bad.to_string())? {
                return Ok(Some(frame));
            }
            match self.body.next().await {
                Some(Ok(bytes)) => self.reader.push(&bytes),
                Some(Err(error)) => return Err(error.to_string()),
                None => return Ok(None),
            }
        }
    }
}
