//! The members of a cluster: joining and leaving, roles, tickets, maintenance, and the checks of `dunlin doctor`.

pub mod access;
pub mod cluster;
mod clustered;
mod incidents;
pub mod join;
pub mod maintenance;
pub mod node;
pub mod nodes;
mod paths;
pub mod pause;
mod protection;
pub mod rebalance;
pub mod redeem;
pub mod rejoin;
pub mod roles;
pub mod trust;

use std::ops::Deref;
use std::sync::Arc;

use dunlin_base::Context;
use dunlin_ingress::carriers::Carriers;
use dunlin_monitor::Monitor;
use tokio_util::sync::CancellationToken;

#[derive(Clone)]
pub struct Members {
    monitor: Monitor,
    carriers: Arc<Carriers>,
    /// Cancelled when the node has left its cluster and should shut down.
    pub left: CancellationToken,
    /// Cancelled when an admin has removed the node.
    removed: CancellationToken,
    /// Held while the role of a member is changed.
    roles: Arc<tokio::sync::Mutex<()>>,
    /// Held from the check of a name, a limit or a ticket until the grant is written.
    grants: Arc<tokio::sync::Mutex<()>>,
}

impl Deref for Members {
    type Target = Context;

    fn deref(&self) -> &Context {
        &self.monitor
    }
}

impl Members {
    pub fn new(
        monitor: Monitor,
        carriers: Arc<Carriers>,
        left: CancellationToken,
        removed: CancellationToken,
    ) -> Self {
        Self {
            monitor,
            carriers,
            left,
            removed,
            roles: Arc::default(),
            grants: Arc::default(),
        }
    }
}
