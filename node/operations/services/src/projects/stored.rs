//! Operations on the files that the cluster stores for each project.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_api::{
    DeployedProject, ErrorCode, ProjectEdit, ProjectHistory, ProjectList, ProjectQuery,
    ProjectSummary, StoredFiles, StoredObjects, op,
};
use dunlin_base::clock::wall_millis;
use dunlin_base::views::rollouts;
use dunlin_base::{Answer, Call, Caller, Failure};
use dunlin_core::engine::Engine;
use dunlin_deploy::reruns::awaited;
use dunlin_deploy::{Kept, Marks, Versions, mark};
use dunlin_state::desired::{Desired, Service};
use dunlin_state::model::{ItemKey, ItemKind, Keys, ProjectFiles, ProjectKey, ServiceKey};

use super::planner::{Files, Job, Message, broken};
use super::process::Planner;
use super::rollback::{Extent, destination};
use super::{Terms, deploy, objects, parts};
use crate::items::Opened;
use crate::{Services, migration};

const RESTORED: &str = ", restored by ";

/// A project at one moment.
pub(super) struct Stored {
    pub(super) project: ProjectKey,
    pub(super) services: BTreeMap<ServiceKey, Service>,
    pub(super) marks: Marks,
    /// The services whose last update has not worked so far.
    pub(super) unproven: BTreeSet<ServiceKey>,
    secret: Option<Opened>,
    pub(super) versions: Versions,
    /// Those of concurrent deploys; `None` if this node cannot decrypt them.
    pub(super) others: Vec<Option<Versions>>,
    pub(super) basis: String,
    pub(super) is_concurrent: bool,
}

impl Stored {
    pub(super) async fn read(context: &Services, project: &ProjectKey) -> Answer<Self> {
        let read = match project.files() {
            Some(key) => parts::read_all(context, &key).await?,
            None => parts::Read::default(),
        };
        let secret = read.first;
        let asked = project.clone();
        let own = move |engine: &Engine| {
            let own = engine.desired().services.iter().filter(|(key, service)| {
                service.jobs.run.is_none() && asked.has(key, &service.spec)
            });
            let own = own.map(|(key, service)| (key.clone(), service.clone()));
            let services: BTreeMap<_, _> = own.collect();
            let unproven = unproven(engine, &services);
            (services, unproven)
        };
        let (services, unproven) = context.engine.ask(own).await?;
        if services.is_empty() && secret.is_none() {
            return Err(Failure::new(
                ErrorCode::NoSuchService,
                format!("there is no project '{project}'"),
            ));
        }
        let marks = services
            .iter()
            .map(|(key, service)| (key.clone(), mark(&service.spec)))
            .collect();
        let versions = secret
            .as_ref()
            .and_then(|secret| secret.value.as_deref())
            .map(Versions::unpack)
            .unwrap_or_default();
        Ok(Self {
            project: project.clone(),
            services,
            marks,
            unproven,
            secret,
            versions,
            others: Vec::from_iter(
                read.others
                    .iter()
                    .map(|other| other.as_deref().map(Versions::unpack)),
            ),
            basis: read.basis,
            is_concurrent: read.is_concurrent,
        })
    }

    /// Changes of services after this time are no part of the newest version's deploy.
    pub(super) fn written_at(&self) -> Option<u64> {
        let last = self.secret.as_ref()?.item.updated;
        Some(self.versions.repeated_at().unwrap_or(last))
    }

    /// Whether its files are manifests.
    pub(super) fn has_objects(&self) -> bool {
        let mut secret = self.secret.iter();
        secret.any(|secret| secret.item.labels.contains_key(ProjectFiles::OBJECTS_LABEL))
            || migration::are_of_manifests(&self.services)
    }

