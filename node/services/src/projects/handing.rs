//! Services that were removed from their Compose file. They are stopped first if other services take over their data or
//! other resources.

use std::time::Duration;

use dunlin_api::{DeployedService, ErrorCode, NodeState};
use dunlin_base::handle::Unanswered;
use dunlin_base::{Caller, Failure, views};
use dunlin_core::engine::Engine;
use dunlin_data::operations::volumes;
use dunlin_deploy::{Deployment, StopStage, VolumeCopy, not_replaced, stop_order};
use dunlin_state::desired::Command;
use dunlin_state::model::ServiceKey;
use tokio::time::{Instant, sleep};

use crate::{Services, snapshot};

/// How long orphaned services keep running while the file's services are not yet up to date.
const REPLACED_WITHIN: Duration = Duration::from_secs(20);

const LOOK_EVERY: Duration = Duration::from_millis(200);

/// Services that stay stopped until the deploy has written their replacements.
pub(super) struct Pause<'c> {
    context: &'c Services,
    caller: &'c Caller,
    deployment: &'c Deployment,
}

impl<'c> Pause<'c> {
    /// Stops the services and waits until their replicas have ended.
    pub(super) async fn begin(
        context: &'c Services,
        caller: &'c Caller,
        deployment: &'c Deployment,
    ) -> Result<Self, Failure> {
        let pause = Self {
            context,
            caller,
            deployment,
        };
        if let Err(failure) = pause.stop().await {
            pause.end().await?;
            return Err(failure);
        }
        Ok(pause)
    }

    async fn stop(&self) -> Result<(), Failure> {
        for stage in stages(self.context, &self.deployment.stops).await? {
            self.run(stage.services.clone(), false).await?;
            if let Some(still) = still_running(self.context, &stage).await? {
                let text = format!(
                    "'{still}' still runs after {} s, and its data is needed; nothing was changed",
                    stage.limit.as_secs()
                );
                let failure = Failure::new(ErrorCode::Timeout, text);
                let hint = format!("`dunlin ps {still}` says where");
                return Err(Failure(failure.0.with_hint(hint)));
            }
        }
        Ok(())
    }

    /// Copies each replica's data to its replacement.
    pub(super) async fn hand_on(&self, copies: &[VolumeCopy]) -> Result<(), Failure> {
        for copy in copies {
            let (from, to) = (&copy.from, &copy.to);
            volumes::copy(&self.context.data, self.caller, (from, to), &copy.node).await?;
        }
        Ok(())
    }

    /// Starts the services again, because they will not be replaced.
    pub(super) async fn end(&self) -> Result<(), Failure> {
        let Deployment { stops, request, .. } = self.deployment;
        if stops.is_empty() {
            return Ok(());
        }
        let now = snapshot::take(self.context, self.caller, None).await?;
        Ok(self.run(not_replaced(stops, request, &now), true).await?)
    }

    async fn run(&self, services: Vec<ServiceKey>, running: bool) -> Result<(), Unanswered> {
        let commands: Vec<Command> = (services.into_iter())
            .map(|service| Command::SetRunning { service, running })
            .collect();
        if commands.is_empty() {
            return Ok(());
        }
        let caller = self.caller.clone();
        let proposed = self.context.engine.propose(&caller, commands);
        proposed.await.map(drop)
    }
}

async fn stages(context: &Services, services: &[ServiceKey]) -> Result<Vec<StopStage>, Unanswered> {
    let services = services.to_vec();
    let order = move |engine: &Engine| {
        stop_order(&services, |key| {
            Some(&*engine.desired().services.get(key)?.spec)
        })
    };
    context.engine.ask(order).await
}

/// Waits until the stage has no replica left on a reachable node. Returns a service that still has one at the limit.
async fn still_running(
    context: &Services,
    stage: &StopStage,
) -> Result<Option<ServiceKey>, Unanswered> {
    let began = Instant::now();
    loop {
        let services = stage.services.clone();
        let running = move |engine: &Engine| {
            services.into_iter().find(|service| {
                let wanted = views::Wanted {
                    service: Some(service.clone()),
                    ..views::Wanted::default()
                };
                let replicas = views::replicas(engine, &wanted).replicas;
                let answers = |state| matches!(state, NodeState::Alive | NodeState::Suspect);
                replicas.iter().any(|replica| answers(replica.node_state))
            })
        };
        let running = context.engine.ask(running).await?;
        if running.is_none() || began.elapsed() > stage.limit {
            return Ok(running);
        }
        sleep(LOOK_EVERY).await;
    }
}

/// Removes orphaned services once the file's services are up to date, or after a timeout. Until then those services may
/// still depend on the orphans; afterwards they may need the orphans' capacity.
pub(super) async fn remove_orphans(
    context: &Services,
    caller: &Caller,
    orphans: &[ServiceKey],
    deployed: &[DeployedService],
) -> Result<(), Failure> {
    let began = Instant::now();
    while began.elapsed() < REPLACED_WITHIN {
        let wanted = deployed.to_vec();
        let is_reached = move |engine: &Engine| {
            let is_wanted = |key: &ServiceKey| wanted.iter().any(|one| one.service == *key);
            let mut progress = views::progress(engine, is_wanted).into_iter();
            progress.all(|service| service.settled)
        };
        if context.engine.ask(is_reached).await? {
            break;
        }
        sleep(LOOK_EVERY).await;
    }
    let mut stages = stages(context, orphans).await?.into_iter().peekable();
    while let Some(stage) = stages.next() {
        let remove = stage.services.iter().cloned();
        let remove = remove.map(|service| Command::Remove { service }).collect();
        context.engine.propose(caller, remove).await?;
        if stages.peek().is_some() {
            // A replica that does not stop in time must not keep later services from stopping.
            still_running(context, &stage).await?;
        }
    }
    Ok(())
}
