//! Ensures that each published host port belongs to one service.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::snapshot::Desired;
use crate::model::{HostPort, PortSpec, Publication, PublishMode, ServiceKey, ServiceSpec};

/// The services that publish each port, so that a large deploy does not compare its ports with all others.
#[derive(Debug, Default)]
pub struct PublishedPorts(BTreeMap<HostPort, BTreeSet<ServiceKey>>);

impl PublishedPorts {
    pub fn of(desired: &Desired) -> Self {
        let mut all = Self::default();
        for (service, known) in desired
            .services
            .iter()
            .filter(|(key, _)| !key.is_instance())
        {
            all.add(service, &known.spec);
        }
        all
    }

    pub(super) fn add(&mut self, service: &ServiceKey, spec: &ServiceSpec) {
        for (port, _, _) in publications(spec) {
            let holders = self.0.entry(port).or_default();
            holders.insert(service.clone());
        }
    }

    /// A port in `spec` that another service already publishes, and that service. Every node serves the published
    /// ports, so each port belongs to one service; only the two sides of a partition can assign one twice. Two services
    /// may publish the same port in host mode, because placement keeps them on different nodes. The members of a named
    /// endpoint share its ports.
    pub fn clash<'a>(
        &'a self,
        desired: &Desired,
        (service, spec): (&ServiceKey, &ServiceSpec),
    ) -> Option<(HostPort, &'a ServiceKey)> {
        publications(spec).find_map(|(port, wanted, mode)| {
            let mut holders = self.0.get(&port)?.iter();
            let holder = holders.find(|other| {
                // An earlier command may have removed the port from that service.
                let held = desired.services.get(*other);
                let is_shared = other.namespace() == service.namespace()
                    && spec.endpoint_at(port).is_some_and(|name| {
                        held.is_some_and(|held| held.spec.endpoint_at(port) == Some(name))
                    });
                let mut held = held.into_iter().flat_map(|held| publications(&held.spec));
                **other != service.template()
                    && !is_shared
                    && held.any(|(held, place, other)| {
                        held == port && meet((&wanted, mode), (&place, other))
                    })
            });
            holder.map(|holder| (port, holder))
        })
    }
}

fn publications(
    spec: &ServiceSpec,
) -> impl Iterator<Item = (HostPort, Publication, PublishMode)> + '_ {
    let of = |port: &PortSpec, place: Publication| {
        let at = HostPort {
            port: place.port,
            protocol: port.protocol,
        };
        (at, place, port.publish_mode)
    };
    let ports = spec.ports.iter();
    ports.flat_map(move |port| port.publications().map(move |place| of(port, place)))
}

/// Whether two publications of the same port number conflict.
fn meet(a: (&Publication, PublishMode), b: (&Publication, PublishMode)) -> bool {
    let both_host = a.1 == PublishMode::Host && b.1 == PublishMode::Host;
    // All spellings of "all addresses" are equivalent, and overlap with every specific address.
    let particular = |place: &Publication| {
        let ip = place.host_ip.as_ref()?.parse::<IpAddr>().ok()?;
        (!ip.is_unspecified()).then_some(ip)
    };
    let same_address = match (particular(a.0), particular(b.0)) {
        (Some(a), Some(b)) => a == b,
        (None, _) | (_, None) => true,
    };
    same_address && !both_host
}
