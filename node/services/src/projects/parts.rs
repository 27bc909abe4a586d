//! Stores a project's packed files in one secret, or in several if they are too large for one.
//!
//! The first secret then holds only the length and the hash of the whole. All parts are written in one change.

use std::collections::BTreeMap;

use dunlin_api::ErrorCode;
use dunlin_base::{Answer, Failure};
use dunlin_state::desired::{Command, NewItem};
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

/// The secret with the packed files as its value. It has no value if a part is missing or is from another deploy.
pub(super) async fn read(context: &Services, key: &ItemKey) -> Answer<Option<Opened>> {
    let mut first = items::opened(context, key).await?;
    if let Some(Opened { value, .. }) = &mut first
        && let Some(count) = value.as_deref().and_then(count)
    {
        let mut packed = Vec::new();
        for part in ProjectFiles::parts(key).take(count) {
            packed.extend(
                items::opened(context, &part)
                    .await?
                    .and_then(|part| part.value)
                    .unwrap_or_default(),
            );
        }
        *value = (*value == Some(index(&packed))).then_some(packed);
    }
    Ok(first)
}

/// The commands that store packed files, and remove the parts that they no longer need.
pub(crate) async fn write(
    context: &Services,
    key: &ItemKey,
    packed: &[u8],
    labels: Option<BTreeMap<String, String>>,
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
