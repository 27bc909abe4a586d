//! Calls a plugin, wherever its replicas run.

use std::time::Duration;

use dunlin_base::streams::{Destination, StreamRequest};
use dunlin_state::model::{PluginApproval, PluginKind, SlotId};
use futures::FutureExt;
use futures::future::select_ok;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::Plugins;
use crate::wire::{self, MAX_REQUEST, Reply};

/// Replicas that one call tries. Each gets a head start of a quarter of the time limit.
const ATTEMPTS: usize = 3;
pub(crate) const NO_REPLICA: &str = "it has no ready replica";

impl Plugins {
    /// Returns the plugin's answer within its time limit, or why there is no valid one.
    pub async fn call<T: DeserializeOwned>(
        &self,
        plugin: &PluginApproval,
        request: &impl Serialize,
        check: impl FnOnce(&T) -> Result<(), String>,
    ) -> Result<T, String> {
        let body = serde_json::to_vec(request).map_err(|error| error.to_string())?;
        let answer = self
            .send(plugin, &body, false)
            .await
            .and_then(|answer| wire::parse(&answer))
            .and_then(|answer| check(&answer).map(|()| answer));
        self.count(&plugin.service, |counts| {
            counts.calls += 1;
            if let Err(why) = &answer {
                counts.failed += 1;
                counts.last_failure = Some(why.clone());
            }
        });
        answer
    }

    pub(crate) async fn send(&self, approval: &PluginApproval, body: &[u8], probe: bool) -> Reply {
        if body.len() > MAX_REQUEST {
            return Err(format!(
                "the request is larger than {} MiB",
                MAX_REQUEST >> 20
            ));
        }
        let (plugin, mut attempts) = (&approval.plugin, Vec::new());
        for (turn, (replica, to)) in (0..).zip(self.ready(approval)) {
            attempts.push(
                async move {
                    if turn > 0 {
                        tokio::time::sleep(Duration::from_millis(plugin.timeout_ms / 4 * turn))
                            .await;
                    }
                    let mut stream = self
                        .streams
                        .open(&to, StreamRequest::Plugin { replica, probe })
                        .await
                        .map_err(|failure| failure.0.message)?;
                    // The node may have refused the call without reading it.
                    let sent = wire::write(&mut stream, body).await;
                    wire::read_reply(&mut stream).await.map_err(|error| {
                        format!(
                            "the call through {} has broken off: {}",
                            to.name,
                            sent.err().unwrap_or(error)
                        )
                    })?
                }
                .boxed(),
            );
        }
        if attempts.is_empty() {
            return Err(NO_REPLICA.to_owned());
        }
        wire::in_time(plugin, select_ok(attempts))
            .await
            .map(|(answer, _others)| answer)
    }

    /// All nodes prefer the same replica, so that a plugin can keep its state in memory.
    pub(crate) fn ready(
        &self,
        PluginApproval { service, plugin }: &PluginApproval,
    ) -> Vec<(SlotId, Destination)> {
        let routes = self.routes.borrow();
        let backends = routes
            .services
            .get(service)
            .into_iter()
            .flat_map(|route| &route.backends);
        let mut ready = Vec::from_iter(backends.filter_map(|backend| {
            let node = routes.nodes.get(&backend.node)?;
            Some((
                SlotId {
                    service: service.clone(),
                    slot: backend.slot,
                },
                Destination {
                    node: backend.node,
                    name: node.name.clone(),
                    address: node.address,
                },
            ))
        }));
        ready.sort_by_key(|(replica, _)| replica.slot);
        // A slow monitor must not have its records stored twice.
        ready.truncate(if plugin.kind == PluginKind::Monitor {
            1
        } else {
            ATTEMPTS
        });
        ready
    }
}
