//! Asks the router to forward the membership port, once a member is reached only through a relay.
//!
//! It tries PCP and NAT-PMP, then UPnP, and only with the default gateway. A mapping that is not renewed expires,
//! unless the router has only permanent ones.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::num::NonZeroU16;
use std::time::Duration;

use crab_nat::{GatewayAddress, InternetProtocol, PortMapping, PortMappingOptions, TimeoutConfig};
use dunlin_base::host::addresses;
use dunlin_gossip::net::Tunnel;
use igd_next::{AddAnyPortError, PortMappingProtocol, SearchOptions};

const LIFETIME_S: u32 = 1_800;

/// Time between attempts. It allows two renewals to fail, and finds a new router soon enough.
const AGAIN: Duration = Duration::from_secs(LIFETIME_S as u64 / 4);

/// Time for a router on the local network to answer.
const PATIENCE: Duration = Duration::from_millis(250);
const SEARCH: Duration = Duration::from_secs(2);

/// Never returns.
pub(super) async fn keep(tunnel: &Tunnel, port: NonZeroU16) {
    tunnel.mapping_needed().await;
    let (mut lease, mut mapped) = (None, None);
    loop {
        let before = mapped;
        mapped = match addresses::gateway() {
            Some(way) => map(way, port, (&mut lease, before)).await,
            None => None,
        };
        if let Some(outside) = mapped.filter(|_| mapped != before) {
            tracing::info!("the router forwards its UDP port {outside} to this node");
        }
        tunnel.set_mapping(mapped);
        tokio::time::sleep(AGAIN).await;
    }
}

/// Makes or renews a mapping, and returns its outside port.
async fn map(
    (router, own): (Ipv4Addr, IpAddr),
    port: NonZeroU16,
    (lease, before): (&mut Option<PortMapping>, Option<u16>),
) -> Option<u16> {
    let gateway = GatewayAddress::IpV4(router);
    let is_renewed = match lease {
        Some(lease) => IpAddr::from(lease.gateway()) == router && lease.renew().await.is_ok(),
        None => false,
    };
    if !is_renewed {
        let options = PortMappingOptions {
            external_port: None,
            lifetime_seconds: Some(LIFETIME_S),
            timeout_config: Some(TimeoutConfig {
                initial_timeout: PATIENCE,
                max_retries: 1,
                max_retry_timeout: None,
            }),
        };
        let made = PortMapping::new(gateway, own, InternetProtocol::Udp, port, options).await;
        *lease = made
            .inspect_err(|error| tracing::debug!(%error, "no port mapping"))
            .ok();
    }
    if let Some(lease) = lease {
        return Some(lease.external_port().get());
    }
    let own = SocketAddr::new(own, port.get());
    let asking = tokio::task::spawn_blocking(move || by_upnp(router, own, before));
    let mapped = asking.await.ok()?;
    mapped
        .inspect_err(|error| tracing::debug!(%error, "no port mapping by UPnP"))
        .ok()
}

fn by_upnp(router: Ipv4Addr, own: SocketAddr, before: Option<u16>) -> Result<u16, String> {
    let mut options = SearchOptions::default();
    options.bind_addr = SocketAddr::new(own.ip(), 0);
    options.timeout = Some(SEARCH);
    options.single_search_timeout = Some(SEARCH);
    let found = igd_next::search_gateway(options).map_err(|error| error.to_string())?;
    if found.addr.ip() != router {
        return Err(format!("{} is not this host's router", found.addr.ip()));
    }
    let udp = PortMappingProtocol::UDP;
    let this = |port, seconds| found.add_port(udp, port, own, seconds, "dunlin").is_ok();
    let any = |seconds| found.add_any_port(udp, own, seconds, "dunlin");
    lease(this, any, before, own.port()).map_err(|error| error.to_string())
}

/// `this` maps a given outside port for so many seconds, and `any` lets the router choose one.
fn lease(
    this: impl Fn(u16, u32) -> bool,
    any: impl Fn(u32) -> Result<u16, AddAnyPortError>,
    before: Option<u16>,
    own: u16,
) -> Result<u16, AddAnyPortError> {
    const PERMANENT: u32 = 0;
    match before
        .filter(|port| this(*port, LIFETIME_S))
        .map_or_else(|| any(LIFETIME_S), Ok)
    {
        // Always the same few ports, so that restarts do not fill the router's table.
        Err(AddAnyPortError::OnlyPermanentLeasesSupported) => {
            let mut ports = before.into_iter().chain((own..=u16::MAX).take(16));
            ports
                .find(|port| this(*port, PERMANENT))
                .ok_or(AddAnyPortError::NoPortsAvailable)
        }
        leased => leased,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_router_without_leases_gets_a_permanent_mapping() {
        let this = |port, seconds| port != 7_000 && seconds == 0;
        let permanent = |_| Err(AddAnyPortError::OnlyPermanentLeasesSupported);
        assert_eq!(lease(this, permanent, None, 7_000).ok(), Some(7_001));
        assert_eq!(lease(this, permanent, Some(7_005), 7_000).ok(), Some(7_005));
        let refuses = |_| Err(AddAnyPortError::ActionNotAuthorized);
        assert!(lease(this, refuses, None, 7_000).is_err());
    }
}
