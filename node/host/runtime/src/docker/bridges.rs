//! One bridge per service network. Engines forward nothing between bridges, so containers on this host that share no
//! network cannot bypass the proxy to reach each other.
//!
//! A bridge is created on first use and removed when it has no containers, not even stopped ones, which may be started
//! again. It has the subnet of its network ([`segments`](super::segments)), or else one for this host alone
//! ([`subnets`](super::subnets)); for `default/default` that is Docker's default bridge. An internal bridge can
//! reach only this host ([`rules`](crate::network::rules)).

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::Ipv4Addr;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bollard::errors::Error;
use bollard::models::{
    ContainerCreateBody, ContainerSummary, EndpointIpamConfig, EndpointSettings, Ipam, IpamConfig,
    NetworkConnectRequest, NetworkCreateRequest, NetworkingConfig,
};
use bollard::query_parameters::ListNetworksOptions;
use dunlin_clients::mac_of;
use dunlin_state::model::{
    Cidr, DEFAULT_NETWORK, Ipv6Options, NetworkOptions, OwnAddress, ServiceKey,
};
use dunlin_workloads::Workload;
use tokio::sync::{Mutex, RwLock, RwLockReadGuard};
use tracing::{debug, warn};

use super::super::StartError;
use super::naming::{INTERNAL, Owner};
use super::start::{message, refused, status};
use super::subnets::{self, MemberAddresses, UsedSubnets};
use super::{Engine, Inner, podman, segments};
use crate::network::{has_ipv6, rules};

const OWN_BRIDGE: &str = "bridge";

/// Driver options of a bridge's device: its name and its MTU.
pub(super) const DEVICE: &str = "com.docker.network.bridge.name";
pub(super) const MTU: &str = "com.docker.network.driver.mtu";

/// Number of subnets to try for one bridge, because other programs on this host may take one concurrently.
const SUBNETS: usize = 8;

/// How long an empty bridge waits for the replicas of a suspected node.
const EXPECTED_FOR: Duration = Duration::from_secs(60);

/// Prevents bridges from being removed while containers are being attached to them.
#[derive(Debug, Default)]
pub(super) struct Bridges {
    in_use: RwLock<()>,
    making: Mutex<()>,
    /// The bridges that were made ahead of their containers, and when.
    expected: Mutex<BTreeMap<String, Instant>>,
    /// Set once the daemon knows other nodes.
    pub(super) members: OnceLock<Arc<dyn MemberAddresses>>,
}

/// The networks of a replica by full name, each with the replica's options for it.
pub(super) type Wanted = BTreeMap<String, NetworkOptions>;

/// The bridges of one container: the bridge that it is created in, and the others.
#[derive(Debug, Clone)]
pub(super) struct AttachedBridges {
    pub(super) first: String,
    pub(super) others: Vec<String>,
    /// The container's endpoint settings in each network.
    ends: BTreeMap<String, EndpointSettings>,
}

impl AttachedBridges {
    /// `None` if the engine's default bridge suffices.
    pub(super) fn of(
        owner: &Owner,
        wanted: &Wanted,
        own: &[&OwnAddress],
        is_podman: bool,
    ) -> Option<Self> {
        let ends = wanted.iter().map(|(network, options)| {
            match own.iter().find(|own| own.segment.network() == network) {
                Some(own) => (
                    owner.segment_name(&own.segment, options),
                    own_endpoint(own.ip, options),
                ),
                None => (
                    local_name(owner, network, options, is_podman),
                    endpoint(options),
                ),
            }
        });
        let ends: BTreeMap<String, EndpointSettings> = ends.collect();
        let mut others: Vec<String> = ends.keys().cloned().collect();
        others.iter().any(|name| name != OWN_BRIDGE).then(|| Self {
            first: others.remove(0),
            others,
            ends,
        })
    }

    pub(super) fn default_bridge() -> Self {
        Self {
            first: OWN_BRIDGE.to_owned(),
            others: Vec::new(),
            ends: BTreeMap::new(),
        }
    }

    /// Whether a container that was created with these bridges has the wanted own addresses.
    pub(super) fn has_addresses_of(&self, ends: &HashMap<String, EndpointSettings>) -> bool {
        segments::addresses(&self.ends) == segments::addresses(ends)
    }

    /// Makes the engine resolve a replica's names when this node cannot, so that containers on one host can at least
    /// find each other. The engine does that in user-defined networks, not on its default bridge.
    pub(super) fn call(&mut self, workload: &Workload) {
        let service = &workload.id.slot.service;
        let own = [
            service.name().to_owned(),
            format!("{}.{}", service.name(), service.namespace()),
        ];
        let names = own
            .into_iter()
            .chain(workload.spec.traffic.names.iter().cloned());
        let names: Vec<String> = names.collect();
        for (_, end) in self.ends.iter_mut().filter(|(room, _)| *room != OWN_BRIDGE) {
            end.aliases = Some(names.clone());
        }
    }

