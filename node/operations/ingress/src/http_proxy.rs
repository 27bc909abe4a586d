//! This node's HTTP proxy: its HTTP and HTTPS listeners and its certificates.
//!
//! [`dunlin_lb::http`] routes requests to services. This module manages the sockets, which are opened only when the
//! first service names a host or a member may need TCP ([`crate::carriers`]), and are released if a service publishes the same port. It also manages the certificates
//! ([`certificates`]), which every node has, no matter which node obtained them.

mod announced;
mod certificates;
mod config;
mod listener;
mod quic;
mod view;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use dunlin_base::events::EventLog;
use dunlin_gossip::paths::is_private;
use dunlin_lb::http::{HttpProxy, Router};
use dunlin_lb::publish::Sockets;
use dunlin_lb::{FINISH, Publisher};
use dunlin_state::model::{HttpCertificate, NodeId, Protocol, PublishMode};
use dunlin_state::route::RouteTable;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use self::certificates::CertificateManager;
use self::listener::{Listener, Outcome};
use crate::carriers::Carriers;
use crate::handover::Handover;

pub use self::certificates::{CertificateFault, Certificates, Setup, forget, serve};
pub use self::config::{AccountBinding, AcmeConfig, HttpProxyConfig, ListenOn};
pub use self::listener::Succession;
pub use self::view::HttpProxyView;

/// Interval for retrying ports that could not be opened, and for checking idle connections.
const TICK: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Http,
    Https,
}

impl Kind {
    /// The name under which the socket is handed to the next daemon.
    fn name(self) -> &'static str {
        match self {
            Self::Http => "front door: http",
            Self::Https => "front door: https",
        }
    }

    fn word(self) -> &'static str {
        match self {
            Self::Http => "HTTP",
            Self::Https => "HTTPS",
        }
    }
}

/// The state of an HTTP proxy port, for display.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortState {
    pub kind: Kind,
    pub address: SocketAddr,
    /// Why the port is closed although services need it.
    pub failure: Option<String>,
    /// Whether the port is closed on purpose, because a service publishes it.
    pub left: bool,
    pub open: bool,
}

pub struct HttpProxyTask {
    proxy: Arc<HttpProxy>,
    certificates: Arc<Certificates>,
    carriers: Arc<Carriers>,
    /// Whether the user has given the daemon its HTTPS port.
    owns_https: bool,
    places: Vec<((Kind, SocketAddr), Succession)>,
    routes: watch::Receiver<Arc<RouteTable>>,
    events: EventLog,
    node: NodeId,
    states: watch::Sender<Vec<PortState>>,
}

impl HttpProxyTask {
    /// Creates a node's HTTP proxy, which shares this publisher's backends. No port is opened yet.
    pub fn new(
        (config, publish_ip): (&HttpProxyConfig, IpAddr),
        (publisher, successions): (&Publisher, [Succession; 2]),
        (certificates, carriers): (Arc<Certificates>, Arc<Carriers>),
        routes: watch::Receiver<Arc<RouteTable>>,
        (node, events): (NodeId, EventLog),
    ) -> (Self, HttpProxyView) {
        let proxy = HttpProxy::new(
            publisher,
            Arc::clone(&certificates) as _,
            config.trusted.clone(),
        );
        let (states, ports) = watch::channel(Vec::new());
        let places = [
            (Kind::Http, config.http.address(publish_ip, 80)),
            (Kind::Https, config.https.address(publish_ip, 443)),
        ];
        let places = places.into_iter().zip(successions);
        let view = HttpProxyView {
            proxy: Arc::clone(&proxy),
            certificates: Arc::clone(&certificates),
            ports,
            is_behind_proxy: !config.trusted.is_empty(),
        };
        let http_proxy = Self {
            proxy,
            certificates,
            carriers,
            owns_https: config.https != ListenOn::Usual,
            places: places
                .filter_map(|((kind, at), succession)| Some(((kind, at?), succession)))
                .collect(),
            routes,
            events,
            node,
            states,
        };
        (http_proxy, view)
    }

    /// Gets and renews certificates, and remembers which members need the port. Call it before [`Self::listen`].
    pub fn keep_certificates(&self, stop: CancellationToken) -> impl Future<Output = ()> + use<> {
        let manager = CertificateManager {
            certificates: Arc::clone(&self.certificates),
            events: self.events.clone(),
        };
        manager.show_stored();
        let carriers = Arc::clone(&self.carriers);
        async move {
            let members = stop.run_until_cancelled(carriers.remember_members());
            tokio::join!(manager.run(stop.clone()), members);
        }
    }

