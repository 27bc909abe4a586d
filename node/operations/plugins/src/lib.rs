//! Manages and calls plugins.
//!
//! Any node may need a plugin. It sends its request to the node of a ready replica ([`Plugins::call`]), and only that
//! node speaks HTTP to the replica ([`replicas`]). So a plugin needs no published port, and its token stays on its host.

mod call;
pub mod images;
pub mod manage;
pub mod offers;
pub mod replicas;
mod review;
mod wire;
mod workers;

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dunlin_api::PluginCalls;
use dunlin_base::Context;
use dunlin_state::model::route::RouteTable;
use dunlin_state::model::{Problem, ServiceKey, SlotId};
use tokio::sync::{mpsc, watch};

pub use workers::Workers;

pub struct Plugins {
    context: Context,
    routes: watch::Receiver<Arc<RouteTable>>,
    calls: Mutex<BTreeMap<ServiceKey, PluginCalls>>,
    /// The queue of each replica of an enabled plugin on this node.
    queues: watch::Sender<BTreeMap<SlotId, mpsc::Sender<replicas::Waiting>>>,
    problems: watch::Sender<BTreeMap<SlotId, Vec<Problem>>>,
    /// Held from reading a plugin's options to writing them.
    options: tokio::sync::Mutex<()>,
}

impl Deref for Plugins {
    type Target = Context;

    fn deref(&self) -> &Context {
        &self.context
    }
}

impl Plugins {
    pub fn new(context: Context, routes: watch::Receiver<Arc<RouteTable>>) -> Arc<Self> {
        let plugins = Arc::new(Self {
            context,
            routes,
            calls: Mutex::default(),
            options: Default::default(),
            queues: watch::Sender::default(),
            problems: watch::Sender::default(),
        });
        plugins.engine.review_by(Arc::<Self>::downgrade(&plugins));
        plugins
    }

    /// The alerts and failures of the plugins that run on this node.
    pub fn problems(&self) -> watch::Receiver<BTreeMap<SlotId, Vec<Problem>>> {
        self.problems.subscribe()
    }

    pub fn calls_of(&self, plugin: &ServiceKey) -> PluginCalls {
        self.calls().get(plugin).cloned().unwrap_or_default()
    }

    pub fn count(&self, plugin: &ServiceKey, count: impl FnOnce(&mut PluginCalls)) {
        count(self.calls().entry(plugin.clone()).or_default());
    }

    fn calls(&self) -> MutexGuard<'_, BTreeMap<ServiceKey, PluginCalls>> {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
