use std::fs;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _, symlink};

use rustix::fs::{XattrFlags, fgetxattr, fsetxattr};
use tar::{Builder, EntryType, Header};
use tempfile::TempDir;

use super::*;

fn entry(kind: EntryType, path: &str, link: &str) -> Vec<u8> {
    let mut header = Header::new_gnu();
    // Write the raw bytes, as a hostile writer would, because the library validates its input.
    let raw = header.as_mut_bytes();
    raw[..path.len()].copy_from_slice(path.as_bytes());
    raw[157..157 + link.len()].copy_from_slice(link.as_bytes());
    header.set_entry_type(kind);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(0);
    header.set_cksum();
    let mut builder = Builder::new(Vec::new());
    builder.append(&header, std::io::empty()).unwrap();
    builder.into_inner().unwrap()
}

#[test]
fn what_is_packed_comes_out_as_it_was() {
    let (from, to) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let deep = "d".repeat(120);
    fs::create_dir_all(from.path().join(&deep).join("empty")).unwrap();
    fs::write(from.path().join(&deep).join("x".repeat(90)), b"content").unwrap();
    fs::write(from.path().join("run"), b"#!/bin/sh\n").unwrap();
    let mode = fs::Permissions::from_mode(0o750);
    fs::set_permissions(from.path().join("run"), mode).unwrap();
    symlink("run", from.path().join("link")).unwrap();
    let _socket = std::os::unix::net::UnixListener::bind(from.path().join("socket")).unwrap();
    let mut bytes = Vec::new();
    assert_eq!(pack(from.path(), &mut bytes).unwrap(), 1, "the socket");
    unpack(&bytes[..], to.path()).unwrap();
    let content = fs::read(to.path().join(&deep).join("x".repeat(90))).unwrap();
    assert_eq!(content, b"content");
    assert!(to.path().join(&deep).join("empty").is_dir());
    let mode = fs::metadata(to.path().join("run")).unwrap().permissions();
    assert_eq!(mode.mode() & 0o7777, 0o750);
    let link = fs::read_link(to.path().join("link")).unwrap();
    assert_eq!(link.to_str(), Some("run"));
    let mut again = Vec::new();
    fs::remove_file(from.path().join("socket")).unwrap();
    pack(from.path(), &mut again).unwrap();
    assert_eq!(bytes, again, "the same content gives the same archive");
}

#[test]
fn what_reaches_outside_is_refused() {
    let outside = TempDir::new().unwrap();
    let there = outside.path().join("there");
    let absolute = there.to_str().unwrap();
    let cases = [
        (EntryType::Regular, "../there", ""),
        (EntryType::Regular, "a/../../there", ""),
        (EntryType::Regular, absolute, ""),
        (EntryType::Directory, "..", ""),
        (EntryType::Link, "link", "/etc/passwd"),
        (EntryType::Link, "link", "../../etc/passwd"),
        (EntryType::Char, "null", ""),
        (EntryType::Block, "disk", ""),
    ];
    for (kind, path, link) in cases {
        let root = outside.path().join("root");
        fs::create_dir_all(&root).unwrap();
        let refused = unpack(&entry(kind, path, link)[..], &root);
        assert!(refused.is_err(), "{kind:?} {path} -> {link}");
        assert!(!there.exists(), "{kind:?} {path} -> {link}");
        fs::remove_dir_all(&root).unwrap();
    }
}

