//! The listener for local users: a Unix socket. See [`super::local`] for access control.

mod plugins;

use std::net::SocketAddr;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::os::unix::net::UnixStream as StdUnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use dunlin_base::Caller;
use dunlin_base::authority::Authority;
use dunlin_lb::publish::Sockets;
use dunlin_plugins::replicas::attend_all;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixListener;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::docker::DockerSockets;
use crate::local::{Group, LocalAuthenticator, group};
use crate::remote::{RemoteApi, TlsError};
use crate::scrape::Scrapes;
use crate::{Subjects, panel};

/// Maximum concurrent clients. A user needs a few and scripts need tens; more indicates a leak.
const MAX_CONNECTIONS: usize = 256;
const HEADER_DEADLINE: Duration = Duration::from_secs(10);
/// Maximum bytes of a request's head, and of the read buffer. The longest head is a query with two names.
const MAX_HEAD: usize = 64 * 1024;
/// Time for responses in flight to finish when the daemon stops.
pub(crate) const DRAIN: Duration = Duration::from_secs(2);

#[derive(Debug, Error)]
pub enum BindError {
    #[error("another daemon answers on {0}: choose another --api, or stop that one")]
    InUse(PathBuf),
    #[error("{0} exists and is not a socket: choose another --api")]
    NotASocket(PathBuf),
    #[error("cannot listen on TCP {address} for the API: {source}; choose another --api-listen")]
    Remote {
        address: SocketAddr,
        source: io::Error,
    },
    #[error("cannot listen on TCP {address} for metrics: {source}; choose another --metrics")]
    Metrics {
        address: SocketAddr,
        source: io::Error,
    },
    #[error("--api-group: /etc/group has no group '{0}'")]
    NoSuchGroup(String),
    #[error("cannot listen on {path}: {source}")]
    Io { path: PathBuf, source: io::Error },
}

/// A bound socket, not served yet.
pub struct ApiServer {
    listener: UnixListener,
    path: PathBuf,
    authenticator: LocalAuthenticator,
    remote: Option<(RemoteApi, Arc<dyn Authority>)>,
    scrapes: Option<Scrapes>,
    docker: Option<DockerSockets>,
}

impl ApiServer {
    /// Binds the socket. Replaces a stale socket of a crashed daemon, but not a live one. Root, the daemon's own user
    /// and the members of `group_name` may use it.
    pub fn bind(path: &Path, group_name: Option<&str>) -> Result<Self, BindError> {
        let io_error = |source| BindError::Io {
            path: path.to_owned(),
            source,
        };
        let group = match group_name {
            Some(name) => Some(group(name).ok_or_else(|| BindError::NoSuchGroup(name.to_owned()))?),
            None => None,
        };
        if let Some(dir) = path.parent() {
            fs::create_dir_all(dir).map_err(io_error)?;
        }
        clear_stale(path)?;
        let listener = UnixListener::bind(path).map_err(io_error)?;
        restrict(path, group.as_ref()).map_err(io_error)?;
        Ok(Self {
            listener,
            path: path.to_owned(),
            authenticator: LocalAuthenticator::new(group),
            remote: None,
            scrapes: None,
            docker: None,
        })
    }

    /// Also listens on TCP for other hosts; `authority` authorizes their callers.
    pub async fn and_remote(
        mut self,
        address: SocketAddr,
        authority: Arc<dyn Authority>,
    ) -> Result<Self, BindError> {
        let remote = RemoteApi::bind(address).await?;
        let bound = remote.address().unwrap_or(address);
        tracing::info!("the API is served to holders of certificates at tcp://{bound}");
        authority.directory().api_address.get_or_init(|| bound);
        self.remote = Some((remote, authority));
        Ok(self)
    }

    /// Also serves Docker's API, to the same users.
    pub fn and_docker(&mut self, inherited: &mut Sockets) -> io::Result<&DockerSockets> {
        let sockets =
            DockerSockets::bind(&self.path, self.authenticator.group.as_ref(), inherited)?;
        Ok(self.docker.insert(sockets))
    }

    /// Also serves metrics over plain HTTP.
    pub async fn and_metrics(mut self, address: SocketAddr) -> Result<Self, BindError> {
        self.scrapes = Some(Scrapes::bind(address).await?);
        tracing::info!("metrics are served at http://{address}/metrics");
        Ok(self)
    }

