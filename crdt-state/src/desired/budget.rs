//! Keeps the state small enough for every node to receive it.
//!
//! Only a write that adds to the state is refused. All others must work in a full cluster, and so must a merge. A peer
//! therefore accepts a document of several times the budget.

use std::collections::BTreeMap;

use super::command::Command;
use super::confined::is_own_namespace;
use super::document::Document;
use super::keys::Key;
use super::snapshot::Desired;
use crate::model::{ProjectFiles, ServiceSpec, template_namespace};

/// The [size](Document::size) from which additions are refused.
pub const BUDGET_BYTES: usize = 16 << 20;

/// The size from which the state is a risk.
pub const CROWDED_BYTES: usize = BUDGET_BYTES / 4 * 3;

/// The largest document that a node takes from a peer. Updates can grow a full state to two and a half budgets, and
/// that on both sides of a partition.
pub const MAX_LOADED_BYTES: usize = 6 * BUDGET_BYTES;

/// Bytes of changes from which a compaction is due, however few they are.
pub(super) const MAX_HISTORY_BYTES: usize = BUDGET_BYTES / 4;

/// Bytes by which a replacement may exceed what it replaces, as a renewed certificate or a new tag does.
const SLACK_BYTES: usize = 1024;

impl Document {
    /// The bytes that count against [`BUDGET_BYTES`]: those of the compressed document, or an eighth of the
    /// uncompressed ones if that is more. Recent changes count uncompressed.
    pub fn size(&self) -> usize {
        self.engine.size()
    }

    /// Whether these commands would be refused for the size of the state.
    pub fn lacks_room_for(&self, commands: &[Command]) -> bool {
        self.size() >= BUDGET_BYTES && self.grows_by(commands)
    }

    /// Whether a compaction may bring the state below its budget. Otherwise each refused command would make the
    /// cluster send the whole state around.
    pub fn may_shrink(&self) -> bool {
        self.change_count() > 1
            && (self.size().saturating_sub(self.engine.history_bytes()) < BUDGET_BYTES
                || self.table.has_new_removal())
    }

    /// Whether these commands add a service, run, secret or config, or enlarge one.
    pub fn grows_by(&self, commands: &[Command]) -> bool {
        // Many small enlargements must not add up to a document that no peer takes.
        let slack = if self.size() < MAX_LOADED_BYTES / 2 {
            SLACK_BYTES
        } else {
            0
        };
        let desired = self.table.desired();
        !commands.contains(&Command::Restores)
            && commands.iter().any(|one| adds(one, desired, slack))
    }

    /// Names what takes most room, in words. It reads the whole document.
    pub fn largest_parts(&self) -> String {
        const SHOWN: usize = 3;
        let mut parts = BTreeMap::<String, usize>::new();
        for (key, bytes) in self.engine.lengths() {
            *parts.entry(part_of(&key)).or_default() += bytes;
        }
        let mut parts = Vec::from_iter(parts);
        parts.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
        let largest = parts
            .iter()
            .take(SHOWN)
            .filter(|(_, bytes)| *bytes >> 20 > 0);
        let words = largest.map(|(part, bytes)| format!("{part} ({} MiB)", bytes >> 20));
        match Vec::from_iter(words).join(", ") {
            none if none.is_empty() => "no namespace takes much of it".to_owned(),
            some => format!("before compression, most is taken by {some}"),
        }
    }
}

fn adds(command: &Command, desired: &Desired, slack: usize) -> bool {
    let bytes = |spec: &ServiceSpec| serde_json::to_vec(spec).map_or(0, |json| json.len());
    match command {
        Command::Deploy { service, spec, .. } => {
            let known = desired.services.get(service);
            known.is_none_or(|known| bytes(spec) > bytes(&known.spec) + slack)
        }
        // The cluster's own items are certificates, targets of backups and records of recoveries.
        Command::PutItem { kind, item, new } if !is_own_namespace(item.namespace()) => {
            let known = desired.items.of(*kind).get(item);
            // Each update of a project adds a version to its stored files.
            let is_update = known.is_some() && ProjectFiles::project(item).is_some();
            !is_update && new.stored.len() > known.map_or(0, |known| known.stored.len()) + slack
        }
        Command::AskRun { .. } => true,
        // Each has a limit of its own, or a size that the number of nodes and services bounds.
        Command::PutItem { .. }
        | Command::Scale { .. }
        | Command::SetRunning { .. }
        | Command::Rollout { .. }
        | Command::Proven { .. }
        | Command::RunsOn { .. }
        | Command::Restores
        | Command::PartOf(_)
        | Command::RestartInstance { .. }
        | Command::Hold { .. }
        | Command::Release { .. }
        | Command::CancelRun { .. }
        | Command::RecordRuns { .. }
        | Command::RecordEnds { .. }
        | Command::Remove { .. }
        | Command::SetAvailability { .. }
        | Command::SetLabels { .. }
        | Command::SetWindows { .. }
        | Command::SetQuota { .. }
        | Command::SetRebalancing(_)
        | Command::RemoveItem { .. }
        | Command::Trust(_) => false,
    }
}

fn part_of(key: &str) -> String {
    let of =
        |what: &str, namespace: &str| format!("the {what} of {}", template_namespace(namespace));
    match Key::parse(key).map(|key| key.current()) {
        Some(Key::Service(service, _) | Key::Vip(service)) => of("services", service.namespace()),
        Some(Key::Ask(service, _)) => of("runs", service.namespace()),
        Some(Key::Item(kind, item)) => of(&format!("{kind}s"), item.namespace()),
        Some(Key::Trust(_) | Key::Node(..)) => "the records of nodes and users".to_owned(),
        _ => "other records".to_owned(),
    }
}
