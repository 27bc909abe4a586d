//! The simulated world: hosts, links, time and the event queue.

mod ailments;
mod ends;
mod images;
mod lies;
mod moves;
mod scheduler;
mod standby;
pub(crate) mod timers;
mod transport;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use bytes::Bytes;
use dunlin_core::alerts::Message;
use dunlin_core::io::{Changed, Effect, Input, RuntimeCommand, RuntimeEvent, WorkloadId};
use dunlin_gossip::replication::{PersistId, ProposalId};
use dunlin_state::desired::Command;
use dunlin_state::model::{NodeId, NodeRegister};
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use std::sync::Arc;

use super::check;
use super::faults::{self, Fault};
use super::load::Loads;
use super::network::{Network, Weather};
use super::node::{Host, address};
use super::queue::Queue;
use super::report::Outcome;
use super::runtime::{End, Temper, lasts};
use super::story::{MAX_VIOLATIONS, Story, describe};
use super::workload::{Op, Ops};
pub(crate) use ailments::{Ailment, Condition, Symptom};
pub(crate) use images::Image;
use transport::{Packet, pair};

/// One second, in the unit of the world's clock.
pub const SECOND: u64 = 1_000_000;
/// A connection over a dead link closes after this long, the daemon's QUIC idle timeout.
const IDLE_TIMEOUT: u64 = 10 * SECOND;
/// The daemon completes a probe within a second, with success or failure.
const PROBE_TIMEOUT: u64 = SECOND;
/// In larger clusters, false down verdicts are checked periodically instead of at every membership change.
const LOOK_AT_ONCE: usize = 64;

/// An event in the simulation's queue.
#[derive(Debug)]
enum Next {
    Datagram {
        to: usize,
        from: SocketAddr,
        bytes: Bytes,
    },
    Message {
        to: usize,
        boot: u64,
        from: NodeId,
        packet: Packet,
    },
    Linked {
        a: usize,
        b: usize,
    },
    LinkLost {
        at: usize,
        boot: u64,
        peer: usize,
    },
    Synced {
        host: usize,
        boot: u64,
        id: PersistId,
    },
    Runtime {
        host: usize,
        boot: u64,
        event: RuntimeEvent,
    },
    Probed {
        host: usize,
        boot: u64,
        node: NodeId,
        reachable: bool,
    },
    Timer {
        host: usize,
        boot: u64,
        due: u64,
    },
    /// An alert receiver gets a message, if the sender is still alive.
    Notified {
        host: usize,
        boot: u64,
        message: Box<Message>,
    },
    /// A node gets the answer of a receiver or a scheduler.
    Answered {
        host: usize,
        boot: u64,
        input: Box<Input>,
    },
    Ends {
        host: usize,
        id: WorkloadId,
        end: End,
    },
    Moves(moves::Step),
    Plan(Fault),
    Op(Op),
}

pub struct Simulation {
    /// Virtual time in microseconds.
    pub now: u64,
    pub hosts: Vec<Host>,
    pub network: Network,
    pub(super) ops: Ops,
    pub(super) loads: Loads,
    pub outcome: Outcome,
    pub(super) rng: ChaCha8Rng,
    pub(super) watch: check::Watch,
    /// One in this many messages is encoded and decoded as in the daemon. The others are passed as they are, which
    /// gives the same run in a tenth of the time.
    pub(super) encode_every: u64,
    sent: u64,
    seed: u64,
    queue: Queue<Next>,
    by_id: BTreeMap<NodeId, usize>,
    /// Live connections by host pair, smaller index first. The value is the host that dialed.
    links: BTreeMap<(usize, usize), usize>,
    /// Ordered pairs in which the first host believes itself connected to the second.
    connected: BTreeSet<(usize, usize)>,
    /// Hosts with membership changes since the last check.
    members_changed: BTreeSet<usize>,
    pub(super) liar: lies::Liar,
    /// Messages that alert receivers got, with their arrival times.
    pub(super) notified: Vec<(u64, Message)>,
    pub(super) moves: moves::Moves,
    pub(super) standby: standby::Copies,
    story: Story,
}

