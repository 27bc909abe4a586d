use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, symlink};
use std::path::Path;

use tempfile::TempDir;
use tokio_util::sync::CancellationToken;

use super::{Copy, Round, Source, Writing, source};
use crate::archive::pack;

fn archive(directory: &Path) -> Vec<u8> {
    let mut bytes = Vec::new();
    pack(directory, &mut bytes).unwrap();
    bytes
}

struct Lab {
    from: TempDir,
    to: TempDir,
    source: Source,
}

impl Lab {
    fn new() -> Self {
        let (from, to) = (TempDir::new().unwrap(), TempDir::new().unwrap());
        let source = source(from.path(), to.path()).unwrap();
        Self { from, to, source }
    }

    fn update(&mut self, round: &Round) -> std::io::Result<bool> {
        self.source
            .scan(round, &mut Copy::open(self.to.path(), true)?)
    }

    /// Updates the copy as if all writers were frozen, and compares it with the original.
    fn check(&mut self, what: &str) {
        self.update(&Round::new(Writing::Frozen(None), &[]))
            .unwrap();
        let (from, to) = (archive(self.from.path()), archive(self.to.path()));
        assert!(from == to, "after {what}");
    }
}

#[test]
fn a_copy_has_what_backups_need() {
    use rustix::fs::{CWD, Mode, XattrFlags, getxattr, mkfifoat, setxattr};
    let mut lab = Lab::new();
    let (from, to) = (lab.from.path().to_owned(), lab.to.path().to_owned());
    let file = File::create(from.join("file")).unwrap();
    file.set_modified(std::time::UNIX_EPOCH).unwrap();
    let set = setxattr(from.join("file"), "trusted.a", b"a", XattrFlags::empty());
    mkfifoat(CWD, from.join("pipe"), Mode::RWXU).unwrap();
    lab.update(&Round::new(Writing::Frozen(None), &[])).unwrap();
    let both = |name| [&from, &to].map(|top| top.join(name).metadata().unwrap());
    let [old, new] = both("file");
    assert_eq!(
        (new.atime(), new.atime_nsec(), new.mtime()),
        (old.ctime(), old.ctime_nsec(), 0)
    );
    let [old, new] = both("pipe");
    assert_eq!(old.mode(), new.mode());
    assert_eq!(
        getxattr(to.join("file"), "trusted.a", &mut [0_u8; 1]).is_ok(),
        set.is_ok()
    );
}

#[test]
fn a_copy_follows_every_kind_of_change() {
    let mut lab = Lab::new();
    let root = lab.from.path().to_owned();
    let at = |name: &str| root.join(name);
    let large: Vec<u8> = (0..700_000_u32).map(|n| (n % 251) as u8).collect();
    fs::create_dir(at("d")).unwrap();
    fs::write(at("d/large"), &large).unwrap();
    fs::write(at("small"), "one").unwrap();
    symlink("small", at("link")).unwrap();
    lab.update(&Round::new(Writing::UntilPause, &[])).unwrap();
    lab.check("nothing");
    let file = File::options().write(true).open(at("d/large")).unwrap();
    file.write_all_at(b"changed", 300_000).unwrap();
    lab.check("a write in the middle");
    file.set_len(100_000).unwrap();
    lab.check("a cut");
    file.set_len(500_000).unwrap();
    lab.check("a longer file");
    file.write_all_at(&[0; 90_000], 0).unwrap();
    lab.check("zeros");
    fs::set_permissions(at("small"), fs::Permissions::from_mode(0o4711)).unwrap();
    lab.check("a mode");
    fs::write(at("new"), "two").unwrap();
    fs::rename(at("new"), at("small")).unwrap();
    lab.check("another file of that name");
    // The files that come back are the same as before, with the same timestamps.
    fs::rename(at("d"), root.with_extension("away")).unwrap();
    lab.check("a directory that goes");
    fs::rename(root.with_extension("away"), at("d")).unwrap();
    lab.check("a directory that comes back");
    fs::rename(at("small"), at("d/small")).unwrap();
    fs::create_dir(at("small")).unwrap();
    lab.check("a directory in place of a file");
    fs::remove_dir(at("small")).unwrap();
    fs::rename(at("d/small"), at("small")).unwrap();
    lab.check("a file in place of a directory");
    fs::remove_file(at("link")).unwrap();
    symlink("/etc", at("link")).unwrap();
    lab.check("another link");
}

#[test]
fn holes_stay_holes() {
    let mut lab = Lab::new();
    let path = lab.from.path().join("sparse");
    let file = File::create(&path).unwrap();
    file.set_len(64 << 20).unwrap();
    file.write_all_at(b"middle", 32 << 20).unwrap();
    lab.check("a sparse file");
    let found = fs::metadata(lab.to.path().join("sparse")).unwrap();
    assert!(found.blocks() * 512 < 1 << 20, "{} blocks", found.blocks());
}

#[test]
fn copying_ends_when_it_is_given_up() {
    let mut lab = Lab::new();
    fs::write(lab.from.path().join("file"), "content").unwrap();
    let cut = CancellationToken::new();
    cut.cancel();
    let error = lab.update(&Round::new(Writing::Frozen(None), &[&cut]));
    assert_eq!(error.unwrap_err().kind(), std::io::ErrorKind::Interrupted);
}
