//! Starts one container of a running pod again.

use std::time::Duration;

use dunlin_workloads::WorkloadId;

use super::super::execute::SILENT;
use super::super::start::{cut, message};
use super::super::{DockerRuntime, hooks};
use super::{LABEL, LEAST_GRACE, Label};

/// The probe that orders a restart has a minute.
const MOST_GRACE: Duration = Duration::from_secs(30);

impl DockerRuntime {
    /// `id` is that of the replica for its main container.
    pub(crate) async fn restart_container(
        &self,
        replica: &WorkloadId,
        id: &WorkloadId,
    ) -> Result<(), String> {
        let (inner, name) = (&self.inner, self.inner.owner.name(id));
        let engine = inner.any_engine().await.ok_or(SILENT)?;
        let config = engine.inspect(&name).await.ok();
        let config = config.and_then(|found| found.config).unwrap_or_default();
        let seconds = config.stop_timeout.and_then(|time| time.try_into().ok());
        let grace = seconds.map_or(2 * LEAST_GRACE, Duration::from_secs);
        inner.halt(id, grace.min(MOST_GRACE)).await;
        let restarting = inner.pods.of(replica).restarting;
        let guard = restarting.lock().await;
        match inner.pods.attempts().get_mut(replica) {
            // The replica is ending, and reports why.
            None => return Ok(()),
            Some(members) if members.stop.is_some() => return Ok(()),
            Some(members) if id == replica && !members.is_held(id) => return Ok(()),
            Some(members) if id != replica && !members.sidecars.contains(id) => {
                members.sidecars.push(id.clone());
            }
            Some(_) => {}
        }
        let started = inner.start_surely(&engine, &name).await;
        drop(guard);
        started.map_err(|error| cut(&message(&error)))?;
        let label = config.labels.as_ref().and_then(|labels| labels.get(LABEL));
        let label = label.and_then(|text| serde_json::from_str::<Label>(text).ok());
        for hook in label.map(|label| label.post_start).unwrap_or_default() {
            if let Err(reason) = hooks::run(&engine, &name, &hook, MOST_GRACE).await {
                // The next watch reports the end, and the container gets another try.
                tracing::warn!(name, reason, "a command after the start has failed");
                inner.halt(id, LEAST_GRACE).await;
                break;
            }
        }
        Ok(())
    }
}
