//! Gives a workload its own `resolv.conf`, in its own mount namespace.
//!
//! All other mounts are the same as on the host. The host's later mounts propagate into the namespace, but not the
//! other way. This needs root or `CAP_SYS_ADMIN`. Without that, the workload has the host's `resolv.conf`, and
//! variables that name the DNS server.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt as _;

use rustix::mount::{MountPropagationFlags, mount_bind, mount_change};
use rustix::thread::UnshareFlags;

use super::Paths;

const RESOLV_CONF: &str = "/etc/resolv.conf";

/// Moves this process, and so its workload, into a mount namespace with this `resolv.conf`. The error says why that
/// failed.
pub(super) fn give(paths: &Paths, text: &str) -> Result<(), String> {
    attempt(paths, text).map_err(|error| {
        format!("it finds no names of the cluster by itself, only through DUNLIN_DNS: {error}")
    })
}

fn attempt(paths: &Paths, text: &str) -> io::Result<()> {
    let own = paths.resolv_conf();
    fs::write(&own, text)?;
    // The workload may run as another user.
    fs::set_permissions(&own, fs::Permissions::from_mode(0o644))?;
    leave_host()?;
    let slave = MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC;
    mount_change("/", slave)?;
    mount_bind(&own, RESOLV_CONF)?;
    Ok(())
}

/// Only the mount namespace is unshared, in a single-threaded process. This call is only dangerous if it unshares file
/// descriptors between threads.
#[expect(
    deprecated,
    reason = "its successor is the same call, and unsafe for other flags"
)]
fn leave_host() -> io::Result<()> {
    rustix::thread::unshare(UnshareFlags::NEWNS)?;
    Ok(())
}
