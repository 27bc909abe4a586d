//! Lets replicas see the addresses of the clients that connect to their published ports.
//!
//! The proxy connects to such a replica from the client's address, and a routing rule on this host brings the replies
//! back. Firewalls differ, so the proxy only does this after a test reply has come back from the replica.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Mutex, MutexGuard, PoisonError};

use bollard::models::ContainerInspectResponse;
use dunlin_clients::Transparent;
use dunlin_state::model::{Cidr, PortSpec, Protocol, VipRange};
use tokio::sync::RwLock;
use tracing::debug;

use super::create::port_name;
use super::{Engine, Inner};
use crate::network::{marks, rules};

/// Maximum number of rules on one host, for each IP version. Each rule adds a few nanoseconds to every forwarded packet.
const MAX_RETURNS: usize = 256;

/// Replicas that have their replies routed back to the proxy, by address.
#[derive(Debug, Default)]
pub(super) struct Clients {
    /// The transparent proxy to notify; `None` if no proxy runs.
    transparent: Option<Transparent>,
    returns: Mutex<BTreeMap<Ipv4Addr, Return>>,
    /// Prevents a sweep from removing rules that are being tested.
    trials: RwLock<()>,
}

#[derive(Debug, Clone)]
struct Return {
    container: String,
    ports: Ports,
    /// Whether the replica's UDP replies are marked.
    marked: bool,
    /// The address from which its TCP replies to IPv6 clients are routed back.
    ipv6: Option<Ipv6Addr>,
}

type Ports = BTreeSet<(Protocol, u16)>;

/// The number of rules for a replica: one per TCP port, and one for all UDP ports.
fn number(ports: &Ports) -> usize {
    let tcp = ports
        .iter()
        .filter(|(protocol, _)| *protocol == Protocol::Tcp);
    let tcp = tcp.count();
    tcp + usize::from(tcp < ports.len())
}

impl Clients {
    /// Notifies the proxy that the replicas from an earlier run of the daemon are still being adopted.
    pub(super) fn new(transparent: Option<Transparent>) -> Self {
        if let Some(transparent) = &transparent {
            transparent.set_adopting(true);
        }
        Self {
            transparent,
            ..Self::default()
        }
    }

    /// Notifies the proxy that all replicas from an earlier run of the daemon are known.
    pub(super) fn set_adopted(&self) {
        if let Some(transparent) = &self.transparent {
            transparent.set_adopting(false);
        }
    }

    /// The range of virtual addresses that containers can reach on this host, if any.
    pub(super) fn range(&self) -> Option<Cidr> {
        let range = self.transparent.as_ref()?.virtual_addresses();
        Cidr::new(range.v4()?.into(), VipRange::V4_PREFIX)
    }

    pub(super) fn direct(&self) -> Option<dunlin_clients::DirectPaths> {
        Some(self.transparent.as_ref()?.direct().clone())
    }

    /// Forgets an ended container, because its address may be reused.
    pub(super) fn forget(&self, container: &str) {
        let Some(transparent) = &self.transparent else {
            return;
        };
        self.lock().retain(|address, known| {
            let stays = known.container != container;
            if !stays {
                transparent.forget((*address).into());
            }
            stays
        });
    }