    /// The files of a version as a user sees and edits them. Each workload of manifests is rolled back alone, so
    /// their current version is made of several.
    async fn shown(
        &self,
        context: &Services,
        version: usize,
    ) -> Answer<Result<(Box<Kept>, StoredObjects), &'static str>> {
        if self.has_objects() && version == self.versions.current(&self.marks) {
            return objects::present(context, self).await;
        }
        let state = StoredObjects {
            basis: self.basis.clone(),
            ..StoredObjects::default()
        };
        Ok(self.files(version)?.map(|kept| (kept, state)))
    }

    fn differing(&self, current: usize) -> Vec<ServiceKey> {
        let mut differing = self.versions.differing(current, &self.marks);
        if self.has_objects() {
            let known = BTreeMap::from_iter(self.versions.of_each(&self.marks));
            differing.retain(|key| !self.is_concurrent && known.get(key) == Some(&None));
        }
        differing
    }

    pub(super) fn history(&self) -> ProjectHistory {
        let current = self.versions.current(&self.marks);
        let mut versions = self.versions.listed(current);
        if let Some(secret) = &self.secret {
            migration::date_newest(&mut versions, secret.item.updated);
        }
        ProjectHistory {
            versions,
            current,
            differing: self.differing(current),
            can_roll_back: destination::of(self, Extent::Services).is_some(),
            basis: self
                .secret
                .as_ref()
                .map_or_else(String::new, |_| format!("{}.{current}", self.basis)),
        }
    }

    /// A version's files, or why there are none.
    pub(super) fn files(&self, version: usize) -> Answer<Result<Box<Kept>, &'static str>> {
        Ok(match (self.versions.get(version), &self.secret) {
            (None, _) if version > 0 => {
                return Err(Failure::new(
                    ErrorCode::NoSuchItem,
                    format!("{} has no stored version {version}", self.project),
                ));
            }
            (None, None) => Err("the cluster has not stored its files"),
            (None, Some(_)) => {
                Err("this node cannot decrypt its files; ask one that may change the cluster")
            }
            (Some(kept), _) if kept.compose.is_empty() => {
                Err("its files are too large for the cluster to store them")
            }
            (Some(kept), _) => Ok(Box::new(kept.clone())),
        })
    }

    pub(super) fn terms(&self) -> Terms {
        let stored = self.project.files().zip(self.secret.as_ref());
        Terms {
            unchanged: stored.map(|(key, secret)| (ItemKind::Secret, key, secret.item.content)),
            basis: Some(self.basis.clone()),
            ..Terms::default()
        }
    }
}

fn unproven(engine: &Engine, services: &BTreeMap<ServiceKey, Service>) -> BTreeSet<ServiceKey> {
    let comparer = engine.comparer(|key| services.contains_key(key));
    let unproven = services.iter().filter(|(key, service)| {
        !service.rollout.last_update().done && !comparer.compare(key, service).is_proven
    });
    unproven.map(|(key, _)| key.clone()).collect()
}

pub(super) fn outdated() -> Failure {
    let text = "the project was deployed or rolled back in the meantime; nothing was changed";
    Failure::new(ErrorCode::Conflict, text)
}

/// The services whose update or run has failed, and those whose update waits for such a run.
fn failed(desired: &Desired) -> BTreeSet<ServiceKey> {
    let is_failed_job =
        |key: &ServiceKey| desired.services.get(key).is_some_and(Service::has_failed);
    let failed = desired.services.iter().filter(|(key, service)| {
        let rollout = &service.rollout;
        let is_updating = rollout.previous.is_some() && !rollout.done && !rollout.is_rollback;
        let waits = awaited(key, &service.spec).any(is_failed_job);
        service.has_failed() || (is_updating && (waits || rollouts::has_failed(service)))
    });
    failed.map(|(key, _)| key.clone()).collect()
}

/// Adds the stored versions to the packed files of a deploy.
pub(crate) async fn with_earlier(
    context: &Services,
    caller: &Caller,
    key: &ItemKey,
    packed: Vec<u8>,
    restored: Option<usize>,
) -> Answer<Vec<u8>> {
    let stored = parts::read(context, key)
        .await?
        .and_then(|secret| secret.value)
        .unwrap_or_default();
    let mut author = caller.author();
    let desired = context.engine.ask(|engine| engine.desired().clone());
    let desired = desired.await?;
    let (vault, namespace) = (context.vault.clone(), key.namespace().to_owned());
    let packing = move || {
        // A client has packed the files, and may name any secret in them.
        let packed = Kept::with_values(packed, |name, content| {
            let known = desired
                .items
                .secrets
                .get(name)
                .filter(|_| name.namespace() == namespace)?;
            (known.content == content && known.labels.contains_key(Keys::LABEL))
                .then(|| vault.value(name))?
        });
        let failed = failed(&desired);
        let versions = Versions::unpack(&stored);
        // The version keeps the name of its commit.
        if let Some(old) = restored
            .and_then(|index| versions.listed(0).into_iter().nth(index))
            .filter(|old| !old.author.is_empty())
        {
            author = format!(
                "{}{RESTORED}{author}",
                old.author.split(RESTORED).next().unwrap_or_default()
            );
        }
        versions
            .add(&packed, (wall_millis(), author), restored, failed)
            .unwrap_or(packed)
    };
    tokio::task::spawn_blocking(packing).await.map_err(broken)
}

