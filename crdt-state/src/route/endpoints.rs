//! Projects named endpoints to routes of their own, so that the proxies treat them like services.

use dunlin_model::route::{Backend, Members, RouteTable, ServiceRoute};

use super::{insert, is_coming};
use crate::model::{
    Balance, Claim, Endpoint, NamedEndpoint, NodeId, Phase, PortSpec, ServiceKey, Slot,
};

pub(super) fn add_routes(table: &mut RouteTable) {
    for (member, route) in &table.services {
        for (name, part) in &route.traffic.endpoints {
            if let Ok(name) = ServiceKey::new(member.namespace(), name) {
                table
                    .endpoints
                    .entry(name)
                    .or_default()
                    .insert(member.clone(), part.clone());
            }
        }
    }
    for (name, members) in &table.endpoints {
        let mut route = ServiceRoute::default();
        for (member, part) in members {
            let Some(member) = table.services.get_mut(member) else {
                continue;
            };
            route.networks.extend(member.networks.iter().cloned());
            route.traffic.drain_ms = route.traffic.drain_ms.max(member.traffic.drain_ms);
            if part.sticky {
                route.traffic.balance = Balance::SourceHash;
            }
            for port in &part.ports {
                if !route
                    .ports
                    .iter()
                    .any(|known| (known.target, known.protocol) == (port.port, port.protocol))
                {
                    route.ports.push(PortSpec {
                        target: port.port,
                        protocol: port.protocol,
                        ..PortSpec::default()
                    });
                }
            }
            if differs_from_member(members) {
                take_entrances(name.name(), part, member, &mut route);
            }
        }
        table.services.insert(name.of_endpoint(), route);
    }
}

fn differs_from_member(members: &Members) -> bool {
    members.len() > 1
        || members
            .values()
            .any(|part| part.slot.is_some() || part.sticky)
}

/// Takes over the published ports and HTTP routes that each member holds for the whole endpoint.
fn take_entrances(
    name: &str,
    part: &NamedEndpoint,
    member: &mut ServiceRoute,
    route: &mut ServiceRoute,
) {
    for named in &part.ports {
        let through = member.traffic.http.extract_if(.., |http| {
            http.endpoint == name && http.port == Some(named.target)
        });
        for mut http in through {
            http.port = Some(named.port);
            if !route.traffic.http.contains(&http) {
                route.traffic.http.push(http);
            }
        }
        let is = |port: &PortSpec, number| (port.target, port.protocol) == (number, named.protocol);
        if let Some(published) = named.published
            && let Some(held) = member.ports.iter_mut().find(|port| is(port, named.target))
            && let Some(own) = route.ports.iter_mut().find(|port| is(port, named.port))
            && held.publications().any(|place| place.port == published)
        {
            held.published.take_if(|port| *port == published);
            held.also.retain(|place| place.port != published);
            own.published = Some(published);
        }
    }
}

pub(super) fn add_claim(
    table: &mut RouteTable,
    (node, serving): (NodeId, bool),
    claim: &Claim,
    (name, part): (&String, &NamedEndpoint),
    retires: bool,
) {
    let (member, slot) = (&claim.slot.service, claim.slot.slot);
    let name = ServiceKey::new(member.namespace(), name).ok();
    let route = name.and_then(|name| table.services.get_mut(&name.of_endpoint()));
    let Some(route) = route.filter(|_| part.slot.is_none_or(|only| slot == Slot::Replica(only)))
    else {
        return;
    };
    let is_backend = claim.phase == Phase::Running && (claim.ready || part.unready);
    route.coming |= !is_backend && serving && is_coming(claim);
    if !is_backend && !retires {
        return;
    }
    let endpoints = part.ports.iter().filter_map(|port| {
        let address = claim
            .endpoints
            .iter()
            .find_map(|end| end.at(port.protocol, port.target))?;
        Some(Endpoint {
            target: port.port,
            protocol: port.protocol,
            address,
            more: 0,
        })
    });
    // Proxies name a backend by slot, node and epoch, which replicas of two members may have in common.
    let [a, b, c, d, ..] = *blake3::hash(member.as_str().as_bytes()).as_bytes();
    let epoch = claim.epoch ^ (u64::from(u32::from_be_bytes([a, b, c, d])) << 20);
    let backend = Backend {
        slot,
        node,
        epoch,
        endpoints: endpoints.collect(),
    };
    if retires {
        route.retiring.push(backend);
    } else {
        insert(route, backend, serving);
    }
}
