//! Image queries to this node's container engine and its registries, for deploys.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use dunlin_state::model::{RegistryLogin, SlotId};
use dunlin_workloads::images::{Manifest, TagError};
use futures::stream::BoxStream;

use super::RuntimesHandle;
pub use super::docker::images::{
    Borrowed, Description, Found, ImageDisk, ImagePeers, Lent, Look, NotLent, Piles, Shared,
    StoredImage, TagComparison, Verdict,
};
use crate::registry::Registry;

const NO_CONTAINERS: &str = "this node runs no containers";

impl RuntimesHandle {
    /// Loads an image of a bundle. `named` is its reference, and the content that [`Self::describe_image`] gave.
    pub async fn receive_image(
        &self,
        named: (&str, &str),
        slot: &SlotId,
        lent: Lent,
    ) -> Result<(), String> {
        match &self.shared.docker {
            Some(docker) => docker.receive(named, slot, lent).await,
            None => Err(NO_CONTAINERS.to_owned()),
        }
    }

    /// Resolves an image's tag for services of this namespace. `image` is the name, with the digest that the services
    /// currently have.
    pub async fn look_up_image(
        &self,
        image: (&str, Option<&str>),
        namespace: &str,
        look: Look,
    ) -> Found {
        match &self.shared.docker {
            Some(docker) => docker.look_up(image, namespace, look).await,
            None => Found::Unknown(NO_CONTAINERS.to_owned()),
        }
    }

    /// Compares the image of a tag with the pinned image of a service. `None` if this node lacks the tag.
    pub async fn compare_image_tag(&self, tag: &str, running: &str) -> Option<TagComparison> {
        self.shared.docker.as_ref()?.compare_tag(tag, running).await
    }

    /// Records that a build with this content stands for a tag, so that a later pull of the tag counts as newer.
    pub async fn note_image_build(&self, tag: &str, content: &str) {
        if let Some(docker) = &self.shared.docker {
            docker.note_build(tag, content).await;
        }
    }

    /// Resolves an image's tag or digest in its registry, or returns the reason why that failed.
    pub async fn newest_image(&self, image: &str, namespace: &str) -> Result<Manifest, TagError> {
        match &self.shared.docker {
            Some(docker) => docker.newest(image, namespace).await,
            None => Err(NO_CONTAINERS.into()),
        }
    }

    /// The architectures of an image that is pinned by content, if they are known.
    pub async fn image_archs(&self, image: &str, namespace: &str) -> Vec<String> {
        match &self.shared.docker {
            Some(docker) => docker.archs(image, namespace).await,
            None => Vec::new(),
        }
    }

    /// The paths that an image declares as volumes, if they are known.
    pub async fn image_volumes(&self, image: &str, namespace: &str) -> Vec<String> {
        match &self.shared.docker {
            Some(docker) => docker.image_volumes(image, namespace).await,
            None => Vec::new(),
        }
    }

    /// The tags of an image's repository. Uses the namespace's login if it has one.
    pub async fn image_tags(&self, image: &str, namespace: &str) -> Result<Vec<String>, TagError> {
        let docker = self.shared.docker.as_ref().ok_or(NO_CONTAINERS)?;
        let access = docker.registry_access(image, namespace).await;
        Registry::of(image, access).await.tags().await
    }

    /// The disks on which the engine keeps images and containers; none if it runs on another host.
    pub async fn image_disks(&self) -> Vec<ImageDisk> {
        match &self.shared.docker {
            Some(docker) => docker.image_disks().await,
            None => Vec::new(),
        }
    }

    /// Whether the container engine of this node has an image under this name.
    pub async fn has_image(&self, image: &str) -> bool {
        match &self.shared.docker {
            Some(docker) => docker.has_image(image).await,
            None => false,
        }
    }

    pub async fn check_login(&self, registry: &str, login: &RegistryLogin) -> Verdict {
        match &self.shared.docker {
            Some(docker) => docker.check_login(registry, login).await,
            None => Verdict::Unknown(NO_CONTAINERS.to_owned()),
        }
    }

    /// Sets the peers to ask for images that no registry has.
    pub fn ask_for_images_at(&self, peers: Arc<dyn ImagePeers>) {
        if let Some(docker) = &self.shared.docker {
            docker.ask_for_images_at(peers);
        }
    }

    pub async fn load_image(
        &self,
        pieces: BoxStream<'static, io::Result<Bytes>>,
        namespace: &str,
    ) -> Result<(), String> {
        match &self.shared.docker {
            Some(docker) => docker.load(pieces, namespace).await,
            None => Err(NO_CONTAINERS.to_owned()),
        }
    }

    /// Fetches a copy of a slot's image. Returns whether the image was missing here.
    pub async fn keep_image(&self, image: &str, slot: &SlotId) -> Result<bool, String> {
        match &self.shared.docker {
            Some(docker) => docker.keep_image(image, slot).await,
            None => Err(NO_CONTAINERS.to_owned()),
        }
    }

    /// The images of the engine. `needed` are the names of those that services need, and `now` is in milliseconds since
    /// the Unix epoch.
    pub async fn stored_images(
        &self,
        needed: &BTreeSet<String>,
        now: u64,
    ) -> Result<Vec<StoredImage>, String> {
        match &self.shared.docker {
            Some(docker) => docker.stored_images(needed, now).await,
            None => Err(NO_CONTAINERS.to_owned()),
        }
    }

    /// Removes images that Dunlin fetched or built and that have been unneeded for `keep` milliseconds, or for the
    /// configured time. Returns the removed images.
    pub async fn sweep_images(
        &self,
        needed: &BTreeSet<String>,
        now: u64,
        keep: Option<u64>,
    ) -> Result<Vec<StoredImage>, String> {
        match &self.shared.docker {
            Some(docker) => docker.sweep_images(needed, now, keep).await,
            None => Err(NO_CONTAINERS.to_owned()),
        }
    }

    /// Waits until a replica takes an image while the engine's disk is nearly full.
    pub async fn image_disk_fills(&self) {
        match &self.shared.docker {
            Some(docker) => docker.image_disk_fills().await,
            None => std::future::pending().await,
        }
    }

    /// Counts an image's layers, from the lowest up, that are present and usable by services of a namespace.
    pub async fn count_image_layers(&self, layers: &[String], namespace: &str) -> usize {
        match &self.shared.docker {
            Some(docker) => docker.count_layers(layers, namespace).await,
            None => 0,
        }
    }

    /// Applies the bandwidth limit for images to a stream.
    pub fn paced(
        &self,
        pieces: BoxStream<'static, io::Result<Bytes>>,
    ) -> BoxStream<'static, io::Result<Bytes>> {
        match &self.shared.docker {
            Some(docker) => docker.paced(pieces),
            None => pieces,
        }
    }

    /// Describes a local image to another node that has a replica in this namespace.
    pub async fn describe_image(
        &self,
        image: &str,
        namespace: &str,
    ) -> Result<Description, NotLent> {
        match &self.shared.docker {
            Some(docker) => docker.describe(image, namespace).await,
            None => Err(NotLent::No),
        }
    }

    /// Streams the archive of a local image to another node that has a replica in this namespace. Omits the layers and
    /// bytes that the other node already has (`arrived`).
    pub async fn lend_image(
        &self,
        image: &str,
        namespace: &str,
        arrived: (&Piles, u64),
    ) -> Result<Lent, NotLent> {
        match &self.shared.docker {
            Some(docker) => docker.lend(image, namespace, arrived).await,
            None => Err(NotLent::No),
        }
    }
}
