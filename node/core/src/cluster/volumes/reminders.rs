//! Notices when a node's report loses a backup that its earlier report had, as after a revert to a snapshot.
//!
//! A power cut can do the same. So this node only reminds the other, which compares the backup with its own disk.

use std::collections::BTreeMap;

use dunlin_state::model::{BackupMark, Cause, ForgottenBackup, HeldVolume, NodeId, VolumeId};

#[derive(Debug, Default)]
pub(super) struct Reminders(BTreeMap<(NodeId, VolumeId), Reminder>);

#[derive(Debug)]
struct Reminder {
    /// The last report that had the backup.
    earlier: HeldVolume,
    /// The node's present line; `None` while it does not report the volume.
    line: Option<u32>,
}

impl Reminders {
    /// `earlier` is the node's previous report of the volume.
    pub(super) fn compare(
        &mut self,
        node: NodeId,
        earlier: Option<HeldVolume>,
        present: &HeldVolume,
    ) {
        let key = (node, present.volume.clone());
        let waiting = self.0.remove(&key).map(|reminder| reminder.earlier);
        let mut reports = waiting.into_iter().chain(earlier);
        if let Some(earlier) = reports.find(|earlier| has_forgotten(node, earlier, present)) {
            let line = Some(present.lineage_on(node).line);
            self.0.insert(key, Reminder { earlier, line });
        }
    }

    /// Remembers the backup of a volume that has vanished from the report of its node, although no user removed it. If the
    /// node creates the volume again, it is reminded of that backup.
    pub(super) fn miss(&mut self, node: NodeId, earlier: HeldVolume) {
        if earlier.checkpoint_on(node).is_some() {
            let key = (node, earlier.volume.clone());
            self.0.insert(
                key,
                Reminder {
                    earlier,
                    line: None,
                },
            );
        }
    }

    pub(super) fn end(&mut self, node: NodeId, volume: &VolumeId) {
        self.0.remove(&(node, volume.clone()));
    }

    pub(super) fn forget(&mut self, node: NodeId) {
        self.0.retain(|(other, _), _| *other != node);
    }

    pub(super) fn due(&self) -> impl Iterator<Item = ForgottenBackup> {
        self.0.iter().filter_map(|((node, volume), reminder)| {
            let mut mark: BackupMark = reminder.earlier.backup.clone()?;
            mark.checkpoint.as_mut()?.line = reminder.line?;
            Some(ForgottenBackup {
                node: *node,
                volume: volume.clone(),
                mark,
            })
        })
    }
}

fn has_forgotten(node: NodeId, earlier: &HeldVolume, present: &HeldVolume) -> bool {
    let Some(checkpoint) = earlier.checkpoint_on(node) else {
        return false;
    };
    let known = present.checkpoint_on(node).map(|known| known.at);
    // A later line has the data that a person or a failover has chosen.
    let is_chosen = present.generation > earlier.generation
        || present.since > earlier.since && present.lineage_on(node).cause != Cause::Create;
    known < Some(checkpoint.at) && !is_chosen
}
