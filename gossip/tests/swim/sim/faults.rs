//! Fault injection.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use dunlin_gossip::membership::Input;

use super::{Happening, Processor, Sim};

impl Sim {
    pub fn kill(&mut self, index: usize) {
        self.nodes[index].up = false;
    }

    /// The process starts again, with nothing but its boot count and a seed.
    pub fn restart(&mut self, index: usize, through: usize) {
        let boot = self.nodes[index].boot + 1;
        let machine = self.machine(index, boot);
        let node = &mut self.nodes[index];
        node.machine = machine;
        node.boot = boot;
        node.up = true;
        node.frozen_until = 0;
        node.waiting.clear();
        node.processor = Processor::default();
        node.timer = None;
        self.plan(index);
        self.join(index, through);
    }

    pub fn freeze(&mut self, index: usize, ms: u64) {
        self.figures.stalls += 1;
        let until = self.now + ms;
        self.nodes[index].frozen_until = until;
        self.push(until, Happening::Thaw { node: index });
    }

    /// Gives the node a new address. Its old address becomes unreachable.
    pub fn give_address(&mut self, index: usize) -> SocketAddr {
        self.nodes[index].moves += 1;
        let address = self.source_of(index);
        self.input(index, Input::Moved { address });
        address
    }

    /// Puts the node behind NAT, so that only answers reach it.
    pub fn hide(&mut self, index: usize) {
        self.nodes[index].called = Some(BTreeSet::new());
    }

    pub fn is_frozen(&self, index: usize) -> bool {
        self.nodes[index].frozen_until > self.now
    }

    pub fn cut(&mut self, from: usize, to: usize) {
        self.cuts.insert((from, to));
    }

    /// Blocks datagrams in one direction, but not the reliable path.
    pub fn cut_datagrams(&mut self, from: usize, to: usize) {
        self.lossy_cuts.insert((from, to));
    }

    /// Separates the nodes below `border` from the others.
    pub fn partition(&mut self, border: usize) {
        for low in 0..border {
            for high in border..self.nodes.len() {
                self.cut(low, high);
                self.cut(high, low);
            }
        }
    }

    pub fn isolate(&mut self, index: usize) {
        for other in (0..self.nodes.len()).filter(|other| *other != index) {
            self.cut(index, other);
            self.cut(other, index);
        }
    }

    pub fn mend(&mut self) {
        self.cuts.clear();
        self.lossy_cuts.clear();
    }
}
