//! Opens a TLS connection to the first node that answers. Nothing is sent before, so no request is ever repeated.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use rustls::pki_types::{IpAddr, Ipv4Addr, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::{TcpStream, lookup_host};
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::{Client, ClientError, Host};
use crate::tls::provider;

/// The time that a node has alone before the next is tried too.
const HEAD_START: Duration = Duration::from_secs(1);

/// The system's authorities, or those of `SSL_CERT_FILE` and `SSL_CERT_DIR`.
static ROOTS: LazyLock<Arc<RootCertStore>> = LazyLock::new(|| {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    Arc::new(roots)
});

pub(super) async fn node(client: &Client) -> Result<TlsStream<TcpStream>, ClientError> {
    let hosts = std::iter::once(&client.host).chain(&client.fallbacks);
    let addresses = hosts.filter_map(|host| match host {
        Host::Tcp(authority) => Some(authority.clone()),
        _ => None,
    });
    let addresses = addresses.collect();
    // No host name is sent or checked: the certificate identifies the server.
    let name = ServerName::IpAddress(IpAddr::V4(Ipv4Addr::from([0, 0, 0, 0])));
    let stream = race(client, addresses, client.credentials()?.connector(), name).await;
    stream.map_err(|error| ClientError::from_tls(&client.host, error))
}

pub(super) async fn site(
    client: &Client,
    authority: &str,
) -> Result<TlsStream<TcpStream>, ClientError> {
    let connect = async {
        let name = authority
            .rsplit_once(':')
            .map_or(authority, |(name, _port)| name);
        let name = ServerName::try_from(name.trim_matches(['[', ']']).to_owned())
            .map_err(io::Error::other)?;
        let config = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .with_root_certificates(Arc::clone(&ROOTS))
            .with_no_client_auth();
        let mut addresses: Vec<_> = lookup_host(authority).await?.collect();
        // DNS rotates its answers, and all requests of a command must reach one node.
        addresses.sort_unstable();
        let addresses = addresses.iter().map(ToString::to_string).collect();
        race(client, addresses, &Arc::new(config).into(), name).await
    };
    connect
        .await
        .map_err(|error| ClientError::from_tls(&client.host, error))
}

/// Begins with the address that answered last. If all fail, the error is that of the first address.
async fn race(
    client: &Client,
    addresses: Vec<String>,
    connector: &TlsConnector,
    name: ServerName<'static>,
) -> io::Result<TlsStream<TcpStream>> {
    let (count, last) = (addresses.len(), client.answered.load(Ordering::Relaxed));
    let mut waiting = addresses
        .into_iter()
        .enumerate()
        .cycle()
        .skip(last)
        .take(count);
    let mut attempts = JoinSet::new();
    let mut failure = io::Error::other("the name has no address");
    loop {
        if let Some((at, address)) = waiting.next() {
            let (connector, name) = (connector.clone(), name.clone());
            let attempt = async move {
                let stream = TcpStream::connect(address).await?;
                stream.set_nodelay(true)?;
                connector.connect(name, stream).await
            };
            attempts.spawn(async move { (at, attempt.await) });
        }
        match tokio::time::timeout(HEAD_START, attempts.join_next()).await {
            Ok(Some(Ok((at, Ok(stream))))) => {
                client.answered.store(at, Ordering::Relaxed);
                return Ok(stream);
            }
            Ok(Some(Ok((0, Err(error))))) => failure = error,
            Ok(None) => return Err(failure),
            Ok(Some(_)) | Err(_) => {}
        }
    }
}