impl Simulation {
    /// Creates the hosts; no daemon runs yet.
    pub fn new(nodes: usize, seed: u64, weather: Weather, temper: Temper) -> Self {
        let hosts: Vec<Host> = (0..nodes).map(|i| Host::new(i, seed, temper)).collect();
        let by_id = hosts.iter().map(|h| (h.id, h.index)).collect();
        Self {
            now: 0,
            hosts,
            network: Network::new(weather),
            ops: Ops::default(),
            loads: Loads::default(),
            outcome: Outcome::default(),
            rng: ChaCha8Rng::seed_from_u64(seed),
            watch: check::Watch::default(),
            encode_every: 1,
            sent: 0,
            seed,
            queue: Queue::new(),
            by_id,
            links: BTreeMap::new(),
            connected: BTreeSet::new(),
            members_changed: BTreeSet::new(),
            liar: lies::Liar::default(),
            notified: Vec::new(),
            moves: moves::Moves::default(),
            standby: standby::Copies::default(),
            story: Story::default(),
        }
    }

    pub(super) fn plan(&mut self, at: u64, fault: Fault) {
        self.queue.push(at, Next::Plan(fault));
    }

    pub(super) fn plan_op(&mut self, at: u64, op: Op) {
        self.queue.push(at, Next::Op(op));
    }

    pub fn run_until(&mut self, until: u64) {
        while self.queue.next_due().is_some_and(|due| due <= until) {
            let Some((at, next)) = self.queue.pop() else {
                break;
            };
            self.now = self.now.max(at);
            self.happen(next);
            if self.outcome.violations.len() >= MAX_VIOLATIONS {
                return;
            }
        }
        self.now = self.now.max(until);
        for host in std::mem::take(&mut self.members_changed) {
            check::false_downs(self, host);
        }
    }

    /// Starts a daemon, and has it join through another host.
    pub fn start(&mut self, host: usize, through: Option<usize>) {
        let seed = self.seed;
        self.follow_twin(host);
        match self.hosts[host].start(self.now, seed) {
            Ok(effects) => {
                self.note(format!("n{host} starts, life {}", self.hosts[host].boot));
                self.perform(host, effects, None);
                self.report_stored(host);
                if let Some(through) = through {
                    self.input(host, Input::Join(address(through)));
                }
                self.rearm(host);
            }
            Err(error) => self.violation(format!("n{host} does not start: {error}")),
        }
    }

    /// Kills a daemon. Its workloads keep running.
    pub fn kill(&mut self, host: usize) {
        if self.hosts[host].engine.take().is_none() {
            return;
        }
        self.note(format!("n{host} is killed"));
        let pending = self.hosts[host].disk.pending();
        let kept = self.rng.random_range(0..=pending);
        self.hosts[host].disk.crash(kept);
        self.hosts[host].stalled_until = 0;
        let peers: Vec<usize> = (0..self.hosts.len())
            .filter(|p| self.links.contains_key(&pair(host, *p)))
            .collect();
        for peer in peers {
            self.links.remove(&pair(host, peer));
            let after = self.rng.random_range(0..IDLE_TIMEOUT);
            self.lose_link(peer, host, after);
        }
        self.connected.retain(|(at, _)| *at != host);
    }

    /// The host loses power: daemon and workloads are gone.
    pub fn power_off(&mut self, host: usize) {
        self.kill(host);
        self.hosts[host].runtime.power_loss();
        self.hosts[host].first_start = None;
        self.note(format!("n{host} loses power"));
    }

