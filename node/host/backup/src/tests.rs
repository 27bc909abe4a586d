mod damage;
mod files;
mod lab;
mod locks;
mod relayed;
mod servers;

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::Path;
use std::process::{Command, Output};
use std::sync::Arc;

use rustix::fs::{XattrFlags, getxattr, setxattr};
use tempfile::{TempDir, tempdir};
use tokio::runtime::Runtime;

use crate::*;

fn access() -> Access {
    Access {
        passphrase: "correct horse".to_owned(),
        ..Access::default()
    }
}

/// Simulates a member that serves `folder`, without a real network.
fn network(runtime: &Runtime, folder: &Path) -> Network {
    let (handle, folder) = (runtime.handle().clone(), folder.to_owned());
    let connect: Connect = Arc::new(move || {
        let (ours, theirs) = tokio::io::duplex(64 * 1024);
        let folder = folder.clone();
        handle.spawn(async move { serve(Box::new(theirs), &folder).await });
        Box::pin(async move { Ok(Box::new(ours) as Connection) })
    });
    Network {
        runtime: runtime.handle().clone(),
        member: Some(connect),
        patient: false,
        stop: Stop::default(),
        keys: Keys::default(),
    }
}

fn data() -> TempDir {
    let data = tempdir().unwrap();
    let at = |name: &str| data.path().join(name);
    fs::create_dir(at("base")).unwrap();
    fs::write(at("base/rows"), vec![7; 3_000_000]).unwrap();
    fs::write(at("base/empty"), "").unwrap();
    fs::write(at("note"), "first").unwrap();
    symlink("/etc/shadow", at("link")).unwrap();
    // Some file systems that tests run on have no extended attributes.
    let _unsupported = setxattr(at("note"), "user.kept", b"yes", XattrFlags::empty());
    fs::set_permissions(at("base"), fs::Permissions::from_mode(0o700)).unwrap();
    fs::set_permissions(data.path(), fs::Permissions::from_mode(0o750)).unwrap();
    data
}

fn subject(tag: Option<&str>) -> Subject {
    let name = "/shop/data".to_owned();
    let tags = Vec::from_iter(tag.map(str::to_owned));
    let settled = Some(0);
    Subject {
        name,
        tags,
        at: None,
        settled,
    }
}

fn restic_command(repository: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new("restic");
    command
        .args(["--no-cache", "-r"])
        .arg(repository)
        .args(arguments)
        .env("RESTIC_PASSWORD", access().passphrase);
    command
}

fn restic(repository: &Path, arguments: &[&str]) -> Option<Output> {
    let Ok(output) = restic_command(repository, arguments).output() else {
        eprintln!("skipped: restic is not installed");
        return None;
    };
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "restic {arguments:?}: {said}");
    Some(output)
}

fn same(from: &Path, to: &Path) {
    let read = |name: &str| {
        (
            fs::read(from.join(name)).unwrap(),
            fs::read(to.join(name)).unwrap(),
        )
    };
    for name in ["base/rows", "base/empty", "note"] {
        let (old, new) = read(name);
        assert!(old == new, "{name}");
    }
    assert_eq!(
        fs::read_link(to.join("link")).unwrap(),
        Path::new("/etc/shadow")
    );
    assert_eq!(attribute(&from.join("note")), attribute(&to.join("note")));
    for name in ["", "base", "note"] {
        let about = |root: &Path| {
            let about = fs::symlink_metadata(root.join(name)).unwrap();
            (about.mode(), about.uid(), about.gid())
        };
        assert_eq!(about(from), about(to), "{name}");
    }
}

fn attribute(path: &Path) -> Vec<u8> {
    let mut value = vec![0_u8; 16];
    let length = getxattr(path, "user.kept", &mut value[..]).unwrap_or(0);
    value.truncate(length);
    value
}

