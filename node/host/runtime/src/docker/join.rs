//! Containers that share another container's network, PID or IPC namespace: `network_mode: service:vpn`.
//!
//! The specification places both on one node. The engine knows containers, not services, so the container to join is
//! looked up when a replica starts. When that container exits, the joined container has lost its network permanently
//! and is stopped too. It is then restarted like any other replica that has exited.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use bollard::models::{ContainerCreateBody, ContainerInspectResponse, EndpointSettings};
use bollard::query_parameters::StopContainerOptions;
use dunlin_state::model::{ContainerOptions, NetworkMode, ServiceKey, ServiceSpec, SlotId};
use dunlin_workloads::Workload;
use futures::FutureExt as _;
use futures::future::{BoxFuture, select_all};
use tracing::info;

use super::super::{Ending, StartError};
use super::follow::is_alive;

use super::start::refused;
use super::{Engine, Inner};

/// Prefix of the id of a container that shares its namespace.
const OF_CONTAINER: &str = "container:";

/// Grace period in seconds for a container that has lost its network.
const GRACE_S: i32 = 10;

/// How long a replica waits for those that it could join and that are starting.
const PARTNER_STARTS: Duration = Duration::from_secs(15);
/// Default network of containers.
const OWN_BRIDGE: &str = "bridge";

/// The containers to join, keyed by the service names in the specification.
pub(super) type Joined = BTreeMap<String, String>;

/// Adds the containers to join to the create request. The container's network must already be chosen.
pub(super) fn apply(joined: &Joined, spec: &ServiceSpec, body: &mut ContainerCreateBody) {
    let Some(options) = spec.container.as_deref() else {
        return;
    };
    let host = body.host_config.get_or_insert_default();
    let of = |name: &str| Some(format!("{OF_CONTAINER}{}", joined.get(name)?));
    if let Some(NetworkMode::Service(name)) = &options.network_mode {
        host.network_mode = of(name);
    }
    let named = |mode: &Option<String>| {
        let name = mode.as_ref()?.strip_prefix(ContainerOptions::OF_SERVICE)?;
        of(name)
    };
    if let Some(ipc) = named(&options.ipc) {
        host.ipc_mode = Some(ipc);
    }
    if let Some(pid) = named(&options.pid) {
        host.pid_mode = Some(pid);
    }
    if let Some(address) = &options.mac_address
        && options.network_mode.is_none()
    {
        let network = host
            .network_mode
            .as_deref()
            .unwrap_or(OWN_BRIDGE)
            .to_owned();
        let ends = body.networking_config.get_or_insert_default();
        let ends = ends.endpoints_config.get_or_insert_default();
        ends.entry(network).or_default().mac_address = Some(address.clone());
    }
}

/// A running container of this node.
struct Candidate {
    slot: SlotId,
    container: String,
    /// The container whose network it shares.
    joins: Option<String>,
}

/// The containers that slots have chosen to join. The engine does not list the choice of a replica that is starting.
#[derive(Default)]
pub(super) struct Partners(Mutex<BTreeSet<(SlotId, String)>>);

impl Partners {
    /// Chooses the replica of a service that the fewest other replicas of the joining service have.
    fn choose(&self, workload: &Workload, name: &str, running: &[Candidate]) -> Option<String> {
        let own = &workload.id.slot;
        let wanted = ServiceKey::new(own.service.namespace(), name).ok()?;
        let mut candidates = running.iter().filter(|one| one.slot.service == wanted);
        if wanted.is_companion() || wanted == workload.replica().slot.service {
            return candidates
                .find(|one| one.slot.slot == own.slot)
                .map(|one| one.container.clone());
        }
        let mut chosen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        chosen.retain(|(_, container)| running.iter().any(|one| one.container == *container));
        let is_sibling = |slot: &SlotId| slot.service == own.service && slot != own;
        let best = candidates.min_by_key(|one| {
            let joined = running.iter().filter(|other| {
                is_sibling(&other.slot) && other.joins.as_ref() == Some(&one.container)
            });
            let promised = chosen
                .iter()
                .filter(|(slot, container)| is_sibling(slot) && *container == one.container);
            (
                joined.count(),
                promised.count(),
                !chosen.contains(&(own.clone(), one.container.clone())),
                one.slot.slot != own.slot,
            )
        })?;
        chosen.insert((own.clone(), best.container.clone()));
        Some(best.container.clone())
    }
}

