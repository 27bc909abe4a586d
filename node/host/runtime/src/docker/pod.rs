//! Runs the containers of a pod.
//!
//! Each container becomes a workload of its own ([`plain`]), which starts, logs and stops like any other. The main
//! container has the attempt's id, and its end is the attempt's end. The others have ids derived from it.
//!
//! The first container that keeps running owns the network, so no image is needed to hold it. Init containers before it
//! take the replica's addresses in turn. A Kubernetes pod with sidecars gets a [`holder`] for its network instead, and
//! the attempt of a lasting one outlasts its main container.

mod disk;
mod holder;
mod init;
mod memory;
pub(super) mod pause;
mod plain;
mod policy;
mod restart;
mod variables;

use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bollard::models::ContainerSummary;
use dunlin_state::desired::ProgramText;
use dunlin_state::model::{CompanionRole, LifecycleHook, Phrase, ServiceKey, ServiceSpec};
use dunlin_workloads::{Running, Workload, WorkloadId};
use futures::future::{BoxFuture, join_all};
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use super::start::{cut, status};
use super::{DockerRuntime, Inner, follow};
use crate::files::Files;
use crate::{Ending, Found, Live, LogQuery, StartContext, StartError};
use disk::Scratch;

const LABEL: &str = "io.dunlin.pod";

/// The grace period of sidecars after a crash of the main container, or after it has used up theirs.
const LEAST_GRACE: Duration = Duration::from_secs(5);

/// What the next daemon must know about a container of a pod.
#[derive(Serialize, Deserialize)]
pub(super) struct Label {
    service: ServiceKey,
    kubernetes: bool,
    /// Whether it has a network of its own.
    has_network: bool,
    /// The hooks that follow each start.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    post_start: Vec<LifecycleHook>,
}

pub(super) fn label(workload: &Workload, labels: &mut HashMap<String, String>) {
    // A specification or an image may have these labels too, and a hook can be privileged.
    labels.extend([LABEL, super::hooks::PRE_STOP].map(|name| (name.to_owned(), String::new())));
    let label = workload.spec.pod.as_ref().map(|pod| Label {
        service: workload.replica().slot.service.clone(),
        kubernetes: pod.kubernetes,
        has_network: !workload
            .spec
            .attachments(&workload.id.slot.service)
            .is_empty(),
        post_start: Vec::from_iter(
            workload
                .spec
                .container
                .iter()
                .flat_map(|options| options.post_start.clone()),
        ),
    });
    labels.extend(
        label.and_then(|label| Some((LABEL.to_owned(), serde_json::to_string(&label).ok()?))),
    );
}

pub(super) fn service_of(labels: &HashMap<String, String>) -> Option<ServiceKey> {
    let label: Label = serde_json::from_str(labels.get(LABEL)?).ok()?;
    Some(label.service)
}

pub(super) fn label_of(container: &ContainerSummary) -> Option<Label> {
    serde_json::from_str(container.labels.as_ref()?.get(LABEL)?).ok()
}

/// The attempts of pods that have not been removed yet.
pub(super) struct Pods {
    attempts: Mutex<BTreeMap<WorkloadId, Members>>,
    /// Locked while it is decided whether scratch volumes stay.
    scratch: tokio::sync::Mutex<Scratch>,
}

#[derive(Clone, Default)]
struct Members {
    companions: Vec<WorkloadId>,
    /// Those that are meant to keep running.
    sidecars: Vec<WorkloadId>,
    /// The sidecar that owns the network.
    owner: Option<WorkloadId>,
    kubernetes: bool,
    /// When the attempt was asked to stop, and its grace period.
    stop: Option<(Instant, Duration)>,
    stopping: CancellationToken,
    /// Locked while a container is started again, so that none starts after its pod has been stopped.
    restarting: Arc<tokio::sync::Mutex<()>>,
    /// The engine's id of the holder.
    holder: Option<String>,
}

impl Members {
    /// Whether the attempt goes on when its main container ends.
    fn is_held(&self, id: &WorkloadId) -> bool {
        self.holder.is_some() && holder::outlasts_main(id)
    }
}

impl Pods {
    pub(super) fn new(data_dir: &Path, files: &Files) -> Self {
        Self {
            attempts: Mutex::default(),
            scratch: Scratch::new(data_dir, files).into(),
        }
    }

    fn attempts(&self) -> MutexGuard<'_, BTreeMap<WorkloadId, Members>> {
        self.attempts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn of(&self, id: &WorkloadId) -> Members {
        self.attempts().get(id).cloned().unwrap_or_default()
    }

    pub(super) fn has_companion(&self, is_it: impl Fn(&WorkloadId) -> bool) -> bool {
        self.attempts().iter().any(|(id, members)| {
            members.companions.iter().any(&is_it) || (members.is_held(id) && is_it(id))
        })
    }

