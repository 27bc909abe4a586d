//! Detects the ports that a container listens on, regardless of what its specification declares.
//!
//! The runtime queries the kernel in the container's network namespace ([`Window`]), because an image's `EXPOSE` only
//! says which ports might be open, and most Compose files declare none. A poll costs two small reads if nothing has
//! changed, and 0.1 ms otherwise. Ports bound only to loopback are ignored, and so are the ephemeral ports of UDP
//! clients.
//!
//! A daemon that may not enter the namespace (which needs `CAP_SYS_ADMIN`) falls back to `EXPOSE`.
//!
//! The same poll detects that a container has exited ([`process_handle`]), in case its engine does not report that.

mod changes;
pub(super) mod process_handle;

use std::future::pending;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bollard::models::ContainerInspectResponse;
use dunlin_state::model::Endpoint;
use dunlin_workloads::{Running, RuntimeEvent};
use futures::stream::{self, BoxStream, StreamExt as _};
use tokio::time::{Instant, sleep, sleep_until};
use tracing::debug;

use self::changes::{Changes, Ports};
use self::process_handle::ProcessHandle;
use super::{DockerRuntime, Inner, create, sources};
use crate::network::window::{Count, Socket, Window};

/// Polling interval for a container that has just started, so that waiting clients can connect as soon as possible.
const QUICK: Duration = Duration::from_millis(50);

/// How long a container counts as just started.
const YOUNG: Duration = Duration::from_secs(10);

/// Polling interval afterwards. Including propagation to other nodes, a port is known everywhere within a second.
const STEADY: Duration = Duration::from_millis(300);

/// Number of polls after a counter change that query the kernel regardless of the counters, because one socket may
/// close while another opens.
const WARY_LOOKS: u32 = 8;

/// Maximum time between kernel queries while the counters are unchanged, in case one socket closed just as another
/// opened.
const LONGEST_TRUST: Duration = Duration::from_secs(20);

/// Polling takes at most `1 / SHARE` of the time, so a container with many sockets is polled less often.
const SHARE: u32 = 50;

/// Retry delay after the engine has failed to respond.
const RETRY: Duration = Duration::from_secs(2);

/// All containers are polled at the same instants, so that an idle daemon wakes up once for all of them.
static START: LazyLock<Instant> = LazyLock::new(Instant::now);

struct Listening {
    docker: Arc<Inner>,
    running: Running,
    since: Instant,
    sight: Sight,
    process_handle: Option<ProcessHandle>,
}

enum Sight {
    /// The container's namespace has not been entered yet.
    Unopened,
    Open(Box<View>),
    /// No further port changes can be detected.
    Blind,
}

struct View {
    window: Window,
    addresses: Addresses,
    changes: Changes,
    count: Option<Count>,
    /// Remaining checks that query the kernel even if the counters are unchanged.
    wary: u32,
    asked: Instant,
    next: Instant,
}

/// Addresses at which this host reaches a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Addresses {
    v4: Option<IpAddr>,
    v6: Option<IpAddr>,
}

impl DockerRuntime {
    /// Events for the ports that a container listens on, and a final `Lost` event when its program has exited. The
    /// engine has more details about the exit, if it responds.
    pub(in super::super) fn listening(
        &self,
        running: &Running,
    ) -> BoxStream<'static, RuntimeEvent> {
        let mut running = running.clone();
        running.workload = self
            .inner
            .pods
            .holder(&running.id)
            .unwrap_or(running.workload);
        let listening = Listening {
            docker: Arc::clone(&self.inner),
            running,
            since: Instant::now(),
            sight: Sight::Unopened,
            process_handle: None,
        };
        let reports = stream::unfold(Some(listening), |listening| async {
            let mut listening = listening?;
            let id = listening.running.id.clone();
            let Some(learned) = listening.changed().await else {
                return Some((RuntimeEvent::Lost(id), None));
            };
            let event = RuntimeEvent::Listening {
                id,
                declared: listening.running.endpoints.clone(),
                learned,
            };
            Some((event, Some(listening)))
        });
        reports.chain(stream::pending()).boxed()
    }
}

impl Listening {
    /// Waits until the container's undeclared ports change, and returns them. Returns `None` when the container has
    /// exited.
    async fn changed(&mut self) -> Option<Vec<Endpoint>> {
        loop {
            let ports = match &mut self.sight {
                Sight::Blind => pending().await,
                Sight::Unopened => {
                    let Some((sight, exposed)) = self.open().await else {
                        sleep(RETRY).await;
                        continue;
                    };
                    self.sight = sight;
                    exposed
                }
                Sight::Open(view) => {
                    sleep_until(view.next).await;
                    if self
                        .process_handle
                        .as_ref()
                        .is_some_and(ProcessHandle::is_over)
                    {
                        return None;
                    }
                    view.look(self.since)
                }
            };
            if let Some(ports) = ports {
                return Some(self.undeclared(&ports));
            }
        }
    }