    /// Ends connections over cut links after their idle timeout.
    pub(super) fn links_changed(&mut self) {
        let dead: Vec<(usize, usize)> = self
            .links
            .keys()
            .copied()
            .filter(|(a, b)| !self.network.connects(*a, *b))
            .collect();
        for (a, b) in dead {
            self.links.remove(&(a, b));
            self.lose_link(a, b, IDLE_TIMEOUT);
            self.lose_link(b, a, IDLE_TIMEOUT);
        }
    }

    /// Passes an input to a host at once, without the event queue.
    pub(super) fn input(&mut self, host: usize, input: Input) {
        let micros = self.now;
        let target = &mut self.hosts[host];
        let now = target.now(micros);
        let id = target.id;
        let Some(engine) = target.engine.as_mut() else {
            return;
        };
        let before = engine.register(id).cloned();
        let effects = engine.handle(input, now);
        match engine.superseded().is_some() && target.twin.is_some() {
            true => self.exit_superseded(host),
            false => self.perform(host, effects, before),
        }
    }

    pub(super) fn propose(&mut self, host: usize, id: u64, commands: Vec<Command>) {
        let input = Input::Propose {
            id: ProposalId(id),
            commands,
            author: "sim".to_owned(),
        };
        self.input(host, input);
        self.rearm(host);
    }

    fn note_event(&mut self, host: usize, event: &RuntimeEvent) {
        let what = format!("n{host} {}", describe(event));
        match event {
            RuntimeEvent::Probed { result, .. } => {
                self.story.note_state(self.now, &what, result.is_ok());
            }
            RuntimeEvent::Adopted(_)
            | RuntimeEvent::Preparing(_)
            | RuntimeEvent::Fetched(..)
            | RuntimeEvent::Detached(_)
            | RuntimeEvent::StoppedOutside(_)
            | RuntimeEvent::Initializing(..)
            | RuntimeEvent::Prepared { .. }
            | RuntimeEvent::Listening { .. }
            | RuntimeEvent::Started(_)
            | RuntimeEvent::StartFailed { .. }
            | RuntimeEvent::Exited { .. }
            | RuntimeEvent::Resized { .. }
            | RuntimeEvent::OutOfMemory(_)
            | RuntimeEvent::Lost(_) => self.note(what),
        }
    }

    /// Adds a line to the trace that is printed on a violation.
    pub(super) fn note(&mut self, line: String) {
        self.story.note(self.now, &line);
    }

    pub(super) fn violation(&mut self, what: String) {
        self.story.violation(self.now, what, &mut self.outcome);
    }

    pub fn host_of(&self, node: NodeId) -> Option<usize> {
        self.by_id.get(&node).copied()
    }

    pub(super) fn answering(&self) -> usize {
        let hosts = self.hosts.iter().filter(|h| h.is_up());
        hosts.map(|h| h.runtime.answering(self.now).count()).sum()
    }

    pub(super) fn finish(self) -> Outcome {
        self.story.end(self.now, self.outcome)
    }

    fn happen(&mut self, next: Next) {
        if let Some(until) = self.frozen(&next) {
            // Input for a frozen process waits in the kernel's buffers.
            self.queue.push(until, next);
            return;
        }
        let Some(next) = self.unless_hung(next) else {
            return;
        };
        match next {
            Next::Datagram { to, from, bytes } => self.deliver(to, Input::Datagram { from, bytes }),
            Next::Message {
                to,
                boot,
                from,
                packet,
            } => {
                if self.hosts[to].boot == boot {
                    self.deliver(to, packet.into_input(from));
                }
            }
            Next::Linked { a, b } => self.linked(a, b),
            Next::LinkLost { at, boot, peer } => self.link_lost(at, boot, peer),
            Next::Synced { host, boot, id } => self.synced(host, boot, id),
            Next::Runtime { host, boot, event } => {
                if self.hosts[host].boot == boot {
                    self.note_event(host, &event);
                    self.deliver(host, Input::Runtime(event));
                }
            }
            Next::Probed {
                host,
                boot,
                node,
                reachable,
            } => {
                if self.hosts[host].boot == boot {
                    self.deliver(host, Input::ProbeDone { node, reachable });
                }
            }
            Next::Notified {
                host,
                boot,
                message,
            } => self.take_message(host, boot, *message),
            Next::Answered { host, boot, input } => {
                if self.hosts[host].boot == boot {
                    self.deliver(host, *input);
                }
            }
            Next::Timer { host, boot, due } => {
                if self.hosts[host].boot == boot && self.hosts[host].timer == Some(due) {
                    self.hosts[host].timer = None;
                    self.deliver(host, Input::Timeout);
                }
            }
            Next::Ends { host, id, end } => self.workload_ends(host, id, end),
            Next::Moves(step) => self.step_of_move(step),
            Next::Plan(fault) => faults::strike(self, fault),
            Next::Op(op) => super::workload::act(self, op),
        }
    }

