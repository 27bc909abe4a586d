//! Simulates placement alone, on more nodes than is feasible with whole daemons.
//!
//! Every node is the same [`Controller`] that the daemon's engine runs: liveness, auctions, bids, the reconciler and
//! rollouts. Replication is replaced by a stub. Desired state is one document, and its snapshots reach every node after
//! a delay. Registers are batched and spread as slowly as gossip would spread them in a cluster of this size, and none
//! is lost. The scenarios with whole engines cover loss, reordering, and the cost of gossip and automerge.

mod losses;
pub(super) mod tenants;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use dunlin_core::auction::Message;
use dunlin_core::engine::{Controller, Start};
use dunlin_core::io::{
    Effect, Outbox, Request, RuntimeCommand, RuntimeEvent, Workload, WorkloadId,
};
use dunlin_core::wire::PeerMessage;
use dunlin_gossip::membership::MemberEvent;
use dunlin_state::Now;
use dunlin_state::desired::{Actor, COMPACT_AT, Command, Desired, Document};
use dunlin_state::model::{NodeId, NodeRegister, NodeReport, Resources, SlotId, Version};
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use super::node;
use super::queue::Queue;
use super::report::Outcome;
use super::runtime::{Runtime, Temper};
use super::story::Story;
use super::workload;
use super::world::SECOND;

/// Microseconds between two batches of registers, and so the longest that a register waits before the first hop.
const DEPARTURES: u64 = 50_000;

/// Microseconds for a batch of registers to reach a node: three hops, each of which batches again.
const SPREADING: std::ops::Range<u64> = 150_000..200_000;

/// Microseconds for desired state to reach a node.
const DEPLOYING: std::ops::Range<u64> = 1_000..100_000;

/// Microseconds that a message takes from node to node.
const HOP: std::ops::Range<u64> = 200..2_000;

/// Milliseconds between two register updates of a node: the amount per cluster node, and the maximum.
const SPACING_MS: (u64, u64) = (1, 750);

/// The run fails if some slot does not respond by this time.
const PATIENCE: u64 = 120 * SECOND;

/// How long to watch, after all slots respond, that no replica moves.
const QUIET: u64 = 10 * SECOND;

#[derive(Debug)]
enum Next {
    Message {
        to: usize,
        from: NodeId,
        message: Message,
    },
    Runtime {
        to: usize,
        event: RuntimeEvent,
    },
    Timer {
        to: usize,
        due: u64,
    },
    Publish {
        from: usize,
    },
    Depart,
    Registers {
        to: usize,
        batch: Arc<[Arc<NodeRegister>]>,
    },
    Snapshot {
        to: usize,
        number: usize,
        desired: Arc<Desired>,
    },
    Deploy(Vec<Command>),
    Member {
        to: usize,
        event: MemberEvent,
    },
    Probed {
        to: usize,
        node: NodeId,
    },
    Exit {
        to: usize,
        workload: WorkloadId,
    },
}

impl Next {
    fn node(&self) -> Option<usize> {
        match self {
            Self::Message { to, .. }
            | Self::Runtime { to, .. }
            | Self::Timer { to, .. }
            | Self::Registers { to, .. }
            | Self::Snapshot { to, .. }
            | Self::Member { to, .. }
            | Self::Probed { to, .. }
            | Self::Exit { to, .. } => Some(*to),
            Self::Publish { from } => Some(*from),
            Self::Depart | Self::Deploy(_) => None,
        }
    }
}

struct Member {
    is_up: bool,
    id: NodeId,
    controller: Controller,
    runtime: Runtime,
    capacity: Resources,
    workloads: BTreeMap<WorkloadId, Resources>,
    timer: Option<u64>,
    report: Option<Box<NodeReport>>,
    version: Version,
    published: u64,
    /// Index of the newest snapshot of desired state that arrived.
    snapshot: usize,
    register: Option<Arc<NodeRegister>>,
}

impl Member {
    fn start(
        index: usize,
        id: NodeId,
        boot: u64,
        seed: u64,
        desired: Arc<Desired>,
        at: u64,
    ) -> (Self, Outbox) {
        let config = node::config(index, id, boot, seed ^ index as u64);
        let start = Start {
            desired,
            desired_known: true,
            peers_known: boot > 1,
            ..Start::default()
        };
        let (controller, out) = Controller::new(&config, start, now(at));
        let member = Self {
            is_up: true,
            id,
            controller,
            runtime: Runtime::new(index, Temper::CALM),
            capacity: config.capacity,
            workloads: BTreeMap::new(),
            timer: None,
            report: None,
            version: Version { boot, seq: 0 },
            published: 0,
            snapshot: 0,
            register: None,
        };
        (member, out)
    }
}

