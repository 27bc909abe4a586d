//! Restores the configs of a service or a project that is rolled back, and the Secrets of a project of manifests.
//!
//! A config has one content for all revisions. The earlier content is in the version of the project's files with which
//! the service had the earlier revision.

mod secrets;

use std::collections::{BTreeMap, BTreeSet};

use dunlin_api::{ChangeReport, ErrorCode, ProjectQuery};
use dunlin_base::{Answer, Caller, Failure};
use dunlin_compose::ProjectItem;
use dunlin_deploy::{Kept, PROJECT_LABEL, Versions, mark};
use dunlin_state::desired::{Command, Desired, Item, NewItem};
use dunlin_state::model::{
    ContentId, DockerRecord, ItemKey, ItemKind, Keys, ProjectKey, ServiceKey, ServiceSpec,
};

use super::parts;
use super::planner::{Files, Job, Message};
use super::process::Planner;
use crate::Services;

/// What a rollback does about configs and secrets.
#[derive(Default)]
pub(crate) struct Restoration {
    items: Vec<(ItemKind, ItemKey, NewItem)>,
    notes: Vec<Note>,
}

pub(crate) struct Note {
    pub(crate) is_warning: bool,
    pub(crate) text: String,
}

fn warning(text: String) -> Note {
    Note {
        is_warning: true,
        text,
    }
}

impl From<Note> for String {
    fn from(Note { is_warning, text }: Note) -> Self {
        if is_warning {
            format!("warning: {text}")
        } else {
            text
        }
    }
}

pub(super) fn uses(service: &ServiceKey, spec: &ServiceSpec, item: &ProjectItem) -> bool {
    service.namespace() == item.key.namespace()
        && spec
            .item_sources()
            .any(|source| source == (item.kind, item.key.name()))
}

/// A client has written the stored files, so they must not reach a config that no deploy of the project has made.
fn is_own(item: &ProjectItem, project: &ProjectKey, desired: &Desired) -> bool {
    let labels = desired
        .items
        .of(item.kind)
        .get(&item.key)
        .map(|present| &present.labels);
    let owner = labels.and_then(|labels| {
        labels
            .get(PROJECT_LABEL)
            .or(labels.get(DockerRecord::STACK))
    });
    item.kind == ItemKind::Secret || owner == Some(&project.name)
}

pub(super) async fn stored_items(
    context: &Services,
    caller: &Caller,
    kept: &Kept,
) -> Option<Vec<ProjectItem>> {
    let _turn = context.deploys.take(caller).await;
    let job = Job {
        files: Files::Items(Box::new(kept.clone())),
        query: ProjectQuery::default(),
    };
    match Planner::start(&job, &[]).await.ok()?.receive().await.ok()? {
        Message::Items(items) => Some(items),
        _ => None,
    }
}

impl Restoration {
    /// Plans the return of a service to `earlier`, or else to its previous revision.
    pub(crate) async fn plan(
        context: &Services,
        caller: &Caller,
        key: &ServiceKey,
        earlier: Option<&ServiceSpec>,
    ) -> Answer<Self> {
        let desired = context
            .engine
            .ask(|engine| engine.desired().clone())
            .await?;
        Self::plan_in(context, caller, &desired, key, earlier).await
    }

    /// Plans the automatic return of several services at once. A config that only these use goes back with them.
    pub(super) async fn of_release(
        context: &Services,
        caller: &Caller,
        keys: &[&ServiceKey],
    ) -> Answer<Self> {
        let desired = context.engine.ask(|engine| engine.desired().clone());
        let desired = desired.await?;
        let mut all = Self::default();
        for key in keys {
            let mut alone = Desired::clone(&desired);
            alone
                .services
                .retain(|other, _| other == *key || !keys.contains(&other));
            let service = desired.services.get(*key);
            let earlier = service.and_then(|service| service.rollout.last_good());
            let earlier = earlier.map(|version| &*version.spec);
            let mut one = Self::plan_in(context, caller, &alone, key, earlier).await?;
            one.items
                .retain(|(_, item, _)| all.items.iter().all(|known| known.1 != *item));
            one.notes
                .retain(|note| all.notes.iter().all(|known| known.text != note.text));
            all.extend(one);
        }
        Ok(all)
    }

