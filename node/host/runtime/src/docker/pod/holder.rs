//! The container that owns the network of a Kubernetes pod with sidecars, so that each of the others can restart alone.
//!
//! It runs [`pause`] in the image of the main container, which the node has anyway.

use std::sync::Arc;

use dunlin_state::model::{ContainerOptions, RunId, ServiceSpec, VolumeMount};
use dunlin_workloads::{Workload, WorkloadId};
use futures::FutureExt as _;
use futures::future::BoxFuture;

use super::disk::Place;
use super::{Inner, LEAST_GRACE, pause};
use crate::{Ending, Live, StartContext, StartError};

pub(super) const NAME: &str = "dunlin-pause";
const PROGRAM: &str = "/.dunlin-pause";

pub(super) fn is_wanted(spec: &ServiceSpec) -> bool {
    spec.is_of_kubernetes()
        && spec.sidecars().next().is_some()
        && spec.containers().all(|one| one.container_name() != NAME)
}

/// Whether the attempt outlasts its main container once it has a holder. A job ends with that container.
pub(super) fn outlasts_main(id: &WorkloadId) -> bool {
    RunId::of_service(&id.slot.service).is_none()
}

fn specification(whole: &ServiceSpec, program: String) -> ServiceSpec {
    let main = whole.container.as_deref().cloned().unwrap_or_default();
    let mut spec = ServiceSpec {
        image: whole.image.clone(),
        entrypoint: vec![PROGRAM.to_owned()],
        user: Some("65534:65534".to_owned()),
        working_dir: Some("/".to_owned()),
        stop_signal: Some("SIGKILL".to_owned()),
        health: whole.health.clone(),
        volumes: vec![VolumeMount {
            source: program,
            target: PROGRAM.to_owned(),
            read_only: true,
            ..VolumeMount::default()
        }],
        container: Some(Box::new(ContainerOptions {
            read_only: true,
            cap_drop: vec!["ALL".to_owned()],
            security_opt: vec!["no-new-privileges".to_owned()],
            runtime: main.runtime,
            ..ContainerOptions::default()
        })),
        ..ServiceSpec::default()
    };
    spec.pod_mut(NAME).kubernetes = true;
    spec
}

impl Inner {
    /// `None` if this node cannot run it. The pod's first lasting container then owns the network.
    pub(super) async fn start_holder(
        self: &Arc<Self>,
        workload: &Workload,
        place: &Place,
        context: StartContext<'_>,
    ) -> Result<Option<Live>, StartError> {
        let Some(program) = pause::program().filter(|_| is_wanted(&workload.spec)) else {
            return Ok(None);
        };
        let id = workload.id.of_companion(NAME);
        let starting = async {
            let spec = specification(&workload.spec, place.keep_program(program).await?);
            let plain = self.plain(workload, &spec, None, place, &context).await?;
            Arc::clone(self).start(&plain, context).await
        };
        let why = match Box::pin(starting).await {
            Ok(live) => match self.ending_of(&id).await {
                Some(Ok(ending)) => self.describe(&id, ending).await.for_log_readers(),
                Some(Err(_)) | None => return Ok(Some(live)),
            },
            Err(StartError::Cancelled) => return Err(StartError::Cancelled),
            Err(error) => error.to_string(),
        };
        tracing::warn!(slot = %workload.id.slot, why, "no container holds this pod's network, so its containers restart together");
        Ok(None)
    }

    /// The end of an attempt that outlasts its main container: that of the holder, or of the main one after a stop.
    pub(super) fn held_ending(
        self: &Arc<Self>,
        id: &WorkloadId,
        holder_ended: BoxFuture<'static, Ending>,
    ) -> BoxFuture<'static, Ending> {
        let (inner, id) = (Arc::clone(self), id.clone());
        async move {
            let members = inner.pods.of(&id);
            let stopped = async {
                members.stopping.cancelled().await;
                drop(members.restarting.lock().await);
                loop {
                    match inner.ending_of(&id).await {
                        Some(Ok(ending)) => return ending,
                        Some(Err(ended)) => return ended.await,
                        None => tokio::time::sleep(LEAST_GRACE).await,
                    }
                }
            };
            tokio::select! {
                biased;
                ending = stopped => ending,
                _ = holder_ended => Ending::Lost,
            }
        }
        .boxed()
    }
}