struct TestCluster {
    now: u64,
    rng: ChaCha8Rng,
    members: Vec<Member>,
    by_id: BTreeMap<NodeId, usize>,
    document: Document,
    snapshots: usize,
    queue: Queue<Next>,
    gathered: Vec<Arc<NodeRegister>>,
    held: BTreeMap<SlotId, BTreeSet<usize>>,
    /// The node that called for bids last.
    caller: usize,
    /// The slots of runs that have done their work.
    done: BTreeSet<SlotId>,
    outcome: Outcome,
    story: Story,
}

/// Deploys `services` services with `replicas` replicas each, in files of `stack` services, all within a second.
pub(super) fn run(
    nodes: usize,
    services: usize,
    replicas: u32,
    stack: usize,
    seed: u64,
) -> Outcome {
    let mut test_cluster = TestCluster::new(nodes, seed);
    test_cluster.introduce();
    test_cluster.run_until(test_cluster.now + 5 * SECOND);
    for first in (0..services).step_by(stack) {
        let numbers = first..services.min(first + stack);
        let commands = numbers.map(|n| workload::deployment(n, replicas)).collect();
        let at = test_cluster.now + test_cluster.rng.random_range(0..SECOND);
        test_cluster.queue.push(at, Next::Deploy(commands));
    }
    let wanted = services * replicas as usize;
    let (began, start) = (Instant::now(), test_cluster.now);
    while test_cluster.answering() < wanted && test_cluster.now < start + PATIENCE {
        test_cluster.run_until(test_cluster.now + SECOND / 20);
    }
    test_cluster.outcome.placing_s = began.elapsed().as_secs_f64();
    test_cluster.note(&format!(
        "{} of {wanted} slots answer on {nodes} nodes after {:.2} s",
        test_cluster.answering(),
        (test_cluster.now - start) as f64 / SECOND as f64
    ));
    let awarded = test_cluster.outcome.awards;
    test_cluster.run_until(test_cluster.now + QUIET);
    test_cluster.judge(wanted, awarded);
    test_cluster.finish()
}

impl TestCluster {
    fn new(nodes: usize, seed: u64) -> Self {
        let mut test_cluster = Self {
            now: SECOND,
            rng: ChaCha8Rng::seed_from_u64(seed),
            members: Vec::with_capacity(nodes),
            by_id: BTreeMap::new(),
            document: Document::new(Actor::new(node::identity(0, seed), 1)),
            snapshots: 0,
            queue: Queue::new(),
            gathered: Vec::new(),
            held: BTreeMap::new(),
            caller: 0,
            done: BTreeSet::new(),
            outcome: Outcome::default(),
            story: Story::default(),
        };
        let mut first = Vec::new();
        for index in 0..nodes {
            let id = node::identity(index, seed);
            let (member, out) = Member::start(index, id, 1, seed, Arc::default(), test_cluster.now);
            test_cluster.members.push(member);
            test_cluster.by_id.insert(id, index);
            first.push(out);
        }
        for (index, out) in first.into_iter().enumerate() {
            test_cluster.perform(index, out);
        }
        test_cluster.queue.push(test_cluster.now, Next::Depart);
        test_cluster
    }

    /// Introduces every other node to every node's membership.
    fn introduce(&mut self) {
        let ids: Vec<_> = self.members.iter().map(|m| m.id).collect();
        for index in 0..self.members.len() {
            for (other, node) in ids.iter().enumerate().filter(|(other, _)| *other != index) {
                let event = MemberEvent::Alive(node::member(other, *node, 1));
                let now = now(self.now);
                let out = self.members[index].controller.member(event, &|_| None, now);
                self.perform(index, out);
            }
        }
    }

    fn run_until(&mut self, until: u64) {
        while self.queue.next_due().is_some_and(|due| due <= until) {
            let Some((at, next)) = self.queue.pop() else {
                break;
            };
            self.now = self.now.max(at);
            self.happen(next);
        }
        self.now = self.now.max(until);
    }

