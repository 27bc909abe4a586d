//! Saves the images that no registry has beside the desired state, and loads them in a recovery.
//!
//! A specification names such an image by its content, so a forged archive cannot take its place.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_api::{ErrorBody, SavedService};
use dunlin_backup::{Backup as Snapshot, Subject};
use dunlin_core::data::backups::holds::HeldSites;
use dunlin_core::engine::Engine;
use dunlin_runtime::{ImageNotLent, ImagePiles, LentImage};
use dunlin_state::model::{ImageRef, NodeId, NodeReport, Slot, SlotId};
use dunlin_storage::archive::scratch;
use futures::{StreamExt, TryStreamExt};
use tokio::fs::File;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, sleep};
use tokio_util::io::ReaderStream;

use super::catalog::{CLUSTER, Listing, cluster_of, tagged};
use super::restore::Scratch;
use crate::Data;
use crate::volume::failed;

const EXPORT_PATIENCE: Duration = Duration::from_secs(300);
const EXPORT_AGAIN: Duration = Duration::from_secs(2);

pub(super) const NAME: &str = "/.dunlin/image";
/// The tag of an image, and of each state that needs it.
pub(super) const IMAGE: &str = "image=";
const ARCHIVE: &str = "image.tar";

/// The built images of these services by their ids, each with its name and a slot that uses it.
pub(super) fn built(
    services: &[SavedService],
    held: &HeldSites,
) -> BTreeMap<String, (String, SlotId)> {
    let held = held
        .versions()
        .filter(|(key, _)| services.iter().any(|saved| saved.service == *key));
    let own = services
        .iter()
        .map(|saved| (saved.service.clone(), &saved.spec));
    let all = own.chain(held).flat_map(|(service, spec)| {
        spec.containers().filter_map(move |spec| {
            let slot = SlotId {
                service: service.clone(),
                slot: Slot::Replica(0),
            };
            Some((
                ImageRef::new(&spec.image).local_id()?.to_owned(),
                (spec.image.clone(), slot),
            ))
        })
    });
    all.collect()
}

fn own<'a>(server: &Data, listing: &'a Listing) -> impl Iterator<Item = &'a Snapshot> {
    let cluster = Some(server.info.cluster.to_string());
    listing
        .images
        .iter()
        .map(|(_, image)| image)
        .filter(move |image| cluster_of(image) == cluster)
}

/// Saves those that the target lacks. One that fails does not keep the others out.
pub(super) async fn save(
    server: &Data,
    target: &str,
    mut images: BTreeMap<String, (String, SlotId)>,
) -> Result<(), ErrorBody> {
    if images.is_empty() || server.engine.ask(is_left_to_others).await.unwrap_or(false) {
        return Ok(());
    }
    let listing = Listing::read(server, Some(target)).await?;
    for id in own(server, &listing).flat_map(|image| tagged(image, IMAGE)) {
        images.remove(id);
    }
    let mut result = Ok(());
    for (id, (image, slot)) in images {
        let saved = Box::pin(save_one(server, target, &id, &image, &slot)).await;
        result = result.and(saved.map_err(|body| {
            failed(&format!(
                "the built image of {} is not saved: {}",
                slot.service, body.message
            ))
        }));
    }
    result
}

/// Whether this node has no container engine, and a live admin has one. Every admin saves the images that a target lacks.
fn is_left_to_others(engine: &Engine) -> bool {
    let has_engine = |report: &NodeReport| report.runtimes.iter().any(|name| name == "docker");
    let is_admin = |node: NodeId| {
        engine
            .desired()
            .trust
            .admins()
            .any(|key| key.0 == *node.as_bytes())
    };
    !has_engine(&engine.report())
        && engine
            .live_peers()
            .any(|peer| is_admin(peer.node) && has_engine(&peer.report))
}

