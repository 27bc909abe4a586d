//! Maps attempts to directories.
//!
//! Service and namespace are DNS labels, and the other parts are numbers or a node id, so no part of a path is
//! arbitrary user input.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use dunlin_state::model::{ServiceKey, Slot, SlotId};
use dunlin_workloads::WorkloadId;
use tracing::warn;

use super::{Inner, is_held};
use crate::kept_logs::slot_of;
use crate::supervisor::Paths;

/// Number of ended attempts per slot that keep their logs, in case the engine does not remove them.
const KEEP_DEAD: usize = 3;

impl Inner {
    pub(super) fn service_directory(&self, slot: &SlotId) -> PathBuf {
        self.workloads
            .join(slot.service.namespace())
            .join(slot.service.name())
    }

    pub(super) fn directory(&self, id: &WorkloadId) -> PathBuf {
        self.service_directory(&id.slot).join(name(id))
    }

    /// A plain file name that no other attempt on this node has.
    pub(super) fn leaf(id: &WorkloadId) -> String {
        let service = &id.slot.service;
        // DNS labels contain no dots, so different services never share a name.
        format!("{}.{}.{}", service.namespace(), service.name(), name(id))
    }

    /// Epoch and attempt of each attempt of a slot on this node, oldest first.
    pub(super) fn attempts(&self, slot: &SlotId) -> Vec<(u64, u32)> {
        let Ok(entries) = fs::read_dir(self.service_directory(slot)) else {
            return Vec::new();
        };
        let wanted = slot_name(&slot.slot);
        let mut found: Vec<(u64, u32)> = entries
            .filter_map(|entry| {
                let entry = entry.ok()?.file_name();
                let (slot, epoch, attempt) = parse_name(entry.to_str()?)?;
                (slot == wanted).then_some((epoch, attempt))
            })
            .collect();
        found.sort_unstable();
        found
    }

    /// All attempts of a service on this node but the newest of each slot.
    pub(super) fn replaced(&self, service: &ServiceKey) -> Vec<WorkloadId> {
        let folder = self.workloads.join(service.namespace());
        let entries = fs::read_dir(folder.join(service.name()));
        let names = entries.into_iter().flatten().filter_map(|entry| {
            let name = entry.ok()?.file_name();
            slot_of(name.to_str()?)
        });
        let slots: BTreeSet<Slot> = names.collect();
        let slots = slots.into_iter().map(|slot| SlotId {
            service: service.clone(),
            slot,
        });
        let replaced = slots.flat_map(|slot| {
            let mut attempts = self.attempts(&slot);
            attempts.pop();
            attempts
                .into_iter()
                .map(move |(epoch, attempt)| WorkloadId {
                    slot: slot.clone(),
                    epoch,
                    attempt,
                })
        });
        replaced.collect()
    }

    /// Deletes the remains of an attempt that has ended.
    pub(super) fn remove(&self, id: &WorkloadId) {
        let directory = self.directory(id);
        if !directory.exists() {
            return;
        }
        match is_held(&Paths::new(&directory)) {
            Ok(false) => {}
            Ok(true) => {
                warn!(slot = %id.slot, "not removed: this attempt still runs");
                return;
            }
            Err(error) => {
                warn!(slot = %id.slot, %error, "cannot find out whether this attempt still runs");
                return;
            }
        }
        delete(&directory);
        self.tidy(&id.slot);
    }

    /// Deletes old dead attempts of a slot, so that a crash loop fills no disk.
    pub(super) fn prune(&self, slot: &SlotId) {
        let mut dead: Vec<PathBuf> = self
            .attempts(slot)
            .into_iter()
            .map(|(epoch, attempt)| {
                self.directory(&WorkloadId {
                    slot: slot.clone(),
                    epoch,
                    attempt,
                })
            })
            .filter(|directory| Paths::new(directory).exit().exists())
            .collect();
        dead.truncate(dead.len().saturating_sub(KEEP_DEAD));
        for directory in dead {
            delete(&directory);
        }
    }

    /// Removes the directories of a service and a namespace if they are empty.
    fn tidy(&self, slot: &SlotId) {
        let service = self.service_directory(slot);
        let _ = fs::remove_dir(&service);
        if let Some(namespace) = service.parent() {
            let _ = fs::remove_dir(namespace);
        }
    }
}

pub(super) fn delete(directory: &Path) {
    if let Err(error) = fs::remove_dir_all(directory) {
        warn!(path = %directory.display(), %error, "cannot delete what an attempt left behind");
    }
}

fn slot_name(slot: &Slot) -> String {
    match slot {
        Slot::Replica(index) => index.to_string(),
        // Use the full id. Two nodes must not share a data directory, but if they did, their attempts would still be
        // distinct.
        Slot::Node(node) => node.to_string(),
    }
}

fn name(id: &WorkloadId) -> String {
    format!("{}-{}-{}", slot_name(&id.slot.slot), id.epoch, id.attempt)
}

fn parse_name(name: &str) -> Option<(&str, u64, u32)> {
    let mut parts = name.splitn(3, '-');
    let slot = parts.next()?;
    Some((
        slot,
        parts.next()?.parse().ok()?,
        parts.next()?.parse().ok()?,
    ))
}