    /// Serves until `stop` is cancelled, then lets answers in flight finish and removes the socket.
    pub async fn serve(
        mut self,
        subjects: Arc<Subjects>,
        stop: CancellationToken,
    ) -> Result<(), TlsError> {
        let remote = self.remote.take();

        let scrapes = self.scrapes.take();
        let scraped = serve_scrapes(scrapes, Arc::clone(&subjects), stop.clone());
        let context = &subjects.services;
        let api = crate::v1::router(Arc::clone(&subjects));
        let plugins = attend_all(
            Arc::clone(&subjects.monitor.plugins),
            plugins::server(api.clone()),
        );
        let plugins = stop.clone().run_until_cancelled_owned(plugins);
        let router = api.clone().merge(panel::router(context.clone(), api));
        let http_proxy = subjects.monitor.traffic.http_proxy.clone();
        if let Some(http_proxy) = &http_proxy {
            let site = panel::site(&subjects, router.clone());
            http_proxy.publish(Some(site));
        }
        let local = self.serve_local(router.clone(), stop.clone());
        let upkeep = dunlin_members::access::upkeep::run(&subjects.members, stop.clone());
        let docker = self
            .docker
            .as_ref()
            .map(|sockets| sockets.serve(&subjects, &self.authenticator));
        let docker = stop
            .clone()
            .run_until_cancelled_owned(futures::future::OptionFuture::from(docker));
        let local = async { tokio::join!(local, scraped, upkeep, docker, plugins) };
        let ended = match remote {
            Some((remote, authority)) => {
                let remote = remote.serve(router, authority, stop);
                tokio::join!(local, remote).1
            }
            None => {
                local.await;
                Ok(())
            }
        };
        context.tasks.cancel();
        // Break a reference cycle: the proxy holds the site, and the site holds all of the node's parts, including its
        // sockets.
        if let Some(http_proxy) = http_proxy {
            http_proxy.publish(None);
        }
        ended
    }

    async fn serve_local(&self, router: axum::Router, stop: CancellationToken) {
        let mut connections = JoinSet::new();
        loop {
            tokio::select! {
                () = stop.cancelled() => break,
                Some(_ended) = connections.join_next() => {}
                accepted = self.listener.accept(), if connections.len() < MAX_CONNECTIONS => {
                    match accepted {
                        Ok((stream, _)) => {
                            let caller = self.authenticator.caller(&stream);
                            connections.spawn(converse(stream, router.clone(), caller, stop.clone()));
                        }
                        Err(error) => {
                            tracing::warn!(%error, "cannot accept an API connection");
                            // Out of descriptors: yield instead of spinning.
                            tokio::time::sleep(Duration::from_millis(50)).await;
                        }
                    }
                }
            }
        }
        let drained = async { while connections.join_next().await.is_some() {} };
        if tokio::time::timeout(DRAIN, drained).await.is_err() {
            connections.shutdown().await;
        }
        if let Err(error) = fs::remove_file(&self.path) {
            tracing::debug!(%error, "the API socket was gone already");
        }
    }
}

async fn serve_scrapes(scrapes: Option<Scrapes>, subjects: Arc<Subjects>, stop: CancellationToken) {
    if let Some(scrapes) = scrapes {
        scrapes.serve(subjects, stop).await;
    }
}

/// Serves one connection until it closes or the daemon stops.
pub(crate) async fn converse<S>(
    stream: S,
    router: axum::Router,
    caller: Caller,
    stop: CancellationToken,
) where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    // A layer would copy every route for each connection.
    let router = TowerToHyperService::new(router);
    let service =
        hyper::service::service_fn(move |mut request: hyper::Request<hyper::body::Incoming>| {
            request.extensions_mut().insert(caller.clone());
            hyper::service::Service::call(&router, request)
        });
    let connection = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_DEADLINE)
        .max_buf_size(MAX_HEAD)
        .serve_connection(TokioIo::new(stream), service);
    let mut connection = std::pin::pin!(connection);
    let result = tokio::select! {
        result = &mut connection => result,
        () = stop.cancelled() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = result {
        tracing::debug!(%error, "an API connection ended early");
    }
}

/// Limits the socket to its owner, or to owner and group.
pub(crate) fn restrict(path: &Path, group: Option<&Group>) -> io::Result<()> {
    let mode = match group {
        Some(group) => {
            std::os::unix::fs::chown(path, None, Some(group.id))?;
            0o660
        }
        None => 0o600,
    };
    fs::set_permissions(path, fs::Permissions::from_mode(mode))
}

pub(crate) fn clear_stale(path: &Path) -> Result<(), BindError> {
    let kind = match fs::symlink_metadata(path) {
        Ok(metadata) => metadata.file_type(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(source) => {
            return Err(BindError::Io {
                path: path.to_owned(),
                source,
            });
        }
    };
    if !kind.is_socket() {
        return Err(BindError::NotASocket(path.to_owned()));
    }
    if StdUnixStream::connect(path).is_ok() {
        return Err(BindError::InUse(path.to_owned()));
    }
    fs::remove_file(path).map_err(|source| BindError::Io {
        path: path.to_owned(),
        source,
    })
}
