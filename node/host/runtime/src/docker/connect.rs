//! Finding a container engine.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bollard::{API_DEFAULT_VERSION, Docker};
use tracing::{debug, info};

use super::super::RuntimesConfig;
use super::Engine;
use super::given_names::GivenNames;
use super::kept::Kept;
use super::log_driver::DefaultLog;

/// Timeout for an engine's version request at startup. It is short because the daemon waits for it.
pub(super) const AT_START: Duration = Duration::from_secs(3);
/// The timeout after startup. A host that is booting or overloaded takes seconds to respond.
pub(super) const LATER: Duration = Duration::from_secs(20);
/// How long the node waits for its previous engine before it accepts another.
pub(super) const LOYALTY: Duration = Duration::from_secs(300);
/// The file that stores the socket of the previously used engine.
const FILE: &str = "engine.json";
/// Request timeout in seconds. Creating a container on a busy host is slow.
const REQUEST_TIMEOUT_S: u64 = 120;

/// Sockets of a user's own engine, in the user's runtime directory.
const ROOTLESS: [&str; 2] = ["docker.sock", "podman/podman.sock"];

/// Sockets of the rootless engines that users of this host run. Only a daemon of the same user can use such an engine,
/// because it cannot access other users' files and volumes.
pub fn engines_of_users() -> Vec<PathBuf> {
    let users = std::fs::read_dir("/run/user").into_iter().flatten();
    let users: Vec<PathBuf> = users.filter_map(|user| Some(user.ok()?.path())).collect();
    let sockets = users
        .iter()
        .flat_map(|user| ROOTLESS.map(|socket| user.join(socket)));
    sockets.filter(|socket| socket.exists()).collect()
}

/// The places to look for an engine, and the engine that this node used before.
#[derive(Debug)]
pub(super) struct Places {
    named: Option<String>,
    used: Kept<Option<String>>,
    pub(super) given_names: GivenNames,
}

impl Places {
    pub(super) fn new(config: &RuntimesConfig) -> Self {
        Self {
            named: config.docker_socket.clone(),
            used: Kept::read(&config.data_dir, FILE),
            given_names: GivenNames::read(&config.data_dir),
        }
    }

    /// Connects to the first engine that responds. If `may_change` is set, engines other than the previously used one
    /// are candidates too.
    pub(super) async fn connect(&self, limit: Duration, may_change: bool) -> Option<Engine> {
        let used = self.used.get().clone().filter(|_| !may_change);
        self.first_of(loyal(places(self.named.as_deref()), used), limit)
            .await
    }

    async fn first_of(&self, places: Vec<String>, limit: Duration) -> Option<Engine> {
        for place in places {
            match tokio::time::timeout(limit, try_connect(&place, &self.given_names)).await {
                Ok(Ok(engine)) => {
                    self.used.change(|used| *used = Some(place)).await;
                    return Some(engine);
                }
                Ok(Err(error)) => debug!(%place, %error, "no container engine"),
                // The node stays with its first engine, so a busy one must get the long timeout before the next is tried.
                Err(_) if limit < LATER => {
                    info!(%place, "the container engine is slow; the daemon starts, and keeps asking it");
                    return None;
                }
                Err(_) => debug!(%place, "the container engine does not answer in time"),
            }
        }
        None
    }

    pub(super) fn was_used(&self) -> bool {
        self.used.get().is_some()
    }

    /// Whether a socket exists at any of the places, so that an engine may be about to answer.
    pub(super) fn may_come(&self) -> bool {
        places(self.named.as_deref()).iter().any(|place| {
            let path = place.strip_prefix("unix://").unwrap_or(place);
            Path::new(path).exists()
        })
    }
}

/// Returns only the previously used engine, if it is still a candidate. That engine has this node's containers, and may
/// be slow to appear after a boot or during its upgrade. Another engine on the host might respond at once, but has none
/// of the containers.
fn loyal(places: Vec<String>, used: Option<String>) -> Vec<String> {
    match used.filter(|used| places.contains(used)) {
        Some(used) => vec![used],
        None => places,
    }
}

