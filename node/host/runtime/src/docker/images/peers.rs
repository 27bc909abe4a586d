//! Transfers images that no registry has between nodes.
//!
//! An image that was built or loaded locally starts out on one node. A node that needs it fetches it from there as an
//! archive, and can then send it to others. Each node serves only a few transfers at a time. A node that is turned away
//! retries, and by then more nodes have the image.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bollard::query_parameters::{ExportImageOptions, ImportImageOptions};
use bytes::Bytes;
use dunlin_files::image::{Omitted, Seen, rewritten};
use dunlin_state::model::{ImageRef, NodeId, SlotId};
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt as _, TryStreamExt as _};
use tokio::sync::{Semaphore, oneshot};

use super::super::super::Rate;
use super::super::{DockerRuntime, Engine, Inner};
use super::Piles;
use super::elsewhere::Description;
use super::permits::Permission;
use super::registry::Refusal;
use super::uploads::{Archive, Purpose};
use super::{Image, Images, borrow, find, sweep, with_tag};
use crate::registry::Access;

/// Maximum number of concurrent outgoing transfers. Packing an image keeps a CPU and the disk busy.
const LENT_AT_ONCE: usize = 2;

/// Timeout for the engine to pack or unpack an image. The engine responds only when it is done.
pub(super) const TRANSFER: Duration = Duration::from_secs(3_600);

/// The error for an image that was sent without layers that wrongly seemed to be present.
const LACKS: &str = "the engine lacks layers of it";

pub trait ImagePeers: Send + Sync {
    /// Asks the nodes of the same platform that have the image to describe it, for a replica of this slot.
    fn describe<'a>(&'a self, image: &'a str, slot: &'a SlotId) -> BoxFuture<'a, Vec<Description>>;

    /// Asks a node that has the image to send it without the layers in `here`, for a replica of this slot. Nodes in
    /// `failed` are skipped.
    fn borrow<'a>(
        &'a self,
        image: &'a str,
        slot: &'a SlotId,
        here: &'a Piles,
        failed: &'a BTreeSet<NodeId>,
    ) -> BoxFuture<'a, Borrowed>;

    /// Opens a loopback registry that gets the layers of an image from other nodes, if some may pull it too.
    fn share<'a>(
        &'a self,
        _image: &'a str,
        _slot: &'a SlotId,
        _access: Access,
    ) -> BoxFuture<'a, Option<Shared>> {
        Box::pin(std::future::ready(None))
    }
}

/// An image in a loopback registry.
pub struct Shared {
    /// The reference by which the engine pulls it.
    pub reference: String,
    /// The registry closes when this is dropped.
    pub open: Box<dyn Send + Sync>,
}

pub enum Borrowed {
    Coming {
        from: NodeId,
        name: String,
        image: Lent,
    },
    /// Nodes have the image, but are busy sending it to others.
    Busy,
    Nowhere(String),
}

/// An image that another node is sending.
pub struct Lent {
    /// Whether the image is restricted to the requesting namespace.
    pub private: bool,
    pub pieces: BoxStream<'static, io::Result<Bytes>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NotLent {
    /// The node is already sending as many images as allowed.
    Busy,
    /// The node lacks the image or may not share it.
    No,
}

/// Limits how many images are sent at the same time, and how fast.
#[derive(Debug)]
pub(super) struct Lending {
    places: Arc<Semaphore>,
    rate: Rate,
}

impl Lending {
    /// `rate` is the limit in bytes per second.
    pub(super) fn new(rate: Option<u64>) -> Self {
        Self {
            places: Arc::new(Semaphore::new(LENT_AT_ONCE)),
            rate: Rate::new(rate),
        }
    }

    /// Applies the bandwidth limit for images to a stream.
    pub(super) fn paced<S: Stream<Item = io::Result<Bytes>>>(
        &self,
        pieces: S,
    ) -> impl Stream<Item = io::Result<Bytes>> + use<S> {
        let rate = self.rate.clone();
        pieces.then(move |piece| {
            let rate = rate.clone();
            async move {
                rate.wait_for(piece.as_ref().map_or(0, Bytes::len)).await;
                piece
            }
        })
    }
}

