//! One port of the HTTP proxy. It is open while it is needed and available.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener as StdTcpListener};
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use dunlin_lb::http::{Arrival, HttpProxy};
use dunlin_lb::publish::Sockets;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{Certificates, Kind, PortState, announced, quic};
use crate::carriers::Carriers;
use crate::handover::Handover;

/// Delay before retrying a port that another program has.
const RETRY: Duration = Duration::from_secs(5);

/// The listen backlog: the kernel's usual maximum.
const BACKLOG: u32 = 4_096;

/// Pause after a failed accept, which usually means that there is no free descriptor.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Timeout for a balancer's PROXY header, the same as for a request.
const ANNOUNCEMENT: Duration = Duration::from_secs(60);

/// How long to keep an inherited socket that no service needs yet.
const INHERITANCE: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Outcome {
    Same,
    Opened,
    Closed,
    /// The port was released to this service, which publishes it.
    Left(String),
    Failed(String),
}

pub(super) struct Listener {
    pub(super) kind: Kind,
    pub(super) address: SocketAddr,
    certificates: Arc<Certificates>,
    carriers: Arc<Carriers>,
    /// Cancelling it closes the port; `None` while the port is closed.
    open: Option<CancellationToken>,
    failure: Option<(String, Instant)>,
    /// Whether a service publishes the port instead.
    left: bool,
    succession: Succession,
    runtimes: Vec<Handle>,
}

/// The socket inherited from the previous daemon, and the handover to the next one, so that an upgrade refuses no
/// client.
pub struct Succession {
    handover: Arc<Handover>,
    inherited: Option<OwnedFd>,
    /// The inherited socket is kept until then, because at startup this node does not know its services yet.
    until: Instant,
}

impl Succession {
    pub(super) fn take(kind: Kind, inherited: &mut Sockets, handover: &Arc<Handover>) -> Self {
        Self {
            handover: Arc::clone(handover),
            inherited: inherited.remove(kind.name()),
            until: Instant::now() + INHERITANCE,
        }
    }

    /// The inherited socket, if it is bound to this address.
    fn socket(&mut self, address: SocketAddr) -> Option<TcpListener> {
        let listener = StdTcpListener::from(self.inherited.take()?);
        let own = listener.local_addr().ok()?;
        let fits = own == address || (own.ip().is_unspecified() && address.ip().is_unspecified());
        listener.set_nonblocking(true).ok()?;
        TcpListener::from_std(listener)
            .ok()
            .filter(|_| fits && own.port() == address.port())
    }

    fn keep(&self, kind: Kind, listener: &TcpListener) {
        // If the socket cannot be duplicated, connections are refused between the two daemons.
        if let Ok(socket) = listener.as_fd().try_clone_to_owned() {
            self.handover
                .keep([(kind.name().to_owned(), socket)].into());
        }
    }
}

impl Listener {
    pub(super) fn new(
        (kind, address): (Kind, SocketAddr),
        (certificates, carriers): (Arc<Certificates>, Arc<Carriers>),
        succession: Succession,
        runtimes: Vec<Handle>,
    ) -> Self {
        Self {
            runtimes,
            succession,
            kind,
            address,
            certificates,
            carriers,
            open: None,
            failure: None,
            left: false,
        }
    }

    pub(super) fn is_open(&self) -> bool {
        self.open.is_some()
    }

    pub(super) fn state(&self) -> PortState {
        PortState {
            kind: self.kind,
            address: self.address,
            failure: self.failure.as_ref().map(|(why, _)| why.clone()),
            left: self.left,
            open: self.is_open(),
        }
    }

    /// Opens or closes the port. `holder` is a service that publishes it: a Compose file with its own web server takes
    /// precedence.
    pub(super) fn follow(
        &mut self,
        wanted: bool,
        holder: Option<String>,
        proxy: &Arc<HttpProxy>,
        tasks: &mut JoinSet<()>,
    ) -> Outcome {
        self.left = wanted && holder.is_some();
        if !wanted {
            self.failure = None;
            if self.succession.until < Instant::now() {
                self.succession.inherited = None;
            }
            return match self.close() {
                true => Outcome::Closed,
                false => Outcome::Same,
            };
        }
        if let Some(service) = holder {
            self.close();
            let why = format!("{service} publishes this port");
            return match self.fail(why) {
                true => Outcome::Left(service),
                false => Outcome::Same,
            };
        }
        let waits = |(_, again): &(String, Instant)| *again > Instant::now();
        if self.is_open() || self.failure.as_ref().is_some_and(waits) {
            return Outcome::Same;
        }
        match self.listen() {
            Ok(listener) => {
                let stop = CancellationToken::new();
                let serving = Serving {
                    kind: self.kind,
                    proxy: Arc::clone(proxy),
                    certificates: Arc::clone(&self.certificates),
                    carriers: Arc::clone(&self.carriers),
                    runtimes: self.runtimes.clone(),
                    stop: stop.clone(),
                };
                tasks.spawn(serving.run(listener));
                self.open = Some(stop);
                self.failure = None;
                Outcome::Opened
            }
            Err(error) => {
                let why = explain(&error, self.address);
                match self.fail(why.clone()) {
                    true => Outcome::Failed(why),
                    false => Outcome::Same,
                }
            }
        }
    }

    /// Forgets why the port is not open.
    pub(super) fn give_up(&mut self) {
        (self.failure, self.left) = (None, false);
    }

    /// Records why the port is not open. Returns `false` if the reason is unchanged.
    fn fail(&mut self, why: String) -> bool {
        let known = self.failure.as_ref().is_some_and(|(old, _)| *old == why);
        self.failure = Some((why, Instant::now() + RETRY));
        !known
    }

