//! Identifies the replica that connects to a virtual address of this node.
//!
//! A container has its own address, even towards this host. A process uses the host's address, and is identified by its
//! socket. Networks restrict no other client. A list of callers admits one only if it has an address of this host.

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;

use dunlin_clients::{Origin, Origins, Peer};
use dunlin_state::model::Networks;
use dunlin_state::model::rules::lists_callers;

use super::RuntimesHandle;
use crate::netlink::{dump, own_address};
use crate::network::tap;

impl Origins for RuntimesHandle {
    fn known(&self, peer: &Peer, target: &Networks) -> Option<Origin> {
        let address = peer.from.ip().to_canonical();
        let own = is_from_host(peer);
        if let Some(docker) = self.shared.docker.as_ref().filter(|_| !own) {
            if let Some(networks) = docker.source(address) {
                return Some(Origin::Replica(networks));
            }
            if docker.has_container(address) || docker.lacks_networks() {
                return None;
            }
        }
        if !own && lists_callers(target) {
            return None;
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
            let address = peer.from.ip().to_canonical();
            if lists_callers(&target) && !is_from_host(&peer) && !is_local(address).await {
                let found = match &self.shared.docker {
                    Some(docker) => docker.find_caller(address).await,
                    None => None,
                };
                return found.map_or(Origin::Foreign, Origin::Replica);
            }
            if let Some(docker) = &self.shared.docker
                && docker.lacks_networks()
                && !is_from_host(&peer)
                && let Some(networks) = docker.find_source(address).await
            {
                return Origin::Replica(networks);
            }
            let found = match self.container_at(address) {
                Some(asking) => asking.await,
                None => self.process_of(peer, target).await,
            };
            found.map_or(Origin::Other, Origin::Replica)
        })
    }
}

/// A connection from this host to itself comes from a host program or a process replica, never from a container.
fn is_from_host(peer: &Peer) -> bool {
    let address = peer.from.ip().to_canonical();
    address.is_loopback() || address == peer.to.ip().to_canonical()
}

/// Whether this host has the address. The kernel drops packets that bring such a source from elsewhere.
async fn is_local(address: IpAddr) -> bool {
    let Ok((handle, _connection)) = tap::connect() else {
        return false;
    };
    let all = dump(|| handle.address().dump().execute()).await;
    all.is_ok_and(|all| all.iter().any(|one| own_address(one) == Some(address)))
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
