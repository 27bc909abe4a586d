//! Finds the containers left by an earlier run of the daemon.

use std::sync::Arc;
use std::time::Duration;

use bollard::models::ContainerSummary;
use dunlin_state::model::Outputs;
use dunlin_workloads::Adopted;
use tracing::warn;

use super::super::{Ending, Found};
use super::follow::ending;
use super::{Engine, Inner};

/// How long adoption waits for an engine if its socket exists. If the engine appears later, its containers are reported
/// then.
const ENGINE_PATIENCE: Duration = Duration::from_secs(3);
const TRIES: u32 = 3;

impl Inner {
    /// Finds all containers of this node, running or not.
    pub(super) async fn adopt(self: Arc<Self>) -> Vec<Found> {
        let mut gone = self.given_names.containers();
        let list = match self.wait_for_engine().await {
            Some(engine) => self.list_all(&engine).await.map(|list| (engine, list)),
            None => None,
        };
        let mut found = Vec::new();
        let is_listed = list.is_some();
        if let Some((engine, list)) = list {
            let there = list.iter().filter_map(|container| container.id.clone());
            self.restarted.keep(&there.collect()).await;
            gone.retain(|id| list.iter().all(|one| one.id.as_ref() != Some(id)));
            for container in gone {
                self.given_names.forget(&container).await;
            }
            self.guarding.restored().await;
            let mut labelled = Vec::new();
            for container in list {
                let label = super::pod::label_of(&container);
                labelled.extend(
                    self.take_over(&engine, container)
                        .await
                        .map(|one| (one, label)),
                );
            }
            found = self.adopt_pods(labelled).await;
        }
        self.waiters.set_adopted(is_listed);
        self.clients.set_adopted();
        found
    }

    async fn wait_for_engine(&self) -> Option<Engine> {
        if let Some(engine) = self.client() {
            return Some(engine);
        }
        if !self.places.may_come() {
            return None;
        }
        let mut changes = self.engine.subscribe();
        let there = changes.wait_for(Option::is_some);
        match tokio::time::timeout(ENGINE_PATIENCE, there).await {
            Ok(Ok(engine)) => engine.clone(),
            Ok(Err(_)) | Err(_) => None,
        }
    }

    async fn list_all(&self, engine: &Engine) -> Option<Vec<ContainerSummary>> {
        for _ in 0..TRIES {
            let filters = self.owner.filter();
            match engine.list(&filters).await {
                Ok(list) => return Some(list),
                Err(error) => warn!(%error, "cannot list the containers of the previous daemon"),
            }
        }
        None
    }

    async fn take_over(&self, engine: &Engine, container: ContainerSummary) -> Option<Found> {
        let names = container.names.clone().unwrap_or_default();
        let previous = self.previous(container)?;
        let attempt = self.owner.name(&previous.labelled.id);
        // A person has renamed it, or the record of its given name is lost.
        if !names.iter().any(|name| name.ends_with(&attempt)) {
            self.given_names.note(&previous.container, attempt).await;
        }
        let (container, labelled) = (previous.container, previous.labelled);
        // Register the waiter before inspecting, so that no event in between is missed.
        let ended = self.waiters.wait(&container);
        let found = self.inspect_surely(&container).await?;
        let state = found.state.clone().unwrap_or_default();
        let running = self.running_labelled(engine, &labelled, &found).await;
        let adopted = |exited| Adopted {
            running,
            revision: labelled.revision,
            exited,
            was_stopped: false,
            outputs: Ok(Outputs::default()),
        };
        match ending(&state) {
            // Nothing is reported through `ended`: the container may have been started again by now.
            Some(end) => {
                let config = found.config.clone().unwrap_or_default();
                let exited = match self.judged(&container, &config, end, false) {
                    Ending::Exited { code, oom } => (code, oom),
                    Ending::Lost => (255, false),
                };
                Some(Found {
                    adopted: adopted(Some(exited)),
                    ended: None,
                    is_attended: false,
                })
            }
            None if state.running == Some(true) => {
                self.note_start(&container, &found);
                Some(Found {
                    adopted: adopted(None),
                    ended: Some(self.tied(engine, &found, ended)),
                    is_attended: super::attach::is_attended(&found),
                })
            }
            // This run of the daemon is starting the container, and has been asked to adopt a second time.
            None if self.waiters.is_starting(&self.owner.name(&labelled.id)) => None,
            None => {
                // Created but never started: the daemon exited in between.
                self.discard(engine, &container).await;
                None
            }
        }
    }
}