    fn happen(&mut self, next: Next) {
        if next.node().is_some_and(|index| !self.members[index].is_up) {
            return;
        }
        let now = now(self.now);
        match next {
            Next::Message { to, from, message } => {
                let out = self.members[to].controller.message(from, message, now);
                self.perform(to, out);
            }
            Next::Runtime { to, event } => {
                let out = self.members[to].controller.runtime(event, now);
                self.perform(to, out);
            }
            Next::Timer { to, due } => {
                if self.members[to].timer == Some(due) {
                    self.members[to].timer = None;
                    let out = self.members[to].controller.handle_timeout(&|_| None, now);
                    self.perform(to, out);
                }
            }
            Next::Publish { from } => self.publish(from),
            Next::Depart => self.depart(),
            Next::Registers { to, batch } => {
                let out = self.members[to]
                    .controller
                    .registers_changed(batch.iter(), now);
                self.perform(to, out);
            }
            Next::Snapshot {
                to,
                number,
                desired,
            } => {
                if self.members[to].snapshot < number {
                    self.members[to].snapshot = number;
                    let out = self.members[to].controller.desired_changed(desired, now);
                    self.perform(to, out);
                }
            }
            Next::Deploy(commands) => self.deploy(&commands),
            Next::Member { to, event } => {
                let out = self.members[to].controller.member(event, &|_| None, now);
                self.perform(to, out);
            }
            Next::Probed { to, node } => {
                let is_up = self.members[self.by_id[&node]].is_up;
                let out = self.members[to]
                    .controller
                    .probed(node, is_up, &|_| None, now);
                self.perform(to, out);
            }
            Next::Exit { to, workload } => self.exit(to, &workload),
        }
    }

    fn deploy(&mut self, commands: &[Command]) {
        if let Err(error) = self.document.propose(commands, "sim", now(self.now)) {
            self.violation(format!("a deploy is refused: {error}"));
        }
        if self.document.should_compact(COMPACT_AT)
            && let Err(error) = self.document.compact(u64::MAX)
        {
            self.violation(format!("a compaction fails: {error}"));
        }
        self.snapshots += 1;
        let number = self.snapshots;
        for to in 0..self.members.len() {
            let desired = self.document.snapshot();
            let at = self.now + self.rng.random_range(DEPLOYING);
            let snapshot = Next::Snapshot {
                to,
                number,
                desired,
            };
            self.queue.push(at, snapshot);
        }
    }

    fn publish(&mut self, from: usize) {
        let member = &mut self.members[from];
        if let Some(report) = member.report.take() {
            member.version.seq += 1;
            member.published = self.now;
            member.register = Some(Arc::new(NodeRegister {
                node: member.id,
                version: member.version,
                report: *report,
            }));
            self.gathered.extend(member.register.clone());
        }
    }

    /// Sends all registers published since the last batch to every node.
    fn depart(&mut self) {
        self.queue.push(self.now + DEPARTURES, Next::Depart);
        let batch: Arc<[_]> = std::mem::take(&mut self.gathered).into();
        if batch.is_empty() {
            return;
        }
        for to in 0..self.members.len() {
            let batch = Arc::clone(&batch);
            let at = self.now + self.rng.random_range(SPREADING);
            self.queue.push(at, Next::Registers { to, batch });
        }
    }

    fn perform(&mut self, index: usize, out: Outbox) {
        for request in out {
            match request {
                Request::Send {
                    to,
                    message: PeerMessage::Bidding(message),
                } => {
                    if matches!(message, Message::Call { .. }) {
                        self.caller = index;
                    }
                    if let Some(to) = self.by_id.get(&to).copied() {
                        let from = self.members[index].id;
                        let at = self.now + self.rng.random_range(HOP);
                        self.queue.push(at, Next::Message { to, from, message });
                    }
                }
                Request::Report(report) => self.report(index, report),
                Request::Effect(effect) => self.carry_out(index, effect),
                Request::Propose(record @ Command::RecordRuns { .. }) => self.deploy(&[record]),
                Request::Propose(command) => {
                    self.violation(format!("n{index} wants a change by itself: {command:?}"));
                }
                Request::ProposeTogether(all) => {
                    self.violation(format!("n{index} wants a change by itself: {all:?}"));
                }
                // No service has secrets or volumes, no node keeps its claims, and no node routes traffic.
                Request::Send { .. }
                | Request::Save(_)
                | Request::RoutesChanged
                | Request::FleetChanged
                | Request::NodeHealth { .. } => {}
            }
        }
        self.rearm(index);
    }

    fn carry_out(&mut self, index: usize, effect: Effect) {
        self.story.add(self.now, index, &effect);
        match effect {
            Effect::Runtime(command) => self.runtime(index, command),
            Effect::Event(event) => self.note(&format!("n{index} says: {}", event.text)),
            Effect::Probe { node, .. } if self.outcome.faults > 0 => self.probe(index, node),
            Effect::Probe { .. } => {
                self.violation(format!("n{index} doubts a node although none is silent"));
            }
            other => self.violation(format!("n{index} wants what it needs no more: {other:?}")),
        }
    }

