//! The HTTP proxy gives its ports up to a service that publishes them, which then gets the requests for all host names.

use super::Escape;
use crate::desired::snapshot::Desired;
use crate::model::{ServiceKey, ServiceSpec};

const PORTS: [u16; 2] = [80, 443];

/// Refuses to take a port from the host names of others. A service keeps the ports that it has.
pub(super) fn check(
    current: &Desired,
    service: &ServiceKey,
    spec: &ServiceSpec,
) -> Result<(), Escape> {
    let published = |spec: &ServiceSpec| {
        let all = spec
            .ports
            .iter()
            .flat_map(|port| port.publications().map(|place| (port.protocol, place)));
        all.filter(|(_, place)| PORTS.contains(&place.port))
            .collect::<Vec<_>>()
    };
    let known = current.services.get(service);
    let held = known
        .map(|known| published(&known.spec))
        .unwrap_or_default();
    let Some((_, new)) = published(spec)
        .into_iter()
        .find(|port| !held.contains(port))
    else {
        return Ok(());
    };
    let is_shared = current.services.iter().any(|(other, known)| {
        other.namespace() != service.namespace() && !known.spec.traffic.http.is_empty()
    });
    match is_shared || !current.cluster_hosts().is_empty() {
        true => Err(Escape::ProxyPort(new.port)),
        false => Ok(()),
    }
}
