//! Secrets and configs in desired state.
//!
//! A config's register holds its content. A secret's register holds the content sealed with a key of its own, and that
//! key sealed to some nodes; desired state never has either in plain text. A version is named by a hash of the stored
//! bytes, so other content cannot be substituted under its name.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::confined::ConfinedSigner;
use super::engine::Registers;
use super::pieces::{MAX_PIECES, Pieces};
use super::rules::Voids;
use super::validate::check_labels;
use super::value::{Cell, Value};
use crate::model::{
    ContentId, ItemKey, ItemKind, MAX_ITEM_BYTES, NodeId, RegistryLogin, ServiceKey, ServiceSpec,
};

/// Maximum number of secrets, and of configs, in a cluster: each version may take 64 KiB.
pub const MAX_ITEMS: usize = 1_000;

/// Maximum number of nodes that one version of a secret is sealed to in desired state. Other nodes get it from these.
pub const MAX_SECRET_BOXES: usize = 64;

/// Sealing adds at most this many bytes to a value.
const MAX_SEAL_BYTES: usize = 64;

/// Largest sealed key, in bytes.
const MAX_BOX_BYTES: usize = 256;

/// Desired state of a secret or config.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Item {
    pub version: u64,
    pub content: ContentId,
    /// The content; sealed for a secret.
    pub stored: Bytes,
    /// A secret's key, sealed to each of these nodes.
    pub boxes: BTreeMap<NodeId, Bytes>,
    pub labels: BTreeMap<String, String>,
    /// Milliseconds since the Unix epoch, by the clock of the node that accepted the update.
    pub updated: u64,
    /// See [`super::Desired::withheld_item`].
    pub signer: Option<Arc<ConfinedSigner>>,
}

impl Item {
    /// The label of a config or secret that was made from a bind-mounted file; its value is the service's name.
    pub const FILE_OF: &str = "dunlin.file-of";

    /// Such a file often holds passwords, and its owner has not chosen to publish it as a config.
    pub fn is_mounted_file(&self) -> bool {
        self.labels.contains_key(Self::FILE_OF)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Items {
    pub secrets: BTreeMap<ItemKey, Arc<Item>>,
    pub configs: BTreeMap<ItemKey, Arc<Item>>,
    /// Versions of secrets that have lost against a concurrent write, newest first.
    pub concurrent: BTreeMap<ItemKey, Vec<Arc<Item>>>,
}

impl Items {
    pub fn of(&self, kind: ItemKind) -> &BTreeMap<ItemKey, Arc<Item>> {
        match kind {
            ItemKind::Secret => &self.secrets,
            ItemKind::Config => &self.configs,
        }
    }

    pub(super) fn of_mut(&mut self, kind: ItemKind) -> &mut BTreeMap<ItemKey, Arc<Item>> {
        match kind {
            ItemKind::Secret => &mut self.secrets,
            ItemKind::Config => &mut self.configs,
        }
    }
}

/// The secrets or configs that a specification's replicas need on their node: those mounted as files and, for secrets,
/// the possible logins for the image's registry, which need not exist.
pub fn items_of<'a>(
    spec: &'a ServiceSpec,
    namespace: &'a str,
    kind: ItemKind,
) -> impl Iterator<Item = ItemKey> + 'a {
    let pulling = spec.containers().filter(move |_| kind == ItemKind::Secret);
    let logins = pulling.flat_map(|spec| RegistryLogin::keys_for(&spec.image, namespace));
    mounted_items(spec, namespace, kind).chain(logins)
}

/// The secrets or configs that a specification in this namespace names.
pub fn mounted_items<'a>(
    spec: &'a ServiceSpec,
    namespace: &'a str,
    kind: ItemKind,
) -> impl Iterator<Item = ItemKey> + 'a {
    let sources = spec.item_sources().filter(move |(of, _)| *of == kind);
    // A specification with an invalid name is refused before it gets here.
    let keys = sources.map(|(_, source)| {
        let (namespace, name) = ServiceKey::place_of(namespace, source);
        ItemKey::new(namespace, name)
    });
    keys.filter_map(Result::ok)
}

