//! Secrets and configs: named content that replicas get as files.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::ids::{BadName, ServiceKey, check_label};

/// Largest value of a secret or config that fits into one register (64 KiB) in base 64, sealed to many nodes. Dunlin's
/// own records keep to it.
pub const MAX_ITEM_BYTES: usize = 32 * 1024;

/// Largest value of a user's secret or config, in bytes; the same limit as Swarm's.
pub const MAX_LARGE_ITEM_BYTES: usize = 500 * 1024;

/// In characters; the same limit as Docker's.
const MAX_NAME: usize = 64;

/// Whether an item is a secret or a config.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum ItemKind {
    /// Sealed to the nodes that need it.
    Secret,
    /// Readable by every member.
    Config,
}

impl ItemKind {
    pub const ALL: [Self; 2] = [Self::Secret, Self::Config];

    /// The name used in keys and messages.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Secret => "secret",
            Self::Config => "config",
        }
    }
}

impl fmt::Display for ItemKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The full name of a secret or config. The name is also used as a file name, so it contains no special path
/// characters.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ItemKey {
    // Shared, since each change of a secret copies the keys of all.
    namespace: Arc<str>,
    name: Arc<str>,
}

impl ItemKey {
    /// Checks both parts: the namespace is a DNS label, and the name is 1 to 64 of `a-z A-Z 0-9 _ . -`, starting with a
    /// letter or digit.
    ///
    /// # Errors
    /// When either part is invalid.
    pub fn new(namespace: &str, name: &str) -> Result<Self, BadItemName> {
        check_label("namespace", namespace)?;
        if !is_file_name(name) {
            return Err(BadItemName::Name(name.chars().take(80).collect()));
        }
        Ok(Self {
            namespace: namespace.into(),
            name: name.into(),
        })
    }

    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    pub fn name(&self) -> &str {
        &self.name
    }
}

/// Whether `name` is a plain file name: no separators, no `..`, no leading dot.
pub fn is_file_name(name: &str) -> bool {
    let fine = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-');
    (1..=MAX_NAME).contains(&name.len())
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(fine)
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadItemName {
    #[error(transparent)]
    Namespace(#[from] BadName),
    #[error(
        "'{0}' cannot name a secret or config: use 1 to 64 of a-z, A-Z, 0-9, '_', '.' and '-', and start with a letter or digit"
    )]
    Name(String),
}

impl fmt::Display for ItemKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

impl fmt::Debug for ItemKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for ItemKey {
    type Err = BadItemName;

    /// Reads `namespace/name`, or `name` in the default namespace.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.split_once('/') {
            Some((namespace, name)) => Self::new(namespace, name),
            None => Self::new(ServiceKey::DEFAULT_NAMESPACE, text),
        }
    }
}

impl TryFrom<String> for ItemKey {
    type Error = BadItemName;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<ItemKey> for String {
    fn from(key: ItemKey) -> Self {
        key.to_string()
    }
}

/// Identifies one version of a secret's or config's content: the first half of a hash of the stored bytes, which for a
/// secret are its sealed form.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ContentId(pub [u8; 16]);

impl ContentId {
    pub fn of(stored: &[u8]) -> Self {
        let hash = blake3::derive_key("dunlin 2026 content of a secret or config", stored);
        let mut id = [0; 16];
        id.copy_from_slice(&hash[..16]);
        Self(id)
    }
}

impl fmt::Display for ContentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&data_encoding::HEXLOWER.encode(&self.0))
    }
}

impl fmt::Debug for ContentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ContentId({self})")
    }
}

impl Serialize for ContentId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for ContentId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let bytes = data_encoding::HEXLOWER.decode(text.as_bytes()).ok();
        let id = bytes.and_then(|bytes| bytes.try_into().ok());
        id.map(Self).ok_or_else(|| {
            serde::de::Error::custom("a content id is written as 32 lower-case hexadecimal digits")
        })
    }
}

/// A secret or config as a file of a replica.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct FileMount {
    /// The name of the secret or config in the service's namespace, or `default/NAME` for one in `default`.
    pub source: String,
    /// A file name, or an absolute path in a container. Defaults to `source` when empty.
    pub target: String,
    /// The owner's user id; when absent, 0 for containers and the process's own user for processes.
    pub uid: Option<u32>,
    /// The group id; defaults in the same way as `uid`.
    pub gid: Option<u32>,
    /// Permission bits; `0444` in containers and `0400` for processes when absent.
    pub mode: Option<u32>,
}

impl FileMount {
    /// The secret or config that the mount refers to, for a service in `namespace`.
    ///
    /// # Errors
    /// When `source` is not a valid name.
    pub fn item(&self, namespace: &str) -> Result<ItemKey, BadItemName> {
        let (namespace, name) = ServiceKey::place_of(namespace, &self.source);
        ItemKey::new(namespace, name)
    }

    /// Defaults to the name of the source.
    pub fn target(&self) -> &str {
        match self.target.as_str() {
            "" => &self.source,
            target => target,
        }
    }

    /// The last component of the target path.
    pub fn file_name(&self) -> &str {
        let target = self.target();
        target.rsplit_once('/').map_or(target, |(_, name)| name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_names_what_is_of_its_namespace_or_of_default() {
        let of = |source: &str| {
            let source = source.to_owned();
            let mount = FileMount {
                source,
                ..FileMount::default()
            };
            mount.item("shop").map(|key| key.to_string()).ok()
        };
        assert_eq!(of("pw").as_deref(), Some("shop/pw"));
        assert_eq!(of("default/pw").as_deref(), Some("default/pw"));
        for bad in ["blog/pw", "default/../pw", "default/", "/pw", ""] {
            assert_eq!(of(bad), None, "{bad}");
        }
    }
}