    /// Sets the networks of a container that is to be created.
    pub(super) fn apply(&self, body: &mut ContainerCreateBody) {
        let host = body.host_config.get_or_insert_default();
        host.network_mode = Some(self.first.clone());
        let end = self.ends.get(&self.first).cloned().unwrap_or_default();
        if end != EndpointSettings::default() {
            let ends = HashMap::from([(self.first.clone(), end)]);
            body.networking_config = Some(NetworkingConfig {
                endpoints_config: Some(ends),
            });
        }
    }

    pub(super) fn connect(&self, container: &str, room: &str) -> NetworkConnectRequest {
        let end = self.ends.get(room).cloned();
        NetworkConnectRequest {
            container: container.to_owned(),
            endpoint_config: end.filter(|end| *end != EndpointSettings::default()),
        }
    }
}

/// Whether this is the network of services that specify no network.
fn is_plain(network: &str, options: &NetworkOptions) -> bool {
    let own = ServiceKey::DEFAULT_NAMESPACE;
    network == format!("{own}/{DEFAULT_NETWORK}") && *options == NetworkOptions::default()
}

/// The name of a network's bridge if its addresses are valid only on this host. Podman isolates all bridges but its
/// default one.
pub(super) fn local_name(
    owner: &Owner,
    network: &str,
    options: &NetworkOptions,
    is_podman: bool,
) -> String {
    match is_plain(network, options) && !is_podman {
        true => OWN_BRIDGE.to_owned(),
        false => owner.network_name(network, options),
    }
}

fn own_endpoint(ip: Ipv4Addr, options: &NetworkOptions) -> EndpointSettings {
    EndpointSettings {
        mac_address: Some(mac_of(ip).map(|byte| format!("{byte:02x}")).join(":")),
        ..endpoint(&NetworkOptions {
            ipv4_address: Some(ip),
            ..options.clone()
        })
    }
}

fn endpoint(options: &NetworkOptions) -> EndpointSettings {
    let address = options.has_address().then(|| EndpointIpamConfig {
        ipv4_address: options.ipv4_address.map(|address| address.to_string()),
        ipv6_address: options.ipv6_address.map(|address| address.to_string()),
        ..EndpointIpamConfig::default()
    });
    EndpointSettings {
        ipam_config: address,
        ..EndpointSettings::default()
    }
}

impl Inner {
    /// Ensures that the bridges of a container exist. Returns them with a guard that prevents their removal until the
    /// container runs.
    pub(super) async fn attached(
        &self,
        engine: &Engine,
        workload: &Workload,
    ) -> Result<(Option<AttachedBridges>, RwLockReadGuard<'_, ()>), StartError> {
        let wanted = &workload.spec.attachments(&workload.id.slot.service);
        let in_use = self.bridges.in_use.read().await;
        // A rootless engine's bridges do not use the host's packet filter.
        let internal = wanted.iter().find(|(_, options)| options.internal);
        if let Some((network, _)) = internal.filter(|_| engine.rootless) {
            return Err(cannot_seal(network, "its container engine is rootless"));
        }
        let _one = self.bridges.making.lock().await;
        let mut own = Vec::new();
        for (network, options) in wanted {
            let local = local_name(&self.owner, network, options, engine.is_podman);
            let address = workload
                .addresses
                .iter()
                .find(|own| own.segment.network() == network);
            if let Some(address) = address
                && self.make_segment(engine, &address.segment, options).await?
            {
                own.push(address);
            } else if local != OWN_BRIDGE {
                self.make(engine, local, network, options).await?;
            }
        }
        let mut attached = AttachedBridges::of(&self.owner, wanted, &own, engine.is_podman);
        let mac = workload
            .spec
            .container
            .as_ref()
            .and_then(|options| options.mac_address.clone());
        if let Some(first) = attached
            .as_mut()
            .and_then(|all| all.ends.get_mut(&all.first))
        {
            first.mac_address = mac.or(first.mac_address.take());
        }
        if let Some(attached) = &attached {
            let mut expected = self.bridges.expected.lock().await;
            expected.retain(|name, _| !attached.ends.contains_key(name));
        }
        Ok((attached, in_use))
    }

    /// Creates the bridges of a replica that may come, and keeps the sweep from removing them meanwhile.
    pub(super) async fn expect_bridges(
        &self,
        engine: &Engine,
        workload: &Workload,
    ) -> Result<(), StartError> {
        let (attached, _in_use) = self.attached(engine, workload).await?;
        let mut expected = self.bridges.expected.lock().await;
        let names = attached.into_iter().flat_map(|all| all.ends.into_keys());
        expected.extend(names.map(|name| (name, Instant::now())));
        Ok(())
    }

