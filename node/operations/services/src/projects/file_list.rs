//! Reads which files and profiles a project was deployed with.

use dunlin_api::{ErrorCode, FileList, op};
use dunlin_base::{Answer, Call, Caller, Failure};
use dunlin_core::engine::Engine;
use dunlin_deploy::{FileRecord, Kept};
use dunlin_state::desired::{Item, Items};
use dunlin_state::model::{ContentId, ItemKey, ItemKind, ProjectFiles, ProjectKey};

use super::parts;
use super::planner::broken;
use super::stored::Stored;
use crate::Services;

/// Such a host signs its own changes, so it can write any record.
const CONFINED_HOST: &str = "a host that is confined to namespaces";

pub async fn show(context: &Services, call: Call<op::ProjectFileList>) -> Answer<FileList> {
    let record = read(context, &call.target).await?;
    let mut list = record.map(|record| record.list).unwrap_or_default();
    list.chosen_by
        .take_if(|author| *author == call.caller.author());
    let key = call.target.files();
    let is_of_confined_host = move |engine: &Engine| {
        let item = key.and_then(|key| engine.desired().items.secrets.get(&key));
        item.is_some_and(|item| item.signer.is_some())
    };
    if call.caller.confined().is_none() && context.engine.ask(is_of_confined_host).await? {
        list.chosen_by.get_or_insert(CONFINED_HOST.into());
    }
    Ok(list)
}

/// Marks the record in packed files if the caller is confined to namespaces. The record decides which files of a
/// checkout the next deploy sends, and that checkout may have the secrets of other projects.
pub(super) async fn attributed(
    context: &Services,
    caller: &Caller,
    key: &ItemKey,
    packed: Vec<u8>,
) -> Answer<Vec<u8>> {
    if caller.confined().is_none() {
        return Ok(packed);
    }
    let project = ProjectFiles::project(key).map(|name| ProjectKey::new(key.namespace(), name));
    let before = match project {
        Some(Ok(project)) => read(context, &project).await?,
        _ => None,
    };
    let author = caller.author();
    let marking = move || Kept::attributed(packed, &author, before.as_ref());
    tokio::task::spawn_blocking(marking).await.map_err(broken)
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
    let mut record = packed.and_then(|packed| Kept::unpack(&packed)?.file_record());
    if let Some(record) = record.as_mut().filter(|_| first.signer.is_some()) {
        record.list.chosen_by.get_or_insert(CONFINED_HOST.into());
    }
    Ok(record)
}
