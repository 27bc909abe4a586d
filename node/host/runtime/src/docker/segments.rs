//! Bridges that have the same subnet on every host, so that the addresses of their containers are valid everywhere.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::OwnedFd;

use bollard::models::{ContainerInspectResponse, EndpointSettings, Network};
use dunlin_state::model::{Cidr, NetworkOptions, PacketFacts, Segment};
use futures::future::BoxFuture;
use tracing::{debug, warn};

use super::follow::is_alive;
use super::naming::segment_of;
use super::start::refused;
use super::subnets::{self, Holder};
use super::{DockerRuntime, Engine, Inner, bridges};
use crate::StartError;
use crate::network::tap;

impl DockerRuntime {
    /// The device of each segment's bridge; none while the engine does not answer.
    pub(super) async fn bridge_devices(&self) -> BTreeMap<Segment, String> {
        let Some(engine) = self.inner.client() else {
            return BTreeMap::new();
        };
        let networks = self.inner.bridges(&engine).await.unwrap_or_default();
        let devices = networks
            .iter()
            .filter_map(|one| Some((segment(one)?, device(one)?)));
        devices.collect()
    }

    /// The hardware addresses of running containers that are not made of their IPv4 addresses. Docker 28 draws one for
    /// each network that a container joins after its creation.
    pub(super) async fn odd_macs(&self) -> Option<BTreeMap<Ipv4Addr, String>> {
        let containers = self
            .inner
            .client()?
            .list(&self.inner.owner.filter())
            .await
            .ok()?;
        let ends = containers
            .into_iter()
            .filter_map(|one| one.network_settings?.networks);
        let macs = ends.flat_map(|all| all.into_values()).filter_map(|end| {
            let (ip, mac) = (
                end.ip_address?.parse().ok()?,
                end.mac_address?.to_ascii_lowercase(),
            );
            let is_valid =
                mac.len() == 17 && mac.chars().all(|c| c == ':' || c.is_ascii_hexdigit());
            let usual = dunlin_state::model::hardware_address(dunlin_clients::mac_of(ip));
            (is_valid && mac != usual).then_some((ip, mac))
        });
        Some(macs.collect())
    }

    pub(crate) fn packet_facts(&self) -> Option<PacketFacts> {
        let engine = self.inner.client()?;
        let obstacle = if engine.rootless {
            Some("its container engine is rootless".to_owned())
        } else if engine.remote {
            Some("its container engine is remote".to_owned())
        } else if self.inner.clients.range().is_none() {
            Some("its daemon does not manage the host's routes".to_owned())
        } else {
            tap::driver()
                .err()
                .map(|error| format!("it cannot open /dev/net/tun: {error}"))
        };
        Some(PacketFacts {
            obstacle,
            no_rules: self.rules_obstacle(),
            filters: self.inner.filters.found.borrow().clone(),
            taken: self.inner.networks.taken.borrow().clone(),
            ..with_pools(&engine)
        })
    }
}

fn with_pools(engine: &Engine) -> PacketFacts {
    let pools = engine
        .pools
        .iter()
        .copied()
        .filter(|pool| pool.address().is_ipv4());
    PacketFacts {
        pools: pools.take(PacketFacts::MAX_SUBNETS).collect(),
        ..PacketFacts::default()
    }
}

/// The parts of the ranges for segments that something else has on this host.
pub(super) fn taken(
    engine: &Engine,
    networks: &[Network],
    of_host: impl Iterator<Item = Cidr>,
) -> Vec<Cidr> {
    let mut taken: BTreeSet<Cidr> = networks
        .iter()
        .flat_map(subnets_of)
        .chain(of_host)
        .collect();
    for segment in networks.iter().filter_map(segment) {
        taken.remove(&segment.subnet);
    }
    let ranges = with_pools(engine).ranges();
    taken.retain(|subnet| ranges.iter().any(|range| range.overlaps(subnet)));
    taken.into_iter().take(PacketFacts::MAX_SUBNETS).collect()
}

fn segment(network: &Network) -> Option<Segment> {
    segment_of(network.name.as_ref()?)
        .filter(|segment| subnets_of(network).any(|subnet| subnet == segment.subnet))
}

fn subnets_of(network: &Network) -> impl Iterator<Item = Cidr> {
    let configs = network
        .ipam
        .iter()
        .flat_map(|ipam| ipam.config.iter().flatten());
    configs.filter_map(|config| config.subnet.as_ref()?.parse().ok())
}

/// The own addresses that a container has in these bridges, or gets at its start.
pub(super) fn addresses<'a>(
    ends: impl IntoIterator<Item = (&'a String, &'a EndpointSettings)>,
) -> BTreeSet<(Segment, Ipv4Addr)> {
    ends.into_iter()
        .filter_map(|(bridge, end)| {
            let asked = end
                .ipam_config
                .iter()
                .flat_map(|config| &config.ipv4_address);
            let ip = end
                .ip_address
                .iter()
                .chain(asked)
                .find_map(|text| text.parse().ok())?;
            Some((segment_of(bridge)?, ip))
        })
        .collect()
}

