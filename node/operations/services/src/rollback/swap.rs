//! The steps that undo a restore under running services: stop them, put the earlier data back, and start them.

use std::collections::BTreeSet;

use dunlin_api::{Undone, Verb};
use dunlin_base::operations::{Absence, Entry, Procedure, Recorded, Resumed};
use dunlin_base::{Answer, Caller, Failure};
use dunlin_core::data::{VolumeError, history, remove};
use dunlin_core::engine::Engine;
use dunlin_data::operations::undo::data::Exchange;
use dunlin_state::model::{ProjectKey, ServiceKey, UnfinishedOperation, VolumeId};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::teardown::{away_notes, stages, still_runs};
use crate::{Services, replace};

#[derive(Serialize, Deserialize)]
pub(crate) struct Swap {
    /// The project or volume, as the user names it.
    subject: String,
    /// The volumes that have other data now.
    pub(super) replaced: Vec<VolumeId>,
    pub(super) stopped: Vec<ServiceKey>,
    /// A user who has stopped the services and names the volume needs no further question.
    pub(super) needs_consent: bool,
    data: Exchange,
    phase: Phase,
    /// Whether an earlier daemon may have put some of the data back.
    #[serde(skip)]
    is_resumed: bool,
    #[serde(skip)]
    undone: Undone,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Phase {
    Stop,
    PutBack,
    Start,
    Done,
}

impl Swap {
    /// With a project, all its services pause, since they may have cached the data.
    pub(super) async fn plan(
        context: &Services,
        data: &Exchange,
        subject: String,
        project: Option<ProjectKey>,
    ) -> Answer<Self> {
        let data = data.clone();
        let planned = context.engine.ask(move |engine| {
            let volumes = data.copies().into_iter().map(|kept| kept.volume);
            let replaced: BTreeSet<_> = volumes
                .filter(|volume| history::active(engine, volume).is_some())
                .collect();
            let users = replaced.iter().flat_map(|one| remove::users(engine, one));
            let users: BTreeSet<_> = users.collect();
            let running = engine.desired().services.iter().filter(|(key, service)| {
                let is_part = project
                    .as_ref()
                    .is_some_and(|its| its.has(key, &service.spec));
                service.running && service.jobs.run.is_none() && (is_part || users.contains(key))
            });
            let stopped: Vec<_> = running.map(|(key, _)| key.clone()).collect();
            let is_live = match data.check_free(engine) {
                Err(VolumeError::InUse(..)) if !stopped.is_empty() => true,
                free => free.map(|()| false)?,
            };
            Ok(Self {
                subject,
                needs_consent: !replaced.is_empty() && (is_live || project.is_some()),
                replaced: replaced.into_iter().collect(),
                stopped,
                data,
                phase: Phase::Stop,
                is_resumed: false,
                undone: Undone::default(),
            })
        });
        planned.await?
    }

    pub(super) async fn run(mut self, context: &Services, caller: &Caller) -> Answer<Undone> {
        caller.require(Verb::Data)?;
        // A refusal must come before the first service is stopped.
        for service in &self.stopped {
            caller.may_write(service.namespace())?;
        }
        match Entry::new(context).run(&mut self, context, caller).await {
            Ok(()) => Ok(self.undone),
            Err(Failure(mut error)) => {
                if self.phase == Phase::PutBack {
                    error.message += "; the services stay stopped, since only some volumes have their earlier data";
                    error.hint = Some(self.by_hand());
                }
                Err(Failure(error))
            }
        }
    }

    fn by_hand(&self) -> String {
        let stopped: Vec<_> = self.stopped.iter().map(ToString::to_string).collect();
        format!(
            "`dunlin volume history` shows which volumes still need `dunlin rollback`; then run `dunlin start {}`",
            stopped.join(" ")
        )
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
}

impl Recorded for Swap {
    const KIND: &'static str = "swap";
    const NEEDS_RECORD: bool = false;

    fn summary(&self) -> Option<UnfinishedOperation> {
        Some(UnfinishedOperation {
            namespace: Some(self.replaced.first()?.namespace().to_owned()),
            title: format!("the rollback of the data of {}", self.subject),
            by_hand: self.by_hand(),
            restores: Vec::new(),
        })
    }
}

impl Procedure for Swap {
    type Context = Services;
    type Step = Phase;

    fn next(&self) -> Option<Phase> {
        Some(self.phase).filter(|phase| *phase != Phase::Done)
    }

    async fn perform(&mut self, context: &Services, caller: &Caller, phase: Phase) -> Answer<()> {
        self.phase = match phase {
            Phase::Stop => self.stop(context, caller).await.map(|()| Phase::PutBack)?,
            Phase::PutBack => {
                if self.is_resumed {
                    self.data.skip_returned(&context.data, caller).await?;
                }
                let work = self.data.perform(&context.data, caller, &mut self.undone);
                work.await.map(|()| Phase::Start)?
            }
            Phase::Start | Phase::Done => {
                let away = away_notes(context, &self.stopped).await?;
                self.undone.notes.extend(away);
                replace::run(context, caller, &self.stopped, true).await?;
                self.undone.services.clone_from(&self.stopped);
                Phase::Done
            }
        };
        Ok(())
    }

    /// Services must not run on data of two moments.
    fn undo(&mut self) -> bool {
        let is_untouched = self.phase == Phase::Stop
            || self.phase == Phase::PutBack && self.undone.volumes.is_empty() && !self.is_resumed;
        if is_untouched {
            self.phase = Phase::Start;
        }
        is_untouched
    }

    fn resume(&mut self, engine: &Engine, absence: Absence) -> Resumed {
        if !absence.is_short {
            return Resumed::TOO_OLD;
        }
        self.is_resumed = true;
        let services = &engine.desired().services;
        let runs = |key: &ServiceKey| services.get(key).is_some_and(|service| service.running);
        if self.phase == Phase::PutBack && self.stopped.iter().any(runs) {
            return Resumed::OVERTAKEN;
        }
        self.stopped.retain(|key| services.contains_key(key));
        Resumed::FINISHES
    }
}
