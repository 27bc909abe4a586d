//! Hosts that lose power and come back empty.

use dunlin_gossip::membership::MemberEvent;
use dunlin_state::model::NodeId;
use rand::RngExt as _;

use super::{Member, Next, TestCluster};
use crate::node;

/// Microseconds until membership suspects a lost node, and until it reports it down.
const DETECTION: (u64, u64) = (500_000, 1_300_000);

/// Microseconds until a direct probe has its result.
const PROBE: u64 = 300_000;

impl TestCluster {
    pub(super) fn lose(&mut self, index: usize) {
        self.note(&format!("n{index} loses power"));
        self.outcome.faults += 1;
        let lost = &mut self.members[index];
        lost.is_up = false;
        let member = node::member(index, lost.id, lost.version.boot);
        for workload in std::mem::take(&mut lost.workloads).keys() {
            self.release(index, workload);
        }
        for to in 0..self.members.len() {
            for (after, event) in [
                (DETECTION.0, MemberEvent::Suspect(member)),
                (DETECTION.1, MemberEvent::Down(member)),
            ] {
                self.queue
                    .push(self.now + after, Next::Member { to, event });
            }
        }
    }

    pub(super) fn probe(&mut self, to: usize, node: NodeId) {
        self.queue.push(self.now + PROBE, Next::Probed { to, node });
    }

    pub(super) fn revive(&mut self, index: usize) {
        self.note(&format!("n{index} is back"));
        let (id, boot) = (self.members[index].id, self.members[index].version.boot + 1);
        let (member, out) = Member::start(
            index,
            id,
            boot,
            self.rng.random(),
            self.document.snapshot(),
            self.now,
        );
        self.members[index] = Member {
            snapshot: self.snapshots,
            ..member
        };
        self.perform(index, out);
        for other in (0..self.members.len()).filter(|other| *other != index) {
            for (to, of) in [(index, other), (other, index)] {
                let Member { id, version, .. } = self.members[of];
                let event = MemberEvent::Alive(node::member(of, id, version.boot));
                self.queue.push(self.now, Next::Member { to, event });
            }
        }
        let batch = self
            .members
            .iter()
            .filter_map(|member| member.register.clone())
            .collect();
        self.queue
            .push(self.now, Next::Registers { to: index, batch });
    }
}
