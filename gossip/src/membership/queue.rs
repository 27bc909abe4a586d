//! The machine's own timers.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use bytes::Bytes;
use dunlin_state::model::NodeId;
use foca::Timer;

use super::identity::WireId;
use super::probes::{Step, Target};

#[derive(Debug, Clone)]
pub(super) enum Task {
    Foca(Timer<WireId>),
    /// The end of a suspicion that this node holds since `since`.
    Convict {
        member: WireId,
        since: u64,
        timer: Timer<WireId>,
    },
    /// Notify a suspect again that it is suspected.
    NotifySuspect(WireId),
    /// Ping a node to verify an identity that was reported second-hand.
    Ask(WireId),
    Probe(Target),
    /// The next step of the probe with this number, if it is still open.
    Probing {
        number: u8,
        step: Step,
    },
    /// Send a further copy of a datagram.
    Copy {
        to: SocketAddr,
        bytes: Bytes,
    },
    /// Call members that are down, and seeds.
    Contact,
    /// Call members that are down right away: a partition seems to heal.
    Heal,
    /// Ask a member for the members it knows.
    Exchange,
    /// After coming back from "down": send some members the new identity.
    Introduce,
}

/// Tasks by due time, first in first out among equals.
#[derive(Debug, Default)]
pub(super) struct Queue {
    tasks: BTreeMap<(u64, u64), Task>,
    pushed: u64,
}

impl Queue {
    pub(super) fn push(&mut self, due: u64, task: Task) {
        self.pushed += 1;
        self.tasks.insert((due, self.pushed), task);
    }

    /// The earliest due time, mono ms.
    pub(super) fn next_due(&self) -> Option<u64> {
        self.tasks.first_key_value().map(|((due, _), _)| *due)
    }

    pub(super) fn pop_due(&mut self, now: u64) -> Option<Task> {
        let entry = self.tasks.first_entry()?;
        (entry.key().0 <= now).then(|| entry.remove())
    }

    pub(super) fn retain(&mut self, mut keep: impl FnMut(&Task) -> bool) {
        self.tasks.retain(|_, task| keep(task));
    }

    /// Postpones all tasks by `by` after a stall of this process. Suspicions last at least until `fresh(member)`.
    /// Returns the suspects.
    pub(super) fn delay(&mut self, by: u64, mut fresh: impl FnMut(NodeId) -> u64) -> Vec<WireId> {
        let mut suspects = Vec::new();
        for ((due, order), task) in std::mem::take(&mut self.tasks) {
            let mut due = due.saturating_add(by);
            if let Task::Convict { member, .. } = &task {
                due = due.max(fresh(member.member.node));
                suspects.push(*member);
            }
            self.tasks.insert((due, order), task);
        }
        suspects
    }
}