    /// Delivers a message to an alert receiver and schedules the acknowledgement.
    fn take_message(&mut self, host: usize, boot: u64, message: Message) {
        if self.hosts[host].boot != boot || !self.hosts[host].is_up() {
            return;
        }
        let after = self.rng.random_range(5_000..50_000);
        let (id, delivered) = (message.id, true);
        let input = Box::new(Input::Notified { id, delivered });
        self.notified.push((self.now, message));
        let next = Next::Answered { host, boot, input };
        self.queue.push(self.now + after, next);
    }

    /// Until when the event's host is frozen, if it is.
    fn frozen(&self, next: &Next) -> Option<u64> {
        let host = match next {
            Next::Datagram { to, .. } | Next::Message { to, .. } => *to,
            Next::LinkLost { at, .. } => *at,
            Next::Synced { host, .. }
            | Next::Runtime { host, .. }
            | Next::Probed { host, .. }
            | Next::Ends { host, .. }
            | Next::Notified { host, .. }
            | Next::Answered { host, .. }
            | Next::Timer { host, .. } => *host,
            Next::Moves(moves::Step::Change { host, .. }) => *host,
            Next::Moves(moves::Step::TakeOver { host, .. }) => *host,
            Next::Moves(moves::Step::Take { to, .. }) => *to,
            Next::Linked { .. } | Next::Moves(_) | Next::Plan(_) | Next::Op(_) => return None,
        };
        let until = self.hosts[host].stalled_until;
        (self.hosts[host].is_up() && until > self.now).then_some(until)
    }

    pub(super) fn deliver(&mut self, host: usize, input: Input) {
        self.input(host, input);
        self.rearm(host);
    }

    fn rearm(&mut self, host: usize) {
        let h = &mut self.hosts[host];
        let Some(due) = h.engine.as_ref().and_then(|e| e.poll_timeout()) else {
            return;
        };
        // A real timer fires no earlier than the next millisecond.
        let at = lasts(due, h.drift).max(self.now + 1_000);
        if h.timer.is_none_or(|old| at < old) {
            h.timer = Some(at);
            let boot = h.boot;
            self.queue.push(
                at,
                Next::Timer {
                    host,
                    boot,
                    due: at,
                },
            );
        }
    }

