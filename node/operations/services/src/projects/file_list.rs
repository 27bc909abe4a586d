//! Reads which files and profiles a project was deployed with.

use dunlin_api::{ErrorCode, FileList, op};
use dunlin_base::{Answer, Call, Failure};
use dunlin_core::engine::Engine;
use dunlin_deploy::{FileRecord, Kept};
use dunlin_state::desired::{Item, Items};
use dunlin_state::model::{ContentId, ItemKind, ProjectFiles, ProjectKey};

use super::parts;
use super::stored::Stored;
use crate::Services;

pub async fn show(context: &Services, call: Call<op::ProjectFileList>) -> Answer<FileList> {
    let record = read(context, &call.target).await?;
    Ok(record.map(|record| record.list).unwrap_or_default())
}

/// The record of the version that the services run. `None` for manifests, and for files that no checkout has.
pub(super) async fn read(context: &Services, project: &ProjectKey) -> Answer<Option<FileRecord>> {
    let stored = match Stored::read(context, project).await {
        Err(Failure(error)) if error.code == ErrorCode::NoSuchService => {
            return of_removed(context, project).await;
        }
        stored => stored?,
    };
    let current = stored.versions.get(stored.versions.current(&stored.marks));
    let current = current.filter(|_| !stored.has_objects());
    Ok(current.and_then(Kept::file_record))
}

/// Users take a project down and deploy it again, and mean the same files.
async fn of_removed(context: &Services, project: &ProjectKey) -> Answer<Option<FileRecord>> {
    let Some(key) = project.files() else {
        return Ok(None);
    };
    let removed = |engine: &Engine| engine.removed().items;
    let mut items = Items::default();
    for removed in context.engine.ask(removed).await? {
        if removed.kind == ItemKind::Secret && removed.item.namespace() == key.namespace() {
            let item = Item {
                version: 0,
                content: ContentId::of(&removed.new.stored),
                stored: removed.new.stored,
                boxes: removed.new.boxes,
                labels: removed.new.labels.unwrap_or_default(),
                updated: 0,
                signer: removed.signer,
            };
            items.secrets.insert(removed.item, item.into());
        }
    }
    let first = items.secrets.get(&key);
    let Some(first) = first.filter(|item| !item.labels.contains_key(ProjectFiles::OBJECTS_LABEL))
    else {
        return Ok(None);
    };
    let packed = parts::packed(context, &items, &key, first).await?;
    Ok(packed.and_then(|packed| Kept::unpack(&packed)?.file_record()))
}
