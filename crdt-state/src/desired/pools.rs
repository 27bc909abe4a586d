//! What a node is for. Only records of admins count, and nothing that the node says about itself.

use std::collections::BTreeSet;

use dunlin_trust::{PublicKey, Role};

use super::trust::{InviteRecord, TrustRecords};
use crate::model::{ANY_POOL, DEFAULT_POOL, NodeId, PanelSite};

impl InviteRecord {
    /// The label of a ticket's record that names the pool of its hosts.
    pub const POOL: &str = "dunlin.pool";

    pub fn pool(&self) -> &str {
        self.labels
            .get(Self::POOL)
            .map_or(DEFAULT_POOL, String::as_str)
    }
}

impl TrustRecords {
    pub fn role_of(&self, node: NodeId) -> &Role {
        self.roles
            .get(&PublicKey(*node.as_bytes()))
            .map_or(&Role::Node, |record| &record.role)
    }

    pub fn nodes(&self) -> impl Iterator<Item = NodeId> + use<> {
        self.members()
            .into_iter()
            .map(|key| NodeId::from_bytes(key.0))
    }

    fn is_in(&self, node: NodeId, pools: &BTreeSet<String>) -> bool {
        self.settings
            .pool(node)
            .is_some_and(|pool| pools.contains(pool) || pools.contains(ANY_POOL))
    }

    pub fn may_run(&self, node: NodeId, namespace: &str) -> bool {
        !self.settings.is_tight() || self.is_in(node, &self.settings.rights(namespace).pools)
    }

    /// Whether the node may have the namespace's variables, images, logs and backups.
    pub fn may_know(&self, node: NodeId, namespace: &str) -> bool {
        self.may_run(node, namespace) || self.role_of(node).may_write_in(namespace)
    }

    pub fn all_may_know(&self, namespace: &str) -> bool {
        !self.settings.is_tight() || self.nodes().all(|node| self.may_know(node, namespace))
    }

    /// Whether the node may answer for the namespace's host names. The panel's node sees the tokens of admins.
    pub fn may_serve(&self, node: NodeId, namespace: &str) -> bool {
        match self.settings.is_tight() && namespace == PanelSite::NAMESPACE {
            true => *self.role_of(node) == Role::Admin,
            false => {
                self.may_know(node, namespace)
                    || self.is_in(node, &self.settings.rights(namespace).ingress)
            }
        }
    }
}
