//! Simulated processors that can be too slow: input waits while a node is busy.

use std::collections::VecDeque;

use dunlin_gossip::membership::{Effect, Input};

use super::{Happening, Sim};

/// A daemon's CPU time in microseconds: to receive a datagram, to send one, to send a message over a connection (which
/// may have to be opened first), and to check its timers.
pub(super) const GET: u64 = 80;
const SEND: u64 = 40;
const SEND_RELIABLY: u64 = 400;
pub(super) const LOOK: u64 = 20;

/// Datagrams that wait for a daemon: in its socket and in its own queue.
const WAITING: usize = 256 + 2_048;
/// Milliseconds after which a daemon drops datagrams that have waited, and microseconds that this takes.
const STALE: u64 = 500;
const DROP: u64 = 5;

#[derive(Debug, Default)]
pub(super) struct Processor {
    /// The end of its current work, in microseconds.
    busy_until: u64,
    /// Datagrams that wait, with the time at which each came.
    datagrams: VecDeque<(u64, Input)>,
    /// Messages over connections, which have a queue of their own in a daemon.
    messages: VecDeque<(u64, Input)>,
    /// Whether a message comes next, if one waits.
    is_message_next: bool,
    /// Whether the end of its work is scheduled.
    planned: bool,
    /// Microseconds of work so far.
    pub(super) worked: u64,
}

impl Processor {
    /// The daemon's next input. It serves both queues in turn.
    fn next(&mut self) -> Option<(u64, Input)> {
        self.is_message_next = !self.is_message_next;
        let (first, second) = match self.is_message_next {
            true => (&mut self.messages, &mut self.datagrams),
            false => (&mut self.datagrams, &mut self.messages),
        };
        first.pop_front().or_else(|| second.pop_front())
    }
}

impl Sim {
    /// Makes all work take `times` as long as on an idle processor. With 0, work takes no time.
    pub fn slow_down(&mut self, times: u64) {
        self.slowness = times;
    }

    /// Average CPU use per node, from 0 to 1, since time `since`, when the total work was `worked`.
    pub fn load(&self, worked: u64, since: u64) -> f64 {
        let time = (self.now - since) * 1_000 * self.nodes.len() as u64;
        (self.worked() - worked) as f64 / time as f64
    }

    /// Microseconds that all nodes together have worked.
    pub fn worked(&self) -> u64 {
        self.nodes.iter().map(|node| node.processor.worked).sum()
    }

    pub(super) fn is_busy(&self, index: usize) -> bool {
        self.nodes[index].processor.busy_until > self.now * 1_000
    }

    /// Queues the input of a busy node, or drops it if the queue is full.
    pub(super) fn let_wait(&mut self, index: usize, input: Input) {
        let processor = &mut self.nodes[index].processor;
        let queue = match input {
            Input::Reliable { .. } => &mut processor.messages,
            _ => &mut processor.datagrams,
        };
        if queue.len() < WAITING {
            queue.push_back((self.now, input));
        }
        self.plan_end(index);
    }

    pub(super) fn plan_end(&mut self, index: usize) {
        let processor = &mut self.nodes[index].processor;
        if !processor.planned {
            processor.planned = true;
            let due = processor.busy_until.div_ceil(1_000).max(self.now);
            self.push(due, Happening::Free { node: index });
        }
    }

    /// Once the node has finished its work, it alternates between queued input and its timers.
    pub(super) fn go_on(&mut self, index: usize) {
        self.nodes[index].processor.planned = false;
        if !self.nodes[index].up || self.is_frozen(index) {
            return;
        }
        while !self.is_busy(index) {
            let due = self.nodes[index].machine.poll_timeout();
            if due.is_some_and(|due| due <= self.now) {
                self.let_time_pass(index);
            }
            let Some((came, input)) = self.nodes[index].processor.next() else {
                self.nodes[index].timer = None;
                self.plan(index);
                return;
            };
            match input {
                Input::Datagram { .. } if self.now > came + STALE => self.work(index, DROP, &[]),
                input => self.input(index, input),
            }
        }
        self.plan_end(index);
    }

    /// Charges CPU time for a node's work.
    pub(super) fn work(&mut self, index: usize, taken: u64, effects: &[Effect]) {
        let cost = |effect: &Effect| match effect {
            Effect::Send { .. } => SEND,
            Effect::SendReliable { .. } => SEND_RELIABLY,
            Effect::Event(_) | Effect::Heard(_) | Effect::Measured { .. } => 0,
        };
        let cost = self.slowness * (taken + effects.iter().map(cost).sum::<u64>());
        let processor = &mut self.nodes[index].processor;
        processor.busy_until = processor.busy_until.max(self.now * 1_000) + cost;
        processor.worked += cost;
    }
}
