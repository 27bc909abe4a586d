//! Tells what a replica has written to an anonymous volume from what its image has brought.
//!
//! The engine fills a new volume when it creates the container. A mark records that moment by the file system's own
//! clock, and every later change of a file is a write. A volume without a mark began empty.

use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use dunlin_state::model::VolumeId;

use super::{VolumeRoot, make};
use crate::snapshot::visit_files;

const NANOS_PER_MILLI: i128 = 1_000_000;

/// When an entry or its content last changed, in nanoseconds since the Unix epoch. No program can set that time.
fn changed_at(found: &Metadata) -> i128 {
    i128::from(found.ctime()) * 1_000 * NANOS_PER_MILLI + i128::from(found.ctime_nsec())
}

impl VolumeRoot {
    fn mark_of(&self, volume: &VolumeId) -> PathBuf {
        let marks = self.root().join(".filled");
        marks.join(volume.namespace()).join(volume.local_name())
    }

    /// Records that all present files of a new volume are those of its image; blocking.
    pub fn mark_filled(&self, volume: &VolumeId) -> io::Result<()> {
        self.forget_filling(volume);
        if fs::read_dir(self.path(volume))?.next().is_none() {
            return Ok(());
        }
        let mark = self.mark_of(volume);
        mark.parent().map_or(Ok(()), make)?;
        fs::write(mark, [])
    }

    pub fn forget_filling(&self, volume: &VolumeId) {
        let _absent = fs::remove_file(self.mark_of(volume));
    }

    /// Whether a file has changed since the image filled the volume, or since it `arrived` from another node, in
    /// milliseconds since the Unix epoch; blocking. Folders, sockets and empty files hold no data.
    pub fn is_written(&self, volume: &VolumeId, arrived: Option<u64>) -> bool {
        let filled = fs::metadata(self.mark_of(volume)).ok();
        let arrived = arrived.map(|millis| i128::from(millis) * NANOS_PER_MILLI);
        let since = filled.as_ref().map(changed_at).max(arrived);
        let mut is_written = false;
        visit_files(&self.path(volume), |_, found| {
            is_written |= found.is_file() && found.len() > 0 && Some(changed_at(found)) > since;
        });
        is_written
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::time::UNIX_EPOCH;

    use super::*;

    #[test]
    fn only_what_comes_after_the_files_of_the_image_is_a_write() {
        let disk = tempfile::tempdir().unwrap();
        let root = VolumeRoot::below(disk.path());
        let volume: VolumeId = "shop/anonymous.data@db.0".parse().unwrap();
        let path = root.path(&volume);
        fs::create_dir_all(path.join("folder")).unwrap();
        fs::write(path.join("lock"), "").unwrap();
        assert!(!root.is_written(&volume, None));
        fs::write(path.join("folder/of-image"), "a").unwrap();
        assert!(
            root.is_written(&volume, None),
            "without a mark it began empty"
        );
        root.mark_filled(&volume).unwrap();
        assert!(!root.is_written(&volume, None));
        // A copy keeps the old time of its file. The file system's clock ticks only every few milliseconds.
        let filled = changed_at(&fs::metadata(root.mark_of(&volume)).unwrap());
        let upload = path.join("folder/upload");
        while !upload.exists() || changed_at(&fs::metadata(&upload).unwrap()) <= filled {
            fs::write(&upload, "b").unwrap();
            File::open(&upload)
                .unwrap()
                .set_modified(UNIX_EPOCH)
                .unwrap();
        }
        assert!(root.is_written(&volume, None));
        assert!(!root.is_written(&volume, Some(u64::MAX)));
    }
}
