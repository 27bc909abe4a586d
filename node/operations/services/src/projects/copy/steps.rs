//! The steps that give a project new data.
//!
//! The data arrives beside the present data while the project runs. The project is stopped only for the exchange. If that
//! succeeds on some nodes only, they take their earlier data back, so that the project never starts on a mix.

use std::sync::Arc;

use dunlin_api::{DeployedService, ErrorBody, ErrorCode, ExecFrame, Verb};
use dunlin_base::operations::{Absence, Entry, Hold, Procedure, Recorded, Resumed};
use dunlin_base::streams::relay::Client;
use dunlin_base::{Answer, Caller, Failure};
use dunlin_core::engine::Engine;
use dunlin_data::project::{Read, Reading, Staging, Target, find, put_back};
use dunlin_state::model::{ProjectKey, ServiceKey, UnfinishedOperation};
use dunlin_storage::archive::project::END;
use serde::{Deserialize, Serialize};
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

use super::plan::{self, Plan};
use super::upload::Archive;
use crate::projects::planner::broken;
use crate::projects::with_data;
use crate::teardown::{stages, still_runs};
use crate::{Services, replace};

#[derive(Serialize, Deserialize)]
pub(crate) struct DataCopy {
    from: ProjectKey,
    to: ProjectKey,
    targets: Vec<Target>,
    /// The services that ran before the exchange.
    stopped: Vec<ServiceKey>,
    phase: Phase,
    /// Whether the remaining steps return to the earlier data.
    is_undoing: bool,
    #[serde(skip)]
    live: Live,
}

/// What ends with the daemon.
#[derive(Default)]
struct Live {
    archive: Option<Archive>,
    client: Option<Arc<Client>>,
    /// The lock makes it `Sync`, which its streams are not.
    staging: Option<tokio::sync::Mutex<Staging>>,
    /// The time of the new data.
    at: u64,
    turn: Option<OwnedMutexGuard<()>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Phase {
    Stage,
    Stop,
    Exchange,
    PutBack,
    Start,
    Done,
}

impl Recorded for DataCopy {
    const KIND: &'static str = "copy";

    fn summary(&self) -> Option<UnfinishedOperation> {
        let Self { from, to, .. } = self;
        let may_be_mixed = matches!(self.phase, Phase::Exchange | Phase::PutBack);
        let targets = self.targets.iter().filter(|_| may_be_mixed);
        let restores = targets.map(|one| (one.volume().clone(), one.line()));
        Some(UnfinishedOperation {
            namespace: Some(to.namespace.clone()),
            title: format!("the copy of the data of {from} into {to}"),
            by_hand: match self.phase {
                Phase::Stage | Phase::Done => String::new(),
                Phase::Stop | Phase::Start => format!("run `dunlin start {to}`"),
                Phase::Exchange | Phase::PutBack => self.repair(),
            },
            restores: restores.take(UnfinishedOperation::MAX).collect(),
        })
    }

    fn hold(&self) -> Hold {
        Hold::Exclusive(self.stopped.clone())
    }
}

impl Procedure for DataCopy {
    type Context = Services;
    type Step = Phase;

    fn next(&self) -> Option<Phase> {
        Some(self.phase).filter(|phase| *phase != Phase::Done)
    }

    async fn perform(&mut self, context: &Services, caller: &Caller, phase: Phase) -> Answer<()> {
        self.phase = match phase {
            Phase::Stage => {
                Box::pin(self.stage(context, caller)).await?;
                self.take_turn(context).await?;
                Phase::Stop
            }
            Phase::Stop => {
                self.stop(context, &caller.to(Verb::Scale)).await?;
                Phase::Exchange
            }
            Phase::Exchange => {
                let staging = self.live.staging.take();
                let staging = staging.ok_or_else(|| broken("no data has arrived"))?;
                Box::pin(staging.into_inner().activate(self.live.at)).await?;
                Phase::Start
            }
            Phase::PutBack => {
                let undone = Box::pin(put_back(&context.data, caller, &self.targets)).await;
                undone.map_err(|failure| self.stalled(&failure))?;
                Phase::Start
            }
            Phase::Start | Phase::Done => {
                let mut left = with_data::services(context, &self.to, false).await?;
                left.retain(|one| self.stopped.contains(&one.service));
                let left: Vec<_> = left.into_iter().map(|one| one.service).collect();
                replace::run(context, &caller.to(Verb::Scale), &left, true).await?;
                Phase::Done
            }
        };
        Ok(())
    }

    fn undo(&mut self) -> bool {
        self.live.staging = None;
        self.is_undoing = true;
        self.phase = match self.phase {
            Phase::Stop => Phase::Start,
            Phase::Exchange => Phase::PutBack,
            Phase::Stage | Phase::PutBack | Phase::Start | Phase::Done => return false,
        };
        true
    }

