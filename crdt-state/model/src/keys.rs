//! Secrets and configs with several keys, and the variables and files that refer to them.

use std::collections::BTreeMap;
use std::io::{Read, Write};

use data_encoding::BASE64;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use serde::{Deserialize, Serialize};

use super::{ItemKind, MAX_ITEM_BYTES, MAX_LARGE_ITEM_BYTES};

/// Limit for the JSON text of one item. Kubernetes allows 1 MiB of values.
const MAX_UNPACKED: usize = 2 << 20;

/// A variable, or a file of a folder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Entry {
    /// The variable's name, or the file's path. For all keys of an item, a prefix of their names.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// Where the value comes from.
    pub value: EntryValue,
    /// The file's permission bits; octal 644 when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<u32>,
}

/// The source of an [`Entry`]. Files take only texts and items.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum EntryValue {
    /// A text. In a variable, `$(NAME)` stands for an earlier variable.
    Text(String),
    /// A text with Swarm's templates.
    Template(String),
    /// One key of a secret or config, or all of them.
    Item(ItemRef),
    /// The replica's own address.
    PodAddress,
    /// The address of the replica's node.
    HostAddress,
}

/// Keys of a secret or config.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ItemRef {
    /// Secret or config.
    pub kind: ItemKind,
    /// Its name in the service's namespace.
    pub name: String,
    /// All keys when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Whether the key may be missing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub optional: bool,
}

impl Entry {
    pub fn item(&self) -> Option<&ItemRef> {
        match &self.value {
            EntryValue::Item(item) => Some(item),
            _ => None,
        }
    }
}

/// The content of an item with keys. It is stored as a JSON object, which is compressed if it would not fit otherwise.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Keys(pub BTreeMap<String, Vec<u8>>);

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Stored {
    Text(String),
    Bytes { base64: String },
}

impl Keys {
    /// The label of an item that a manifest has made. Its value lists the keys' names, as far as they fit.
    pub const LABEL: &str = "io.dunlin.keys";

    /// The label of a secret that data may depend on. Its value lists the names of the volumes.
    pub const VOLUMES_LABEL: &str = "io.dunlin.volumes";

    /// The label of an item whose manifest forbids changes.
    pub const IMMUTABLE_LABEL: &str = "io.dunlin.immutable";

    /// The label of an item that is a hook of a chart. Its value lists the events.
    pub const HOOK_LABEL: &str = "io.dunlin.hook";

    /// The label of a secret that has only gained keys. Its value is the content id before that.
    pub const EXTENDS_LABEL: &str = "io.dunlin.extends";

    /// The label that lists the claims which the removal of their project must keep.
    pub const KEEP_LABEL: &str = "io.dunlin.keep";

    /// The value of a label that lists names; `*` if they do not fit.
    pub fn list<'n>(names: impl IntoIterator<Item = &'n str>) -> String {
        let names = std::collections::BTreeSet::from_iter(names);
        let text = Vec::from_iter(names.iter().copied()).join(",");
        if text.len() > 1_000 || names.contains("*") {
            "*".to_owned()
        } else {
            text
        }
    }

    /// Kubernetes' rule. A key is safe as a file name.
    pub fn is_key(key: &str) -> bool {
        let is_fine = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
        (1..=253).contains(&key.len())
            && key.bytes().all(is_fine)
            && key != "."
            && !key.starts_with("..")
    }

    /// `None` if the keys are too large for an item.
    pub fn pack(&self) -> Option<Vec<u8>> {
        let stored = |bytes: &[u8]| match str::from_utf8(bytes) {
            Ok(text) => Stored::Text(text.to_owned()),
            Err(_) => Stored::Bytes {
                base64: BASE64.encode(bytes),
            },
        };
        let all: BTreeMap<_, _> = self
            .0
            .iter()
            .map(|(key, bytes)| (key, stored(bytes)))
            .collect();
        let text = serde_json::to_vec(&all)
            .ok()
            .filter(|text| text.len() <= MAX_UNPACKED)?;
        if text.len() <= MAX_ITEM_BYTES {
            return Some(text);
        }
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(&text).ok()?;
        encoder
            .finish()
            .ok()
            .filter(|packed| packed.len() <= MAX_LARGE_ITEM_BYTES)
    }

    /// `None` if the content has another form.
    pub fn unpack(content: &[u8]) -> Option<Self> {
        let mut text = Vec::new();
        match content {
            [0x1f, 0x8b, ..] => drop(
                GzDecoder::new(content)
                    .take(MAX_UNPACKED as u64)
                    .read_to_end(&mut text)
                    .ok()?,
            ),
            _ => text.extend(content),
        }
        let all: BTreeMap<String, Stored> = serde_json::from_slice(&text).ok()?;
        let pairs = all.into_iter().map(|(key, stored)| {
            let bytes = match stored {
                Stored::Text(text) => text.into_bytes(),
                Stored::Bytes { base64 } => BASE64.decode(base64.as_bytes()).ok()?,
            };
            Self::is_key(&key).then_some((key, bytes))
        });
        pairs.collect::<Option<_>>().map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_survive_packing_at_any_size() {
        for repeats in [0, 1, 100_000] {
            let keys = Keys(
                [
                    (".text".to_owned(), b"line\n".repeat(repeats)),
                    ("bytes".to_owned(), vec![0xff, 0]),
                ]
                .into(),
            );
            assert!(Keys::unpack(&keys.pack().unwrap()) == Some(keys));
        }
    }

    #[test]
    fn no_key_leads_out_of_a_folder() {
        for text in [
            r#"{"../a": ""}"#,
            r#"{"/a": ""}"#,
            r#"{"..": ""}"#,
            r#"{"": ""}"#,
            "password",
        ] {
            assert!(Keys::unpack(text.as_bytes()).is_none(), "{text}");
        }
    }
}
