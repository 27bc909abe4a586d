//! Holds the keys of secrets on this node.
//!
//! The state machine in `dunlin_core::secrets` decides which node may have which key, and sends orders to this module.
//! Keys and values exist in plain text only in this process's memory. On disk the keys are stored in one file, sealed
//! to this node's own key ([`KeyFile`]), so that a node that boots alone can restart its replicas.

mod identities;
mod keyfile;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use dunlin_state::desired::VariableKeys;
use dunlin_state::desired::{Desired, Item, NewItem};
use dunlin_state::model::{
    ContentId, FileMount, ItemKey, ItemKind, ItemRef, Keys, NodeId, RegistryLogin, ServiceKey,
    ServiceSpec,
};
use dunlin_trust::{BadSecret, ContentKey, PublicKey, SealedKey, SecretKey};
use dunlin_workloads::secrets::{Answer, Order};
use thiserror::Error;

use crate::durable::{FileError, io_error};

pub use identities::{IDENTITIES_FOLDER, IdentityFiles};
pub use keyfile::KeyWriter;
use keyfile::{Kept, KeyFile};

#[derive(Debug, Error)]
pub enum SealError {
    #[error("the system gives no random numbers")]
    Random,
    #[error(transparent)]
    Cipher(#[from] BadSecret),
}

/// A secret or config as a file of a replica. Its content is never printed.
pub struct Content {
    pub kind: ItemKind,
    pub mount: FileMount,
    pub bytes: Vec<u8>,
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Lacking {
    #[error("{kind} '{item}' cannot be read on this node yet")]
    Unread { kind: ItemKind, item: ItemKey },
    #[error("{0}")]
    Withheld(String),
}

/// Holds the keys of secrets, and the content of secrets and configs, for this node.
pub struct SecretVault {
    own: SecretKey,
    state: Mutex<State>,
}

struct State {
    desired: Arc<Desired>,
    open: BTreeMap<ItemKey, (ContentId, ContentKey)>,
    kept: tokio::sync::watch::Sender<KeyFile>,
    identities: BTreeMap<ServiceKey, IdentityFiles>,
}

impl fmt::Debug for SecretVault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretVault(..)")
    }
}

impl SecretVault {
    /// The value of a site's own secret, or else that of its template.
    pub fn value_at_site(&self, secret: &ItemKey) -> Option<Vec<u8>> {
        self.value(secret).or_else(|| {
            self.value(
                &ItemKey::new(
                    dunlin_state::model::template_namespace(secret.namespace()),
                    secret.name(),
                )
                .ok()?,
            )
        })
    }

    /// Opens a node's vault with the keys that an earlier run saved on disk. An unreadable file is ignored, and the
    /// keys are fetched from other nodes again.
    pub fn open(own: SecretKey, dir: &Path) -> (Arc<Self>, KeyWriter) {
        let path = dir.join(keyfile::NAME);
        let (kept, changes) = tokio::sync::watch::channel(KeyFile::read(&path));
        let state = State {
            desired: Arc::default(),
            open: BTreeMap::new(),
            identities: BTreeMap::new(),
            kept,
        };
        let vault = Self {
            own,
            state: Mutex::new(state),
        };
        (Arc::new(vault), KeyWriter::new(path, changes))
    }

