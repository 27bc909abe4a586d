//! Keeps `docker volume prune` from deleting the volumes that were taken over from the engine.
//!
//! The engine spares only volumes that a container refers to, and a service without replicas has none. So a container
//! that never starts mounts them. Without labels, it is not taken for a replica.

use std::collections::BTreeSet;

use bollard::errors::Error;
use bollard::models::{ContainerCreateBody, HostConfig, Mount, MountType, MountVolumeOptions};
use bollard::query_parameters::{
    CreateContainerOptions, CreateImageOptions, RemoveContainerOptions,
};
use futures::TryStreamExt as _;

use super::Engine;
use super::start::status;
use crate::RuntimesHandle;

/// An image without files.
const IMAGE: &str = "localhost/dunlin-keeper";
/// Two empty blocks are an empty tar archive.
const EMPTY_ARCHIVE: &[u8] = &[0; 1_024];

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
        let mounts = found.mounts.into_iter().flatten();
        if BTreeSet::from_iter(mounts.filter_map(|mount| mount.name)) == wanted {
            return Ok(());
        }
        client
            .remove_container(keeper, None::<RemoveContainerOptions>)
            .await?;
    }
    if wanted.is_empty() {
        return Ok(());
    }
    if if_present(client.inspect_image(IMAGE).await)?.is_none() {
        let options = CreateImageOptions {
            from_src: Some("-".to_owned()),
            repo: Some(IMAGE.to_owned()),
            ..CreateImageOptions::default()
        };
        let archive = bollard::body_full(EMPTY_ARCHIVE.into());
        let steps = client.create_image(Some(options), Some(archive), None);
        steps.try_collect::<Vec<_>>().await?;
    }
    let options = CreateContainerOptions {
        name: Some(keeper.to_owned()),
        ..CreateContainerOptions::default()
    };
    client
        .create_container(Some(options), container(wanted))
        .await
        .map(drop)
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
        cmd: Some(vec!["never-runs".to_owned()]),
        host_config: Some(HostConfig {
            network_mode: Some("none".to_owned()),
            mounts: Some(mounts.collect()),
            ..HostConfig::default()
        }),
        ..ContainerCreateBody::default()
    }
}
