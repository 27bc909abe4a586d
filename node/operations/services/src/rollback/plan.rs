//! Works out what a rollback would do, and says it in words. Nothing changes here.

use std::collections::BTreeSet;

use dunlin_api::{
    DataRollbackRequest, Empty, ErrorBody, ErrorCode, RollbackReport, RollbackRequest,
    RollbackSubject, UndoneOperation,
};
use dunlin_base::handle::Unanswered;
use dunlin_base::{Answer, Call, Caller, Failure};
use dunlin_core::data::backups::open_rollback;
use dunlin_core::engine::Engine;
use dunlin_data::operations::undo::owner::{self, DataChange, DataChangeKind};
use dunlin_data::operations::undo::removals::{self, Taken, ambiguous};
use dunlin_data::operations::undo::{Target, Undo, nothing};
use dunlin_state::desired::{Rejection, Service};
use dunlin_state::model::{
    ContentId, ImageRef, ProjectFiles, ProjectKey, RiskKind, ServiceKey, passwords,
};
use dunlin_state::windows::in_words;

use super::last::{self, Last};
use super::subject::{self, Subject};
use super::swap::Swap;
use crate::projects::rollback::Extent;
use crate::projects::rollback::outlook::{Deploys, Outlook, edit_times};
use crate::projects::with_data;
use crate::{Services, rollouts};

pub(super) struct Plan {
    pub(super) way: Way,
    pub(super) report: RollbackReport,
}

pub(super) enum Way {
    Updates(Vec<ServiceKey>),
    Deploy {
        project: ProjectKey,
        basis: String,
    },
    DeployWithData {
        project: ProjectKey,
        /// The id of the first backup.
        backup: Option<String>,
    },
    /// No running service is touched.
    Return(Undo),
    Swap(Swap),
}

/// The operations on a project.
struct Past {
    last: Last,
    removal: Option<Taken>,
    /// Whether its last release has failed, and nothing has followed.
    has_failed: bool,
}

struct Planner<'a> {
    context: &'a Services,
    caller: &'a Caller,
    request: &'a RollbackRequest,
}

impl Plan {
    pub(super) async fn of(
        context: &Services,
        caller: &Caller,
        request: &RollbackRequest,
    ) -> Answer<Self> {
        let asker = caller.clone();
        let asked = request.clone();
        let find = move |engine: &Engine| subject::find(engine, &asker, &asked);
        let planner = Planner {
            context,
            caller,
            request,
        };
        let mut plan = match context.engine.ask(find).await?? {
            Subject::Services(keys, project) => Box::pin(planner.named(keys, project)).await?,
            Subject::Project(project) => Box::pin(planner.project(project)).await?,
            Subject::Gone(target) => Box::pin(planner.gone(target, None)).await?,
        };
        let report = &mut plan.report;
        let kind = RiskKind::ChangedPassword.name();
        report.passwords.retain(|name| {
            !request.keep_passwords && !caller.consent.names(&format!("{kind}:{name}"))
        });
        let said = format!(
            "{} {:?} {}",
            report.headline(),
            report.returns,
            report.basis
        );
        report.basis = ContentId::of(said.as_bytes()).to_string();
        Ok(plan)
    }
}

fn report(operation: UndoneOperation, subject: &impl ToString) -> RollbackReport {
    RollbackReport {
        operation,
        subject: subject.to_string(),
        ..RollbackReport::default()
    }
}

fn refused(text: String, hint: String) -> Failure {
    Failure(ErrorBody::new(ErrorCode::Refused, text).with_hint(hint))
}

