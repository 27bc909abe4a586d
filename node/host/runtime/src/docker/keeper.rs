//! Keeps `docker volume prune` from deleting the volumes that were taken over from the engine.
//!
//! The engine spares only volumes that a container refers to, and a service without replicas has none. So an idle
//! container mounts them. It runs, because a prune first removes stopped containers. Without labels, it is not taken for a replica.

use std::collections::BTreeSet;

use bollard::errors::Error;
use bollard::models::{ContainerCreateBody, HostConfig, Mount, MountType, MountVolumeOptions};
use bollard::query_parameters::{
    CreateContainerOptions, CreateImageOptions, InspectImageOptions, RemoveContainerOptions,
    StartContainerOptions,
};
use futures::TryStreamExt as _;

use super::Engine;
use super::pod::pause;
use super::start::status;
use crate::RuntimesHandle;

const IMAGE: &str = "localhost/dunlin-keeper";
const PROGRAM: &str = "pause";

impl RuntimesHandle {
    /// Protects exactly these volumes of the engine.
    pub async fn keep_foreign(&self, names: &BTreeSet<String>) -> Result<(), String> {
        let (inner, engine) = self.with_engine().ok_or(super::execute::SILENT)?;
        let kept = keep(&engine, &inner.owner.keeper_name(), names).await;
        kept.map_err(|error| error.to_string())
    }
}

fn if_present<T>(answer: Result<T, Error>) -> Result<Option<T>, Error> {
    match answer {
        Err(error) if status(&error) == Some(404) => Ok(None),
        answer => answer.map(Some),
    }
}

async fn keep(engine: &Engine, keeper: &str, names: &BTreeSet<String>) -> Result<(), Error> {
    let client = &engine.client;
    let mut wanted = BTreeSet::new();
    for name in names {
        // The engine would create a missing volume, and the service would then start empty.
        wanted.extend(if_present(client.inspect_volume(name).await)?.map(|_| name.clone()));
    }
    if let Some(found) = if_present(client.inspect_container(keeper, None).await)? {
        let runs = found.state.and_then(|state| state.running) == Some(true);
        let mounts = found.mounts.into_iter().flatten();
        if BTreeSet::from_iter(mounts.filter_map(|mount| mount.name)) == wanted {
            return if runs {
                Ok(())
            } else {
                start(engine, keeper).await
            };
        }
        let options = RemoveContainerOptions {
            force: true,
            ..RemoveContainerOptions::default()
        };
        client.remove_container(keeper, Some(options)).await?;
    }
    if wanted.is_empty() {
        return Ok(());
    }
    if if_present(
        client
            .inspect_image(IMAGE, None::<InspectImageOptions>)
            .await,
    )?
    .is_none()
    {
        import(engine, IMAGE).await?;
    }
    let options = CreateContainerOptions {
        name: Some(keeper.to_owned()),
        ..CreateContainerOptions::default()
    };
    client
        .create_container(Some(options), container(wanted))
        .await?;
    start(engine, keeper).await
}

/// Makes an image whose only file is the program.
pub(super) async fn import(engine: &Engine, image: &str) -> Result<(), Error> {
    let options = CreateImageOptions {
        from_src: Some("-".to_owned()),
        repo: Some(image.to_owned()),
        ..CreateImageOptions::default()
    };
    let archive = bollard::body_full(archive()?.into());
    let steps = engine
        .client
        .create_image(Some(options), Some(archive), None);
    steps.try_collect::<Vec<_>>().await?;
    Ok(())
}

/// On a processor without the program, the container stays created, which is enough for `docker volume prune`.
async fn start(engine: &Engine, keeper: &str) -> Result<(), Error> {
    match pause::program() {
        Some(_) => engine
            .client
            .start_container(keeper, None::<StartContainerOptions>)
            .await
            .map(drop),
        None => Ok(()),
    }
}

fn archive() -> std::io::Result<Vec<u8>> {
    let program = pause::program().unwrap_or_default();
    let mut header = tar::Header::new_gnu();
    header.set_size(program.len() as u64);
    header.set_mode(0o555);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    let mut archive = tar::Builder::new(Vec::new());
    archive.append_data(&mut header, PROGRAM, &*program)?;
    archive.into_inner()
}

fn container(volumes: BTreeSet<String>) -> ContainerCreateBody {
    let mounts = volumes.into_iter().map(|name| Mount {
        typ: Some(MountType::VOLUME),
        target: Some(format!("/kept/{name}")),
        source: Some(name),
        read_only: Some(true),
        volume_options: Some(MountVolumeOptions {
            no_copy: Some(true),
            ..MountVolumeOptions::default()
        }),
        ..Mount::default()
    });
    ContainerCreateBody {
        image: Some(IMAGE.to_owned()),
        cmd: Some(vec![format!("/{PROGRAM}")]),
        user: Some("65534:65534".to_owned()),
        stop_signal: Some("SIGKILL".to_owned()),
        host_config: Some(HostConfig {
            network_mode: Some("none".to_owned()),
            cap_drop: Some(vec!["ALL".to_owned()]),
            mounts: Some(mounts.collect()),
            ..HostConfig::default()
        }),
        ..ContainerCreateBody::default()
    }
}
