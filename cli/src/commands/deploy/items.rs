//! Stores the secrets and configs of a project.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_api::client::{Client, ClientError};
use dunlin_api::{ErrorCode, ItemQuery, ItemRequest, Snapshot};
use dunlin_compose::{Project, ProjectItem};
use dunlin_state::model::{ContentId, ItemKey, ItemKind};

use crate::context::Context;
use crate::failure::Failure;

/// Whether storing the item may change anything. A secret is encrypted, so its content cannot be compared.
pub(super) fn may_change(item: &ProjectItem, snapshot: &Snapshot) -> bool {
    match item.kind {
        ItemKind::Secret => true,
        ItemKind::Config => {
            let known = snapshot.configs.iter().find(|known| known.name == item.key);
            known.is_none_or(|known| known.content != ContentId::of(&item.value))
        }
    }
}

/// Creates or updates the items. Returns the cluster's content ids of the secrets.
pub(super) async fn put(
    items: &[ProjectItem],
    adds_keys: impl Fn(&ProjectItem) -> bool,
    context: &mut Context,
) -> Result<BTreeMap<ItemKey, ContentId>, Failure> {
    for item in items {
        let notes = match adds_keys(item) {
            true => {
                context
                    .client
                    .add_secret_keys(&item.key, &request(item))
                    .await?
                    .notes
            }
            false => put_one(item, &context.client).await?,
        };
        for note in notes {
            context.out.note(note)?;
        }
    }
    let is_ours = |key: &ItemKey| {
        let mut secrets = items.iter().filter(|item| item.kind == ItemKind::Secret);
        secrets.any(|item| item.key == *key)
    };
    if !items.iter().any(|item| item.kind == ItemKind::Secret) {
        return Ok(BTreeMap::new());
    }
    let all = ItemQuery::default();
    let secrets = context.client.items(ItemKind::Secret, &all).await?;
    let ours = secrets.into_iter().filter(|secret| is_ours(&secret.name));
    Ok(ours.map(|secret| (secret.name, secret.content)).collect())
}

/// The content ids that [`put`] would return, without its changes. A new value gets its id only when it is sealed, so a
/// placeholder stands for it. Empty if the node is of an earlier release.
pub(super) async fn foresee(
    items: &[ProjectItem],
    snapshot: &Snapshot,
    client: &Client,
) -> Result<BTreeMap<ItemKey, ContentId>, ClientError> {
    let mut contents = BTreeMap::new();
    for item in items.iter().filter(|item| item.kind == ItemKind::Secret) {
        let mut content = ContentId::of(&[]);
        if let Some(known) = snapshot.secrets.iter().find(|known| known.name == item.key) {
            match client.plan_secret(&item.key, &request(item)).await {
                // Each change has another placeholder, so that a hook gets a new revision each time.
                Ok(answer) if answer.changed => content = ContentId::of(&known.content.0),
                Ok(_) => content = known.content,
                Err(ClientError::Answered(body)) if body.code == ErrorCode::NoSuchRoute => {
                    return Ok(BTreeMap::new());
                }
                Err(error) => return Err(error),
            }
        }
        contents.insert(item.key.clone(), content);
    }
    Ok(contents)
}

/// The secrets whose stored keys all keep their values, and which gain others.
pub(super) async fn extended(
    items: &[ProjectItem],
    snapshot: &Snapshot,
    client: &Client,
) -> BTreeSet<ItemKey> {
    let mut found = BTreeSet::new();
    for item in items {
        if let Some(value) = dunlin_deploy::without_new_keys(item, snapshot)
            && let Ok(answer) = client
                .plan_secret(
                    &item.key,
                    &request(&ProjectItem {
                        value,
                        ..item.clone()
                    }),
                )
                .await
            && !answer.changed
        {
            found.insert(item.key.clone());
        }
    }
    found
}

pub(super) fn request(item: &ProjectItem) -> ItemRequest {
    ItemRequest {
        value: data_encoding::BASE64.encode(&item.value),
        labels: Some(item.labels.clone()),
        existing: None,
    }
}

async fn put_one(item: &ProjectItem, client: &Client) -> Result<Vec<String>, ClientError> {
    let put = client.put_item(item.kind, &item.key, &request(item)).await;
    put.map(|report| report.notes)
}

/// Stores the project's files in the cluster, so that users can open them in the panel.
pub(super) async fn keep(files: Option<&ProjectItem>, client: &Client) -> Result<(), ClientError> {
    match files {
        Some(files) => put_one(files, client).await.map(drop),
        None => Ok(()),
    }
}

/// Prints a note if storing the files failed; the deploy itself has succeeded.
pub(super) fn report_kept(
    kept: Result<(), ClientError>,
    context: &mut Context,
) -> Result<(), Failure> {
    if let Err(error) = kept {
        let text = format!(
            "warning: the project's files are not stored, so the panel and rollbacks know only earlier ones: {error}"
        );
        context.out.note(text)?;
    }
    Ok(())
}

/// Removes configs that are no longer used.
pub(super) async fn sweep(configs: &[ItemKey], context: &Context) {
    for config in configs {
        // A rollback may have just selected it again.
        let _used = context.client.remove_item(ItemKind::Config, config).await;
    }
}

/// The result of a deploy without services.
pub(super) fn report_stored(
    project: &Project,
    kept: Result<(), ClientError>,
    context: &mut Context,
) -> Result<(), Failure> {
    match project.origin.is_manifests {
        // Objects that concern no workload yet exist only in the stored files.
        true => kept?,
        false => report_kept(kept, context)?,
    }
    if project.items.is_empty() && !context.json {
        context
            .out
            .line(format!("project {} is up to date", project.name))?;
    }
    for ProjectItem { kind, key, .. } in project.items.iter().filter(|_| !context.json) {
        context.out.line(format!("{kind} {key} is up to date"))?;
    }
    Ok(())
}

/// Names the secrets that a failed deploy has changed, since the rollback of a service leaves them as they are.
pub(super) fn report_new_secrets(
    project: &Project,
    decider: &super::Decider,
    context: &mut Context,
) -> Result<(), Failure> {
    for item in project
        .items
        .iter()
        .filter(|item| item.kind == ItemKind::Secret)
    {
        let known = decider
            .snapshot
            .secrets
            .iter()
            .find(|known| known.name == item.key);
        if known
            .zip(decider.content_of(item))
            .is_some_and(|(known, content)| known.content != content)
        {
            let (secret, name) = (&item.key, &project.name);
            context.out.note(format!("warning: secret {secret} has its new value, also for replicas that are rolled back; see `dunlin project rollback {name}`"))?;
        }
    }
    Ok(())
}
