//! Pins a service to the node that a move has brought its files to.
//!
//! The nodes of a move may lack the right to change services, so any node that has it writes the change. The placement
//! is not part of the revision, so no rollout starts.

use std::collections::BTreeSet;

use dunlin_state::Now;
use dunlin_state::desired::{Command, Desired};
use dunlin_state::model::ServiceKey;

use super::turns::{PROPOSE_AGAIN_MS, Turns};
use crate::cluster::ClusterView;
use crate::cluster::volumes::files;
use crate::io::{Outbox, Request};

/// Milliseconds for which a handover counts as recent.
const RECENT_MS: u64 = 60_000;

/// Milliseconds before a node acts on an earlier handover. Its desired state may be outdated, and its write would then
/// undo later deploys.
const CATCH_UP_MS: u64 = 10_000;

#[derive(Debug, Default)]
pub(crate) struct Pins {
    /// Services that still name their previous node.
    behind: BTreeSet<ServiceKey>,
    turns: Turns,
    has_changed: bool,
}

impl Pins {
    pub(crate) fn poll_timeout(&self) -> Option<u64> {
        self.turns.poll_timeout()
    }

    /// Notes that desired state or the location of data has changed.
    pub(crate) fn changed(&mut self) {
        self.has_changed = true;
    }

    pub(super) fn review(
        &mut self,
        written: &Desired,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) {
        let is_due = !self.turns.take_due(now).is_empty();
        if !std::mem::take(&mut self.has_changed) && !is_due {
            return;
        }
        let (cluster, before) = (&view.cluster, std::mem::take(&mut self.behind));
        for (key, service) in &written.services {
            let Some(given) = files::moved_to(cluster, written, key) else {
                continue;
            };
            self.behind.insert(key.clone());
            let is_recent = now.wall.abs_diff(given.at) < RECENT_MS;
            let rest = if is_recent { 0 } else { CATCH_UP_MS };
            // The service is down meanwhile, so the new node does not wait for its turn.
            let is_first = is_recent && given.to == view.me() && !before.contains(key);
            let has_come = self
                .turns
                .has_come(key, rest, PROPOSE_AGAIN_MS, cluster, now);
            if (has_come || is_first) && view.is_whole(now) {
                out.push(Request::Propose(Command::Deploy {
                    service: key.clone(),
                    spec: Box::new(service.spec.with_files_node(Some(given.to))),
                    replicas: None,
                }));
            }
        }
        for key in before.difference(&self.behind) {
            self.turns.end(key);
        }
    }
}
