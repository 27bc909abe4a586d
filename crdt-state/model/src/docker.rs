//! What Docker's API adds to a service's specification.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{NodeId, ServiceSpec};

/// A service as a client of Docker's API has written it. Clients edit this form, send it back and compare it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct DockerRecord {
    /// Swarm's id of the service. Empty if another front has created the service.
    pub id: String,
    /// Swarm's name of the service.
    pub name: String,
    /// When the service was created, in milliseconds since the Unix epoch.
    pub created: u64,
    /// Swarm's specification, in JSON.
    pub sent: String,
    /// The merge patch from `sent` to the preceding specification; empty if there is none.
    pub previous: String,
    /// A hash of the translation of `sent`. It no longer matches once another front has changed the service.
    pub basis: String,
    /// Whether a client's rollback has written this record.
    pub rollback: bool,
    /// The volumes that container engines had before the service, each with its nodes.
    pub engine_volumes: BTreeMap<String, Vec<NodeId>>,
}

impl DockerRecord {
    /// The source of a bind mount that stands for Docker's API with the containers of all nodes.
    pub const CLUSTER_SOCKET: &str = "/run/dunlin/docker.sock";
    /// Likewise, with only the containers of the replica's node.
    pub const NODE_SOCKET: &str = "/run/dunlin/docker-node.sock";
    /// The driver of a volume that the container engine has under the same name.
    pub const ENGINE_VOLUME: &str = "dunlin-engine";
    /// The device that the nodes of admins and operators have.
    pub const MANAGER: &str = "manager";
    /// The prefix of the source of a mount with the driver [`Self::ENGINE_VOLUME`]. Nodes report it, and it must not pass
    /// for the cluster's data.
    pub const OF_ENGINE: &str = "docker-volume.";
    /// Stacks exist only as this label.
    pub const STACK: &str = "com.docker.stack.namespace";
    /// The label with which a service of a stack lets Dunlin's proxy follow the labels of other proxies.
    pub const PROXY: &str = "dunlin.proxy";
    /// The beginning of the edition of a service whose update was forced.
    pub const FORCED: &str = "forced ";
    /// A label that only `docker stack deploy` sets.
    pub const STACK_IMAGE: &str = "com.docker.stack.image";
    /// The label of a secret or config with the name that Docker's client has given.
    pub const ITEM_NAME: &str = "dunlin.docker-name";
    /// The prefix of the names of the configs that record overlay networks.
    pub const NETWORK: &str = "overlay-network.";
}

/// Compose and Swarm read the same file differently. A project keeps the reading of its first deploy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Dialect {
    Compose,
    Swarm,
}

impl Dialect {
    /// The dialect of the project with these services. If they mix both, Swarm's wins.
    pub fn of<'a>(services: impl Iterator<Item = &'a ServiceSpec>) -> Option<Self> {
        let dialects = services.filter_map(|spec| match spec.mentions(DockerRecord::STACK_IMAGE) {
            true => Some(Self::Swarm),
            false => (!spec.is_of_swarm() && !spec.is_of_kubernetes()).then_some(Self::Compose),
        });
        dialects.max()
    }
}

impl ServiceSpec {
    /// Swarm keeps the labels of a service apart from those of its containers. This has both.
    pub fn all_labels(&self) -> BTreeMap<String, String> {
        #[derive(Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct Sent {
            labels: BTreeMap<String, String>,
        }
        let sent = self
            .policy
            .docker
            .iter()
            .filter_map(|record| serde_json::from_str::<Sent>(&record.sent).ok());
        self.labels
            .clone()
            .into_iter()
            .chain(sent.flat_map(|sent| sent.labels))
            .collect()
    }

    /// Whether a client of Docker's API has sent this label. It is quicker than [`Self::all_labels`].
    pub fn mentions(&self, label: &str) -> bool {
        self.policy
            .docker
            .as_ref()
            .is_some_and(|record| record.sent.contains(&format!("\"{label}\":")))
    }

    /// The driver of a mount whose data the container engine manages.
    pub fn driver_of(&self, mount: &super::VolumeMount) -> Option<&super::VolumeDriver> {
        self.container.as_ref()?.volume_drivers.get(&mount.source)
    }

    /// Whether a driver has the data of this mount, so that no node records it. A volume that an engine had before the
    /// service keeps its record, which protects it from a prune.
    pub fn is_left_to_driver(&self, mount: &super::VolumeMount) -> bool {
        let driver = self.driver_of(mount);
        mount.allow_empty && driver.is_some_and(|one| one.driver != DockerRecord::ENGINE_VOLUME)
    }

    /// The volumes of a slot that its node records.
    pub fn recorded_volumes(&self, slot: &super::SlotId) -> impl Iterator<Item = super::VolumeId> {
        let mounts = self.volumes.iter();
        let own = mounts.filter(|mount| !self.is_left_to_driver(mount));
        own.filter_map(move |mount| mount.volume(slot))
    }

    /// Whether the service was created through Docker's API, so that Swarm's defaults apply.
    pub fn is_of_swarm(&self) -> bool {
        self.policy
            .docker
            .as_ref()
            .is_some_and(|record| !record.id.is_empty())
    }
}
