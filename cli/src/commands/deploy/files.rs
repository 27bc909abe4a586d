//! Collects the facts of a deploy that only this machine knows: the files of its bind mounts.

use std::io::ErrorKind;
use std::path::Path;

use dunlin_compose::{Disk, Files as _, Project, RegularFile};
use dunlin_deploy::{Facts, OnDisk};
use dunlin_state::model::MAX_ITEM_BYTES;

use crate::context::Context;
use crate::environment::compose_home;

pub(super) fn facts(project: &Project, context: &Context) -> Facts {
    let mounts = project.services.iter().flat_map(|s| &s.spec.volumes);
    let binds = mounts.filter(|mount| mount.is_bind());
    Facts {
        // A Unix socket means that the daemon runs on this host.
        is_node: context.client.host().socket().is_some(),
        home: compose_home(),
        paths: binds
            .map(|mount| (mount.source.clone(), on_disk(Path::new(&mount.source))))
            .collect(),
        ..Facts::default()
    }
}

fn on_disk(path: &Path) -> OnDisk {
    let metadata = match std::fs::metadata(path) {
        Ok(metadata) => metadata,
        Err(error) if error.kind() == ErrorKind::NotFound => return OnDisk::Missing,
        Err(_) => return OnDisk::Other,
    };
    if metadata.is_dir() {
        let is_empty = std::fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none());
        return if is_empty {
            OnDisk::EmptyFolder
        } else {
            OnDisk::Other
        };
    }
    let is_small = metadata.is_file() && metadata.len() <= MAX_ITEM_BYTES as u64;
    let bytes = is_small.then(|| Disk.read_bytes(path).ok()).flatten();
    // Windows does not mark programs, and a mounted script must be able to run.
    let is_script = bytes.as_ref().is_some_and(|bytes| bytes.starts_with(b"#!"));
    let guess = if is_script { 0o755 } else { 0o644 };
    let (mode, uid, gid) = dunlin_files::modes::of(&metadata).unwrap_or((guess, 0, 0));
    match bytes {
        Some(bytes) if bytes.len() <= MAX_ITEM_BYTES => OnDisk::File(RegularFile {
            bytes,
            mode: mode & 0o777,
            uid,
            gid,
        }),
        Some(_) | None => OnDisk::Other,
    }
}
