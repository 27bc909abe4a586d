//! What the node's front for Docker's API and this runtime need from each other.

use std::fs::{self, Permissions};
use std::net::IpAddr;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use bollard::models::Mount;
use dunlin_state::model::{Cidr, DockerRecord, Networks, VolumeId};

use super::{Engine, Inner};
use crate::RuntimesHandle;

#[derive(Debug, Default)]
pub(super) struct Front {
    /// The paths of the cluster's socket and of the node's.
    sockets: OnceLock<[PathBuf; 2]>,
    guests: Mutex<Vec<(Cidr, Arc<Networks>)>>,
}

impl Front {
    /// Points mounts of the front's sockets to where this node has them.
    pub(super) fn redirect(&self, engine: &Engine, mounts: &mut [Mount]) {
        let Some([cluster, node]) = self.sockets.get() else {
            return;
        };
        for source in mounts.iter_mut().filter_map(|mount| mount.source.as_mut()) {
            if source == DockerRecord::CLUSTER_SOCKET {
                *source = cluster.display().to_string();
            } else if source == DockerRecord::NODE_SOCKET {
                *source = node.display().to_string();
                self.share(engine);
            }
        }
    }

    /// Containers that do not run as root join the group of the engine's socket.
    pub(super) fn share(&self, engine: &Engine) {
        let Some([_, node]) = self.sockets.get() else {
            return;
        };
        let shared = fs::metadata(engine.place.trim_start_matches("unix://")).and_then(|like| {
            chown(node, None, Some(like.gid()))?;
            fs::set_permissions(node, Permissions::from_mode(like.mode() & 0o660))
        });
        if let Err(error) = shared {
            tracing::debug!(%error, "only the daemon's user can use a mounted docker.sock");
        }
    }
}

impl RuntimesHandle {
    pub(super) fn with_engine(&self) -> Option<(&Inner, Engine)> {
        let inner = &self.shared.docker.as_ref()?.inner;
        Some((inner, inner.client()?))
    }

    /// The address of the container engine and its version, while one answers.
    pub fn engine_address(&self) -> Option<(String, String)> {
        self.with_engine()
            .map(|(_, engine)| (engine.place, engine.version))
    }

    pub fn set_docker_sockets(&self, paths: [PathBuf; 2]) {
        if let Some(docker) = &self.shared.docker {
            docker.inner.front.sockets.get_or_init(|| paths);
        }
    }

    /// Lets DNS answer plain containers as members of networks. The first matching subnet applies.
    pub async fn set_guests(&self, guests: Vec<(Cidr, Arc<Networks>)>) {
        if let Some((inner, engine)) = self.with_engine() {
            *inner
                .front
                .guests
                .lock()
                .unwrap_or_else(PoisonError::into_inner) = guests;
            inner.front.share(&engine);
            inner.networks.list(&engine).await;
        }
    }

    pub(crate) fn guest_at(&self, address: IpAddr) -> Option<Arc<Networks>> {
        let guests = &self.shared.docker.as_ref()?.inner.front.guests;
        let guests = guests.lock().unwrap_or_else(PoisonError::into_inner);
        guests
            .iter()
            .find_map(|(subnet, networks)| subnet.contains(address).then(|| Arc::clone(networks)))
    }

    /// The engine's name for a volume whose data is on this node.
    pub async fn engine_volume(&self, volume: &VolumeId) -> Result<String, String> {
        let (inner, engine) = self.with_engine().ok_or("no container engine answers")?;
        if inner.volumes.in_engine(volume).is_some() {
            return Ok(volume.name().to_owned());
        }
        let opened = (volume.clone(), inner.volumes.path(volume));
        inner
            .declare_volume(&engine, &opened)
            .await
            .map_err(|error| error.to_string())?;
        Ok(inner.owner.volume_name(volume))
    }
}
