//! Requests whose outcome must be known. An engine carries a request out even after its caller has given up, so these
//! have no timeout, and a broken connection is followed by a look at the container.

use std::pin::pin;
use std::time::Duration;

use bollard::Docker;
use bollard::errors::Error;
use bollard::models::ContainerInspectResponse;
use bollard::query_parameters::StopContainerOptions;
use tokio::sync::SemaphorePermit;
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::start::status;
use super::{Engine, Inner};

/// The engine's client needs some timeout.
const NEVER: Duration = Duration::from_hours(365 * 24);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// A start that hangs holds up other starts for this long.
const TURN: Duration = Duration::from_secs(120);

impl Engine {
    pub(super) fn patient(&self) -> Docker {
        self.client.clone().with_timeout(NEVER)
    }
}

pub(super) async fn holding<T>(permit: SemaphorePermit<'_>, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    let in_time = timeout(TURN, &mut work).await;
    drop(permit);
    match in_time {
        Ok(done) => done,
        Err(_slow) => work.await,
    }
}

impl Inner {
    /// Waits for the engine's answer. `None` if it has no such container.
    pub(super) async fn inspect_surely(&self, container: &str) -> Option<ContainerInspectResponse> {
        loop {
            match self.any_engine().await?.inspect(container).await {
                Ok(found) => return Some(found),
                Err(error) if status(&error).is_some() => return None,
                Err(_unanswered) => sleep(RETRY_PAUSE).await,
            }
        }
    }

    async fn is_running(&self, container: &str) -> bool {
        self.inspect_surely(container)
            .await
            .and_then(|found| found.state?.running)
            == Some(true)
    }

    /// After an error the container does not run, and will not.
    pub(super) async fn start_surely(&self, engine: &Engine, container: &str) -> Result<(), Error> {
        let unguarded = |why| Error::DockerStreamError {
            error: format!("its rules for callers, egress or bandwidth cannot be loaded: {why}"),
        };
        let cleared = self.clear_addresses(engine, container).await;
        cleared.map_err(|error| Error::DockerStreamError { error })?;
        let gate = self.open_gate(engine, container).await.map_err(unguarded)?;
        match engine.patient().start_container(container, None).await {
            Err(error) if status(&error).is_none() && self.is_running(container).await => {}
            answer => answer.map(drop)?,
        }
        if let Some(gate) = gate
            && let Err(why) = self.close_gate(gate).await
        {
            self.stop_surely(container, 0).await;
            return Err(unguarded(why));
        }
        Ok(())
    }

    /// Returns once the container does not run.
    pub(super) async fn stop_surely(&self, container: &str, grace_ms: u64) {
        self.waiters.note_own_stop(container);
        let mut has_warned = false;
        while self.is_running(container).await
            && let Some(engine) = self.any_engine().await
        {
            let options = StopContainerOptions {
                t: i32::try_from(grace_ms.div_ceil(1_000)).ok(),
                signal: None,
            };
            let Err(error) = engine
                .patient()
                .stop_container(container, Some(options))
                .await
            else {
                return;
            };
            if !std::mem::replace(&mut has_warned, true) {
                warn!(container, %error, "cannot stop a container; its successor waits");
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}
