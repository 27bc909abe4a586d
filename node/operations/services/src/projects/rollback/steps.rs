//! The steps of a project's rollback.
//!
//! It first rolls the services back, which keeps their exact images and runs no hooks. A deploy of the earlier files then
//! restores the rest: secrets, scale, schedules, and which services there are. A rollback with data does that while the
//! project is stopped, after it has restored the backups.

use std::collections::BTreeSet;

use dunlin_api::{Backup, DeployReport, DeployedProject, DeployedService, ErrorCode, ProjectEdit};
use dunlin_base::handle::{Unanswered, risks};
use dunlin_base::operations::{Absence, Entry, Procedure, Recorded, Resumed};
use dunlin_base::{Answer, Caller, Failure};
use dunlin_core::data::backups::{RollbackRecord, RollbackState, open_rollback};
use dunlin_core::engine::Engine;
use dunlin_data::operations::backups::{Lines, restore_first};
use dunlin_deploy::{Earlier, Found, Kept};
use dunlin_state::desired::{Command, Desired};
use dunlin_state::model::{ContentId, ProjectKey, Risk, RiskKind, UnfinishedOperation};
use serde::{Deserialize, Serialize};
use tokio::sync::OwnedMutexGuard;

use super::{Extent, destination, nothing, passwords};
use crate::projects::configs::Restoration;
use crate::projects::stored::{Stored, job, outdated};
use crate::projects::{Terms, deploy, with_data};
use crate::{Services, mounts};

#[derive(Serialize, Deserialize)]
pub(crate) struct Rollback {
    project: ProjectKey,
    /// The risks that the caller has accepted.
    accept: String,
    #[serde(default)]
    keeps_passwords: bool,
    /// Absent if only the data goes back.
    target: Option<Target>,
    data: Option<WithData>,
    phase: Phase,
    #[serde(skip)]
    report: DeployReport,
}

#[derive(Clone, Serialize, Deserialize)]
struct Target {
    /// The position of the version whose files are restored.
    version: usize,
    /// Without these, the services are those of the version.
    #[serde(default)]
    services: Option<Found>,
    /// The stored files in which the position counts.
    files: Option<ContentId>,
}

#[derive(Serialize, Deserialize)]
pub(in crate::projects) struct WithData {
    /// Its copy in the cluster keeps other nodes from beginning a rollback, and lets them finish this one.
    pub(in crate::projects) record: RollbackRecord,
    /// The backups that are not restored yet.
    pub(in crate::projects) left: Vec<Backup>,
    pub(in crate::projects) lines: Lines,
    /// Whether some data is of the earlier version, so that the present one must not start.
    pub(in crate::projects) is_touched: bool,
    /// Held by the daemon whose record the cluster has.
    #[serde(skip)]
    pub(in crate::projects) turn: Option<OwnedMutexGuard<()>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Phase {
    Announce,
    Stop,
    Restore,
    Revert,
    DeployFiles,
    Start,
    Close,
    /// Leaves the project stopped, and the record for a person.
    Stall,
    Done,
}

pub(crate) enum Step {
    /// Takes the record of an earlier daemon over.
    Reclaim,
    Phase(Phase),
}

fn files_of(desired: &Desired, project: &ProjectKey) -> Option<ContentId> {
    Some(desired.items.secrets.get(&project.files()?)?.content)
}

impl Recorded for Rollback {
    const KIND: &'static str = "rollback";
    const NEEDS_RECORD: bool = false;

    fn summary(&self) -> Option<UnfinishedOperation> {
        let project = &self.project;
        Some(UnfinishedOperation {
            namespace: Some(project.namespace.clone()),
            title: format!("the rollback of {project}"),
            by_hand: match self.data {
                Some(_) => String::new(),
                None => format!(
                    "deploy the version that you want; `dunlin project history {project}` lists them"
                ),
            },
            restores: Vec::new(),
        })
    }
}

impl Procedure for Rollback {
    type Context = Services;
    type Step = Step;

    fn next(&self) -> Option<Step> {
        match (self.phase, &self.data) {
            (Phase::Done, _) | (Phase::Start, None) => None,
            (_, Some(WithData { turn: None, .. })) => Some(Step::Reclaim),
            (phase, _) => Some(Step::Phase(phase)),
        }
    }

