//! Keeps removed and replaced data for a day, so that a rollback can bring it back, and deletes leftovers.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;

use dunlin_api::{ErrorBody, ErrorCode};
use dunlin_base::clock::wall_millis;
use dunlin_core::data::leftovers::{self, is_remembered};
use dunlin_core::data::rollback;
use dunlin_core::io::VolumeEvent;
use dunlin_state::model::{CopyKind, KeptData, VolumeId};
use dunlin_storage::archive::{delete_kept, kept, kept_path, put_in_place, record_kept};
use tokio::time::sleep;

use crate::ages::Ages;
use crate::switch::{self, Change};
use crate::volume::{self, blocking, unanswered};
use crate::{Data, standby};

const EXPIRE_EVERY: Duration = Duration::from_secs(600);
const LEFTOVERS_EVERY: Duration = Duration::from_secs(5);

async fn all(server: &Data) -> Result<Vec<KeptData>, ErrorBody> {
    let root = server.volumes.root().to_owned();
    blocking("removed data cannot be listed", move || kept(&root)).await
}

/// Tells the cluster what this node keeps.
pub(crate) async fn report(server: &Data) {
    let told = async { switch::tell(server, VolumeEvent::Kept(all(server).await?)).await };
    if let Err(body) = told.await {
        tracing::warn!("removed data is not reported: {}", body.message);
    }
}

/// Lists the retained data of a namespace.
pub(crate) async fn list(server: &Data, namespace: &str) -> Result<Vec<KeptData>, ErrorBody> {
    let mut found = all(server).await?;
    found.retain(|kept| kept.volume.namespace() == namespace && !kept.deleted);
    Ok(found)
}

/// Restores retained data to its volume, with the rest of its set. The present data is retained instead.
pub(crate) async fn put_back(server: &Data, copy: &KeptData) -> Result<(), ErrorBody> {
    let set = rollback::locally(copy, &all(server).await?);
    if set.is_empty() {
        let text = format!(
            "{} does not keep that data of volume {} any more",
            server.name, copy.volume
        );
        return Err(ErrorBody::new(ErrorCode::NoSuchItem, text));
    }
    let root = server.volumes.root().to_owned();
    let changes = set.iter().map(|(kept, content)| Change {
        volume: kept.volume.clone(),
        content: content.clone(),
        data: Some(kept_path(&root, kept)),
    });
    switch::perform(server, changes.collect()).await?;
    let _turn = server.switching.lock().await;
    blocking("the data is back, but its record stays", move || {
        set.iter()
            .try_for_each(|(kept, _)| delete_kept(&root, kept, false))
    })
    .await
}

/// Deletes a volume's retained data. Returns whether there was any.
pub(crate) async fn delete(server: &Data, volume: &VolumeId) -> Result<bool, ErrorBody> {
    delete_where(server, |kept| kept.volume == *volume).await
}

async fn delete_where(
    server: &Data,
    is_meant: impl Fn(&KeptData) -> bool,
) -> Result<bool, ErrorBody> {
    let _turn = server.switching.lock().await;
    let mut meant = all(server).await?;
    meant.retain(is_meant);
    let had_data = meant.iter().any(|kept| !kept.deleted);
    let judged = server.engine.ask(|engine| {
        meant
            .into_iter()
            .map(|kept| (is_remembered(engine, &kept, wall_millis()), kept))
            .collect::<Vec<_>>()
    });
    let (judged, root) = (
        judged.await.map_err(unanswered)?,
        server.volumes.root().to_owned(),
    );
    let deleted = blocking("not all of it could be deleted", move || {
        judged
            .iter()
            .try_for_each(|(remember, kept)| delete_kept(&root, kept, *remember))
    })
    .await;
    report(server).await;
    deleted.map(|()| had_data)
}

/// Only a person removes an older copy.
async fn expire(server: &Data, ages: &mut Ages) -> Result<(), ErrorBody> {
    let key = |kept: &KeptData| format!("{} {} {}", kept.volume, kept.generation, kept.at);
    let mut present = all(server).await?;
    present.retain(|kept| !kept.deleted && !kept.is_aside());
    ages.count(Vec::from_iter(present.iter().map(key))).await;
    let ages = &*ages;
    let has_expired =
        |kept: &KeptData| kept.deleted || ages.has_expired(&key(kept)) && !kept.is_aside();
    delete_where(server, has_expired).await.map(drop)
}

