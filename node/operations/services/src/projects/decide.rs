//! Gathers the information that a deploy needs until it can be decided.

use std::collections::BTreeMap;

use dunlin_api::{DeployedItem, ErrorCode, Snapshot};
use dunlin_base::{Caller, Failure};
use dunlin_data::paths;
use dunlin_images::operations as images;
use dunlin_state::desired::{Command, NewItem};
use dunlin_state::model::{ContentId, ItemKey, ItemKind, ProjectFiles};

use super::hooks::Revisions;
use super::planner::{Job, Message, Outcome, broken};
use super::process::Planner;
use super::release::ReleaseKind;
use super::{Settled, Terms, objects, stored};
use crate::{Services, items, mounts, snapshot};

/// A decided deploy, with its secrets and configs as they will be stored.
pub(super) struct Decided {
    pub(super) deployment: Outcome,
    pub(super) items: Vec<(ItemKind, ItemKey, NewItem)>,
    /// What happens to each item.
    pub(super) changes: Vec<DeployedItem>,
    /// The commands that store the project's files in the cluster.
    pub(super) files: Vec<Command>,
    pub(super) kind: ReleaseKind,
    /// For a rollback: the time of the deploy that it undoes.
    pub(super) undoes: Option<u64>,
}

/// Decides again if the deploy is refused while another one changes the stored objects that it has read.
pub(super) async fn decide(
    context: &Services,
    caller: &Caller,
    job: (&Job, &[u8]),
    terms: &Terms,
    hooks_run: &Revisions,
) -> Result<Settled<Decided>, Failure> {
    for _ in 0..super::ATTEMPTS {
        let mut read = Vec::new();
        let decided = Box::pin(attempt(context, caller, job, terms, (hooks_run, &mut read))).await;
        if decided.is_ok() {
            return decided;
        }
        let mut is_outdated = false;
        for (files, basis) in &read {
            is_outdated |= objects::basis(context, files).await? != *basis;
        }
        if !is_outdated {
            return decided;
        }
    }
    Err(stored::outdated())
}

async fn attempt(
    context: &Services,
    caller: &Caller,
    (job, archive): (&Job, &[u8]),
    terms: &Terms,
    (hooks_run, read): (&Revisions, &mut Vec<(ItemKey, String)>),
) -> Result<Settled<Decided>, Failure> {
    let mut planner = Planner::start(job, archive).await?;
    planner.is_trusted = terms.submitted.is_some() && caller.confined().is_none();
    let (mut snapshot, mut sealed) = (Snapshot::default(), BTreeMap::new());
    loop {
        match planner.receive().await? {
            Message::Snapshot(namespace) => {
                snapshot = snapshot::take(context, caller, Some(namespace)).await?;
                planner.send(&snapshot).await?;
            }
            Message::Stored(project) => {
                caller.may_write(&project.namespace)?;
                let texts = objects::texts(context, &project).await?;
                read.extend(
                    project
                        .files()
                        .zip(texts.as_ref().map(|(_, state)| state.basis.clone())),
                );
                planner.send(&texts).await?;
            }
            Message::HooksRun => planner.send(hooks_run).await?,
            Message::Compare(key, value) => {
                caller.may_write(key.namespace())?;
                planner.send(&context.vault.has_value(&key, &value)).await?;
            }
            Message::Seal {
                key,
                mut value,
                adds_keys,
            } => {
                caller.may_write(key.namespace())?;
                if adds_keys {
                    value = items::with_stored_keys(context, &key, &value).await?;
                }
                let new = items::sealed(context, &key, &value).await?;
                planner.send(&ContentId::of(&new.stored)).await?;
                sealed.insert(key, new);
            }
            Message::Decided(mut deployment) => {
                caller.may_write(&deployment.namespace)?;
                if let Some(restores) = &terms.restores {
                    restores.adapt(&mut deployment, &snapshot);
                }
                let files = kept(context, caller, &mut deployment, terms).await?;
                check(context, &deployment, terms).await?;
                return Ok(Settled::Done(Box::new(Decided {
                    files,
                    kind: ReleaseKind::of(terms),
                    undoes: terms.restores.as_ref().and_then(|one| one.undoes),
                    ..decided(*deployment, sealed, &snapshot)
                })));
            }
            Message::Unbuilt(orders) => return Ok(Settled::Unbuilt(orders)),
            Message::Reply(reply) => return Ok(Settled::Reply(reply)),
            Message::Failed(error) => return Err(Failure(error)),
            question => {
                Box::pin(look_up(context, caller, &mut planner, question, &snapshot)).await?
            }
        }
    }
}

