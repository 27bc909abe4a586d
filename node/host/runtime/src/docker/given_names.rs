//! Gives a container the `container_name` of its Compose file, by which scripts on its host call it.
//!
//! The name of any other container says which attempt it runs ([`super::naming`]). For these, a record says it instead:
//! it has the name that the container would have had. The rest of the runtime goes by that name.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use bollard::query_parameters::RenameContainerOptions;
use dunlin_state::model::{RunId, Slot};
use dunlin_workloads::{Workload, WorkloadId};
use tracing::warn;

use super::kept::Kept;
use super::start::status;
use super::{Engine, Inner};

const FILE: &str = "named.json";

/// The names of attempts, by the ids of their containers.
#[derive(Debug, Clone)]
pub(super) struct GivenNames(Kept<BTreeMap<String, String>>);

impl GivenNames {
    pub(super) fn read(data_dir: &Path) -> Self {
        Self(Kept::read(data_dir, FILE))
    }

    /// The name of the container's attempt, if the container has another.
    pub(super) fn attempt_of(&self, container: &str) -> Option<String> {
        self.0.get().get(container).cloned()
    }

    fn container_of(&self, attempt: &str) -> Option<String> {
        let known = self.0.get();
        let found = known.iter().find(|(_, name)| *name == attempt);
        found.map(|(container, _)| container.clone())
    }

    pub(super) async fn note(&self, container: &str, attempt: String) {
        let change = |known: &mut BTreeMap<String, String>| {
            known.retain(|_, name| *name != attempt);
            known.insert(container.to_owned(), attempt);
        };
        self.0.change(change).await;
    }

    pub(super) async fn forget(&self, container: &str) {
        self.0.change(|known| drop(known.remove(container))).await;
    }

    /// A service that is removed and deployed again repeats the names of its attempts.
    pub(super) async fn forget_attempt(&self, attempt: &str) {
        if let Some(container) = self.container_of(attempt) {
            self.forget(&container).await;
        }
    }

    /// The containers that have a record.
    pub(super) fn containers(&self) -> BTreeSet<String> {
        self.0.get().keys().cloned().collect()
    }
}

/// The name that the file gives to this attempt's container. As under Compose, only one replica of a host can have it.
fn wanted(workload: &Workload) -> Option<&str> {
    let slot = &workload.id.slot;
    let is_first = matches!(slot.slot, Slot::Replica(0) | Slot::Node(_));
    let is_service = workload.spec.pod.is_none()
        && RunId::of_service(&slot.service).is_none()
        && !slot.service.is_one_off();
    let name = workload.spec.policy.container_name.as_deref()?;
    // The runtime's own names begin with this.
    (is_first && is_service && !name.starts_with("dunlin-")).then_some(name)
}

impl Inner {
    /// What the engine knows an attempt's container by.
    pub(super) fn container_of(&self, id: &WorkloadId) -> String {
        let name = self.owner.name(id);
        self.given_names.container_of(&name).unwrap_or(name)
    }

    /// Renames a container that is about to start. It runs under its attempt's name if it cannot have the file's.
    pub(super) async fn give_name(&self, engine: &Engine, workload: &Workload, container: &str) {
        let Some(name) = wanted(workload) else {
            return self.take_name(engine, container).await;
        };
        if let Ok(holder) = engine.inspect(name).await
            // The engine also finds a container by the beginning of its id.
            && holder.name.as_deref().map(|own| own.trim_start_matches('/')) == Some(name)
        {
            let id = holder.id.unwrap_or_default();
            if id == container {
                return;
            }
            let labels = holder.config.and_then(|config| config.labels);
            let own = labels.and_then(|labels| self.owner.read(&labels, None));
            let namespace = workload.id.slot.service.namespace();
            if own.is_some_and(|own| own.service.namespace() == namespace) {
                self.take_name(engine, &id).await;
            }
        }
        // The record comes first, so that a crash leaves no container whose attempt is unknown.
        let attempt = self.owner.name(&workload.id);
        self.given_names.note(container, attempt).await;
        if let Err(error) = rename(engine, container, name).await {
            warn!(slot = %workload.id.slot, name, %error, "its container cannot have its container_name");
            self.take_name(engine, container).await;
        }
    }

    /// Names a container after its attempt again.
    async fn take_name(&self, engine: &Engine, container: &str) {
        let Some(attempt) = self.given_names.attempt_of(container) else {
            return;
        };
        // The record stays, since a request for this attempt may be on its way.
        if let Err(error) = rename(engine, container, &attempt).await
            && !matches!(status(&error), Some(400 | 404))
        {
            warn!(attempt, %error, "a container keeps its container_name");
        }
    }
}

async fn rename(
    engine: &Engine,
    container: &str,
    name: &str,
) -> Result<(), bollard::errors::Error> {
    let options = RenameContainerOptions {
        name: name.to_owned(),
    };
    engine.client.rename_container(container, options).await
}
