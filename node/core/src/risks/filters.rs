//! Ports that a host's chain `DOCKER-USER` closes under Docker, and that a service opens all the same.
//!
//! The proxies answer on every host, also on those without the rule and on those that join later. So one host's filter
//! counts for the whole cluster, and only the service's own `allow` replaces it.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use dunlin_state::desired::Desired;
use dunlin_state::model::{
    Cidr, NetworkMode, NodeId, NodeRegister, PacketFacts, PortFilter, Protocol, PublishMode, Risk,
    RiskKind, RuntimeKind, ServiceKey, ServiceSpec,
};

use super::Change;

const PUBLIC: &str = "`allow: [0.0.0.0/0, \"::/0\"]` admits all";

/// A member that has reported its network.
#[derive(Debug, Clone)]
pub struct Host {
    pub node: NodeId,
    pub name: String,
    pub facts: Arc<PacketFacts>,
}

impl Host {
    pub(crate) fn of(register: &NodeRegister) -> Option<Self> {
        Some(Self {
            node: register.node,
            name: register.report.name.clone(),
            facts: register.report.facts.packets.clone()?,
        })
    }

    fn filter(&self, way: &WayIn) -> Option<&PortFilter> {
        let mut filters = self.facts.filters.iter();
        filters.find(|filter| filter.covers(way.protocol, way.target, way.port))
    }
}