    async fn perform(&mut self, context: &Services, caller: &Caller, step: Step) -> Answer<()> {
        let caller = &caller.accepting(&self.accept, false).going_back();
        self.phase = match (step, &mut self.data, self.target.clone()) {
            (Step::Phase(Phase::Revert), _, Some(target)) => {
                Box::pin(self.revert(context, caller, target)).await?
            }
            (Step::Phase(Phase::DeployFiles), _, Some(target)) => {
                Box::pin(self.deploy_files(context, caller, target)).await?
            }
            (Step::Reclaim, Some(data), _) => data.reclaim(context, caller, self.phase).await?,
            (Step::Phase(phase), Some(data), _) => {
                Box::pin(data.perform(context, caller, phase, &mut self.report)).await?
            }
            (_, None, _) => Phase::Done,
        };
        Ok(())
    }

    fn undo(&mut self) -> bool {
        let Some(data) = self
            .data
            .as_ref()
            .filter(|_| (Phase::Stop..=Phase::Start).contains(&self.phase))
        else {
            return false;
        };
        self.phase = if data.is_touched || self.phase == Phase::Start {
            Phase::Stall
        } else {
            Phase::Start
        };
        true
    }

    fn resume(&mut self, engine: &Engine, absence: Absence) -> Resumed {
        let desired = engine.desired();
        if !absence.is_short {
            return Resumed::Abandoned(
                "it is too old to be finished; `dunlin status` shows what is left",
            );
        }
        let has_other_files = self
            .target
            .as_ref()
            .is_some_and(|target| target.files != files_of(desired, &self.project));
        match self.phase {
            Phase::DeployFiles if has_other_files => self.phase = Phase::Start,
            Phase::Announce | Phase::Stop | Phase::Restore | Phase::Revert if has_other_files => {
                return Resumed::OVERTAKEN;
            }
            _ => {}
        }
        self.report.changed = true;
        if let Some(data) = &mut self.data {
            let mut stopped = data
                .record
                .stopped
                .keys()
                .filter_map(|key| desired.services.get(key));
            if (Phase::Restore..Phase::Start).contains(&self.phase)
                && stopped.any(|service| service.running)
            {
                return Resumed::OVERTAKEN;
            }
            let planned = data.left.len();
            data.left
                .retain(|backup| !data.lines.has_restored(engine, backup));
            data.is_touched |= data.left.len() < planned;
        }
        Resumed::FINISHES
    }
}

impl WithData {
    async fn reclaim(
        &mut self,
        context: &Services,
        caller: &Caller,
        phase: Phase,
    ) -> Answer<Phase> {
        self.turn = Some(context.rolling_back.clone().lock_owned().await);
        let project = self.record.project.clone();
        let open = context
            .engine
            .ask(move |engine| open_rollback(engine, &project))
            .await?;
        let is_own = |(record, state): &(RollbackRecord, RollbackState)| {
            record.daemon.is_some_and(|(node, _)| node == context.node)
                && !matches!(state, RollbackState::Running(_))
        };
        // Otherwise a person has repeated the command since.
        if !open.as_ref().map_or(phase == Phase::Announce, is_own) {
            return Ok(Phase::Done);
        }
        self.announce(context, caller).await.map(|()| phase)
    }

    async fn announce(&mut self, context: &Services, caller: &Caller) -> Answer<()> {
        let started_at = context
            .engine
            .ask(|engine| engine.report().started_at)
            .await?;
        self.record.daemon = Some((context.node, started_at));
        with_data::write(context, caller, &self.record.project, Some(&self.record)).await
    }

    /// Returns the next phase.
    async fn perform(
        &mut self,
        context: &Services,
        caller: &Caller,
        phase: Phase,
        report: &mut DeployReport,
    ) -> Answer<Phase> {
        let project = &self.record.project.clone();
        Ok(match phase {
            Phase::Announce => self.announce(context, caller).await.map(|()| Phase::Stop)?,
            Phase::Stop => with_data::stop(context, caller, &self.record)
                .await
                .map(|()| Phase::Restore)?,
            Phase::Restore if self.left.is_empty() => {
                (self.record.is_restored, report.changed) = (true, true);
                self.announce(context, caller)
                    .await
                    .map(|()| Phase::Revert)?
            }
            Phase::Restore => {
                restore_first(&context.data, caller, &mut self.left).await?;
                self.is_touched = true;
                Phase::Restore
            }
            Phase::Revert | Phase::DeployFiles => Phase::Start,
            Phase::Start => {
                report
                    .notes
                    .extend(with_data::start(context, caller, &self.record).await?);
                report.services = with_data::services(context, project, true).await?;
                Phase::Close
            }
            Phase::Close => with_data::write(context, caller, project, None)
                .await
                .map(|()| Phase::Done)?,
            Phase::Stall | Phase::Done => {
                self.record.daemon = None;
                with_data::write(context, caller, project, Some(&self.record))
                    .await
                    .map(|()| Phase::Done)?
            }
        })
    }
}

impl Rollback {
    /// Fails if the rollback would be refused, or has a question.
    pub(crate) async fn plan(
        context: &Services,
        caller: &Caller,
        project: ProjectKey,
        basis: Option<String>,
        accept: String,
    ) -> Answer<Self> {
        let work = Self::of_data_alone(project, accept);
        work.aim(context, caller, basis, Extent::Services).await
    }

