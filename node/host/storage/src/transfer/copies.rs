//! This node's copies of volumes that have their primary data on another node: `volumes/.copies/NAMESPACE/NAME/`.
//!
//! | | |
//! |---|---|
//! | `data/` | the copy |
//! | `state` | the copy's origin and age |
//! | `changes`, `next` | a complete set of differences, and the state after them; applied again after a crash |
//! | `staged` | such differences, until those of all volumes of the set have arrived |
//! | `outside` | a link to the directory that has `data/` instead, if the copy is [of a host's folder](super::folder) |
//! | `given` | the hashes and timestamps of this node's old data, after the volume has moved away |
//! | `left` | when the volume moved away, if its outdated files are still at their path on this host |
//!
//! A complete copy stays complete, because all differences are on disk before the first is applied.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::io::{self, BufReader, BufWriter, Read, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use dunlin_files::durable::write_durably;
use dunlin_state::model::{Lineage, NodeId, Progress, StandbyCopy, VolumeId};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::apply::apply;
use super::known::{Directory, Stamps};
use super::source::{Source, list};
use super::steps::read_all;
use crate::archive::{Tee, discard, sync};
use crate::snapshot::Guarded;

/// Starts with a dot, so that no namespace can have this name.
const COPIES: &str = ".copies";
const DATA: &str = "data";
const STATE: &str = "state";
const CHANGES: &str = "changes";
const STAGED: &str = "staged";
const NEXT: &str = "next";
const OUTSIDE: &str = "outside";
const GIVEN: &str = "given";
const LEFT: &str = "left";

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
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lineage: Option<Lineage>,
    /// The next volume that was copied in the same pause; the last names the first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub with: Option<VolumeId>,
    /// The counts of the original's disk, the last of which it made for this content.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<Progress>,
}

impl CopyState {
    /// Whether both are of the same data in the same set, so that they differ only in time.
    pub fn has_origin_of(&self, other: &Self) -> bool {
        (self.from, self.generation, &self.lineage, &self.with)
            == (other.from, other.generation, &other.lineage, &other.with)
    }

    /// What a node reports of this copy. `None` while it is incomplete.
    pub fn reported(self, volume: VolumeId) -> Option<StandbyCopy> {
        Some(StandbyCopy {
            volume,
            from: self.from,
            generation: self.generation,
            at: self.at?,
            lineage: self.lineage,
            position: self.progress.and_then(|progress| progress.position()),
        })
    }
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
    /// Held while the staged differences of a set become valid.
    commits: Arc<Mutex<()>>,
    /// For a copy with this stored time, the later time at which its original still had the same content.
    confirmed: Arc<Mutex<BTreeMap<VolumeId, (u64, u64)>>>,
}

impl Copies {
    pub fn below(volumes: &Path) -> Self {
        Self {
            root: volumes.join(COPIES),
            in_use: Arc::default(),
            commits: Arc::default(),
            confirmed: Arc::default(),
        }
    }

    /// All copies, ordered; those that cannot be read are left out.
    pub fn all(&self) -> Vec<(VolumeId, CopyState)> {
        let _turn = self.commits.lock();
        let mut all = Vec::new();
        for namespace in entries(&self.root) {
            for path in entries(&namespace) {
                let name = path.strip_prefix(&self.root).ok().and_then(Path::to_str);
                let volume: Option<VolumeId> = name.and_then(|name| name.parse().ok());
                let volume = volume.filter(|volume| self.commit(volume).is_ok());
                let state = volume.as_ref().and_then(|volume| self.state(volume));
                all.extend(volume.zip(state));
            }
        }
        all.sort_by(|a, b| a.0.cmp(&b.0));
        all
    }

    pub fn state(&self, volume: &VolumeId) -> Option<CopyState> {
        let mut state = state(&self.path(volume))?;
        let confirmed = self
            .confirmed
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if let Some((_, later)) = confirmed
            .get(volume)
            .filter(|(at, _)| state.at == Some(*at))
        {
            state.at = Some(*later);
        }
        Some(state)
    }