    async fn plan_in(
        context: &Services,
        caller: &Caller,
        desired: &Desired,
        key: &ServiceKey,
        earlier: Option<&ServiceSpec>,
    ) -> Answer<Self> {
        let mut plan = Self::default();
        let Some(service) = desired.services.get(key) else {
            return Ok(plan);
        };
        let earlier = earlier.or(service
            .rollout
            .last_update()
            .previous
            .as_ref()
            .map(|previous| &*previous.spec));
        // The edition follows the content of all secrets and configs that a deploy gives to the service.
        let earlier = earlier.filter(|earlier| {
            let edition = service.spec.edition.as_ref();
            edition.is_some_and(|edition| !edition.starts_with(DockerRecord::FORCED))
                && earlier.edition.as_ref() != edition
                && earlier.item_sources().next().is_some()
        });
        let Some((earlier, project)) =
            earlier.zip(ProjectKey::of(key, service.spec.policy.project.as_deref()))
        else {
            return Ok(plan);
        };
        let stored = match project.files() {
            Some(files) => parts::read(context, &files)
                .await?
                .and_then(|secret| secret.value),
            None => None,
        };
        let versions = Versions::unpack(&stored.unwrap_or_default());
        let version = versions.with(key, earlier);
        let items = match version {
            Some(kept) => stored_items(context, caller, kept).await,
            None => None,
        };
        let Some((items, version)) = items.zip(version) else {
            plan.notes.push(warning(format!("the configs and secrets of {key} keep their present content, since the cluster lacks the files of that revision")));
            return Ok(plan);
        };
        let whole = format!("`dunlin project rollback {project}` restores it");
        for item in items
            .into_iter()
            .filter(|item| uses(key, earlier, item) && is_own(item, &project, desired))
        {
            plan.add_unless_shared(context, desired, (key, version), item, &whole);
        }
        let used = |name: &ItemKey| {
            earlier
                .item_sources()
                .any(|source| source == (ItemKind::Secret, name.name()))
        };
        for (name, outcome) in secrets::changed(context, &versions, version).await? {
            if used(&name) {
                plan.keep_secret(
                    &name,
                    &outcome.err().unwrap_or_else(|| format!("; {whole}")),
                );
            }
        }
        Ok(plan)
    }

    fn add_unless_shared(
        &mut self,
        context: &Services,
        desired: &Desired,
        (key, version): (&ServiceKey, &Kept),
        item: ProjectItem,
        whole: &str,
    ) {
        let name = &item.key;
        let Some(present) = desired.items.of(item.kind).get(name) else {
            return;
        };
        if item.kind == ItemKind::Secret {
            // The earlier password may have been revoked.
            if !context.vault.has_value(name, &item.value) {
                self.keep_secret(name, &format!("; {whole}"));
            }
            return;
        }
        let newer = desired.services.iter().find(|(other, service)| {
            *other != key
                && service.spec.job.is_none()
                && service.jobs.run.is_none()
                && !other.is_instance()
                && uses(other, &service.spec, &item)
                && !version.had(other, &mark(&service.spec))
        });
        match newer.filter(|_| present.content != ContentId::of(&item.value)) {
            Some((other, _)) => self.notes.push(warning(format!(
                "config {name} keeps its present content, since {other} uses it too; {whole}"
            ))),
            None => self.add_config(item, present),
        }
    }

    fn keep_secret(&mut self, name: &ItemKey, rest: &str) {
        self.notes.push(warning(format!(
            "secret {name} keeps its present value{rest}"
        )));
    }

    fn add_config(
        &mut self,
        ProjectItem {
            key, value, labels, ..
        }: ProjectItem,
        present: &Item,
    ) {
        if present.content == ContentId::of(&value) {
            return;
        }
        let mut all = present.labels.clone();
        all.extend(labels.into_iter().filter(|(label, _)| label == Keys::LABEL));
        let new = NewItem {
            stored: value.into(),
            boxes: Default::default(),
            labels: Some(all),
            existing: None,
        };
        self.items.push((ItemKind::Config, key, new));
    }

