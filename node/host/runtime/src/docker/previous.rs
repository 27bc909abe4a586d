//! Reuses a slot's container across attempts.
//!
//! As with Docker, the files that a program writes in its container survive a crash, a stop, and a restart of the
//! engine or the host. An attempt therefore reuses the previous attempt's container and renames it, provided that it
//! was created for the same specification. A new specification gets a new container.
//!
//! - Job runs and pods always get a new container.
//! - A strict singleton reads the epoch of its claim from its environment to fence its writes, so each claim gets its
//!   own container. Other replicas may see the epoch of an earlier claim.
//! - A container that is running when the next attempt starts was either started by another program, or written off
//!   while its engine was unavailable. It is taken over or stopped, so a slot never runs twice on this node.

use std::collections::{BTreeSet, HashMap};

use bollard::errors::Error;
use bollard::models::{
    ContainerInspectResponse, ContainerSummary, ContainerSummaryStateEnum, EndpointSettings,
    NetworkDisconnectRequest,
};
use bollard::query_parameters::RenameContainerOptions;
use dunlin_state::model::{RunId, ServiceSpec, SlotId};
use dunlin_workloads::{Workload, WorkloadId};
use tracing::{info, warn};

use super::super::{Live, StartContext, StartError};
use super::bridges::AttachedBridges;
use super::certain::holding;
use super::follow::is_alive;
use super::naming::Labelled;
use super::start::{message, refused, status};
use super::{Engine, Inner, podman, restarted};

/// An existing container of the slot.
#[derive(Debug, Clone)]
pub(super) struct PreviousContainer {
    pub(super) container: String,
    pub(super) labelled: Labelled,
    pub(super) runs: bool,
    /// Whether the container was prepared but never started.
    pub(super) is_new: bool,
    /// Whether the engine is removing the container, or was doing so when the host lost power. It can never start
    /// again.
    is_going: bool,
    bridges: HashMap<String, EndpointSettings>,
}

impl PreviousContainer {
    pub(super) fn of(owner: &super::naming::Owner, found: ContainerSummary) -> Option<Self> {
        let name = found.names.unwrap_or_default().into_iter().next();
        Some(Self {
            labelled: owner.read(&found.labels.unwrap_or_default(), name.as_deref())?,
            container: found.id?,
            runs: found.state.is_some_and(is_alive),
            is_new: found.state == Some(ContainerSummaryStateEnum::CREATED),
            is_going: found.state.is_some_and(is_going),
            bridges: found
                .network_settings
                .and_then(|settings| settings.networks)
                .unwrap_or_default(),
        })
    }

    /// Whether this attempt may reuse the container.
    pub(super) fn fits(&self, workload: &Workload, setting: &str) -> bool {
        let made_with = self.labelled.setting.as_ref();
        self.is_like(workload) && made_with.is_none_or(|known| known == setting)
    }

    /// Like `fits`, but compares only the specification.
    pub(super) fn is_like(&self, workload: &Workload) -> bool {
        let Labelled {
            made_for, revision, ..
        } = &self.labelled;
        let same_claim = made_for.epoch == workload.id.epoch;
        !self.is_going
            && is_kept(workload)
            && restarted::is_same(revision, &workload.revision, &workload.spec)
            && (same_claim || !workload.spec.policy.is_strict())
    }
}

fn is_going(state: ContainerSummaryStateEnum) -> bool {
    use ContainerSummaryStateEnum::{DEAD, REMOVING};
    matches!(state, REMOVING | DEAD)
}

/// Whether later attempts may reuse the replica's container.
fn is_kept(workload: &Workload) -> bool {
    workload.spec.pod.is_none()
        && !workload.reports_outputs
        && RunId::of_service(&workload.id.slot.service).is_none()
}

impl Inner {
    /// Reads one of this node's containers, with the revision that it currently runs.
    pub(super) fn previous(&self, found: ContainerSummary) -> Option<PreviousContainer> {
        let mut previous = PreviousContainer::of(&self.owner, found)?;
        let labelled = std::mem::take(&mut previous.labelled.revision);
        previous.labelled.revision = self.restarted.revision(&previous.container, labelled);
        Some(previous)
    }

