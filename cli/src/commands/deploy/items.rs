//! Stores the secrets and configs of a project.

use std::collections::BTreeMap;

use dunlin_api::client::{Client, ClientError};
use dunlin_api::{ItemQuery, ItemRequest, Snapshot};
use dunlin_compose::ProjectItem;
use dunlin_state::model::{ContentId, ItemKey, ItemKind};

use crate::context::Context;
use crate::failure::Failure;

/// Whether storing the item may overwrite other content. A secret is encrypted, so its content cannot be compared.
pub(super) fn may_replace(item: &ProjectItem, snapshot: &Snapshot) -> bool {
    match item.kind {
        ItemKind::Secret => snapshot.secrets.iter().any(|known| known.name == item.key),
        ItemKind::Config => {
            let known = snapshot.configs.iter().find(|known| known.name == item.key);
            known.is_some_and(|known| known.content != ContentId::of(&item.value))
        }
    }
}

/// Creates or updates the items. Returns the cluster's content ids of the secrets.
pub(super) async fn put(
    items: &[ProjectItem],
    context: &Context,
) -> Result<BTreeMap<ItemKey, ContentId>, Failure> {
    for item in items {
        put_one(item, &context.client).await?;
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

async fn put_one(item: &ProjectItem, client: &Client) -> Result<(), ClientError> {
    let request = ItemRequest {
        value: data_encoding::BASE64.encode(&item.value),
        labels: Some(item.labels.clone()),
        existing: None,
    };
    client.put_item(item.kind, &item.key, &request).await?;
    Ok(())
}

/// Stores the project's files in the cluster, so that users can open them in the panel.
pub(super) async fn keep(files: Option<&ProjectItem>, client: &Client) -> Result<(), ClientError> {
    match files {
        Some(files) => put_one(files, client).await,
        None => Ok(()),
    }
}

/// Prints a note if storing the files failed; the deploy itself has succeeded.
pub(super) fn report_kept(
    kept: Result<(), ClientError>,
    context: &mut Context,
) -> Result<(), Failure> {
    if let Err(error) = kept {
        let text = format!("the panel cannot show the Compose file as it is now: {error}");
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
