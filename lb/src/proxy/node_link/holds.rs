//! Tells a peer that this node has connections to one of its replicas on the direct path. The peer does not see them,
//! and must wait for them before it stops the replica. One open stream stands for all of them.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dunlin_model::{NodeId, Protocol, ServiceKey, Slot};
use quinn::SendStream;
use tokio::sync::Notify;

use super::wire::Request;
use super::{Link, NodeLink};
use crate::balance::Target;

/// The port in the request of such a stream. No replica listens there.
pub(super) const NO_PORT: u16 = 0;
/// Short connections that follow each other within this time share a stream.
const SWEEP: Duration = Duration::from_millis(250);

/// Keeps the stream open.
#[derive(Debug)]
pub(crate) struct Hold {
    link: Arc<Link>,
    _stream: SendStream,
}

type Key = (NodeId, ServiceKey, Slot);

#[derive(Default)]
pub(super) struct Holds {
    open: Mutex<BTreeMap<Key, Arc<Hold>>>,
    added: Notify,
}

impl Holds {
    /// Nothing panics while it holds this lock.
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Key, Arc<Hold>>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl NodeLink {
    /// `None` if the replica's node cannot be told. The caller sets the timeout.
    pub(crate) async fn hold(&self, target: &Target, service: &ServiceKey) -> Option<Arc<Hold>> {
        let key = (target.node, service.clone(), target.slot);
        let find = || {
            let known = self.holds.lock().get(&key).cloned();
            known.filter(|hold| hold.link.is_live())
        };
        if let Some(known) = find() {
            return Some(known);
        }
        let link = self.link(target.node).await.ok()?;
        let (mut stream, _no_answer) = link.connection.open_bi().await.ok()?;
        let nobody = SocketAddr::from((Ipv4Addr::UNSPECIFIED, NO_PORT));
        let request = Request {
            protocol: Protocol::Tcp,
            service: service.clone(),
            slot: target.slot,
            epoch: target.epoch,
            target: NO_PORT,
            client: nobody,
            server: nobody,
        };
        stream.write_all(&request.encode()).await.ok()?;
        let hold = find().unwrap_or_else(|| {
            Arc::new(Hold {
                link,
                _stream: stream,
            })
        });
        self.holds.lock().insert(key, Arc::clone(&hold));
        self.holds.added.notify_one();
        Some(hold)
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