    fn undeclared(&self, ports: &Ports) -> Vec<Endpoint> {
        let declared = |protocol, target| {
            let mut all = self.running.endpoints.iter();
            all.any(|end| end.at(protocol, target).is_some())
        };
        let ports = ports.iter();
        ports
            .filter(|((protocol, target), _)| !declared(*protocol, *target))
            .map(|((protocol, target), address)| Endpoint {
                target: *target,
                protocol: *protocol,
                address: *address,
                more: 0,
            })
            .collect()
    }

    /// Sets up polling. Returns `None` if the engine does not respond right now. If polling is impossible, also returns
    /// the ports that the image exposes.
    async fn open(&mut self) -> Option<(Sight, Option<Ports>)> {
        let engine = self.docker.client()?;
        let found = engine.inspect(&self.running.workload).await.ok()?;
        let addresses = Addresses::of(&found);
        // The container's ports are the host's, or are unreachable from here.
        let Some(address) = addresses.any().filter(|_| !engine.rootless) else {
            return Some((Sight::Blind, None));
        };
        let pid = found.state.as_ref().and_then(|state| state.pid);
        let pid = pid.filter(|pid| *pid > 0)?;
        let opening = tokio::task::spawn_blocking(move || Window::open(pid, address));
        Some(match opening.await.ok()? {
            Ok(window) => {
                // The PID belongs to this container, because the namespace has the container's address.
                self.process_handle = ProcessHandle::of(pid);
                (Sight::Open(Box::new(View::new(window, addresses))), None)
            }
            Err(error) => {
                let container = &self.running.workload;
                debug!(container, %error, "what it listens on cannot be seen; going by EXPOSE");
                (Sight::Blind, Some(exposed(&found, address)))
            }
        })
    }
}

impl View {
    fn new(window: Window, addresses: Addresses) -> Self {
        let now = Instant::now();
        Self {
            window,
            addresses,
            changes: Changes::default(),
            count: None,
            wary: 0,
            asked: now,
            next: now,
        }
    }

    /// Polls once, and returns the ports if they should be reported.
    fn look(&mut self, since: Instant) -> Option<Ports> {
        let now = Instant::now();
        let ports = self.ports(now);
        let changed = ports.and_then(|ports| self.changes.see(ports, now.into_std()));
        let pace = match now.duration_since(since) < YOUNG {
            true => QUICK,
            false => STEADY,
        };
        self.next = next_look(now, pace.max(now.elapsed() * SHARE));
        changed
    }

    /// Queries the listening ports, unless the counters show that nothing has changed.
    fn ports(&mut self, now: Instant) -> Option<Ports> {
        let count = self.window.count().ok();
        if count.is_none() || count != self.count {
            self.count = count;
            self.wary = WARY_LOOKS;
        }
        let trusted = now.duration_since(self.asked) < LONGEST_TRUST;
        if self.wary == 0 && trusted && self.changes.is_settled() {
            return None;
        }
        self.wary = self.wary.saturating_sub(1);
        self.asked = now;
        match self.window.sockets() {
            Ok(sockets) => Some(self.addresses.reach(&sockets)),
            Err(error) => {
                debug!(%error, "the sockets of a container cannot be listed");
                None
            }
        }
    }
}

/// The first shared polling instant that is at least about `pace` away.
fn next_look(now: Instant, pace: Duration) -> Instant {
    let pace = pace.max(QUICK);
    let gone = now.duration_since(*START).as_micros() / pace.as_micros();
    let turns = u32::try_from(gone).unwrap_or(u32::MAX).saturating_add(1);
    (*START + pace * turns).max(now + pace / 2)
}

impl Addresses {
    /// The first address of each family, ordered by network name, as for the ports of the specification.
    fn of(found: &ContainerInspectResponse) -> Self {
        let networks = found.network_settings.as_ref();
        let networks = networks.and_then(|settings| settings.networks.as_ref());
        let mut ends: Vec<_> = networks.into_iter().flatten().collect();
        ends.sort_by_key(|(name, _)| *name);
        let all = ends.iter().flat_map(|(_, end)| sources::addresses(end));
        let all: Vec<IpAddr> = all.filter(|ip| !ip.is_unspecified()).collect();
        Self {
            v4: all.iter().find(|ip| ip.is_ipv4()).copied(),
            v6: all.iter().find(|ip| ip.is_ipv6()).copied(),
        }
    }

