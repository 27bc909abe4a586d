//! The front for Docker's API.
//!
//! Swarm's objects are translated by `dunlin-swarm` and written by the daemon's operations. Requests about a replica
//! go to the engine of its node. All others pass through to this node's engine.

mod connection;
mod containers;
mod engine;
mod events;
mod exchange;
mod forward;
pub mod links;
mod logs;
pub mod migration;
mod networks;
mod objects;
mod prune;
mod replicas;
mod router;
mod services;
pub mod sockets;
pub mod stacks;
mod system;
pub mod tunnel;
mod volumes;

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

use dunlin_api::NodeState;
use dunlin_base::clock::wall_millis;
use dunlin_base::{Answer, Caller, views};
use dunlin_core::engine::Engine;
use dunlin_monitor::Monitor;
use dunlin_services::Services;
use dunlin_swarm::{Cluster, Member, id_of};
use tokio::sync::Mutex;

pub use connection::{Access, Origin, serve};

#[derive(Clone)]
pub struct Docker(Arc<Parts>);

pub struct Parts {
    services: Services,
    monitor: Monitor,
    links: links::Links,
    about: Mutex<Option<Arc<engine::About>>>,
    /// Held from the comparison of a version or a name to the write.
    writing: Mutex<()>,
    /// Older engines create two bridges of one name.
    bridging: Mutex<()>,
}

impl Deref for Docker {
    type Target = Parts;

    fn deref(&self) -> &Parts {
        &self.0
    }
}

impl std::fmt::Debug for Docker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Docker")
    }
}

impl Docker {
    pub fn new(services: Services, monitor: Monitor) -> Self {
        let (links, about, writing, bridging) = Default::default();
        Self(Arc::new(Parts {
            services,
            monitor,
            links,
            about,
            writing,
            bridging,
        }))
    }

    /// Takes only references in the engine's turn; answers are made outside it.
    async fn look(&self, caller: &Caller) -> Answer<Cluster> {
        let (id, routes) = (
            id_of(self.services.info.cluster.0),
            self.monitor.traffic.routes.borrow().clone(),
        );
        let (confined, writes) = (
            caller.confined().cloned(),
            caller.has(dunlin_api::Verb::Variables),
        );
        let look = move |engine: &Engine| {
            let (states, desired) = (views::states(engine), Arc::clone(engine.desired()));
            let members = engine
                .observed()
                .filter(|register| !views::is_removed(engine, register.node))
                .map(|register| {
                    let state = states
                        .get(&register.node)
                        .copied()
                        .unwrap_or(NodeState::Down);
                    (
                        register.node,
                        Member {
                            register: Arc::clone(register),
                            state,
                        },
                    )
                });
            Cluster {
                id,
                me: engine.me().node,
                now: wall_millis(),
                members: members.collect(),
                versions: desired
                    .services
                    .keys()
                    .map(|key| (key.clone(), engine.version_of(key)))
                    .collect(),
                outlooks: BTreeMap::new(),
                desired,
                routes,
                confined,
                writes,
            }
        };
        Ok(self.services.engine.ask(look).await?)
    }
}
