//! Waits for the containers that precede the main one.

use std::sync::Arc;
use std::time::{Duration, Instant};

use dunlin_state::desired::ProgramText;
use dunlin_state::model::{HealthCheck, HealthTest, Phrase, Protocol, ServiceSpec};
use dunlin_workloads::{Running, RuntimeEvent, Workload, WorkloadId};
use tokio::time::sleep;

use super::super::Inner;
use super::disk::Place;
use crate::{Ending, Live, StartContext, StartError, probe};

/// The pod waits for these probes, so they do not keep to their period.
const PROBE_PAUSE: Duration = Duration::from_millis(500);

impl Inner {
    pub(super) async fn initialize(
        self: &Arc<Self>,
        Workload { id, spec, .. }: &Workload,
        name: &str,
        live: Live,
        place: &Place,
        context: StartContext<'_>,
    ) -> Result<(), StartError> {
        let own = &live.running.id;
        place.set_running(own).await?;
        let _closed = context
            .events
            .send(RuntimeEvent::Initializing(id.clone(), name.to_owned()))
            .await;
        let error = match context.cancel.run_until_cancelled(live.ended).await {
            Some(Ending::Exited { code: 0, .. }) => return place.set_done(own).await,
            Some(ending) => failed(name, self.describe(own, ending).await),
            None => StartError::Cancelled,
        };
        // Kubernetes repeats only the one that has failed.
        if spec.is_of_kubernetes() {
            return Err(error);
        }
        place.start_over().await.and(Err(error))
    }

    /// Waits until a sidecar has passed its startup check. `owner` has the pod's ports.
    pub(super) async fn await_startup(
        self: &Arc<Self>,
        id: &WorkloadId,
        spec: &ServiceSpec,
        live: Live,
        owner: &Running,
        context: StartContext<'_>,
    ) -> Result<(), StartError> {
        let Some(check) = spec.pod.as_ref().and_then(|pod| pod.startup.as_ref()) else {
            return Ok(());
        };
        let (own, name) = (&live.running.id, spec.container_name());
        let _closed = context
            .events
            .send(RuntimeEvent::Initializing(id.clone(), name.to_owned()))
            .await;
        let probing = async {
            sleep(Duration::from_millis(check.start_period_ms)).await;
            let patience =
                Duration::from_millis(check.interval_ms.saturating_mul(check.retries.into()));
            let began = Instant::now();
            loop {
                match self.probe(own, check, owner).await {
                    Err(_) if began.elapsed() < patience => sleep(PROBE_PAUSE).await,
                    result => return result,
                }
            }
        };
        let result = tokio::select! {
            result = probing => result.map_err(|why| why.after("fails its startup check: ")),
            ending = live.ended => Err(self.describe(own, ending).await),
            () = context.cancel.cancelled() => return Err(StartError::Cancelled),
        };
        result.map_err(|how| failed(name, how))
    }

    async fn probe(
        &self,
        id: &WorkloadId,
        check: &HealthCheck,
        owner: &Running,
    ) -> Result<(), ProgramText> {
        let limit = Duration::from_millis(check.timeout_ms);
        let address = |port: Option<u16>| {
            let mut ends = owner.endpoints.iter();
            ends.find_map(|end| end.at(Protocol::Tcp, port.unwrap_or(end.target)))
                .ok_or("the pod declares no such TCP port")
        };
        let words = match &check.test {
            HealthTest::None => return Ok(()),
            HealthTest::Tcp(port) => return Ok(probe::call(address(*port)?, None, limit).await?),
            HealthTest::Http(test) => {
                return Ok(probe::call(address(test.port)?, Some(test), limit).await?);
            }
            HealthTest::Exec(words) => words.clone(),
            HealthTest::Shell(line) => ["/bin/sh", "-c", line].map(str::to_owned).into(),
        };
        let done = self
            .execute(id, &words, limit)
            .await
            .ok_or("it does not run")?
            .map_err(crate::execute::NoResult::into_reason)?;
        (done.code == 0)
            .then_some(())
            .ok_or_else(|| done.describe())
    }
}

fn failed(name: &str, how: ProgramText) -> StartError {
    StartError::Init(how.after(&format!("init {} ", Phrase::Container(name))))
}
