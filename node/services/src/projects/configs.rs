//! Restores the configs of a service that is rolled back.
//!
//! A config has one content for all revisions. The earlier content is in the version of the project's files with which
//! the service had the earlier revision.

use dunlin_api::{ChangeReport, ErrorCode, ProjectQuery};
use dunlin_base::{Answer, Caller, Failure};
use dunlin_compose::ProjectItem;
use dunlin_deploy::{Versions, mark};
use dunlin_state::desired::Command;
use dunlin_state::model::{ContentId, ItemKey, ItemKind, ProjectKey, ServiceKey, ServiceSpec};

use super::parts;
use super::planner::{Files, Job, Message};
use super::process::Planner;
use crate::{Services, items};

/// What a rollback does about configs and secrets.
#[derive(Default)]
pub(crate) struct Restoration {
    configs: Vec<(ItemKey, Vec<u8>)>,
    notes: Vec<String>,
}

fn uses(service: &ServiceKey, spec: &ServiceSpec, item: &ProjectItem) -> bool {
    service.namespace() == item.key.namespace()
        && spec
            .item_sources()
            .any(|source| source == (item.kind, item.key.name()))
}

async fn stored_items(
    context: &Services,
    caller: &Caller,
    kept: &dunlin_deploy::Kept,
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
        let mut plan = Self::default();
        let Some(service) = desired.services.get(key) else {
            return Ok(plan);
        };
        let earlier = earlier.or(service
            .rollout
            .previous
            .as_ref()
            .map(|previous| &*previous.spec));
        // The edition follows the content of all secrets and configs that a deploy gives to the service.
        let earlier = earlier.filter(|earlier| {
            earlier.edition != service.spec.edition && earlier.item_sources().next().is_some()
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
        let items = match versions.with(key, earlier) {
            Some(kept) => stored_items(context, caller, kept).await,
            None => None,
        };
        let Some(items) = items else {
            plan.notes.push(format!("warning: the configs and secrets of {key} keep their present content, since the cluster lacks the files of that revision"));
            return Ok(plan);
        };
        let version = versions.with(key, earlier);
        let whole = format!("`dunlin project rollback {project}` restores it");
        for item in items.into_iter().filter(|item| uses(key, earlier, item)) {
            let (kind, name) = (item.kind, &item.key);
            let Some(present) = desired.items.of(kind).get(name) else {
                continue;
            };
            if kind == ItemKind::Secret {
                // The earlier password may have been revoked.
                if !context.vault.has_value(name, &item.value) {
                    plan.notes.push(format!(
                        "warning: secret {name} keeps its present value; {whole}"
                    ));
                }
                continue;
            }
            if present.content == ContentId::of(&item.value) {
                continue;
            }
            let newer = desired.services.iter().find(|(other, service)| {
                *other != key
                    && service.spec.job.is_none()
                    && service.jobs.run.is_none()
                    && !other.is_instance()
                    && uses(other, &service.spec, &item)
                    && !version.is_some_and(|version| version.had(other, &mark(&service.spec)))
            });
            match newer {
                Some((other, _)) => plan.notes.push(format!("warning: config {name} keeps its present content, since {other} uses it too; {whole}")),
                None => plan.configs.push((item.key, item.value)),
            }
        }
        Ok(plan)
    }

    /// Writes the commands of the rollback, and the configs in the same change.
    pub(crate) async fn write_with(
        self,
        context: &Services,
        caller: &Caller,
        commands: Vec<Command>,
    ) -> Answer<ChangeReport> {
        let (mut notes, names) = (
            self.notes,
            Vec::from_iter(self.configs.iter().map(|(name, _)| name.clone())),
        );
        let puts = self
            .configs
            .into_iter()
            .map(|(name, value)| items::config(name, value));
        let all = Vec::from_iter(puts.chain(commands.iter().cloned()));
        if all.is_empty() {
            return Ok(ChangeReport {
                changed: false,
                notes,
            });
        }
        let mut report = match context.change_with_notes(caller, all).await {
            Err(Failure(body)) if body.code == ErrorCode::Forbidden && !names.is_empty() => {
                notes.extend(names.iter().map(|name| format!("warning: config {name} keeps its present content, since you may not change it")));
                context.change_with_notes(caller, commands).await?
            }
            written => {
                notes.extend(
                    names
                        .iter()
                        .map(|name| format!("config {name} has its earlier content again")),
                );
                written?
            }
        };
        report.notes.extend(notes);
        Ok(report)
    }
}