impl DockerRuntime {
    pub(crate) fn paced(
        &self,
        pieces: BoxStream<'static, io::Result<Bytes>>,
    ) -> BoxStream<'static, io::Result<Bytes>> {
        self.inner.images.lending.paced(pieces).boxed()
    }

    /// Streams the archive of a local image to another node that has a replica in this namespace. Omits the layers in
    /// `there`, and skips the first `after` bytes, which have already arrived.
    pub(crate) async fn lend(
        &self,
        image: &str,
        namespace: &str,
        (there, after): (&Piles, u64),
    ) -> Result<Lent, NotLent> {
        let engine = self.inner.client().ok_or(NotLent::No)?;
        let images = &self.inner.images;
        let (here, private) = images.for_namespace(&engine, image, namespace).await?;
        let purpose = Purpose {
            image: here.id().to_owned(),
            namespace: namespace.to_owned(),
            omitted: there.count(here.layers()),
        };
        if let Some(pieces) = images.uploads.find(&purpose) {
            let archive = rest(stream::iter(pieces).map(Ok), after);
            let pieces = images.lending.paced(archive).boxed();
            return Ok(Lent { private, pieces });
        }
        let place = Arc::clone(&images.lending.places).try_acquire_owned();
        let place = place.map_err(|_none| NotLent::Busy)?;
        let spared = images.spared(&engine, &here, there).await;
        let (sender, seen) = oneshot::channel();
        let archive = export(&engine, here.id());
        let archive = rewritten(archive, Omitted::Files(spared), None, sender);
        let files = images.files.clone();
        // The permit is released when the archive stream ends or is dropped.
        let end = stream::once(async move {
            let _place = place;
            if let Ok(seen) = seen.await {
                files.learn(&here, seen.paths);
            }
        });
        let end = end.filter_map(|()| std::future::ready(None));
        let archive = images.lending.paced(rest(archive, after));
        Ok(Lent {
            private,
            pieces: archive.chain(end).boxed(),
        })
    }
}

/// Skips the first `after` bytes of an archive.
fn rest(
    archive: impl Stream<Item = io::Result<Bytes>>,
    mut after: u64,
) -> impl Stream<Item = io::Result<Bytes>> {
    archive.filter_map(move |piece| {
        let rest = piece.map(|mut piece| {
            let skipped = piece
                .len()
                .min(usize::try_from(after).unwrap_or(usize::MAX));
            after -= skipped as u64;
            piece.split_off(skipped)
        });
        let is_something = rest.as_ref().is_ok_and(|rest| !rest.is_empty()) || rest.is_err();
        std::future::ready(is_something.then_some(rest))
    })
}

/// Exports an image by id, so that the archive names no tags.
pub(super) fn export(engine: &Engine, id: &str) -> BoxStream<'static, io::Result<Bytes>> {
    let client = engine.client.clone().with_timeout(TRANSFER);
    let pieces = client.export_image(id, None::<ExportImageOptions>);
    pieces.map_err(io::Error::other).boxed()
}

impl Inner {
    /// Fetches an image from another node. `by_content` is the reference under which it is found locally.
    pub(super) async fn borrow(
        &self,
        engine: &Engine,
        (image, by_content): (&str, &str),
        slot: &SlotId,
    ) -> Result<Image, Refusal> {
        let Some(peers) = self.images.peers.get() else {
            return Err(Refusal::transient("no other node can be asked for it"));
        };
        let here = self.images.piles(engine).await.unwrap_or_default();
        let transfer = self.images.transfer(image);
        let take = |lent: Lent, may_lack_some| {
            let transfer = Arc::clone(&transfer);
            let pieces = lent
                .pieces
                .inspect_ok(move |piece| transfer.add(piece.len() as u64));
            let lent = Lent {
                pieces: pieces.boxed(),
                ..lent
            };
            self.take(engine, by_content, slot, (lent, may_lack_some))
        };
        borrow::borrow(&**peers, (image, slot), here, take).await
    }

    pub(super) async fn take(
        &self,
        engine: &Engine,
        named: &str,
        slot: &SlotId,
        (lent, may_lack_some): (Lent, bool),
    ) -> Result<Image, Refusal> {
        load(engine, lent.pieces, None).await?;
        let found = self.images.find(engine, named).await;
        let found = found.map_err(|error| Refusal::from(&error))?;
        let image = found.ok_or_else(|| {
            let names_content = named.contains(ImageRef::CONTENT);
            Refusal::transient(match names_content {
                true => "another node has sent another image",
                false => "the engine here identifies images differently from the engine that it came from; deploy the service again",
            })
        })?;
        if may_lack_some && !find::is_whole(engine, &image).await {
            return Err(Refusal::transient(LACKS));
        }
        if lent.private {
            self.close(&image, named, slot.service.namespace()).await;
        }
        Ok(image)
    }

    /// Restricts an image to the namespaces that were allowed to pull it, and adds this one to them.
    pub(super) async fn close(&self, image: &Image, named: &str, namespace: &str) {
        let login = self.images.login(named, namespace);
        let opener = login.map(|(version, _)| version);
        let permits = &self.images.permits;
        permits.close(image.id(), namespace, opener).await;
    }
}

