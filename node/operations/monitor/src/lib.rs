//! What users observe: logs, events, usage, metrics, alerts and log shipping.

pub mod alerts;
mod disks;
mod follower;
mod history;
pub mod host_network;
pub mod metrics;
pub mod operations;
mod post;
mod reach;
mod shipping;

use std::ops::Deref;
use std::sync::Arc;

use dunlin_base::Context;
use dunlin_ingress::Traffic;
use dunlin_plugins::Plugins;
use tokio_util::sync::CancellationToken;

use crate::history::History;
use crate::shipping::Unshipped;

#[derive(Clone)]
pub struct Monitor {
    context: Context,
    pub traffic: Traffic,
    pub history: History,
    pub plugins: Arc<Plugins>,
    /// The log targets to which delivery is failing.
    unshipped: Unshipped,
}

impl Deref for Monitor {
    type Target = Context;

    fn deref(&self) -> &Context {
        &self.context
    }
}

impl Monitor {
    pub fn new(context: Context, traffic: Traffic) -> Self {
        Self {
            history: History::open(&context.info.data_dir),
            unshipped: Unshipped::default(),
            plugins: Plugins::new(context.clone(), traffic.routes.clone()),
            traffic,
            context,
        }
    }

    pub async fn run(&self, stop: CancellationToken) {
        // A task of its own, since the others may block on a disk.
        let probing = disks::watch(self.context.clone());
        tokio::spawn(stop.clone().run_until_cancelled_owned(probing));
        tokio::join!(
            self.events.keep(stop.clone()),
            alerts::watch(self.clone(), stop.clone()),
            shipping::run(self.clone(), stop.clone()),
            stop.clone()
                .run_until_cancelled_owned(shipping::monitors::run(self.clone())),
            history::record(self.clone(), stop)
        );
    }

    /// Deletes what the node has recorded about its cluster.
    pub fn forget(data_dir: &std::path::Path) {
        dunlin_base::events::EventLog::forget(data_dir);
        History::forget(data_dir);
        follower::Follower::forget(data_dir);
    }
}
