//! Tells the [translation of calls](crate::network::translation) which containers run, and whether this host allows it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bollard::models::ContainerInspectResponse;
use dunlin_clients::Origin;
use dunlin_state::model::{ContainerOptions, Networks, NodeId, SlotId};

use super::{DockerRuntime, Engine, Inner, segments};
use crate::network::tools;
use crate::network::translation::{Container, KernelPorts, Started};
use crate::rules::Routes;

pub(super) fn started(
    found: &ContainerInspectResponse,
    slot: SlotId,
    networks: Networks,
) -> Option<Started> {
    Some(Started {
        id: found.id.clone()?,
        pid: found.state.as_ref()?.pid?,
        container: Container {
            slot,
            origin: Origin::Replica(Arc::new(networks)),
            addresses: BTreeMap::from_iter(segments::of_running(found)?),
        },
        manages_its_network: manages_its_network(found),
    })
}

pub(super) fn manages_its_network(found: &ContainerInspectResponse) -> bool {
    found.host_config.as_ref().is_some_and(|host| {
        let mut added = host.cap_add.iter().flatten();
        host.privileged == Some(true) || added.any(|name| ContainerOptions::gives_net_admin(name))
    })
}

impl Inner {
    /// Keeps a container from starting with an address that callers still take for another replica's.
    pub(super) async fn clear_addresses(
        &self,
        engine: &Engine,
        container: &str,
    ) -> Result<(), String> {
        let translation = &self.translation;
        if !translation.has_tables() {
            return Ok(());
        }
        let found = engine.inspect(container).await.map_err(|e| e.to_string())?;
        let ends = found.network_settings.and_then(|all| all.networks);
        let own = segments::addresses(ends.iter().flatten());
        let own: Vec<_> = own.into_iter().map(|(_, ip)| ip).collect();
        match translation.release(&own).await {
            true => Ok(()),
            false => Err("its address is still in use for calls to another replica".to_owned()),
        }
    }

    fn translation_obstacle(&self, may_begin: bool) -> Option<String> {
        if !may_begin && !self.translation.has_begun() {
            return Some("it is testing an upgrade".to_owned());
        }
        let obstacle = match self.client() {
            Some(engine) => self.host_obstacle(&engine),
            None => (!self.places.was_used()).then(|| "it has no container engine".to_owned()),
        };
        let obstacle = obstacle.or_else(|| tools::command("nft", &[]).err());
        obstacle.map(|why| format!("this node cannot translate addresses: {why}"))
    }
}

impl DockerRuntime {
    /// Keeps the tables current until the route table ends. Unless `may_begin`, it only keeps up tables that exist.
    pub(crate) async fn translate(&self, node: NodeId, routes: Routes, may_begin: bool) {
        let inner = &self.inner;
        let obstacle = || inner.translation_obstacle(may_begin);
        let is_listed = || inner.waiters.is_listed();
        let paths = inner.clients.direct().unwrap_or_default();
        inner
            .translation
            .run(node, (routes, &paths), obstacle, is_listed)
            .await;
    }

    pub(crate) fn is_called(&self, slot: &SlotId) -> bool {
        self.inner.translation.is_called(slot)
    }

    pub(crate) async fn kernel_calls(&self) -> KernelPorts {
        self.inner.translation.tally().await
    }
}