/// Users export `DOCKER_HOST` for their clients. A daemon that inherits it must not take itself for its engine.
fn is_front(place: &str) -> bool {
    let stem = place
        .trim_start_matches("unix://")
        .strip_suffix("docker.sock");
    stem.is_some_and(|stem| Path::new(&format!("{stem}docker-node.sock")).exists())
}

fn places(socket: Option<&str>) -> Vec<String> {
    let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    let named = socket
        .map(str::to_owned)
        .or_else(|| variable("DOCKER_HOST").filter(|place| !is_front(place)));
    candidates(named, variable("XDG_RUNTIME_DIR").as_deref())
}

/// An explicitly configured engine is the only candidate. If it is slow to appear, as after a boot, another engine on
/// the host would have neither its images nor its containers.
fn candidates(named: Option<String>, user_directory: Option<&str>) -> Vec<String> {
    if let Some(named) = named {
        return vec![named];
    }
    let mut places = vec!["/var/run/docker.sock".to_owned()];
    if let Some(directory) = user_directory {
        places.extend(ROOTLESS.map(|socket| format!("{directory}/{socket}")));
    }
    places.push("/run/podman/podman.sock".to_owned());
    places
}

async fn try_connect(place: &str, names: &GivenNames) -> Result<Engine, bollard::errors::Error> {
    let remote = place.starts_with("tcp://") || place.starts_with("http://");
    let client = if remote {
        Docker::connect_with_http(place, REQUEST_TIMEOUT_S, API_DEFAULT_VERSION)?
    } else {
        Docker::connect_with_socket(place, REQUEST_TIMEOUT_S, API_DEFAULT_VERSION)?
    };
    let client = client.negotiate_version().await?;
    let info = client.info().await?;
    let security = info.security_options.unwrap_or_default();
    let pools = info.default_address_pools.into_iter().flatten();
    let about = client.version().await?;
    let mut components = about.components.iter().flatten();
    let is_podman = components.any(|one| one.name.contains("Podman"));
    Ok(Engine {
        default_log: DefaultLog::new(info.logging_driver, is_podman),
        given_names: names.clone(),
        has_selinux: security.iter().any(|option| option.contains("selinux")),
        limits_memory: info.memory_limit != Some(false),
        pools: pools.filter_map(|pool| pool.base?.parse().ok()).collect(),
        client,
        place: place.to_owned(),
        is_podman,
        version: about.version.unwrap_or_default(),
        rootless: security.iter().any(|option| option.contains("rootless")),
        remote,
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[tokio::test]
    async fn the_start_passes_over_an_absent_engine_but_not_a_busy_one() {
        let folder = tempfile::tempdir().unwrap();
        let sockets =
            ["absent", "busy", "other"].map(|name| format!("{}/{name}", folder.path().display()));
        let listeners = [1, 2].map(|at| UnixListener::bind(&sockets[at]).unwrap());
        let places = Places {
            named: None,
            used: Kept::read(folder.path(), FILE),
            given_names: GivenNames::read(folder.path()),
        };
        let found = places.first_of(sockets.to_vec(), Duration::from_millis(200));
        assert!(found.await.is_none());
        let was_asked = listeners.map(|listener| {
            listener.set_nonblocking(true).unwrap();
            listener.accept().is_ok()
        });
        assert_eq!(was_asked, [true, false]);
    }

    #[test]
    fn an_engine_that_is_late_has_no_substitute() {
        let both = ["/docker.sock", "/podman.sock"].map(str::to_owned);
        let of = |used: &str| loyal(both.to_vec(), Some(used.to_owned()));
        assert_eq!(of("/docker.sock"), both[..1]);
        assert_eq!(of("/podman.sock"), both[1..]);
        assert_eq!(of("/other.sock"), both, "another one was named meanwhile");
        assert_eq!(loyal(both.to_vec(), None), both);
    }

    #[test]
    fn a_named_engine_has_no_substitute() {
        let named = "unix:///srv/engine.sock";
        assert_eq!(
            candidates(Some(named.to_owned()), Some("/run/user/1")),
            [named]
        );
        let usual = candidates(None, Some("/run/user/1"));
        assert_eq!(
            usual,
            [
                "/var/run/docker.sock",
                "/run/user/1/docker.sock",
                "/run/user/1/podman/podman.sock",
                "/run/podman/podman.sock"
            ]
        );
    }
}