/// Deletes expired data and leftovers for as long as it is polled.
pub(crate) async fn follow(server: &Data) {
    let expiring = async {
        let mut ages = Ages::read(server.info.data_dir.join("kept-ages.json")).await;
        loop {
            if let Err(body) = expire(server, &mut ages).await {
                tracing::warn!("removed data stays: {}", body.message);
            }
            sleep(EXPIRE_EVERY).await;
        }
    };
    let clearing = async {
        loop {
            sleep(LEFTOVERS_EVERY).await;
            if let Err(body) = clear(server).await {
                tracing::debug!("a leftover of a volume stays: {}", body.message);
            }
        }
    };
    tokio::join!(expiring, clearing, crate::older::follow(server));
}

/// Keeps the standby copies that are the last of their data, so that no refresh overwrites them.
pub(crate) async fn keep_last_copies(server: &Data) -> Result<(), ErrorBody> {
    let find = async || {
        let found = server
            .engine
            .ask(|engine| leftovers::last_copies(engine, wall_millis()));
        found.await.map_err(unanswered)
    };
    if find().await?.is_empty() {
        return Ok(());
    }
    let _turn = server.switching.lock().await;
    // Another task may have had the turn for the same copies.
    for kept in find().await? {
        let (copies, root) = (server.copies.clone(), server.volumes.root().to_owned());
        let volume = kept.volume.clone();
        if copies
            .state(&volume)
            .is_none_or(|state| state.lineage.as_ref() != Some(&kept.lineage))
        {
            continue;
        }
        let fate = match kept.kind {
            CopyKind::Superseded => "as an older copy".to_owned(),
            _ => format!("for a day: `dunlin rollback {volume}` brings it back"),
        };
        blocking("the newest copy cannot be kept", move || {
            let keep = |data: &Path| {
                record_kept(&root, &kept)?;
                put_in_place(&root, data, &kept_path(&root, &kept)).map(drop)
            };
            let moved = copies.take(&kept.volume, keep);
            moved
                .and_then(|()| copies.remove(&kept.volume))
                .map_err(io::Error::other)
        })
        .await?;
        let text = format!(
            "the standby copy of volume {volume} on {} has writes that the active data lacks, and is kept {fate}",
            server.name
        );
        server.events.note(server.node, true, text);
    }
    report(server).await;
    standby::report(&server.engine, &server.copies)
        .await
        .map_err(unanswered)
}

async fn clear(server: &Data) -> Result<(), ErrorBody> {
    keep_last_copies(server).await?;
    let _tried_again = crate::backup::forget_restored(server).await;
    let found = server
        .engine
        .ask(|engine| leftovers::find(engine, wall_millis()));
    let found = found.await.map_err(unanswered)?;
    let (copies, removals) = (server.copies.clone(), found.removals);
    let is_ended = move |kept: &KeptData| {
        let state = copies
            .state(&kept.volume)
            .filter(|state| state.at.is_none());
        state
            .and_then(|state| state.lineage)
            .is_some_and(|line| kept.ends(&line))
    };
    let look = move || Ok(Vec::from_iter(removals.into_iter().filter(is_ended)));
    let incomplete = blocking("incomplete copies cannot be looked up", look).await?;
    for volume in found
        .standbys
        .iter()
        .chain(incomplete.iter().map(|kept| &kept.volume))
    {
        standby::remove(server, volume).await?;
    }
    for volume in &found.moved {
        volume::remove(server, volume).await?;
    }
    for volume in found.driven {
        // An exchange of folders leaves the place empty for a moment.
        let _turn = server.switching.lock().await;
        let place = server.volumes.place(&volume);
        let look = move || {
            Ok(place
                .symlink_metadata()
                .is_err_and(|error| error.kind() == ErrorKind::NotFound))
        };
        if blocking("its folder cannot be looked up", look).await? {
            switch::tell(server, VolumeEvent::Dropped(volume)).await?;
        }
    }
    Ok(())
}