    /// All containers of a slot, the newest first.
    pub(super) async fn previous_containers(
        &self,
        engine: &Engine,
        slot: &SlotId,
    ) -> Result<Vec<PreviousContainer>, StartError> {
        let list = engine.list(&self.owner.filter_slot(slot)).await;
        let list = list.map_err(|error| refused("list the containers of", &error))?;
        let previous_containers = list.into_iter().filter_map(|c| self.previous(c));
        let stays = |previous: &PreviousContainer| {
            let name = self.owner.name(&previous.labelled.id);
            previous.runs || !self.waiters.is_doomed(&name)
        };
        let mut previous_containers: Vec<PreviousContainer> =
            previous_containers.filter(stays).collect();
        previous_containers.sort_by(|a, b| b.labelled.id.cmp(&a.labelled.id));
        Ok(previous_containers)
    }

    /// Reuses one of the slot's containers, if one fits. First stops any other running container that no attempt is
    /// watching.
    pub(super) async fn go_on(
        &self,
        engine: &Engine,
        workload: &Workload,
        previous_containers: &[PreviousContainer],
        setting: &str,
        (context, attached): (&StartContext<'_>, Option<&AttachedBridges>),
    ) -> Result<Option<Live>, StartError> {
        let fitting = || {
            previous_containers
                .iter()
                .filter(|f| f.fits(workload, setting))
        };
        // A repeated start reuses the container that it has already started, whatever its settings are.
        let is_repeated = |previous: &&PreviousContainer| {
            previous.runs
                && previous.labelled.id == workload.id
                && previous.labelled.revision == workload.revision
        };
        let taken = previous_containers.iter().find(is_repeated);
        let taken = taken
            .or_else(|| fitting().find(|previous| previous.runs))
            .or_else(|| fitting().next());
        let is_taken =
            |previous: &PreviousContainer| taken.is_some_and(|t| t.container == previous.container);
        for stray in previous_containers
            .iter()
            .filter(|f| f.runs && !is_taken(f))
        {
            self.end_stray(stray, &workload.spec).await;
        }
        let Some(previous) = taken else {
            return Ok(None);
        };
        if previous.labelled.revision != workload.revision {
            let revision = &workload.revision;
            self.restarted.note(&previous.container, revision).await;
        }
        if previous.runs {
            return self
                .take_running(engine, workload, previous)
                .await
                .map(Some);
        }
        let permit = self.permit(context).await?;
        if !self.rename(engine, previous, &workload.id).await? {
            return Ok(None);
        }
        let live = self.start_again(engine, workload, previous, (context, attached));
        let live = holding(permit, Box::pin(live)).await;
        if live.is_err() {
            // A failed attempt must leave nothing behind, so the container gets its previous name back.
            let named = self.owner.name(&workload.id);
            self.rename_back(engine, &named, previous).await;
        }
        live.map(Some)
    }

    async fn start_again(
        &self,
        engine: &Engine,
        workload: &Workload,
        previous: &PreviousContainer,
        (context, attached): (&StartContext<'_>, Option<&AttachedBridges>),
    ) -> Result<Live, StartError> {
        let container = &previous.container;
        self.give_name(engine, workload, container).await;
        self.stand_in_files(workload, previous).await;
        let default = AttachedBridges::default_bridge();
        // The container may have ended because its limits had followed a lower use.
        if workload.spec.limit_bounds.is_some()
            && let Err(reason) = self
                .resize(&workload.id, &workload.revision, &workload.spec)
                .await
        {
            tracing::warn!(
                container,
                reason,
                "a container starts with its earlier limits"
            );
        }
        let wanted = attached.unwrap_or(&default);
        if !wanted.has_addresses_of(&previous.bridges) {
            self.enter_anew(engine, previous, wanted).await?;
        }
        if let Err(error) = self.start_surely(engine, container).await {
            let Some(attached) = attached.filter(|_| lacks_network(&error)) else {
                return Err(refused("start", &error));
            };
            self.enter_anew(engine, previous, attached).await?;
            let started = self.start_surely(engine, container);
            started.await.map_err(|error| refused("start", &error))?;
        }
        let ready = self.post_start(engine, container, &workload.spec, context);
        let live = match ready.await {
            Ok(()) => self.watch(engine, workload, container).await,
            Err(error) => Err(error),
        };
        if live.is_err() {
            self.end_stray(previous, &workload.spec).await;
        }
        live
    }

    async fn rename_back(&self, engine: &Engine, from: &str, previous: &PreviousContainer) {
        let name = self.owner.name(&previous.labelled.id);
        if name == from {
            return;
        }
        if self.given_names.attempt_of(&previous.container).is_some() {
            return self.given_names.note(&previous.container, name).await;
        }
        let renamed = engine
            .client
            .rename_container(&previous.container, RenameContainerOptions { name });
        if let Err(error) = renamed.await {
            // The next attempt finds the container by its labels.
            warn!(name = from, %error, "a container keeps the name of an attempt that failed");
        }
    }

    /// Assigns a running container to this attempt.
    async fn take_running(
        &self,
        engine: &Engine,
        workload: &Workload,
        previous: &PreviousContainer,
    ) -> Result<Live, StartError> {
        if previous.labelled.id != workload.id {
            info!(slot = %workload.id.slot, "taking over a container that runs already");
            self.rename(engine, previous, &workload.id).await?;
            self.stand_in_files(workload, previous).await;
        }
        self.watch(engine, workload, &previous.container).await
    }

    /// Renames a container after an attempt. Returns whether the container still exists.
    async fn rename(
        &self,
        engine: &Engine,
        previous: &PreviousContainer,
        id: &WorkloadId,
    ) -> Result<bool, StartError> {
        if previous.labelled.id == *id {
            return Ok(true);
        }
        let name = self.owner.name(id);
        if self.given_names.attempt_of(&previous.container).is_some() {
            self.given_names.note(&previous.container, name).await;
            return Ok(true);
        }
        let renamed = engine
            .client
            .rename_container(&previous.container, RenameContainerOptions { name });
        match renamed.await {
            Ok(()) => Ok(true),
            Err(error) if status(&error) == Some(404) => Ok(false),
            Err(error) => Err(refused("rename", &error)),
        }
    }

    /// Moves the secrets and configs to the paths of the attempt that the container was created for, because its mounts
    /// refer to those paths.
    async fn stand_in_files(&self, workload: &Workload, previous: &PreviousContainer) {
        let (files, made_for) = (self.files.clone(), previous.labelled.made_for.clone());
        let id = workload.id.clone();
        let moved = tokio::task::spawn_blocking(move || files.stand_in(&id, &made_for));
        if let Ok(Err(error)) | Err(error) = moved.await.map_err(std::io::Error::other) {
            // The engine will report the missing files.
            warn!(slot = %workload.id.slot, %error, "its secrets and configs are not in their place");
        }
    }

    /// Reattaches a stopped container, whose bridges were recreated or whose addresses have changed.
    async fn enter_anew(
        &self,
        engine: &Engine,
        previous: &PreviousContainer,
        attached: &AttachedBridges,
    ) -> Result<(), StartError> {
        let container = &previous.container;
        let wanted = std::iter::once(&attached.first).chain(&attached.others);
        for room in previous
            .bridges
            .keys()
            .chain(wanted.clone())
            .collect::<BTreeSet<_>>()
        {
            let leave = NetworkDisconnectRequest {
                container: container.to_owned(),
                force: Some(true),
            };
            // The container may not be attached to this bridge.
            let _left = engine.client.disconnect_network(room, leave).await;
        }
        for room in wanted {
            let enter = attached.connect(container, room);
            let entered = engine.client.connect_network(room, enter).await;
            entered.map_err(|error| refused("connect", &error))?;
        }
        Ok(())
    }

    /// Stops a container that is running in the slot of an attempt that is about to start. Its files are kept.
    async fn end_stray(&self, stray: &PreviousContainer, spec: &ServiceSpec) {
        let slot = &stray.labelled.id.slot;
        warn!(%slot, "stopping an unmanaged container of another specification");
        self.stop_surely(&stray.container, spec.stop_grace_ms())
            .await;
    }

    pub(super) async fn watch(
        &self,
        engine: &Engine,
        workload: &Workload,
        container: &str,
    ) -> Result<Live, StartError> {
        podman::keep_isolation(engine).await;
        let ended = self.waiters.wait(container);
        let found = engine.inspect(container).await;
        let found = found.map_err(|error| refused("inspect", &error))?;
        self.note_start(container, &found);
        self.check_reach(engine, &found).await?;
        Ok(Live {
            running: self.running(engine, workload, &found).await,
            ended: self.tied(engine, &found, ended),
        })
    }

    /// Records which run of a container is being watched. That run may have ended before the waiter was registered.
    pub(super) fn note_start(&self, container: &str, found: &ContainerInspectResponse) {
        let state = found.state.clone().unwrap_or_default();
        if let Some(ending) = super::follow::ending(&state) {
            self.waiters.settle(container, ending);
        } else {
            self.waiters.note_begin(container, state.started_at);
        }
    }
}

/// Whether the error says that one of the container's bridges no longer exists.
fn lacks_network(error: &Error) -> bool {
    let text = message(error);
    text.contains("network") && text.contains("not found")
}
