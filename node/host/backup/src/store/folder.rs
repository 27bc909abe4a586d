//! A repository in a folder, in `restic`'s layout.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, IoSlice, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rustic_core::Id;

use super::{Kind, Store, part_name, path, short};

pub(crate) struct Folder {
    root: PathBuf,
}

impl Folder {
    pub(crate) fn new(root: &Path) -> Self {
        Self {
            root: root.to_owned(),
        }
    }

    fn write_part(&self, part: &Path, content: &[Bytes]) -> io::Result<()> {
        let mut file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(part)?;
        let mut slices: Vec<IoSlice<'_>> = content.iter().map(|b| IoSlice::new(b)).collect();
        let mut slices = &mut slices[..];
        IoSlice::advance_slices(&mut slices, 0);
        while !slices.is_empty() {
            match file.write_vectored(slices) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => IoSlice::advance_slices(&mut slices, written),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        file.sync_all()
    }
}

fn make(directory: &Path) -> io::Result<()> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory)
}

impl Store for Folder {
    fn create(&self) -> io::Result<()> {
        for name in ["data", "index", "keys", "locks", "snapshots"] {
            make(&self.root.join(name))?;
        }
        for first in 0..=255_u8 {
            make(&self.root.join(format!("data/{first:02x}")))?;
        }
        Ok(())
    }

    fn list(&self, kind: Kind) -> io::Result<Vec<(Id, u32)>> {
        if kind == Kind::Config {
            return match fs::metadata(self.root.join("config")) {
                Ok(found) => Ok(vec![(Id::default(), size(found.len())?)]),
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
                Err(error) => Err(error),
            };
        }
        let top = self.root.join(kind.dirname());
        let mut found = Vec::new();
        if kind == Kind::Lock && !top.try_exists()? {
            return Ok(found);
        }
        if kind != Kind::Pack {
            files(&top, &mut found)?;
            return Ok(found);
        }
        for entry in fs::read_dir(&top)? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                files(&entry.path(), &mut found)?;
            }
        }
        Ok(found)
    }

    fn read(&self, kind: Kind, id: &Id, part: Option<(u32, u32)>) -> io::Result<Bytes> {
        let path = self.root.join(path(kind, id));
        let Some((offset, length)) = part else {
            return fs::read(path).map(Bytes::from);
        };
        let mut bytes = vec![0; length as usize];
        match File::open(path)?.read_exact_at(&mut bytes, offset.into()) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(short()),
            read => read.map(|()| bytes.into()),
        }
    }

    fn write(&self, kind: Kind, id: &Id, content: Vec<Bytes>) -> io::Result<()> {
        let (part, to) = (self.root.join(part_name()), self.root.join(path(kind, id)));
        let written = self.write_part(&part, &content).and_then(|()| {
            let folder = to.parent().unwrap_or(&self.root);
            // Copies of a repository often lack its empty folders.
            if !folder.exists() {
                make(folder)?;
            }
            fs::rename(&part, &to)?;
            File::open(folder)?.sync_all()
        });
        if written.is_err() {
            // The temporary file may not exist.
            let _gone = fs::remove_file(&part);
        }
        written
    }

    fn remove(&self, kind: Kind, id: &Id) -> io::Result<()> {
        fs::remove_file(self.root.join(path(kind, id)))
    }
}

fn files(folder: &Path, found: &mut Vec<(Id, u32)>) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let id = entry
            .file_name()
            .to_str()
            .and_then(|name| name.parse().ok());
        if let Some(id) = id {
            match entry.metadata() {
                Ok(about) => found.push((id, size(about.len())?)),
                // Another node has removed it meanwhile.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(())
}

/// The size of a file, which the format limits to 4 GiB.
pub(super) fn size(bytes: u64) -> io::Result<u32> {
    let too_large = |_| io::Error::new(io::ErrorKind::InvalidData, "a file there is too large");
    u32::try_from(bytes).map_err(too_large)
}
