//! Tells a peer that this node has connections to one of its replicas on the direct path, or a rule that leads new ones
//! there. The peer does not see them, and must wait for them before it stops the replica. One open stream stands for
//! all of them.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dunlin_clients::{DirectPaths, RemoteReplica};
use dunlin_model::{Protocol, ServiceKey, SlotId};
use quinn::SendStream;
use tokio::sync::Notify;
use tokio_util::task::AbortOnDropHandle;

use super::wire::Request;
use super::{Link, NodeLink};
use crate::balance::Target;

/// The port in the request of such a stream. No replica listens there.
pub(super) const NO_PORT: u16 = 0;
/// Short connections that follow each other within this time share a stream.
const SWEEP: Duration = Duration::from_millis(250);
/// The pause before a stream is opened again, such as to a daemon that restarts.
const AGAIN: Duration = Duration::from_millis(250);

/// Keeps the stream open.
#[derive(Debug)]
pub(crate) struct Hold {
    link: Arc<Link>,
    _stream: SendStream,
}

#[derive(Default)]
pub(super) struct Holds {
    open: Mutex<BTreeMap<RemoteReplica, Arc<Hold>>>,
    added: Notify,
}

impl Holds {
    /// Nothing panics while it holds this lock.
    fn lock(&self) -> MutexGuard<'_, BTreeMap<RemoteReplica, Arc<Hold>>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl NodeLink {
    /// `None` if the replica's node cannot be told. The caller sets the timeout.
    pub(crate) async fn hold(&self, target: &Target, service: &ServiceKey) -> Option<Arc<Hold>> {
        let (node, service, slot) = (target.node, service.clone(), target.slot);
        let slot = SlotId { service, slot };
        let key = RemoteReplica { node, slot };
        let find = || {
            let known = self.holds.lock().get(&key).cloned();
            known.filter(|hold| hold.link.is_live())
        };
        if let Some(known) = find() {
            return Some(known);
        }
        let opened = self.open_hold(&key).await?;
        let hold = find().unwrap_or_else(|| Arc::new(opened));
        self.holds.lock().insert(key, Arc::clone(&hold));
        self.holds.added.notify_one();
        Some(hold)
    }

    async fn open_hold(&self, replica: &RemoteReplica) -> Option<Hold> {
        let link = self.link(replica.node).await.ok()?;
        let (mut stream, _no_answer) = link.connection.open_bi().await.ok()?;
        let nobody = SocketAddr::from((Ipv4Addr::UNSPECIFIED, NO_PORT));
        let request = Request {
            protocol: Protocol::Tcp,
            service: replica.slot.service.clone(),
            slot: replica.slot.slot,
            // A hold is for whichever replica has the slot on that node.
            epoch: 0,
            target: NO_PORT,
            client: nobody,
            server: nobody,
        };
        stream.write_all(&request.encode()).await.ok()?;
        Some(Hold {
            link,
            _stream: stream,
        })
    }

    /// Holds the replicas that this host's containers call without the proxy.
    pub(super) async fn hold_called(self: Arc<Self>, paths: DirectPaths) {
        let (mut called, mut holders) = (paths.called(), BTreeMap::new());
        loop {
            let replicas = called.borrow_and_update().clone();
            holders.retain(|replica, _| replicas.contains(replica));
            for replica in replicas {
                holders.entry(replica).or_insert_with_key(|replica| {
                    let holding = Arc::clone(&self).keep_holding(replica.clone());
                    AbortOnDropHandle::new(tokio::spawn(holding))
                });
            }
            let _never_closed = called.changed().await;
        }
    }

    async fn keep_holding(self: Arc<Self>, replica: RemoteReplica) {
        let mut _previous = None;
        loop {
            // Boxed, since a waiting task would otherwise keep the memory of a dial.
            let Some(hold) = Box::pin(self.open_hold(&replica)).await else {
                tokio::time::sleep(AGAIN).await;
                continue;
            };
            let link = Arc::clone(&hold.link);
            // The stream of a retired connection stays until the next one is open.
            _previous = Some(hold);
            tokio::select! {
                () = link.retired() => {}
                _closed = link.connection.closed() => {}
            }
            tokio::time::sleep(AGAIN).await;
        }
    }

    /// Closes the streams that no connection needs any more.
    pub(super) async fn release_holds(self: Arc<Self>) {
        loop {
            if self.holds.lock().is_empty() {
                self.holds.added.notified().await;
            }
            tokio::time::sleep(SWEEP).await;
            let mut open = self.holds.lock();
            open.retain(|_, hold| Arc::strong_count(hold) > 1);
        }
    }
}
