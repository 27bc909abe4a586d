//! The part of a repository's index that can be trusted.
//!
//! The library gives up at the first bad index file, and believes every entry. It is therefore shown an index without
//! bad files and without the packs that are lost or damaged. A backup then writes their data again.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rayon::prelude::*;
use rustic_core::Id;
use rustic_core::repofile::IndexPack;
use serde::{Deserialize, Serialize};

use crate::cipher::Cipher;
use crate::fault::Fault;
use crate::pack;
use crate::store::{Backend, Kind, id_of, path};

/// Packs that are in memory at once while they are checked.
const AT_ONCE: usize = 3;
/// Packs in an index file that is made from their headers.
const PER_FILE: usize = 50;

/// The content of an index file.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Content {
    packs: Vec<IndexPack>,
    /// Unused packs, which a later prune deletes. restic ignores this list and may delete them earlier.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    packs_to_delete: Vec<IndexPack>,
    /// Packs that were to be deleted, and that a prune has found in use. The library keeps them here for a day, to protect
    /// programs without locks. restic ignores this list too and would miss their data, so they count as `packs` at once.
    #[serde(skip_serializing)]
    packs_to_recover: Vec<IndexPack>,
    /// Packs that must not be used, whichever file lists them. An append-only target cannot drop their entries.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    dunlin_damaged: Vec<Id>,
}

/// An index file. It stays compressed, since it may list many blobs.
struct File {
    bytes: Bytes,
    /// Packs with their sizes.
    used: Vec<(Id, u32)>,
    unused: Vec<(Id, u32)>,
    damaged: Vec<Id>,
    has_packs_to_recover: bool,
}

/// Damaged packs, each with the blobs that are still sound.
pub(crate) type Damage = BTreeMap<Id, IndexPack>;

pub(crate) struct Index<'a> {
    place: &'a Backend,
    cipher: &'a Cipher,
    /// `None` for a file that cannot be read.
    files: BTreeMap<Id, Option<File>>,
    /// The packs that exist, with their sizes.
    stored: BTreeMap<Id, u32>,
    damaged: BTreeSet<Id>,
}

impl<'a> Index<'a> {
    pub(crate) fn read(place: &'a Backend, cipher: &'a Cipher) -> Result<Self, Fault> {
        let (files, stored, damaged) = Default::default();
        let mut index = Self {
            place,
            cipher,
            files,
            stored,
            damaged,
        };
        index.update()?;
        Ok(index)
    }

    /// Reads the files that are new, and shows the sound entries to the library.
    pub(crate) fn update(&mut self) -> Result<(), Fault> {
        let sizes = |packs: &[IndexPack]| {
            packs
                .iter()
                .map(|pack| (*pack.id, pack.pack_size()))
                .collect()
        };
        self.place.load(Kind::Index, &mut self.files, |bytes| {
            let mut content: Content = self.cipher.parse(&bytes)?;
            let has_packs_to_recover = !content.packs_to_recover.is_empty();
            content.packs.append(&mut content.packs_to_recover);
            let (used, unused) = (sizes(&content.packs), sizes(&content.packs_to_delete));
            Some(File {
                bytes,
                used,
                unused,
                damaged: content.dunlin_damaged,
                has_packs_to_recover,
            })
        })?;
        // Packs are written before their index, so they are listed after it.
        self.stored = self.place.files(Kind::Pack)?.into_iter().collect();
        self.damaged = self
            .readable()
            .flat_map(|(_, file)| file.damaged.clone())
            .collect();
        let mut shown = BTreeMap::new();
        for (id, file) in self.readable() {
            shown.insert(
                *id,
                self.corrected(file)?.unwrap_or_else(|| file.bytes.clone()),
            );
        }
        self.place.show(Kind::Index, shown);
        Ok(())
    }

    fn readable(&self) -> impl Iterator<Item = (&Id, &File)> {
        self.files
            .iter()
            .filter_map(|(id, file)| Some((id, file.as_ref()?)))
    }

    fn unreadable(&self) -> impl Iterator<Item = &Id> {
        self.files
            .iter()
            .filter(|(_, file)| file.is_none())
            .map(|(id, _)| id)
    }

    fn content(&self, file: &File) -> Content {
        let mut content: Content = self.cipher.parse(&file.bytes).unwrap_or_default();
        content.packs.append(&mut content.packs_to_recover);
        content
    }

    fn is_usable(&self, (id, size): &(Id, u32)) -> bool {
        self.stored.get(id) == Some(size) && !self.damaged.contains(id)
    }

    fn unusable(&self) -> impl Iterator<Item = &Id> {
        let used = self.readable().flat_map(|(_, file)| &file.used);
        used.filter(|pack| !self.is_usable(pack)).map(|(id, _)| id)
    }

    /// The file without its wrong entries; `None` if it has none.
    fn corrected(&self, file: &File) -> Result<Option<Bytes>, Fault> {
        let mut listed = file.used.iter().chain(&file.unused);
        if !file.has_packs_to_recover && listed.all(|pack| self.is_usable(pack)) {
            return Ok(None);
        }
        let mut content = self.content(file);
        for packs in [&mut content.packs, &mut content.packs_to_delete] {
            packs.retain(|pack| self.is_usable(&(*pack.id, pack.pack_size())));
        }
        self.cipher.seal(&content).map(Some)
    }

    pub(crate) fn needs_repair(&self) -> bool {
        self.unreadable().chain(self.unusable()).next().is_some()
            || self.readable().any(|(_, file)| file.has_packs_to_recover)
    }

