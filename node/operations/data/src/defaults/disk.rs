//! Finds out whether the data directory's disk can take default copies of other nodes' data.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use dunlin_core::data::defaults;
use rustix::fs::{major, minor, statvfs};

/// Devices on top of each other that are followed, such as LUKS on LVM on RAID.
const MAX_DEPTH: u32 = 8;

/// The room for a report, given the last one; `None` if the disk takes no copies. Blocking.
pub(super) fn room(data_dir: &Path, reported: Option<u64>) -> Option<u64> {
    let device = fs::metadata(data_dir).ok()?.dev();
    let described = format!("/sys/dev/block/{}:{}", major(device), minor(device));
    if is_sd_card(Path::new(&described), MAX_DEPTH) {
        return None;
    }
    let space = statvfs(data_dir).ok()?;
    // As `df` counts: the blocks that only root may use are neither free nor part of the disk.
    let used = space.f_blocks.saturating_sub(space.f_bfree);
    let bytes = |blocks: u64| blocks.saturating_mul(space.f_frsize);
    let size = bytes(used.saturating_add(space.f_bavail));
    Some(defaults::room(size, bytes(space.f_bavail), reported))
}

/// Whether the block device that this folder of sysfs describes lies on an SD card, which frequent writes wear out.
fn is_sd_card(device: &Path, depth: u32) -> bool {
    // A partition's folder is within that of its disk.
    let is_card = ["device/type", "../device/type"]
        .iter()
        .any(|file| fs::read_to_string(device.join(file)).is_ok_and(|kind| kind.trim() == "SD"));
    let mut below = fs::read_dir(device.join("slaves"))
        .into_iter()
        .flatten()
        .flatten();
    is_card || depth > 0 && below.any(|entry| is_sd_card(&entry.path(), depth - 1))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_card_is_found_below_partitions_and_mapped_devices() {
        let sysfs = tempfile::tempdir().unwrap();
        let path = |name: &str| sysfs.path().join(name);
        for (disk, kind) in [("mmcblk0", "SD\n"), ("mmcblk1", "MMC\n"), ("sda", "0\n")] {
            fs::create_dir_all(path(disk).join("device")).unwrap();
            fs::create_dir(path(disk).join("part")).unwrap();
            fs::write(path(disk).join("device/type"), kind).unwrap();
        }
        fs::create_dir_all(path("dm-0/slaves")).unwrap();
        symlink(path("mmcblk0/part"), path("dm-0/slaves/part")).unwrap();
        let cards = ["mmcblk0", "mmcblk0/part", "dm-0"];
        for name in cards.iter().chain(&["mmcblk1/part", "sda/part", "missing"]) {
            assert_eq!(
                is_sd_card(&path(name), MAX_DEPTH),
                cards.contains(name),
                "{name}"
            );
        }
    }
}
