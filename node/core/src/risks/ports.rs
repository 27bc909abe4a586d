//! Published ports that more clients would reach.

use std::net::IpAddr;

use dunlin_state::model::{
    Cidr, PortSpec, Publication, Risk, RiskKind, ServiceKey, ServiceSpec, TrafficPolicy,
};

/// Who can reach the address of a published port, from the fewest to the most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Reach {
    Host,
    PrivateNetwork,
    OneAddress,
    AllAddresses,
}

fn reach(place: &Publication) -> Reach {
    let address = place.host_ip.as_deref().unwrap_or_default();
    match address.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(ip) if ip.is_loopback() => Reach::Host,
        Ok(IpAddr::V4(ip)) if is_private(ip) => Reach::PrivateNetwork,
        Ok(IpAddr::V6(ip)) if ip.is_unique_local() => Reach::PrivateNetwork,
        Ok(ip) if !ip.is_unspecified() => Reach::OneAddress,
        Ok(_) | Err(_) => Reach::AllAddresses,
    }
}

/// VPNs such as Tailscale use 100.64.0.0/10.
fn is_private(ip: std::net::Ipv4Addr) -> bool {
    ip.is_private() || matches!(ip.octets(), [100, 64..128, ..])
}

/// The place with the most clients at which a specification publishes the same port of the container.
fn widest(spec: &ServiceSpec, like: &PortSpec) -> Option<Publication> {
    let ports = spec.ports.iter();
    ports
        .filter(|port| port.target == like.target && port.protocol == like.protocol)
        .flat_map(PortSpec::publications)
        .max_by_key(reach)
}

pub(super) fn risks(key: &ServiceKey, old: &ServiceSpec, new: &ServiceSpec) -> Vec<Risk> {
    if key.is_instance() {
        return Vec::new();
    }
    let widened = new.ports.iter().filter(|_| old.ports != new.ports);
    let widened = widened.filter_map(|port| {
        let now = widest(new, port)?;
        // The program may have moved to another port behind the same published one.
        let before = widest(old, port).or_else(|| {
            let all = old.ports.iter().filter(|old| old.protocol == port.protocol);
            let places = all.flat_map(PortSpec::publications);
            places.filter(|old| old.port == now.port).max_by_key(reach)
        })?;
        (reach(&now) > reach(&before)).then(|| wider_address(key, &before, &now))
    });
    widened.chain(more_clients(key, old, new)).collect()
}

fn wider_address(key: &ServiceKey, before: &Publication, now: &Publication) -> Risk {
    let local = before.host_ip.as_deref().unwrap_or_default();
    let message = format!(
        "{key} answers at port {} on {}, and no longer only on {local}",
        now.port,
        now.host_ip.as_deref().unwrap_or("all addresses")
    );
    let subject = format!("{}:{}", key.name(), now.port);
    let fix = format!("publish the port only on {local}");
    Risk::new(RiskKind::OpenRoute, subject, message, fix)
}

fn more_clients(key: &ServiceKey, old: &ServiceSpec, new: &ServiceSpec) -> Option<Risk> {
    let mut places = new.ports.iter().flat_map(PortSpec::publications);
    let is_public = !new.traffic.http.is_empty() || places.any(|one| reach(&one) > Reach::Host);
    let list = loosened(&old.traffic, &new.traffic).filter(|_| is_public)?;
    let message = format!("{key} admits clients that its '{list}' keeps out now");
    let fix = format!("keep its '{list}'");
    Some(Risk::new(RiskKind::OpenRoute, key.name(), message, fix))
}

/// The name of the list that no longer keeps some client out.
fn loosened(old: &TrafficPolicy, new: &TrafficPolicy) -> Option<&'static str> {
    let includes = |list: &[Cidr], network: &Cidr| {
        let joined = Cidr::joined(list.iter().copied());
        joined.iter().any(|wide| wide.includes(network))
    };
    let everywhere = ["0.0.0.0/0", "::/0"].into_iter();
    let everywhere: Vec<Cidr> = everywhere.filter_map(|all| all.parse().ok()).collect();
    let admitted = if new.allow.is_empty() {
        &everywhere
    } else {
        &new.allow
    };
    let is_new = |network: &Cidr| !includes(&old.allow, network) && !includes(&new.deny, network);
    if !old.allow.is_empty() && admitted.iter().any(is_new) {
        return Some("allow");
    }
    let is_admitted = |network: &Cidr| {
        !includes(&new.deny, network) && admitted.iter().any(|own| own.overlaps(network))
    };
    old.deny.iter().any(is_admitted).then_some("deny")
}
