//! Uses a backup target through a [gateway](super::gateway). Leaves, and the plain nodes of a tightened cluster, have no other way.

use std::io::{self, Read, Write};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use dunlin_api::{ErrorBody, ErrorCode};
use dunlin_backup::Subject;
use dunlin_backup::remote::{receive, send};
use dunlin_base::streams::{BackupRequest, Destination, Stream, StreamRequest};
use dunlin_core::engine::Engine;
use dunlin_state::model::{BACKUP_TARGETS, Lineage, VolumeId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::Data;
use crate::volume::{failed, unanswered};

/// The gateway is silent while it waits for a lock, or restores. A lost gateway breaks the stream sooner.
const PATIENCE: Duration = Duration::from_secs(12 * 3_600);

/// Enough for a list of 100,000 backups.
const MAX_ANSWER: usize = 64 << 20;

#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    List,
    /// Which member has the repository on its disk.
    Host,
    /// The gateway asks for the files before it answers.
    Save(Subject),
    /// Ends the saving of a set. Only now may the node take it back, because its data changed meanwhile.
    Close {
        ids: Vec<String>,
        is_sound: bool,
    },
    /// The files follow the answer.
    Fetch {
        id: String,
        path: String,
        with_parents: bool,
    },
    /// Applies `keep` to a set.
    Tidy(Vec<(VolumeId, Lineage)>),
}

/// A stream for threads that may block.
#[derive(Clone)]
pub(super) struct Link {
    stream: Arc<Mutex<Stream>>,
    runtime: Handle,
    patience: Duration,
    ended: CancellationToken,
}

impl Link {
    /// The link fails once the guard is dropped.
    pub(super) fn new(stream: Stream, patience: Duration) -> (Self, DropGuard) {
        let ended = CancellationToken::new();
        (
            Self {
                stream: Arc::new(Mutex::new(stream)),
                runtime: Handle::current(),
                patience,
                ended: ended.clone(),
            },
            ended.drop_guard(),
        )
    }

    pub(super) async fn with<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Self) -> io::Result<T> + Send + 'static,
    ) -> Result<T, ErrorBody> {
        let mut link = self.clone();
        spawn_blocking(move || work(&mut link))
            .await
            .map_err(|panic| failed(&panic))?
            .map_err(|error| match self.ended.is_cancelled() {
                true => ErrorBody::new(
                    ErrorCode::PeerUnreachable,
                    format!("the connection to the other node broke: {error}"),
                ),
                false => failed(&error),
            })
    }

    /// After one failure, all later steps fail at once.
    fn step<T>(&self, step: impl AsyncFnOnce(&mut Stream) -> io::Result<T>) -> io::Result<T> {
        let mut stream = self.stream.lock().unwrap_or_else(PoisonError::into_inner);
        let done = self.runtime.block_on(self.ended.run_until_cancelled(async {
            tokio::time::timeout(self.patience, step(&mut stream)).await?
        }));
        done.unwrap_or_else(|| Err(io::ErrorKind::ConnectionAborted.into()))
            .inspect_err(|_| self.ended.cancel())
    }

    pub(super) fn close(&mut self) -> io::Result<()> {
        self.step(async |stream| stream.shutdown().await)
    }

    pub(super) async fn answer<T: DeserializeOwned + Send + 'static>(
        &self,
    ) -> Result<T, ErrorBody> {
        self.with(|link| receive(link, MAX_ANSWER)).await?
    }
}

impl Read for Link {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.step(async |stream| stream.read(buffer).await)
    }
}

impl Write for Link {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.step(async |stream| stream.write(bytes).await)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.step(async |stream| stream.flush().await)
    }
}

pub(crate) fn is_needed(server: &Data, target: &str) -> bool {
    let trust = server.authority.directory.view().trust;
    !trust.role_of(server.node).may_write_in(BACKUP_TARGETS)
        && (trust.settings.is_tight() || server.backups.target(target).is_err())
}

/// The nearest live node that has the keys of targets.
pub(super) fn gateway(engine: &Engine) -> Option<Destination> {
    let all = engine.reachable().filter(|other| {
        engine
            .desired()
            .trust
            .role_of(other.node)
            .may_write_in(BACKUP_TARGETS)
    });
    all.min_by_key(|other| (engine.distance(other.node), other.node))
        .map(|other| Destination::of(other))
}

pub(super) async fn open(
    server: &Data,
    target: &str,
    request: Request,
) -> Result<(Link, DropGuard), ErrorBody> {
    let text =
        "this node reaches backup targets through an admin's or operator's node, and none answers";
    let to = server
        .engine
        .ask(gateway)
        .await
        .map_err(unanswered)?
        .ok_or_else(|| ErrorBody::new(ErrorCode::PeerUnreachable, text))?;
    let opening = StreamRequest::Backup(BackupRequest::Relay {
        target: target.to_owned(),
    });
    let (link, guard) = Link::new(
        Box::pin(server.streams.open(&to, opening))
            .await
            .map_err(|failure| failure.0)?,
        PATIENCE,
    );
    link.with(move |link| send(link, &request)).await?;
    Ok((link, guard))
}

pub(super) async fn ask<T: DeserializeOwned + Send + 'static>(
    server: &Data,
    target: &str,
    request: Request,
) -> Result<T, ErrorBody> {
    let (link, _open) = open(server, target, request).await?;
    link.answer().await
}
