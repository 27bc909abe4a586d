//! Packs and unpacks archives on this host, and renames their entries in transit. Functions that block on disk I/O run
//! on their own threads.

use std::fs;
use std::io::{self, BufWriter, Read, Write};
use std::path::{Component, Path, PathBuf};

use bytes::Bytes;
use dunlin_files::archive::{
    Output, PIECE, Piece, PieceReader, PieceWriter, Tee, build, finish, open,
};
use tar::{Archive, Builder, EntryType};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::mpsc;

use super::name::Found;

/// The prefix of extended attribute names in archives.
const EXTENDED: &str = "SCHILY.xattr.";

/// A rule for renaming the entries of an archive.
#[derive(Debug, Default)]
pub(super) struct Names {
    /// Whether the first path component is dropped.
    pub(super) has_top: bool,
    /// The new first path component.
    pub(super) name: Option<String>,
}

impl Names {
    /// The new path of an entry. `None` for the destination directory itself, which already exists.
    fn of(&self, path: &Path) -> Option<PathBuf> {
        let parts = path.components();
        let parts = parts.filter(|part| !matches!(part, Component::CurDir | Component::RootDir));
        let mut path = PathBuf::from(self.name.as_deref().unwrap_or_default());
        path.extend(parts.skip(usize::from(self.has_top)));
        (!path.as_os_str().is_empty()).then_some(path)
    }
}

pub(super) fn look(path: &Path) -> Found {
    match fs::metadata(path) {
        Ok(found) if found.is_dir() => Found::Directory,
        Ok(_) => Found::File,
        // A dangling symlink can be copied too.
        Err(_) if path.is_symlink() => Found::File,
        Err(_) => Found::Nothing,
    }
}

/// Packs a file or directory under this name, or without a name the directory's content.
pub(super) fn pack(path: &Path, name: Option<String>, to: mpsc::Sender<Piece>) {
    pipe(to, |builder| {
        if let Some(name) = name {
            return append(builder, path, Path::new(&name));
        }
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            append(builder, &entry.path(), Path::new(&entry.file_name()))?;
        }
        Ok(())
    });
}

fn append(builder: &mut Builder<impl Write>, path: &Path, name: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path)?.is_dir() {
        true => builder.append_dir_all(name, path),
        false => builder.append_path_with_name(path, name),
    }
}

/// Forwards an archive with its entries renamed.
pub(super) fn rename(from: mpsc::Receiver<Piece>, names: &Names, to: mpsc::Sender<Piece>) {
    pipe(to, |builder| {
        let mut archive = open(PieceReader::new(from))?;
        for entry in archive.entries()? {
            pass(&mut entry?, names, builder)?;
        }
        finish(archive)
    });
}

/// Forwards an archive unchanged. A truncated archive ends with an error, because the receiver could otherwise take it
/// as complete.
pub(super) fn check(from: mpsc::Receiver<Piece>, to: mpsc::Sender<Piece>) {
    let mut tee = Tee {
        from: PieceReader::new(from),
        to: PieceWriter(to.clone()),
    };
    let checked = match open(&mut tee) {
        Ok(mut archive) => read_all(&mut archive).and_then(|()| finish(archive)),
        // Forwarded unchecked: container engines can unpack more formats.
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            io::copy(&mut tee, &mut io::sink()).map(drop)
        }
        Err(error) => Err(error),
    };
    if let Err(error) = checked {
        // The receiver may have closed the channel.
        let _gone = to.blocking_send(Err(error));
    }
}

fn read_all(archive: &mut Archive<impl Read>) -> io::Result<()> {
    archive.entries()?.try_for_each(|entry| entry.map(drop))
}

