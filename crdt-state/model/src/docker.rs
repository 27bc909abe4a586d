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
    /// The device that the nodes of admins and operators have. Earlier releases reject a new constraint key.
    pub const MANAGER: &str = "manager";
}

impl ServiceSpec {
    /// Whether the service was created through Docker's API, so that Swarm's defaults apply.
    pub fn is_of_swarm(&self) -> bool {
        self.policy
            .docker
            .as_ref()
            .is_some_and(|record| !record.id.is_empty())
    }
}