/// Symbolic links may point anywhere, because they are resolved in the container. Entries that go through a link are
/// refused.
#[test]
fn links_are_kept_and_never_followed() {
    let outside = TempDir::new().unwrap();
    let there = outside.path().join("there");
    fs::create_dir(&there).unwrap();
    let mode = fs::Permissions::from_mode(0o700);
    fs::set_permissions(&there, mode).unwrap();
    let target = there.to_str().unwrap();
    let link = entry(EntryType::Symlink, "link", target);
    // Without the two blocks that end an archive.
    let begun = &link[..link.len() - 1024];
    for (kind, path, to) in [
        (EntryType::Regular, "link/file", ""),
        (EntryType::Directory, "link", ""),
        (EntryType::Directory, "link/deeper", ""),
        (EntryType::Symlink, "link/other", "x"),
        (EntryType::Link, "file", "link/x"),
    ] {
        let root = TempDir::new().unwrap();
        let archive = [begun, &entry(kind, path, to)].concat();
        assert!(
            unpack(&archive[..], root.path()).is_err(),
            "{kind:?} {path}"
        );
        assert_eq!(fs::read_dir(&there).unwrap().count(), 0, "{kind:?} {path}");
        let mode = fs::metadata(&there).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o700, "{kind:?} {path}");
    }
    let root = TempDir::new().unwrap();
    let archive = [begun, &entry(EntryType::Link, "again", "link")].concat();
    unpack(&archive[..], root.path()).unwrap();
    let again = fs::read_link(root.path().join("again")).unwrap();
    assert_eq!(again, there);
}

/// A container that does not run as root must find its volume's owner and mode unchanged.
#[test]
fn a_volume_keeps_what_is_said_of_its_own_directory() {
    let (from, to) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let mode = fs::Permissions::from_mode(0o2750);
    fs::set_permissions(from.path(), mode).unwrap();
    let root = rustix::process::geteuid().is_root();
    if root {
        std::os::unix::fs::chown(from.path(), Some(999), Some(998)).unwrap();
    }
    let mut bytes = Vec::new();
    pack(from.path(), &mut bytes).unwrap();
    unpack(&bytes[..], to.path()).unwrap();
    let found = fs::metadata(to.path()).unwrap();
    assert_eq!(found.mode() & 0o7777, 0o2750);
    assert!(!root || (found.uid(), found.gid()) == (999, 998));
    // An archive without an entry for the root directory.
    let bare = TempDir::new().unwrap();
    unpack(&entry(EntryType::Regular, "a", "")[..], bare.path()).unwrap();
    let found = fs::metadata(bare.path()).unwrap();
    assert_eq!(found.mode() & 0o7777, 0o755);
}

#[test]
fn sparse_files_pipes_and_attributes_are_kept() {
    let (from, to) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let sparse = fs::File::create(from.path().join("sparse")).unwrap();
    sparse.set_len(8 << 20).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&sparse, b"end", (8 << 20) - 3).unwrap();
    let set = fsetxattr(&sparse, "user.origin", b"here", XattrFlags::empty());
    let mut bytes = Vec::new();
    pack(from.path(), &mut bytes).unwrap();
    let end = bytes.len() - 1024;
    bytes.splice(end.., entry(EntryType::Fifo, "pipe", ""));
    unpack(&bytes[..], to.path()).unwrap();
    let path = to.path().join("sparse");
    let found = fs::metadata(&path).unwrap();
    assert_eq!(found.len(), 8 << 20);
    assert!(found.blocks() * 512 < 1 << 20, "{} blocks", found.blocks());
    assert!(fs::read(&path).unwrap().ends_with(b"\0end"));
    let kind = fs::metadata(to.path().join("pipe")).unwrap().file_type();
    assert!(kind.is_fifo());
    // The test's file system may not support extended attributes.
    if set.is_ok() {
        let mut value = [0; 16];
        let count = fgetxattr(fs::File::open(path).unwrap(), "user.origin", &mut value[..]);
        assert_eq!(&value[..count.unwrap()], b"here");
    } else {
        eprintln!("skipped: this file system has no extended attributes");
    }
}

fn why(archive: &[u8]) -> String {
    let root = TempDir::new().unwrap();
    unpack(archive, root.path()).unwrap_err().to_string()
}

#[test]
fn damaged_archives_are_errors() {
    let noise: Vec<u8> = (0..4_096u32).map(|n| (n * 7 % 251) as u8).collect();
    assert!(why(&noise).contains("not a tar archive"), "{}", why(&noise));
    assert!(why(b"").contains("no archive has come"), "{}", why(b""));
    let gzip = why(b"\x1f\x8b\x08\0\0\0\0\0");
    assert!(gzip.contains("gzip -dc"), "{gzip}");
}

