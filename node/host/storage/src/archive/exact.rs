//! Sends a restored backup to another node, with all that tar loses: pipes, exact times, and every extended attribute.
//!
//! Each entry is a line of JSON, which a file's content follows. A directory comes after its entries, so the root ends
//! the stream.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, BufRead, Read as _, Write};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::Path;

use rustix::fs::Timespec;
use serde::{Deserialize, Serialize};

use super::is_backed_up;
use super::tree::{Attributes, Tree};

const MAX_LINE: u64 = 4 << 20;

#[derive(Serialize, Deserialize)]
struct Entry {
    path: Vec<OsString>,
    kind: Kind,
    mode: u32,
    owner: [u32; 2],
    modified: (i64, i64),
    extended: Vec<(String, Vec<u8>)>,
}

#[derive(Serialize, Deserialize)]
enum Kind {
    File { bytes: u64 },
    Link { target: OsString },
    Pipe,
    Directory,
}

/// Writes everything below `root`, which no other program may change meanwhile.
pub fn send(root: &Path, to: &mut impl Write) -> io::Result<()> {
    send_entry(root, Vec::new(), to)
}

fn send_entry(place: &Path, path: Vec<OsString>, to: &mut impl Write) -> io::Result<()> {
    let about = fs::symlink_metadata(place)?;
    let (kind, file) = if about.is_dir() {
        for inner in fs::read_dir(place)? {
            let inner = inner?;
            send_entry(
                &inner.path(),
                [&path[..], &[inner.file_name()]].concat(),
                to,
            )?;
        }
        (Kind::Directory, Some(File::open(place)?))
    } else if about.is_file() {
        (Kind::File { bytes: about.len() }, Some(File::open(place)?))
    } else if about.file_type().is_fifo() {
        (Kind::Pipe, None)
    } else if about.is_symlink() {
        (
            Kind::Link {
                target: fs::read_link(place)?.into(),
            },
            None,
        )
    } else {
        return Ok(());
    };
    let extended = match &file {
        Some(file) => Attributes::of(file)?.extended,
        None => Vec::new(),
    };
    let entry = Entry {
        path,
        kind,
        mode: about.mode(),
        owner: [about.uid(), about.gid()],
        modified: (about.mtime(), about.mtime_nsec()),
        extended,
    };
    serde_json::to_writer(&mut *to, &entry)?;
    to.write_all(b"\n")?;
    match file.filter(|_| about.is_file()) {
        Some(mut file) => io::copy(&mut file, to).map(drop),
        None => Ok(()),
    }
}

/// Builds what [`send`] wrote below `root`, which must be empty and unused by other programs.
pub fn receive(from: &mut impl BufRead, root: &Path) -> io::Result<()> {
    let tree = Tree::open(root)?;
    loop {
        let mut line = Vec::new();
        from.by_ref().take(MAX_LINE).read_until(b'\n', &mut line)?;
        let Entry {
            path,
            kind,
            mode,
            owner,
            modified: (tv_sec, tv_nsec),
            mut extended,
        } = serde_json::from_slice(&line)?;
        if owner.contains(&u32::MAX)
            || path
                .iter()
                .any(|name| Path::new(name).file_name() != Some(name))
        {
            return Err(io::Error::other("an entry has an invalid name or owner"));
        }
        extended.retain(|(name, _)| is_backed_up(name));
        let attributes = Attributes {
            mode,
            uid: owner[0],
            gid: owner[1],
            modified: Timespec { tv_sec, tv_nsec },
            extended,
        };
        match kind {
            Kind::File { bytes } => tree.file(&path, &attributes, from.by_ref().take(bytes))?,
            Kind::Link { target } => tree.symbolic_link(&path, &attributes, Path::new(&target))?,
            Kind::Pipe => tree.pipe(&path, &attributes)?,
            Kind::Directory if path.is_empty() => return tree.finish(&path, &attributes),
            Kind::Directory => tree.finish(&path, &attributes)?,
        }
    }
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    fn take(mut bytes: &[u8]) -> io::Result<()> {
        let outer = TempDir::new()?;
        fs::create_dir(outer.path().join("root"))?;
        receive(&mut bytes, &outer.path().join("root"))
    }

    #[test]
    fn a_stream_that_is_cut_or_leaves_its_root_is_refused() {
        let (from, mut sent) = (TempDir::new().unwrap(), Vec::new());
        fs::create_dir(from.path().join("dd")).unwrap();
        fs::write(from.path().join("dd/file"), "content").unwrap();
        send(from.path(), &mut sent).unwrap();
        take(&sent).unwrap();
        for length in 0..sent.len() - 1 {
            assert!(take(&sent[..length]).is_err(), "{length}");
        }
        let upwards = String::from_utf8(sent)
            .unwrap()
            .replace("[100,100]", "[46,46]");
        assert!(take(upwards.as_bytes()).is_err());
    }
}