/// The content of a secret or config that is to be written to desired state.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewItem {
    /// The content; sealed for a secret.
    pub stored: Bytes,
    /// A secret's key, sealed to each of these nodes.
    pub boxes: BTreeMap<NodeId, Bytes>,
    /// `None` keeps the current labels.
    pub labels: Option<BTreeMap<String, String>>,
    /// `Some(true)`: the item must exist; `Some(false)`: it must not.
    pub existing: Option<bool>,
}

impl std::fmt::Debug for NewItem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "NewItem({} bytes)", self.stored.len())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredItem {
    version: u64,
    /// Base 64. A large item has `pieces` instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    content: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) pieces: Option<Pieces>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    boxes: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    labels: BTreeMap<String, String>,
}

impl StoredItem {
    pub(super) fn new(
        version: u64,
        stored: &[u8],
        boxes: &BTreeMap<NodeId, Bytes>,
        labels: BTreeMap<String, String>,
    ) -> Self {
        let encode = |bytes: &[u8]| data_encoding::BASE64.encode(bytes);
        let boxes = boxes.iter();
        let is_large = is_large(stored);
        Self {
            version,
            content: (!is_large).then(|| encode(stored)),
            pieces: is_large.then(|| Pieces::of(stored)),
            boxes: boxes.map(|(n, b)| (n.to_string(), encode(b))).collect(),
            labels,
        }
    }
}

/// Whether stored content needs more than one register.
pub fn is_large(stored: &[u8]) -> bool {
    stored.len() > MAX_ITEM_BYTES + MAX_SEAL_BYTES
}

/// A secret's or config's register, read and checked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ItemValue {
    /// Without its stored bytes, if it has pieces.
    pub(super) item: Arc<Item>,
    pieces: Option<Pieces>,
}

impl ItemValue {
    pub(super) fn is_large(&self) -> bool {
        self.pieces.is_some()
    }
}

impl Cell<ItemValue> {
    /// The whole item; `None` while a piece is missing.
    pub(super) fn item(
        &self,
        all: &impl Registers,
        voids: &Voids,
        key: (ItemKind, &ItemKey),
    ) -> Option<Arc<Item>> {
        let value = self.value.as_ref()?;
        let mut item = Item::clone(&value.item);
        if let Some(pieces) = value.pieces {
            item.stored = pieces.join(all, voids, key)?;
        }
        (item.updated, item.signer) = (self.time, self.signer.clone());
        Some(Arc::new(item))
    }
}

impl Value for ItemValue {
    fn read(json: serde_json::Value) -> Result<Self, String> {
        let stored: StoredItem =
            serde_json::from_value(json).map_err(|e| format!("it cannot be read: {e}"))?;
        let decode = |text: &str| {
            let bytes = data_encoding::BASE64.decode(text.as_bytes());
            bytes
                .map(Bytes::from)
                .map_err(|e| format!("it is no base 64: {e}"))
        };
        let content = match (&stored.content, stored.pieces) {
            (Some(content), None) => decode(content)?,
            (None, Some(pieces)) if pieces.count <= MAX_PIECES => Bytes::new(),
            _ => {
                return Err(format!(
                    "it needs either content or up to {MAX_PIECES} pieces"
                ));
            }
        };
        if is_large(&content) {
            return Err(format!("its content takes {} bytes", content.len()));
        }
        if stored.boxes.len() > MAX_SECRET_BOXES {
            return Err(format!("it is sealed to {} nodes", stored.boxes.len()));
        }
        let mut boxes = BTreeMap::new();
        for (node, sealed) in &stored.boxes {
            let node: NodeId = node.parse().map_err(|e| format!("{e}"))?;
            let sealed = decode(sealed)?;
            if sealed.len() > MAX_BOX_BYTES {
                return Err(format!("a sealed key takes {} bytes", sealed.len()));
            }
            boxes.insert(node, sealed);
        }
        check_labels(stored.labels.iter()).map_err(|fault| fault.to_string())?;
        let item = Arc::new(Item {
            version: stored.version,
            content: stored
                .pieces
                .map_or_else(|| ContentId::of(&content), |all| all.content),
            stored: content,
            boxes,
            labels: stored.labels,
            updated: 0,
            signer: None,
        });
        let pieces = stored.pieces;
        Ok(Self { item, pieces })
    }
}