    /// Creates a bridge unless it exists.
    pub(super) async fn make(
        &self,
        engine: &Engine,
        name: String,
        network: &str,
        options: &NetworkOptions,
    ) -> Result<(), StartError> {
        let device = options.internal.then(|| device(&name));
        if let Some(device) = &device {
            if engine.remote {
                return Err(cannot_seal(
                    network,
                    "its container engine may be on another host",
                ));
            }
            // Seal before the bridge exists, and on every call, because the host may have rebooted.
            let sealed = rules::seal(device, options.ipv6.is_some()).await;
            sealed.map_err(|error| cannot_seal(network, &error.to_string()))?;
        }
        if engine.client.inspect_network(&name, None).await.is_ok() {
            return Ok(());
        }
        let device = device.into_iter().map(|device| (DEVICE.to_owned(), device));
        let mtu = options.mtu.map(|mtu| (MTU.to_owned(), mtu.to_string()));
        let request = NetworkCreateRequest {
            name,
            driver: Some("bridge".to_owned()),
            labels: Some(self.owner.network_labels(network)),
            options: Some(device.chain(mtu).collect()),
            ..NetworkCreateRequest::default()
        };
        self.make_in_subnet(engine, (network, options), request)
            .await?;
        // From now on, the new bridge's addresses are recognised as container addresses.
        self.networks.list(engine).await;
        Ok(())
    }

    /// Creates a bridge with the requested subnet, or else with a free one.
    async fn make_in_subnet(
        &self,
        engine: &Engine,
        (network, options): (&str, &NetworkOptions),
        mut request: NetworkCreateRequest,
    ) -> Result<(), StartError> {
        let members = self.bridges.members.get().map(Arc::as_ref);
        let mut taken = UsedSubnets::of(engine, members).await;
        let is_fixed = options.fixed || options.has_address();
        let free = |subnet: Option<Cidr>| match subnet.and_then(|s| Some((s, taken.by(s)?))) {
            Some((subnet, by)) if is_fixed => Err(StartError::permanent(format!(
                "{by} has addresses of {subnet}, the subnet of the network {network}; remove that, or give \
                 the network another subnet"
            ))),
            Some((subnet, by)) => {
                warn!(%subnet, %by, network, "a network gets another subnet, since this one is taken");
                Ok(None)
            }
            None => Ok(subnet),
        };
        let mut wanted = free(options.subnet)?;
        let v6 = match &options.ipv6 {
            Some(_) if !engine.remote && !has_ipv6() => {
                warn!(
                    network,
                    "this host has no IPv6, so the network's containers have none"
                );
                None
            }
            Some(v6) => {
                let subnet = free(v6.subnet)?.or_else(|| subnets::unique_local(&request.name));
                subnet.map(|subnet| ipam_v6(subnet, v6))
            }
            None => None,
        };
        request.enable_ipv6 = v6.is_some().then_some(true);
        for _ in 0..SUBNETS {
            let subnet = wanted.take().or_else(|| taken.free());
            let v4 = subnet.map(|subnet| ipam(subnet, options));
            let all: Vec<IpamConfig> = v4.into_iter().chain(v6.clone()).collect();
            request.ipam = (!all.is_empty()).then(|| Ipam {
                config: Some(all),
                ..Ipam::default()
            });
            let created = match engine.is_podman && options.internal {
                true => podman::create_sealed(engine, &request).await,
                false => engine
                    .client
                    .create_network(request.clone())
                    .await
                    .map(drop),
            };
            let error = match created {
                Ok(()) => return Ok(()),
                // A bridge with this name already exists.
                Err(error) if status(&error) == Some(409) => return Ok(()),
                Err(error) => error,
            };
            match subnet.filter(|_| !is_fixed && subnets::is_taken(&message(&error))) {
                Some(subnet) => taken.add(subnet),
                None => return Err(no_room(network, &error)),
            }
        }
        Err(StartError::transient(format!(
            "others on this host have just taken each subnet that was free for the network {network}"
        )))
    }

    /// Connects a created container to its other networks.
    pub(super) async fn enter(
        &self,
        engine: &Engine,
        container: &str,
        attached: &AttachedBridges,
    ) -> Result<(), StartError> {
        for room in &attached.others {
            let request = attached.connect(container, room);
            let entered = engine.client.connect_network(room, request).await;
            entered.map_err(|error| refused("connect", &error))?;
        }
        Ok(())
    }

    /// Lists the engine networks that this daemon owns.
    pub(super) async fn bridges(
        &self,
        engine: &Engine,
    ) -> Result<Vec<bollard::models::Network>, Error> {
        let options = ListNetworksOptions {
            filters: Some(self.owner.filter()),
        };
        engine.client.list_networks(Some(options)).await
    }