/// A port at which any client reaches a service.
#[derive(Debug, Clone, PartialEq, Eq)]
struct WayIn {
    protocol: Protocol,
    target: u16,
    port: u16,
    /// All addresses of the host when absent.
    address: Option<IpAddr>,
    by: Listener,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Listener {
    Proxy,
    HttpProxy,
    /// Docker, on the replica's host.
    Engine,
}

impl WayIn {
    fn includes(&self, other: &Self) -> bool {
        let address = self.address.or(other.address);
        *other == Self { address, ..*self }
    }
}

fn ways_in(spec: &ServiceSpec) -> Vec<WayIn> {
    let mode = spec
        .container
        .as_ref()
        .and_then(|c| c.network_mode.as_ref());
    if spec.image.is_empty() || spec.runtime == RuntimeKind::Process {
        return Vec::new();
    }
    let mut ways = Vec::new();
    // Docker's filter has never applied to the host's own network.
    for port in spec
        .ports
        .iter()
        .filter(|_| mode != Some(&NetworkMode::Host))
    {
        for place in port.publications() {
            let address = place
                .host_ip
                .as_deref()
                .map(|ip| ip.trim_matches(['[', ']']));
            let address = address.and_then(|ip| ip.parse::<IpAddr>().ok());
            ways.push(WayIn {
                protocol: port.protocol,
                target: port.target,
                port: place.port,
                address: address.filter(|ip| !ip.is_unspecified()),
                by: match port.publish_mode {
                    PublishMode::Ingress => Listener::Proxy,
                    PublishMode::Host => Listener::Engine,
                },
            });
        }
    }
    if open_sites(spec).next().is_some() {
        ways.extend([80, 443].map(|port| WayIn {
            protocol: Protocol::Tcp,
            target: port,
            port,
            address: None,
            by: Listener::HttpProxy,
        }));
    }
    ways.retain(|way| {
        let has_list = way.by != Listener::Engine && !spec.traffic.allow.is_empty();
        !has_list && !way.address.is_some_and(|ip| ip.is_loopback())
    });
    ways
}

/// The host names of the routes that have no list of clients.
fn open_sites(spec: &ServiceSpec) -> impl Iterator<Item = &str> {
    let routes = spec.traffic.http.iter();
    let open = routes.filter(|route| !super::routes::has_list_of_clients(route));
    open.map(|route| route.host.as_str())
}

/// Whether the way is open beyond what a host's filter admits.
fn is_unfiltered(way: &WayIn, spec: &ServiceSpec, hosts: &[Host]) -> bool {
    let filters = |host: &Host| host.filter(way).is_some();
    let mut pins = spec
        .placement
        .constraints
        .iter()
        .filter(|c| c.names_nodes());
    // Docker applies the filter itself, as long as the replica cannot leave the hosts that have it.
    let stays_behind_filter = way.by == Listener::Engine
        && pins.any(|pin| {
            let is_named = |host: &&Host| {
                pin.holds(Some(&host.name)) || pin.holds(Some(&host.node.to_string()))
            };
            hosts.iter().filter(is_named).all(filters)
        });
    hosts.iter().any(filters) && !stays_behind_filter
}

/// The risk of a change that opens a filtered port.
pub(super) fn opened(change: &Change<'_>, hosts: &[Host]) -> Option<Risk> {
    let spec = &*change.new.spec;
    let known = change.before.services.iter();
    // Another service may hand its port or its sites over.
    let gives = |key: &ServiceKey, old: &ServiceSpec, way: &WayIn| {
        way.by != Listener::HttpProxy
            || key == change.key
            || open_sites(spec).all(|site| open_sites(old).any(|known| known == site))
    };
    let open_ways = known.map(|(key, old)| (key, &*old.spec, ways_in(&old.spec)));
    let open_ways = std::cell::LazyCell::new(|| open_ways.collect::<Vec<_>>());
    let is_new = |way: &WayIn| {
        !open_ways.iter().any(|(key, old, ways)| {
            ways.iter().any(|known| known.includes(way))
                && is_unfiltered(way, old, hosts)
                && gives(key, old, way)
        })
    };
    describe(change.after, change.key, hosts, "would answer", is_new)
}

/// The risk of a service that has such a port already.
pub(crate) fn open(desired: &Desired, key: &ServiceKey, hosts: &[Host]) -> Option<Risk> {
    describe(desired, key, hosts, "answers", |_| true)
}

fn describe(
    desired: &Desired,
    key: &ServiceKey,
    hosts: &[Host],
    verb: &str,
    counts: impl Fn(&WayIn) -> bool,
) -> Option<Risk> {
    if key.is_instance() || hosts.iter().all(|host| host.facts.filters.is_empty()) {
        return None;
    }
    let spec = &*desired.services.get(key)?.spec;
    let ways = ways_in(spec);
    let mut open = ways
        .iter()
        .filter(|way| is_unfiltered(way, spec, hosts) && counts(way));
    let way = open.next()?;
    let others = match open.count() {
        0 => String::new(),
        more => format!(" (and {more} more)"),
    };
    let (host, filter) = hosts
        .iter()
        .find_map(|host| Some((host, host.filter(way)?)))?;
    let udp = if way.protocol == Protocol::Udp {
        "/udp"
    } else {
        ""
    };
    let place = match way.by {
        Listener::Proxy | Listener::HttpProxy => "on every host",
        Listener::Engine => "on any host that runs it",
    };
    let message = format!(
        "{key} {verb} all clients at port {}{udp}{others} {place}, although {} filters that port for Docker with `{}`",
        way.port, host.name, filter.rule
    );
    let fix = if way.by == Listener::Engine {
        format!(
            "keep {} behind that filter with `deploy: {{placement: {{constraints: [node.hostname == {}]}}}}`",
            key.name(),
            host.name
        )
    } else if let Some(list) = allow_list(&ways, hosts, spec) {
        format!(
            "give {} `x-dunlin: {{allow: [{list}]}}`, which admits the same clients, the host itself and containers; {PUBLIC}",
            key.name()
        )
    } else {
        format!(
            "name the clients of {} with `x-dunlin: {{allow: [NETWORK]}}`, or publish the port on 127.0.0.1; {PUBLIC}",
            key.name()
        )
    };
    let subject = format!("{}:{}", key.name(), way.port);
    Some(Risk::new(RiskKind::OpenRoute, subject, message, fix))
}

/// The `allow` that replaces the filters. It holds for all ports of a service and on all hosts, so they must agree.
fn allow_list(ways: &[WayIn], hosts: &[Host], spec: &ServiceSpec) -> Option<String> {
    let mut lists = BTreeSet::new();
    for way in ways {
        let mut filters = hosts.iter().filter_map(|host| host.filter(way)).peekable();
        filters.peek()?;
        lists.extend(filters.map(|filter| &filter.admitted));
    }
    let admitted = lists.pop_first().filter(|_| lists.is_empty())?.clone()?;
    // Unlike the filter, `allow` also judges the calls of other services and of the host.
    let options = spec
        .container
        .iter()
        .flat_map(|c| c.network_options.values());
    let own = options.filter_map(|network| network.subnet);
    let containers = hosts.iter().flat_map(|host| host.facts.ranges()).chain(own);
    let loopback = ["127.0.0.1", "::1"]
        .into_iter()
        .filter_map(|ip| ip.parse().ok());
    let mut inner = Cidr::joined(containers.chain(loopback));
    inner.retain(|network| !admitted.iter().any(|wide| wide.includes(network)));
    let written = |network: &Cidr| match network.address() {
        IpAddr::V4(_) => network.to_string(),
        IpAddr::V6(_) => format!("\"{network}\""),
    };
    let all: Vec<String> = admitted.iter().chain(&inner).map(written).collect();
    Some(all.join(", "))
}

#[cfg(test)]
mod tests;