    /// The engine's id of the container that holds the attempt's network, if there is one.
    pub(super) fn holder(&self, id: &WorkloadId) -> Option<String> {
        self.of(id).holder
    }

    /// Whether the volumes that the engine has made for the main container end with it.
    pub(super) fn drops_volumes(&self, id: &WorkloadId) -> bool {
        self.of(id).kubernetes
    }

    pub(super) fn note_stop(&self, id: &WorkloadId, grace_ms: u64) {
        if let Some(members) = self.attempts().get_mut(id) {
            members
                .stop
                .get_or_insert((Instant::now(), Duration::from_millis(grace_ms)));
            members.stopping.cancel();
        }
    }

    pub(super) async fn forget(&self, id: &WorkloadId) {
        let was_known = self.attempts().remove(id).is_some();
        if was_known {
            self.sweep().await;
        }
    }

    /// Deletes the scratch volumes of slots that have no attempt any more.
    async fn sweep(&self) {
        let scratch = self.scratch.lock().await;
        let slots = Vec::from_iter(self.attempts().keys().map(|id| id.slot.clone()));
        scratch.keep_only(&slots).await;
    }
}

fn about(spec: &ServiceSpec, error: StartError) -> StartError {
    match error {
        StartError::Failed { reason, permanent } => StartError::Failed {
            reason: format!("{}: {reason}", Phrase::Container(spec.container_name())),
            permanent,
        },
        StartError::Init(_) | StartError::Cancelled => error,
    }
}

fn take_network(main: &mut Running, owner: &Running) {
    main.addresses.clone_from(&owner.addresses);
    main.endpoints.clone_from(&owner.endpoints);
}

impl Inner {
    /// Fetches all images.
    pub(super) async fn bring_pod(
        &self,
        workload: &Workload,
        context: StartContext<'_>,
    ) -> Result<(), StartError> {
        for spec in workload.spec.containers() {
            self.bring(
                &Workload {
                    spec: Arc::new(spec.clone()),
                    ..workload.clone()
                },
                context,
            )
            .await?;
        }
        Ok(())
    }

    /// After an error the caller ends the containers that run.
    pub(super) async fn start_pod(
        self: &Arc<Self>,
        workload: &Workload,
        context: StartContext<'_>,
    ) -> Result<Live, StartError> {
        let (id, spec) = (&workload.id, &*workload.spec);
        self.register(workload).await;
        self.bring_pod(workload, context).await?;
        let place = self.pods.scratch.lock().await.open(workload).await?;
        let start = async |one: &ServiceSpec, owner: Option<&Running>| {
            let plain = self
                .plain(
                    workload,
                    one,
                    owner.map(|owner| &owner.id),
                    &place,
                    &context,
                )
                .await?;
            Arc::clone(self).start(&plain, context).await
        };
        let holder = self.start_holder(workload, &place, context).await?;
        let mut owner = holder.as_ref().map(|holder| holder.running.clone());
        if let Some(members) = self.pods.attempts().get_mut(id) {
            members.holder = owner.as_ref().map(|holder| holder.workload.clone());
        }
        for companion in spec.companions() {
            let one = &companion.spec;
            match companion.role {
                CompanionRole::Init
                    if !place.is_done(&id.of_companion(one.container_name())).await =>
                {
                    let live = start(one, owner.as_ref())
                        .await
                        .map_err(|error| about(one, error))?;
                    self.initialize(workload, one.container_name(), live, &place, context)
                        .await?;
                }
                CompanionRole::EarlySidecar => {
                    let live = start(one, owner.as_ref())
                        .await
                        .map_err(|error| about(one, error))?;
                    let owner = owner.get_or_insert_with(|| live.running.clone());
                    self.await_startup(id, one, live, owner, context).await?;
                }
                CompanionRole::Init | CompanionRole::Sidecar => {}
            }
        }
        let mut main = start(spec, owner.as_ref()).await?;
        let owner = owner.unwrap_or_else(|| main.running.clone());
        take_network(&mut main.running, &owner);
        let holder = holder.filter(|_| holder::outlasts_main(id));
        for companion in spec.companions() {
            if companion.role == CompanionRole::Sidecar
                && let Err(error) = start(&companion.spec, Some(&owner)).await
            {
                // A sidecar cannot join a container that has ended, and that end is what the user must see.
                if holder.is_none() && !self.goes_on(&main.running.workload).await {
                    break;
                }
                self.halt(id, Duration::from_millis(spec.stop_grace_ms()))
                    .await;
                self.stop_surely(&self.owner.name(id), 0).await;
                return Err(about(&companion.spec, error));
            }
        }
        if let Some(holder) = holder {
            main.ended = self.held_ending(id, holder.ended);
        }
        Ok(main)
    }