#[test]
fn an_archive_that_is_cut_anywhere_is_refused() {
    let from = TempDir::new().unwrap();
    for name in ["a", "b", "c"] {
        fs::write(from.path().join(name), name.repeat(700)).unwrap();
    }
    let mut whole = Vec::new();
    pack(from.path(), &mut whole).unwrap();
    for length in (0..whole.len()).step_by(128).skip(1) {
        let why = why(&whole[..length]);
        assert!(why.contains("the archive is cut"), "{length}: {why}");
    }
    let to = TempDir::new().unwrap();
    unpack(&whole[..], to.path()).unwrap();
}

/// A file that cannot be read, and an output that is full.
#[test]
fn an_archive_that_fails_has_no_end() {
    let mut written = Vec::new();
    let failed = build(&mut written, |builder| {
        let mut header = Header::new_gnu();
        header.set_size(3);
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        builder.append_data(&mut header, "a", &b"abc"[..])?;
        Err::<(), _>(std::io::Error::other("the disk is broken"))
    });
    assert_eq!(failed.unwrap_err().to_string(), "the disk is broken");
    assert_eq!(written.len(), 1024, "one entry");
    assert!(why(&written).contains("is cut"));
}

/// Tests the common archivers that are installed on this host.
#[test]
fn archives_of_other_programs_are_taken() {
    let from = TempDir::new().unwrap();
    fs::create_dir(from.path().join("below")).unwrap();
    fs::write(from.path().join("below/file"), "content").unwrap();
    let mut taken = 0;
    for words in [
        &["tar", "-c"][..],
        &["tar", "--format=pax", "-c"],
        &["tar", "--format=ustar", "-c"],
        &["tar", "--sparse", "-b1", "-c"],
        &["busybox", "tar", "-c"],
        &["bsdtar", "-c"],
    ] {
        let mut command = std::process::Command::new(words[0]);
        command.args(&words[1..]).args(["-f", "-", "-C"]);
        let Ok(made) = command.arg(from.path()).arg(".").output() else {
            continue;
        };
        let to = TempDir::new().unwrap();
        unpack(&made.stdout[..], to.path()).unwrap_or_else(|why| panic!("{words:?}: {why}"));
        let content = fs::read(to.path().join("below/file")).unwrap();
        assert_eq!(content, b"content", "{words:?}");
        taken += 1;
    }
    assert!(taken >= 4, "every host has GNU tar");
}

#[test]
fn more_directories_than_fit_in_memory_keep_their_attributes() {
    let (from, to) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let folders = ["a/1", "a/2", "a/3", "a", "b/1/x", "b/1", "b", "c"];
    for folder in folders {
        let path = from.path().join(folder);
        fs::create_dir_all(&path).unwrap();
        fs::write(path.join("z"), folder).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o750)).unwrap();
        let opened = fs::File::open(&path).unwrap();
        opened.set_modified(std::time::UNIX_EPOCH).unwrap();
    }
    let mut archive = Vec::new();
    pack(from.path(), &mut archive).unwrap();
    unpack::unpack_within(&archive[..], to.path(), 3).unwrap();
    for folder in folders {
        let path = to.path().join(folder);
        let found = fs::metadata(&path).unwrap();
        assert_eq!(
            (found.mode() & 0o777, found.mtime()),
            (0o750, 0),
            "{folder}"
        );
        assert_eq!(fs::read_to_string(path.join("z")).unwrap(), folder);
    }
}

#[test]
fn an_attribute_with_a_line_break_comes_back() {
    let [from, to] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (file, flags) = (from.path().join("file"), XattrFlags::empty());
    fs::write(&file, "").unwrap();
    if rustix::fs::setxattr(&file, "user.note", b"one\ntwo", flags).is_err() {
        return eprintln!("skipped: needs extended attributes");
    }
    let mut archive = Vec::new();
    pack(from.path(), &mut archive).unwrap();
    unpack(&archive[..], to.path()).unwrap();
    let mut value = [0; 7];
    rustix::fs::getxattr(to.path().join("file"), "user.note", &mut value).unwrap();
    assert_eq!(&value, b"one\ntwo");
}