    /// Opens and closes the ports as routes change, and serves their clients on these runtimes in turn. After `stop`, it
    /// returns when the open requests have ended.
    pub async fn listen(mut self, runtimes: Vec<Handle>, stop: CancellationToken) {
        let mut listeners: Vec<Listener> = std::mem::take(&mut self.places)
            .into_iter()
            .map(|(place, succession)| {
                let tls = (Arc::clone(&self.certificates), Arc::clone(&self.carriers));
                Listener::new(place, tls, succession, runtimes.clone())
            })
            .collect();
        let (mut tasks, mut alive) = (JoinSet::new(), true);
        let mut members = self.carriers.wanted();
        loop {
            let table = self.routes.borrow_and_update().clone();
            self.proxy.follow(&table);
            let router = Router::new(&table);
            let until = *members.borrow_and_update();
            let for_members = Instant::now() < until && self.may_serve_members(&table);
            for listener in &mut listeners {
                let is_needed = wants(&router, listener.kind);
                let wanted = is_needed || (for_members && listener.kind == Kind::Https);
                let holder = holder(&table, (listener.address, Protocol::Tcp), |node| {
                    node == self.node
                });
                let outcome = listener.follow(wanted, holder, &self.proxy, &mut tasks);
                match outcome {
                    // Most members never need the port, so it is no fault if another program has it.
                    Outcome::Failed(_) | Outcome::Left(_) if !is_needed => listener.give_up(),
                    outcome => self.report(listener, outcome),
                }
            }
            self.show(&listeners);
            tokio::select! {
                () = stop.cancelled() => break,
                changed = self.routes.changed(), if alive => alive = changed.is_ok(),
                Ok(()) = members.changed() => {}
                () = sleep_until(until), if for_members => {}
                () = tokio::time::sleep(TICK), if !router.is_empty() => self.proxy.reap(),
                Some(ended) = tasks.join_next() => if let Err(error) = ended {
                    tracing::error!(%error, "a port of the HTTP proxy failed");
                },
            }
        }
        for listener in &mut listeners {
            listener.stop();
        }
        let clients = async { while tasks.join_next().await.is_some() {} };
        let _cut = timeout(FINISH, async {
            clients.await;
            self.proxy.upgrades_ended().await
        })
        .await;
        tasks.shutdown().await;
        self.proxy.end().await;
    }

    /// On a private network the port would only be in the way of other programs.
    fn may_serve_members(&self, table: &RouteTable) -> bool {
        let own = table.nodes.get(&self.node).and_then(|own| own.address);
        self.owns_https || own.is_some_and(|own| !is_private(own.ip()))
    }

    fn show(&self, listeners: &[Listener]) {
        let states: Vec<PortState> = listeners.iter().map(Listener::state).collect();
        let open = |kind| move |l: &&Listener| l.kind == kind && l.is_open();
        let https = listeners.iter().find(open(Kind::Https));
        let http = listeners.iter().any(|l| open(Kind::Http)(&l));
        self.certificates
            .set_ports(https.map(|listener| listener.address.port()), http);
        self.states.send_if_modified(|old| {
            let changed = *old != states;
            *old = states;
            changed
        });
    }

    fn report(&self, listener: &Listener, outcome: Outcome) {
        let (kind, address) = (listener.kind.word(), listener.address);
        let (warning, text) = match outcome {
            Outcome::Same => return,
            Outcome::Opened => (false, format!("the HTTP proxy answers {kind} at {address}")),
            Outcome::Closed => (
                false,
                format!("the HTTP proxy no longer answers {kind} at {address}"),
            ),
            Outcome::Left(service) => {
                let text = format!(
                    "the HTTP proxy leaves {kind} at {address} to {service}, which publishes the port"
                );
                (false, text)
            }
            Outcome::Failed(why) => {
                let text = format!("the HTTP proxy cannot answer {kind} at {address}: {why}");
                (true, text)
            }
        };
        self.events.note(self.node, warning, text);
    }
}

/// Takes over the previous daemon's sockets for both ports.
pub fn succeed(inherited: &mut Sockets, handover: &Arc<Handover>) -> [Succession; 2] {
    [Kind::Http, Kind::Https].map(|kind| Succession::take(kind, inherited, handover))
}

fn wants(router: &Router, kind: Kind) -> bool {
    let mut entries = router.entries();
    match kind {
        Kind::Http => !router.is_empty(),
        Kind::Https => entries.any(|entry| entry.route.certificate() != HttpCertificate::Off),
    }
}

/// The service that publishes this port. A Compose file with its own web server takes precedence over the HTTP proxy.
fn holder(
    table: &RouteTable,
    (address, protocol): (SocketAddr, Protocol),
    is_meant: impl Fn(NodeId) -> bool,
) -> Option<String> {
    let publishes = |port: &dunlin_state::model::PortSpec| {
        port.protocol == protocol
            && port.publish_mode == PublishMode::Ingress
            && port
                .publications()
                .any(|place| place.port == address.port())
    };
    let mut services = table.services.iter();
    let found = services.find(|(_, route)| route.ports.iter().any(publishes));
    let port = dunlin_state::model::HostPort {
        port: address.port(),
        protocol,
    };
    let mut nodes = table.nodes.iter().filter(|(node, _)| is_meant(**node));
    let on_host = || nodes.find_map(|(_, node)| node.host_ports.get(&port));
    found
        .map(|(service, _)| service)
        .or_else(on_host)
        .map(ToString::to_string)
}
