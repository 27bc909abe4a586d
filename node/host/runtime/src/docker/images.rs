//! Container images: how this node obtains them, and which namespaces may use them.
//!
//! An image is pulled with the login of the service's namespace, if it has one ([`registry`]). The engine serves a
//! pulled image to any container that names it, so another namespace must prove once that the registry grants it access
//! too ([`permits`]). If the registry does not deliver an image, other nodes do ([`elsewhere`]).
//!
//! A deploy pins the image's content in addition to its tag. If the engine has that content, no registry is contacted,
//! whatever the tag points to by now. An image that was built or loaded locally has no registry digest. It is
//! identified by a hash of its content, and other nodes fetch it from the nodes that have it ([`peers`]).

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bollard::query_parameters::ListImagesOptions;
use bytes::Bytes;
use dunlin_state::model::{ContentId, ImageRef, PullPolicy, RegistryLogin, SlotId};
use dunlin_workloads::images::{Manifest, TagError};
use dunlin_workloads::{RuntimeEvent, Workload};
use futures::stream::BoxStream;
use tokio::sync::Notify;

use super::super::{ImageSettings, RuntimesConfig, StartContext, StartError};
use super::start::refused;
use super::{DockerRuntime, Engine, Inner, options};
use crate::registry::Manifests;
use crate::secrets::SecretVault;
use find::Contents;
pub(super) use find::{Image, config};
use layers::LayerFiles;
use names::Names;
use peers::Lending;
use permits::Permits;
use registry::Refusal;
use sweep::Brought;
use tags::Sightings;
use transfers::{Transfer, Transfers};
use uploads::Uploads;

mod access;
mod ask;
mod borrow;
mod check;
mod complete;
mod disks;
mod elsewhere;
mod find;
mod layers;
mod look;
mod names;
mod peers;
mod permits;
mod registry;
mod sweep;
mod tags;
mod transfers;
mod uploads;

pub use check::Verdict;
pub use disks::ImageDisk;
pub use dunlin_files::image::Piles;
pub use elsewhere::Description;
pub use look::{Found, Look};
pub use peers::{Borrowed, ImagePeers, Lent, NotLent, Shared};
pub use sweep::StoredImage;
pub use tags::TagComparison;

/// Timeouts for a registry to start responding: `QUICK` while other nodes may have the image, `PATIENT` when none has
/// it.
const QUICK: Duration = Duration::from_secs(4);
const PATIENT: Duration = Duration::from_secs(60);

/// Pauses between pulls while containerd holds the wrong bytes of a shared pull. It resumes from them until its garbage
/// collector has run, and each pull protects them anew.
const COLLECTION_PAUSES_S: [u64; 4] = [1, 2, 4, 8];

const NO_ENGINE: &str = "this node has no container engine that could ask";

pub(super) struct Images {
    settings: ImageSettings,
    vault: Option<Arc<SecretVault>>,
    permits: Permits,
    peers: OnceLock<Arc<dyn ImagePeers>>,
    contents: Contents,
    names: Names,
    manifests: Manifests,
    files: LayerFiles,
    brought: Brought,
    sightings: Sightings,
    lending: Lending,
    transfers: Transfers,
    uploads: Uploads,
    /// Notified when a replica takes an image, which may be a new one.
    used: Notify,
}

impl Images {
    pub(super) fn new(config: &RuntimesConfig) -> Self {
        Self {
            settings: config.images,
            vault: config.vault.clone(),
            permits: Permits::read(&config.data_dir),
            peers: OnceLock::new(),
            contents: Contents::default(),
            names: Names::read(&config.data_dir),
            manifests: Manifests::default(),
            files: LayerFiles::default(),
            brought: Brought::read(&config.data_dir),
            sightings: Sightings::read(&config.data_dir),
            lending: Lending::new(config.images.rate),
            transfers: Transfers::default(),
            uploads: Uploads::default(),
            used: Notify::new(),
        }
    }

