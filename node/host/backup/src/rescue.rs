//! Finds out what a damaged backup lacks, after looking for its data in all packs.

use std::collections::BTreeSet;
use std::path::PathBuf;

use rustic_core::Id;
use rustic_core::repofile::{BlobType, Node, SnapshotFile};

use crate::fault::Fault;
use crate::index::Index;
use crate::repository::{Indexed, Repository};

/// Maximum number of damaged files that a message names.
const NAMED: usize = 10;

#[derive(Default)]
struct Needs {
    packs: BTreeSet<Id>,
    lacking: BTreeSet<PathBuf>,
}

impl Needs {
    fn of(open: &Indexed, mut todo: Vec<(PathBuf, Node)>) -> Self {
        let mut needs = Self::default();
        while let Some((path, node)) = todo.pop() {
            for blob in node.content.iter().flatten() {
                match open.get_index_entry(blob) {
                    Ok(entry) => needs.packs.insert(*entry.pack),
                    Err(_absent) => needs.lacking.insert(path.clone()),
                };
            }
            match node.subtree.map(|tree| open.get_tree(&tree)) {
                Some(Ok(tree)) => todo.extend(
                    tree.nodes
                        .into_iter()
                        .map(|node| (path.join(node.name()), node)),
                ),
                Some(Err(_absent)) => drop(needs.lacking.insert(path.join(""))),
                None => {}
            }
        }
        needs
    }
}

impl Repository {
    /// Returns an index with sound data for all that `wanted` selects, or names the files that have none.
    pub(crate) fn rescue(
        &self,
        index: &mut Index<'_>,
        snapshot: &SnapshotFile,
        may_write: bool,
        wanted: impl Fn(&Indexed) -> Result<Vec<(PathBuf, Node)>, Fault>,
    ) -> Result<Indexed, Fault> {
        index.update()?;
        let packs = index.everything()?;
        let trees = packs
            .iter()
            .filter(|pack| pack.blob_type() == BlobType::Tree);
        let mut damage = index.scrub(trees.cloned())?;
        let mut read = BTreeSet::new();
        // A damaged blob may have a second copy, whose pack the next round reads.
        let mut search = || loop {
            index.show(&packs, &damage)?;
            let open = self.indexed()?;
            let wanted = wanted(&open)?;
            let needs = self.faults.run(|| Ok(Needs::of(&open, wanted)))?;
            let new = packs
                .iter()
                .filter(|pack| needs.packs.contains(&pack.id) && read.insert(pack.id));
            let found = index.scrub(new.cloned())?;
            if found.is_empty() {
                return Ok::<_, Fault>((open, needs.lacking));
            }
            damage.extend(found);
        };
        let found = search();
        if may_write {
            // This only serves the next backup. A check reports why it fails.
            let _unrecorded = index.retire(&damage);
        }
        let (open, lacking) = found?;
        if lacking.is_empty() {
            return Ok(open);
        }
        let mut names: Vec<_> = lacking
            .iter()
            .take(NAMED)
            .map(|path| format!("{path:?}"))
            .collect();
        if lacking.len() > NAMED {
            names.push(format!("and {} more", lacking.len() - NAMED));
        }
        let (id, names) = (snapshot.id, names.join(", "));
        Err(Fault::Damaged(format!(
            "backup {id} is damaged: it lacks data of {names}. Choose another backup with --at, or get the sound files \
             with --path or `restic restore {id} --exclude FILE --target FOLDER`"
        )))
    }
}
