//! The checks of a host's path that come before its data is read or replaced.

use dunlin_api::ErrorBody;
use dunlin_core::data::paths::{self, foreign_writer};
use dunlin_state::model::{HostLayout, VolumeId};
use dunlin_storage::{Gap, NewData, VolumeRoot};

use super::look;
use crate::Data;
use crate::volume::{blocking, failed, unanswered};

pub(crate) async fn layout(
    server: &Data,
    volume: &VolumeId,
) -> Result<Option<HostLayout>, ErrorBody> {
    if !volume.kind().is_host_volume() {
        return Ok(None);
    }
    let volume = volume.clone();
    server
        .engine
        .ask(move |engine| paths::layout(engine.desired(), &volume))
        .await
        .map_err(unanswered)
}

/// Fails if a copy of these volumes would have something other than their data.
pub(crate) async fn readable(root: &VolumeRoot, volumes: &[VolumeId]) -> Result<(), ErrorBody> {
    for volume in volumes {
        if volume.kind().is_host_volume() {
            let (root, volume) = (root.clone(), volume.clone());
            blocking("the data cannot be read", move || {
                Ok(root.check_path(&volume)?)
            })
            .await?;
        }
    }
    Ok(())
}

/// Like [`readable`], and also fails if a container writes to a file or folder that its path no longer has.
pub(crate) async fn current(server: &Data, volumes: &[VolumeId]) -> Result<(), ErrorBody> {
    readable(&server.volumes, volumes).await?;
    for volume in volumes {
        let Some(layout) = layout(server, volume).await? else {
            continue;
        };
        let stale = look::stale(server, Some(volume.namespace())).await?;
        if let Some((service, mount)) = stale
            .iter()
            .find(|(_, mount)| mount.has_writes && layout.sources.contains(&mount.source))
        {
            let text = format!(
                "{} was replaced after the start of {service}, so a copy would lack what that service has written since",
                mount.source
            );
            return Err(failed(&text).with_hint(format!(
                "save what you need with `dunlin cp`, and run `dunlin restart --no-pull {service}`"
            )));
        }
    }
    Ok(())
}

/// Fails if a service would lack a part of its data on another node.
pub(crate) async fn movable(server: &Data, volume: &VolumeId) -> Result<(), ErrorBody> {
    current(server, std::slice::from_ref(volume)).await?;
    let Some(layout) = layout(server, volume).await? else {
        return Ok(());
    };
    blocking("the data cannot move", move || {
        Gap::find(&layout).map_or(Ok(()), |gap| Err(std::io::Error::other(gap)))
    })
    .await
}

/// Fails if this data could not take the volume's path on this host.
pub(crate) async fn replacement(
    server: &Data,
    volume: &VolumeId,
    new: NewData,
) -> Result<(), ErrorBody> {
    let Some(layout) = layout(server, volume).await? else {
        return Ok(());
    };
    let (asked, path) = (volume.clone(), layout.path.clone());
    let writer = server
        .engine
        .ask(move |engine| foreign_writer(engine, &asked, &path).cloned());
    if let Some(other) = writer.await.map_err(unanswered)? {
        let text = format!(
            "{other} also writes to {} on {}, and would get other files",
            layout.path, server.name
        );
        return Err(failed(&text).with_hint(format!("stop it first: `dunlin stop {other}`")));
    }
    on_disk(server, volume, layout, new).await
}

/// The part of [`replacement`] that no stop of a service would mend.
pub(super) async fn on_disk(
    server: &Data,
    volume: &VolumeId,
    layout: HostLayout,
    new: NewData,
) -> Result<(), ErrorBody> {
    let (root, volume) = (server.volumes.clone(), volume.clone());
    blocking(
        &format!("{} cannot take the data", server.name),
        move || Ok(root.check_replacement(&volume, &layout, &new)?),
    )
    .await
}

/// Like [`replacement`], for this node's copy as far as it has arrived.
pub(crate) async fn arrival(server: &Data, volume: &VolumeId) -> Result<(), ErrorBody> {
    replacement(server, volume, NewData::At(server.copies.data(volume))).await
}
