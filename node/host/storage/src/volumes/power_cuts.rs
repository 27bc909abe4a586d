//! Cuts the power at each step of a replacement. A copy of a mounted image has only what has reached its device.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::{fs, io};

use dunlin_state::model::{HostLayout, HostVolume, VolumeId};
use tempfile::TempDir;

use super::{PathError, VolumeRoot};
use crate::archive::list;

thread_local! {
    static STEPS_LEFT: Cell<usize> = const { Cell::new(usize::MAX) };
}

pub(super) fn count_down() -> io::Result<()> {
    STEPS_LEFT.set(
        STEPS_LEFT
            .get()
            .checked_sub(1)
            .ok_or(io::ErrorKind::Interrupted)?,
    );
    Ok(())
}

/// The daemon's disk `a`, and a data disk `b`.
struct Host(TempDir);

impl Host {
    fn new() -> Option<Self> {
        let host = Self(TempDir::new().unwrap());
        let is_made = host.run("for d in a b; do mkdir $d; truncate -s 400M $d.img; /sbin/mkfs.ext4 -q $d.img; mount -o loop,noinit_itable $d.img $d; done");
        if !is_made {
            eprintln!("skipped: needs root, loop devices and mkfs.ext4");
        }
        is_made.then_some(host)
    }

    fn run(&self, script: &str) -> bool {
        Command::new("sh")
            .args(["-ec", script])
            .current_dir(&self.0)
            .status()
            .unwrap()
            .success()
    }

    fn volume(&self, folder: &str) -> (VolumeRoot, VolumeId, HostLayout) {
        let path = self.0.path().join(folder).display().to_string();
        let volume = VolumeId::new("shop", &HostVolume::name_of(&path, false), None).unwrap();
        let spared = Some([format!("{path}/deploy/.env")].into());
        (
            VolumeRoot::below(&self.0.path().join("a/daemon")),
            volume,
            HostLayout {
                path,
                spared,
                ..HostLayout::default()
            },
        )
    }

    fn fill(&self, folder: &Path, text: &str) {
        assert!(self.run(&format!("mkdir -p {0}/deploy; cd {0}; for f in rows {text} deploy/.env deploy/rows; do printf {text} >$f; done; sync -f .", folder.display())));
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.run("umount -q a b");
    }
}

fn texts(folder: &Path) -> BTreeMap<&'static str, String> {
    let names = ["rows", "old", "new", "deploy/.env", "deploy/rows"].into_iter();
    names
        .filter_map(|name| Some((name, fs::read_to_string(folder.join(name)).ok()?)))
        .collect()
}

#[test]
fn a_replacement_survives_a_power_cut_at_each_step() {
    let Some(host) = Host::new() else { return };
    let expected = |all: &[(&'static str, &str)]| {
        BTreeMap::from_iter(all.iter().map(|(name, text)| (*name, text.to_string())))
    };
    // The kernel may or may not have written the last renames by itself.
    for (folder, asides, flush) in [
        ("a/data", "a", ":"),
        ("a/data", "a", "sync -f a"),
        ("b", "b/.dunlin-replaced", ":"),
        ("b", "b/.dunlin-replaced", "sync -f b"),
    ] {
        for steps in 0.. {
            assert!(host.run("rm -rf a/* b/* b/.dunlin*"));
            let (root, volume, layout) = host.volume(folder);
            host.fill(Path::new(&layout.path), "old");
            host.fill(&root.place(&volume), "new");
            STEPS_LEFT.set(steps);
            let has_ended = root.publish(&volume, &layout, "").is_ok();
            STEPS_LEFT.set(usize::MAX);
            assert!(host.run(&format!("{flush}; for d in a b; do cp $d.img cut; umount $d; mv cut $d.img; mount -o loop,noinit_itable $d.img $d; done")));

            root.prepare().unwrap();
            root.open_at_path(&volume, &layout, true).unwrap();
            assert_eq!(
                texts(Path::new(&layout.path)),
                expected(&[
                    ("rows", "new"),
                    ("new", "new"),
                    ("deploy/rows", "new"),
                    ("deploy/.env", "old")
                ]),
                "{folder} {steps}"
            );
            let mut kept = list(&host.0.path().join(asides)).unwrap();
            kept.retain(|path| path.to_string_lossy().contains(".before-"));
            assert_eq!(
                Vec::from_iter(kept.iter().map(|aside| texts(aside))),
                [expected(&[
                    ("rows", "old"),
                    ("old", "old"),
                    ("deploy/rows", "old")
                ])],
                "{folder} {steps}"
            );
            if has_ended {
                assert!(steps > 10);
                break;
            }
        }
    }
}

#[test]
fn neither_a_bare_mount_point_nor_a_new_disk_passes_for_the_data() {
    let Some(host) = Host::new() else { return };
    let (root, volume, layout) = host.volume("b");
    root.open_at_path(&volume, &layout, false).unwrap();
    for (change, is_same) in [
        ("umount b", false),
        ("mount -o loop b.img b", true),
        (
            "umount b; truncate -s 9M c.img; /sbin/mkfs.ext4 -q c.img; mount -o loop c.img b",
            false,
        ),
    ] {
        assert!(host.run(change));
        for result in [
            root.open_at_path(&volume, &layout, true),
            root.check_path(&volume),
        ] {
            assert!(
                matches!(
                    (&result, is_same),
                    (Ok(()), true) | (Err(PathError::OtherDisk(..)), false)
                ),
                "{change}: {result:?}"
            );
        }
    }
}