    /// Services that share a build name one content differently, and wait for one transfer.
    fn transfer(&self, image: &str) -> Arc<Transfer> {
        let content = ImageRef::new(image).local_id();
        self.transfers.of(content.unwrap_or(image))
    }

    /// Records that Dunlin fetched the image, if it was not among the images in `before`.
    async fn note(&self, before: Option<&BTreeSet<String>>, image: &Image, named: &str) {
        if before.is_some_and(|before| !before.contains(image.id())) {
            self.brought.note(image.id(), named).await;
        }
    }

    fn login(&self, image: &str, namespace: &str) -> Option<(ContentId, RegistryLogin)> {
        self.vault.as_ref()?.login(image, namespace)
    }
}

impl DockerRuntime {
    pub(crate) async fn look_up(
        &self,
        image: (&str, Option<&str>),
        namespace: &str,
        look: Look,
    ) -> Found {
        match self.inner.client() {
            Some(engine) => {
                if look == Look::Pull
                    && let Err(refusal) = self.pull_tag(image.0, namespace).await
                {
                    return refusal.into();
                }
                let images = &self.inner.images;
                images.look_up(&engine, image, namespace, look).await
            }
            None => Found::Unknown(NO_ENGINE.to_owned()),
        }
    }

    /// Resolves an image's tag in its registry.
    pub(crate) async fn newest(&self, image: &str, namespace: &str) -> Result<Manifest, TagError> {
        let engine = self.inner.client().ok_or(NO_ENGINE)?;
        let images = &self.inner.images;
        images.poll(&engine, &with_tag(image), namespace).await
    }

    pub(crate) async fn image_volumes(&self, image: &str, namespace: &str) -> Vec<String> {
        match self.inner.client() {
            Some(engine) => self.inner.images.volumes(&engine, image, namespace).await,
            None => Vec::new(),
        }
    }

    pub(crate) async fn archs(&self, image: &str, namespace: &str) -> Vec<String> {
        match self.inner.client() {
            Some(engine) => self.inner.images.archs(&engine, image, namespace).await,
            None => Vec::new(),
        }
    }

    /// Fetches a copy of a slot's image from another node or else its registry, unless it is already here or the disk
    /// is too full.
    pub(crate) async fn keep_image(&self, image: &str, slot: &SlotId) -> Result<bool, String> {
        let engine = self.inner.client().ok_or(NO_ENGINE)?;
        let images = &self.inner.images;
        let transfer = images.transfer(image);
        let _one = transfer.turn.lock().await;
        let here = images.find(&engine, image).await;
        if let Some(here) = here.map_err(|error| error.to_string())? {
            // It may have come here for another namespace.
            if images
                .permits
                .permission(here.id(), slot.service.namespace())
                == permits::Permission::Unknown
            {
                let permitted = self.inner.permit_image(&engine, &here, image, slot).await;
                permitted.map_err(|error| error.to_string())?;
            }
            return Ok(false);
        }
        if disks::is_full(&engine, images.settings.room).await {
            return Err("the disk is too full".to_owned());
        }
        let before = sweep::ids(&engine).await;
        let got = match ImageRef::new(image).local_id() {
            Some(_) => self.inner.borrow(&engine, (image, image), slot).await,
            None => match self.inner.borrow_pulled(&engine, image, slot).await {
                Err(_not_lent) => {
                    self.inner
                        .fetch(&engine, image, slot.service.namespace(), PATIENT)
                        .await
                }
                borrowed => borrowed,
            },
        };
        let got = got.map_err(|refusal| refusal.reason)?;
        images.note(before.as_ref(), &got, image).await;
        Ok(true)
    }

    /// Whether the engine has an image under this name.
    pub(crate) async fn has_image(&self, image: &str) -> bool {
        let Some(engine) = self.inner.client() else {
            return false;
        };
        let found = self.inner.images.find(&engine, &with_tag(image)).await;
        found.is_ok_and(|found| found.is_some())
    }