    /// Containers that need a rule.
    pub(super) fn returning(&self) -> BTreeSet<Ipv4Addr> {
        let returns = self.lock();
        let needy = returns.iter().filter(|(_, known)| number(&known.ports) > 0);
        needy.map(|(container, _)| *container).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Ipv4Addr, Return>> {
        self.returns.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that the replies of a replica are routed back. Returns `false` if the rule limit is reached.
    fn note(&self, container: &str, address: Ipv4Addr, ports: &Ports) -> bool {
        let mut returns = self.lock();
        let others = returns.iter().filter(|(other, _)| **other != address);
        let used: usize = others.map(|(_, known)| number(&known.ports)).sum();
        if used + number(ports) > MAX_RETURNS {
            return false;
        }
        let noted = Return {
            container: container.to_owned(),
            ports: ports.clone(),
            marked: false,
            ipv6: None,
        };
        returns.insert(address, noted);
        true
    }

    fn note_marked(&self, address: Ipv4Addr) {
        if let Some(known) = self.lock().get_mut(&address) {
            known.marked = true;
        }
    }
}

impl Inner {
    /// Lets a running container see the client addresses on these ports, which the proxies publish, if this host
    /// supports it.
    pub(super) async fn show_clients(
        &self,
        engine: &Engine,
        found: &ContainerInspectResponse,
        ports: impl Iterator<Item = &PortSpec>,
    ) {
        let Some(transparent) = self.clients.transparent.as_ref() else {
            return;
        };
        let own = place(found).filter(|_| !engine.rootless && !engine.remote);
        let Some((address, subnet)) = own else {
            return;
        };
        let seen = seen(found, ports);
        let _trial = self.clients.trials.read().await;
        let container = found.id.as_deref().unwrap_or_default();
        if seen.is_empty() || !self.clients.note(container, address, &seen) {
            return;
        }
        let by_udp = seen.iter().any(|(protocol, _)| *protocol == Protocol::Udp);
        let by_udp = by_udp && leads_back_udp(address).await;
        if by_udp {
            self.clients.note_marked(address);
        }
        for &(protocol, port) in &seen {
            let replica = SocketAddr::new(address.into(), port);
            let leads_back = match protocol {
                Protocol::Tcp => leads_back_tcp(address.into(), port).await,
                Protocol::Udp => by_udp,
            };
            if leads_back {
                transparent.allow(protocol, replica, subnet);
            }
        }
        let Some((ipv6, subnet)) = ipv6_place(found) else {
            return;
        };
        if let Some(known) = self.clients.lock().get_mut(&address) {
            known.ipv6 = Some(ipv6);
        }
        transparent.add_ipv6(address.into(), ipv6);
        for (_, port) in seen
            .into_iter()
            .filter(|(protocol, _)| *protocol == Protocol::Tcp)
        {
            if !leads_back_ipv6(ipv6, port).await {
                break;
            }
            transparent.allow(Protocol::Tcp, SocketAddr::new(ipv6.into(), port), subnet);
        }
    }

    /// Removes the rules of containers that have ended, and restores rules that other programs have removed.
    pub(super) async fn sweep_returns(&self) {
        if self.clients.transparent.is_none() {
            return;
        }
        let _no_trials = self.clients.trials.write().await;
        let returns = self.clients.lock().clone();
        if let Err(error) = restore(&returns).await {
            debug!(%error, "rules for the answers of replicas are not as they should be");
        }
        let marked = returns.iter().filter(|(_, known)| known.marked);
        marks::keep(&marked.map(|(address, _)| *address).collect()).await;
    }
}

/// Keeps only the rules of these replicas, and adds any that are missing. systemd-networkd removes rules that it does
/// not know whenever it sets up a link.
async fn restore(returns: &BTreeMap<Ipv4Addr, Return>) -> io::Result<()> {
    let ipv6 = returns
        .values()
        .filter_map(|known| known.ipv6)
        .map(IpAddr::V6);
    rules::keep_returns(
        &returns
            .keys()
            .copied()
            .map(IpAddr::V4)
            .chain(ipv6)
            .collect(),
    )
    .await?;
    for (container, known) in returns {
        for (protocol, port) in &known.ports {
            if *protocol == Protocol::Tcp {
                rules::bring_back(*container, *port).await?;
            }
        }
        if known.marked {
            rules::bring_back_marked(*container).await?;
        }
    }
    // Last, so that a host that refuses these rules still gets all others.
    for known in returns.values() {
        for (protocol, port) in &known.ports {
            if let (Protocol::Tcp, Some(ipv6)) = (protocol, known.ipv6) {
                rules::bring_back(ipv6, *port).await?;
            }
        }
    }
    Ok(())
}

/// A new bridge finds no IPv6 neighbours until its link-local address has proven unique, which takes up to 2 s.
async fn leads_back_ipv6(container: Ipv6Addr, port: u16) -> bool {
    for _ in 0..7 {
        if leads_back_tcp(container.into(), port).await {
            return true;
        }
    }
    false
}

async fn leads_back_tcp(container: IpAddr, port: u16) -> bool {
    let replica = SocketAddr::new(container, port);
    match rules::bring_back(container, port).await {
        Ok(()) if Transparent::works(replica).await => return true,
        Ok(()) => debug!(%replica, "its answers to clients do not come back to this host"),
        Err(error) => debug!(%replica, %error, "no rule for its answers to clients"),
    }
    false
}

/// Installs the rules for a container's UDP replies, and tests whether the replies come back.
async fn leads_back_udp(container: Ipv4Addr) -> bool {
    if !marks::add(container).await {
        debug!(%container, "the packet filter marks none of its answers to clients");
        return false;
    }
    match rules::bring_back_marked(container).await {
        Ok(()) if Transparent::works_for_udp(container.into()).await => return true,
        Ok(()) => debug!(%container, "its answers by UDP do not come back to this host"),
        Err(error) => debug!(%container, %error, "no rule for its answers by UDP"),
    }
    false
}

/// The ports that go through the proxies. Replies on ports that the engine publishes go directly to the client.
fn seen<'p>(found: &ContainerInspectResponse, ports: impl Iterator<Item = &'p PortSpec>) -> Ports {
    let host = found.host_config.as_ref();
    let bound = host.and_then(|host| host.port_bindings.as_ref());
    let by_engine = |port: &PortSpec| bound.is_some_and(|b| b.contains_key(&port_name(port)));
    let seen = ports.filter(|port| !by_engine(port));
    seen.map(|port| (port.protocol, port.target)).collect()
}

/// A container's address, and the subnet in which it replies to its neighbours directly, bypassing this host.
fn place(found: &ContainerInspectResponse) -> Option<(Ipv4Addr, Cidr)> {
    let IpAddr::V4(address) = super::start::address(found)? else {
        return None;
    };
    let networks = found.network_settings.as_ref()?.networks.as_ref()?;
    let text = address.to_string();
    let mut ends = networks.values();
    let end = ends.find(|end| end.ip_address.as_deref() == Some(text.as_str()))?;
    let bits = u8::try_from(end.ip_prefix_len?).ok()?;
    Some((address, Cidr::new(address.into(), bits)?))
}

/// The same for IPv6, in the first of the container's networks that has it.
fn ipv6_place(found: &ContainerInspectResponse) -> Option<(Ipv6Addr, Cidr)> {
    let networks = found.network_settings.as_ref()?.networks.as_ref()?;
    BTreeMap::from_iter(networks).values().find_map(|end| {
        let address: Ipv6Addr = end.global_ipv6_address.as_ref()?.parse().ok()?;
        let bits = u8::try_from(end.global_ipv6_prefix_len?).ok()?;
        Some((address, Cidr::new(address.into(), bits)?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_clients_of_the_proxies_are_shown() {
        let found: ContainerInspectResponse = serde_json::from_value(serde_json::json!({
            "HostConfig": {"PortBindings": {"443/tcp": [{"HostPort": "443"}]}},
            "NetworkSettings": {"Networks": {"a": {"IPAddress": "172.30.0.2", "IPPrefixLen": 23}}},
        }))
        .unwrap();
        let port = |target, protocol| PortSpec {
            target,
            protocol,
            ..PortSpec::default()
        };
        let ports = [
            port(80, Protocol::Tcp),
            port(443, Protocol::Tcp),
            port(53, Protocol::Udp),
        ];
        let expected = [(Protocol::Tcp, 80), (Protocol::Udp, 53)];
        assert_eq!(seen(&found, ports.iter()), BTreeSet::from(expected));
        let subnet = "172.30.0.0/23".parse().unwrap();
        assert_eq!(place(&found), Some(([172, 30, 0, 2].into(), subnet)));
    }

    #[test]
    fn there_is_room_for_a_bounded_number_of_rules() {
        let clients = Clients::default();
        let ports: Ports = (1..=100).map(|port| (Protocol::Tcp, port)).collect();
        let note = |last| clients.note("a", Ipv4Addr::new(172, 30, 0, last), &ports);
        assert!(note(2) && note(3) && note(2));
        assert!(!note(4));
        let by_udp: Ports = (1..=1_000).map(|port| (Protocol::Udp, port)).collect();
        assert!(clients.note("b", Ipv4Addr::new(172, 30, 0, 5), &by_udp));
    }

    /// Needs permission to change routes, and tests nothing without it.
    #[tokio::test]
    async fn rules_that_others_have_removed_are_put_back() {
        let _alone = rules::tests::ALONE.lock().await;
        let container = Ipv4Addr::new(192, 0, 2, 83);
        if rules::bring_back(container, 80).await.is_err() {
            return eprintln!("skipped: needs the right to add routing rules");
        }
        let ports = [80, 81].map(|port| (Protocol::Tcp, port));
        let known = Return {
            container: "a".to_owned(),
            ports: ports.into(),
            marked: true,
            ipv6: None,
        };
        rules::keep_returns(&BTreeSet::new()).await.unwrap();
        assert_eq!(rules::tests::returns(container).await, 0);
        let returns = BTreeMap::from([(container, known)]);
        for _ in 0..2 {
            restore(&returns).await.unwrap();
            assert_eq!(rules::tests::returns(container).await, 3);
        }
        restore(&BTreeMap::new()).await.unwrap();
        assert_eq!(rules::tests::returns(container).await, 0);
    }
}
