//! Carries IP packets between the containers of one network on different hosts.
//!
//! While a network has replicas here and elsewhere, its bridge has a TAP device as a port. The port answers ARP for the
//! remote addresses, and sends each packet to the node that claims its destination. That node delivers it only if the
//! sender claims its source. Nothing is broadcast, and nothing is kept about connections, so they survive a restart of
//! the daemon.

mod datagram;
mod frame;
mod ip;
mod port;
mod receive;
mod send;

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dunlin_clients::Bridges;
use dunlin_model::route::segments::{Addresses, segments};
use dunlin_model::{NodeId, Segment};
use futures::future::BoxFuture;
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};
use tracing::warn;

use self::datagram::{Outgoing, SegmentId};
use self::port::Port;
use super::NodeLink;

pub(super) use self::datagram::is_packet;
pub(super) use self::receive::Receiver;
pub(super) use self::send::Sender;

/// Packets of one bridge that wait for the connection to one node. TCP would repeat a lost SYN only after a second.
const WAITING: usize = 16;
/// A later packet dials again, sooner than QUIC would repeat its handshake by then.
const DIAL_TIME: Duration = Duration::from_secs(3);
const REOPEN: Duration = Duration::from_secs(1);
/// Lets a burst of route changes cost one look.
const TABLE_PAUSE: Duration = Duration::from_millis(5);

/// The open ports of this node.
#[derive(Clone, Default)]
pub(super) struct Ports(Arc<Mutex<BTreeMap<SegmentId, Arc<Port>>>>);

impl Ports {
    fn get(&self, segment: SegmentId) -> Option<Arc<Port>> {
        lock(&self.0).get(&segment).cloned()
    }
}

/// Opens and closes ports as the route table changes.
pub(super) fn carry(
    node_link: Arc<NodeLink>,
    bridges: Arc<dyn Bridges>,
    ports: Ports,
) -> BoxFuture<'static, ()> {
    Box::pin(follow_routes(node_link, bridges, ports))
}

async fn follow_routes(node_link: Arc<NodeLink>, bridges: Arc<dyn Bridges>, ports: Ports) {
    let mut routes = node_link.routes.clone();
    let (mut open, mut tasks) = (
        BTreeMap::<Segment, watch::Sender<Addresses>>::new(),
        JoinSet::new(),
    );
    loop {
        let table = routes.borrow_and_update().clone();
        let wanted = segments(&table);
        open.retain(|segment, _| wanted.contains_key(segment));
        for (segment, addresses) in wanted {
            match open.get(segment) {
                Some(known) if *known.borrow() == addresses => {}
                Some(known) => drop(known.send_replace(addresses)),
                None => {
                    let (sender, addresses) = watch::channel(addresses);
                    open.insert(segment.clone(), sender);
                    let outbox = Outbox {
                        node_link: Arc::clone(&node_link),
                        waiting: BTreeMap::new(),
                        dials: JoinSet::new(),
                    };
                    let task = PortTask {
                        segment: segment.clone(),
                        addresses,
                        bridges: Arc::clone(&bridges),
                        ports: ports.clone(),
                        outbox,
                    };
                    tasks.spawn(task.run());
                }
            }
        }
        while tasks.try_join_next().is_some() {}
        sleep(TABLE_PAUSE).await;
        if routes.changed().await.is_err() {
            return;
        }
    }
}

struct PortTask {
    segment: Segment,
    addresses: watch::Receiver<Addresses>,
    bridges: Arc<dyn Bridges>,
    ports: Ports,
    outbox: Outbox,
}

impl PortTask {
    async fn run(mut self) {
        let mut has_failed = false;
        while self.addresses.has_changed().is_ok()
            && let Err(error) = self.serve().await
        {
            if !std::mem::replace(&mut has_failed, true) {
                warn!(network = self.segment.network(), %error, "the device for its packets has failed; opening another");
            }
            sleep(REOPEN).await;
        }
    }

    async fn serve(&mut self) -> io::Result<()> {
        let (bridges, segment) = (Arc::clone(&self.bridges), self.segment.clone());
        let id = SegmentId::of(&segment);
        let device = spawn_blocking(move || bridges.open(&segment)).await??;
        let port = Arc::new(Port::new(device, self.addresses.clone())?);
        lock(&self.ports.0).insert(id, Arc::clone(&port));
        let ended = tokio::select! {
            failed = port.forward(id, &mut self.outbox) => failed,
            () = port.stay_attached(&self.segment, &*self.bridges) => Ok(()),
        };
        lock(&self.ports.0).retain(|_, known| !Arc::ptr_eq(known, &port));
        spawn_blocking(move || drop(port)).await?;
        ended
    }
}

/// Sends the packets of one port, and opens the connections that they need.
struct Outbox {
    node_link: Arc<NodeLink>,
    waiting: BTreeMap<NodeId, mpsc::Sender<Outgoing<Vec<u8>>>>,
    dials: JoinSet<()>,
}

impl Outbox {
    fn send(&mut self, node: NodeId, outgoing: Outgoing<&[u8]>) {
        if let Some(link) = self.node_link.established(node) {
            return lock(&link.packets).send(&link.connection, &outgoing);
        }
        while self.dials.try_join_next().is_some() {}
        self.waiting.retain(|_, queue| !queue.is_closed());
        let queue = self.waiting.entry(node).or_insert_with(|| {
            let (node_link, (queue, mut waiting)) =
                (Arc::clone(&self.node_link), mpsc::channel(WAITING));
            self.dials.spawn(async move {
                if let Ok(Ok(link)) = timeout(DIAL_TIME, node_link.link(node)).await {
                    waiting.close();
                    while let Some(outgoing) = waiting.recv().await {
                        lock(&link.packets).send(&link.connection, &outgoing);
                    }
                }
            });
            queue
        });
        if let Ok(place) = queue.try_reserve() {
            place.send(Outgoing {
                segment: outgoing.segment,
                packet: outgoing.packet.to_vec(),
                segment_size: outgoing.segment_size,
            });
        }
    }
}

/// Nothing panics while it holds these locks.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests;
