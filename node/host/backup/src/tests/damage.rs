use std::slice::from_ref;

use super::lab::{Lab, noise};
use super::*;
use crate::store::Kind;

fn flip(file: &Path, at: impl Fn(usize) -> usize) {
    let mut bytes = fs::read(file).unwrap();
    let at = at(bytes.len());
    bytes[at] ^= 1;
    fs::write(file, bytes).unwrap();
}

fn names(texts: &[String], file: &Path) -> bool {
    texts
        .concat()
        .contains(file.file_name().unwrap().to_str().unwrap())
}

#[test]
fn a_bad_snapshot_file_is_skipped_and_named() {
    let lab = Lab::new();
    let lost = lab.save(lab.open());
    let file = lab.files(Kind::Snapshot).remove(0);
    fs::write(&file, "").unwrap();
    let (saved, open) = (lab.save(lab.open()), lab.open());
    assert_eq!(open.backups().unwrap(), from_ref(&saved));
    assert!(names(&open.skipped(), &file) && names(&open.check(false).unwrap(), &file));
    lab.restore(lab.open(), &saved).unwrap();
    for refused in [lab.restore(lab.open(), &lost), open.remove(&[saved.id])] {
        assert!(names(&[refused.unwrap_err().to_string()], &file));
    }
    open.remove(&[lost.id]).unwrap();
    assert_eq!(open.check(true), Ok(vec![]));
}

#[test]
fn a_bad_key_file_does_not_hide_the_others() {
    let lab = Lab::new();
    for digit in 0..10 {
        fs::write(
            lab.kept
                .path()
                .join("keys")
                .join(digit.to_string().repeat(64)),
            "",
        )
        .unwrap();
    }
    assert_eq!(lab.open().backups(), Ok(vec![]));
}

#[test]
fn a_bad_index_file_blocks_nothing_and_is_rebuilt() {
    let lab = Lab::new();
    let saved = lab.save(lab.open());
    let file = lab.files(Kind::Index).remove(0);
    fs::write(&file, "").unwrap();
    lab.restore(lab.read_only(), &saved).unwrap();
    assert!(names(&lab.read_only().check(false).unwrap(), &file));
    assert_eq!(lab.save(lab.open()).added, 0);
    restic(lab.kept.path(), &["check", "--read-data"]);

    fs::remove_file(&lab.files(Kind::Index)[0]).unwrap();
    assert!(
        lab.open()
            .check(false)
            .unwrap()
            .concat()
            .contains("repaired")
    );
    assert_eq!(lab.open().check(true), Ok(vec![]));

    flip(&lab.files(Kind::Index)[0], |length| length / 2);
    lab.restore(lab.append_only(), &lab.save(lab.append_only()))
        .unwrap();
}

#[test]
fn damaged_data_is_written_again() {
    let harms: [fn(&Path); 4] = [
        |pack| flip(pack, |length| length / 3),
        |pack| flip(pack, |length| length - 10),
        |pack| fs::write(pack, &fs::read(pack).unwrap()[..100]).unwrap(),
        |pack| fs::remove_file(pack).unwrap(),
    ];
    for (number, harm) in harms.iter().enumerate() {
        // The larger pack has the files, the smaller one the folders.
        for (pack, is_append_only) in [(0, false), (1, false), (0, true), (1, true)] {
            println!("harm {number} to pack {pack}; append-only: {is_append_only}");
            let lab = Lab::new();
            let open = || {
                if is_append_only {
                    lab.append_only()
                } else {
                    lab.open()
                }
            };
            let first = lab.save(open());
            let pack = lab.files(Kind::Pack).remove(pack);
            harm(&pack);
            assert!(names(&open().check(true).unwrap(), &pack));
            let second = lab.save(open());
            lab.restore(open(), &second).unwrap();
            lab.open().remove(&[first.id]).unwrap();
            lab.restore(open(), &second).unwrap();
            assert_eq!(lab.open().check(true), Ok(vec![]));
            if number == 0 {
                restic(lab.kept.path(), &["check", "--read-data"]);
            }
        }
    }
}

#[test]
fn a_backup_finds_damaged_folders_without_a_check() {
    let lab = Lab::new();
    lab.save(lab.open());
    flip(&lab.files(Kind::Pack)[1], |_| 50);
    lab.restore(lab.open(), &lab.save(lab.open())).unwrap();
}

#[test]
fn a_failed_restore_names_the_damaged_files() {
    let lab = Lab::new();
    let saved = lab.save(lab.open());
    flip(&lab.files(Kind::Pack)[0], |length| length / 2);
    for open in [Lab::read_only, Lab::open] {
        let why = lab.restore(open(&lab), &saved).unwrap_err().to_string();
        assert!(why.contains("lacks data of \"large\". "), "{why}");
        let to = tempdir().unwrap();
        open(&lab)
            .restore(&saved.id, Path::new("small"), to.path())
            .unwrap();
        assert_eq!(fs::read(to.path().join("small")).unwrap(), b"small");
        let advice = [
            "restore",
            &saved.id,
            "--exclude",
            "large",
            "--target",
            to.path().to_str().unwrap(),
        ];
        if restic(lab.kept.path(), &advice).is_some() {
            assert_eq!(
                fs::read(to.path().join("shop/data/small")).unwrap(),
                b"small"
            );
        }
    }
    lab.save(lab.open());
    lab.restore(lab.open(), &saved)
        .expect("the new backup has healed the old one");
}

/// A program that prunes without a lock may mark the data of a backup in progress.
#[test]
fn data_that_is_marked_for_deletion_is_restored() {
    let lab = Lab::new();
    let saved = lab.save(lab.open());
    let file = lab.files(Kind::Snapshot).remove(0);
    let snapshot = fs::read(&file).unwrap();
    lab.open().remove(from_ref(&saved.id)).unwrap();
    fs::write(file, snapshot).unwrap();
    assert_eq!(lab.open().index().unwrap().used().count(), 0);
    lab.restore(lab.read_only(), &saved).unwrap();

    // The next prune lists the data again, in the only list that restic reads.
    lab.open().remove(&["0".repeat(8)]).unwrap();
    let repository = lab.open();
    let mut listed = 0;
    for file in lab.files(Kind::Index) {
        let bytes = fs::read(file).unwrap();
        let index: serde_json::Value = repository.locks.cipher.parse(&bytes).unwrap();
        listed += index["packs"].as_array().unwrap().len();
    }
    assert!(listed > 0);
    assert_eq!(listed, lab.files(Kind::Pack).len());
    assert!(repository.check(true).unwrap().is_empty());
}

#[test]
fn a_restore_says_that_the_disk_is_full() {
    let (lab, to) = (Lab::new(), tempdir().unwrap());
    fs::write(lab.at("large"), noise(200_000)).unwrap();
    let (saved, open) = (lab.save(lab.open()), lab.open());
    let mounted = Command::new("mount")
        .args(["-t", "tmpfs", "-o", "size=64k", "tmpfs"])
        .arg(to.path())
        .output();
    if !mounted.is_ok_and(|mounted| mounted.status.success()) {
        return eprintln!("skipped: this user cannot mount a small disk");
    }
    let failed = open.restore(&saved.id, Path::new(""), to.path());
    Command::new("umount")
        .arg("-l")
        .arg(to.path())
        .status()
        .unwrap();
    let why = failed.unwrap_err().to_string();
    assert!(
        why.contains("is full: the restore needs up to 1 MiB"),
        "{why}"
    );
}