    /// Records an attempt, and ends what an outage of the engine has left of the slot's earlier ones.
    async fn register(self: &Arc<Self>, Workload { id, spec, .. }: &Workload) {
        let of = |spec: &ServiceSpec| id.of_companion(spec.container_name());
        let early = spec
            .companions()
            .iter()
            .find(|one| one.role == CompanionRole::EarlySidecar);
        let holder = holder::is_wanted(spec).then(|| id.of_companion(holder::NAME));
        let companions = spec.companions().iter().map(|one| of(&one.spec));
        let members = Members {
            companions: companions.chain(holder).collect(),
            sidecars: spec.sidecars().map(of).collect(),
            owner: early.map(|one| of(&one.spec)),
            kubernetes: spec.is_of_kubernetes(),
            ..Members::default()
        };
        let earlier = Vec::from_iter(
            self.pods
                .attempts()
                .keys()
                .filter(|other| other.slot == id.slot && *other != id)
                .cloned(),
        );
        self.pods.attempts().insert(id.clone(), members);
        for other in earlier {
            self.halt(&other, Duration::from_millis(spec.stop_grace_ms()))
                .await;
            self.end_companions(&other).await;
            for one in self.pods.of(&other).companions.iter().chain([&other]) {
                self.stop_surely(&self.owner.name(one), spec.stop_grace_ms())
                    .await;
            }
        }
    }

    /// How a container has ended, with the last line of its log.
    async fn describe(self: &Arc<Self>, id: &WorkloadId, ending: Ending) -> ProgramText {
        let code = match ending {
            Ending::Lost => return "disappeared".into(),
            Ending::Exited { oom: true, .. } => {
                return "ran out of memory and was killed (OOM)".into();
            }
            Ending::Exited { code, .. } => code,
        };
        let query = LogQuery {
            tail: Some(1),
            ..LogQuery::new(id.slot.clone())
        };
        let chunk = Arc::clone(self).read_log(&query).await.ok().flatten();
        let last = chunk
            .and_then(|mut chunk| chunk.lines.pop())
            .map(|line| cut(&String::from_utf8_lossy(&line.text).replace(char::is_control, " ")));
        ProgramText::new(format!("exited with code {code}"), last.unwrap_or_default())
    }