    fn listen(&mut self) -> io::Result<TcpListener> {
        let inherited = self.succession.socket(self.address);
        let listener = match inherited {
            Some(listener) => listener,
            None => bind(self.address)?,
        };
        self.succession.keep(self.kind, &listener);
        Ok(listener)
    }

    /// Stops accepting; existing connections are served until they end. Returns `false` if the port was already closed.
    fn close(&mut self) -> bool {
        let was_open = self.stop();
        if was_open {
            self.succession.handover.release(self.kind.name());
        }
        was_open
    }

    /// Stops accepting at shutdown. New clients are queued for the next daemon.
    pub(super) fn stop(&mut self) -> bool {
        let open = self.open.take();
        if let Some(stop) = &open {
            stop.cancel();
        }
        open.is_some()
    }
}

/// Binds a listener. The unspecified IPv4 address includes IPv6 if the host has it.
fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    if address.ip() == IpAddr::V4(Ipv4Addr::UNSPECIFIED) {
        match bind(SocketAddr::new(
            Ipv6Addr::UNSPECIFIED.into(),
            address.port(),
        )) {
            Ok(listener) => return Ok(listener),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => return Err(error),
            Err(_no_ipv6) => {}
        }
    }
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    // Otherwise the previous daemon's connections would block the port for a minute.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Converts IPv4-mapped IPv6 addresses to IPv4.
fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

fn explain(error: &io::Error, address: SocketAddr) -> String {
    match error.kind() {
        io::ErrorKind::AddrInUse => {
            let port = address.port();
            format!("another program listens on port {port}; stop it, or choose other ports with `dunlin up --http` and `--https`")
        }
        io::ErrorKind::PermissionDenied => {
            "this user may not open ports below 1024; run the daemon as root, or give it CAP_NET_BIND_SERVICE".to_owned()
        }
        _ => error.to_string(),
    }
}

struct Serving {
    kind: Kind,
    proxy: Arc<HttpProxy>,
    certificates: Arc<Certificates>,
    carriers: Arc<Carriers>,
    runtimes: Vec<Handle>,
    stop: CancellationToken,
}

impl Serving {
    async fn run(self, listener: TcpListener) {
        let address = listener.local_addr().ok();
        let quic = address.filter(|_| self.kind == Kind::Https).map(|address| {
            let (proxy, certificates) = (Arc::clone(&self.proxy), Arc::clone(&self.certificates));
            quic::run(address, proxy, certificates, self.stop.clone())
        });
        let quic = async {
            if let Some(quic) = quic {
                quic.await;
            }
        };
        tokio::join!(self.accept(listener), quic);
    }

    async fn accept(&self, listener: TcpListener) {
        let (mut clients, mut turns) = (JoinSet::new(), self.runtimes.iter().cycle());
        let own = Handle::current();
        loop {
            let place = tokio::select! {
                () = self.stop.cancelled() => break,
                place = self.proxy.place() => place,
            };
            tokio::select! {
                () = self.stop.cancelled() => break,
                accepted = listener.accept() => match accepted {
                    Ok((stream, from)) => {
                        let runtime = turns.next().unwrap_or(&own);
                        let Ok(stream) = moved(stream, &own, runtime) else { continue };
                        let serving = self.serve(stream, from);
                        let serving = async move {
                            serving.await;
                            drop(place);
                        };
                        clients.spawn_on(serving, runtime);
                    }
                    Err(error) => {
                        tracing::warn!(%error, "the HTTP proxy could not accept a client");
                        sleep(ACCEPT_PAUSE).await;
                    }
                },
                Some(_ended) = clients.join_next() => {}
            }
        }
        drop(listener);
        while clients.join_next().await.is_some() {}
    }

    fn serve(&self, stream: TcpStream, from: SocketAddr) -> impl Future<Output = ()> + use<> {
        let (proxy, certificates) = (Arc::clone(&self.proxy), Arc::clone(&self.certificates));
        let (kind, stop) = (self.kind, self.stop.clone());
        let carriers = Arc::clone(&self.carriers);
        async move {
            // Small responses must not wait for the acknowledgement of earlier ones.
            let _gone = stream.set_nodelay(true);
            let Some((stream, (from, to))) = ends(stream, from, &proxy).await else {
                return;
            };
            let secure = kind == Kind::Https;
            let arrival = Arrival { from, to, secure };
            match kind {
                Kind::Http => proxy.serve(Box::new(stream), arrival, stop).await,
                Kind::Https => {
                    if let Some(stream) = certificates.accept(stream, Some(&carriers)).await {
                        proxy.serve(Box::new(stream), arrival, stop).await;
                    }
                }
            }
        }
    }
}

/// Lets the runtime that serves a connection wait for its events too.
fn moved(stream: TcpStream, from: &Handle, to: &Handle) -> io::Result<TcpStream> {
    if from.id() == to.id() {
        return Ok(stream);
    }
    let _inside = to.enter();
    TcpStream::from_std(stream.into_std()?)
}

/// A connection's source and destination, from a trusted balancer's PROXY header or else from the socket. `None` if the
/// header is malformed or late.
async fn ends(
    mut stream: TcpStream,
    from: SocketAddr,
    proxy: &HttpProxy,
) -> Option<(TcpStream, announced::Ends)> {
    let from = canonical(from);
    if proxy.trusts(from.ip()) {
        let said = timeout(ANNOUNCEMENT, announced::ends(&mut stream))
            .await
            .ok()?;
        let said = said
            .inspect_err(|error| tracing::debug!(%error, %from, "a balancer was not understood"));
        if let Some((from, to)) = said.ok()? {
            return Some((stream, (canonical(from), canonical(to))));
        }
    }
    let to = canonical(stream.local_addr().unwrap_or(from));
    Some((stream, (from, to)))
}
