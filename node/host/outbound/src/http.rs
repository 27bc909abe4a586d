use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dunlin_clients::unverified::accept_any_certificate;
use http_body_util::BodyExt as _;
use hyper::{Request, Response};
use hyper_util::client::proxy::matcher::Matcher;
use reqwest::redirect::Policy;
use reqwest::{Body, ClientBuilder};
use rustls::RootCertStore;
use tokio::sync::OnceCell;

use crate::{Error, Reach, tls};

/// Includes the DNS lookup and the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// Time until a server that vanished without closing the connection is detected.
#[cfg(target_os = "linux")]
const SILENCE: Duration = Duration::from_secs(60);

/// An HTTP client that costs nothing until its first request. It follows no redirects, because only the caller knows
/// where its credentials may go, and leaves the deadline to the caller.
#[derive(Debug, Clone, Default)]
pub struct Client {
    ca_file: Option<PathBuf>,
    is_unverified: bool,
    reach: Reach,
    idle: usize,
    /// Indexed by whether TLS is used, then by whether a proxy is.
    built: Arc<[[OnceCell<reqwest::Client>; 2]; 2]>,
}

impl Client {
    /// Trusts the certificates in the file, if one is given, instead of the system's.
    pub fn trusting(ca_file: Option<PathBuf>) -> Self {
        Self {
            ca_file,
            ..Self::default()
        }
    }

    /// Accepts any certificate.
    pub fn unverified() -> Self {
        Self {
            is_unverified: true,
            ..Self::default()
        }
    }

    /// A limited reach excludes proxies: a proxy resolves the name itself, and might get another address.
    pub fn within(reach: Reach) -> Self {
        Self {
            reach,
            ..Self::default()
        }
    }

    /// Keeps up to `idle` connections for reuse. The caller must retry, since a server may close one at any time.
    pub fn pooled(idle: usize) -> Self {
        Self {
            idle,
            ..Self::default()
        }
    }

    /// Sends a request to the server in its URI, and returns once the head of the response has arrived.
    pub async fn send(&self, request: Request<Body>) -> Result<Response<Body>, Error> {
        let proxy = Matcher::from_env().intercept(request.uri());
        let request = reqwest::Request::try_from(request)?;
        let url = request.url();
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        let mut is_tls = url.scheme() == "https";
        let client = if matches!(self.reach, Reach::Anywhere) {
            let proxy = proxy.filter(|_| !is_loopback(host));
            is_tls |= proxy
                .iter()
                .any(|to| to.uri().scheme_str() == Some("https"));
            let is_proxied = proxy.is_some();
            let build =
                || async { Ok::<_, Error>(self.builder(is_tls, is_proxied).await?.build()?) };
            let built = &self.built[usize::from(is_tls)][usize::from(is_proxied)];
            built.get_or_try_init(build).await?.clone()
        } else {
            // A resolver of our own would not do: the library skips it for literal addresses.
            let port = url.port_or_known_default().unwrap_or_default();
            let allowed = self.reach.resolve(host, port).await?;
            let builder = self.builder(is_tls, false).await?;
            builder.resolve_to_addrs(host, &allowed).build()?
        };
        Ok(client.execute(request).await?.into())
    }

    async fn builder(&self, is_tls: bool, is_proxied: bool) -> Result<ClientBuilder, Error> {
        // Plain HTTP must work on a host without CA certificates.
        let roots = match is_tls && !self.is_unverified {
            true => tls::roots(self.ca_file.clone()).await?,
            false => RootCertStore::empty(),
        };
        let mut config = tls::config(roots)?;
        if self.is_unverified {
            accept_any_certificate(&mut config);
        }
        let builder = ClientBuilder::new()
            .tls_backend_preconfigured(config)
            .user_agent("dunlin")
            .redirect(Policy::none())
            .connect_timeout(CONNECT_TIMEOUT)
            .pool_max_idle_per_host(self.idle);
        #[cfg(target_os = "linux")]
        let builder = builder.tcp_user_timeout(SILENCE);
        Ok(match is_proxied {
            true => builder,
            false => builder.no_proxy(),
        })
    }
}

fn is_loopback(host: &str) -> bool {
    match host.parse::<IpAddr>() {
        Ok(ip) => ip.to_canonical().is_loopback() || ip.is_unspecified(),
        Err(_name) => host.trim_end_matches('.').rsplit('.').next() == Some("localhost"),
    }
}

/// Reads a body of at most `limit` bytes to its end.
pub async fn read(response: Response<Body>, limit: usize) -> Result<Response<Bytes>, Error> {
    let (head, mut body) = response.into_parts();
    let mut whole = BytesMut::new();
    while let Some(frame) = body.frame().await {
        whole.extend_from_slice(&frame?.into_data().unwrap_or_default());
        if whole.len() > limit {
            return Err(Error::TooLong);
        }
    }
    Ok(Response::from_parts(head, whole.freeze()))
}