    /// Removes this daemon's bridges that none of these containers uses, and restores the rules of the others.
    pub(super) async fn tear_down(&self, engine: &Engine, containers: &[ContainerSummary]) {
        self.note_missing(engine).await;
        self.networks.list(engine).await;
        self.sweep_returns().await;
        self.open_firewall(engine).await;
        podman::keep_isolation(engine).await;
        let alone = self.bridges.in_use.try_write();
        let Ok(networks) = self.bridges(engine).await else {
            return;
        };
        seal_again(&networks).await;
        self.keep_gateway_dns(containers).await;
        self.note_installed(engine).await;
        let Ok(_alone) = alone else {
            return;
        };
        let used: BTreeSet<&String> = containers
            .iter()
            .filter_map(|c| c.network_settings.as_ref()?.networks.as_ref())
            .flat_map(HashMap::keys)
            .collect();
        let mut expected = self.bridges.expected.lock().await;
        expected.retain(|name, since| since.elapsed() < EXPECTED_FOR && !used.contains(name));
        for network in networks {
            if network
                .name
                .as_ref()
                .is_some_and(|name| !used.contains(name) && !expected.contains_key(name))
            {
                remove(engine, &network).await;
            }
        }
    }
}

/// Removes a bridge. The engine refuses while a container runs on it.
pub(super) async fn remove(engine: &Engine, network: &bollard::models::Network) {
    let name = network.name.as_deref().unwrap_or_default();
    if let Err(error) = engine.client.remove_network(name).await {
        return debug!(name, %error, "a bridge could not be removed");
    }
    segments::remove_leftover(network).await;
    if let Some(device) = device_of(network) {
        rules::unseal(&device).await;
    }
}

/// Restores the seals of internal bridges. Other programs remove rules that they do not know: systemd-networkd does so
/// whenever it sets up a link.
async fn seal_again(networks: &[bollard::models::Network]) {
    for network in networks {
        let Some(device) = device_of(network) else {
            continue;
        };
        if let Err(error) = rules::seal(&device, network.enable_ipv6 == Some(true)).await {
            warn!(%error, device, "the containers of an internal network may reach the outside");
        }
    }
}

pub(super) fn device_under_docker(network: &bollard::models::Network) -> Option<String> {
    device_of(network).or_else(|| Some(format!("br-{}", network.id.as_ref()?.get(..12)?)))
}

/// The device name of a bridge that needs a seal. Podman does not list the option that names it.
pub(super) fn device_of(network: &bollard::models::Network) -> Option<String> {
    let listed = network.options.as_ref().and_then(|all| all.get(DEVICE));
    let internal = network
        .name
        .as_deref()
        .filter(|name| name.starts_with(INTERNAL));
    listed.cloned().or_else(|| internal.map(device))
}

/// The device name of an internal bridge, which must be known before the bridge exists. Linux allows 15 bytes.
fn device(bridge: &str) -> String {
    let hash = blake3::hash(bridge.as_bytes()).to_hex();
    format!("dl{}", &hash[..12])
}

fn ipam(subnet: Cidr, options: &NetworkOptions) -> IpamConfig {
    // The range and gateway of the requested subnet do not apply to a different subnet.
    let is_wanted = options.subnet == Some(subnet);
    IpamConfig {
        subnet: Some(subnet.to_string()),
        ip_range: options
            .ip_range
            .filter(|_| is_wanted)
            .map(|r| r.to_string()),
        gateway: options.gateway.filter(|_| is_wanted).map(|g| g.to_string()),
        ..IpamConfig::default()
    }
}

fn ipam_v6(subnet: Cidr, options: &Ipv6Options) -> IpamConfig {
    let is_wanted = options.subnet == Some(subnet);
    let range = options.ip_range.filter(|_| is_wanted);
    IpamConfig {
        subnet: Some(subnet.to_string()),
        ip_range: range.map(|range| range.to_string()),
        gateway: options.gateway.filter(|_| is_wanted).map(|g| g.to_string()),
        ..IpamConfig::default()
    }
}

fn cannot_seal(network: &str, why: &str) -> StartError {
    StartError::permanent(format!(
        "the network {network} is internal, and this host cannot keep its containers from the outside: {why}"
    ))
}

fn no_room(network: &str, error: &Error) -> StartError {
    match refused("make a bridge for", error) {
        StartError::Failed { reason, .. } if reason.contains("address pool") => {
            StartError::permanent(format!(
                "this host's container engine has no free subnet for the network {network}; give \
                 it more with 'default-address-pools' in its daemon.json, or remove unused \
                 networks (docker network prune): {reason}"
            ))
        }
        other => other,
    }
}

#[cfg(test)]
mod tests;
