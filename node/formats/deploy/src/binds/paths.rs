//! Classifies host paths by how they restrict a service's placement.

use std::path::Path;

use dunlin_state::model::{MountKind, VolumeMount};

/// Certificate folders; mounted read-only, they do not tie a service to a node.
const CERTIFICATES: [&str; 3] = ["/etc/ssl/certs", "/etc/pki", "/usr/share/ca-certificates"];

/// The nodes that can run a service, given a mount's files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Tie {
    /// Any node: each host has its own files, or all have the same.
    None,
    /// The service can run on nodes that have the path; a replica that only reads loses nothing
    /// elsewhere.
    EveryNode,
    /// The service must run on the node that has the files.
    Host,
}

/// The tie of a bind mount. `own` are the directories specific to one host or user: the project's directory and the
/// home directory.
pub(super) fn tie(mount: &VolumeMount, own: &[&Path]) -> Tie {
    let path = Path::new(&mount.source);
    if mount.allow_empty || is_of_every_host(mount) {
        Tie::None
    } else if !mount.read_only || own.iter().any(|own| path.starts_with(own)) {
        Tie::Host
    } else {
        Tie::EveryNode
    }
}

fn is_of_every_host(mount: &VolumeMount) -> bool {
    let path = Path::new(&mount.source);
    let below = |known: &&str| path.starts_with(known);
    // Monitoring programs mount the root directory.
    mount.kind() == MountKind::EveryHost
        || mount.read_only && (path == Path::new("/") || CERTIFICATES.iter().any(below))
}

/// Whether a missing path was meant to be a file. Docker would create a directory there, which the program cannot use.
pub(super) fn is_meant_as_file(source: &str, target: &str) -> bool {
    let name = |path: &str| path.rsplit('/').next().unwrap_or_default().to_owned();
    looks_like_file(&name(source)) && looks_like_file(&name(target))
}

fn looks_like_file(name: &str) -> bool {
    /// Commonly mounted files without an extension.
    const KNOWN: [&str; 8] = [
        ".env",
        ".htpasswd",
        ".htaccess",
        ".netrc",
        ".npmrc",
        ".pgpass",
        "hosts",
        "passwd",
    ];
    let extension = name
        .rsplit_once('.')
        .filter(|(stem, _)| !stem.is_empty())
        .map(|(_, extension)| extension);
    // `conf.d` is a directory; `Caddyfile` is a file.
    let extended = extension.is_some_and(|e| {
        (1..=10).contains(&e.len()) && e != "d" && e.chars().all(|c| c.is_ascii_alphanumeric())
    });
    extended || name.to_ascii_lowercase().ends_with("file") || KNOWN.contains(&name)
}
