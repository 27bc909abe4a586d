//! Identifies the replica that connects to a virtual address of this node.
//!
//! A container has its own address, even towards this host. A process uses the host's address, and is identified by its
//! socket. Any other client is a user or program on the host, which network rules do not restrict.

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;

use dunlin_clients::{Origin, Origins, Peer};
use dunlin_state::model::Networks;

use super::RuntimesHandle;

impl Origins for RuntimesHandle {
    fn known(&self, peer: &Peer, target: &Networks) -> Option<Origin> {
        let address = peer.from.ip().to_canonical();
        // A connection from this host to itself comes from a host program or a process replica, never from a container.
        let own = address.is_loopback() || address == peer.to.ip().to_canonical();
        if let Some(docker) = self.shared.docker.as_ref().filter(|_| !own) {
            if let Some(networks) = docker.source(address) {
                return Some(Origin::Replica(networks));
            }
            if docker.has_container(address) {
                return None;
            }
        }
        let process = self.shared.process.as_ref();
        let others = process.is_some_and(|process| process.has_others(target));
        (!others).then_some(Origin::Other)
    }

    fn find(
        &self,
        peer: Peer,
        target: Arc<Networks>,
    ) -> Pin<Box<dyn Future<Output = Origin> + Send + '_>> {
        Box::pin(async move {
            let found = match self.container_at(peer.from.ip().to_canonical()) {
                Some(asking) => asking.await,
                None => self.process_of(peer, target).await,
            };
            found.map_or(Origin::Other, Origin::Replica)
        })
    }
}

type Asking<'a> = futures::future::BoxFuture<'a, Option<Arc<Networks>>>;

impl RuntimesHandle {
    /// The networks of the container that is known to have this address.
    pub fn networks_at(&self, address: IpAddr) -> Option<Arc<Networks>> {
        self.shared
            .docker
            .as_ref()?
            .source(address.to_canonical())
            .or_else(|| self.guest_at(address))
    }

    /// Looks up the container at an address, if the address may belong to one.
    fn container_at(&self, address: IpAddr) -> Option<Asking<'_>> {
        let docker = self.shared.docker.as_ref()?;
        let may_be = docker.has_container(address);
        may_be.then(|| docker.find_source(address))
    }

    async fn process_of(&self, peer: Peer, target: Arc<Networks>) -> Option<Arc<Networks>> {
        let process = self.shared.process.as_ref()?;
        process.find_source(peer, target).await
    }
}