    /// Names the bad index files, and the packs that are missing or have the wrong size.
    pub(crate) fn findings(&self) -> Vec<String> {
        let files = self
            .unreadable()
            .map(|id| format!("{} is damaged", path(Kind::Index, id)));
        let packs = self.unusable().filter(|id| !self.damaged.contains(id));
        let packs = packs.map(|id| match self.stored.contains_key(id) {
            true => format!("{} has the wrong size", path(Kind::Pack, id)),
            false => format!("{} is missing", path(Kind::Pack, id)),
        });
        files.chain(packs).collect()
    }

    /// Makes index files for the packs that none lists.
    fn rebuilt(&self) -> Result<Vec<Content>, Fault> {
        let mut unlisted = self.stored.clone();
        unlisted.retain(|id, _| !self.damaged.contains(id));
        for (id, _) in self
            .readable()
            .flat_map(|(_, file)| file.used.iter().chain(&file.unused))
        {
            unlisted.remove(id);
        }
        let describe = |(id, size)| pack::describe(self.place, self.cipher, id, size).transpose();
        let packs: Result<Vec<_>, _> = unlisted.into_par_iter().filter_map(describe).collect();
        let file = |packs: &[IndexPack]| Content {
            packs: packs.to_vec(),
            ..Content::default()
        };
        Ok(packs?.chunks(PER_FILE).map(file).collect())
    }

    /// The packs in use, as the index files list them.
    pub(crate) fn used(&self) -> impl Iterator<Item = IndexPack> {
        let packs = self
            .readable()
            .flat_map(|(_, file)| self.content(file).packs);
        packs.filter(|pack| self.may_be_read(pack))
    }

    fn may_be_read(&self, pack: &IndexPack) -> bool {
        self.stored.contains_key(&pack.id) && !self.damaged.contains(&pack.id)
    }

    /// Every pack that may still give data: also the unlisted, the truncated, and those about to be deleted.
    pub(crate) fn everything(&self) -> Result<Vec<IndexPack>, Fault> {
        let files = self
            .readable()
            .map(|(_, file)| self.content(file))
            .chain(self.rebuilt()?);
        let packs = files.flat_map(|file| file.packs.into_iter().chain(file.packs_to_delete));
        Ok(packs
            .filter(|pack| self.may_be_read(pack) && !pack.blobs.is_empty())
            .collect())
    }

    /// Shows the library these packs, without their damaged blobs.
    pub(crate) fn show(&self, packs: &[IndexPack], damage: &Damage) -> Result<(), Fault> {
        let mut shown = BTreeMap::new();
        for packs in packs.chunks(PER_FILE) {
            let packs = packs
                .iter()
                .map(|pack| damage.get(&pack.id).unwrap_or(pack).clone())
                .collect();
            let file = self.cipher.seal(&Content {
                packs,
                ..Content::default()
            })?;
            shown.insert(id_of(&file), file);
        }
        self.place.show(Kind::Index, shown);
        Ok(())
    }

    /// Reads every byte of these packs.
    pub(crate) fn scrub(
        &self,
        mut packs: impl Iterator<Item = IndexPack>,
    ) -> Result<Damage, Fault> {
        let examine = |mut pack: IndexPack| {
            let file = self.place.fetch(Kind::Pack, &pack.id)?;
            Ok(file.and_then(|file| {
                let sound = pack::sound(self.cipher, &pack, &file);
                let is_whole = sound.len() == pack.blobs.len() && id_of(&file) == *pack.id;
                pack.blobs = sound.into_iter().map(|(blob, _)| blob).collect();
                (!is_whole).then_some((*pack.id, pack))
            }))
        };
        let mut damage = Damage::new();
        loop {
            let some: Vec<_> = packs.by_ref().take(AT_ONCE).collect();
            if some.is_empty() {
                return Ok(damage);
            }
            let found: Result<Vec<_>, Fault> = some.into_par_iter().map(examine).collect();
            damage.extend(found?.into_iter().flatten());
        }
    }

    /// Copies the sound blobs of damaged packs to new ones, and records that the old ones must not be used. This only
    /// adds files, so a shared lock is enough.
    pub(crate) fn retire(&mut self, damage: &Damage) -> Result<(), Fault> {
        if damage.is_empty() {
            return Ok(());
        }
        for (id, pack) in damage {
            let file = self.place.fetch(Kind::Pack, id)?.unwrap_or_default();
            let sound = pack::sound(self.cipher, pack, &file);
            if sound.len() < pack.blobs.len() {
                return Err(Fault::Failed(format!(
                    "{} changes from one read to the next",
                    path(Kind::Pack, id)
                )));
            }
            let mut content = Content::default();
            if !sound.is_empty() {
                let (new, file) = pack::assemble(self.cipher, sound)?;
                self.place.put(Kind::Pack, file)?;
                content.packs.push(new);
            }
            content.dunlin_damaged.push(*id);
            self.place.put(Kind::Index, self.cipher.seal(&content)?)?;
        }
        self.update()
    }

    /// Stores the corrected index, so that restic and pruning can rely on it. It needs the exclusive lock. Damaged packs
    /// stay until a prune, which refuses to run while a backup lacks data.
    pub(crate) fn repair(&mut self) -> Result<(), Fault> {
        let truncated = self
            .used()
            .filter(|pack| !self.is_usable(&(*pack.id, pack.pack_size())));
        self.retire(&self.scrub(truncated)?)?;
        for content in self.rebuilt()? {
            self.place.put(Kind::Index, self.cipher.seal(&content)?)?;
        }
        for (id, file) in self.readable() {
            if let Some(corrected) = self.corrected(file)? {
                self.place.put(Kind::Index, corrected)?;
                self.place.delete(Kind::Index, id)?;
            }
        }
        self.unreadable()
            .try_for_each(|id| self.place.delete(Kind::Index, id))?;
        self.update()
    }
}