    fn resume(&mut self, engine: &Engine, absence: Absence) -> Resumed {
        const UNDONE: &str = "the project has its earlier data; run the command again";
        let services = &engine.desired().services;
        let mut stopped = self.stopped.iter().filter_map(|key| services.get(key));
        let has_started = stopped.any(|service| service.running);
        let is_whole = self.targets.iter().all(|one| one.is_replaced(engine));
        match self.phase {
            Phase::Stage | Phase::Done => Resumed::Abandoned(UNDONE),
            Phase::Exchange | Phase::PutBack if has_started => Resumed::OVERTAKEN,
            // Without a stopped service, nothing shows whether the data was used since.
            _ if !absence.is_short && self.stopped.is_empty() => Resumed::TOO_OLD,
            Phase::Start if self.is_undoing => Resumed::Continues(UNDONE),
            Phase::Start => Resumed::FINISHES,
            Phase::Exchange if is_whole => {
                self.phase = Phase::Start;
                Resumed::FINISHES
            }
            Phase::Stop | Phase::Exchange | Phase::PutBack => {
                self.undo();
                Resumed::Continues(UNDONE)
            }
        }
    }
}

impl DataCopy {
    pub(super) fn new(plan: Plan, archive: Option<Archive>, client: Arc<Client>) -> Self {
        Self {
            from: plan.from,
            to: plan.to,
            targets: plan.targets,
            stopped: Vec::new(),
            phase: Phase::Stage,
            is_undoing: false,
            live: Live {
                archive,
                client: Some(client),
                ..Live::default()
            },
        }
    }

    /// Returns the services that it has started again.
    pub(super) async fn run(
        mut self,
        context: &Services,
        caller: &Caller,
    ) -> Answer<Vec<DeployedService>> {
        Entry::new(context).run(&mut self, context, caller).await?;
        let mut started = with_data::services(context, &self.to, true).await?;
        started.retain(|one| self.stopped.contains(&one.service));
        Ok(started)
    }

    async fn stage(&mut self, context: &Services, caller: &Caller) -> Answer<()> {
        let mut staging = Staging::open(&context.data, caller, &self.targets).await?;
        if let Some(archive) = self.live.archive.take() {
            self.live.at = archive.at;
            archive.send(&mut staging).await?;
        } else {
            let parts = self.targets.iter().map(|one| one.pair.from.clone());
            let parts: Vec<_> = parts.collect();
            let mut reading =
                Reading::open(&context.data, caller, &parts, Some(staging.number)).await?;
            self.live.at = reading.at;
            while let Some(read) = reading.next().await? {
                match (read, &self.live.client) {
                    (Read::Piece { volume, bytes }, _) => {
                        staging.write(Some(&volume), bytes).await?
                    }
                    (Read::Note(text), Some(client)) => client.send(ExecFrame::Error(text)).await,
                    (Read::Note(_) | Read::Alive, _) => {}
                }
            }
            staging.write(None, END.as_slice().into()).await?;
        }
        staging.finish().await?;
        self.live.staging = Some(staging.into());
        Ok(())
    }

    /// The transfer may have taken long, so this checks the plan again, and only now notes which services run.
    async fn take_turn(&mut self, context: &Services) -> Answer<()> {
        self.live.turn = Some(context.rolling_back.clone().lock_owned().await);
        let project = self.to.clone();
        let targets = self.targets.clone();
        let checked = context.engine.ask(move |engine| {
            let parts = find(engine, &project)?.parts;
            if targets.iter().any(|one| !parts.contains(&one.pair.to)) {
                let text = format!("another command has changed the volumes of {project}; this one has changed nothing");
                return Err(Failure::new(ErrorCode::Conflict, text));
            }
            plan::check(engine, &project, &targets)
        });
        checked.await??;
        let running = with_data::services(context, &self.to, true).await?;
        self.stopped = running.into_iter().map(|one| one.service).collect();
        Ok(())
    }

    async fn stop(&self, context: &Services, caller: &Caller) -> Answer<()> {
        let began = Instant::now();
        for stage in stages(context, &self.stopped).await? {
            replace::run(context, caller, &stage.services, false).await?;
            if let Some(writer) = stage.wait(context, began, None).await? {
                return Err(still_runs(&writer, "no data was replaced"));
            }
        }
        Ok(())
    }

    fn repair(&self) -> String {
        format!(
            "copy or import its data again, and then run `dunlin start {}`",
            self.to
        )
    }

    fn stalled(&self, failure: &Failure) -> Failure {
        let text = format!(
            "{} stays stopped, because only some of its volumes may have the new data: {}",
            self.to, failure.0.message
        );
        Failure(ErrorBody::new(ErrorCode::Refused, text).with_hint(self.repair()))
    }
}