    /// Sets the peers to ask for images that no registry has.
    pub(crate) fn ask_for_images_at(&self, peers: Arc<dyn ImagePeers>) {
        self.inner.images.ask_at(peers);
    }

    pub(crate) async fn load(
        &self,
        pieces: BoxStream<'static, io::Result<Bytes>>,
        namespace: &str,
    ) -> Result<(), String> {
        let engine = self.inner.client().ok_or(NO_ENGINE)?;
        let loaded = self.inner.images.load(&engine, pieces, namespace).await;
        loaded.map_err(|refusal| refusal.reason)
    }

    /// Counts an image's layers, from the lowest up, that are present and usable by services of a namespace.
    pub(crate) async fn count_layers(&self, layers: &[String], namespace: &str) -> usize {
        let Some(engine) = self.inner.client() else {
            return 0;
        };
        let here = self.inner.images.piles_for(&engine, namespace).await;
        here.map_or(0, |here| here.count(layers))
    }

    pub(crate) async fn check_login(&self, registry: &str, login: &RegistryLogin) -> Verdict {
        match self.inner.client() {
            Some(engine) => check::check(&engine, registry, login).await,
            None => Verdict::Unknown(NO_ENGINE.to_owned()),
        }
    }
}

impl Inner {
    /// The image of a replica, which is fetched if the engine lacks it or the specification asks for the newest.
    pub(super) async fn image(
        &self,
        engine: &Engine,
        workload: &Workload,
        context: &StartContext<'_>,
    ) -> Result<Image, StartError> {
        // Logins and progress belong to the whole replica.
        let workload = &Workload {
            id: workload.replica().clone(),
            ..workload.clone()
        };
        let image = with_tag(&workload.spec.image);
        let transfer = self.images.transfer(&image);
        let got = async {
            let image = match self.here(engine, workload, &image).await? {
                Some(here) => here,
                None => {
                    // Replicas of one service wait for one transfer.
                    let _one = match transfer.turn.try_lock() {
                        Ok(one) => one,
                        Err(_taken) => {
                            prepares(workload, context).await;
                            transfer.turn.lock().await
                        }
                    };
                    self.provide(engine, workload, context, &image).await?
                }
            };
            self.images.used.notify_one();
            let slot = &workload.id.slot;
            self.permit_image(engine, &image, &workload.spec.image, slot)
                .await?;
            let whole = find::with_config(engine, image).await;
            whole.map_err(|error| refused("inspect the image of", &error))
        };
        tokio::select! {
            image = got => image,
            never = transfer.report(&workload.id, context.events) => match never {},
            () = context.cancel.cancelled() => Err(StartError::Cancelled),
        }
    }

    /// Fetches the image of a replica that may never come, unless the engine has it or its disk is too full.
    pub(super) async fn image_if_missing(
        &self,
        engine: &Engine,
        workload: &Workload,
        context: &StartContext<'_>,
    ) -> Result<(), StartError> {
        let image = with_tag(&workload.spec.image);
        let is_missing = matches!(self.images.find(engine, &image).await, Ok(None));
        if is_missing {
            if disks::is_full(engine, self.images.settings.room).await {
                return Err(StartError::transient("the disk is too full for its image"));
            }
            self.image(engine, workload, context).await?;
        }
        Ok(())
    }