/// Months of a node's backup operations, against a folder and against another member.
#[test]
fn data_goes_into_a_repository_and_comes_back() {
    let runtime = Runtime::new().unwrap();
    for on_member in [false, true] {
        let kept = tempdir().unwrap();
        let network = network(&runtime, kept.path());
        let address = match on_member {
            true => Address::Node("attic".to_owned()),
            false => Address::Folder(kept.path().to_owned()),
        };
        let open = || Repository::open(&address, &access(), &network);
        assert!(matches!(open(), Err(Fault::Absent(_))));
        Repository::create(&address, &access(), &network).unwrap();
        let data = data();
        let first = open()
            .unwrap()
            .save(data.path(), &subject(Some("due=7")))
            .unwrap();
        assert_eq!(
            (first.files, first.tags.first().map(String::as_str)),
            (4, Some("due=7")),
            "{first:?}"
        );

        fs::write(data.path().join("note"), "second").unwrap();
        let second = open().unwrap().save(data.path(), &subject(None)).unwrap();
        assert!(
            second.added < first.added.max(20_000),
            "{first:?} {second:?}"
        );
        let listed = open().unwrap().backups().unwrap();
        assert_eq!(listed, [first.clone(), second.clone()]);
        assert!(open().unwrap().check(true).unwrap().is_empty());

        let to = tempdir().unwrap();
        let restored = open()
            .unwrap()
            .restore(&second.id, Path::new(""), to.path());
        assert_eq!(restored.unwrap().bytes, 3_000_006);
        same(data.path(), to.path());
        let to = tempdir().unwrap();
        let note = open()
            .unwrap()
            .restore(&first.id, Path::new("/note"), to.path());
        assert_eq!(note.unwrap().files, 1);
        assert_eq!(fs::read_to_string(to.path().join("note")).unwrap(), "first");
        for (id, path) in [("0000", ""), (&*first.id, "absent"), (&*first.id, "../x")] {
            let bad = open().unwrap().restore(id, Path::new(path), to.path());
            assert!(
                matches!(bad, Err(Fault::Unknown(_))),
                "{id} {path}: {bad:?}"
            );
        }

        open().unwrap().remove(&[first.full_id]).unwrap();
        assert_eq!(open().unwrap().backups().unwrap(), [second]);
        assert!(open().unwrap().check(true).unwrap().is_empty());
    }
}

#[test]
fn a_text_is_kept_without_a_file() {
    let runtime = Runtime::new().unwrap();
    let kept = tempdir().unwrap();
    let address = Address::Folder(kept.path().to_owned());
    let network = network(&runtime, kept.path());
    let text = b"hunter2".to_vec();
    let repository = Repository::create(&address, &access(), &network).unwrap();
    let saved = repository
        .save_text(text.clone(), &subject(Some("v1")))
        .unwrap();
    let repository = Repository::open(&address, &access(), &network).unwrap();
    assert_eq!(repository.text(&saved.id).unwrap(), text);
}

#[test]
fn restic_reads_what_is_written_here() {
    let runtime = Runtime::new().unwrap();
    let (kept, to) = (tempdir().unwrap(), tempdir().unwrap());
    let address = Address::Folder(kept.path().to_owned());
    let network = network(&runtime, kept.path());
    let data = data();
    let repository = Repository::create(&address, &access(), &network).unwrap();
    repository.save(data.path(), &subject(None)).unwrap();
    if restic(kept.path(), &["check", "--read-data"]).is_none() {
        return;
    }
    let target = to.path().to_str().unwrap();
    restic(kept.path(), &["restore", "latest", "--target", target]);
    same(data.path(), &to.path().join("shop/data"));
    // Dunlin tolerates and lists a backup that restic wrote.
    restic(kept.path(), &["backup", data.path().to_str().unwrap()]);
    let repository = Repository::open(&address, &access(), &network).unwrap();
    assert_eq!(repository.backups().unwrap().len(), 2);
    assert!(repository.check(true).unwrap().is_empty());
}

