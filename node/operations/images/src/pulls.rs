//! Shared pulls: nodes that need an image at the same time pass its layers on, so each leaves the registry once.
//!
//! The daemon opens a loopback registry for its engine. That gets manifests from the real registry, and blobs from the
//! previous node in a chain while they arrive there; the first node gets them from the registry. Every link carries the
//! image once, and the last node has it hardly later than the first. The engine checks each blob against its digest and
//! pulls from the real registry afterwards, so a fault here only costs time.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use dunlin_base::host::free_bytes;
use dunlin_runtime::registry::Registry;
use dunlin_state::model::ImageRef;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use serde_json::Value;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use self::blob::Blob;

pub(crate) use server::Offer;

mod blob;
mod server;

/// Limit for the blobs, and for the manifests, of one image.
const MAX_BLOBS: usize = 512;

/// Attempts to get a blob. Each goes on where the one before broke off.
const TRIES: usize = 4;
const PAUSE: Duration = Duration::from_millis(500);

/// Time for the registry to send a manifest. The engine asks it next, with a timeout of its own.
const MANIFEST_TIMEOUT: Duration = Duration::from_secs(2);

/// A source that sends nothing for so long is given up.
const SILENCE: Duration = Duration::from_secs(20);

/// Time for the other nodes to begin their pulls: their slots are awarded at about the same time. Blobs below
/// `WORTH_WAITING` bytes do not wait for that.
const SETTLE: Duration = Duration::from_millis(400);
const WORTH_WAITING: u64 = 8 << 20;

/// Time for which blobs stay after their last use, for nodes whose turn in a rollout comes later.
const LINGER: Duration = Duration::from_secs(60);

/// Bytes that must stay free beside the blobs and the layers that the engine unpacks from them.
const RESERVE: u64 = 256 << 20;

pub(crate) type Pieces = BoxStream<'static, io::Result<Bytes>>;

/// Asks other nodes for the blob with a digest, from an offset on.
pub(crate) type Upstream =
    Arc<dyn Fn(String, u64) -> BoxFuture<'static, Option<Pieces>> + Send + Sync>;

/// The shared pulls of this node.
pub(crate) struct Pulls {
    folder: PathBuf,
    /// By namespace and image: a namespace gets only what its own login has opened.
    all: Mutex<BTreeMap<(String, String), Kept>>,
}

struct Kept {
    pull: Arc<Pull>,
    used: Instant,
}

struct Pull {
    sources: Arc<Sources>,
    folder: PathBuf,
    manifests: Mutex<BTreeMap<String, (String, Bytes)>>,
    /// The sizes of the blobs that the manifests name. No other blob is fetched.
    sizes: watch::Sender<BTreeMap<String, u64>>,
    blobs: Mutex<BTreeMap<String, Arc<Blob>>>,
    downloads: Mutex<JoinSet<()>>,
}

struct Sources {
    registry: Registry,
    upstream: Upstream,
    settled: Instant,
}

pub(crate) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Pulls {
    pub(crate) fn new(folder: &Path) -> Self {
        Self {
            folder: folder.to_owned(),
            all: Mutex::default(),
        }
    }

    /// Opens a loopback registry with the image, once the real one has sent its manifest.
    pub(crate) async fn offer(
        &self,
        (image, namespace): (&str, &str),
        registry: Registry,
        upstream: Upstream,
    ) -> Result<Offer, String> {
        let sources = Sources {
            registry,
            upstream,
            settled: Instant::now() + SETTLE,
        };
        let pull = Arc::new(Pull {
            sources: Arc::new(sources),
            folder: self.folder.clone(),
            manifests: Mutex::default(),
            sizes: watch::Sender::default(),
            blobs: Mutex::default(),
            downloads: Mutex::default(),
        });
        let kept = Kept {
            pull: Arc::clone(&pull),
            used: Instant::now(),
        };
        locked(&self.all).insert((namespace.to_owned(), image.to_owned()), kept);
        let digest = ImageRef::new(image).digest.unwrap_or_default();
        pull.manifest(digest).await?;
        let offer = server::open(pull, digest).await;
        offer.map_err(|error| error.to_string())
    }

    /// Frees the blobs that were not used for a while, for as long as it is polled.
    pub(crate) async fn expire(&self) {
        loop {
            sleep(LINGER / 2).await;
            locked(&self.all).retain(|_, kept| {
                if Arc::strong_count(&kept.pull) > 1 {
                    kept.used = Instant::now();
                }
                kept.used.elapsed() < LINGER
            });
        }
    }

    /// A blob for another node. Only a node that `follows` this one in the chain may wait for it: any other one could
    /// be the node that this one waits for.
    pub(crate) async fn blob(
        &self,
        (image, namespace): (&str, &str),
        (digest, offset): (&str, u64),
        follows: bool,
    ) -> Option<Pieces> {
        let key = (namespace.to_owned(), image.to_owned());
        let pull = locked(&self.all).get_mut(&key).map(|kept| {
            kept.used = Instant::now();
            Arc::clone(&kept.pull)
        })?;
        let blob = if follows {
            let mut sizes = pull.sizes.subscribe();
            let named = sizes.wait_for(|sizes| sizes.contains_key(digest));
            drop(timeout(MANIFEST_TIMEOUT, named).await.ok()?);
            pull.blob(digest)?
        } else {
            let blob = locked(&pull.blobs).get(digest).cloned();
            blob.filter(|blob| blob.written() == blob.size)?
        };
        // The download goes on for as long as the other node reads.
        let pieces = blob.read(offset).inspect(move |_piece| {
            let _pull = &pull;
        });
        Some(pieces.boxed())
    }
}

