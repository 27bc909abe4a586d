//! Keeps the daemon out of a data directory whose disk is not mounted. It would find the directory empty, and found a new
//! cluster there.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use thiserror::Error;

const FSTAB: &str = "/etc/fstab";
const MOUNTS: &str = "/proc/self/mounts";
/// The line of [`MOUNTS`] for the disk that the unit's daemon has last used. Scripts and mount units bypass [`FSTAB`].
const RECORD: &str = "/etc/dunlin/data-disk";
const LOOK: Duration = Duration::from_secs(1);

#[derive(Debug, Error)]
pub enum DiskError {
    #[error(
        "the data directory is on {0}, which is not mounted: mount it; if the data is no longer on that disk, remove its line from {1}"
    )]
    NotMounted(PathBuf, &'static str),
    #[error(
        "a disk was mounted or unmounted at the data directory {0}, so this daemon's state is not there any more; start it again"
    )]
    Replaced(PathBuf),
}

pub fn check(data_dir: &Path) -> Result<(), DiskError> {
    let read = |file| fs::read_to_string(file).unwrap_or_default();
    for table in [FSTAB, RECORD] {
        if let Some(point) = absent(&read(table), &read(MOUNTS), &resolved(data_dir)) {
            return Err(DiskError::NotMounted(point, table));
        }
    }
    Ok(())
}

/// Makes later daemons wait for the disk that the directory is on now.
pub fn remember(data_dir: &Path) -> io::Result<()> {
    let mounts = fs::read_to_string(MOUNTS)?;
    let directory = resolved(data_dir);
    let Some((_, line)) = entries(&mounts)
        .filter(|(point, _)| directory.starts_with(point))
        .max()
    else {
        return Ok(());
    };
    let record = Path::new(RECORD);
    record.parent().map(fs::create_dir_all).transpose()?;
    crate::identity::write_durably(record, format!("{line}\n").as_bytes()).map_err(io::Error::other)
}

/// Completes when the directory is on another mount than at this call. A bind mount of a folder onto itself changes
/// the mount too, but leaves the same directory there.
pub fn replaced(data_dir: PathBuf) -> impl Future<Output = DiskError> {
    let first = place_of(&data_dir);
    async move {
        loop {
            tokio::time::sleep(LOOK).await;
            if place_of(&data_dir)
                .zip(first)
                .is_some_and(|(now, first)| now.mount != first.mount && now.inode != first.inode)
            {
                return DiskError::Replaced(data_dir);
            }
        }
    }
}

#[derive(Clone, Copy)]
struct Place {
    mount: u64,
    /// The device and the number on it.
    inode: (u64, u64),
}

/// Kernels before 5.8 give no id, so the device stands in for it.
fn place_of(path: &Path) -> Option<Place> {
    let mut answers = path.ancestors().map(|path| {
        statx(
            CWD,
            path,
            AtFlags::STATX_DONT_SYNC,
            StatxFlags::MNT_ID | StatxFlags::INO,
        )
    });
    let found = answers
        .find(|answer| !matches!(answer, Err(rustix::io::Errno::NOENT)))?
        .ok()?;
    let device = rustix::fs::makedev(found.stx_dev_major, found.stx_dev_minor);
    let mount = match found.stx_mnt_id {
        0 => device,
        id => id,
    };
    Some(Place {
        mount,
        inode: (device, found.stx_ino),
    })
}

/// Follows the links in the part of the path that exists, also one whose target is on a missing disk.
fn resolved(path: &Path) -> PathBuf {
    let found = path.ancestors().find_map(|above| {
        let real = above
            .canonicalize()
            .ok()
            .or_else(|| Some(above.parent()?.join(above.read_link().ok()?)))?;
        Some(real.join(path.strip_prefix(above).ok()?))
    });
    found.as_deref().unwrap_or(path).components().collect()
}

fn column(line: &str, number: usize) -> Option<PathBuf> {
    Some(PathBuf::from(
        line.split_whitespace().nth(number)?.replace("\\040", " "),
    ))
    .filter(|path| path.is_absolute() && path.parent().is_some())
}

/// The mount points other than the root, with their lines, of a table in the format of fstab(5).
fn entries(table: &str) -> impl Iterator<Item = (PathBuf, &str)> {
    table
        .lines()
        .filter(|line| !line.trim_start().starts_with('#'))
        .filter_map(|line| Some((column(line, 1)?, line)))
}

fn absent(table: &str, mounts: &str, directory: &Path) -> Option<PathBuf> {
    let is_mounted = |point: &Path| entries(mounts).any(|(mounted, _)| mounted == point);
    // A look at a mounted folder could hang on its file server.
    let all = Vec::from_iter(entries(table).map(|(point, line)| {
        (
            if is_mounted(&point) {
                point
            } else {
                resolved(&point)
            },
            line,
        )
    }));
    let own = all
        .iter()
        .filter(|(point, _)| directory.starts_with(point) || point.parent() == Some(directory));
    // The source of a bind mount may be on a missing disk itself.
    let needed = Vec::from_iter(
        own.flat_map(|(point, line)| [Some(point.clone()), column(line, 0)])
            .flatten(),
    );
    all.into_iter()
        .map(|(point, _)| point)
        .find(|point| needed.iter().any(|path| path.starts_with(point)) && !is_mounted(point))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_are_followed_in_the_table_and_in_the_directory() {
        let folder = tempfile::tempdir().unwrap();
        let [disk, point, data] =
            ["disk", "point", "data"].map(|name| resolved(folder.path()).join(name));
        fs::create_dir(&disk).unwrap();
        std::os::unix::fs::symlink(&disk, &point).unwrap();
        std::os::unix::fs::symlink(disk.join("dunlin"), &data).unwrap();
        let [table, mounts] = [&point, &disk].map(|path| format!("/dev/b {} ext4", path.display()));
        assert_eq!(absent(&table, "", &resolved(&data)), Some(disk));
        assert_eq!(absent(&table, &mounts, &resolved(&data)), None);
    }

    #[test]
    fn only_a_missing_disk_above_the_directory_counts() {
        let table = "UUID=1 / ext4 rw 0 1\n # /old ext4\n/dev/b /srv/my\\040data/ ext4 nofail\n/swap none swap sw\n/dev/c\t/var\text4\n/srv/my\\040data/d /bound none bind";
        for (directory, missing) in [
            ("/srv/my data/dunlin", Some("/srv/my data")),
            ("/srv/my data", Some("/srv/my data")),
            ("/srv/my data2", None),
            ("/old/dunlin", None),
            ("/bound", Some("/srv/my data")),
            ("/srv", Some("/srv/my data")),
            ("/var/lib/dunlin", None),
        ] {
            assert_eq!(
                absent(
                    table,
                    "/dev/c /var ext4 rw 0 0\n/dev/a /bound ext4",
                    Path::new(directory)
                ),
                missing.map(PathBuf::from),
                "{directory}"
            );
        }
    }
}