async fn save_one(
    server: &Data,
    target: &str,
    id: &str,
    image: &str,
    slot: &SlotId,
) -> Result<(), ErrorBody> {
    server
        .runtimes
        .keep_image(image, slot)
        .await
        .map_err(|why| failed(&why))?;
    let mut pieces = export(server, image, slot).await?.pieces;
    let spooled = async {
        let folder = Scratch(scratch(server.volumes.root())?);
        let mut file = File::create(folder.0.join(ARCHIVE)).await?;
        while let Some(piece) = pieces.try_next().await? {
            if !dunlin_storage::has_room(&folder.0, piece.len() as u64) {
                return Err(std::io::ErrorKind::StorageFull.into());
            }
            file.write_all(&piece).await?;
        }
        file.flush().await.map(|()| folder)
    };
    let folder = spooled.await.map_err(|error| failed(&error))?;
    let subject = Subject {
        name: NAME.to_owned(),
        tags: vec![
            format!("{CLUSTER}{}", server.info.cluster),
            format!("{IMAGE}{id}"),
        ],
        at: None,
        settled: None,
    };
    let path = folder.0.clone();
    server
        .backups
        .with(&server.backups.target(target)?, move |open| {
            open.save(&path, &subject)
        })
        .await
        .map(drop)
}

/// Right after a build, other nodes fetch the image and take all places for exports.
async fn export(server: &Data, image: &str, slot: &SlotId) -> Result<LentImage, ErrorBody> {
    let until = Instant::now() + EXPORT_PATIENCE;
    loop {
        let from_start = (&ImagePiles::default(), 0);
        match server
            .runtimes
            .lend_image(image, slot.service.namespace(), from_start)
            .await
        {
            Ok(lent) => return Ok(lent),
            Err(ImageNotLent::Busy) if Instant::now() < until => sleep(EXPORT_AGAIN).await,
            Err(ImageNotLent::Busy) => {
                return Err(failed(
                    &"other nodes keep the container engine busy with exports",
                ));
            }
            Err(ImageNotLent::No) => {
                return Err(failed(&"the container engine does not export it"));
            }
        }
    }
}

/// The snapshots of this cluster's images that none of these states needs.
pub(super) fn unneeded(server: &Data, listing: &Listing, states: &[Snapshot]) -> Vec<String> {
    let needed = BTreeSet::from_iter(states.iter().flat_map(|state| tagged(state, IMAGE)));
    own(server, listing)
        .filter(|image| !tagged(image, IMAGE).any(|id| needed.contains(id)))
        .map(|image| image.full_id.clone())
        .collect()
}

/// Gives this node's engine a saved image, unless it has it. Other nodes fetch it from here.
pub(super) async fn restore(
    server: &Data,
    listing: &Listing,
    (id, (image, slot)): (&str, &(String, SlotId)),
    is_dry: bool,
) -> Result<(), ErrorBody> {
    let mut result = Err(failed(&"no backup has it"));
    let is_here = async || {
        server
            .runtimes
            .describe_image(image, slot.service.namespace())
            .await
            .is_ok()
    };
    for (target, saved) in listing
        .images
        .iter()
        .rev()
        .filter(|(_, saved)| tagged(saved, IMAGE).any(|own| own == id))
    {
        if is_dry || is_here().await {
            return Ok(());
        }
        result = load(
            server,
            target,
            saved.full_id.clone(),
            slot.service.namespace(),
        )
        .await
        .and(Err(failed(&"its backup has another image")));
    }
    if is_here().await { Ok(()) } else { result }
}

async fn load(server: &Data, target: &str, id: String, namespace: &str) -> Result<(), ErrorBody> {
    let folder = Scratch(scratch(server.volumes.root()).map_err(|error| failed(&error))?);
    let (into, path) = (folder.0.clone(), folder.0.join(ARCHIVE));
    server
        .backups
        .with(&server.backups.target(target)?, move |open| {
            open.restore(&id, "".as_ref(), &into)
        })
        .await?;
    if !path.symlink_metadata().is_ok_and(|found| found.is_file()) {
        return Err(failed(&"its backup has no archive"));
    }
    let file = File::open(path).await.map_err(|error| failed(&error))?;
    server
        .runtimes
        .load_image(
            ReaderStream::with_capacity(file, 1 << 16).boxed(),
            namespace,
        )
        .await
        .map_err(|why| failed(&why))
}
