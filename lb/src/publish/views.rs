//! The state of a node's proxies, for display.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dunlin_model::{ServiceKey, Slot};
use tokio::sync::Notify;

use super::plan::{Place, Refusal};
use crate::proxy::{Pool, PortKey, PortView};

/// Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Views(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    pools: Mutex<BTreeMap<PortKey, Arc<Pool>>>,
    listeners: Mutex<Arc<Listeners>>,
    bell: Arc<Notify>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Listeners {
    /// All planned listeners, ordered by place, also those that failed.
    pub all: Vec<ListenerView>,
    pub refused: Vec<Refusal>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListenerView {
    pub place: Place,
    pub port: PortKey,
    /// Whether it is a virtual address, and not a published port.
    pub virtual_address: bool,
    /// Restricts connections to the replica in this slot. `None` allows any replica.
    pub only: Option<Slot>,
    pub failure: Option<String>,
}

impl Views {
    pub fn ports(&self, service: Option<&ServiceKey>) -> Vec<PortView> {
        let pools = self.pools();
        let wanted = pools
            .iter()
            .filter(|(key, _)| service.is_none_or(|s| *s == key.service));
        wanted.map(|(_, pool)| pool.view()).collect()
    }

    /// Notified when a connection starts to wait for the first replica of a service that scales from zero
    /// ([`PortView::waits`]).
    pub fn bell(&self) -> Arc<Notify> {
        Arc::clone(&self.0.bell)
    }

    pub fn listeners(&self) -> Arc<Listeners> {
        let listeners = self.0.listeners.lock();
        Arc::clone(&listeners.unwrap_or_else(PoisonError::into_inner))
    }

    pub(super) fn set_listeners(&self, all: Vec<ListenerView>, refused: Vec<Refusal>) {
        let listeners = self.0.listeners.lock();
        let mut listeners = listeners.unwrap_or_else(PoisonError::into_inner);
        *listeners = Arc::new(Listeners { all, refused });
    }

    /// Nothing panics while it holds this lock.
    pub(crate) fn pools(&self) -> MutexGuard<'_, BTreeMap<PortKey, Arc<Pool>>> {
        self.0.pools.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
