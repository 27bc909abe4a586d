//! Packs a directory into an archive.

use std::collections::BTreeSet;
use std::ffi::CString;
use std::fs::File;
use std::io::{self, Read as _, Write};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use data_encoding::BASE64_NOPAD;
use dunlin_state::model::HostVolume;
use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, openat, readlinkat, statat};
use rustix::io::Errno;
use tar::{Builder, EntryType, Header};

use super::tree::extended;
use super::{ENCODED, EXTENDED, MAX_DEPTH, build, build_part};

/// Writes everything below `root` as an archive. Returns the number of skipped entries: those that are not files,
/// directories or symbolic links, such as sockets and devices.
///
/// # Errors
/// When an entry cannot be read or the archive cannot be written. The archive then has no end marker.
pub fn pack(root: &Path, out: impl Write) -> io::Result<u64> {
    pack_as(Path::new(""), root, out)
}

/// Like [`pack`], but puts all entries below a directory called `name`.
///
/// # Errors
/// As for [`pack`].
pub fn pack_as(name: &Path, root: &Path, out: impl Write) -> io::Result<u64> {
    build(out, |builder| pack_root(builder, name, root))
}

/// Like [`pack_as`], but without the end marker.
///
/// # Errors
/// As for [`pack`].
pub fn pack_part(name: &Path, root: &Path, out: impl Write) -> io::Result<u64> {
    build_part(out, |builder| pack_root(builder, name, root))
}

fn pack_root(builder: &mut Builder<impl Write>, name: &Path, root: &Path) -> io::Result<u64> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let directory = rustix::fs::open(root, flags, Mode::empty())?;
    let mut skipped = 0;
    // The owner of the volume's root directory matters too, because programs write there.
    let file = File::from(directory.try_clone()?);
    pack_extended(builder, &file)?;
    let mut own = header(EntryType::Directory, &file)?;
    let shown = if name.as_os_str().is_empty() {
        Path::new(".")
    } else {
        name
    };
    builder.append_data(&mut own, shown, io::empty())?;
    pack_directory(builder, &directory, name, 0, &mut skipped)?;
    Ok(skipped)
}

/// The names in a directory that belong to its data, sorted.
pub(crate) fn names(directory: &OwnedFd) -> io::Result<BTreeSet<CString>> {
    let mut names = BTreeSet::new();
    for entry in Dir::read_from(directory)? {
        let name = entry?.file_name().to_owned();
        if !matches!(name.to_bytes(), b"." | b"..")
            && name.to_bytes() != HostVolume::REPLACED.as_bytes()
        {
            names.insert(name);
        }
    }
    Ok(names)
}

fn pack_directory(
    builder: &mut Builder<impl Write>,
    directory: &OwnedFd,
    path: &Path,
    depth: usize,
    skipped: &mut u64,
) -> io::Result<()> {
    // Sorted, so that the same content gives the same archive.
    for name in names(directory)? {
        let below = path.join(std::ffi::OsStr::from_bytes(name.to_bytes()));
        let stat = match statat(directory, name.as_c_str(), AtFlags::SYMLINK_NOFOLLOW) {
            Ok(stat) => stat,
            // The entry was deleted in the meantime.
            Err(Errno::NOENT) => continue,
            Err(error) => return Err(error.into()),
        };
        match FileType::from_raw_mode(stat.st_mode) {
            FileType::Directory if depth >= MAX_DEPTH => {
                let text = format!(
                    "{} is more than {MAX_DEPTH} directories deep",
                    below.display()
                );
                return Err(io::Error::other(text));
            }
            FileType::Directory => {
                let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                let inner = openat(directory, name.as_c_str(), flags, Mode::empty())?;
                let file = File::from(inner);
                pack_extended(builder, &file)?;
                let mut header = header(EntryType::Directory, &file)?;
                builder.append_data(&mut header, &below, io::empty())?;
                pack_directory(builder, &file.into(), &below, depth + 1, skipped)?;
            }
            FileType::RegularFile => {
                let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
                let file = File::from(openat(directory, name.as_c_str(), flags, Mode::empty())?);
                pack_file(builder, &file, below)?;
            }
            FileType::Symlink => {
                let target = readlinkat(directory, name.as_c_str(), Vec::new())?;
                let mut header = Header::new_gnu();
                header.set_entry_type(EntryType::Symlink);
                header.set_size(0);
                header.set_mode(0o777);
                header.set_uid(stat.st_uid.into());
                header.set_gid(stat.st_gid.into());
                let target = std::ffi::OsStr::from_bytes(target.to_bytes());
                builder.append_link(&mut header, &below, target)?;
            }
            _ => *skipped += 1,
        }
    }
    Ok(())
}

/// Packs a file. If it grows or shrinks while it is read, it keeps its initial size in the archive.
fn pack_file(builder: &mut Builder<impl Write>, file: &File, path: PathBuf) -> io::Result<()> {
    pack_extended(builder, file)?;
    let mut header = header(EntryType::Regular, file)?;
    let size = header.size()?;
    let content = file.take(size).chain(io::repeat(0)).take(size);
    builder.append_data(&mut header, path, content)
}

/// Writes the extended attributes of the entry that follows.
fn pack_extended(builder: &mut Builder<impl Write>, file: &File) -> io::Result<()> {
    let extended = extended(file)?.into_iter();
    let extended: Vec<(String, Vec<u8>)> = extended
        .flat_map(|(name, value)| match value.contains(&b'\n') {
            true => vec![
                (
                    format!("{ENCODED}{name}"),
                    BASE64_NOPAD.encode(&value).into_bytes(),
                ),
                (format!("{EXTENDED}{name}"), value),
            ],
            false => vec![(format!("{EXTENDED}{name}"), value)],
        })
        .collect();
    match extended.is_empty() {
        true => Ok(()),
        false => builder.append_pax_extensions(extended.iter().map(|(n, v)| (&**n, &**v))),
    }
}

fn header(kind: EntryType, file: &File) -> io::Result<Header> {
    let metadata = file.metadata()?;
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(metadata.mode() & 0o7777);
    header.set_uid(metadata.uid().into());
    header.set_gid(metadata.gid().into());
    header.set_mtime(u64::try_from(metadata.mtime()).unwrap_or(0));
    let regular = kind == EntryType::Regular;
    header.set_size(if regular { metadata.len() } else { 0 });
    Ok(header)
}
