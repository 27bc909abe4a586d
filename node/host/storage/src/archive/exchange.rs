//! Exchanges the directories of several volumes, all or none.
//!
//! The write of the node's volume list decides. If the list is unchanged after a crash, the next daemon moves every
//! directory back before it starts a replica.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use dunlin_files::durable::write_durably;
use dunlin_state::model::{HeldVolume, VolumeId};
use serde::{Deserialize, Serialize};

/// Starts with a dot, so that no namespace can have this name.
const JOURNAL: &str = ".exchange";

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Exchange {
    /// One of the volumes, and the generation and time in its record before the exchange.
    witness: (VolumeId, Option<(u64, u64)>),
    /// From where to where, in order. A destination is free when its turn comes.
    pub renames: Vec<(PathBuf, PathBuf)>,
}

impl Exchange {
    pub fn new(volume: &VolumeId, held: &[HeldVolume]) -> Self {
        let own = held.iter().find(|held| held.volume == *volume && held.used);
        Self {
            witness: (volume.clone(), own.map(|own| (own.generation, own.since))),
            renames: Vec::new(),
        }
    }

    /// Moves the directories. The caller records the new data, and then [ends](Self::end) the exchange.
    ///
    /// # Errors
    /// When a directory cannot be moved. The others are then moved back.
    pub fn begin(&self, root: &Path) -> io::Result<()> {
        let written = write_durably(&root.join(JOURNAL), &serde_json::to_vec(self)?);
        // A removal must work on a full disk, and one rename cannot be half done.
        if self.renames.len() > 1 {
            written.map_err(io::Error::other)?;
        }
        let moved = self
            .renames
            .iter()
            .try_for_each(|(from, to)| rename(from, to));
        moved.or_else(|error| self.undo(root).and(Err(error)))
    }

    /// # Errors
    /// When the journal cannot be deleted.
    pub fn end(root: &Path) -> io::Result<()> {
        if fs::exists(root.join(JOURNAL))? {
            fs::remove_file(root.join(JOURNAL))?;
        }
        File::open(root)?.sync_all()
    }

    fn undo(&self, root: &Path) -> io::Result<()> {
        for (index, (from, to)) in self.renames.iter().enumerate().rev() {
            // Until the old data has left, it is what the destination has. The new data may be swept away by now.
            let vacated = self.renames[..index].iter().find(|(place, _)| place == to);
            let was_free = vacated.map_or(Ok(true), |(_, aside)| fs::exists(aside))?;
            if was_free && fs::exists(to)? && !fs::exists(from)? {
                rename(to, from)?;
            }
        }
        Self::end(root)
    }

    /// Undoes an exchange that a crash has interrupted. `held` is the volume list on disk.
    ///
    /// # Errors
    /// When the journal cannot be read, or a directory cannot be moved.
    pub fn recover(root: &Path, held: &[HeldVolume]) -> io::Result<()> {
        let journal: Self = match fs::read(root.join(JOURNAL)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            read => serde_json::from_slice(&read?)?,
        };
        match Self::new(&journal.witness.0, held).witness == journal.witness {
            true => journal.undo(root),
            false => Self::end(root),
        }
    }
}

fn rename(from: &Path, to: &Path) -> io::Result<()> {
    let parents = [from, to].map(|path| path.parent().unwrap_or(path));
    fs::create_dir_all(parents[1])?;
    fs::rename(from, to)?;
    parents
        .iter()
        .try_for_each(|parent| File::open(parent)?.sync_all())
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;
    use crate::archive::{recover, scratch};

    fn held(generation: u64) -> [HeldVolume; 1] {
        let text =
            format!(r#"{{"volume":"shop/data","generation":{generation},"used":true,"since":1}}"#);
        [serde_json::from_str(&text).unwrap()]
    }

    #[test]
    fn after_a_crash_at_any_step_all_volumes_match_their_record() {
        for (steps, recorded) in [(0, 1), (1, 1), (2, 1), (3, 1), (4, 1), (4, 2)] {
            let root = TempDir::new().unwrap();
            let root = root.path();
            let places = ["shop/data", "shop/log"].map(|name| root.join(name));
            let mut exchange = Exchange::new(&held(1)[0].volume, &held(1));
            for place in &places {
                let new = scratch(root).unwrap();
                fs::create_dir_all(place).unwrap();
                fs::write(place.join("rows"), "1").unwrap();
                fs::write(new.join("rows"), "2").unwrap();
                exchange.renames.extend([
                    (place.clone(), place.with_extension("old")),
                    (new, place.clone()),
                ]);
            }
            exchange.begin(root).unwrap();
            for (from, to) in exchange.renames[steps..].iter().rev() {
                fs::rename(to, from).unwrap();
            }
            recover(root).unwrap();
            Exchange::recover(root, &held(recorded)).unwrap();
            for place in &places {
                assert_eq!(
                    fs::read_to_string(place.join("rows")).unwrap(),
                    recorded.to_string(),
                    "{steps}"
                );
            }
            assert!(!root.join(JOURNAL).exists());
        }
    }
}
