//! A node's current listeners: opened when the table requires them, retried after a failure, and closed when no longer
//! required.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use dunlin_model::route::RouteTable;
use dunlin_model::{Protocol, ServiceKey};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use super::plan::{Place, Plan, Refusal, WantedPort, plan};
use super::steering::Steering;
use super::{ListenerView, MAX_LISTENERS, PublishEvent, Publisher, Sockets, bind};
use crate::proxy::{
    Ends, Entrance, Pool, PortKey, Shared, UdpListener, carry, serve_tcp, serve_udp,
};

/// Pause before a failed listener is tried again. It doubles with each failure up to
/// [`MAX_RETRY`].
const RETRY: Duration = Duration::from_millis(50);

/// Longest pause between retries, and so the longest delay in noticing that a port is free.
const MAX_RETRY: Duration = Duration::from_secs(5);

/// Consecutive failures before an event is emitted. The first failures may only mean that this daemon's previous
/// listener on the address is not closed yet.
const FAILURES_TO_REPORT: u32 = 3;

/// How long to keep inherited sockets that the table does not require yet. Replicas' sockets are required once their
/// nodes have reported.
const INHERITANCE: Duration = Duration::from_secs(10);

pub(super) struct Ports {
    publisher: Publisher,
    shared: Arc<Shared>,
    stop: CancellationToken,
    open: BTreeMap<Place, Open>,
    failed: BTreeMap<Place, Failed>,
    refused: BTreeSet<Refusal>,
    /// Listeners omitted from the last plan, see [`Plan::left_out`].
    left_out: usize,
    /// Steers connections to virtual addresses. The inner `None` means that steering is unavailable.
    steering: Option<Option<Steering>>,
    /// When unclaimed sockets of the previous daemon are closed.
    unclaimed_until: Instant,
    pub(super) proxies: JoinSet<()>,
}

/// A listening socket. Its task holds a reference too, and releases that first.
#[derive(Debug, Clone)]
enum Listening {
    Tcp(Arc<TcpListener>),
    Udp(Arc<UdpListener>),
}

impl Listening {
    fn duplicate(&self) -> io::Result<OwnedFd> {
        match self {
            Self::Tcp(listener) => listener.as_fd().try_clone_to_owned(),
            Self::Udp(listener) => listener.as_fd().try_clone_to_owned(),
        }
    }
}

struct Open {
    wanted_port: WantedPort,
    stop: CancellationToken,
    listening: Listening,
    /// The name under which the next daemon gets the socket.
    name: String,
    /// Prevents other daemons of this host from taking the address.
    guard: Option<bind::Guard>,
}

struct Listened {
    /// The name under which the next daemon gets the socket.
    name: String,
    listening: Listening,
    /// Clients that had already connected to the listener that this one replaces.
    queued: Vec<(TcpStream, SocketAddr)>,
}

struct Failed {
    wanted_port: WantedPort,
    failures: u32,
    reason: String,
    again: Instant,
}

impl Ports {
    pub(super) fn of(publisher: Publisher, stop: CancellationToken) -> Self {
        let shared = publisher.shared();
        Self {
            unclaimed_until: Instant::now() + INHERITANCE,
            publisher,
            shared: Arc::new(shared),
            stop,
            open: BTreeMap::new(),
            failed: BTreeMap::new(),
            refused: BTreeSet::new(),
            left_out: 0,
            steering: None,
            proxies: JoinSet::new(),
        }
    }

    /// Gives every pool the replicas that are ready now. Pools of ports that are gone stay until
    /// their last connection has ended.
    pub(super) fn follow_replicas(&mut self, table: &RouteTable) {
        let bell = self.publisher.views.bell();
        let mut pools = self.publisher.views.pools();
        for (service, route) in &table.services {
            for port in &route.ports {
                let key = PortKey {
                    service: service.clone(),
                    target: port.target,
                    protocol: port.protocol,
                };
                let new = || Pool::new(key.clone(), Arc::clone(&bell));
                pools.entry(key.clone()).or_insert_with(new);
            }
        }
        for (key, pool) in pools.iter() {
            let route = table.services.get(&key.service);
            let other = route.and_then(|r| r.traffic.split.as_ref());
            // Otherwise a split would bypass network isolation.
            let open = |service: &ServiceKey| {
                let by_rules = table.admits(&key.service, service, (key.protocol, key.target));
                by_rules.unwrap_or_else(|| table.share_network(&key.service, service))
            };
            let aside = other
                .filter(|split| open(&split.service))
                .and_then(|split| {
                    let service = split.service.clone();
                    let key = PortKey {
                        service,
                        ..key.clone()
                    };
                    pools.get(&key).cloned()
                });
            pool.follow(table, self.publisher.node, aside);
        }
        pools.retain(|key, pool| {
            let route = table.services.get(&key.service);
            let exists = route.is_some_and(|r| r.ports.iter().any(|p| key.is(p)));
            exists || pool.is_used()
        });
    }