    /// How a container has ended, or else a future of that. `None` while the engine does not say.
    async fn ending_of(
        &self,
        id: &WorkloadId,
    ) -> Option<Result<Ending, BoxFuture<'static, Ending>>> {
        let engine = self.client()?;
        let found = match engine.inspect(&self.owner.name(id)).await {
            Ok(found) => found,
            Err(error) => return (status(&error) == Some(404)).then_some(Ok(Ending::Lost)),
        };
        let (container, state) = (found.id?, found.state?);
        if state.running != Some(true) {
            return Some(Ok(follow::ending(&state).unwrap_or(Ending::Lost)));
        }
        let ended = self.waiters.wait(&container);
        // It may have ended before the waiter was there.
        self.review(&engine, &container, None).await;
        Some(Err(ended))
    }

    /// Stops a container, if it runs. Gives up on an engine that hangs: the slot's next start tries again.
    async fn halt(self: &Arc<Self>, id: &WorkloadId, grace: Duration) {
        let halting = async {
            if let Some(Err(ended)) = self.ending_of(id).await {
                let grace_ms = u64::try_from(grace.as_millis()).unwrap_or(u64::MAX);
                tokio::select! {
                    _ = ended => {}
                    () = Arc::clone(self).stop(id, None, grace_ms) => {}
                }
            }
        };
        if tokio::time::timeout(grace + 4 * LEAST_GRACE, halting)
            .await
            .is_err()
        {
            tracing::warn!(slot = %id.slot, "the container engine does not stop a container of a pod");
        }
    }

    async fn end_companions(self: &Arc<Self>, id: &WorkloadId) {
        let members = self.pods.of(id);
        let (is_held, holder) = (members.is_held(id), id.of_companion(holder::NAME));
        let Members {
            companions,
            owner,
            stop,
            restarting,
            ..
        } = members;
        self.pods.note_stop(id, 0);
        // An engine that hangs must not hold up the report of the end.
        drop(tokio::time::timeout(4 * LEAST_GRACE, restarting.lock()).await);
        let left = || {
            stop.map_or(LEAST_GRACE, |(at, grace)| {
                grace
                    .saturating_sub(at.elapsed())
                    .max(LEAST_GRACE.min(grace))
            })
        };
        let others = Vec::from_iter(
            companions
                .iter()
                .filter(|one| Some(*one) != owner.as_ref() && **one != holder)
                .chain(is_held.then_some(id))
                .map(|one| self.halt(one, left())),
        );
        join_all(others).await;
        for last in owner
            .iter()
            .chain(companions.iter().find(|one| **one == holder))
        {
            self.halt(last, left()).await;
        }
    }

    /// Returns the main containers. Others that have outlived theirs are stopped, and removed if it is gone.
    pub(super) async fn adopt_pods(
        self: &Arc<Self>,
        all: Vec<(Found, Option<Label>)>,
    ) -> Vec<Found> {
        let (mut mains, mut owners, mut succeeded) = (Vec::new(), BTreeMap::new(), Vec::new());
        let mut pods: BTreeMap<WorkloadId, Members> = BTreeMap::new();
        let mut holders = BTreeMap::new();
        for (found, label) in all {
            let id = &found.adopted.running.id;
            if let Some(label) = label {
                let mut whole = id.clone();
                whole.slot.service = label.service;
                let members = pods.entry(whole.clone()).or_default();
                members.kubernetes |= label.kubernetes;
                if *id != whole {
                    members.companions.push(id.clone());
                    succeeded
                        .extend(matches!(found.adopted.exited, Some((0, _))).then(|| id.clone()));
                    members
                        .sidecars
                        .extend(found.ended.is_some().then(|| id.clone()));
                    if *id == whole.of_companion(holder::NAME) {
                        if let Some(ended) = found.ended {
                            members.holder = Some(found.adopted.running.workload.clone());
                            holders.insert(whole.clone(), ended);
                            owners.insert(whole, found.adopted.running);
                        }
                    } else if label.has_network && found.ended.is_some() {
                        members.owner = Some(id.clone());
                        owners.insert(whole, found.adopted.running);
                    }
                    continue;
                }
            }
            mains.push(found);
        }
        let mut ended = Vec::new();
        for (id, members) in pods {
            let mut main = mains.iter_mut().find(|main| main.adopted.running.id == id);
            let holder = holders.remove(&id).filter(|_| members.is_held(&id));
            if let Some((main, holder)) = main.as_mut().zip(holder) {
                main.adopted.exited = None;
                main.ended = Some(self.held_ending(&id, holder));
            }
            let mut main = main.map(|found| &mut found.adopted);
            if let Some((main, owner)) = main.as_mut().zip(owners.get(&id)) {
                take_network(&mut main.running, owner);
            }
            // This daemon may be starting the pod, and be asked to adopt a second time.
            if let std::collections::btree_map::Entry::Vacant(entry) =
                self.pods.attempts().entry(id.clone())
            {
                entry.insert(members);
                if main.as_ref().is_none_or(|main| main.exited.is_some()) {
                    ended.push(self.clear_up(id, main.is_none(), &succeeded));
                }
            }
        }
        join_all(ended).await;
        self.pods.sweep().await;
        mains
    }

    async fn clear_up(self: &Arc<Self>, id: WorkloadId, is_gone: bool, succeeded: &[WorkloadId]) {
        if is_gone {
            self.pods
                .scratch
                .lock()
                .await
                .resume(&id.slot, succeeded)
                .await;
        }
        self.end_companions(&id).await;
        let removed = is_gone.then(|| self.pods.attempts().remove(&id)).flatten();
        for companion in removed.unwrap_or_default().companions {
            Arc::clone(self).remove(&companion).await;
        }
    }
}

impl DockerRuntime {
    /// The further containers of an attempt, whether they run or not.
    pub(crate) fn companions(&self, id: &WorkloadId) -> Vec<WorkloadId> {
        self.inner.pods.of(id).companions
    }

    /// The further containers of an attempt that run now, or may.
    pub(crate) async fn running_companions(&self, id: &WorkloadId) -> Vec<WorkloadId> {
        let mut running = Vec::new();
        for companion in self.companions(id) {
            if !matches!(self.inner.ending_of(&companion).await, Some(Ok(_))) {
                running.push(companion);
            }
        }
        running
    }

    pub(crate) fn sidecars(&self, id: &WorkloadId) -> Vec<WorkloadId> {
        self.inner.pods.of(id).sidecars
    }

    pub(crate) async fn end_companions(&self, id: &WorkloadId) {
        self.inner.end_companions(id).await;
    }

    /// Fails if the sidecar ends within this time.
    pub(crate) async fn watch_sidecar(
        &self,
        id: &WorkloadId,
        time: Duration,
    ) -> Result<(), ProgramText> {
        let ending = match self.inner.ending_of(id).await {
            Some(Ok(ending)) => Some(ending),
            Some(Err(ended)) => tokio::time::timeout(time, ended).await.ok(),
            None => {
                tokio::time::sleep(time.min(LEAST_GRACE)).await;
                None
            }
        };
        match ending {
            Some(ending) => Err(self.inner.describe(id, ending).await),
            None => Ok(()),
        }
    }
}