    fn report(&mut self, index: usize, report: Box<NodeReport>) {
        let (per_node, most) = SPACING_MS;
        let spacing = (self.members.len() as u64 * per_node).min(most) * 1_000;
        let member = &mut self.members[index];
        if member.report.replace(report).is_none() {
            let at = (self.now + 1_000).max(member.published + spacing);
            self.queue.push(at, Next::Publish { from: index });
        }
    }

    fn rearm(&mut self, index: usize) {
        let member = &mut self.members[index];
        let Some(due) = member.controller.poll_timeout() else {
            return;
        };
        let due = due.saturating_mul(1_000).max(self.now + 1_000);
        if member.timer.is_none_or(|old| due < old) {
            member.timer = Some(due);
            self.queue.push(due, Next::Timer { to: index, due });
        }
    }

    fn runtime(&mut self, index: usize, command: RuntimeCommand) {
        match &command {
            RuntimeCommand::Start(workload) => self.started(index, workload),
            RuntimeCommand::Stop { id, .. } => {
                self.note(&format!("n{index} stops {} epoch {}", id.slot, id.epoch));
                self.release(index, id);
            }
            RuntimeCommand::Adopt
            | RuntimeCommand::Prepare(_)
            | RuntimeCommand::Remove { .. }
            | RuntimeCommand::Probe(_)
            | RuntimeCommand::Expect { .. }
            | RuntimeCommand::Refresh { .. }
            | RuntimeCommand::Resize { .. }
            | RuntimeCommand::Extend { .. } => {}
        }
        let runtime = &mut self.members[index].runtime;
        for (after, event) in runtime.command(command, self.now, &mut self.rng) {
            let next = Next::Runtime { to: index, event };
            self.queue.push(self.now + after, next);
        }
    }

    fn release(&mut self, index: usize, id: &WorkloadId) {
        self.members[index].workloads.remove(id);
        if let Some(holders) = self.held.get_mut(&id.slot) {
            holders.remove(&index);
        }
    }

    /// No message between live nodes is lost here, so every slot must run once, on a node with capacity.
    fn started(&mut self, index: usize, workload: &Workload) {
        let id = &workload.id;
        self.note(&format!("n{index} starts {} epoch {}", id.slot, id.epoch));
        self.outcome.awards += 1;
        if workload.spec.job.is_some() {
            self.plan_exit(index, id);
        }
        let member = &mut self.members[index];
        let reservation = workload.spec.reservation;
        member.workloads.insert(id.clone(), reservation);
        let used = member.workloads.values();
        let used = used.fold(Resources::ZERO, |sum, reserved| sum.plus(*reserved));
        let fits = used.fits_in(member.capacity);
        let holders = self.held.entry(id.slot.clone()).or_default();
        holders.insert(index);
        let holders = holders.len();
        if !fits {
            self.violation(format!("n{index} starts {}: it does not fit", id.slot));
        }
        if holders > 1 {
            self.violation(format!("{} runs on {holders} nodes", id.slot));
        }
    }

    fn answering(&self) -> usize {
        let runtimes = self.members.iter().map(|m| &m.runtime);
        runtimes.map(|r| r.answering(self.now).count()).sum()
    }

    /// Checks after a quiet period that no start was redundant and that every node's report is accurate.
    fn judge(&mut self, wanted: usize, awarded: u64) {
        let answering = self.answering();
        if answering != wanted {
            self.violation(format!("{answering} of {wanted} slots answer"));
        }
        if self.outcome.awards != awarded {
            let more = self.outcome.awards - awarded;
            self.violation(format!("{more} slots were started when all answered"));
        }
        let mut wrong = Vec::new();
        for (index, member) in self.members.iter().enumerate() {
            let ready = member.controller.report().claims;
            let ready = ready.iter().filter(|c| c.ready).count();
            let runs = member.runtime.answering(self.now).count();
            if ready != runs {
                wrong.push(format!(
                    "n{index} reports {ready} ready slots and runs {runs}"
                ));
            }
        }
        wrong.into_iter().for_each(|w| self.violation(w));
    }

    fn note(&mut self, line: &str) {
        self.story.note(self.now, line);
    }

    fn violation(&mut self, what: String) {
        self.story.violation(self.now, what, &mut self.outcome);
    }

    fn finish(self) -> Outcome {
        self.story.end(self.now, self.outcome)
    }
}

fn now(micros: u64) -> Now {
    node::clock(micros, 0, 0)
}