    pub(super) fn follow_listeners(&mut self, table: &RouteTable) {
        if self.unclaimed_until <= Instant::now() {
            self.publisher.inherited.clear();
        }
        let Plan {
            wanted_ports,
            refusals,
            left_out,
        } = plan(table, &self.publisher.site);
        if (left_out > 0) != (self.left_out > 0) {
            warn_of_left_out(left_out, self.publisher.site.max_learned);
        }
        self.left_out = left_out;
        let refusals: BTreeSet<Refusal> = refusals.into_iter().collect();
        for refusal in refusals.difference(&self.refused) {
            self.notify(PublishEvent::Refused(refusal.clone()));
        }
        let mut changed = refusals != self.refused;
        self.refused = refusals;
        let before = self.open.len() + self.failed.len();
        self.close_unwanted(&wanted_ports);
        changed |= before != self.open.len() + self.failed.len();
        for (place, wanted_port) in wanted_ports {
            let waits = |f: &Failed| f.again > Instant::now();
            let known = self.open.contains_key(&place);
            if !known && !self.failed.get(&place).is_some_and(waits) {
                self.try_open(place, wanted_port);
                changed = true;
            }
        }
        if changed {
            self.show_listeners();
        }
    }

    fn show_listeners(&self) {
        let view = |place: &Place, wanted_port: &WantedPort, failure: Option<&str>| ListenerView {
            place: *place,
            port: wanted_port.port.clone(),
            virtual_address: wanted_port.virtual_address,
            only: wanted_port.only,
            failure: failure.map(str::to_owned),
        };
        let open = self.open.iter();
        let open = open.map(|(place, open)| view(place, &open.wanted_port, None));
        let failed = self.failed.iter();
        let failed = failed.map(|(place, f)| view(place, &f.wanted_port, Some(&f.reason)));
        let mut all: Vec<ListenerView> = open.chain(failed).collect();
        all.sort_by_key(|listener| listener.place);
        let refused = self.refused.iter().cloned().collect();
        self.publisher.views.set_listeners(all, refused);
    }

    fn close_unwanted(&mut self, wanted_ports: &BTreeMap<Place, WantedPort>) {
        let mut closed = Vec::new();
        self.open.retain(|place, open| {
            let wanted = wanted_ports.get(place) == Some(&open.wanted_port);
            if !wanted {
                open.stop.cancel();
                if !open.wanted_port.virtual_address {
                    closed.push((open.wanted_port.port.service.clone(), *place));
                }
            }
            wanted
        });
        self.failed
            .retain(|place, failed| wanted_ports.get(place) == Some(&failed.wanted_port));
        for (service, place) in closed {
            self.notify(PublishEvent::Closed { service, place });
        }
    }

    fn try_open(&mut self, place: Place, wanted_port: WantedPort) {
        let service = wanted_port.port.service.clone();
        let error = match self.start(place, &wanted_port) {
            Ok(open) => {
                self.failed.remove(&place);
                if !wanted_port.virtual_address {
                    self.notify(PublishEvent::Opened { service, place });
                }
                self.open.insert(place, open);
                return;
            }
            Err(error) => error,
        };
        let failures = self.failed.get(&place).map_or(0, |f| f.failures) + 1;
        let pause = RETRY.saturating_mul(1 << failures.min(10)).min(MAX_RETRY);
        let again = Instant::now() + pause;
        let reason = match error.kind() {
            // The virtual ranges belong to this daemon alone, so the conflict must be with a wildcard listener.
            io::ErrorKind::AddrInUse if wanted_port.virtual_address => {
                format!("a program of this host listens there on all addresses: {error}")
            }
            _ => error.to_string(),
        };
        let failed = Failed {
            wanted_port,
            failures,
            reason: reason.clone(),
            again,
        };
        self.failed.insert(place, failed);
        if failures == FAILURES_TO_REPORT {
            self.notify(PublishEvent::Failed {
                service,
                place,
                reason,
            });
        }
    }

    fn start(&mut self, place: Place, wanted_port: &WantedPort) -> io::Result<Open> {
        if self.open.len() >= MAX_LISTENERS {
            return Err(io::Error::other(format!(
                "this node has {MAX_LISTENERS} listeners, and no more"
            )));
        }
        let pool = {
            let pools = self.publisher.views.pools();
            pools.get(&wanted_port.port).cloned()
        };
        let pool = pool.ok_or_else(|| io::Error::other("its service is gone"))?;
        let guarded = wanted_port.virtual_address;
        let inherited = &mut self.publisher.inherited;
        let guard = match guarded {
            true => None,
            false => Some(bind::Guard::take(place, inherited)?),
        };
        let Listened {
            name,
            listening,
            queued,
        } = self.listen(place, wanted_port)?;
        let entrance = Entrance {
            pool,
            origins: self.publisher.origins.clone().filter(|_| guarded),
            only: wanted_port.only,
            is_virtual: wanted_port.virtual_address,
        };
        let (shared, stop) = (Arc::clone(&self.shared), self.stop.child_token());
        for (client, from) in queued {
            let (entrance, shared) = (entrance.clone(), Arc::clone(&shared));
            self.proxies.spawn(carry(client, from, entrance, shared));
        }
        match listening.clone() {
            Listening::Tcp(listener) => {
                let ends = Ends {
                    close: stop.clone(),
                    stop: self.stop.clone(),
                };
                self.proxies
                    .spawn(serve_tcp(listener, entrance, shared, ends));
            }
            Listening::Udp(listener) => {
                self.proxies
                    .spawn(serve_udp(listener, entrance, shared, stop.clone()));
            }
        }
        Ok(Open {
            wanted_port: wanted_port.clone(),
            stop,
            listening,
            name,
            guard,
        })
    }

