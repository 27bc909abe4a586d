//! Stores a project's packed files in one secret, or in several if they are too large for one.
//!
//! The first secret then holds only the length and the hash of the whole. All parts are written in one change.

use std::collections::BTreeMap;
use std::sync::Arc;

use dunlin_api::ErrorCode;
use dunlin_base::{Answer, Failure};
use dunlin_state::desired::{Command, Item, Items, NewItem};
use dunlin_state::model::{ContentId, ItemKey, ItemKind, MAX_ITEM_BYTES, ProjectFiles};

use crate::Services;
use crate::items::{self, Opened};

/// Packed files never begin like this.
const MARK: &str = "parts ";

fn index(packed: &[u8]) -> Vec<u8> {
    format!(
        "{MARK}{} {}",
        packed.len().div_ceil(MAX_ITEM_BYTES),
        ContentId::of(packed)
    )
    .into_bytes()
}

fn count(index: &[u8]) -> Option<usize> {
    str::from_utf8(index)
        .ok()?
        .strip_prefix(MARK)?
        .split(' ')
        .next()?
        .parse()
        .ok()
}

/// All versions of a project's packed files at one moment.
#[derive(Default)]
pub(super) struct Read {
    /// The secret with the packed files as its value. It has no value if a part is missing or is from another deploy.
    pub(super) first: Option<Opened>,
    /// The files of concurrent deploys; `None` if this node cannot decrypt them.
    pub(super) others: Vec<Option<Vec<u8>>>,
    pub(super) basis: String,
    pub(super) is_concurrent: bool,
}

pub(super) async fn packed(
    context: &Services,
    all: &Items,
    key: &ItemKey,
    first: &Item,
) -> Answer<Option<Vec<u8>>> {
    let head = items::version_value(context, key, first).await?;
    let Some(count) = head.as_deref().and_then(count) else {
        return Ok(head);
    };
    let (mut packed, label) = (Vec::new(), first.content.to_string());
    for part in ProjectFiles::parts(key).take(count) {
        let versions = all.versions(&part);
        let own = versions
            .iter()
            .find(|item| item.labels.get(ProjectFiles::OBJECTS_LABEL) == Some(&label));
        if let Some(item) = own.or(versions.first()) {
            packed.extend(
                items::version_value(context, &part, item)
                    .await?
                    .unwrap_or_default(),
            );
        }
    }
    Ok((head == Some(index(&packed))).then_some(packed))
}

async fn all_items(context: &Services) -> Answer<Arc<Items>> {
    Ok(context
        .engine
        .ask(|engine| Arc::clone(&engine.desired().items))
        .await?)
}

pub(super) async fn read_all(context: &Services, key: &ItemKey) -> Answer<Read> {
    for _ in 0..super::ATTEMPTS {
        let all = all_items(context).await?;
        let mut values = Vec::new();
        for item in all.versions(key) {
            values.push(packed(context, &all, key, item).await?);
        }
        let basis = all.basis(key);
        // A node that fetches the keys of secrets has only those of their newest versions.
        if values.iter().all(Option::is_some) || all_items(context).await?.basis(key) == basis {
            let mut values = values.into_iter();
            let first = all.secrets.get(key).cloned().zip(values.next());
            return Ok(Read {
                first: first.map(|(item, value)| Opened { item, value }),
                others: values.collect(),
                is_concurrent: all.concurrent.contains_key(key),
                basis,
            });
        }
    }
    Err(super::stored::outdated())
}

pub(super) async fn read(context: &Services, key: &ItemKey) -> Answer<Option<Opened>> {
    Ok(read_all(context, key).await?.first)
}

/// The commands that store packed files, and remove the parts that they no longer need.
pub(crate) async fn write(
    context: &Services,
    key: &ItemKey,
    packed: &[u8],
    mut labels: Option<BTreeMap<String, String>>,
    existing: Option<bool>,
) -> Answer<Vec<Command>> {
    let (mut names, mut values) = (
        ProjectFiles::parts(key),
        vec![(key.clone(), packed.to_vec())],
    );
    if packed.len() > MAX_ITEM_BYTES {
        values[0].1 = index(packed);
        for piece in packed.chunks(MAX_ITEM_BYTES) {
            let name = names.next().ok_or_else(|| {
                Failure::new(
                    ErrorCode::TooLarge,
                    "the project's files are too large to store under its name",
                )
            })?;
            values.push((name, piece.to_vec()));
        }
    }
    let (kind, mut commands) = (ItemKind::Secret, Vec::new());
    for (item, value) in values {
        let existing = existing.filter(|_| item == *key);
        let new = NewItem {
            labels: labels.clone(),
            existing,
            ..items::sealed(context, &item, &value).await?
        };
        // The label ties the other parts to this version, and has all of them written with it.
        if item == *key
            && let Some(label) = labels
                .as_mut()
                .and_then(|labels| labels.get_mut(ProjectFiles::OBJECTS_LABEL))
        {
            *label = ContentId::of(&new.stored).to_string();
        }
        commands.push(Command::PutItem { kind, item, new });
    }
    let mut surplus = Vec::from_iter(names);
    let surplus = context.engine.ask(move |engine| {
        surplus.retain(|item| engine.desired().items.secrets.contains_key(item));
        surplus
    });
    commands.extend(
        surplus
            .await?
            .into_iter()
            .map(|item| Command::RemoveItem { kind, item }),
    );
    Ok(commands)
}