    /// Notes that the originals on the node `from` still had the content with these marks at the time `at`. The time is
    /// kept in memory only, so after a restart the copies look older than they are.
    ///
    /// # Errors
    /// When a copy is incomplete or has other content. Then none gets the time.
    pub fn confirm(
        &self,
        from: NodeId,
        marks: &[(VolumeId, String)],
        at: u64,
    ) -> Result<(), CopyError> {
        let _turn = self.commits.lock();
        let times = marks.iter().map(|(volume, mark)| {
            let path = self.path(volume);
            let own = state(&path)
                .filter(|own| own.mark == *mark && own.from == from && data(&path).exists());
            Some((volume.clone(), (own?.at?, at)))
        });
        let times: Vec<_> = times.collect::<Option<_>>().ok_or(CopyError::Unknown)?;
        let mut confirmed = self
            .confirmed
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        confirmed.extend(times);
        Ok(())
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

    /// Makes the staged differences of a volume's set valid if all have arrived, and returns their volumes. The arrival of
    /// the last decides, so this also finishes what a crash has interrupted. The caller holds `commits`.
    fn commit(&self, first: &VolumeId) -> io::Result<Vec<VolumeId>> {
        let mut set: BTreeMap<VolumeId, bool> = BTreeMap::new();
        let (mut volume, mut moment) = (first.clone(), None);
        while !set.contains_key(&volume) {
            let path = self.path(&volume);
            let is_staged = fs::exists(path.join(STAGED))?;
            let newest = if is_staged {
                read_state(&path.join(NEXT))
            } else {
                state(&path)
            };
            let newest = newest.filter(|state| *moment.get_or_insert(state.at) == state.at);
            let Some(next) = newest.and_then(|state| state.with) else {
                return Ok(Vec::new());
            };
            set.insert(std::mem::replace(&mut volume, next), is_staged);
        }
        set.retain(|_, is_staged| *is_staged);
        for path in set.keys().map(|volume| self.path(volume)) {
            fs::rename(path.join(STAGED), path.join(CHANGES))?;
            File::open(path)?.sync_all()?;
        }
        Ok(set.into_keys().collect())
    }

    /// Holds a copy, with all valid differences applied. Those of an incomplete set are dropped.
    fn hold_settled(&self, volume: &VolumeId) -> Result<InUse, CopyError> {
        let held = self.hold(volume)?;
        let turn = self.commits.lock();
        self.commit(volume)?;
        if fs::exists(held.path.join(STAGED))? {
            fs::remove_file(held.path.join(STAGED))?;
            File::open(&held.path)?.sync_all()?;
        }
        drop(turn);
        settle(&held.path)?;
        Ok(held)
    }

    /// Holds a complete copy, for a caller that moves its [data](InUse::data) away.
    ///
    /// # Errors
    /// When the copy is incomplete or in use.
    pub fn claim(&self, volume: &VolumeId) -> Result<(InUse, CopyState), CopyError> {
        let held = self.hold_settled(volume)?;
        let whole = self.state(volume).filter(|state| state.at.is_some());
        Ok((held, whole.ok_or(CopyError::Unknown)?))
    }

    /// The time since a copy was last listed or updated.
    pub fn idle(&self, volume: &VolumeId) -> Option<Duration> {
        let state = fs::metadata(self.path(volume).join(STATE)).ok()?;
        state.modified().ok()?.elapsed().ok()
    }

    /// Keeps the copy next to `place`, so that a rename can put it there.
    ///
    /// # Errors
    /// When the copy is in use, or its directory cannot be created.
    pub fn keep_beside(&self, volume: &VolumeId, place: &Path) -> Result<(), CopyError> {
        let held = self.hold(volume)?;
        let parent = place.parent().unwrap_or(place);
        let known = fs::read_link(held.path.join(OUTSIDE));
        if known.is_ok_and(|known| known.parent() == Some(parent) && known.exists()) {
            return Ok(());
        }
        delete(&held.path)?;
        let mut make = DirBuilder::new();
        make.recursive(true).mode(0o755).create(parent)?;
        make.mode(0o700).create(&held.path)?;
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let outside = parent.join(format!(".dunlin-move-{:x}", now.as_nanos()));
        // This fails if the name is taken, so the directory holds only files that this node has put there.
        make.recursive(false).create(&outside)?;
        symlink(outside, held.path.join(OUTSIDE))?;
        Ok(File::open(&held.path)?.sync_all()?)
    }

    /// The directory with the content of a copy, which need not exist.
    pub fn data(&self, volume: &VolumeId) -> PathBuf {
        data(&self.path(volume))
    }

    /// Whether a copy has content that was not [taken](Self::take) yet.
    pub fn has_data(&self, volume: &VolumeId) -> bool {
        !entries(&data(&self.path(volume))).is_empty()
    }

    /// Stores the state of data that has moved away, for the case that it moves back.
    ///
    /// # Errors
    /// When the state cannot be written.
    pub fn save_given(&self, volume: &VolumeId, source: &Source) -> Result<(), CopyError> {
        let held = self.hold(volume)?;
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&held.path)?;
        let part = held.path.join("part");
        let mut to = BufWriter::new(File::create(&part)?);
        source.save(&mut to)?;
        to.flush()?;
        to.get_ref().sync_all()?;
        Ok(fs::rename(part, held.path.join(GIVEN))?)
    }