impl Pull {
    /// The media type and the bytes of a manifest. Each is fetched once, since registries count that as a pull.
    async fn manifest(&self, digest: &str) -> Result<(String, Bytes), String> {
        if let Some(known) = locked(&self.manifests).get(digest) {
            return Ok(known.clone());
        }
        let fetched = timeout(MANIFEST_TIMEOUT, self.sources.registry.manifest(digest)).await;
        let manifest = fetched.map_err(|_elapsed| "it does not answer in time")?;
        let manifest = manifest.map_err(|error| error.reason)?;
        let parsed: Value = serde_json::from_slice(&manifest.1).unwrap_or_default();
        let layers = parsed["layers"].as_array().into_iter().flatten();
        let named = layers.chain([&parsed["config"]]).take(MAX_BLOBS);
        let named = named
            .filter_map(|blob| Some((blob["digest"].as_str()?.to_owned(), blob["size"].as_u64()?)));
        let mut manifests = locked(&self.manifests);
        if manifests.len() < MAX_BLOBS {
            manifests.insert(digest.to_owned(), manifest.clone());
            self.sizes.send_modify(|sizes| sizes.extend(named));
        }
        Ok(manifest)
    }

    /// A blob that a manifest names. The first call starts its download.
    fn blob(&self, digest: &str) -> Option<Arc<Blob>> {
        let size = *self.sizes.borrow().get(digest)?;
        let mut blobs = locked(&self.blobs);
        if let Some(known) = blobs.get(digest) {
            return (!known.has_failed()).then(|| Arc::clone(known));
        }
        // The blob, the engine's copy of it, and the unpacked layer.
        let needed = size.saturating_mul(4).saturating_add(RESERVE);
        if blobs.len() >= MAX_BLOBS || free_bytes(&self.folder)? < needed {
            return None;
        }
        let blob = Arc::new(Blob::new(&self.folder, size).ok()?);
        blobs.insert(digest.to_owned(), Arc::clone(&blob));
        let (sources, digest, filled) = (
            Arc::clone(&self.sources),
            digest.to_owned(),
            Arc::clone(&blob),
        );
        locked(&self.downloads).spawn(async move {
            if let Err(error) = sources.download(&digest, &filled).await {
                filled.fail(&error);
            }
        });
        Some(blob)
    }
}

impl Sources {
    async fn download(&self, digest: &str, blob: &Blob) -> io::Result<()> {
        if blob.size >= WORTH_WAITING {
            sleep_until(self.settled).await;
        }
        for attempt in 1..TRIES {
            let from_node = (self.upstream)(digest.to_owned(), blob.written()).await;
            match self.resume(digest, blob, from_node).await {
                Ok(()) => return Ok(()),
                Err(error) => tracing::info!(%error, digest, attempt, "a layer broke off"),
            }
            sleep(PAUSE).await;
        }
        self.resume(digest, blob, None).await
    }

    async fn resume(&self, digest: &str, blob: &Blob, from_node: Option<Pieces>) -> io::Result<()> {
        if blob.written() == blob.size {
            return Ok(());
        }
        let pieces = match from_node {
            Some(pieces) => pieces,
            None => {
                let opened = timeout(SILENCE, self.registry.blob(digest, blob.written())).await?;
                let pieces = opened.map_err(io::Error::other)?;
                pieces.map_err(io::Error::other).boxed()
            }
        };
        blob.fill(pieces, SILENCE).await
    }
}

#[cfg(test)]
mod tests;
