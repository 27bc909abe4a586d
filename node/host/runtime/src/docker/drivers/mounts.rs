//! The mounts that a process sees, from `/proc/PID/mountinfo` (proc(5)).

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

pub(super) struct Mounts(Vec<Mount>);

struct Mount {
    device: String,
    /// The folder of the file system that is mounted.
    root: PathBuf,
    at: PathBuf,
}

impl Mounts {
    pub(super) fn of(pid: u32) -> io::Result<Self> {
        let text = fs::read(format!("/proc/{pid}/mountinfo"))?;
        Ok(Self::parse(&String::from_utf8_lossy(&text)))
    }

    /// Those of each mount namespace whose processes this daemon may inspect.
    pub(super) fn all() -> impl Iterator<Item = Self> {
        let mut known = BTreeSet::new();
        let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
        processes.filter_map(move |entry| {
            let pid = entry.file_name().to_str()?.parse().ok()?;
            let namespace = fs::read_link(entry.path().join("ns/mnt")).ok()?;
            // A process sees only the mounts below its root, and the kernel's threads may have another one.
            let root = fs::metadata(entry.path().join("root")).ok()?;
            let is_new = known.insert((namespace, root.dev(), root.ino()));
            is_new.then(|| Self::of(pid).ok())?
        })
    }

    fn parse(text: &str) -> Self {
        let path = |word: &str| {
            let escapes = [
                ("\\040", " "),
                ("\\011", "\t"),
                ("\\012", "\n"),
                ("\\134", "\\"),
            ];
            let plain = escapes
                .iter()
                .fold(word.to_owned(), |word, (from, to)| word.replace(from, to));
            PathBuf::from(plain)
        };
        let mounts = text.lines().filter_map(|line| {
            let mut words = line.split(' ').skip(2);
            Some(Mount {
                device: words.next()?.to_owned(),
                root: path(words.next()?),
                at: path(words.next()?),
            })
        });
        Self(mounts.collect())
    }

    fn has_mount_at(&self, path: &Path) -> bool {
        self.0.iter().any(|mount| mount.at == path)
    }

    /// Like [`Self::hides`], for a namespace that may not be the driver's. Any container may have a mount at a path such
    /// as `/data`, so the namespace must have the root of `other`, or the path the name of the volume.
    pub(super) fn has_mounted(&self, volume: &str, path: &Path, other: &Self) -> bool {
        let root = |all: &Self| {
            all.resolve(Path::new("/"))
                .map(|(mount, place)| (mount.device.clone(), place))
        };
        let is_related = root(self) == root(other) || path.iter().any(|part| part == volume);
        is_related && self.has_mount_at(path) && !other.has_mount_at(path)
    }

    /// The mount that has a path, and the place of that path in its file system. A later mount covers an earlier one.
    fn resolve(&self, path: &Path) -> Option<(&Mount, PathBuf)> {
        let above = self
            .0
            .iter()
            .filter_map(|mount| Some((mount, mount.root.join(path.strip_prefix(&mount.at).ok()?))));
        above.max_by_key(|(mount, _)| mount.at.components().count())
    }

    /// Whether the path is on a mount here, and `other` has different files at it. The root is left out: a driver in a
    /// container may name a plain folder of the host that it does not see itself.
    pub(super) fn hides(&self, path: &Path, other: &Self) -> bool {
        self.resolve(path).is_some_and(|(mount, place)| {
            let is_same =
                |(seen, there): (&Mount, PathBuf)| seen.device == mount.device && there == place;
            mount.at != Path::new("/") && !other.resolve(path).is_some_and(is_same)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mounts(lines: &[&str]) -> Mounts {
        let lines = lines
            .iter()
            .map(|line| format!("30 1 {line} rw - ext4 /dev/sda1 rw\n"));
        Mounts::parse(&String::from_iter(lines))
    }

    #[test]
    fn only_a_mount_that_the_engine_lacks_is_hidden() {
        let (disk, image, bucket) = ("8:1 / /", "0:40 / /", "0:50 / /srv/my\\040files/v");
        let cases: [(&str, &[&str], &[&str], bool); 8] = [
            ("a mount of its own", &[disk, bucket], &[disk], true),
            ("a shared mount", &[disk, bucket], &[disk, bucket], false),
            ("a plain folder", &[disk], &[disk], false),
            (
                "a folder of its own share",
                &[disk, "0:50 / /srv"],
                &[disk],
                true,
            ),
            (
                "a bind mount of its own",
                &[disk, "8:1 /pool/v /srv/my\\040files/v"],
                &[disk],
                true,
            ),
            (
                "a folder of the host, named from a container",
                &[image],
                &[disk],
                false,
            ),
            (
                "a folder of the host, mounted in a container",
                &[image, "8:1 /srv /srv"],
                &[disk],
                false,
            ),
            (
                "a mount beside the path",
                &[disk, "0:50 / /srv/my\\040files/v2"],
                &[disk],
                false,
            ),
        ];
        for (case, driver, engine, is_hidden) in cases {
            let found = mounts(driver).hides(Path::new("/srv/my files/v"), &mounts(engine));
            assert_eq!(found, is_hidden, "{case}");
        }
    }

    #[test]
    fn a_container_with_a_mount_at_the_same_path_is_no_driver() {
        let (disk, image) = ("8:1 / /", "0:40 / /");
        let has = |root: &str, path: &str| {
            mounts(&[root, &format!("0:50 / {path}")]).has_mounted(
                "v",
                Path::new(path),
                &mounts(&[disk]),
            )
        };
        assert!(has(disk, "/data") && has(image, "/mnt/v") && !has(image, "/data"));
    }

    #[test]
    fn this_process_is_among_all() {
        assert!(
            Mounts::of(std::process::id())
                .unwrap()
                .has_mount_at(Path::new("/proc"))
        );
        assert!(Mounts::all().any(|one| one.has_mount_at(Path::new("/proc"))));
    }
}
