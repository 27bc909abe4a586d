//! Which ports a container listens on, whatever its specification declares.
//!
//! The kernel is asked, in the container's own network namespace ([`window`]): `EXPOSE` of an image
//! says what might be open, and most Compose files say nothing. Looking costs two small reads while
//! nothing has changed, and 0.1 ms otherwise. Ports on loopback alone are the container's own business, and so
//! are those that UDP clients get from the system.
//!
//! A daemon that may not enter the namespace (it needs `CAP_SYS_ADMIN`) goes by `EXPOSE`.
//!
//! The same look shows when a container has ended ([`life`]), should its engine not say so.

mod changes;
pub(super) mod process_handle;
mod window;

use std::future::pending;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bollard::models::ContainerInspectResponse;
use dunlin_core::io::{Running, RuntimeEvent};
use dunlin_state::model::Endpoint;
use futures::stream::{self, BoxStream, StreamExt as _};
use tokio::time::{Instant, sleep, sleep_until};
use tracing::debug;

use self::changes::{Changes, Ports};
use self::process_handle::ProcessHandle;
use self::window::{Count, Socket, Window};
use super::{DockerRuntime, Inner, create, sources};

/// Time between two looks at a container that has just been started: who waits for it connects as soon
/// as it can.
const QUICK: Duration = Duration::from_millis(50);

/// How long a container counts as just started.
const YOUNG: Duration = Duration::from_secs(10);

/// Time between two looks later. With the way to other nodes, a port is known everywhere within a second.
const STEADY: Duration = Duration::from_millis(300);

/// Looks after a change of the counters that ask the kernel whatever the counters say: one socket may
/// close while another opens.
const WARY_LOOKS: u32 = 8;

/// The same without any change, should two have done so in one moment.
const LONGEST_TRUST: Duration = Duration::from_secs(20);

/// A container with so many sockets that a look takes long is looked at more seldom: looking takes at
/// most one part in so many of the time.
const SHARE: u32 = 50;

/// Pause before an engine is asked again that did not answer.
const RETRY: Duration = Duration::from_secs(2);

/// All containers are looked at in the same moments, so that a quiet daemon wakes up once for all.
static START: LazyLock<Instant> = LazyLock::new(Instant::now);

struct Listening {
    docker: Arc<Inner>,
    running: Running,
    since: Instant,
    sight: Sight,
    process_handle: Option<ProcessHandle>,
}

enum Sight {
    /// Its namespace has not been entered yet.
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
    /// News of what a container listens on, and at last that it is lost: its program has ended. The engine
    /// knows more of that, if it answers.
    pub(in super::super) fn listening(
        &self,
        running: &Running,
    ) -> BoxStream<'static, RuntimeEvent> {
        let listening = Listening {
            docker: Arc::clone(&self.inner),
            running: running.clone(),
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
    /// Returns the ports that it listens on besides when they are others than before, and nothing when it has
    /// ended.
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

    /// Finds the way to look. `None` when the engine does not answer now. Where there is no way, comes with what
    /// the image exposes.
    async fn open(&mut self) -> Option<(Sight, Option<Ports>)> {
        let engine = self.docker.client()?;
        let found = engine.inspect(&self.running.workload).await.ok()?;
        let addresses = Addresses::of(&found);
        // Its ports are those of the host, or cannot be reached from here.
        let Some(address) = addresses.any().filter(|_| !engine.rootless) else {
            return Some((Sight::Blind, None));
        };
        let pid = found.state.as_ref().and_then(|state| state.pid);
        let pid = pid.filter(|pid| *pid > 0)?;
        let opening = tokio::task::spawn_blocking(move || Window::open(pid, address));
        Some(match opening.await.ok()? {
            Ok(window) => {
                // The number is that of this container: the namespace has its address.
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

    /// Looks, and returns the ports if they are to be reported.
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

    /// What it listens on, if there is a reason to ask.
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

/// The first common moment that is at least nearly `pace` away.
fn next_look(now: Instant, pace: Duration) -> Instant {
    let pace = pace.max(QUICK);
    let gone = now.duration_since(*START).as_micros() / pace.as_micros();
    let turns = u32::try_from(gone).unwrap_or(u32::MAX).saturating_add(1);
    (*START + pace * turns).max(now + pace / 2)
}

impl Addresses {
    /// The first of each family, by the names of its networks, as for the ports of its specification.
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
            // One that listens everywhere goes before one that listens at one address.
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
            // Behind one that listens everywhere.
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
