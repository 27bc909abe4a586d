//! Merges the logs of several services into one stream: by timestamp, or in arrival order when following.

use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll};

use dunlin_api::LogRecord;
use dunlin_api::client::{ClientError, Lines};

pub(super) struct Source {
    pub(super) name: String,
    /// Whether its lines begin with the name of the replica.
    pub(super) prefixed: bool,
    pub(super) records: Lines<LogRecord>,
}

/// A record with the name of its service, and whether that is shown.
pub(super) type Named = (String, bool, LogRecord);

pub(super) struct Merged {
    sources: Vec<(Source, Option<LogRecord>)>,
    follow: bool,
    /// The source to poll first; it rotates, so that a busy service cannot starve the others.
    turn: usize,
}

impl Merged {
    pub(super) fn new(sources: Vec<Source>, follow: bool) -> Self {
        Self {
            sources: sources.into_iter().map(|source| (source, None)).collect(),
            follow,
            turn: 0,
        }
    }

    /// The next record; none when all streams have ended.
    pub(super) async fn next(&mut self) -> Result<Option<Named>, ClientError> {
        if self.follow {
            return poll_fn(|context| self.poll_any(context)).await;
        }
        let mut index = 0;
        while index < self.sources.len() {
            let (source, head) = &mut self.sources[index];
            if head.is_none() {
                *head = source.records.next().await?;
            }
            match head {
                Some(_) => index += 1,
                None => drop(self.sources.remove(index)),
            }
        }
        let heads = self.sources.iter().enumerate();
        let oldest = heads.min_by_key(|(_, (_, head))| head.as_ref().map(time));
        let Some(oldest) = oldest.map(|(index, _)| index) else {
            return Ok(None);
        };
        let (source, head) = &mut self.sources[oldest];
        Ok(head
            .take()
            .map(|record| (source.name.clone(), source.prefixed, record)))
    }

    /// Returns the first record that is ready. Dropping the pending read of a stream loses no data.
    fn poll_any(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Named>, ClientError>> {
        let count = self.sources.len();
        let mut ended = Vec::new();
        let mut found = None;
        for step in 0..count {
            let index = (self.turn + step) % count;
            let (source, _) = &mut self.sources[index];
            let polled = pin!(source.records.next()).poll(context);
            match polled {
                Poll::Pending => {}
                Poll::Ready(Ok(None)) => ended.push(index),
                Poll::Ready(Ok(Some(record))) => {
                    found = Some(Ok(Some((source.name.clone(), source.prefixed, record))));
                    self.turn = index + 1;
                    break;
                }
                Poll::Ready(Err(error)) => {
                    found = Some(Err(error));
                    break;
                }
            }
        }
        ended.sort_unstable();
        for index in ended.into_iter().rev() {
            self.sources.remove(index);
        }
        match found {
            Some(found) => Poll::Ready(found),
            None if self.sources.is_empty() => Poll::Ready(Ok(None)),
            None => Poll::Pending,
        }
    }
}

/// A record's sort key; records without a time come first.
fn time(record: &LogRecord) -> u64 {
    match record {
        LogRecord::Line { at, .. } => *at,
        LogRecord::Unreachable { .. } | LogRecord::Skipped { .. } => 0,
    }
}