    /// Deletes that state, after the old data was deleted.
    pub fn forget_given(&self, volume: &VolumeId) {
        let Ok(held) = self.hold(volume) else {
            return;
        };
        // Most volumes have no such state, and the directory may hold a copy.
        let _absent = fs::remove_file(held.path.join(GIVEN));
        let _kept = fs::remove_dir(&held.path);
    }

    /// Stores when the data of a host's folder or file moved away, for as long as its copy exists.
    ///
    /// # Errors
    /// When the time cannot be written.
    pub fn save_left_at(&self, volume: &VolumeId, at: u64) -> Result<(), CopyError> {
        let held = self.hold(volume)?;
        let mut make = DirBuilder::new();
        make.recursive(true).mode(0o700).create(&held.path)?;
        let written = write_durably(&held.path.join(LEFT), at.to_string().as_bytes());
        Ok(written.map_err(io::Error::other)?)
    }

    pub fn left_at(&self, volume: &VolumeId) -> Option<u64> {
        let text = fs::read_to_string(self.path(volume).join(LEFT));
        text.ok()?.parse().ok()
    }

    /// Writes a listing of the copy, and assigns an identifier to this content. If there is no copy, creates an empty
    /// one, or one from the unused data in `seed`. Returns whether the copy is that data, unchanged since it moved away.
    ///
    /// # Errors
    /// When the copy cannot be read or created, or is in use.
    pub fn list(
        &self,
        volume: &VolumeId,
        named: &CopyState,
        seed: Option<&Path>,
        to: impl io::Write,
    ) -> Result<bool, CopyError> {
        let held = self.hold_settled(volume)?;
        let data = data(&held.path);
        let mut make = DirBuilder::new();
        make.recursive(true).mode(0o700).create(&held.path)?;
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
        let given = take_given(&held.path).filter(|_| !is_there && seed.is_some());
        Ok(list(&data, given, to)?)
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
        let held = self.hold_settled(volume)?;
        let path = &held.path;
        let before = state(path).filter(|state| state.mark == base);
        let before = before.ok_or(CopyError::Unknown)?;
        if before.at.is_some() {
            keep(path, next, from)?;
        } else {
            let unnamed = CopyState {
                mark: String::new(),
                ..before
            };
            write_state(path, &unnamed)?;
            let data = data(path);
            apply(from, &data)?.sync(&data)?;
            write_state(path, next)?;
        }
        let turn = self.commits.lock();
        let set = self.commit(volume)?;
        drop(turn);
        // The next user of a busy copy applies its differences.
        for other in set.iter().filter_map(|other| self.hold(other).ok()) {
            settle(&other.path)?;
        }
        Ok(settle(path)?)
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
        let (held, _) = self.claim(volume)?;
        let data = held.data();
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
        delete(&self.hold(volume)?.path)?;
        let mut confirmed = self
            .confirmed
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        confirmed.remove(volume);
        Ok(())
    }
}

fn delete(path: &Path) -> io::Result<()> {
    // Without its state file, the directory no longer counts as a copy.
    match fs::remove_file(path.join(STATE)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Ok(()) | Err(_) => {}
    }
    if let Ok(outside) = fs::read_link(path.join(OUTSIDE)) {
        discard(&outside)?;
    }
    discard(path)
}

/// The directory with the content of the copy.
fn data(path: &Path) -> PathBuf {
    let outside = fs::read_link(path.join(OUTSIDE));
    outside.as_deref().unwrap_or(path).join(DATA)
}

/// Reads and deletes the state of data that has moved away. Without it, all files are read.
fn take_given(path: &Path) -> Option<Directory> {
    let file = File::open(path.join(GIVEN)).ok()?;
    fs::remove_file(path.join(GIVEN)).ok()?;
    Directory::read(Stamps::With, &mut BufReader::new(file)).ok()
}

/// Exclusive use of a copy.
#[derive(Debug)]
pub struct InUse {
    copies: Copies,
    volume: VolumeId,
    path: PathBuf,
}

impl InUse {
    pub fn data(&self) -> PathBuf {
        data(&self.path)
    }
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
    read_state(&path.join(name))
}

fn read_state(file: &Path) -> Option<CopyState> {
    serde_json::from_slice(&fs::read(file).ok()?).ok()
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
    fs::rename(
        part,
        path.join(if next.with.is_some() { STAGED } else { CHANGES }),
    )?;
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
    let (changes, data) = (path.join(CHANGES), data(path));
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
