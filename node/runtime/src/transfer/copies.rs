//! The copies that this node has of volumes whose data counts elsewhere: `volumes/.copies/NAMESPACE/NAME/`.
//!
//! | | |
//! |---|---|
//! | `data/` | the copy |
//! | `state` | whose and how old it is |
//! | `changes`, `next` | differences that are whole, and the state after them; applied, again after a crash |
//!
//! A copy that is whole stays so: its differences are on the disk before the first is applied.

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

/// What is known of a copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyState {
    /// Names this content: a sender that knows the name knows what the copy has.
    pub mark: String,
    /// When the original had this content, in milliseconds since the Unix epoch by its node's clock. Absent while
    /// the copy is not whole.
    pub at: Option<u64>,
    /// The generation of the original.
    pub generation: u64,
    /// The node that has the original.
    pub from: NodeId,
}

/// Why a copy was not changed, or is not whole now.
#[derive(Debug, Error)]
pub enum CopyError {
    #[error("another node changes this copy now")]
    Busy,
    /// It has another content than its sender believes, and has to be listed.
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

    /// Writes what the copy has, and gives this content a name. An empty copy is made where there is none, or of
    /// the data `seed` that is not used any more.
    ///
    /// # Errors
    /// When it cannot be read or made, or is in use.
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
            // It is still what its original was then.
            Some(before) => {
                let mark = now.mark;
                now = CopyState { mark, ..before };
            }
            // From now on only what changes is synced.
            None => sync(&data)?,
        }
        write_state(&held.path, &now)?;
        Ok(list(&data, to)?)
    }

    /// Changes the copy by what differs, as it comes `from` its sender, who believes that it has the content `base`.
    ///
    /// # Errors
    /// When it has another one, or the differences are damaged, or the disk fails. One that was whole is as before.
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

    /// Gives a whole copy to `put`, which moves it away; nothing if a crash came after that. What is left is to be
    /// [removed](Self::remove) once it is known where the data is.
    ///
    /// # Errors
    /// When it is not whole, or cannot be moved.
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
    /// When it is in use, or not all of it can be deleted.
    pub fn remove(&self, volume: &VolumeId) -> Result<(), CopyError> {
        let held = self.hold(volume)?;
        // Without its state it is none.
        match fs::remove_file(held.path.join(STATE)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error.into()),
            Ok(()) | Err(_) => {}
        }
        Ok(discard(&held.path)?)
    }
}

/// A copy that nothing else uses meanwhile.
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

/// What a copy has once its differences are applied.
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

/// Puts differences beside the copy, once all have come and are as they were sent.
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

/// Applies the differences that are there, also those that a crash has interrupted.
fn settle(path: &Path) -> io::Result<()> {
    let (changes, data) = (path.join(CHANGES), path.join(DATA));
    let file = match File::open(&changes) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        file => file?,
    };
    apply(file, &data)?.sync(&data)?;
    match fs::rename(path.join(NEXT), path.join(STATE)) {
        // A crash came after this.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        renamed => renamed?,
    }
    File::open(path)?.sync_all()?;
    fs::remove_file(changes)
}
