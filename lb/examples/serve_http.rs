//! Runs the HTTP proxy alone on one thread, for `tests/bench/scripts/http`:
//!
//! ```text
//! serve_http HTTP HTTPS PEM BACKEND…   PEM holds a chain and its key; the host bench.test leads to the backends
//! ```

use std::error::Error;
use std::net::SocketAddr;
use std::sync::Arc;

use dunlin_lb::Publisher;
use dunlin_lb::http::{Arrival, HttpProxy, Proof, Tls};
use dunlin_model::route::{Backend, NodeRoute, RouteTable, ServiceRoute};
use dunlin_model::{Endpoint, HttpRoute, NodeId, PortSpec, Protocol, Slot};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::crypto::aws_lc_rs;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_util::sync::CancellationToken;

type Failure = Box<dyn Error + Send + Sync>;

const USAGE: &str = "usage: serve_http HTTP HTTPS PEM BACKEND…";

/// No redirects to HTTPS and no ACME challenges.
#[derive(Debug)]
struct Plain;

impl Tls for Plain {
    fn port(&self, _host: &str) -> Option<u16> {
        None
    }

    fn challenge(&self, _host: &str, _token: &str) -> Proof<'_> {
        Box::pin(async { None })
    }
}

fn main() -> Result<(), Failure> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [http, https, pem, backends @ ..] = arguments.as_slice() else {
        return Err(USAGE.into());
    };
    // As in the daemon: without a subscriber, `tracing` offers each span of h2 to the `log` crate.
    tracing::subscriber::set_global_default(tracing::subscriber::NoSubscriber::new())?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(serve(http, https, pem, backends))
}

fn table(backends: &[String]) -> Result<RouteTable, Failure> {
    let node = NodeId::from_bytes([1; 32]);
    let mut web = ServiceRoute {
        ports: vec![PortSpec {
            target: 80,
            ..PortSpec::default()
        }],
        ..ServiceRoute::default()
    };
    web.traffic.http = vec![HttpRoute {
        host: "bench.test".to_owned(),
        ..HttpRoute::default()
    }];
    for (number, address) in (1..).zip(backends) {
        web.backends.push(Backend {
            slot: Slot::Replica(number),
            node,
            epoch: 1,
            endpoints: vec![Endpoint {
                target: 80,
                protocol: Protocol::Tcp,
                address: address.parse()?,
                more: 0,
            }],
        });
    }
    let mut table = RouteTable::default();
    table.nodes.insert(node, NodeRoute::default());
    table.services.insert("web".parse()?, web);
    Ok(table)
}

fn acceptor(pem: &str) -> Result<TlsAcceptor, Failure> {
    let chain = CertificateDer::pem_file_iter(pem)?.collect::<Result<_, _>>()?;
    let config = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()));
    let config = config.with_safe_default_protocol_versions()?;
    let config = config.with_no_client_auth();
    let mut config = config.with_single_cert(chain, PrivateKeyDer::from_pem_file(pem)?)?;
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    config.ticketer = aws_lc_rs::Ticketer::new()?;
    Ok(TlsAcceptor::from(Arc::new(config)))
}

async fn serve(http: &str, https: &str, pem: &str, backends: &[String]) -> Result<(), Failure> {
    let table = Arc::new(table(backends)?);
    let acceptor = acceptor(pem)?;
    let publisher = Publisher::new([127, 0, 0, 1].into(), |event| println!("{event}"));
    let proxy = HttpProxy::new(&publisher, Arc::new(Plain), Vec::new());
    proxy.follow(&table);
    let (_keep, routes) = watch::channel(table);
    let stop = CancellationToken::new();
    let plain = TcpListener::bind(http).await?;
    let secure = TcpListener::bind(https).await?;
    tokio::select! {
        ended = publisher.run(routes, stop.clone()) => ended?,
        ended = accept(&proxy, plain, None) => ended?,
        ended = accept(&proxy, secure, Some(acceptor)) => ended?,
    }
    Ok(())
}

async fn accept(
    proxy: &Arc<HttpProxy>,
    listener: TcpListener,
    tls: Option<TlsAcceptor>,
) -> Result<(), Failure> {
    let to = listener.local_addr()?;
    loop {
        let (stream, from) = listener.accept().await?;
        tokio::spawn(client(Arc::clone(proxy), stream, (from, to), tls.clone()));
    }
}

async fn client(
    proxy: Arc<HttpProxy>,
    stream: TcpStream,
    (from, to): (SocketAddr, SocketAddr),
    tls: Option<TlsAcceptor>,
) {
    let _gone = stream.set_nodelay(true);
    let secure = tls.is_some();
    let arrival = Arrival { from, to, secure };
    let stop = CancellationToken::new();
    match tls {
        None => proxy.serve(Box::new(stream), arrival, stop).await,
        Some(tls) => {
            if let Ok(stream) = tls.accept(stream).await {
                proxy.serve(Box::new(stream), arrival, stop).await;
            }
        }
    }
}