    /// Like [`Self::plan`], but the earlier version gets the present passwords.
    pub(crate) async fn keeping_passwords(
        context: &Services,
        caller: &Caller,
        project: ProjectKey,
        basis: Option<String>,
        accept: String,
    ) -> Answer<Self> {
        let work = Self {
            keeps_passwords: true,
            ..Self::of_data_alone(project, accept)
        };
        work.aim(context, caller, basis, Extent::Services).await
    }

    pub(in crate::projects) async fn aim(
        self,
        context: &Services,
        caller: &Caller,
        basis: Option<String>,
        extent: Extent,
    ) -> Answer<Self> {
        let project = &self.project;
        let caller = &caller.accepting(&self.accept, false).going_back();
        let desired = context
            .engine
            .ask(|engine| engine.desired().clone())
            .await?;
        let stored = Stored::read(context, project).await?;
        if basis.is_some_and(|basis| basis != stored.history().basis) {
            return Err(outdated());
        }
        let earlier = destination::of(&stored, extent).ok_or_else(|| nothing(project))?;
        let commands = destination::rollbacks(&stored, &earlier, caller);
        // Other faults of the files need not keep the services from going back.
        if let Ok(kept) = self.files(context, caller, &stored, &earlier).await?
            && let Ok(terms) = self.terms(context, &stored, &earlier).await
            && let Ok(planned) = deploy_again(context, caller, project, &terms, kept, true).await
            && let Some(question) = planned.plan.and_then(|plan| plan.question)
            && !question.is_accepted(&caller.consent)
        {
            return Err(Failure(question));
        }
        let all = self.completed(&commands);
        let mut found = context.engine.assess(&caller.consent, all).await?;
        // The user has chosen the earlier passwords, or the data that has them.
        let is_other = |risk: &Risk| risk.kind != RiskKind::ChangedPassword;
        found.accepted.retain(is_other);
        let mut notes = risks::notes(&found)?;
        let mut folders = BTreeSet::new();
        for command in &commands {
            if let Command::Rollout { service, .. } = command {
                folders.extend(
                    Box::pin(mounts::check_rollback(context, caller, service, None)).await?,
                );
            }
        }
        notes.extend(folders);
        caller
            .check_bounds(&desired, &commands)
            .map_err(Unanswered::from)?;
        Ok(Self {
            target: Some(Target {
                version: earlier.version,
                services: Some(earlier.services),
                files: files_of(&desired, project),
            }),
            report: DeployReport {
                notes,
                ..DeployReport::default()
            },
            ..self
        })
    }

    /// The files that are deployed again, or why there are none.
    async fn files(
        &self,
        context: &Services,
        caller: &Caller,
        stored: &Stored,
        earlier: &Earlier,
    ) -> Answer<Result<Box<Kept>, &'static str>> {
        let mut files = stored.files(earlier.version)?;
        if let Ok(kept) = &mut files
            && self.keeps_passwords
        {
            Box::pin(passwords::keep(context, caller, stored, earlier, kept)).await?;
        }
        Ok(files)
    }

    async fn terms(&self, context: &Services, stored: &Stored, earlier: &Earlier) -> Answer<Terms> {
        let restores = destination::restores(context, stored, earlier, self.keeps_passwords);
        Ok(Terms {
            restores: Some(restores.await?),
            ..stored.terms()
        })
    }

    /// The rollbacks of services, each after the command that keeps its passwords.
    fn completed(&self, rollbacks: &[Command]) -> Vec<Command> {
        let services = rollbacks.iter().filter_map(Command::service);
        let keeps = services.filter(|_| self.keeps_passwords).cloned();
        let keeps = keeps.map(crate::rollouts::keep_passwords);
        keeps.chain(rollbacks.iter().cloned()).collect()
    }