pub async fn list(context: &Services, call: Call<op::Projects>) -> Answer<ProjectList> {
    let mut projects = context.engine.ask(all).await?;
    projects.retain(|one| call.caller.sees(&one.project.namespace));
    Ok(ProjectList { projects })
}

fn all(engine: &Engine) -> Vec<ProjectSummary> {
    let mut found = BTreeMap::<ProjectKey, ProjectSummary>::new();
    for removed in engine.removed().services {
        if let Some(project) =
            ProjectKey::of(&removed.service, removed.spec.policy.project.as_deref())
        {
            let entry = found.entry(project).or_default();
            entry.removed_at = entry.removed_at.max(Some(removed.at));
        }
    }
    for (key, service) in engine
        .desired()
        .services
        .iter()
        .filter(|(key, service)| service.jobs.run.is_none() && !key.is_instance())
    {
        if let Some(project) = ProjectKey::of(key, service.spec.policy.project.as_deref()) {
            let entry = found.entry(project).or_default();
            entry.services.push(key.clone());
            entry.removed_at = None;
        }
    }
    for source in dunlin_core::git::sources(engine.desired()) {
        found.entry(source.project).or_default();
    }
    found
        .into_iter()
        .map(|(project, summary)| ProjectSummary { project, ..summary })
        .collect()
}

pub async fn history(
    context: &Services,
    call: Call<op::ProjectVersions>,
) -> Answer<ProjectHistory> {
    Ok(Stored::read(context, &call.target).await?.history())
}

pub async fn files(context: &Services, call: Call<op::ProjectSource>) -> Answer<StoredFiles> {
    let stored = Stored::read(context, &call.target).await?;
    let history = stored.history();
    let version = call.query.version.unwrap_or(history.current);
    let answer = StoredFiles {
        history,
        version,
        ..StoredFiles::default()
    };
    let _turn = context.deploys.take(&call.caller).await;
    let (files, objects) = match stored.shown(context, version).await? {
        Ok((kept, objects)) => (Files::Shown(kept), objects),
        Err(lack) => {
            return Ok(StoredFiles {
                lack: Some(lack.to_owned()),
                ..answer
            });
        }
    };
    let job = Job {
        files,
        query: ProjectQuery::default(),
    };
    match Planner::start(&job, &[]).await?.receive().await? {
        Message::Shown(files, secret_variables) => Ok(StoredFiles {
            files,
            secret_variables,
            objects,
            ..answer
        }),
        Message::Failed(error) => Err(Failure(error)),
        _ => Err(broken("it does not show the files")),
    }
}

pub(super) fn job(kept: Option<Box<Kept>>, edit: ProjectEdit) -> Job {
    let query = ProjectQuery {
        project_name: edit.project.clone(),
        namespace: edit.namespace.clone(),
        remove_orphans: edit.remove_orphans,
        yes: edit.yes,
        accept: edit.accept.clone(),
        secrets: edit.secrets,
        dry_run: edit.dry_run,
        ..ProjectQuery::default()
    };
    Job {
        files: Files::Edited(kept, Box::new(edit)),
        query,
    }
}

pub async fn edit(context: &Services, call: Call<op::EditProject>) -> Answer<DeployedProject> {
    let (caller, edit) = (call.caller, call.body);
    let (mut kept, mut terms) = (
        None,
        Terms {
            is_new: true,
            ..Terms::default()
        },
    );
    if !edit.basis.is_empty() {
        let project = ProjectKey::new(
            edit.namespace.as_deref().unwrap_or_default(),
            edit.project.as_deref().unwrap_or_default(),
        );
        let project = project.map_err(|text| Failure::new(ErrorCode::BadRequest, text))?;
        caller.may_write(&project.namespace)?;
        let stored = Stored::read(context, &project).await?;
        let history = stored.history();
        if history.basis != edit.basis {
            return Err(outdated());
        }
        let _turn = context.deploys.take(&caller).await;
        let shown = stored
            .shown(context, edit.version.unwrap_or(history.current))
            .await?;
        (kept, terms) = (shown.ok().map(|(kept, _)| kept), stored.terms());
    }
    deploy(context, &caller, &job(kept, edit), &terms)
        .await?
        .deployed()
}