    fn any(&self) -> Option<IpAddr> {
        self.v4.or(self.v6)
    }

    fn reach(&self, sockets: &[Socket]) -> Ports {
        let mut ports = Ports::new();
        for socket in sockets {
            let (address, any) = match socket.address {
                IpAddr::V6(ip) if ip.is_unspecified() && socket.only_v6 => (self.v6, true),
                ip if ip.is_unspecified() => (self.any(), true),
                ip => (Some(ip), false),
            };
            let Some(address) = address.filter(|ip| !ip.is_loopback()) else {
                continue;
            };
            let key = (socket.protocol, socket.port);
            let address = SocketAddr::new(address, socket.port);
            // A socket bound to all addresses takes precedence over a socket bound to one address.
            if any {
                ports.insert(key, address);
            } else {
                ports.entry(key).or_insert(address);
            }
        }
        ports
    }
}

/// Ports that the image declares with `EXPOSE`.
fn exposed(found: &ContainerInspectResponse, address: IpAddr) -> Ports {
    let config = found.config.as_ref();
    let names = config.and_then(|config| config.exposed_ports.as_ref());
    let ports = names.into_iter().flatten();
    let ports = ports.filter_map(|name| create::parse_port(name));
    let ends = ports.map(|port| {
        let key = (port.protocol, port.target);
        (key, SocketAddr::new(address, port.target))
    });
    ends.take(changes::MAX_PORTS).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use bollard::models::{ContainerConfig, EndpointSettings, NetworkSettings};
    use dunlin_state::model::Protocol;

    use super::*;

    fn socket(address: &str, port: u16, only_v6: bool) -> Socket {
        Socket {
            protocol: Protocol::Tcp,
            address: address.parse().unwrap(),
            port,
            only_v6,
        }
    }

    fn container() -> ContainerInspectResponse {
        let end = |v4: &str, v6: Option<&str>| EndpointSettings {
            ip_address: Some(v4.to_owned()),
            global_ipv6_address: v6.map(str::to_owned),
            ..EndpointSettings::default()
        };
        let networks = HashMap::from([
            ("b".to_owned(), end("172.19.0.2", Some("fd00::2"))),
            ("a".to_owned(), end("172.18.0.2", None)),
        ]);
        let exposed = ["80/tcp", "53/udp", "9/sctp"].map(str::to_owned);
        ContainerInspectResponse {
            network_settings: Some(NetworkSettings {
                networks: Some(networks),
                ..NetworkSettings::default()
            }),
            config: Some(ContainerConfig {
                exposed_ports: Some(exposed.to_vec()),
                ..ContainerConfig::default()
            }),
            ..ContainerInspectResponse::default()
        }
    }

    #[test]
    fn reports_sockets_as_this_host_reaches_them() {
        let addresses = Addresses::of(&container());
        let sockets = [
            socket("0.0.0.0", 80, false),
            socket("127.0.0.1", 81, false),
            socket("::1", 82, false),
            socket("::", 83, false),
            socket("::", 84, true),
            socket("172.19.0.2", 85, false),
            // The socket bound to all addresses takes precedence over this one.
            socket("172.19.0.2", 80, false),
        ];
        let reached: Vec<String> = addresses
            .reach(&sockets)
            .into_values()
            .map(|address| address.to_string())
            .collect();
        let expected = [
            "172.18.0.2:80",
            "172.18.0.2:83",
            "[fd00::2]:84",
            "172.19.0.2:85",
        ];
        assert_eq!(reached, expected);
        let no_v6 = Addresses {
            v6: None,
            ..addresses
        };
        assert_eq!(no_v6.reach(&[socket("::", 84, true)]), Ports::new());
    }

    #[test]
    fn an_image_exposes_ports_that_no_scan_sees() {
        let found = container();
        let ports = exposed(&found, Addresses::of(&found).any().unwrap());
        let keys: Vec<(Protocol, u16)> = ports.into_keys().collect();
        assert_eq!(keys, [(Protocol::Tcp, 80), (Protocol::Udp, 53)]);
    }

    #[test]
    fn containers_are_looked_at_in_common_moments() {
        let now = *START + Duration::from_millis(1_010);
        let later = now + Duration::from_millis(100);
        assert_eq!(next_look(now, STEADY), *START + STEADY * 4);
        assert_eq!(
            next_look(later, STEADY),
            *START + Duration::from_millis(1_260)
        );
        assert!(next_look(now, Duration::ZERO) > now);
    }
}
