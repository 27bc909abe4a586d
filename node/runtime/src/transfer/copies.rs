//! This node's copies of volumes that have their primary data on another node: `volumes/.copies/NAMESPACE/NAME/`.
//!
//! | | |
//! |---|---|
//! | `data/` | the copy |
//! | `state` | the copy's origin and age |
//! | `changes`, `next` | a complete set of differences, and the state after them; applied again after a crash |
//!
//! A complete copy stays complete, because all differences are on disk before the first is applied.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, BufWriter, Read, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use dunlin_state::model::{NodeId, VolumeId};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::apply::apply;
use super::source::list;
use super::steps::read_all;
use crate::archive::Tee;
use crate::archive::{discard, sync};
use crate::durable::write_durably;
use crate::snapshot::Guarded;

/// Starts with a dot, so that no namespace can have this name.
const COPIES: &str = ".copies";
const DATA: &str = "data";
const STATE: &str = "state";
const CHANGES: &str = "changes";
const NEXT: &str = "next";

/// The metadata of a copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyState {
    /// An identifier for this content. A sender that knows the identifier knows the copy's content.
    pub mark: String,
    /// When the original had this content, in milliseconds since the Unix epoch by its node's clock. `None` while the
    /// copy is incomplete.
    pub at: Option<u64>,
    /// The generation of the original.
    pub generation: u64,
    /// The node that has the original.
    pub from: NodeId,
}

/// The reason why a copy was not updated, or is now incomplete.
#[derive(Debug, Error)]
pub enum CopyError {
    #[error("another node changes this copy now")]
    Busy,
    /// The copy's content differs from what the sender expects, so it must be listed again.
    #[error("the copy has changed since it was listed")]
    Unknown,
    #[error("{0}")]
    Io(#[from] io::Error),
}

/// The copies below one directory of volumes.
#[derive(Debug, Clone)]
pub struct Copies {
    root: PathBuf,
    in_use: Arc<Mutex<BTreeSet<VolumeId>>>,
}

impl Copies {
    pub fn below(volumes: &Path) -> Self {
        Self {
            root: volumes.join(COPIES),
            in_use: Arc::default(),
        }
    }

    /// All copies, ordered; those that cannot be read are left out.
    pub fn all(&self) -> Vec<(VolumeId, CopyState)> {
        let mut all = Vec::new();
        for namespace in entries(&self.root) {
            for path in entries(&namespace) {
                let name = path.strip_prefix(&self.root).ok().and_then(Path::to_str);
                let volume: Option<VolumeId> = name.and_then(|name| name.parse().ok());
                all.extend(volume.zip(state(&path)));
            }
        }
        all.sort_by(|a, b| a.0.cmp(&b.0));
        all
    }

    pub fn state(&self, volume: &VolumeId) -> Option<CopyState> {
        state(&self.path(volume))
    }

    fn path(&self, volume: &VolumeId) -> PathBuf {
        let namespace = self.root.join(volume.namespace());
        namespace.join(volume.local_name())
    }

    fn hold(&self, volume: &VolumeId) -> Result<InUse, CopyError> {
        let mut in_use = self.in_use.lock().unwrap_or_else(PoisonError::into_inner);
        match in_use.insert(volume.clone()) {
            true => Ok(InUse {
                copies: self.clone(),
                volume: volume.clone(),
                path: self.path(volume),
            }),
            false => Err(CopyError::Busy),
        }
    }

    /// Writes a listing of the copy, and assigns an identifier to this content. If there is no copy, creates an empty
    /// one, or one from the unused data in `seed`.
    ///
    /// # Errors
    /// When the copy cannot be read or created, or is in use.
    pub fn list(
        &self,
        volume: &VolumeId,
        named: &CopyState,
        seed: Option<&Path>,
        to: impl io::Write,
    ) -> Result<(), CopyError> {
        let held = self.hold(volume)?;
        let data = held.path.join(DATA);
        let mut make = DirBuilder::new();
        make.recursive(true).mode(0o700).create(&held.path)?;
        settle(&held.path)?;
        let is_there = fs::exists(&data)?;
        if !is_there {
            match seed {
                Some(seed) => fs::rename(seed, &data)?,
                None => make.create(&data)?,
            }
        }
        let mut now = named.clone();
        match state(&held.path).filter(|before| is_there && before.at.is_some()) {
            // The copy is still complete, so it keeps its time and origin.
            Some(before) => {
                let mark = now.mark;
                now = CopyState { mark, ..before };
            }
            // Sync everything once. From now on only changes are synced.
            None => sync(&data)?,
        }
        write_state(&held.path, &now)?;
        Ok(list(&data, to)?)
    }