/// `None` if the container has ended already.
pub(super) fn of_running(found: &ContainerInspectResponse) -> Option<Vec<(Segment, Ipv4Addr)>> {
    let runs = found.state.as_ref()?.running?;
    let ends = found.network_settings.as_ref()?.networks.as_ref()?;
    runs.then(|| addresses(ends).into_iter().collect())
}

impl Inner {
    /// Ensures that the bridge of a segment exists. Returns false if the container needs a bridge of this host alone.
    pub(super) async fn make_segment(
        &self,
        engine: &Engine,
        segment: &Segment,
        options: &NetworkOptions,
    ) -> Result<bool, StartError> {
        let (name, network) = (self.owner.segment_name(segment, options), segment.network());
        if engine.client.inspect_network(&name, None).await.is_err() {
            let local = bridges::local_name(&self.owner, network, options, engine.is_podman);
            // Containers there would lose the way to their restarted neighbours.
            if self.has_containers_on(engine, &local).await? {
                return Ok(false);
            }
            // Stopped containers hold no subnet: they get new addresses when they start.
            for other in self.bridges(engine).await.unwrap_or_default() {
                let may_go = options.subnet.is_none() || other.name.as_ref() == Some(&local);
                if may_go && subnets_of(&other).any(|subnet| subnet.overlaps(&segment.subnet)) {
                    bridges::remove(engine, &other).await;
                }
            }
        }
        match self
            .make(engine, name, network, &exactly(segment.subnet, options))
            .await
        {
            Err(StartError::Failed {
                reason,
                permanent: true,
            }) => {
                warn!(
                    network,
                    reason, "other hosts will not reach the addresses of its containers here"
                );
                Ok(false)
            }
            made => made.map(|()| true),
        }
    }

    async fn has_containers_on(&self, engine: &Engine, bridge: &str) -> Result<bool, StartError> {
        let list = engine.list(&self.owner.filter()).await;
        let list = list.map_err(|error| refused("list the neighbours of", &error))?;
        let running = list
            .into_iter()
            .filter(|container| container.state.is_some_and(is_alive));
        Ok(running
            .filter_map(|container| container.network_settings?.networks)
            .any(|ends| ends.contains_key(bridge)))
    }
}

/// The options of a bridge that has this subnet or is not made.
fn exactly(subnet: Cidr, options: &NetworkOptions) -> NetworkOptions {
    let mut options = NetworkOptions {
        fixed: true,
        ..options.clone()
    };
    if let (None, IpAddr::V4(first)) = (options.subnet, subnet.address()) {
        options.subnet = Some(subnet);
        options.gateway = Some(Ipv4Addr::from_bits(first.to_bits() | 1));
        options.ip_range = Cidr::new(first.into(), subnet.prefix().max(Segment::RESERVED_PREFIX));
    }
    options
}

/// The device of a segment's bridge. Podman does not tell its name, and creates it with the first container.
fn device(network: &Network) -> Option<String> {
    let subnet = segment(network)?.subnet;
    let known = bridges::device_under_docker(network)?;
    let is_bridge = |name: &str| name == known || name.contains("podman");
    subnets::of_host()
        .into_iter()
        .find_map(|(routed, holder)| match holder {
            Holder::Device(name) if routed == subnet && is_bridge(&name) => Some(name),
            _ => None,
        })
}

/// Podman deletes a bridge's device with its last container, unless the TAP device is still a port of it then.
pub(super) async fn remove_leftover(network: &Network) {
    if let Some(device) = device(network)
        && let Err(error) = tap::delete(&device).await
    {
        debug!(device, %error, "the device of a removed bridge stays");
    }
}

impl dunlin_clients::Bridges for DockerRuntime {
    fn open(&self, segment: &Segment) -> io::Result<OwnedFd> {
        tap::open(segment)
    }

    fn attach<'a>(&'a self, wanted: &'a Segment) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            let engine = self.inner.client().ok_or(io::ErrorKind::NotFound)?;
            let networks = self
                .inner
                .bridges(&engine)
                .await
                .map_err(io::Error::other)?;
            let network = networks
                .iter()
                .find(|network| segment(network).as_ref() == Some(wanted));
            let bridge = network.and_then(device).ok_or(io::ErrorKind::NotFound)?;
            tap::attach(wanted, &bridge).await
        })
    }
}

#[cfg(test)]
mod tests {
    use dunlin_state::model::NodeId;

    use super::super::naming::Owner;
    use super::*;

    #[test]
    fn the_name_of_a_bridge_tells_its_segment() {
        let owner = Owner::new("cluster", NodeId::from_bytes([1; 32]));
        let internal = NetworkOptions {
            internal: true,
            ..NetworkOptions::default()
        };
        for network in ["default/default", "my-shop/back_end.2-a", "*/all_1"] {
            for options in [&NetworkOptions::default(), &internal] {
                let segment = Segment {
                    name: Segment::name_of(network, options),
                    subnet: "172.26.4.0/22".parse().unwrap(),
                };
                assert_eq!(
                    segment_of(&owner.segment_name(&segment, options)),
                    Some(segment)
                );
                assert_eq!(segment_of(&owner.network_name(network, options)), None);
            }
        }
    }
}