/// Loads an archive into the engine, with its tags stripped. If `here` is given, the archive may lack only those
/// layers.
async fn load(
    engine: &Engine,
    pieces: BoxStream<'static, io::Result<Bytes>>,
    here: Option<Piles>,
) -> Result<Seen, Refusal> {
    let options = ImportImageOptions {
        quiet: true,
        ..ImportImageOptions::default()
    };
    let (sender, seen) = oneshot::channel();
    let omitted = match engine.is_podman {
        true => Omitted::AsEmpty,
        false => Omitted::nothing(),
    };
    let cleaned = rewritten(pieces, omitted, here, sender);
    let client = engine.client.clone().with_timeout(TRANSFER);
    let loading = client.import_image_stream(options, cleaned, None);
    let loaded = loading.try_for_each(|_step| std::future::ready(Ok(())));
    loaded.await.map_err(|error| Refusal::from(&error))?;
    // The engine may have stopped reading before the end.
    Ok(seen.await.unwrap_or_default())
}

impl Images {
    /// An image of this node, if other nodes may fetch it for services of this namespace, and whether it is private.
    pub(super) async fn for_namespace(
        &self,
        engine: &Engine,
        image: &str,
        namespace: &str,
    ) -> Result<(Image, bool), NotLent> {
        let here = self.find(engine, &with_tag(image)).await;
        let here = here.ok().flatten().ok_or(NotLent::No)?;
        match self.permits.permission(here.id(), namespace) {
            _ if here.is_built_for_another(namespace) => Err(NotLent::No),
            Permission::Open => Ok((here, false)),
            Permission::Given(_) => Ok((here, true)),
            Permission::Unknown => Err(NotLent::No),
        }
    }

    /// Loads an image from a user who has write access to the namespace.
    pub(super) async fn load(
        &self,
        engine: &Engine,
        pieces: BoxStream<'static, io::Result<Bytes>>,
        namespace: &str,
    ) -> Result<(), Refusal> {
        let (here, before) = tokio::join!(self.piles_for(engine, namespace), sweep::ids(engine));
        let here = here.unwrap_or_default();
        let archive = Arc::new(Mutex::new(Archive::default()));
        let copy = Arc::clone(&archive);
        let pieces = pieces.inspect(move |piece| {
            copy.lock()
                .unwrap_or_else(PoisonError::into_inner)
                .add(piece);
        });
        let seen = load(engine, pieces.boxed(), Some(here.clone())).await?;
        let archive = std::mem::take(&mut *archive.lock().unwrap_or_else(PoisonError::into_inner));
        let mut archive = (seen.lacks && seen.is_single).then_some(archive);
        let after = sweep::ids(engine).await;
        // Other programs may have created images in the meantime.
        let (before, after) = before.zip(after).unwrap_or_default();
        let is_closed =
            |id: &&String| self.permits.permission(id, namespace) == Permission::Unknown;
        for id in after
            .iter()
            .filter(|id| !before.contains(*id) || is_closed(id))
        {
            let found = find::inspect(engine, id, id).await;
            let found = found.map_err(|error| Refusal::from(&error))?;
            let is_sent = |image: &Image| seen.images.iter().any(|sent| sent == image.layers());
            let Some(image) = found.filter(is_sent) else {
                continue;
            };
            self.brought.note(id, id).await;
            match namespace {
                dunlin_state::model::RegistryLogin::EVERYWHERE => self.permits.open(id).await,
                _ => self.permits.close(id, namespace, None).await,
            }
            if seen.lacks && !find::is_whole(engine, &image).await {
                return Err(Refusal::transient(LACKS));
            }
            if let Some(archive) = archive.take() {
                let purpose = Purpose {
                    image: id.clone(),
                    namespace: namespace.to_owned(),
                    omitted: here.count(image.layers()),
                };
                self.uploads.keep(purpose, archive);
            }
        }
        Ok(())
    }

    pub(super) fn ask_at(&self, peers: Arc<dyn ImagePeers>) {
        // Set only once.
        let _first = self.peers.set(peers);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_archive_goes_on_where_it_was_cut() {
        let archive = || stream::iter(["ab", "", "cde"].map(|piece| Ok(Bytes::from(piece))));
        for (after, expected) in [(0, "abcde"), (1, "bcde"), (2, "cde"), (4, "e"), (9, "")] {
            let pieces: Vec<Bytes> = rest(archive(), after).try_collect().await.unwrap();
            assert_eq!(pieces.concat(), expected.as_bytes(), "after {after}");
        }
    }
}
