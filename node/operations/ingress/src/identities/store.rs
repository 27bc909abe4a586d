//! Keeps identities on disk, so that a node that boots alone can start its replicas. Like the keys of secrets, they are
//! sealed with the node's key.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use dunlin_base::Context;
use dunlin_base::authority::Authority as _;
use dunlin_runtime::durable::write_durably;
use dunlin_runtime::secrets::IDENTITIES_FOLDER;
use dunlin_state::model::ServiceKey;
use dunlin_trust::ContentKey;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::task::spawn_blocking;

use super::Held;
use super::authority::Authority;

const AUTHORITY: &str = "authority";

#[derive(Clone)]
pub(super) struct Store {
    folder: PathBuf,
    key: ContentKey,
    /// Part of the seal, so that no file counts in another cluster.
    cluster: String,
}

impl Store {
    pub(super) fn of(context: &Context) -> Self {
        let seed = context.authority.key().seed();
        Self {
            folder: context.info.data_dir.join(IDENTITIES_FOLDER),
            key: ContentKey::new(blake3::derive_key("dunlin 2026 identities", &seed)),
            cluster: context.info.cluster.to_string(),
        }
    }

    fn path(&self, service: &ServiceKey) -> PathBuf {
        self.folder
            .join(format!("{}.{}.sealed", service.namespace(), service.name()))
    }

    /// A file that is missing or damaged gives `None`, and is made anew.
    fn read<T: DeserializeOwned>(&self, path: &Path) -> Result<Option<T>, String> {
        match fs::read(path) {
            Ok(sealed) => {
                let plain = self.key.open(&self.cluster, &sealed).ok();
                Ok(plain.and_then(|plain| serde_json::from_slice(&plain).ok()))
            }
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(format!("cannot read {}: {error}", path.display())),
        }
    }

    async fn write(&self, path: PathBuf, value: &impl Serialize) -> Result<(), String> {
        let plain = serde_json::to_vec(value).map_err(|error| error.to_string())?;
        let sealed = self
            .key
            .seal_repeatably(&self.cluster, &plain)
            .map_err(|error| error.to_string())?;
        let folder = self.folder.clone();
        let write = move || {
            let made = fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&folder);
            made.map_err(|error| format!("cannot create {}: {error}", folder.display()))?;
            write_durably(&path, &sealed).map_err(|error| error.to_string())
        };
        spawn_blocking(write)
            .await
            .map_err(|error| error.to_string())?
    }

    pub(super) async fn services(&self) -> Vec<Held> {
        let store = self.clone();
        let read = move || {
            let paths = fs::read_dir(&store.folder)
                .into_iter()
                .flatten()
                .flatten()
                .map(|file| file.path());
            let own = |path: PathBuf| {
                store
                    .read::<Held>(&path)
                    .ok()?
                    .filter(|held| store.path(&held.service) == path)
            };
            paths.filter_map(own).collect()
        };
        spawn_blocking(read).await.unwrap_or_default()
    }

    pub(super) async fn save(&self, held: &Held) -> Result<(), String> {
        self.write(self.path(&held.service), held).await
    }

    pub(super) async fn remove(&self, service: &ServiceKey) {
        let path = self.path(service);
        // The next daemon tries again.
        let _left = spawn_blocking(move || fs::remove_file(path)).await;
    }

    pub(super) async fn authority(&self) -> Result<Option<Authority>, String> {
        let store = self.clone();
        let read = spawn_blocking(move || store.read(&store.folder.join(AUTHORITY)));
        read.await.map_err(|error| error.to_string())?
    }

    pub(super) async fn save_authority(&self, authority: &Authority) -> Result<(), String> {
        self.write(self.folder.join(AUTHORITY), authority).await
    }
}