fn pass(
    entry: &mut tar::Entry<'_, impl Read>,
    names: &Names,
    to: &mut Builder<impl Write>,
) -> io::Result<()> {
    let Some(path) = names.of(&entry.path()?) else {
        return Ok(());
    };
    let extended: Vec<(String, Vec<u8>)> = entry
        .pax_extensions()?
        .into_iter()
        .flatten()
        .filter_map(Result::ok)
        .filter_map(|e| Some((e.key().ok()?.to_owned(), e.value_bytes().to_vec())))
        .filter(|(key, _)| key.starts_with(EXTENDED))
        .collect();
    if !extended.is_empty() {
        to.append_pax_extensions(extended.iter().map(|(key, value)| (&**key, &**value)))?;
    }
    let mut header = entry.header().clone();
    let link = entry.link_name()?.map(std::borrow::Cow::into_owned);
    match (header.entry_type(), link) {
        (EntryType::Symlink, Some(link)) => to.append_link(&mut header, path, link),
        // A hard link names another entry, so its target is renamed too.
        (EntryType::Link, Some(link)) => {
            let link = names.of(&link).unwrap_or(link);
            to.append_link(&mut header, path, link)
        }
        _ => {
            header.set_size(entry.size());
            to.append_data(&mut header, path, entry)
        }
    }
}

/// Unpacks an archive into an existing directory. The files belong to the user who runs the command. Existing files
/// stay untouched until the whole archive has arrived.
pub(super) fn unpack(from: mpsc::Receiver<Piece>, directory: &Path) -> io::Result<()> {
    let directory = fs::canonicalize(directory)?;
    let new = directory.join(format!(".dunlin-cp-{}", std::process::id()));
    fs::create_dir(&new)?;
    let unpacked = unpack_new(from, &new).and_then(|()| merge(&new, &directory, &directory));
    let swept = fs::remove_dir_all(&new);
    unpacked.and(swept)
}

fn unpack_new(from: mpsc::Receiver<Piece>, directory: &Path) -> io::Result<()> {
    let mut archive = open(PieceReader::new(from))?;
    archive.set_preserve_permissions(true);
    archive.unpack(directory)?;
    finish(archive)
}

/// Merges a directory's content into another directory, staying below `root`.
fn merge(from: &Path, to: &Path, root: &Path) -> io::Result<()> {
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (new, place) = (entry.path(), to.join(entry.file_name()));
        let is_there = |place: PathBuf| place.is_dir() && place.starts_with(root);
        if entry.file_type()?.is_dir() && fs::canonicalize(&place).is_ok_and(is_there) {
            merge(&new, &place, root)?;
            fs::set_permissions(&place, entry.metadata()?.permissions())?;
        } else {
            fs::rename(new, place)?;
        }
    }
    Ok(())
}

/// Forwards the input in chunks until it ends.
pub(super) async fn take(mut from: impl AsyncRead + Unpin, to: mpsc::Sender<Piece>) {
    loop {
        let mut buffer = vec![0; PIECE];
        let piece = match from.read(&mut buffer).await {
            Ok(0) => return,
            Ok(count) => {
                buffer.truncate(count);
                Ok(Bytes::from(buffer))
            }
            Err(error) => Err(error),
        };
        let last = piece.is_err();
        if to.send(piece).await.is_err() || last {
            return;
        }
    }
}

pub(super) async fn give(
    mut from: mpsc::Receiver<Piece>,
    mut to: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    while let Some(piece) = from.recv().await {
        to.write_all(&piece?).await?;
    }
    to.flush().await
}

/// Builds an archive and streams it to the receiver, which also gets the error if building fails.
fn pipe(
    to: mpsc::Sender<Piece>,
    fill: impl FnOnce(&mut Builder<Output<BufWriter<PieceWriter>>>) -> io::Result<()>,
) {
    let out = BufWriter::with_capacity(PIECE, PieceWriter(to.clone()));
    let built = build(out, |builder| {
        builder.follow_symlinks(false);
        fill(builder)
    });
    if let Err(error) = built {
        // The receiver may have closed the channel.
        let _gone = to.blocking_send(Err(error));
    }
}
