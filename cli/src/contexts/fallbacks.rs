//! The other nodes of a context's cluster. The list is a cache: no command fails because of it.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use dunlin_api::client::{Client, Host};

use super::{Contexts, write};

const MAX_HOSTS: usize = 8;
/// Commands in quick succession do not ask again.
const FRESH: Duration = Duration::from_secs(10);
const DEADLINE: Duration = Duration::from_secs(4);

impl Contexts {
    fn fallback_file(&self, name: &str) -> Option<PathBuf> {
        Some(self.path(name).ok()?.with_extension("hosts"))
    }

    pub(crate) fn fallbacks(&self, name: &str) -> Vec<Host> {
        let text = self
            .fallback_file(name)
            .and_then(|path| fs::read_to_string(path).ok());
        text.unwrap_or_default()
            .lines()
            .filter_map(|line| line.parse().ok())
            .take(MAX_HOSTS)
            .collect()
    }

    pub(crate) async fn refresh_fallbacks(&self, name: &str, client: Client) {
        let (Some(path), Host::Tcp(_)) = (self.fallback_file(name), client.host()) else {
            return;
        };
        let written = fs::metadata(&path).and_then(|file| file.modified());
        if written.is_ok_and(|at| at.elapsed().is_ok_and(|age| age < FRESH)) {
            return;
        }
        if let Ok(answer) = client.with_timeout(DEADLINE).api_hosts().await {
            let hosts = &answer.hosts[..answer.hosts.len().min(MAX_HOSTS)];
            let _read_only = write(&path, hosts.join("\n").as_bytes());
        }
    }

    pub(super) fn forget_fallbacks(&self, name: &str) {
        let _absent = self.fallback_file(name).map(fs::remove_file);
    }
}
