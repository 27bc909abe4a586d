//! Streaming responses for open pages. Each ends when its connection closes; an operation behind it goes on.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::{Body, BodyDataStream, Bytes};
use axum::extract::{Query, State};
use axum::http::{Method, header};
use axum::response::{IntoResponse, Response};
use dunlin_api::{EXEC_TYPE, ExecFrame, FrameReader, LogRecord, PING_EVERY, op, routes};
use dunlin_core::engine::Engine;
use dunlin_panel::{log_line, words};
use futures::StreamExt as _;
use futures::stream::{once, unfold};
use tokio::time::{Instant, sleep};

use super::Panel;
use super::ask::records;
use super::pages::{Asked, ServicePath, key, log_query};
use super::reader::{Answer, Reader};

/// Poll interval for changes, short enough that users do not notice the delay.
const LOOK: Duration = Duration::from_millis(200);

/// Keep-alive interval, to detect a browser that has disconnected.
const QUIET: Duration = Duration::from_secs(15);

/// Messages of an operation that wait for a slow page. Further ones are dropped.
const MAX_NOTES: usize = 256;

/// Maximum bytes buffered for an incomplete log line. Real lines are shorter.
const MAX_LINE: usize = 1 << 20;

fn events(body: Body) -> Response {
    ([(header::CONTENT_TYPE, "text/event-stream")], body).into_response()
}

/// Sends an event whenever this node's view of the cluster changes. The browser then fetches the page again.
pub(super) async fn changes(State(panel): State<Panel>, _reader: Reader) -> Response {
    let first = None::<u64>;
    let stream = unfold((panel, first), |(panel, before)| async move {
        let quiet = Instant::now() + QUIET;
        loop {
            // The stream ends when the daemon shuts down.
            let now = panel.context.engine.ask(look).await.ok()?;
            if before != Some(now) {
                let event = format!("data: {now}\n\n");
                return Some((Ok::<_, Infallible>(event), (panel, Some(now))));
            }
            if Instant::now() > quiet {
                return Some((Ok(":\n\n".to_owned()), (panel, before)));
            }
            sleep(LOOK).await;
        }
    });
    events(Body::from_stream(stream))
}

/// A fingerprint of all state that the pages show.
fn look(engine: &Engine) -> u64 {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&engine.fingerprint());
    for register in engine.observed() {
        hasher.update(register.node.as_bytes());
        hasher.update(&register.version.boot.to_le_bytes());
        hasher.update(&register.version.seq.to_le_bytes());
    }
    for member in engine.members() {
        hasher.update(member.id.node.as_bytes());
        hasher.update(&[member.state as u8]);
    }
    let [a, b, c, d, e, f, g, h, ..] = *hasher.finalize().as_bytes();
    // JavaScript numbers have 53 bits of precision.
    u64::from_le_bytes([a, b, c, d, e, f, g, h]) >> 11
}

/// Streams new log lines, each rendered as HTML.
pub(super) async fn logs(
    reader: Reader,
    path: ServicePath,
    Query(asked): Query<Asked>,
) -> Answer<Response> {
    let key = key(&reader, path)?;
    let query = log_query(&asked.logs(), &reader, true);
    let path = routes::with_query(&routes::fill(op::Logs::PATH, &key), &query);
    let sent = reader.api.send(Method::GET, &path, "", Body::empty());
    let response = sent.await.map_err(|error| reader.trouble(error))?;
    let lines = response.into_body().into_data_stream();
    let stream = unfold((lines, Vec::new()), |(mut lines, mut rest)| async move {
        let piece = lines.next().await?.ok()?;
        rest.extend_from_slice(&piece);
        let end = rest
            .iter()
            .rposition(|byte| *byte == b'\n')
            .map_or(0, |end| end + 1);
        let whole: Vec<u8> = rest.drain(..end).collect();
        if rest.len() > MAX_LINE {
            return None;
        }
        let shown = records::<LogRecord>(&whole);
        let events = shown.iter().map(|record| {
            // A line break would end the event, and is not visible in HTML anyway.
            let line = log_line(record).into_string().replace(['\r', '\n'], " ");
            format!("data: {line}\n\n")
        });
        Some((
            Ok::<_, Infallible>(events.collect::<String>()),
            (lines, rest),
        ))
    });
    Ok(events(Body::from_stream(stream)))
}

/// A request body that sends pings for as long as the response lasts.
pub(super) fn pings() -> Body {
    let stream = unfold(false, |was_sent| async move {
        if was_sent {
            sleep(PING_EVERY).await;
        }
        Some((Ok::<_, Infallible>(ExecFrame::Ping.encode()), true))
    });
    Body::from_stream(stream)
}

/// Starts a long-running API operation and streams its progress messages.
pub(super) async fn progress(
    reader: Reader,
    title: &str,
    path: &str,
    back: &str,
) -> Answer<Response> {
    let sent = reader.api.send(Method::POST, path, EXEC_TYPE, pings());
    let response = sent.await.map_err(|error| reader.trouble(error))?;
    let api = reader.api.clone();
    let (before, after) = reader.frame.progress(title, back);
    let (sender, receiver) = tokio::sync::mpsc::channel(MAX_NOTES);
    // The operation ends when nothing reads its response any more.
    tokio::spawn(async move {
        let mut notes = Notes::new(response);
        loop {
            let (text, is_over) = notes.next().await;
            if is_over {
                api.forget(op::Backups::PATH);
                let _page_is_closed = sender.send(text).await;
                return;
            }
            let _page_is_closed_or_slow = sender.try_send(text);
        }
    });
    let notes = unfold(receiver, |mut receiver| async move {
        Some((receiver.recv().await?, receiver))
    });
    let page = once(std::future::ready(before))
        .chain(notes)
        .chain(once(std::future::ready(after)));
    let page = page.map(|text| Ok::<_, Infallible>(Bytes::from(text)));
    let kind = [(header::CONTENT_TYPE, "text/html; charset=utf-8")];
    Ok((kind, Body::from_stream(page)).into_response())
}

/// The progress messages of an API operation.
struct Notes {
    body: BodyDataStream,
    reader: FrameReader,
}

impl Notes {
    fn new(response: Response) -> Self {
        Self {
            body: response.into_body().into_data_stream(),
            reader: FrameReader::default(),
        }
    }

    /// The next message as HTML, and whether it is the last.
    async fn next(&mut self) -> (String, bool) {
        loop {
            match self.reader.take() {
                Ok(Some(ExecFrame::Error(note))) => {
                    let note = String::from_utf8_lossy(&note);
                    return (
                        dunlin_panel::note(&words::plain(&note)).into_string(),
                        false,
                    );
                }
                Ok(Some(ExecFrame::Failed(error))) => {
                    return (dunlin_panel::outcome(Err(&error)).into_string(), true);
                }
                Ok(Some(ExecFrame::Exit(_))) => {
                    return (dunlin_panel::outcome(Ok(())).into_string(), true);
                }
                Ok(Some(_)) => continue,
                Ok(None) => {}
                Err(bad) => return (dunlin_panel::note(&bad.to_string()).into_string(), true),
            }
            match self.body.next().await {
                Some(Ok(piece)) => self.reader.push(&piece),
                Some(Err(_)) | None => {
                    let text = "the node has closed the connection before the end";
                    return (dunlin_panel::note(text).into_string(), true);
                }
            }
        }
    }
}
