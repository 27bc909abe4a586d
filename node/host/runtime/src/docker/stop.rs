//! Stopping and removing containers.

use std::sync::Arc;
use std::time::Duration;

use bollard::query_parameters::{KillContainerOptions, RemoveContainerOptions};
use dunlin_state::model::RunId;
use dunlin_workloads::WorkloadId;
use tracing::warn;

use super::Inner;
use super::start::status;

/// Retry interval for killing a container that does not die, or when the engine does not respond.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

impl Inner {
    /// Sends the signal, waits, and then kills repeatedly until the caller has seen the exit. Without a signal, sends
    /// the image's own (`STOPSIGNAL`).
    ///
    /// The engine's stop operation is not used, because its grace period would count against the request timeout, and
    /// before API 1.42 it takes no signal.
    pub(super) async fn stop(
        self: Arc<Self>,
        id: &WorkloadId,
        signal: Option<String>,
        grace_ms: u64,
    ) {
        // Wait for an engine first. Otherwise the signal would be lost and the container would only get the kill.
        let Some(engine) = self.any_engine().await else {
            return;
        };
        let name = self.container_of(id);
        let found = self.inspect_surely(&name).await.unwrap_or_default();
        if let Some(container) = &found.id {
            self.waiters.note_stopping(container);
        }
        self.translation.withdrawn(&id.slot).await;
        // A call that another host translates would be refused. The wait counts as grace, since a fence relies on that.
        let grace = Duration::from_millis(grace_ms);
        let spread = self.translation.time_to_spread(&id.slot).min(grace / 2);
        tokio::time::sleep(spread).await;
        let config = found.config.unwrap_or_default();
        let (usual, labels) = (config.stop_signal, config.labels.unwrap_or_default());
        let signal = signal.or(usual.filter(|signal| !signal.is_empty()));
        let left = self.pre_stop(&engine, &name, &labels, grace - spread).await;
        // The grace period begins when the engine has sent the signal.
        while !self
            .kill(&name, signal.as_deref().unwrap_or("SIGTERM"))
            .await
        {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        tokio::time::sleep(left).await;
        loop {
            self.kill(&name, "SIGKILL").await;
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Sends a signal to a container without stopping it.
    pub(super) async fn notify(&self, id: &WorkloadId, signal: &str) {
        self.kill(&self.container_of(id), signal).await;
    }

    /// Returns whether the engine has answered.
    async fn kill(&self, name: &str, signal: &str) -> bool {
        let Some(engine) = self.client() else {
            return false;
        };
        let options = KillContainerOptions {
            signal: signal.to_owned(),
        };
        let Err(error) = engine.client.kill_container(name, Some(options)).await else {
            return true;
        };
        match status(&error) {
            // The container is missing or not running. Its exit is already known, or this review reports it.
            Some(404 | 409 | 500) => self.review_named(&engine, name).await,
            _ => warn!(name, %error, "cannot signal a container"),
        }
        status(&error).is_some()
    }

    async fn review_named(&self, engine: &super::Engine, name: &str) {
        match engine.inspect(name).await {
            Ok(found) => {
                let container = found.id.unwrap_or_default();
                self.review(engine, &container, None).await;
            }
            Err(_) => {
                for container in self.waiters.all() {
                    self.review(engine, &container, None).await;
                }
            }
        }
    }

    /// Removes a stopped container. A running container stays. Volumes stay too, except those of job runs, which are
    /// never used again.
    pub(super) async fn remove(self: Arc<Self>, id: &WorkloadId) {
        let name = self.owner.name(id);
        if let Some(engine) = self.client() {
            let options = RemoveContainerOptions {
                v: RunId::of_service(&id.slot.service).is_some()
                    || id.slot.service.is_companion()
                    || self.pods.drops_volumes(id),
                ..RemoveContainerOptions::default()
            };
            let container = self.container_of(id);
            match engine
                .client
                .remove_container(&container, Some(options))
                .await
            {
                Err(error) if status(&error) != Some(404) => {
                    warn!(name, %error, "cannot remove a container");
                }
                Ok(()) | Err(_) => self.given_names.forget(&container).await,
            }
        }
        self.pods.forget(id).await;
        self.waiters.set_doomed(&name, false);
        self.removals.notify_one();
    }
}
