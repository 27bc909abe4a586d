//! The listener for Prometheus: plain HTTP that serves only the node's metrics.
//!
//! Any client that reaches it can read the names of all services and hosts, so it is off unless the user configures an
//! address.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use dunlin_base::Caller;
use dunlin_base::host::listen;
use dunlin_state::model::limit::network;
use tokio::net::TcpListener;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::Subjects;
use crate::listener::{BindError, DRAIN, converse};

/// Maximum concurrent clients: a few Prometheus servers and a user.
const MAX_CONNECTIONS: usize = 32;

/// Maximum lifetime of a connection, so that a client cannot hold a leaked one forever.
const LIFETIME: Duration = Duration::from_secs(300);

/// Delay after a failed `accept`, which keeps failing while all file descriptors are in use.
const PAUSE: Duration = Duration::from_millis(50);

/// A bound port, not served yet.
#[derive(Debug)]
pub(crate) struct Scrapes {
    listener: TcpListener,
}

impl Scrapes {
    pub(crate) async fn bind(address: SocketAddr) -> Result<Self, BindError> {
        let bound = listen::tcp(address).await;
        let listener = bound.map_err(|source| BindError::Metrics { address, source })?;
        Ok(Self { listener })
    }

    /// Serves until `stop` is cancelled.
    pub(crate) async fn serve(self, subjects: Arc<Subjects>, stop: CancellationToken) {
        let router = crate::v1::metrics(subjects);
        let mut connections = JoinSet::new();
        let mut open = Vec::new();
        loop {
            tokio::select! {
                () = stop.cancelled() => break,
                Some(_ended) = connections.join_next() => {}
                accepted = self.listener.accept() => {
                    match accepted {
                        Ok((stream, from)) => {
                            make_room(&mut open);
                            let caller = Caller::viewer("prometheus");
                            let served = converse(stream, router.clone(), caller, stop.clone());
                            let task = connections.spawn(timeout(LIFETIME, served));
                            open.push((network(from.ip()), task));
                        }
                        Err(error) => {
                            tracing::warn!(%error, "cannot accept a connection for metrics");
                            tokio::time::sleep(PAUSE).await;
                        }
                    }
                }
            }
        }
        let drained = async { while connections.join_next().await.is_some() {} };
        if timeout(DRAIN, drained).await.is_err() {
            connections.shutdown().await;
        }
    }
}

/// Closes the oldest connection of the client that has most, so that idle connections never make a scrape wait.
fn make_room(open: &mut Vec<(IpAddr, AbortHandle)>) {
    open.retain(|(_, task)| !task.is_finished());
    if open.len() < MAX_CONNECTIONS {
        return;
    }
    let count = |at: &usize| open.iter().filter(|(from, _)| *from == open[*at].0).count();
    if let Some(oldest) = (0..open.len()).rev().max_by_key(count) {
        open.remove(oldest).1.abort();
    }
}
