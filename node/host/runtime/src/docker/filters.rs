//! Keeps the node's knowledge of the chain `DOCKER-USER` up to date.

use std::sync::{Arc, Weak};
use std::time::Duration;

use dunlin_state::model::{Cidr, PacketFacts, PortFilter};
use tokio::sync::{Mutex, watch};

use super::{DockerRuntime, Inner};
use crate::network::docker_user::{self, Listing};
use crate::{RuntimesHandle, Shared};

/// How old the knowledge may be with which another node judges a deploy.
const INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Filters {
    pub(super) found: watch::Sender<Vec<PortFilter>>,
    /// What `found` was worked out from.
    basis: Mutex<Basis>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Basis {
    listings: Vec<Listing>,
    containers: Vec<Cidr>,
}

impl Inner {
    pub(super) async fn read_filters(&self) {
        let is_local = |engine: super::Engine| !engine.remote && !engine.rootless;
        if !self.client().is_some_and(is_local) || !rustix::process::geteuid().is_root() {
            return;
        }
        let mut known = self.filters.basis.lock().await;
        let Some(listings) = docker_user::list().await else {
            return;
        };
        let basis = Basis {
            listings,
            containers: self.networks.all(),
        };
        if *known == basis {
            return;
        }
        let own = basis.clone();
        let judge = move || docker_user::filters(&own.listings, &own.containers);
        if let Ok(found) = tokio::task::spawn_blocking(judge).await {
            *known = basis;
            if *self.filters.found.borrow() != found {
                self.filters.found.send_replace(found);
            }
        }
    }
}

impl DockerRuntime {
    /// Never returns.
    pub(crate) async fn follow_filters(self: Arc<Self>) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            self.inner.read_filters().await;
        }
    }
}

/// For a holder that the runtimes hold in turn.
#[derive(Debug)]
pub struct WeakRuntimes(Weak<Shared>);

impl RuntimesHandle {
    pub fn downgrade(&self) -> WeakRuntimes {
        WeakRuntimes(Arc::downgrade(&self.shared))
    }
}

impl WeakRuntimes {
    /// The facts of the host's network, with the firewall as it is at this moment.
    pub async fn fresh_packet_facts(&self) -> Option<Arc<PacketFacts>> {
        let shared = self.0.upgrade()?;
        shared.docker.as_ref()?.inner.read_filters().await;
        shared.refresh_offer();
        shared.offer.borrow().packets.clone()
    }
}
