//! The sockets of Docker's API, beside the API's own.

use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use dunlin_base::clock::wall_millis;
use dunlin_docker::{Access, Origin, sockets};
use dunlin_lb::publish::Sockets;
use tokio::net::{UnixListener, UnixStream};

use crate::Subjects;
use crate::listener::{clear_stale, restrict};
use crate::local::{self, Group, LocalAuthenticator};

/// The socket for this host's users, and the one that replicas mount.
#[derive(Debug)]
pub struct DockerSockets {
    pub paths: [PathBuf; 2],
    listeners: [UnixListener; 2],
    /// Those that the previous daemon has not handed over, and when they were bound.
    renewed: (Vec<PathBuf>, u64),
}

/// The engine's socket is in `/run` or `/run/user/UID`, and several daemons may share a folder.
fn paths(api: &Path) -> [PathBuf; 2] {
    let (folder, stem) = (
        api.parent().unwrap_or(api),
        api.file_stem().unwrap_or_default(),
    );
    let is_own = stem == "api"
        && !folder.ends_with("run")
        && folder.parent() != Some(Path::new("/run/user"));
    let prefix = if is_own {
        String::new()
    } else {
        format!("{}-", stem.display())
    };
    ["docker.sock", "docker-node.sock"].map(|name| folder.join(format!("{prefix}{name}")))
}

fn name(path: &Path) -> String {
    format!("docker {}", path.display())
}

impl DockerSockets {
    pub(crate) fn bind(
        api: &Path,
        group: Option<&Group>,
        inherited: &mut Sockets,
    ) -> io::Result<Self> {
        let (paths, mut renewed) = (paths(&std::path::absolute(api)?), Vec::new());
        let mut listen = |path: &PathBuf| {
            if let Some(socket) = inherited.remove(&name(path)).filter(|_| path.exists()) {
                return UnixListener::from_std(socket.into());
            }
            clear_stale(path).map_err(io::Error::other)?;
            renewed.push(path.clone());
            // No user may connect before the mode is set, whatever the umask is.
            let socket = tokio::net::UnixSocket::new_stream()?;
            socket.bind(path)?;
            restrict(path, None)?;
            socket.listen(1_024)
        };
        let listeners = [listen(&paths[0])?, listen(&paths[1])?];
        restrict(&paths[0], group)?;
        Ok(Self {
            paths,
            listeners,
            renewed: (renewed, wall_millis()),
        })
    }

    /// For the next daemon: a mount keeps its socket, even if another one gets the path.
    pub fn duplicates(&self) -> Sockets {
        let duplicate = |listener: &UnixListener| -> Option<OwnedFd> {
            listener.as_fd().try_clone_to_owned().ok()
        };
        self.paths
            .iter()
            .zip(&self.listeners)
            .filter_map(|(path, listener)| Some((name(path), duplicate(listener)?)))
            .collect()
    }

    pub(crate) async fn serve(&self, subjects: &Subjects, users: &LocalAuthenticator) {
        let of_user = |stream: &UnixStream| {
            let group = || {
                let (place, _) = subjects.services.runtimes.engine_address()?;
                let socket = fs::metadata(place.trim_start_matches("unix://")).ok()?;
                (socket.mode() & 0o020 != 0).then_some(socket.gid())
            };
            Access {
                caller: users.caller(stream),
                origin: Origin::Client,
                has_engine: users.is_owner_or_in(stream, group),
            }
        };
        let of_replica = |_: &UnixStream| Access {
            caller: local::mounted(),
            origin: Origin::Mount,
            has_engine: true,
        };
        let (front, (renewed, at)) = (&subjects.docker, &self.renewed);
        tokio::join!(
            sockets::accept(front, &self.listeners[0], of_user),
            sockets::accept(front, &self.listeners[1], of_replica),
            sockets::resume(front, renewed, *at)
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_socket_never_takes_the_place_of_an_engines() {
        for (api, docker) in [
            ("/run/dunlin/api.sock", "/run/dunlin/docker.sock"),
            ("/var/run/api.sock", "/var/run/api-docker.sock"),
            ("/run/user/7/api.sock", "/run/user/7/api-docker.sock"),
            ("/tmp/b.sock", "/tmp/b-docker.sock"),
        ] {
            assert_eq!(paths(Path::new(api))[0], Path::new(docker));
        }
    }
}