    async fn provide(
        &self,
        engine: &Engine,
        workload: &Workload,
        context: &StartContext<'_>,
        image: &str,
    ) -> Result<Image, StartError> {
        // Another replica may have fetched it meanwhile.
        let here = self.images.find(engine, image).await;
        let here = match here.map_err(|error| refused("inspect the image of", &error))? {
            Some(here) if !asks_registry(workload, image) => return Ok(here),
            here => here,
        };
        if here.is_none() && options::pull_policy(&workload.spec) == Some(PullPolicy::Never) {
            return Err(StartError::permanent(format!(
                "image '{}' is not on this node, and its pull policy is 'never'",
                ImageRef::shown(image)
            )));
        }
        prepares(workload, context).await;
        // If the existing images cannot be listed, the image is treated as not fetched by Dunlin.
        let before = sweep::ids(engine).await;
        let slot = &workload.id.slot;
        let fetched = match ImageRef::new(image).local_id() {
            Some(_) => self.borrow(engine, (image, image), slot).await,
            None => self.fetch_or_borrow(engine, image, slot).await,
        };
        match (fetched, here) {
            (Ok(fetched), _) => {
                self.images.note(before.as_ref(), &fetched, image).await;
                self.images.sightings.note_own_pull(image, &fetched).await;
                Ok(fetched)
            }
            // An unavailable registry must not prevent a start if the image is already here.
            (Err(refusal), Some(here)) => {
                let reason = refusal.reason;
                tracing::warn!(image, reason, "going on with the image that is here");
                Ok(here)
            }
            (Err(refusal), None) => Err(refusal.into_error(image, slot.service.namespace())),
        }
    }

    /// Fetches an image from its registry, or from other nodes if the registry does not deliver it.
    async fn fetch_or_borrow(
        &self,
        engine: &Engine,
        image: &str,
        slot: &SlotId,
    ) -> Result<Image, Refusal> {
        let namespace = slot.service.namespace();
        let begun = Instant::now();
        let shared = self.pull_with_peers(engine, image, slot).await;
        // A silent registry has used up a part of its time already.
        let patience = match shared {
            Some(_) => PATIENT,
            None => QUICK.saturating_sub(begun.elapsed()).max(QUICK / 2),
        };
        let mut fetched = self.fetch(engine, image, namespace, patience).await;
        for pause in COLLECTION_PAUSES_S {
            if !fetched.as_ref().is_err_and(Refusal::has_wrong_bytes) {
                break;
            }
            tokio::time::sleep(Duration::from_secs(pause)).await;
            fetched = self.fetch(engine, image, namespace, patience).await;
        }
        if let Some(shared) = shared {
            registry::forget(engine, &shared.reference).await;
        }
        let refusal = match fetched {
            Ok(fetched) => return Ok(fetched),
            Err(refusal) => refusal,
        };
        match self.borrow_pulled(engine, image, slot).await {
            Ok(borrowed) => {
                let reason = refusal.reason;
                tracing::info!(
                    image,
                    reason,
                    "the registry does not provide the image; fetching it from other nodes"
                );
                Ok(borrowed)
            }
            Err(_nowhere) if refusal.is_silence => {
                self.fetch(engine, image, namespace, PATIENT).await
            }
            Err(nowhere) => {
                tracing::debug!(image, reason = nowhere.reason, "no other node provides it");
                Err(refusal)
            }
        }
    }

    /// Pulls the layers of an image through other nodes that pull it too. The pull from the real registry that follows
    /// finds them all here, and only gives the image its name.
    async fn pull_with_peers(&self, engine: &Engine, image: &str, slot: &SlotId) -> Option<Shared> {
        let images = &self.images;
        let may = images.settings.share && !engine.remote && ImageRef::new(image).digest.is_some();
        let peers = images.peers.get().filter(|_| may)?;
        let access = images.access(engine, image, slot.service.namespace()).await;
        if access.is_indirect {
            return None;
        }
        let shared = peers.share(image, slot, access).await?;
        let transfer = images.transfer(image);
        let engine = &registry::for_loopback(engine, &shared.reference);
        match registry::pull(engine, &shared.reference, None, QUICK, &transfer).await {
            Ok(()) => Some(shared),
            Err(Refusal { reason, .. }) => {
                tracing::info!(image, reason, "a shared pull failed; asking the registry");
                None
            }
        }
    }

