//! Adds the layers that containerd's store skips in a pull.
//!
//! It does not download a layer that it has already unpacked from another compression. The image then runs, but the
//! engine cannot export it, so no other node could get it while the registry is down.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bollard::query_parameters::{ImportImageOptions, ListImagesOptions};
use bytes::Bytes;
use dunlin_state::model::ImageRef;
use dunlin_workloads::images::TagError;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::super::Engine;
use super::peers::TRANSFER;
use super::{Image, Images};
use crate::registry::Registry;

/// A registry that sends nothing for so long is given up.
const SILENCE: Duration = Duration::from_secs(20);

const BLOCK: u64 = 512;

type Pieces = BoxStream<'static, io::Result<Bytes>>;

impl Images {
    /// Does nothing for an image that is whole.
    pub(super) async fn complete(
        &self,
        engine: &Engine,
        image: &Image,
        named: &str,
        namespace: &str,
    ) -> Result<(), TagError> {
        // Only containerd's store describes an image by its manifest.
        let Some(descriptor) = &image.found.descriptor else {
            return Ok(());
        };
        let Some(manifest) = incomplete_manifest(engine, image).await else {
            return Ok(());
        };
        let access = self.access(engine, named, namespace).await;
        if access.is_indirect {
            return Err("the engine lacks layers, and only it can reach the registry".into());
        }
        let registry = Arc::new(Registry::of(named, access).await);
        let layers = timeout(SILENCE, self.skipped(engine, &registry, &manifest)).await;
        let layers = layers.map_err(|_elapsed| "its registry does not answer")??;
        // Under the name that it has, so that the engine makes no second image.
        let name = format!("{}@{}", ImageRef::new(named).repository(), image.id());
        let index = json!({"schemaVersion": 2, "manifests": [{
            "mediaType": descriptor.media_type,
            "digest": descriptor.digest,
            "size": descriptor.size,
            "annotations": {"io.containerd.image.name": name},
        }]});
        let transfer = self.transfer(named);
        let archive = archive(index, registry, layers)
            .inspect_ok(move |piece| transfer.add(piece.len() as u64));
        let client = engine.client.clone().with_timeout(TRANSFER);
        let loading =
            client.import_image_stream(ImportImageOptions::default(), archive.boxed(), None);
        let loaded = loading
            .try_for_each(|_step| std::future::ready(Ok(())))
            .await;
        loaded.map_err(|error| error.to_string())?;
        match incomplete_manifest(engine, image).await {
            Some(_) => Err("the engine still lacks layers".into()),
            None => Ok(()),
        }
    }

    /// The digests and sizes of the layers that other images have too; of all layers if no such image is known.
    async fn skipped(
        &self,
        engine: &Engine,
        registry: &Registry,
        manifest: &str,
    ) -> Result<Vec<(String, u64)>, TagError> {
        let (_kind, manifest) = registry.manifest(manifest).await?;
        let manifest: Value = serde_json::from_slice(&manifest).unwrap_or_default();
        let config = registry
            .config(manifest["config"]["digest"].as_str().unwrap_or_default())
            .await?;
        let unpacked: Vec<String> =
            serde_json::from_value(config["rootfs"]["diff_ids"].clone()).unwrap_or_default();
        let shared = match self
            .piles(engine)
            .await
            .unwrap_or_default()
            .count(&unpacked)
        {
            0 => unpacked.len(),
            shared => shared,
        };
        let layers = manifest["layers"]
            .as_array()
            .into_iter()
            .flatten()
            .take(shared);
        Ok(layers
            .filter_map(|one| Some((one["digest"].as_str()?.to_owned(), one["size"].as_u64()?)))
            .collect())
    }
}

/// The digest of the manifest that was pulled, unless the engine has all parts of one.
async fn incomplete_manifest(engine: &Engine, image: &Image) -> Option<String> {
    let options = ListImagesOptions {
        all: true,
        manifests: true,
        ..ListImagesOptions::default()
    };
    let listed = engine.client.list_images(Some(options)).await.ok()?;
    let manifests = listed
        .into_iter()
        .find(|one| one.id == image.id())?
        .manifests?;
    let images = manifests
        .into_iter()
        .filter(|one| one.attestation_data.is_none());
    let pulled = images.max_by_key(|one| (one.available, one.size.content))?;
    (!pulled.available).then_some(pulled.id)
}

/// An OCI layout with only these layers. The engine has the other blobs, and hashes the new ones itself.
fn archive(index: Value, registry: Arc<Registry>, layers: Vec<(String, u64)>) -> Pieces {
    let texts = [
        ("oci-layout", json!({"imageLayoutVersion": "1.0.0"})),
        ("index.json", index),
    ];
    let texts = texts.map(|(name, text)| {
        let text = text.to_string();
        entry(
            name,
            text.len() as u64,
            stream::iter([Ok(text.into())]).boxed(),
        )
    });
    let blobs = layers.into_iter().map(move |(digest, size)| {
        let name = format!("blobs/{}", digest.replace(':', "/"));
        let content = stream::once(download(Arc::clone(&registry), digest, size));
        entry(&name, size, content.try_flatten().boxed())
    });
    let entries = stream::iter(texts.into_iter().chain(blobs)).flatten();
    entries.chain(zeros(2 * BLOCK)).boxed()
}

/// Exactly `size` bytes: more would be further entries of the archive.
async fn download(registry: Arc<Registry>, digest: String, size: u64) -> io::Result<Pieces> {
    let body = timeout(SILENCE, registry.blob(&digest, 0))
        .await?
        .map_err(io::Error::other)?;
    let pieces = stream::try_unfold((body, size), |(mut body, left)| async move {
        match timeout(SILENCE, body.try_next())
            .await?
            .map_err(io::Error::other)?
        {
            None if left == 0 => Ok(None),
            Some(piece) if piece.len() as u64 <= left => {
                let left = left - piece.len() as u64;
                Ok(Some((piece, (body, left))))
            }
            Some(_) | None => Err(io::Error::other("a layer does not have its size")),
        }
    });
    Ok(pieces.boxed())
}

fn entry(name: &str, size: u64, content: Pieces) -> Pieces {
    let mut header = tar::Header::new_gnu();
    header.set_size(size);
    let header = header.set_path(name).map(|()| {
        header.set_cksum();
        Bytes::copy_from_slice(header.as_bytes())
    });
    stream::iter([header])
        .chain(content)
        .chain(zeros(size.wrapping_neg() % BLOCK))
        .boxed()
}

fn zeros(count: u64) -> Pieces {
    stream::iter([Ok((0..count).map(|_| 0).collect())]).boxed()
}
