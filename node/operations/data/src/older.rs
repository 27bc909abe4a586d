//! Sets this node's older copies aside, so that it can be a standby again, and exports and removes those.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use dunlin_api::{ErrorBody, ErrorCode};
use dunlin_base::clock::wall_millis;
use dunlin_core::data::older::in_the_way;
use dunlin_core::data::switch::Content;
use dunlin_state::model::{KeptData, VolumeId, VolumeKind};
use dunlin_storage::archive::{discard_aside, kept_path};
use dunlin_storage::copies_fit;
use tokio::io::AsyncWrite;
use tokio::time::{Instant, sleep};

use crate::switch::{self, Change};
use crate::volume::{blocking, failed, send};
use crate::{Data, copies, removed};

const LOOK_EVERY: Duration = Duration::from_secs(2);
/// Time for which a standby must be missing. A daemon that has just started does not see all its peers yet.
const STEADY: Duration = Duration::from_secs(3);
/// Each attempt measures the whole volume.
const RETRY: Duration = Duration::from_secs(300);

/// Sets older copies aside for as long as it is polled.
pub(crate) async fn follow(server: &Data) {
    let mut due: BTreeMap<BTreeSet<VolumeId>, Instant> = BTreeMap::new();
    loop {
        sleep(LOOK_EVERY).await;
        let Ok(sets) = server.engine.ask(in_the_way).await else {
            continue;
        };
        due.retain(|set, _| sets.contains(set));
        for set in sets {
            let at = due.entry(set.clone()).or_insert(Instant::now() + STEADY);
            if Instant::now() < *at {
                continue;
            }
            *at = Instant::now() + RETRY;
            let names = Vec::from_iter(set.iter().map(ToString::to_string)).join(", ");
            let done = set_aside(server, set).await;
            let name = &server.name;
            let text = match &done {
                Ok(()) => format!(
                    "{name} has set its older copies of {names} aside, and takes standby copies again"
                ),
                Err(body) => format!(
                    "{name} cannot set its older copies of {names} aside: {}",
                    body.message
                ),
            };
            server.events.note(server.node, done.is_err(), text);
            // The next set has to be judged anew.
            break;
        }
    }
}

async fn set_aside(server: &Data, set: BTreeSet<VolumeId>) -> Result<(), ErrorBody> {
    let (volumes, measured) = (server.volumes.clone(), set.clone());
    let has_room = blocking("they cannot be measured", move || {
        // Data on a disk that is not mounted must keep its record, or a later failover would overwrite it.
        for volume in &measured {
            volumes.place(volume).symlink_metadata()?;
        }
        let paths = Vec::from_iter(measured.iter().map(|volume| volumes.path(volume)));
        Ok(copies_fit(volumes.root(), &paths))
    });
    if !has_room.await? {
        return Err(failed(
            "its disk has no room for standby copies beside them",
        ));
    }
    let changes = set.iter().map(|volume| Change {
        volume: volume.clone(),
        content: Content::Aside,
        data: None,
    });
    switch::perform(server, changes.collect()).await?;
    for volume in &set {
        server.runtimes.forget_volume(volume).await;
        server.copies.forget_given(volume);
    }
    Ok(())
}

async fn list(server: &Data, volume: &VolumeId) -> Result<Vec<KeptData>, ErrorBody> {
    let mut all = removed::list(server, volume.namespace()).await?;
    all.retain(|kept| kept.is_aside() && kept.volume == *volume);
    Ok(all)
}

/// Sends the copy that was set aside at this time as an archive.
pub(crate) async fn export(
    server: &Data,
    volume: &VolumeId,
    at: u64,
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<(), ErrorBody> {
    let find = async || {
        let mut all = list(server, volume).await?.into_iter();
        let kept = all.find(|kept| kept.at == at).ok_or_else(|| {
            let name = &server.name;
            let text = format!("{name} does not keep that copy of volume {volume} any more");
            ErrorBody::new(ErrorCode::NoSuchItem, text)
        })?;
        // For a folder or file of the host, it is a link.
        let path = kept_path(server.volumes.root(), &kept);
        blocking("the older copy cannot be read", move || path.canonicalize()).await
    };
    let path = find().await?;
    if volume.kind() == VolumeKind::File {
        // Only its snapshot gives a single file a folder of its own.
        let copy = copies::take_one(server, volume, &path, to).await?;
        send(Path::new(""), copy.directory().to_owned(), to).await?;
    } else {
        send(Path::new(""), path.clone(), to).await?;
    }
    // A failover to this node gives the path of a folder other files.
    match find().await? == path {
        true => Ok(()),
        false => Err(failed("the older copy was moved meanwhile").with_hint("export it again")),
    }
}

/// Removes the copies that are aside. Like all removed data, they are kept for a day.
pub(crate) async fn remove(server: &Data, volume: &VolumeId) -> Result<(), ErrorBody> {
    let _turn = server.switching.lock().await;
    let (all, root) = (
        list(server, volume).await?,
        server.volumes.root().to_owned(),
    );
    let done = blocking("an older copy stays", move || {
        // The time is part of the name, and two copies may be of one generation.
        let mut all = all.iter().zip(wall_millis()..);
        all.try_for_each(|(kept, at)| discard_aside(&root, kept, at))
    })
    .await;
    removed::report(server).await;
    done
}