    /// Fetches an image from its registry, with the namespace's login if there is one.
    async fn fetch(
        &self,
        engine: &Engine,
        image: &str,
        namespace: &str,
        patience: Duration,
    ) -> Result<Image, Refusal> {
        let login = self.images.login(image, namespace);
        let transfer = self.images.transfer(image);
        let pull = |login| registry::pull(engine, image, login, patience, &transfer);
        let (pulled, opened_by) = match &login {
            None => (pull(None).await, None),
            Some((version, login)) => {
                let with = pull(Some(login)).await;
                match with {
                    // Registries reject an expired login even for public images, but serve those without a login.
                    Err(refusal) if refusal.is_final => {
                        let without = pull(None).await;
                        (without.map_err(|_same| refusal), None)
                    }
                    with => (with, Some(*version)),
                }
            }
        };
        pulled.map_err(|refusal| Refusal {
            had_login: login.is_some(),
            ..refusal
        })?;
        let found = self.images.find(engine, image).await;
        let found = found.map_err(|error| Refusal::from(&error))?;
        let found = found.ok_or_else(|| Refusal::transient("it has gone again"))?;
        let permits = &self.images.permits;
        if opened_by.is_none() {
            permits.open(found.id()).await;
        } else {
            permits.close(found.id(), namespace, opened_by).await;
            self.forget_gone(engine).await;
        }
        if let Err(error) = self.images.complete(engine, &found, image, namespace).await {
            tracing::warn!(
                image,
                reason = error.reason,
                "an image runs here, but cannot go to other nodes"
            );
        }
        Ok(found)
    }

    /// Drops the records of images that the engine no longer has, once there are many records.
    async fn forget_gone(&self, engine: &Engine) {
        let Images { permits, names, .. } = &self.images;
        if !permits.are_many() && !names.are_many() {
            return;
        }
        let options = ListImagesOptions {
            all: true,
            ..ListImagesOptions::default()
        };
        if let Ok(images) = engine.client.list_images(Some(options)).await {
            let there = images.into_iter().map(|image| image.id).collect();
            permits.keep(&there).await;
            names.keep(&there).await;
        }
    }

    /// The image of a replica, if the engine has it and the specification does not ask for a newer one.
    async fn here(
        &self,
        engine: &Engine,
        workload: &Workload,
        image: &str,
    ) -> Result<Option<Image>, StartError> {
        if asks_registry(workload, image) {
            return Ok(None);
        }
        let found = self.images.find(engine, image).await;
        found.map_err(|error| refused("inspect the image of", &error))
    }
}

/// Whether each start of a replica asks for the newest image. One that is pinned by digest never changes.
fn asks_registry(workload: &Workload, image: &str) -> bool {
    ImageRef::new(image).digest.is_none()
        && options::pull_policy(&workload.spec) == Some(PullPolicy::Always)
}

/// Reports that a start is delayed because its image is being fetched.
async fn prepares(workload: &Workload, context: &StartContext<'_>) {
    let preparing = RuntimeEvent::Preparing(workload.id.clone());
    // If the receiver is gone, the daemon is shutting down.
    let _ending = context.events.send(preparing).await;
}

/// Adds `:latest` to an untagged name, because the engine would otherwise pull every tag.
fn with_tag(image: &str) -> String {
    let parts = ImageRef::new(image);
    match parts.tag.or(parts.digest) {
        Some(_) => image.to_owned(),
        None => format!("{image}:latest"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_without_a_tag_means_latest() {
        let table = [
            ("nginx", "nginx:latest"),
            ("nginx:1", "nginx:1"),
            ("host:5000/a/b", "host:5000/a/b:latest"),
            ("host:5000/a/b:2", "host:5000/a/b:2"),
            ("a@sha256:00", "a@sha256:00"),
            ("a:1@sha256:00", "a:1@sha256:00"),
        ];
        for (image, expected) in table {
            assert_eq!(with_tag(image), expected);
        }
    }
}