    /// Deletes the key file and the identities. Called when the node has left its cluster.
    pub fn forget(dir: &Path) -> Result<(), FileError> {
        identities::forget(dir)?;
        let path = dir.join(keyfile::NAME);
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(io_error("delete", &path)(error))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// A vault that persists nothing, for tests of secret delivery.
    pub fn in_memory(own: SecretKey) -> Arc<Self> {
        let (kept, _) = tokio::sync::watch::channel(KeyFile::default());
        let state = State {
            desired: Arc::default(),
            open: BTreeMap::new(),
            identities: BTreeMap::new(),
            kept,
        };
        let state = Mutex::new(state);
        Arc::new(Self { own, state })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn me(&self) -> NodeId {
        NodeId::from_bytes(self.own.public().0)
    }

    /// Called when secrets or configs in desired state have changed.
    pub fn set_desired(&self, desired: &Arc<Desired>) {
        self.state().desired = Arc::clone(desired);
    }

    /// The state, if it has no file that this replica must not get. The engine has checked that before the start, but a
    /// file may have changed since.
    fn state_for(
        &self,
        service: &ServiceKey,
        spec: &ServiceSpec,
    ) -> Result<MutexGuard<'_, State>, Lacking> {
        let state = self.state();
        match state.desired.withheld_item(service, spec, self.me()) {
            Some(missing) => Err(Lacking::Withheld(missing.to_string())),
            None => Ok(state),
        }
    }

    pub fn perform(&self, order: Order) -> Option<Answer> {
        match order {
            Order::Open {
                secret,
                item,
                sealed,
            } => {
                let opened = self.unlock(&secret, &item, sealed.as_deref());
                Some(Answer::Opened {
                    secret,
                    content: item.content,
                    opened,
                })
            }
            Order::Seal {
                to,
                secret,
                content,
            } => {
                let sealed = self.seal_key(to, &secret, content)?;
                Some(Answer::Sealed {
                    to,
                    secret,
                    content,
                    sealed,
                })
            }
            Order::Forget(secret) => {
                let mut state = self.state();
                state.open.remove(&secret);
                state.kept.send_if_modified(|kept| kept.remove(&secret));
                None
            }
        }
    }

    /// The key of variables that has just been opened, if any.
    pub fn variable_keys(&self, answer: &Answer) -> Option<VariableKeys> {
        match answer {
            Answer::Opened { secret, .. } if VariableKeys::is_key(secret) => {
                VariableKeys::of(secret, &self.value(secret)?)
            }
            _ => None,
        }
    }

    /// Tries every sealed key that may decrypt this version.
    fn unlock(&self, secret: &ItemKey, item: &Item, given: Option<&[u8]>) -> bool {
        let mut state = self.state();
        if state
            .open
            .get(secret)
            .is_some_and(|(c, _)| *c == item.content)
        {
            return true;
        }
        let name = secret.to_string();
        let kept = state.kept.borrow().get(secret, item.content);
        let beside = item.boxes.get(&self.me()).cloned();
        let boxes = kept.into_iter().chain(beside);
        let boxes = boxes.chain(given.map(Bytes::copy_from_slice));
        for sealed in boxes {
            let key = SealedKey::open(&self.own, &name, &item.stored, &sealed);
            // A malicious peer may send a sealed key that does not decrypt the secret.
            let Some(key) = key.ok().filter(|key| key.open(&name, &item.stored).is_ok()) else {
                continue;
            };
            let kept = Kept {
                content: item.content,
                sealed,
            };
            state.open.insert(secret.clone(), (item.content, key));
            state
                .kept
                .send_if_modified(|file| file.insert(secret, kept));
            return true;
        }
        false
    }

    fn seal_key(&self, to: NodeId, secret: &ItemKey, content: ContentId) -> Option<Bytes> {
        let state = self.state();
        let item = state
            .desired
            .items
            .secrets
            .get(secret)
            .filter(|i| i.content == content)?;
        let (_, key) = state.open.get(secret).filter(|(c, _)| *c == content)?;
        let (to, name) = (PublicKey(*to.as_bytes()), secret.to_string());
        let sealed = SealedKey::seal(&to, random().ok()?, &name, &item.stored, key);
        sealed.ok().map(Bytes::from)
    }

    /// Seals a new value, and its key to each of these nodes.
    pub fn seal(
        &self,
        secret: &ItemKey,
        value: &[u8],
        to: &BTreeSet<NodeId>,
    ) -> Result<NewItem, SealError> {
        let name = secret.to_string();
        let key = ContentKey::new(random()?);
        let stored = key.seal(&name, random()?, value)?;
        let mut boxes = BTreeMap::new();
        // This node comes first, so that it stays in the list if there are too many nodes.
        let others = to.iter().filter(|node| **node != self.me());
        let most = dunlin_state::desired::MAX_SECRET_BOXES;
        for node in std::iter::once(&self.me()).chain(others).take(most) {
            let key_of = PublicKey(*node.as_bytes());
            let sealed = SealedKey::seal(&key_of, random()?, &name, &stored, &key)?;
            boxes.insert(*node, Bytes::from(sealed));
        }
        Ok(NewItem {
            stored: stored.into(),
            boxes,
            labels: None,
            existing: None,
        })
    }

    pub fn value(&self, secret: &ItemKey) -> Option<Vec<u8>> {
        read(&self.state(), ItemKind::Secret, secret)
    }

    /// The value of any version of a secret whose key is sealed to this node.
    pub fn value_of(&self, secret: &ItemKey, item: &Item) -> Option<Vec<u8>> {
        let (name, sealed) = (secret.to_string(), item.boxes.get(&self.me())?);
        let key = SealedKey::open(&self.own, &name, &item.stored, sealed).ok()?;
        key.open(&name, &item.stored).ok()
    }

    pub fn config(&self, config: &ItemKey) -> Option<Vec<u8>> {
        read(&self.state(), ItemKind::Config, config)
    }

    /// The keys that a reference names, with their values. The error quotes no value.
    pub(crate) fn keys(
        &self,
        service: &ServiceKey,
        spec: &ServiceSpec,
        wanted: &ItemRef,
    ) -> Result<Keys, String> {
        let ItemRef {
            kind,
            name,
            key,
            optional,
        } = wanted;
        let item = ItemKey::new(service.namespace(), name).map_err(|bad| bad.to_string())?;
        let state = self
            .state_for(service, spec)
            .map_err(|lacking| lacking.to_string())?;
        let content = read(&state, *kind, &item);
        let content = content.ok_or_else(|| Lacking::Unread { kind: *kind, item }.to_string())?;
        let mut keys = Keys::unpack(&content).ok_or_else(|| format!("{kind} '{name}' has no keys; write it with `dunlin {kind} update {name} --from-literal KEY=VALUE`"))?;
        if let Some(key) = key {
            keys.0.retain(|known, _| known == key);
            if keys.0.is_empty() && !optional {
                return Err(format!("{kind} '{name}' has no key '{key}'"));
            }
        }
        Ok(keys)
    }

    /// The registry login for an image and namespace, with its version, if there is one that this node can decrypt.
    pub fn login(&self, image: &str, namespace: &str) -> Option<(ContentId, RegistryLogin)> {
        let state = self.state();
        let secrets = &state.desired.items.secrets;
        let mut keys = RegistryLogin::keys_for(image, namespace);
        keys.find_map(|key| {
            let (item, name) = (secrets.get(&key)?, key.to_string());
            let known = state.open.get(&key).filter(|(c, _)| *c == item.content);
            // A user may need the login although no replica here does. The node that accepted the secret has a sealed
            // key stored with it.
            let beside = || {
                let sealed = item.boxes.get(&self.me())?;
                SealedKey::open(&self.own, &name, &item.stored, sealed).ok()
            };
            let opener = known.map(|(_, key)| key.clone()).or_else(beside)?;
            let value = opener.open(&name, &item.stored).ok()?;
            Some((item.content, serde_json::from_slice(&value).ok()?))
        })
    }

    /// Whether a secret already has this value. Also `false` if this node cannot decrypt it.
    pub fn has_value(&self, secret: &ItemKey, value: &[u8]) -> bool {
        let state = self.state();
        let held = read(&state, ItemKind::Secret, secret);
        held.is_some_and(|held| held == value)
    }

    pub fn contents(
        &self,
        spec: &ServiceSpec,
        service: &ServiceKey,
    ) -> Result<Vec<Content>, Lacking> {
        let state = self.state_for(service, spec)?;
        let secrets = spec.secrets.iter().map(|m| (ItemKind::Secret, m));
        let configs = spec.configs.iter().map(|m| (ItemKind::Config, m));
        let mut contents = Vec::new();
        for (kind, mount) in secrets.chain(configs) {
            // Names were validated when the specification was accepted.
            let Ok(item) = mount.item(service.namespace()) else {
                continue;
            };
            let mount = mount.clone();
            match read(&state, kind, &item) {
                Some(bytes) => contents.push(Content { kind, mount, bytes }),
                None => return Err(Lacking::Unread { kind, item }),
            }
        }
        Ok(contents)
    }
}

fn read(state: &State, kind: ItemKind, key: &ItemKey) -> Option<Vec<u8>> {
    let item = state.desired.items.of(kind).get(key)?;
    match kind {
        ItemKind::Config => Some(item.stored.to_vec()),
        ItemKind::Secret => {
            let (content, opener) = state.open.get(key)?;
            (*content == item.content)
                .then(|| opener.open(&key.to_string(), &item.stored).ok())
                .flatten()
        }
    }
}

fn random<const N: usize>() -> Result<[u8; N], SealError> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(|_error| SealError::Random)?;
    Ok(bytes)
}
