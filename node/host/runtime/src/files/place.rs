//! This node's directories on a tmpfs: one for the files of its replicas, and one for what is valid until the host boots.

use std::fs::{self, DirBuilder};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use dunlin_state::model::NodeId;

/// The `statfs` magic numbers of tmpfs and ramfs (Linux, `magic.h`).
const IN_MEMORY: [i128; 2] = [0x0102_1994, 0x8584_58f6];

/// Number of tries to create the directory while other daemons are removing its parent.
const TRIES: usize = 8;

/// Creates the directory for records that outlast a daemon but not a boot. It needs no disk, and a clone of the disk
/// lacks it. Each data directory has its own.
pub fn volatile_dir(data_dir: &Path) -> std::io::Result<PathBuf> {
    let path = fs::canonicalize(data_dir)?;
    let hash = blake3::hash(path.as_os_str().as_encoded_bytes());
    let base = Base::named(format!("daemon-{:.16}", hash.to_hex().as_str()));
    base.make().map_err(std::io::Error::other)
}

/// Directory for secrets and configs, or why there is none.
#[derive(Debug, Clone)]
pub(super) struct Base {
    name: String,
    root: Result<PathBuf, String>,
}

impl Base {
    /// Looks for a tmpfs, without creating anything yet.
    pub(super) fn new(node: NodeId) -> Self {
        Self::named(node.to_string())
    }

    fn named(name: String) -> Self {
        let user = rustix::process::geteuid();
        let runtime = std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from);
        let mut candidates = Vec::new();
        if user.is_root() {
            candidates.push((PathBuf::from("/run"), "dunlin".to_owned()));
        } else if let Some(runtime) = runtime {
            candidates.push((runtime, "dunlin".to_owned()));
        }
        let own = format!("dunlin-{}", user.as_raw());
        candidates.push((PathBuf::from("/dev/shm"), own));
        let root = candidates
            .into_iter()
            .find(|(mount, _)| is_in_memory(mount));
        let root = root.map(|(mount, name)| mount.join(name)).ok_or_else(|| {
            "this node has no tmpfs at /run, $XDG_RUNTIME_DIR or /dev/shm, and secrets are never \
             written to a disk"
                .to_owned()
        });
        Self { name, root }
    }

    pub(super) fn path(&self) -> Result<PathBuf, String> {
        Ok(self.root.clone()?.join(&self.name))
    }

    /// Creates the directory, and checks that no other user can modify it.
    pub(super) fn make(&self) -> Result<PathBuf, String> {
        let (root, path) = (self.root.clone()?, self.path()?);
        let mut last = None;
        for _ in 0..TRIES {
            match create(&root).and_then(|()| create(&path)) {
                Ok(()) => {
                    check(&root)?;
                    check(&path)?;
                    return Ok(path);
                }
                // Another daemon has just removed the parent.
                Err(error) if error.kind() == ErrorKind::NotFound => last = Some(error),
                Err(error) => return Err(format!("cannot create {}: {error}", path.display())),
            }
        }
        let error = last.map_or_else(String::new, |error| error.to_string());
        Err(format!("cannot create {}: {error}", path.display()))
    }

    /// Removes the directory, and the parent that all daemons of this user share, if they are empty.
    pub(super) fn tidy(&self) {
        if let (Ok(root), Ok(path)) = (&self.root, self.path()) {
            // A directory that is not empty stays.
            let _in_use = fs::remove_dir(path).and_then(|()| fs::remove_dir(root));
        }
    }
}

/// Creates a directory unless it exists. Other users may traverse it but not list it, so that a replica running as
/// another user can reach its own directory.
fn create(directory: &Path) -> std::io::Result<()> {
    match DirBuilder::new().mode(0o711).create(directory) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// `/dev/shm` is world-writable, so a directory that another user created there is rejected.
fn check(directory: &Path) -> Result<(), String> {
    let found = fs::symlink_metadata(directory)
        .map_err(|error| format!("cannot look at {}: {error}", directory.display()))?;
    let own = found.uid() == rustix::process::geteuid().as_raw();
    if found.is_dir() && own && found.mode() & 0o022 == 0 && is_in_memory(directory) {
        return Ok(());
    }
    Err(format!(
        "{} is not a directory in memory that only this daemon's user may change; remove it",
        directory.display()
    ))
}

fn is_in_memory(path: &Path) -> bool {
    // The type's width differs between architectures.
    rustix::fs::statfs(path).is_ok_and(|found| {
        let kind = i128::from(found.f_type) & 0xffff_ffff;
        IN_MEMORY.contains(&kind)
    })
}
