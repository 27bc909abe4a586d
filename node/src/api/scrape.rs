//! The listener for Prometheus: plain HTTP that serves only the node's metrics.
//!
//! Any client that reaches it can read the names of all services and hosts, so it is off unless the user configures an
//! address.

use std::net::SocketAddr;
use std::time::Duration;

use axum::Router;
use axum::routing::get;
use dunlin_api::routes;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::server::{BindError, DRAIN, converse};
use super::{Caller, Context, failure, metrics, node};
use crate::host::listen;

/// Maximum concurrent clients: a few Prometheus servers and a user.
const MAX_CONNECTIONS: usize = 32;

/// Maximum lifetime of a connection, so that a client cannot hold a leaked one forever.
const LIFETIME: Duration = Duration::from_secs(300);

/// Delay after a failed `accept`, which keeps failing while all file descriptors are in use.
const PAUSE: Duration = Duration::from_millis(50);

/// A bound port, not served yet.
#[derive(Debug)]
pub(super) struct Scrapes {
    listener: TcpListener,
}

impl Scrapes {
    pub(super) async fn bind(address: SocketAddr) -> Result<Self, BindError> {
        let bound = listen::tcp(address).await;
        let listener = bound.map_err(|source| BindError::Metrics { address, source })?;
        Ok(Self { listener })
    }

    /// Serves until `stop` is cancelled.
    pub(super) async fn serve(self, context: Context, stop: CancellationToken) {
        let router = Router::new()
            .route("/metrics", get(metrics::show))
            .route(routes::HEALTH, get(node::health))
            .fallback(failure::no_such_route)
            .method_not_allowed_fallback(failure::no_such_method)
            .with_state(context);
        let mut connections = JoinSet::new();
        loop {
            tokio::select! {
                () = stop.cancelled() => break,
                Some(_ended) = connections.join_next() => {}
                accepted = self.listener.accept(), if connections.len() < MAX_CONNECTIONS => {
                    match accepted {
                        Ok((stream, _)) => {
                            let caller = Caller::local("prometheus".to_owned());
                            let served = converse(stream, router.clone(), caller, stop.clone());
                            connections.spawn(timeout(LIFETIME, served));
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
