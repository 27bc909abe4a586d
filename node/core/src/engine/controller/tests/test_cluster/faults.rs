//! Nodes that die, leave, or cannot reach each other.

use dunlin_gossip::membership::MemberEvent;
use dunlin_state::model::{NodeId, Problem};

use super::{Delivery, TestCluster};

impl TestCluster {
    /// Kills the daemon and its replicas. The other nodes detect that after realistic delays.
    pub(crate) fn kill(&mut self, id: NodeId) {
        let node = self.nodes.get_mut(&id).unwrap();
        node.controller = None;
        node.running.clear();
        for other in self.reachable(id) {
            let member = self.member(id);
            self.push(500, other, Delivery::Member(MemberEvent::Suspect(member)));
            self.push(1_300, other, Delivery::Member(MemberEvent::Down(member)));
        }
    }

    /// Makes the other nodes suspect a live node.
    pub(crate) fn suspect(&mut self, id: NodeId) {
        self.nodes.get_mut(&id).unwrap().side = 9;
        for other in self.nodes.keys().copied().collect::<Vec<_>>() {
            if other != id {
                let member = self.member(id);
                self.push(1, other, Delivery::Member(MemberEvent::Suspect(member)));
            }
        }
    }

    /// Asks a node to hand over its replicas.
    pub(crate) fn pause(&mut self, id: NodeId) {
        let now = self.now();
        let controller = self.nodes.get_mut(&id).and_then(|n| n.controller.as_mut());
        let out = controller.unwrap().pause(now);
        self.perform(id, out);
    }

    pub(crate) fn halt(&mut self, id: NodeId) {
        let now = self.now();
        let controller = self.nodes.get_mut(&id).and_then(|n| n.controller.as_mut());
        let out = controller.unwrap().halt(now);
        self.perform(id, out);
    }

    /// Makes a node's daemon report problems with its host.
    pub(crate) fn report_problems(&mut self, id: NodeId, problems: Vec<Problem>) {
        let now = self.now();
        let controller = self.nodes.get_mut(&id).and_then(|n| n.controller.as_mut());
        let out = controller.unwrap().problems_found(problems, now);
        self.perform(id, out);
    }

    pub(crate) fn report_tags(&mut self, id: NodeId, tags: Vec<dunlin_state::model::UncheckedTag>) {
        let now = self.now();
        let controller = self.nodes.get_mut(&id).and_then(|n| n.controller.as_mut());
        let out = controller
            .unwrap()
            .report_part(crate::io::ReportPart::UncheckedTags(tags), now);
        self.perform(id, out);
    }

    pub(crate) fn report_part(&mut self, id: NodeId, part: crate::io::ReportPart) {
        let now = self.now();
        let controller = self.nodes.get_mut(&id).and_then(|n| n.controller.as_mut());
        let out = controller.unwrap().report_part(part, now);
        self.perform(id, out);
    }

    /// Asks a node to leave; its daemon exits when it holds no more slots.
    pub(crate) fn leave(&mut self, id: NodeId) {
        let now = self.now();
        let controller = self.nodes.get_mut(&id).and_then(|n| n.controller.as_mut());
        let out = controller.unwrap().leave(now);
        self.perform(id, out);
    }

    /// Kills the daemon; its replicas keep running.
    pub(crate) fn kill_daemon(&mut self, id: NodeId) {
        self.nodes.get_mut(&id).unwrap().controller = None;
    }

    pub(crate) fn split(&mut self, side_b: &[NodeId]) {
        self.split_off(side_b, 1);
    }

    /// Moves nodes to another side of a network partition.
    pub(crate) fn split_off(&mut self, members: &[NodeId], side: u32) {
        for id in members {
            self.nodes.get_mut(id).unwrap().side = side;
        }
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        for a in &ids {
            for b in &ids {
                if self.nodes[a].side != self.nodes[b].side {
                    let member = self.member(*b);
                    self.push(500, *a, Delivery::Member(MemberEvent::Suspect(member)));
                    self.push(1_300, *a, Delivery::Member(MemberEvent::Down(member)));
                }
            }
        }
    }

    pub(crate) fn heal(&mut self) {
        for node in self.nodes.values_mut() {
            node.side = 0;
        }
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        for id in ids {
            self.introduce(id);
        }
    }
}