    /// Plans the return of a whole project to a version. The secrets of a Compose file come with the deploy of its files.
    pub(super) async fn of_project(
        context: &Services,
        caller: &Caller,
        versions: &Versions,
        version: &Kept,
    ) -> Answer<Self> {
        let mut plan = Self::default();
        let items = stored_items(context, caller, version)
            .await
            .unwrap_or_default();
        let present = context
            .engine
            .ask(|engine| engine.desired().items.clone())
            .await?;
        for item in items
            .into_iter()
            .filter(|item| item.kind == ItemKind::Config)
        {
            if let Some(present) = present.configs.get(&item.key) {
                plan.add_config(item, present);
            }
        }
        for (name, outcome) in secrets::changed(context, versions, version).await? {
            match outcome {
                Ok(new) => plan.items.push((ItemKind::Secret, name, new)),
                Err(why) => plan.keep_secret(&name, &why),
            }
        }
        Ok(plan)
    }

    /// Gives the configs that only these services use the content of their own versions, which are not the project's.
    pub(super) async fn except(
        &mut self,
        context: &Services,
        caller: &Caller,
        versions: &Versions,
        specs: &BTreeMap<ServiceKey, ServiceSpec>,
        apart: &BTreeSet<ServiceKey>,
    ) -> Answer<()> {
        let items = context.engine.ask(|engine| engine.desired().items.clone());
        let present = items.await?;
        let is_only_theirs = |item: &ProjectItem| {
            let mut users = specs.iter().filter(|(key, spec)| uses(key, spec, item));
            item.kind == ItemKind::Config && users.all(|(key, _)| apart.contains(key))
        };
        for (key, spec) in specs.iter().filter(|(key, _)| apart.contains(key)) {
            let has_items = spec.item_sources().next().is_some();
            let Some(version) = versions.with(key, spec).filter(|_| has_items) else {
                continue;
            };
            let items = stored_items(context, caller, version).await;
            for item in items.into_iter().flatten() {
                if uses(key, spec, &item)
                    && is_only_theirs(&item)
                    && let Some(present) = present.configs.get(&item.key)
                {
                    self.items
                        .retain(|(kind, name, _)| *kind != item.kind || *name != item.key);
                    self.add_config(item, present);
                }
            }
        }
        Ok(())
    }

    /// Has `write` make one change of the rollback and the commands that restore the items. Adds notes to its result.
    pub(crate) async fn write_by<T, F: Future<Output = Answer<T>>>(
        self,
        write: impl Fn(Vec<Command>) -> F,
    ) -> Answer<(T, Vec<Note>)> {
        let mut notes = self.notes;
        let names = Vec::from_iter(
            self.items
                .iter()
                .map(|(kind, name, _)| format!("{kind} {name}")),
        );
        let puts = Vec::from_iter(
            self.items
                .into_iter()
                .map(|(kind, item, new)| Command::PutItem { kind, item, new }),
        );
        match write(puts).await {
            Ok(written) => {
                notes.extend(names.iter().map(|name| Note {
                    is_warning: false,
                    text: format!("{name} has its earlier content again"),
                }));
                return Ok((written, notes));
            }
            Err(Failure(body)) if body.code == ErrorCode::Forbidden && !names.is_empty() => {}
            Err(failure) => return Err(failure),
        }
        notes.extend(names.iter().map(|name| {
            warning(format!(
                "{name} keeps its present content, since you may not change it"
            ))
        }));
        Ok((write(Vec::new()).await?, notes))
    }

    /// Writes the commands of the rollback, and the items in the same change.
    pub(crate) async fn write_with(
        self,
        context: &Services,
        caller: &Caller,
        commands: Vec<Command>,
    ) -> Answer<ChangeReport> {
        let write = |puts: Vec<Command>| {
            let all = [puts, commands.clone()].concat();
            async move {
                match all.is_empty() {
                    true => Ok(ChangeReport {
                        changed: false,
                        notes: Vec::new(),
                    }),
                    false => context.change_with_notes(caller, all).await,
                }
            }
        };
        let (mut report, notes) = self.write_by(write).await?;
        report.notes.extend(notes.into_iter().map(String::from));
        Ok(report)
    }

    pub(crate) fn extend(&mut self, other: Self) {
        self.items.extend(other.items);
        self.notes.extend(other.notes);
    }
}
