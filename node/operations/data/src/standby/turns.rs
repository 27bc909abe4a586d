//! Lets one transfer at a time work on a copy.
//!
//! The receiver stages the differences of a set until it has those of all volumes, and drops them when another request
//! comes between. The sender does not learn of that, so a move would hand over a copy without its last writes.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use dunlin_state::model::{NodeId, VolumeId};

type CopySet = BTreeSet<(VolumeId, NodeId)>;

#[derive(Default)]
pub(super) struct Turns(Mutex<CopySet>);

/// Ends when it is dropped, so also with a cancelled transfer.
pub(super) struct Turn<'a>(&'a Turns, CopySet);

impl Turns {
    /// Takes all these copies or none.
    pub(super) fn take(&self, volumes: &[VolumeId], node: NodeId) -> Option<Turn<'_>> {
        let wanted: CopySet = volumes.iter().map(|one| (one.clone(), node)).collect();
        let mut taken = self.lock();
        taken.is_disjoint(&wanted).then(|| {
            taken.extend(wanted.iter().cloned());
            Turn(self, wanted)
        })
    }

    pub(super) fn is_free(&self, volume: &VolumeId, node: NodeId) -> bool {
        !self.lock().contains(&(volume.clone(), node))
    }

    fn lock(&self) -> MutexGuard<'_, CopySet> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.0.lock().retain(|copy| !self.1.contains(copy));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transfers_that_share_a_copy_take_turns() {
        let volumes = ["p/data", "p/log", "p/media"].map(|name| name.parse::<VolumeId>().unwrap());
        let [one, two] = [1, 2].map(|byte| NodeId::from_bytes([byte; 32]));
        let turns = Turns::default();
        let moving = turns.take(&volumes[..2], one).unwrap();
        assert!(turns.take(&volumes[1..], one).is_none());
        assert!(turns.take(&volumes[2..], one).is_some());
        assert!(turns.take(&volumes, two).is_some());
        assert!(turns.take(&volumes[..1], one).is_none());
        drop(moving);
        assert!(turns.take(&volumes, one).is_some());
    }
}
