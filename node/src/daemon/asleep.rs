//! Saves the ports of services that are scaled to zero until a client connects. After a host restart, no replica is
//! running to report those ports.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use dunlin_state::route::{RouteTable, SavedPorts, saved_ports};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

const FILE: &str = "ports.json";

/// Saves the ports of sleeping services whenever they change.
#[derive(Debug)]
pub(super) struct SleepersPorts {
    path: PathBuf,
    saved: SavedPorts,
}

impl SleepersPorts {
    /// Reads the file of an earlier run. An unreadable file is not fatal: a sleeping service is still woken through its
    /// declared ports, or by a user.
    pub(super) fn open(data_dir: &Path) -> Self {
        let path = data_dir.join(FILE);
        let text = fs::read(&path).unwrap_or_default();
        let saved = serde_json::from_slice(&text).unwrap_or_default();
        Self { path, saved }
    }

    pub(super) fn saved(&self) -> &SavedPorts {
        &self.saved
    }

    pub(super) async fn run(
        mut self,
        mut routes: watch::Receiver<Arc<RouteTable>>,
        stop: CancellationToken,
    ) {
        let following = async {
            loop {
                let ports = saved_ports(&routes.borrow_and_update());
                if ports != self.saved {
                    let (path, written) = (self.path.clone(), ports.clone());
                    let writing = tokio::task::spawn_blocking(move || write(&path, &written));
                    if let Ok(Err(error)) = writing.await {
                        let path = self.path.display();
                        tracing::warn!(%error, %path, "ports of sleeping services cannot be written");
                    }
                    self.saved = ports;
                }
                if routes.changed().await.is_err() {
                    return;
                }
            }
        };
        stop.run_until_cancelled(following).await;
        stop.cancelled().await;
    }

    /// Deletes the file when the node has left its cluster.
    pub(super) fn forget(data_dir: &Path) {
        // The file does not exist if no service sleeps.
        let _none = fs::remove_file(data_dir.join(FILE));
    }
}

fn write(path: &Path, ports: &SavedPorts) -> io::Result<()> {
    let beside = path.with_extension("new");
    fs::write(&beside, serde_json::to_vec(ports)?)?;
    fs::rename(beside, path)
}

#[cfg(test)]
mod tests {
    use dunlin_state::model::{PortSpec, Protocol};
    use dunlin_state::route::ServiceRoute;

    use super::*;

    #[tokio::test]
    async fn ports_are_there_in_the_next_epoch() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join(FILE), "nonsense").unwrap();
        let ports = SleepersPorts::open(folder.path());
        assert_eq!(*ports.saved(), SavedPorts::new());
        let mut table = RouteTable::default();
        let route = ServiceRoute {
            ports: vec![PortSpec {
                target: 5432,
                ..PortSpec::default()
            }],
            learned: 1,
            wakes: true,
            ..ServiceRoute::default()
        };
        table.services.insert("db".parse().unwrap(), route);
        let (sender, routes) = watch::channel(Arc::new(table));
        let stop = CancellationToken::new();
        let running = tokio::spawn(ports.run(routes, stop.clone()));
        let expected: SavedPorts = [("db".parse().unwrap(), vec![(Protocol::Tcp, 5432)])].into();
        while *SleepersPorts::open(folder.path()).saved() != expected {
            tokio::task::yield_now().await;
        }
        stop.cancel();
        running.await.unwrap();
        drop(sender);
        SleepersPorts::forget(folder.path());
        assert_eq!(
            *SleepersPorts::open(folder.path()).saved(),
            SavedPorts::new()
        );
    }
}
