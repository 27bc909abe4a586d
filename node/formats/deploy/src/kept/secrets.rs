//! The Secrets of manifests. They are left out of a project's files, which users can open, so each version records them apart.

use std::collections::BTreeMap;

use dunlin_api::Snapshot;
use dunlin_compose::Project;
use dunlin_state::model::{ContentId, ItemKey, ItemKind, Keys};
use serde::{Deserialize, Serialize};

use super::{Content, File, Kept};
use crate::{Facts, Options, PROJECT_LABEL, adds_keys};

/// A Secret as it was after a deploy.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptSecret {
    pub content: ContentId,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    value: Option<Content>,
}

impl KeptSecret {
    /// `None` if the value was not known, or was too large to keep.
    pub fn value(&self) -> Option<&[u8]> {
        self.value.as_ref().map(|value| match value {
            Content::Text(text) => text.as_bytes(),
            Content::Bytes(bytes) => bytes,
        })
    }
}

pub(super) fn of(
    project: &Project,
    (options, facts): (&Options, &Facts),
    snapshot: &Snapshot,
) -> BTreeMap<ItemKey, KeptSecret> {
    let known = snapshot.secrets.iter().filter(|known| {
        known.name.namespace() == project.namespace
            && known.labels.contains_key(Keys::LABEL)
            && known.labels.get(PROJECT_LABEL) == Some(&project.name)
    });
    let known = known.map(|known| {
        (
            known.name.clone(),
            KeptSecret {
                content: known.content,
                value: None,
            },
        )
    });
    let written = project
        .items
        .iter()
        .filter(|item| item.kind == ItemKind::Secret && item.labels.contains_key(Keys::LABEL));
    let written = written.filter_map(|item| {
        let value =
            (!adds_keys(item, options, snapshot)).then(|| File::new(item.value.clone()).content);
        Some((
            item.key.clone(),
            KeptSecret {
                content: facts.content_of(item)?,
                value,
            },
        ))
    });
    known.chain(written).collect()
}

impl Kept {
    pub fn secrets(&self) -> &BTreeMap<ItemKey, KeptSecret> {
        &self.version.secrets
    }

    pub(super) fn without_values(mut self) -> Self {
        self.version
            .secrets
            .values_mut()
            .for_each(|secret| secret.value = None);
        self
    }

    /// Adds to packed files the values that the deploy has not written itself, if they fit. Only a node can `read` them.
    pub fn with_values(
        packed: Vec<u8>,
        read: impl Fn(&ItemKey, ContentId) -> Option<Vec<u8>>,
    ) -> Vec<u8> {
        let Some(mut kept) = Self::unpack(&packed).filter(|kept| !kept.version.secrets.is_empty())
        else {
            return packed;
        };
        for (key, secret) in kept
            .version
            .secrets
            .iter_mut()
            .filter(|(_, secret)| secret.value.is_none())
        {
            secret.value = read(key, secret.content).map(|value| File::new(value).content);
        }
        kept.pack().unwrap_or(packed)
    }
}