impl Planner<'_> {
    /// A service comes before a project of the same name, unless the way back of that service would not help.
    async fn named(&self, keys: Vec<ServiceKey>, namesake: Option<ProjectKey>) -> Answer<Plan> {
        let request = self.request;
        let is_here = |namespace: &str| {
            request.namespace.is_some() || request.here.as_deref() == Some(namespace)
        };
        let namesake = namesake.filter(|project| {
            let is_other = |key: &ServiceKey| key.namespace() != project.namespace;
            let means_other = keys
                .iter()
                .any(|key| is_other(key) && is_here(key.namespace()));
            !means_other && self.caller.may_write(&project.namespace).is_ok()
        });
        let mut note = None;
        if let Some(project) = namesake {
            let past = self.past(&project).await?;
            let is_apart = keys.iter().all(|key| key.namespace() != project.namespace);
            let is_restored = past.last.is_replacement();
            let is_meant = is_apart && is_here(&project.namespace);
            if request.data || is_restored || past.has_failed || is_meant {
                return self.undo(project, past).await;
            }
            if is_apart && past.last == Last::Removal {
                return Err(subject::both(&project, &keys[0]));
            }
            note = Some(format!(
                "'{}' selects only the service of that name; `dunlin project rollback {project}` undoes the deploy of the whole project",
                request.name
            ));
        }
        let [key] = &keys[..] else {
            let names: Vec<_> = keys.iter().map(|key| format!("'{key}'")).collect();
            return Err(ambiguous(
                format!(
                    "several services are named '{}': {}",
                    request.name,
                    names.join(", ")
                ),
                "write the name in full, or choose a namespace with -n".to_owned(),
            ));
        };
        let mut plan = self.service(key).await?;
        plan.report.notes.extend(note);
        Ok(plan)
    }

    async fn present(&self, key: &ServiceKey) -> Answer<Service> {
        let find = |engine: &Engine, key: &ServiceKey| engine.desired().services.get(key).cloned();
        self.context.about(key.clone(), find).await
    }

    async fn service(&self, key: &ServiceKey) -> Answer<Plan> {
        self.caller.may_write(key.namespace())?;
        if self.request.data {
            return Err(refused(
                format!("the rollback of the service {key} restores no data; nothing was changed"),
                "with --data, name its project, or a volume by its full name".to_owned(),
            ));
        }
        let is_plain = self.request.revision.is_none() && !key.is_instance();
        if is_plain && self.is_rolled_back(key).await? {
            let mut plan = self.updates(key, Vec::new()).await?;
            plan.report.notes.push(format!(
                "the last deploy has failed, and {key} has the version from before it; --to chooses another of `dunlin diff {key} --list`"
            ));
            return Ok(plan);
        }
        self.updates(key, vec![key.clone()]).await
    }

    /// Whether the last deploy has gone back by itself, and this service either with it or was no part of it.
    async fn is_rolled_back(&self, key: &ServiceKey) -> Answer<bool> {
        let service = self.present(key).await?;
        if service.rollout.is_undone_automatically() {
            return Ok(!service.rollout.unattended && !service.rollout.paused);
        }
        let Some(project) = ProjectKey::of(key, service.spec.policy.project.as_deref()) else {
            return Ok(false);
        };
        let failed = Deploys::read(self.context, &project).await?.gone_back;
        let asked = key.clone();
        let edited = move |engine: &Engine| edit_times(engine, &asked).first().copied();
        Ok(self.context.engine.ask(edited).await? < failed)
    }

    async fn updates(&self, subject: &impl ToString, keys: Vec<ServiceKey>) -> Answer<Plan> {
        let mut report = report(UndoneOperation::Nothing, subject);
        let mut changed = BTreeSet::new();
        for key in &keys {
            report.operation = UndoneOperation::Update;
            if key.is_instance() {
                let line = format!("{key} returns to an earlier version, and is held there");
                report.returns.push(line);
                continue;
            }
            let service = self.present(key).await?;
            let earlier = match &self.request.revision {
                Some(revision) => rollouts::revision(self.context, key, revision).await?,
                None => {
                    let previous = service.rollout.last_update().previous.clone();
                    let none = || Unanswered::Rejected(Rejection::NothingBefore(key.clone()));
                    previous.ok_or_else(none)?
                }
            };
            let image = ImageRef::shown(&earlier.spec.image);
            let line = format!("{key} returns to revision {:.8} {image}", earlier.revision);
            report.returns.push(line.trim_end().to_owned());
            report.basis += &service.revision;
            let found = passwords::rotations(&earlier.spec, &service.spec);
            changed.extend(found.iter().map(|one| one.place.to_string()));
        }
        report.passwords = changed.into_iter().collect();
        Ok(Plan {
            way: Way::Updates(keys),
            report,
        })
    }

    async fn project(&self, project: ProjectKey) -> Answer<Plan> {
        self.caller.may_write(&project.namespace)?;
        if self.request.subject == Some(RollbackSubject::Deploy) {
            return self.deploy(project).await;
        }
        let past = self.past(&project).await?;
        self.undo(project, past).await
    }

    async fn past(&self, project: &ProjectKey) -> Answer<Past> {
        let asked = project.clone();
        let found = self.context.engine.ask(move |engine| {
            let has_services = subject::has_services(engine, &asked);
            let mut removed = engine.removed().services;
            removed.retain(|one| !has_services || !removals::is_of_deploy(one));
            let is_paused = engine.desired().services.iter().any(|(key, service)| {
                let rollout = &service.rollout;
                asked.has(key, &service.spec)
                    && rollout.paused
                    && rollout.release.is_some()
                    && rollout.failure().is_some()
            });
            Past {
                last: if has_services {
                    Last::Deploy
                } else {
                    Last::Removal
                },
                removal: removals::last(engine, &removed, &asked),
                has_failed: is_paused,
            }
        });
        let mut past = found.await?;
        if past.last == Last::Removal {
            return Ok(past);
        }
        let asked = project.clone();
        let is_open = move |engine: &Engine| open_rollback(engine, &asked).is_some();
        // An interrupted rollback with data is finished, and its restore is not undone.
        if self.context.engine.ask(is_open).await? {
            return Ok(past);
        }
        let deploys = Deploys::read(self.context, project).await?;
        let removal = past.removal.as_ref();
        let mut data = owner::changes(&self.context.data, self.caller, project).await?;
        // Such a volume comes back with its service.
        data.retain(|change| {
            change.kind != DataChangeKind::Removed
                || !removal.is_some_and(|taken| taken.has(&change.volume))
        });
        past.last = last::of(&deploys, removal.map(Taken::at), &data);
        past.has_failed |= deploys.gone_back.is_some();
        past.has_failed &= matches!(past.last, Last::Deploy | Last::Updates(_));
        Ok(past)
    }

    async fn undo(&self, project: ProjectKey, past: Past) -> Answer<Plan> {
        match past.last {
            Last::Deploy => self.deploy(project).await,
            Last::Updates(_) if self.request.data => self.deploy(project).await,
            Last::Updates(keys) => self.updates(&project, keys).await,
            Last::Removal => {
                let taken = past.removal.ok_or_else(|| nothing(&self.request.name))?;
                self.gone(Target::Services(taken), Some(project)).await
            }
            Last::Data(DataChange {
                volume,
                at,
                kind: DataChangeKind::Final,
            }) => Err(refused(
                format!(
                    "the last operation on {project} is the restore of {volume} at {}, which has replaced no data that is still kept on that node; nothing was changed",
                    in_words(at)
                ),
                format!(
                    "`dunlin volume history {volume}` lists the other copies, and `dunlin project rollback {project}` undoes the deploy before it"
                ),
            )),
            Last::Data(DataChange { volume, .. }) => {
                let target = Target::Volume { volume, copy: None };
                self.gone(target, Some(project)).await
            }
            Last::Covered(changes) => self.gone(Target::Replaced(changes), Some(project)).await,
        }
    }

    async fn deploy(&self, project: ProjectKey) -> Answer<Plan> {
        let mut report = report(UndoneOperation::Deploy, &project);
        if !self.request.data {
            let outlook = Box::pin(Outlook::of(
                self.context,
                self.caller,
                &project,
                Extent::Services,
            ))
            .await?;
            report.returns = outlook.returns;
            report.passwords = outlook.passwords.into_iter().collect();
            report.basis.clone_from(&outlook.basis);
            let basis = outlook.basis;
            let way = Way::Deploy { project, basis };
            return Ok(Plan { way, report });
        }
        let body = DataRollbackRequest::default();
        let call = Call::new(self.caller.clone(), project.clone(), Empty {}, body)?;
        let data = Box::pin(with_data::roll_back(self.context, call)).await?;
        if !data.only_data {
            let outlook = Box::pin(Outlook::of(
                self.context,
                self.caller,
                &project,
                Extent::WithData,
            ))
            .await?;
            report.returns = outlook.returns;
        }
        for backup in &data.backups {
            report.returns.push(format!(
                "volume {} returns to its backup of {}, and gives up the writes since",
                backup.volume,
                in_words(backup.at)
            ));
            report.replaces.push(backup.volume.clone());
        }
        let backup = data.backups.into_iter().next().map(|first| first.id);
        let way = Way::DeployWithData { project, backup };
        Ok(Plan { way, report })
    }

    /// Plans the return of what was removed or replaced. `project` is set if the user has named that.
    async fn gone(&self, target: Target, project: Option<ProjectKey>) -> Answer<Plan> {
        let subject = match (&project, &target) {
            (Some(project), _) => project.to_string(),
            (None, Target::Volume { volume, .. }) => volume.to_string(),
            (None, Target::Services(_) | Target::Replaced(_)) => self.request.name.clone(),
        };
        let undo = Undo::plan(&self.context.data, self.caller, target).await?;
        if undo.is_empty() {
            return Err(nothing(&self.request.name));
        }
        let mut report = report(UndoneOperation::Removal, &subject);
        report.returns = returns(&undo);
        if !undo.services.is_empty() {
            report.notes = undo.data.warnings();
            let way = Way::Return(undo);
            return Ok(Plan { way, report });
        }
        let swap = Swap::plan(self.context, &undo.data, subject, project).await?;
        if !swap.replaced.is_empty() {
            report.operation = UndoneOperation::Restore;
        }
        if !swap.needs_consent {
            let way = Way::Return(undo);
            return Ok(Plan { way, report });
        }
        report.replaces.clone_from(&swap.replaced);
        let pause = |key| format!("{key} is stopped meanwhile");
        report.returns.extend(swap.stopped.iter().map(pause));
        let way = Way::Swap(swap);
        Ok(Plan { way, report })
    }
}

fn returns(undo: &Undo) -> Vec<String> {
    let services = undo.services.iter();
    let services = services.map(|one| format!("{} comes back", one.service));
    let mut lines: Vec<_> = services.collect();
    for one in &undo.items {
        let line = match ProjectFiles::project(&one.item) {
            Some(_) => "the stored files come back".to_owned(),
            None => format!("{} {} comes back", one.kind, one.item),
        };
        if !lines.contains(&line) {
            lines.push(line);
        }
    }
    lines.extend(undo.data.copies().iter().map(|kept| {
        let at = in_words(kept.at);
        format!("volume {} gets back its data of {at}", kept.volume)
    }));
    lines
}
