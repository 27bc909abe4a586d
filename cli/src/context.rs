//! The state that every command uses: the client, the namespace and the output.

pub(crate) mod kubernetes;
pub(crate) mod names;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use dunlin_api::client::Client;
use dunlin_state::model::ServiceKey;

use crate::environment::{HOME, variable};
use crate::output::Output;

pub struct Context {
    /// The client for the connected node.
    pub client: Client,
    /// Whether to print JSON.
    pub json: bool,
    /// The namespace for unqualified names, if one was given.
    pub namespace: Option<String>,
    /// The services named on the command line, each with the text that the user typed.
    pub named: Vec<(ServiceKey, String)>,
    /// The namespaces that this command leaves out when it prints service names.
    pub plain: BTreeSet<String>,
    /// Whether the command is one of `dunlin compose`, which ends a wait where Docker Compose does.
    pub is_compose: bool,
    /// Standard output and standard error.
    pub out: Output,
    /// When the command began.
    pub began: std::time::Instant,
}

/// The default socket of this user's daemon: `/run/dunlin/api.sock` for root, else `dunlin/api.sock` in the user's
/// runtime directory, or in the data directory if there is no runtime directory (cron, containers).
pub fn default_socket() -> PathBuf {
    socket_for(
        is_root(),
        variable("XDG_RUNTIME_DIR").map(PathBuf::from),
        &default_data_dir(),
    )
}

/// The default data directory of this user's daemon.
pub fn default_data_dir() -> PathBuf {
    data_dir_for(
        is_root(),
        variable("XDG_DATA_HOME").map(PathBuf::from),
        variable(HOME).map(PathBuf::from),
    )
}

pub(crate) fn is_root() -> bool {
    #[cfg(unix)]
    return rustix::process::geteuid().is_root();
    #[cfg(not(unix))]
    false
}

fn socket_for(root: bool, runtime_dir: Option<PathBuf>, data_dir: &Path) -> PathBuf {
    if root {
        return PathBuf::from("/run/dunlin/api.sock");
    }
    // The XDG specification says to ignore relative paths.
    match runtime_dir.filter(|d| d.is_absolute()) {
        Some(directory) => directory.join("dunlin/api.sock"),
        None => data_dir.join("api.sock"),
    }
}

fn data_dir_for(root: bool, data_home: Option<PathBuf>, home: Option<PathBuf>) -> PathBuf {
    if root {
        return PathBuf::from("/var/lib/dunlin");
    }
    let data_home = data_home.filter(|d| d.is_absolute());
    let share = data_home.or_else(|| home.map(|h| h.join(".local/share")));
    share.unwrap_or_else(std::env::temp_dir).join("dunlin")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_follow_the_user() {
        let dir = |text: &str| Some(PathBuf::from(text));
        let data = data_dir_for(false, None, dir("/home/ann"));
        assert_eq!(data, PathBuf::from("/home/ann/.local/share/dunlin"));
        assert_eq!(
            data_dir_for(false, dir("/x"), dir("/home/ann")),
            PathBuf::from("/x/dunlin")
        );
        assert_eq!(
            data_dir_for(true, dir("/x"), None),
            PathBuf::from("/var/lib/dunlin")
        );
        assert_eq!(
            socket_for(true, dir("/run/user/0"), &data),
            PathBuf::from("/run/dunlin/api.sock")
        );
        assert_eq!(
            socket_for(false, dir("/run/user/7"), &data),
            PathBuf::from("/run/user/7/dunlin/api.sock")
        );
        for none in [None, dir("relative")] {
            assert_eq!(socket_for(false, none, &data), data.join("api.sock"));
        }
    }
}