    /// For a project whose services are rolled back already.
    pub(in crate::projects) fn of_data_alone(project: ProjectKey, accept: String) -> Self {
        Self {
            project,
            accept,
            keeps_passwords: false,
            target: None,
            data: None,
            phase: Phase::Revert,
            report: DeployReport::default(),
        }
    }

    pub(in crate::projects) fn with(self, data: WithData) -> Self {
        Self {
            data: Some(data),
            phase: Phase::Announce,
            ..self
        }
    }

    pub(crate) async fn run(mut self, context: &Services, caller: &Caller) -> Answer<DeployReport> {
        match Box::pin(Entry::new(context).run(&mut self, context, caller)).await {
            Err(Failure(error)) if self.data.is_some_and(|data| data.record.daemon.is_none()) => {
                let text = format!(
                    "{} stays stopped, because its data may not fit its services; `dunlin status` says how to go on. The step that failed says: {error}",
                    self.project
                );
                Err(Failure::new(ErrorCode::Refused, text))
            }
            ended => ended.map(|()| self.report),
        }
    }

    async fn stored(&self, context: &Services, target: Target) -> Answer<(Stored, Earlier)> {
        let stored = Stored::read(context, &self.project).await?;
        if stored.terms().unchanged.map(|(.., content)| content) != target.files {
            return Err(outdated());
        }
        let mut earlier = stored.versions.whole(target.version).ok_or_else(outdated)?;
        earlier.services = target.services.unwrap_or(earlier.services);
        Ok((stored, earlier))
    }

    /// Writes the rollbacks of services, and in the same change the content that their replicas start with.
    async fn revert(
        &mut self,
        context: &Services,
        caller: &Caller,
        target: Target,
    ) -> Answer<Phase> {
        let (stored, earlier) = self.stored(context, target).await?;
        let commands = self.completed(&destination::rollbacks(&stored, &earlier, caller));
        let mut restoration = match self.files(context, caller, &stored, &earlier).await? {
            Ok(kept) => Restoration::of_project(context, caller, &stored.versions, &kept).await?,
            Err(_) => Restoration::default(),
        };
        let specs = destination::specs(context, &stored, &earlier).await?;
        let apart = destination::apart(&stored, &earlier);
        Box::pin(restoration.except(context, caller, &stored.versions, &specs, &apart)).await?;
        let write = |puts: Vec<Command>| {
            let all = [puts, commands.clone()].concat();
            async move { Ok(!all.is_empty() && context.engine.propose(caller, all).await?) }
        };
        let (changed, notes) = restoration.write_by(write).await?;
        self.report.changed |= changed;
        self.report
            .notes
            .extend(notes.into_iter().map(String::from));
        Ok(Phase::DeployFiles)
    }

    async fn deploy_files(
        &mut self,
        context: &Services,
        caller: &Caller,
        target: Target,
    ) -> Answer<Phase> {
        let (stored, earlier) = self.stored(context, target).await?;
        match self.files(context, caller, &stored, &earlier).await? {
            Ok(kept) => {
                let terms = self.terms(context, &stored, &earlier).await?;
                let deployed =
                    deploy_again(context, caller, &self.project, &terms, kept, false).await;
                let deployed =
                    deployed.map_err(|failure| half_done(failure, self.report.changed))?;
                self.report.changed |= deployed.changed;
                self.report.notes.extend(deployed.notes);
                self.report.services = deployed.services;
            }
            Err(_) if !self.report.changed => return Err(nothing(&self.project)),
            Err(lack) => {
                self.report
                    .notes
                    .push(format!("only the services are rolled back: {lack}"));
                let services = stored.services.into_iter();
                self.report.services = services
                    .map(|(service, now)| DeployedService {
                        service,
                        revision: now.revision,
                    })
                    .collect();
            }
        }
        Ok(Phase::Start)
    }
}

async fn deploy_again(
    context: &Services,
    caller: &Caller,
    project: &ProjectKey,
    terms: &Terms,
    kept: Box<Kept>,
    dry_run: bool,
) -> Answer<DeployedProject> {
    let edit = ProjectEdit {
        project: Some(project.name.clone()),
        namespace: Some(project.namespace.clone()),
        remove_orphans: true,
        dry_run,
        ..ProjectEdit::default()
    };
    deploy(context, caller, &job(Some(kept), edit), terms)
        .await?
        .deployed()
}

fn half_done(Failure(mut error): Failure, has_rolled_back: bool) -> Failure {
    if has_rolled_back {
        error.message = format!(
            "the services are rolled back, but restoring their secrets and settings has failed: {error}"
        );
    }
    Failure(error)
}
