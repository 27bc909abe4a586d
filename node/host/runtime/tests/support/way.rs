//! A connection to the engine that tests can break or delay.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{UnixListener, UnixStream};
use tokio::task::{JoinHandle, JoinSet};

use super::engine_socket;

/// A proxy to the engine's socket that a test can cut.
pub(super) struct Way {
    pub(super) socket: PathBuf,
    task: Option<JoinHandle<()>>,
    /// How late the engine's events arrive.
    lag: Duration,
    _directory: TempDir,
}

impl Way {
    pub(super) fn new() -> Self {
        Self::with_late_events(Duration::ZERO)
    }

    pub(super) fn with_late_events(lag: Duration) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("docker.sock");
        let mut way = Self {
            socket,
            task: None,
            lag,
            _directory: directory,
        };
        way.mend();
        way
    }

    pub(super) fn mend(&mut self) {
        self.serve(UnixListener::bind(&self.socket).unwrap());
    }

    pub(super) fn serve(&mut self, listener: UnixListener) {
        let lag = self.lag;
        self.task = Some(tokio::spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((mut near, _)) = listener.accept().await {
                connections.spawn(async move {
                    let mut far = UnixStream::connect(engine_socket()).await.unwrap();
                    if lag.is_zero() {
                        let _ = copy_bidirectional(&mut near, &mut far).await;
                    } else {
                        let _ = pass_on_late(near, far, lag).await;
                    }
                });
            }
        }));
    }

    pub(super) async fn cut(&mut self) {
        let task = self.task.take().unwrap();
        task.abort();
        let _ = task.await;
        std::fs::remove_file(&self.socket).unwrap();
    }
}

/// Delays the engine's responses once the client has subscribed to events.
async fn pass_on_late(mut near: UnixStream, mut far: UnixStream, lag: Duration) -> io::Result<()> {
    let (mut asked, mut said) = (vec![0; 1 << 16], vec![0; 1 << 16]);
    let mut has_events = false;
    loop {
        tokio::select! {
            read = near.read(&mut asked) => {
                let request = &asked[..read?];
                has_events |= request.windows(8).any(|part| part == b"/events?");
                match request {
                    [] => return Ok(()),
                    request => far.write_all(request).await?,
                }
            }
            read = far.read(&mut said) => {
                let answer = &said[..read?];
                if has_events {
                    tokio::time::sleep(lag).await;
                }
                match answer {
                    [] => return Ok(()),
                    answer => near.write_all(answer).await?,
                }
            }
        }
    }
}
