//! Checks and repairs a repository, and frees its unused data.

use std::time::Duration;

use rustic_core::repofile::BlobType;
use rustic_core::{CheckOptions, PruneOptions, RusticError, TreeId};

use crate::fault::{Fault, brief};
use crate::index::Index;
use crate::repository::Repository;
use crate::store::{Kind, path};

/// Maximum number of errors that a check lists.
const FINDINGS: usize = 20;
/// How long to try for the exclusive lock. Of several nodes on one schedule, the last to finish gets it.
const TURN: Duration = Duration::from_secs(1);

impl Repository {
    /// Forgets one backup.
    ///
    /// # Errors
    /// When the repository cannot be read or written.
    pub fn forget(&self, id: &str) -> Result<(), Fault> {
        self.forget_all(&[id.to_owned()])
    }

    fn forget_all(&self, ids: &[String]) -> Result<(), Fault> {
        // At worst, a vanishing snapshot makes another program's prune give up.
        let _lock = self.locks.shared(self.short_wait());
        // Another node may have forgotten some of them.
        let found = self.resolve(ids)?;
        let found: Vec<_> = found.into_iter().map(Into::into).collect();
        self.faults.run(|| self.open.delete_snapshots(&found))
    }

    /// Forgets these backups, given by short or full ids. Unless the repository is in use, it then frees the data that has
    /// been unused for a day. The delay protects programs that take no locks.
    ///
    /// # Errors
    /// When the repository cannot be read or written, or damage hides which data is unused.
    pub fn remove(&self, ids: &[String]) -> Result<(), Fault> {
        if ids.is_empty() {
            return Ok(());
        }
        self.forget_all(ids)?;
        let Some(_lock) = self.locks.exclusive(TURN)? else {
            return Ok(());
        };
        match self.prune() {
            Err(Fault::Damaged(why)) => Err(Fault::Damaged(format!(
                "old backups are forgotten, but their space is not freed: {why}; run `dunlin backup check`"
            ))),
            pruned => pruned,
        }
    }

    fn prune(&self) -> Result<(), Fault> {
        let mut index = self.index()?;
        if index.needs_repair() {
            index.repair()?;
        }
        self.snapshots()?;
        // The user may have a sound copy of the file, which is worthless without its data.
        if let Some(bad) = self.skipped().pop() {
            return Err(Fault::Damaged(bad));
        }
        self.faults.run(|| {
            let options = PruneOptions::default();
            let plan = self.open.prune_plan(&options)?;
            self.open.prune(&options, plan)
        })?;
        // The prune may have listed packs where restic does not look for them.
        index.update()?;
        if index.needs_repair() {
            index.repair()?;
        }
        Ok(())
    }

    /// Repairs the index, unless the repository is in use or append-only. Returns whether it did.
    pub(crate) fn repair(&self, index: &mut Index<'_>) -> Result<bool, Fault> {
        if self.open.config().append_only == Some(true) || !self.place.may_remove(Kind::Index) {
            return Ok(false);
        }
        let Some(_lock) = self.locks.exclusive(TURN)? else {
            return Ok(false);
        };
        index.update()?;
        index.repair().map(|()| true)
    }

    /// Checks the repository's indexes and trees, and with `all` every byte of data. Returns the errors found. Damaged
    /// data is taken out of use, so that the next backup writes it again.
    ///
    /// # Errors
    /// When the repository cannot be read.
    pub fn check(&self, all: bool) -> Result<Vec<String>, Fault> {
        let lock = self.locks.shared(self.long_wait())?;
        // A snapshot is written after its index, so it is read before it.
        let trees = self
            .snapshots()?
            .iter()
            .map(|snapshot| snapshot.tree)
            .collect();
        let mut index = self.index()?;
        let mut found = index.findings();
        let damage = index.scrub(
            index
                .used()
                .filter(|pack| all || pack.blob_type() == BlobType::Tree),
        )?;
        found.extend(
            damage
                .keys()
                .map(|id| format!("{} is damaged", path(Kind::Pack, id))),
        );
        let retired = index.retire(&damage);
        found.extend(self.lacks(trees)?);
        drop(lock);
        found.truncate(FINDINGS);
        if !found.is_empty() {
            found.push(match retired.and_then(|()| self.repair(&mut index)) {
                Ok(true) => "the index is repaired; `dunlin backup run` writes lost data again if the volume still has it".to_owned(),
                Ok(false) => "`dunlin backup run` writes lost data again if the volume still has it".to_owned(),
                Err(fault) => format!("new backups may use the damaged data, since the repair failed: {fault}"),
            });
        }
        Ok(self
            .skipped()
            .into_iter()
            .take(FINDINGS)
            .chain(found)
            .collect())
    }

    /// Describes what these trees need and the index lacks.
    pub(crate) fn lacks(&self, trees: Vec<TreeId>) -> Result<Vec<String>, Fault> {
        let found = match self
            .faults
            .run(|| self.open.check_with_trees(CheckOptions::default(), trees))
        {
            Err(Fault::Damaged(text)) => return Ok(vec![text]),
            found => found?,
        };
        // The library does not export the level type. Warnings are about other backups in progress.
        let errors = found
            .0
            .iter()
            .filter(|(level, _)| format!("{level:?}") == "Error");
        let texts = errors.map(|(_, finding)| {
            let cause = std::error::Error::source(finding)
                .and_then(|cause| cause.downcast_ref::<Box<RusticError>>());
            cause.map_or_else(|| finding.to_string(), |cause| brief(cause))
        });
        Ok(texts.take(FINDINGS).collect())
    }
}