    /// Reuses the previous daemon's socket, or opens a new one.
    fn listen(&mut self, place: Place, wanted_port: &WantedPort) -> io::Result<Listened> {
        let name = bind::listener_name(place, wanted_port.only_v6);
        let may_be_led = wanted_port.virtual_address && place.protocol == Protocol::Tcp;
        let led = may_be_led.then(|| self.listen_led(place)).flatten();
        let taken = self.publisher.inherited.remove(&name);
        if let Some((name, listening)) = led {
            // The previous daemon may have listened without steering, and its listener would block the port.
            let queued = taken.map(bind::queued).unwrap_or_default();
            return Ok(Listened {
                name,
                listening,
                queued,
            });
        }
        // A wildcard and a specific address conflict unless both set `SO_REUSEPORT`.
        let beside = self.open.keys().any(|open| {
            open.protocol == place.protocol && open.address.port() == place.address.port()
        });
        let how = bind::How {
            only_v6: wanted_port.only_v6,
            may_be_absent: wanted_port.floats
                || wanted_port.virtual_address && place.address.is_ipv6(),
            beside,
        };
        let listening = match place.protocol {
            Protocol::Tcp => Listening::Tcp(Arc::new(match taken {
                Some(socket) => bind::taken_tcp(socket)?,
                None => bind::tcp(place.address, how)?,
            })),
            Protocol::Udp => Listening::Udp(Arc::new(UdpListener::new(match taken {
                Some(socket) => bind::taken_udp(socket)?,
                None => bind::udp(place.address, how)?,
            })?)),
        };
        Ok(Listened {
            name,
            listening,
            queued: Vec::new(),
        })
    }

    /// A socket that gets a virtual address's connections by eBPF steering, if the kernel allows it.
    fn listen_led(&mut self, place: Place) -> Option<(String, Listening)> {
        let inherited = &mut self.publisher.inherited;
        let steering = self.steering.get_or_insert_with(|| {
            let steering = Steering::start(inherited);
            steering
                .inspect_err(|error| {
                    info!(
                        %error,
                        "programs of this host that listen on all addresses block their ports on \
                         virtual addresses"
                    );
                })
                .ok()
        });
        let steering = steering.as_mut()?;
        let name = bind::led_name(place);
        let listener = match inherited.remove(&name) {
            Some(socket) => bind::taken_tcp(socket),
            None => steering.listen(place.address),
        };
        let listener = listener
            .inspect_err(
                |error| debug!(%error, %place, "connections cannot be redirected to this listener"),
            )
            .ok()?;
        Some((name, Listening::Tcp(Arc::new(listener))))
    }

    /// Passes all sockets to the heir, if there is one, and releases them.
    pub(super) fn hand_over(&mut self) {
        let heir = self.publisher.heir.take();
        let open = std::mem::take(&mut self.open);
        let Some(heir) = heir else {
            return;
        };
        let mut sockets = Sockets::new();
        let steering = self.steering.as_ref().and_then(Option::as_ref);
        sockets.extend(steering.map(Steering::duplicate).into_iter().flatten());
        for (place, open) in &open {
            let name = open.name.clone();
            // If a socket cannot be duplicated, its port refuses connections until the next daemon binds it.
            sockets.extend(open.listening.duplicate().ok().map(|s| (name, s)));
            let guard = open.guard.as_ref().and_then(|g| g.duplicate().ok());
            sockets.extend(guard.map(|socket| (bind::guard_name(*place), socket)));
        }
        heir(sockets);
    }

    /// The time of the next retry or deadline.
    pub(super) fn next_due(&self) -> Option<Instant> {
        let now = Instant::now();
        let pools = self.publisher.views.pools();
        let reaped = pools.values().filter_map(|pool| pool.reap(now)).min();
        let retry = self.failed.values().map(|failed| failed.again).min();
        let unclaimed = !self.publisher.inherited.is_empty();
        let unclaimed = unclaimed.then_some(self.unclaimed_until);
        [reaped, retry, unclaimed].into_iter().flatten().min()
    }

    fn notify(&self, event: PublishEvent) {
        (self.publisher.notify)(event);
    }
}

fn warn_of_left_out(left_out: usize, most: usize) {
    match left_out {
        0 => info!("all ports that replicas listen on answer on their virtual addresses again"),
        _ => warn!(
            "{left_out} virtual addresses do not answer: this node has at most {most} listeners for \
             ports that no service declares; declare the ports that are used (`expose`)"
        ),
    }
}