impl Inner {
    /// Finds the containers that a replica shares namespaces with.
    pub(super) async fn joined(
        &self,
        engine: &Engine,
        workload: &Workload,
    ) -> Result<Joined, StartError> {
        let options = workload.spec.container.as_deref();
        let names: Vec<&str> = options.into_iter().flat_map(|o| o.joined()).collect();
        if names.is_empty() {
            return Ok(Joined::new());
        }
        // Otherwise all would join the replica that has started first.
        let own = &workload.id.slot.service;
        let is_coming = |name: &&str| {
            ServiceKey::new(own.namespace(), name).is_ok_and(|key| {
                self.waiters
                    .is_starting_any(&super::naming::name_of_service(&key))
            })
        };
        let began = Instant::now();
        while workload.spec.pod.is_none()
            && began.elapsed() < PARTNER_STARTS
            && names.iter().any(is_coming)
        {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let list = engine.list(&self.owner.filter()).await;
        let list = list.map_err(|error| refused("list the containers to join for", &error))?;
        let running = list.into_iter().filter_map(|container| {
            let labelled = self.owner.read(&container.labels?, None)?;
            let alive = container.state.is_some_and(is_alive);
            let network = container.host_config.and_then(|host| host.network_mode);
            let joins = network.and_then(|mode| Some(mode.strip_prefix(OF_CONTAINER)?.to_owned()));
            alive.then_some(Candidate {
                slot: labelled.id.slot,
                container: container.id?,
                joins,
            })
        });
        let running: Vec<Candidate> = running.collect();
        let found = names.into_iter().map(|name| {
            let container = self
                .partners
                .choose(workload, name, &running)
                .ok_or_else(|| {
                    StartError::transient(format!(
                        "no replica of {name}, which it joins, runs here yet"
                    ))
                })?;
            Ok((name.to_owned(), container))
        });
        found.collect()
    }

    /// Waits for a container to exit. If a container that it has joined exits first, stops this one too.
    pub(super) fn tied(
        &self,
        engine: &Engine,
        found: &ContainerInspectResponse,
        ended: BoxFuture<'static, Ending>,
    ) -> BoxFuture<'static, Ending> {
        let others: Vec<_> = joined_by(found)
            .iter()
            .map(|other| self.waiters.wait(other))
            .collect();
        let (Some(container), false) = (found.id.clone(), others.is_empty()) else {
            return ended;
        };
        let (client, detached) = (engine.client.clone(), self.detached.clone());
        async move {
            let mut ended = ended;
            tokio::select! {
                biased;
                ending = &mut ended => return ending,
                _first = select_all(others) => {}
            }
            info!(
                container,
                "the container that it has joined has ended, so it is ended too"
            );
            let _unwatched = detached.send(container.clone());
            let options = StopContainerOptions {
                t: Some(GRACE_S),
                ..StopContainerOptions::default()
            };
            // If the stop fails, the container keeps running, and its clients will notice the failure.
            let _stopped = client.stop_container(&container, Some(options)).await;
            ended.await
        }
        .boxed()
    }

    /// The address of a container that has none of its own: that of the container it shares a network with, or the
    /// host's.
    pub(super) async fn address_of(
        &self,
        engine: &Engine,
        found: &ContainerInspectResponse,
    ) -> Option<IpAddr> {
        let mode = found.host_config.as_ref()?.network_mode.as_deref()?;
        if mode == "host" {
            return Some(self.host_address);
        }
        let other = engine
            .inspect(mode.strip_prefix(OF_CONTAINER)?)
            .await
            .ok()?;
        let networks = other.network_settings?.networks?;
        let networks: BTreeMap<String, EndpointSettings> = networks.into_iter().collect();
        let mut addresses = networks.into_values().filter_map(|end| end.ip_address);
        addresses.find_map(|address| address.parse().ok())
    }
}

impl super::DockerRuntime {
    /// Completes when a container that this one has joined has ended.
    pub(crate) fn detached(&self, container: String) -> BoxFuture<'static, ()> {
        // The sender keeps the channel open.
        let sender = self.inner.detached.clone();
        let mut all = sender.subscribe();
        async move {
            while all.recv().await.as_ref() != Ok(&container) {}
            drop(sender);
        }
        .boxed()
    }
}

/// The containers that this container shares namespaces with.
fn joined_by(found: &ContainerInspectResponse) -> Vec<String> {
    let Some(host) = &found.host_config else {
        return Vec::new();
    };
    let modes = [&host.network_mode, &host.pid_mode, &host.ipc_mode];
    let named = modes.into_iter().flatten();
    let ids = named.filter_map(|mode| mode.strip_prefix(OF_CONTAINER));
    ids.map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use bollard::models::HostConfig;

    use super::*;

    #[test]
    fn the_engine_gets_containers_and_not_services() {
        let options = serde_json::json!({
            "network_mode": {"service": "vpn"}, "pid": "service:vpn", "ipc": "host",
        });
        let spec = ServiceSpec {
            container: serde_json::from_value(options).unwrap(),
            ..ServiceSpec::default()
        };
        let mut body = ContainerCreateBody::default();
        let joined = Joined::from([("vpn".to_owned(), "abc".to_owned())]);
        apply(&joined, &spec, &mut body);
        let host = body.host_config.unwrap();
        assert_eq!(host.network_mode.as_deref(), Some("container:abc"));
        assert_eq!(host.pid_mode.as_deref(), Some("container:abc"));
        assert_eq!(host.ipc_mode, None, "that is no service");
        let found = ContainerInspectResponse {
            host_config: Some(host),
            ..ContainerInspectResponse::default()
        };
        assert_eq!(joined_by(&found), ["abc", "abc"]);
    }

    #[test]
    fn a_hardware_address_belongs_to_the_first_network() {
        let options = serde_json::json!({"mac_address": "02:42:ac:11:00:03"});
        let spec = ServiceSpec {
            container: serde_json::from_value(options).unwrap(),
            ..ServiceSpec::default()
        };
        let mut body = ContainerCreateBody {
            host_config: Some(HostConfig {
                network_mode: Some("dunlin-x-shop.default".to_owned()),
                ..HostConfig::default()
            }),
            ..ContainerCreateBody::default()
        };
        apply(&Joined::new(), &spec, &mut body);
        let networks = body.networking_config.unwrap().endpoints_config.unwrap();
        assert!(
            networks.contains_key("dunlin-x-shop.default"),
            "{networks:?}"
        );
    }
}