#[test]
fn a_backup_is_whole_or_absent() {
    let runtime = Runtime::new().unwrap();
    let kept = tempdir().unwrap();
    let address = Address::Folder(kept.path().to_owned());
    let network = network(&runtime, kept.path());
    let open = || Repository::open(&address, &access(), &network).unwrap();
    Repository::create(&address, &access(), &network).unwrap();
    let missing = open().save(Path::new("/nowhere"), &subject(None));
    assert!(
        matches!(&missing, Err(Fault::Failed(why)) if why.contains("/nowhere")),
        "{missing:?}"
    );
    assert!(open().backups().unwrap().is_empty());

    let data = data();
    let saved = open().save(data.path(), &subject(None)).unwrap();
    let packs = fs::read_dir(kept.path().join("data")).unwrap();
    let packs = packs.flat_map(|folder| fs::read_dir(folder.unwrap().path()).unwrap());
    for pack in packs {
        fs::remove_file(pack.unwrap().path()).unwrap();
    }
    assert!(!open().check(false).unwrap().is_empty());
    let to = tempdir().unwrap();
    let lost = open().restore(&saved.id, Path::new(""), to.path());
    assert!(matches!(lost, Err(Fault::Damaged(_))), "{lost:?}");
    // The next backup rewrites the missing data.
    let again = open().save(data.path(), &subject(None)).unwrap();
    open().restore(&again.id, Path::new(""), to.path()).unwrap();
    same(data.path(), to.path());

    let other = Access {
        passphrase: "wrong".to_owned(),
        ..Access::default()
    };
    let refused = Repository::create(&address, &other, &network);
    assert!(matches!(refused, Err(Fault::Passphrase(_))));
}

/// On a full disk, for example, the partial data must not keep the disk full.
#[test]
fn a_backup_that_fails_leaves_nothing_behind() {
    let runtime = Runtime::new().unwrap();
    let kept = tempdir().unwrap();
    let address = Address::Folder(kept.path().to_owned());
    let network = network(&runtime, kept.path());
    let open = || Repository::open(&address, &access(), &network).unwrap();
    Repository::create(&address, &access(), &network).unwrap();
    let data = data();
    let index = kept.path().join("index");
    fs::remove_dir(&index).unwrap();
    // `/proc` can be listed but not written to.
    symlink("/proc", &index).unwrap();
    let failed = open().save(data.path(), &subject(None));
    assert!(failed.is_err(), "{failed:?}");
    let packs = || {
        let folders = fs::read_dir(kept.path().join("data")).unwrap();
        let files = folders.map(|folder| fs::read_dir(folder.unwrap().path()).unwrap().count());
        files.sum::<usize>()
    };
    assert_eq!(packs(), 0);
    fs::remove_file(&index).unwrap();
    fs::create_dir(&index).unwrap();
    let saved = open().save(data.path(), &subject(None)).unwrap();
    assert!(saved.added > 0 && packs() > 0, "{saved:?}");
}

#[test]
fn passphrases_can_be_copied_by_people() {
    let (one, other) = (new_passphrase().unwrap(), new_passphrase().unwrap());
    assert_ne!(one, other);
    assert_eq!(one.split('-').map(str::len).collect::<Vec<_>>(), [4; 8]);
}

#[test]
fn a_remembered_key_needs_its_passphrase_and_its_key_file() {
    let (runtime, place) = (Runtime::new().unwrap(), tempdir().unwrap());
    let network = network(&runtime, place.path());
    let address = Address::Folder(place.path().to_owned());
    Repository::create(&address, &access(), &network).unwrap();
    let again = Repository::open(&address, &access(), &network).unwrap();
    assert!(again.open.key_id().is_none(), "no key file was decrypted");
    assert_eq!(again.backups().unwrap(), []);
    let other = Access {
        passphrase: "wrong horse".to_owned(),
        ..access()
    };
    let refused = Repository::open(&address, &other, &network);
    assert!(matches!(refused, Err(Fault::Passphrase(_))));
    // Without a key file, the passphrase could not restore a new backup.
    for file in fs::read_dir(place.path().join("keys")).unwrap() {
        fs::remove_file(file.unwrap().path()).unwrap();
    }
    assert!(Repository::open(&address, &access(), &network).is_err());
}