/// Answers the questions about hosts and registries.
async fn look_up(
    context: &Services,
    caller: &Caller,
    planner: &mut Planner,
    question: Message,
    snapshot: &Snapshot,
) -> Result<(), Failure> {
    match question {
        Message::Former(namespace) => {
            caller.may_read(&namespace)?;
            let former = move |engine: &_| snapshot::former(engine, &namespace);
            planner.send(&context.engine.ask(former).await?).await?;
        }
        Message::Images(namespace, questions) => {
            // The lookup uses the namespace's registry credentials.
            caller.may_write(&namespace)?;
            let answers = images::look_up_all(&context.images, &namespace, questions).await?;
            planner.send(&answers).await?;
        }
        Message::FileRecord(project) => {
            // The planner may yet move on to a namespace that the caller sees.
            let mut record = None;
            if caller.sees(&project.namespace) {
                record = super::file_list::read(context, &project).await?;
            }
            planner.send(&record).await?
        }
        Message::IsConfined(namespace) => {
            planner
                .send(&!paths::has_host_access(&context.data, caller, &namespace))
                .await?
        }
        Message::HasDirectory(namespace, path) => {
            planner
                .send(&paths::has_directory(&context.data, caller, &namespace, &path).await?)
                .await?
        }
        Message::Paths(namespace, offers) => {
            planner
                .send(&mounts::compare(context, caller, &namespace, offers, snapshot).await?)
                .await?
        }
        _ => return Err(broken("it shows files instead of deciding")),
    }
    Ok(())
}

async fn check(context: &Services, deployment: &Outcome, terms: &Terms) -> Result<(), Failure> {
    if let Some(project) = &terms.repository {
        crate::git::majority::confirm(context, project).await?;
    }
    let items = context
        .engine
        .ask(|engine| engine.desired().items.clone())
        .await?;
    let Outcome {
        namespace, project, ..
    } = deployment;
    if terms.is_new
        && ProjectFiles::key(namespace, project).is_some_and(|key| items.secrets.contains_key(&key))
    {
        let text = format!(
            "there is a project '{project}' already: change that one, or give this one another name"
        );
        return Err(Failure::new(ErrorCode::Refused, text));
    }
    match &terms.unchanged {
        Some((kind, key, content))
            if items
                .of(*kind)
                .get(key)
                .is_none_or(|item| item.content != *content) =>
        {
            Err(stored::outdated())
        }
        _ => Ok(()),
    }
}

/// The commands that store the project's files. For manifests it makes the deploy depend on the files that they replace.
async fn kept(
    context: &Services,
    caller: &Caller,
    deployment: &mut Outcome,
    terms: &Terms,
) -> Result<Vec<Command>, Failure> {
    let Some(files) = &deployment.files else {
        return match ProjectFiles::key(&deployment.namespace, &deployment.project) {
            Some(key) if terms.is_merge || deployment.is_merge => {
                objects::remove(context, &key).await
            }
            _ => Ok(Vec::new()),
        };
    };
    if files.labels.contains_key(ProjectFiles::OBJECTS_LABEL)
        && let Some(project) = &mut deployment.request.project
    {
        let now = objects::basis(context, &files.key).await?;
        project
            .basis
            .get_or_insert(terms.basis.clone().unwrap_or(now));
    }
    let restored = terms.restores.as_ref().map(|one| one.version);
    let (packed, labels) = (files.value.clone(), Some(files.labels.clone()));
    objects::store(
        context,
        caller,
        (&files.key, packed),
        (labels, None),
        restored,
    )
    .await
}

fn decided(
    deployment: Outcome,
    mut sealed: BTreeMap<ItemKey, NewItem>,
    snapshot: &Snapshot,
) -> Decided {
    let secrets = snapshot.secrets.iter().map(|item| (ItemKind::Secret, item));
    let configs = snapshot.configs.iter().map(|item| (ItemKind::Config, item));
    let known = secrets.chain(configs);
    let known: BTreeMap<_, _> = known
        .map(|(kind, item)| ((kind, &item.name), item.content))
        .collect();
    let mut items = Vec::new();
    let mut changes = Vec::new();
    for item in &deployment.items {
        let new = match item.kind {
            ItemKind::Config => NewItem {
                stored: item.value.clone().into(),
                boxes: Default::default(),
                labels: None,
                existing: None,
            },
            // Skip a second secret with the same name.
            ItemKind::Secret => match sealed.remove(&item.key) {
                Some(new) => new,
                None => continue,
            },
        };
        let before = known.get(&(item.kind, &item.key));
        let changed = before != Some(&ContentId::of(&new.stored));
        changes.push(DeployedItem {
            kind: item.kind,
            name: item.key.clone(),
            changed,
            is_new: before.is_none(),
            replaces: None,
            lines: Vec::new(),
        });
        let labels = Some(item.labels.clone());
        items.push((item.kind, item.key.clone(), NewItem { labels, ..new }));
    }
    Decided {
        items,
        changes,
        deployment,
        files: Vec::new(),
        kind: ReleaseKind::default(),
        undoes: None,
    }
}