    /// Applies the differences read `from` the sender, which expects the copy to have the content `base`.
    ///
    /// # Errors
    /// When the copy has other content, the differences are damaged, or the disk fails. A complete copy is then
    /// unchanged.
    pub fn update(
        &self,
        volume: &VolumeId,
        base: &str,
        next: &CopyState,
        from: impl Read,
    ) -> Result<(), CopyError> {
        let held = self.hold(volume)?;
        let path = &held.path;
        settle(path)?;
        let before = state(path).filter(|state| state.mark == base);
        let before = before.ok_or(CopyError::Unknown)?;
        if before.at.is_some() {
            keep(path, next, from)?;
            return Ok(settle(path)?);
        }
        let unnamed = CopyState {
            mark: String::new(),
            ..before
        };
        write_state(path, &unnamed)?;
        let data = path.join(DATA);
        apply(from, &data)?.sync(&data)?;
        Ok(write_state(path, next)?)
    }

    /// Passes a complete copy to `put`, which moves it away. Does nothing if it was already moved before a crash. The
    /// caller must [remove](Self::remove) the remains once the data's new location is recorded.
    ///
    /// # Errors
    /// When the copy is incomplete or cannot be moved.
    pub fn take(
        &self,
        volume: &VolumeId,
        put: impl FnOnce(&Path) -> io::Result<()>,
    ) -> Result<(), CopyError> {
        let held = self.hold(volume)?;
        settle(&held.path)?;
        let whole = state(&held.path).filter(|state| state.at.is_some());
        whole.ok_or(CopyError::Unknown)?;
        let data = held.path.join(DATA);
        match fs::exists(&data)? {
            true => Ok(put(&data)?),
            false => Ok(()),
        }
    }

    /// Deletes a copy, if there is one.
    ///
    /// # Errors
    /// When the copy is in use or cannot be deleted completely.
    pub fn remove(&self, volume: &VolumeId) -> Result<(), CopyError> {
        let held = self.hold(volume)?;
        // Without its state file, the directory no longer counts as a copy.
        match fs::remove_file(held.path.join(STATE)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error.into()),
            Ok(()) | Err(_) => {}
        }
        Ok(discard(&held.path)?)
    }
}

/// Exclusive use of a copy.
struct InUse {
    copies: Copies,
    volume: VolumeId,
    path: PathBuf,
}

impl Drop for InUse {
    fn drop(&mut self) {
        let in_use = self.copies.in_use.lock();
        let mut in_use = in_use.unwrap_or_else(PoisonError::into_inner);
        in_use.remove(&self.volume);
    }
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).collect()
}

/// The state of a copy after its pending differences are applied.
fn state(path: &Path) -> Option<CopyState> {
    let name = match fs::exists(path.join(CHANGES)).ok()? && fs::exists(path.join(NEXT)).ok()? {
        true => NEXT,
        false => STATE,
    };
    serde_json::from_slice(&fs::read(path.join(name)).ok()?).ok()
}

fn write_state(path: &Path, state: &CopyState) -> io::Result<()> {
    let text = serde_json::to_vec(state)?;
    write_durably(&path.join(STATE), &text).map_err(io::Error::other)
}

/// Stores differences next to the copy, once they have all arrived and been verified.
fn keep(path: &Path, next: &CopyState, from: impl Read) -> io::Result<()> {
    let part = path.join("part");
    let file = File::options()
        .create(true)
        .truncate(true)
        .write(true)
        .mode(0o600)
        .open(&part)?;
    let written = write_verified(&file, from);
    if let Err(error) = written {
        fs::remove_file(part)?;
        return Err(error);
    }
    write_durably(&path.join(NEXT), &serde_json::to_vec(next)?).map_err(io::Error::other)?;
    fs::rename(part, path.join(CHANGES))?;
    File::open(path)?.sync_all()
}

fn write_verified(file: &File, from: impl Read) -> io::Result<()> {
    let mut copied = Tee {
        from,
        to: BufWriter::new(Guarded::new(file)),
    };
    read_all(&mut copied, |mut steps| {
        while steps.next()?.is_some() {}
        Ok(())
    })?;
    copied.to.flush()?;
    file.sync_all()
}

/// Applies the stored differences, including any that a crash interrupted.
fn settle(path: &Path) -> io::Result<()> {
    let (changes, data) = (path.join(CHANGES), path.join(DATA));
    let file = match File::open(&changes) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        file => file?,
    };
    apply(file, &data)?.sync(&data)?;
    match fs::rename(path.join(NEXT), path.join(STATE)) {
        // The rename already happened before a crash.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        renamed => renamed?,
    }
    File::open(path)?.sync_all()?;
    fs::remove_file(changes)
}