    fn perform(&mut self, host: usize, effects: Vec<Effect>, before: Option<Arc<NodeRegister>>) {
        check::withdrawals(self, host, before.as_ref());
        check::scales(self, host);
        for effect in effects {
            self.story.add(self.now, host, &effect);
            match effect {
                Effect::SendDatagram { to, bytes } => self.send_datagram(host, to, &bytes),
                Effect::SendMessage { to, message, .. } => self.send_message(host, to, message),
                Effect::Connect { node, .. } => {
                    if let Some(peer) = self.host_of(node) {
                        self.dial(host, peer);
                    }
                }
                Effect::Disconnect(node) | Effect::TurnAway(node) => self.hang_up(host, node),
                Effect::Probe { node, .. } => self.probe(host, node),
                Effect::Persist { id, writes } => {
                    self.hosts[host].disk.submit(id, writes);
                    let mut after = self.rng.random_range(500..8_000);
                    if self.hosts[host].disk.slow_until > self.now {
                        after += self.rng.random_range(SECOND / 5..3 * SECOND);
                    }
                    let boot = self.hosts[host].boot;
                    self.queue
                        .push(self.now + after, Next::Synced { host, boot, id });
                }
                Effect::Proposed { id, result } => {
                    super::workload::answered(self, host, id.0, result);
                }
                Effect::Runtime(command) => self.runtime(host, command, before.as_ref()),
                // No simulated service has secrets; the agent's tests cover them.
                Effect::Hail(..) | Effect::Secret(_) => {}
                Effect::Notify(message) => {
                    let after = self.rng.random_range(5_000..150_000);
                    let boot = self.hosts[host].boot;
                    let next = Next::Notified {
                        host,
                        boot,
                        message,
                    };
                    self.queue.push(self.now + after, next);
                }
                Effect::Offer(id, offer) => self.answer_offer(host, id, *offer),
                Effect::Handover(task) => self.hand_over(host, task),
                Effect::Changed(changed) => self.changed(host, changed),
                Effect::Event(event) => {
                    if event.text.contains(check::PORT_CLASH) {
                        self.watch
                            .clashes_reported
                            .insert((host, self.hosts[host].boot));
                    }
                    check::note_losses(self, host, &event.text);
                    self.note(format!("n{host} says: {}", event.text));
                }
            }
        }
    }

    fn changed(&mut self, host: usize, changed: Changed) {
        if changed.desired {
            super::workload::spread(self, host);
        }
        if changed.observed {
            check::capacity(self, host);
        }
        if changed.members && self.hosts.len() <= LOOK_AT_ONCE {
            check::false_downs(self, host);
        } else if changed.members {
            self.members_changed.insert(host);
        }
    }

    fn runtime(
        &mut self,
        host: usize,
        command: RuntimeCommand,
        before: Option<&Arc<NodeRegister>>,
    ) {
        match &command {
            RuntimeCommand::Start(workload) => {
                self.note(format!(
                    "n{host} starts {} epoch {}",
                    workload.id.slot, workload.id.epoch
                ));
                if workload.id.attempt == 0 {
                    self.outcome.awards += 1;
                }
                check::move_is_worth_it(self, host, &workload.id);
                check::start_is_needed(self, host, &workload.id);
                check::no_restart_storm(self, host, &workload.id);
                check::start_is_allowed(self, host, workload);
                check::start_is_in_order(self, host, workload);
                check::start_has_its_data(self, host, workload);
                check::start_writes_alone(self, host, workload);
                check::start_has_all_writes(self, host, workload);
                check::start_is_no_repetition(self, host, &workload.id);
                check::start_is_the_only_one(self, host, workload);
                check::start_has_its_outputs(self, host, workload);
                check::start_is_in_turn(self, host, workload);
                check::start_is_within_reach(self, host, workload, before);
                check::start_is_prepared(self, host, workload);
                if workload.spec.job.is_some() {
                    self.plan_end(host, workload.id.clone());
                }
            }
            RuntimeCommand::Stop { id, .. } => {
                self.note(format!("n{host} stops {} epoch {}", id.slot, id.epoch));
                check::stop_is_justified(self, host, id, before);
            }
            RuntimeCommand::Remove { id } => check::removal_is_harmless(self, host, id),
            RuntimeCommand::Adopt
            | RuntimeCommand::Prepare(_)
            | RuntimeCommand::Probe(_)
            | RuntimeCommand::Expect { .. }
            | RuntimeCommand::Refresh { .. }
            | RuntimeCommand::Resize { .. }
            | RuntimeCommand::Extend { .. } => {}
        }
        self.command_runtime(host, command);
    }
}
