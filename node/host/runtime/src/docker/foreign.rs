//! The volumes that Swarm or a user has made in the container engine.

use std::collections::{HashMap, VecDeque};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use bollard::errors::Error;
use bollard::models::{LocalNodeState, Volume};
use bollard::query_parameters::ListContainersOptions;
use dunlin_state::model::{DockerRecord, is_volume_name};
use dunlin_workloads::volumes::{EngineVolume, EngineVolumes};

use super::Engine;
use crate::RuntimesHandle;

const NO_ENGINE: &str = "no container engine answers";

fn is_ours(labels: &HashMap<String, String>) -> bool {
    labels.contains_key("io.dunlin.cluster")
}

async fn inspect(engine: &Engine, name: &str) -> Result<Option<Volume>, String> {
    match engine.client.inspect_volume(name).await {
        // Podman also finds a volume by the beginning of its name.
        Ok(found) => Ok(Some(found).filter(|found| found.name == name && !is_ours(&found.labels))),
        Err(Error::DockerResponseServerError {
            status_code: 404, ..
        }) => Ok(None),
        Err(error) => Err(error.to_string()),
    }
}

fn folder(engine: &Engine, volume: &Volume) -> Option<PathBuf> {
    let path = PathBuf::from(&volume.mountpoint);
    let is_plain = !engine.remote && volume.driver == "local" && volume.options.is_empty();
    (is_plain && path.ends_with(Path::new(&volume.name).join("_data")) && path.read_dir().is_ok())
        .then_some(path)
}

fn modified(path: &Path) -> u64 {
    let time = path
        .symlink_metadata()
        .and_then(|about| about.modified())
        .ok()
        .and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    time.and_then(|time| time.as_millis().try_into().ok())
        .unwrap_or_default()
}

/// Looks at the upper levels only, since a deploy waits for it.
fn last_write(root: PathBuf) -> u64 {
    const MAX_FILES: usize = 5_000;
    let (mut last, mut left, mut folders) = (modified(&root), MAX_FILES, VecDeque::from([root]));
    while let Some(folder) = folders.pop_front().filter(|_| left > 0) {
        for entry in folder.read_dir().into_iter().flatten().flatten().take(left) {
            (last, left) = (last.max(modified(&entry.path())), left - 1);
            folders.extend(
                entry
                    .file_type()
                    .is_ok_and(|kind| kind.is_dir())
                    .then(|| entry.path()),
            );
        }
    }
    last
}

/// Waits for Swarm's tasks only: a plain container may make a backup beside the replica.
pub(super) async fn check_unused(engine: &Engine, name: &str) -> Result<(), String> {
    match writer(engine, name, Some("com.docker.swarm.task.id")).await? {
        Some(task) => Err(format!(
            "Swarm's container {task} writes to the volume {name}; remove the stack from Swarm"
        )),
        None => Ok(()),
    }
}

async fn writer(
    engine: &Engine,
    name: &str,
    label: Option<&str>,
) -> Result<Option<String>, String> {
    let filters = [("volume", name)]
        .into_iter()
        .chain(label.map(|label| ("label", label)));
    let filters = Some(
        filters
            .map(|(key, value)| (key.to_owned(), vec![value.to_owned()]))
            .collect(),
    );
    let running = engine
        .client
        .list_containers(Some(ListContainersOptions {
            filters,
            ..Default::default()
        }))
        .await;
    let found = running
        .map_err(|error| error.to_string())?
        .into_iter()
        .find(|one| {
            let mut mounts = one.mounts.iter().flatten();
            !one.labels.as_ref().is_some_and(is_ours)
                && mounts
                    .any(|mount| mount.name.as_deref() == Some(name) && mount.rw != Some(false))
        });
    Ok(found.map(|one| one.names.unwrap_or_default().concat().replace('/', "")))
}

impl RuntimesHandle {
    pub async fn foreign_volumes(&self, names: &[String]) -> Result<EngineVolumes, String> {
        let (inner, engine) = self.with_engine().ok_or(NO_ENGINE)?;
        // Podman has no Swarm, and takes long to describe itself.
        let swarm = match engine.is_podman {
            true => None,
            false => engine
                .client
                .info()
                .await
                .ok()
                .and_then(|info| info.swarm?.local_node_state),
        };
        let mut found = EngineVolumes {
            is_in_swarm: matches!(
                swarm,
                Some(LocalNodeState::ACTIVE | LocalNodeState::PENDING)
            ),
            ..EngineVolumes::default()
        };
        for name in names.iter().filter(|name| is_volume_name(name)) {
            if let Some(volume) = inspect(&engine, name).await? {
                let (data, record) = (
                    folder(&engine, &volume),
                    inner.volumes.adoption_record(name),
                );
                let is_folder = data.is_some();
                // The folder around the data dates from the creation of the volume, which may be a new one of that name.
                let read = move || {
                    data.map(|data| {
                        (
                            modified(&record) > modified(&data.join("..")),
                            last_write(data),
                        )
                    })
                };
                let (was_adopted, written) = tokio::task::spawn_blocking(read)
                    .await
                    .map_err(|error| error.to_string())?
                    .unwrap_or_default();
                let about = EngineVolume {
                    stack: volume.labels.get(DockerRecord::STACK).cloned(),
                    is_folder,
                    writer: writer(&engine, name, None).await?,
                    was_adopted,
                    written,
                };
                found.volumes.insert(name.clone(), about);
            }
        }
        Ok(found)
    }

    pub async fn foreign_folder(&self, name: &str) -> Result<PathBuf, String> {
        let (_, engine) = self.with_engine().ok_or(NO_ENGINE)?;
        let found = inspect(&engine, name)
            .await?
            .and_then(|volume| folder(&engine, &volume));
        found.ok_or_else(|| format!("Docker has no plain volume {name} that this daemon can read"))
    }
}
