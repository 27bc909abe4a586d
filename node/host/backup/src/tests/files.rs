use std::fs::{File, FileTimes};
use std::os::unix::fs::{FileTypeExt as _, chown};
use std::time::{Duration, UNIX_EPOCH};

use rustix::fs::{CWD, Mode, mkfifoat};

use super::lab::{Lab, settled, until};
use super::*;

/// Writes a file, always with the same mtime.
fn rewrite(file: &Path, text: &str, accessed: u64) {
    fs::write(file, text).unwrap();
    let times = FileTimes::new()
        .set_modified(UNIX_EPOCH)
        .set_accessed(UNIX_EPOCH + Duration::from_secs(accessed));
    File::open(file).unwrap().set_times(times).unwrap();
}

#[test]
fn a_change_that_keeps_size_and_mtime_is_saved() {
    let lab = Lab::new();
    let file = lab.at("small");
    let changed = || {
        file.metadata()
            .map(|about| (about.ctime(), about.ctime_nsec()))
            .unwrap()
    };
    for text in ["old", "new"] {
        let before = changed();
        until("the clock ticks", || {
            rewrite(&file, text, 1);
            changed() != before
        });
        lab.restore(lab.open(), &lab.save(lab.open())).unwrap();
    }
}

#[test]
fn a_copy_is_read_only_where_its_original_has_changed() {
    let lab = Lab::new();
    for (text, changed, expected) in [("one", 1, "one"), ("two", 2, "two"), ("six", 2, "two")] {
        rewrite(&lab.at("small"), text, changed);
        let (saved, to) = (
            lab.open().save_copy(lab.data.path(), &settled()).unwrap(),
            tempdir().unwrap(),
        );
        lab.open()
            .restore(&saved.id, Path::new("small"), to.path())
            .unwrap();
        assert_eq!(
            fs::read_to_string(to.path().join("small")).unwrap(),
            expected
        );
    }
}

#[test]
fn a_file_of_another_node_with_the_same_timestamps_is_read() {
    let lab = Lab::new();
    for node in ["one", "two"] {
        rewrite(&lab.at("small"), node, 1);
        let subject = Subject {
            tags: vec![format!("{}{node}", Subject::OWNER)],
            ..settled()
        };
        let saved = lab.open().save_copy(lab.data.path(), &subject).unwrap();
        let to = tempdir().unwrap();
        lab.open()
            .restore(&saved.id, Path::new("small"), to.path())
            .unwrap();
        assert_eq!(fs::read_to_string(to.path().join("small")).unwrap(), node);
    }
}

#[test]
fn pipes_and_the_attributes_of_the_top_folder_come_back() {
    let (lab, to) = (Lab::new(), tempdir().unwrap());
    mkfifoat(CWD, lab.at("pipe"), Mode::RUSR).unwrap();
    // The version, then the owner, its group, group 33, the mask and the others.
    let acl = [
        2, 0x7_0001, !0, 0x5_0004, !0, 0x5_0008, 33, 0x5_0010, !0, 0x20, !0,
    ]
    .map(u32::to_le_bytes)
    .concat();
    let mut set = Vec::new();
    for name in [
        "user.a",
        "trusted.b",
        "security.NTACL",
        "system.posix_acl_access",
    ] {
        for file in ["", "small"] {
            match setxattr(lab.at(file), name, &acl, XattrFlags::empty()) {
                Ok(()) => set.push((file, name)),
                Err(error) => eprintln!("skipped: {name} cannot be set: {error}"),
            }
        }
    }
    let saved = lab.save(lab.open());
    lab.open()
        .restore(&saved.id, Path::new(""), to.path())
        .unwrap();
    assert!(
        to.path()
            .join("pipe")
            .metadata()
            .unwrap()
            .file_type()
            .is_fifo()
    );
    for (file, name) in set {
        let mut value = vec![0_u8; acl.len()];
        getxattr(to.path().join(file), name, &mut value[..]).unwrap();
        assert_eq!(value, acl, "{name} of '{file}'");
    }
}

#[test]
fn a_path_comes_with_its_parents_and_its_logs() {
    let lab = Lab::new();
    fs::create_dir_all(lab.at("users/one")).unwrap();
    for name in ["db", "db-wal", "db-other"] {
        fs::write(lab.at("users/one").join(name), name).unwrap();
    }
    fs::set_permissions(lab.at("users"), fs::Permissions::from_mode(0o710)).unwrap();
    let _not_root = chown(lab.at("users"), Some(33), Some(33));
    let saved = lab.save(lab.open());
    for (path, files) in [("users/one/db", 2), ("/users/one/", 3)] {
        let to = tempdir().unwrap();
        let restored = lab
            .open()
            .restore_with_parents(&saved.id, Path::new(path), to.path());
        assert_eq!(restored.unwrap().files, files);
        assert_eq!(
            fs::read(to.path().join("users/one/db-wal")).unwrap(),
            b"db-wal"
        );
        let about = |top: &TempDir| {
            top.path()
                .join("users")
                .metadata()
                .map(|it| (it.mode(), it.uid()))
                .unwrap()
        };
        assert_eq!(about(&to), about(&lab.data));
    }
}
