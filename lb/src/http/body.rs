//! Request and response bodies. Both are streamed, never buffered whole.

use std::error::Error;
use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::time::{Instant, Sleep, sleep};

use super::gzip::Gzip;
use super::replay::Repeatable;
use super::site::PanelBody;
use super::steps::Permits;
use super::upstream::{Download, Lent, Sender};
use super::{HEAD, three, two};

pub(super) type BodyError = Box<dyn Error + Send + Sync>;

/// How long a client may pause in the middle of its request. It outlasts a phone's loss of reception in a tunnel, but
/// the client holds a replica connection meanwhile.
const SILENCE: Duration = HEAD;

/// Why a client's request body was not completed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// The client stopped sending in the middle.
    Silent,
    /// The body is larger than the route allows.
    TooLarge,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Silent => write!(f, "the client sent nothing for {SILENCE:?}"),
            Self::TooLarge => f.write_str("the client sends more than its route allows"),
        }
    }
}

impl Error for Fault {}

impl Fault {
    /// Finds the fault, if any, that kept a request from being sent.
    pub(super) fn of(error: &hyper::Error) -> Option<Self> {
        let mut cause = error.source();
        while let Some(error) = cause {
            if let Some(fault) = error.downcast_ref::<Self>() {
                return Some(*fault);
            }
            cause = error.source();
        }
        None
    }
}

#[derive(Default)]
pub(super) enum Upload {
    #[default]
    Nothing,
    Stream {
        body: Source,
        /// Timer that ends the upload when the client sends nothing.
        silence: Option<Pin<Box<Sleep>>>,
        /// Bytes that may still come.
        left: u64,
    },
    /// May be sent again.
    Repeatable(Repeatable),
}

/// The source of a request's body, by the version of HTTP.
pub(super) enum Source {
    One(Incoming),
    Two(two::Received),
    Three(Box<three::Received>),
}

impl From<Incoming> for Upload {
    fn from(body: Incoming) -> Self {
        match body.is_end_stream() {
            true => Self::Nothing,
            false => Self::of(Source::One(body)),
        }
    }
}

impl Upload {
    pub(super) fn of(body: Source) -> Self {
        Self::Stream {
            body,
            silence: None,
            left: u64::MAX,
        }
    }

    /// Makes the body fail after `most` bytes.
    pub(super) fn limit(&mut self, most: u64) {
        if let Self::Stream { left, .. } = self {
            *left = most;
        }
    }

    pub(super) fn is_nothing(&self) -> bool {
        matches!(self, Self::Nothing)
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let (body, silence, left) = match &mut *self {
            Self::Nothing => return Poll::Ready(None),
            Self::Repeatable(body) => return body.poll_frame(cx),
            Self::Stream {
                body,
                silence,
                left,
            } => (body, silence, left),
        };
        let polled = match body {
            Source::One(body) => Pin::new(body)
                .poll_frame(cx)
                .map(|frame| frame.map(|frame| frame.map_err(Into::into))),
            Source::Two(body) => body.poll_frame(cx),
            Source::Three(body) => body.poll_frame(cx),
        };
        if let Poll::Ready(frame) = polled {
            if let Some(silence) = silence {
                silence.as_mut().reset(Instant::now() + SILENCE);
            }
            if let Some(Ok(data)) = frame
                .as_ref()
                .map(|frame| frame.as_ref().map(Frame::data_ref))
            {
                match left.checked_sub(data.map_or(0, Bytes::len) as u64) {
                    Some(rest) => *left = rest,
                    None => return Poll::Ready(Some(Err(Fault::TooLarge.into()))),
                }
            }
            return Poll::Ready(frame);
        }
        let silence = silence.get_or_insert_with(|| Box::pin(sleep(SILENCE)));
        match silence.as_mut().poll(cx) {
            Poll::Ready(()) => Poll::Ready(Some(Err(Fault::Silent.into()))),
            Poll::Pending => Poll::Pending,
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Nothing => true,
            Self::Repeatable(body) => body.is_end_stream(),
            Self::Stream { body, .. } => match body {
                Source::One(body) => body.is_end_stream(),
                Source::Two(body) => body.is_end_stream(),
                Source::Three(_) => false,
            },
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Nothing => SizeHint::with_exact(0),
            Self::Repeatable(body) => body.size_hint(),
            Self::Stream { body, .. } => match body {
                Source::One(body) => body.size_hint(),
                Source::Two(body) => body.size_hint(),
                Source::Three(_) => SizeHint::default(),
            },
        }
    }
}

pub(super) enum Answer {
    /// A response that the proxy writes itself.
    Text(Option<Bytes>),
    Stream {
        body: Incoming,
        lent: Box<Lent<Sender>>,
    },
    Download(Box<Download>),
    /// A response from the node's own site.
    Site(Box<PanelBody>),
    Gzip(Box<Gzip>),
    /// Counts as in flight until the body ends.
    Counted(Box<(Answer, Permits)>),
}

impl fmt::Debug for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) => write!(f, "Text({text:?})"),
            _ => f.write_str("Stream"),
        }
    }
}

impl Answer {
    pub(super) fn nothing() -> Self {
        Self::Text(None)
    }

    pub(super) fn text(text: impl Into<Bytes>) -> Self {
        Self::Text(Some(text.into()))
    }
}

impl Body for Answer {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        match &mut *self {
            Self::Text(text) => Poll::Ready(text.take().map(|text| Ok(Frame::data(text)))),
            Self::Stream { body, lent } => {
                let polled = Pin::new(&mut *body).poll_frame(cx);
                match &polled {
                    Poll::Ready(Some(Ok(frame))) => {
                        lent.sent(frame.data_ref().map_or(0, Bytes::len));
                        if body.is_end_stream() {
                            lent.give_back();
                        }
                    }
                    Poll::Ready(None) => lent.give_back(),
                    Poll::Ready(Some(Err(_))) | Poll::Pending => {}
                }
                polled.map(|frame| frame.map(|frame| frame.map_err(Into::into)))
            }
            Self::Download(download) => download.poll_frame(cx),
            Self::Site(panel) => panel.poll_frame(cx),
            Self::Gzip(gzip) => gzip.poll_frame(cx),
            Self::Counted(counted) => Pin::new(&mut counted.0).poll_frame(cx),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Text(text) => text.is_none(),
            Self::Stream { body, .. } => body.is_end_stream(),
            Self::Download(download) => download.is_end_stream(),
            Self::Site(panel) => panel.body.is_end_stream(),
            Self::Gzip(gzip) => gzip.is_end_stream(),
            Self::Counted(counted) => counted.0.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Text(text) => SizeHint::with_exact(text.as_ref().map_or(0, Bytes::len) as u64),
            Self::Stream { body, .. } => body.size_hint(),
            Self::Download(download) => download.size_hint(),
            Self::Site(panel) => panel.body.size_hint(),
            Self::Gzip(_) => SizeHint::default(),
            Self::Counted(counted) => counted.0.size_hint(),
        }
    }
}
