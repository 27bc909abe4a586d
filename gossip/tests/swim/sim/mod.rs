//! A network of membership machines under a virtual clock: latency, loss, duplication,
//! reordering, one-way cuts, stalls, crashes. One seed, one run.

mod faults;
mod processors;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};

use bytes::Bytes;
use dunlin_gossip::membership::{
    Effect, Input, MemberEvent, MemberId, MemberState, Membership, Profile,
};
use dunlin_state::Now;
use dunlin_state::model::NodeId;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use processors::Processor;

/// Overhead of a datagram in bytes: seal, UDP, IPv4.
const OVERHEAD: u64 = 28 + 28;
/// The core's check of a "down": how long it waits for an answer, and for how long the member
/// must have been silent, ms.
const CHECK_WAIT: u64 = 1_000;
const CHECK_SILENCE: u64 = 2_000;
/// The members of a formed cluster start within this many ms, which is before any of them sends a probe.
const FORMED_WITHIN: u64 = 200;
/// Datagrams queued for a stalled process: as many as a socket buffer holds.
const SOCKET_BUFFER: usize = 256;

#[derive(Debug, Clone, Copy)]
pub struct Network {
    /// One-way delay in milliseconds, uniform; a wide range reorders datagrams.
    pub latency: (u64, u64),
    /// Share of datagrams that are lost, from 0 to 1.
    pub loss: f64,
    /// Share of datagrams that arrive twice, from 0 to 1.
    pub duplicates: f64,
    pub reliable: bool,
}

impl Default for Network {
    fn default() -> Self {
        Self {
            latency: (1, 20),
            loss: 0.0,
            duplicates: 0.0,
            reliable: true,
        }
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Figures {
    /// Number of datagrams, and their bytes with overhead.
    pub datagrams: u64,
    pub bytes: u64,
    pub reliable: u64,
    /// Reports of live processes as suspect, and as down.
    pub false_suspect: u64,
    pub false_down: u64,
    /// Of those, how many the core's check would have let pass.
    pub false_moves: u64,
    pub stalls: u64,
    pub lost: u64,
}

enum Happening {
    Datagram {
        to: usize,
        from: usize,
        bytes: Bytes,
    },
    Reliable {
        to: usize,
        from: usize,
        bytes: Bytes,
    },
    Timer {
        node: usize,
    },
    Thaw {
        node: usize,
    },
    Free {
        node: usize,
    },
    Check {
        observer: usize,
        member: usize,
        down_at: u64,
    },
}

struct Node {
    machine: Membership,
    boot: u64,
    /// Number of address changes.
    moves: u8,
    /// The nodes that it has contacted through its NAT router, which lets in only their answers. `None` without NAT.
    called: Option<BTreeSet<usize>>,
    up: bool,
    frozen_until: u64,
    waiting: Vec<Input>,
    timer: Option<u64>,
    processor: Processor,
}

/// All inputs of one state machine, for replay: the time and the input, or `None` for a timer.
pub type Tape = Vec<(u64, Option<Input>)>;

pub struct Sim {
    pub now: u64,
    pub network: Network,
    pub figures: Figures,
    /// Every event, with its time and observer.
    pub log: Vec<(u64, usize, MemberEvent)>,
    nodes: Vec<Node>,
    /// Ordered pairs that lose datagrams; `cuts` holds pairs that lose everything.
    lossy_cuts: BTreeSet<(usize, usize)>,
    cuts: BTreeSet<(usize, usize)>,
    happenings: BTreeMap<(u64, u64), Happening>,
    order: u64,
    rng: ChaCha8Rng,
    seed: u64,
    profile: Profile,
    hash: u64,
    slowness: u64,
    /// Records the inputs of the first node, if set.
    pub tape: Option<Tape>,
}

pub fn node_id(index: usize) -> NodeId {
    let mut key = [0; 32];
    // Spread, so that the order of nodes is not the order of keys.
    let spread = (index as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    key[..8].copy_from_slice(&spread.to_be_bytes());
    key[8..16].copy_from_slice(&(index as u64).to_be_bytes());
    NodeId::from_bytes(key)
}

fn index_of(node: NodeId) -> usize {
    let mut index = [0; 8];
    index.copy_from_slice(&node.as_bytes()[8..16]);
    u64::from_be_bytes(index) as usize
}

fn member(index: usize) -> MemberId {
    MemberId {
        node: node_id(index),
        boot: 1,
        address: address(index),
    }
}

pub fn address(index: usize) -> SocketAddr {
    let [_, _, high, low] = (index as u32).to_be_bytes();
    SocketAddr::from((Ipv4Addr::new(10, 0, high, low), 7000))
}

impl Sim {
    pub fn new(count: usize, profile: Profile, network: Network, seed: u64) -> Self {
        let mut sim = Self {
            now: 1_000_000,
            network,
            figures: Figures::default(),
            log: Vec::new(),
            nodes: Vec::new(),
            lossy_cuts: BTreeSet::new(),
            cuts: BTreeSet::new(),
            happenings: BTreeMap::new(),
            order: 0,
            rng: ChaCha8Rng::seed_from_u64(seed),
            seed,
            profile,
            hash: 0xcbf2_9ce4_8422_2325,
            slowness: 0,
            tape: None,
        };
        for index in 0..count {
            let machine = sim.machine(index, 1);
            sim.add(machine);
        }
        sim
    }

    /// A cluster of any size in which all members know each other from the start.
    pub fn formed(count: usize, profile: Profile, network: Network, seed: u64) -> Self {
        let mut sim = Self::new(0, profile, network, seed);
        for index in 0..count {
            sim.add(Self::knowing_all(index, count, profile, seed, sim.now));
            // All start before the first probe, but not at the same moment.
            sim.now = 1_000_000 + index as u64 * FORMED_WITHIN / count as u64;
        }
        assert!(sim.agreed(), "a member is missing");
        sim
    }

    pub fn knowing_all(
        index: usize,
        count: usize,
        profile: Profile,
        seed: u64,
        now: u64,
    ) -> Membership {
        let others = (0..count).filter(|other| *other != index).map(member);
        let seed = seed ^ ((index as u64) << 32);
        let now = Now {
            mono: now,
            wall: now,
        };
        Membership::knowing(member(index), others, profile, seed, now)
    }

    fn add(&mut self, machine: Membership) {
        self.nodes.push(Node {
            machine,
            boot: 1,
            moves: 0,
            called: None,
            up: true,
            frozen_until: 0,
            waiting: Vec::new(),
            timer: None,
            processor: Processor::default(),
        });
        self.plan(self.nodes.len() - 1);
    }

    pub fn joined(count: usize, profile: Profile, network: Network, seed: u64) -> Self {
        let mut sim = Self::new(count, profile, network, seed);
        for index in 1..count {
            sim.advance(1 + 2_000 / count as u64);
            sim.join(index, index / 4);
        }
        assert!(sim.settle(120_000), "the cluster never forms");
        sim
    }

    fn machine(&self, index: usize, boot: u64) -> Membership {
        let me = MemberId {
            node: node_id(index),
            boot,
            address: address(index),
        };
        let seed = self.seed ^ ((index as u64) << 32) ^ boot;
        Membership::new(me, self.profile, seed, self.time())
    }

    fn time(&self) -> Now {
        Now {
            mono: self.now,
            wall: self.now,
        }
    }

    pub fn machine_of(&self, index: usize) -> &Membership {
        &self.nodes[index].machine
    }

    pub fn join(&mut self, index: usize, through: usize) {
        let address = address(through);
        self.input(index, Input::Join { address });
    }

    pub fn leave(&mut self, index: usize) {
        self.input(index, Input::Leave);
    }

    pub fn input(&mut self, index: usize, input: Input) {
        let now = self.time();
        self.record(index, Some(&input));
        let effects = self.nodes[index].machine.handle(input, now);
        self.work(index, processors::GET, &effects);
        self.perform(index, effects);
    }

    /// Whether every running process sees all other running processes as alive, in their current boot epoch.
    pub fn agreed(&self) -> bool {
        (0..self.nodes.len()).all(|index| !self.nodes[index].up || self.sees_all(index))
    }

    fn sees_all(&self, index: usize) -> bool {
        let alive = self.nodes[index]
            .machine
            .members()
            .filter(|view| view.state == MemberState::Alive)
            .filter(|view| self.nodes[index_of(view.id.node)].boot == view.id.boot)
            .filter(|view| self.nodes[index_of(view.id.node)].up)
            .count();
        let listed = self.nodes[index]
            .machine
            .members()
            .filter(|view| matches!(view.state, MemberState::Alive | MemberState::Suspect))
            .count();
        let others = self.nodes.iter().filter(|node| node.up).count() - 1;
        alive == others && listed == others
    }

    pub fn beliefs(&self, index: usize) -> BTreeSet<Option<MemberState>> {
        let others = (0..self.nodes.len()).filter(|other| *other != index);
        others
            .filter(|other| self.nodes[*other].up)
            .map(|other| self.nodes[other].machine.state_of(node_id(index)))
            .collect()
    }

    /// Runs until all nodes agree, for at most `within`. Steps are coarser in a large cluster, where the check is
    /// costly.
    pub fn settle(&mut self, within: u64) -> bool {
        let step = 10 + self.nodes.len() as u64;
        let end = self.now + within;
        while self.now < end {
            if self.agreed() {
                return true;
            }
            self.advance(step);
        }
        self.agreed()
    }

    /// Runs until `done`, for at most `within`. Returns the elapsed time.
    pub fn until(&mut self, within: u64, done: impl Fn(&Self) -> bool) -> Option<u64> {
        let start = self.now;
        while !done(self) {
            if self.now >= start + within {
                return None;
            }
            self.advance(10);
        }
        Some(self.now - start)
    }

    pub fn advance(&mut self, ms: u64) {
        let end = self.now + ms;
        while let Some(entry) = self.happenings.first_entry() {
            if entry.key().0 > end {
                break;
            }
            self.now = entry.key().0;
            let happening = entry.remove();
            self.happen(happening);
        }
        self.now = end;
    }

    /// Digest of all messages and membership events, to compare runs.
    pub fn hash(&self) -> u64 {
        self.hash
    }

    fn happen(&mut self, happening: Happening) {
        match happening {
            Happening::Datagram { to, from, bytes } => {
                let from = self.source_of(from);
                self.deliver(to, Input::Datagram { from, bytes });
            }
            Happening::Reliable { to, from, bytes } => {
                let from = node_id(from);
                self.deliver(to, Input::Reliable { from, bytes });
            }
            Happening::Timer { node } => self.timer(node),
            Happening::Thaw { node } => self.thaw(node),
            Happening::Free { node } => self.go_on(node),
            Happening::Check {
                observer,
                member,
                down_at,
            } => self.check(observer, member, down_at),
        }
    }

    fn deliver(&mut self, to: usize, input: Input) {
        if !self.nodes[to].up {
            return;
        }
        if self.is_frozen(to) {
            if self.nodes[to].waiting.len() < SOCKET_BUFFER {
                self.nodes[to].waiting.push(input);
            }
            return;
        }
        match self.is_busy(to) {
            true => self.let_wait(to, input),
            false => self.input(to, input),
        }
    }

    fn timer(&mut self, index: usize) {
        if self.nodes[index].timer != Some(self.now) {
            return;
        }
        self.nodes[index].timer = None;
        if !self.nodes[index].up || self.is_frozen(index) {
            return;
        }
        match self.is_busy(index) {
            true => self.plan_end(index),
            false => self.let_time_pass(index),
        }
    }

    fn let_time_pass(&mut self, index: usize) {
        let now = self.time();
        self.record(index, None);
        let effects = self.nodes[index].machine.handle_timeout(now);
        self.work(index, processors::LOOK, &effects);
        self.perform(index, effects);
    }

    fn record(&mut self, index: usize, input: Option<&Input>) {
        if let Some(tape) = self.tape.as_mut().filter(|_| index == 0) {
            tape.push((self.now, input.cloned()));
        }
    }

    /// Resumes a stalled process. It handles either its timers or its socket first, at random.
    fn thaw(&mut self, index: usize) {
        if !self.nodes[index].up || self.is_frozen(index) {
            return;
        }
        if self.rng.random_bool(0.5) {
            self.let_time_pass(index);
        }
        for input in std::mem::take(&mut self.nodes[index].waiting) {
            self.input(index, input);
        }
        self.nodes[index].timer = None;
        self.plan(index);
    }

    fn perform(&mut self, from: usize, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Send { to, bytes } => self.send(from, to, bytes),
                Effect::SendReliable { to, bytes } => self.send_reliably(from, index_of(to), bytes),
                Effect::Event(event) => self.observe(from, event),
                Effect::Heard(_) | Effect::Measured { .. } => {}
            }
        }
        self.plan(from);
    }

    fn send(&mut self, from: usize, to: SocketAddr, bytes: Bytes) {
        assert!(bytes.len() <= 1150, "datagram of {} bytes", bytes.len());
        self.digest(&bytes);
        self.figures.datagrams += 1;
        self.figures.bytes += bytes.len() as u64 + OVERHEAD;
        let SocketAddr::V4(v4) = to else { return };
        let [_, _, high, low] = v4.ip().octets();
        let index = usize::from(high) << 8 | usize::from(low);
        if index >= self.nodes.len() || index == from {
            return;
        }
        if let Some(called) = &mut self.nodes[from].called {
            called.insert(index);
        }
        let called = &self.nodes[index].called;
        let gets_in = called.as_ref().is_none_or(|called| called.contains(&from));
        if self.source_of(index) != to || !gets_in {
            return;
        }
        let to = index;
        let copies = 1 + u32::from(self.rng.random_bool(self.network.duplicates));
        for _ in 0..copies {
            let cut = self.cuts.contains(&(from, to)) || self.lossy_cuts.contains(&(from, to));
            if self.rng.random_bool(self.network.loss) || cut {
                self.figures.lost += 1;
                continue;
            }
            let due = self.now + self.latency();
            let bytes = bytes.clone();
            self.push(due, Happening::Datagram { to, from, bytes });
        }
    }

    /// The node's address as other nodes see it.
    fn source_of(&self, index: usize) -> SocketAddr {
        let [_, _, high, low] = (index as u32).to_be_bytes();
        let node = &self.nodes[index];
        let network = if node.called.is_some() { 11 } else { 10 };
        SocketAddr::from((Ipv4Addr::new(network, node.moves, high, low), 7000))
    }

    /// On a lossy network, a reliable message is delayed by retransmissions.
    fn send_reliably(&mut self, from: usize, to: usize, bytes: Bytes) {
        self.digest(&bytes);
        self.figures.reliable += 1;
        let cut = self.cuts.contains(&(from, to)) || self.cuts.contains(&(to, from));
        if cut || !self.network.reliable {
            return;
        }
        let mut due = self.now + self.latency();
        let mut wait = 40;
        while self.rng.random_bool(self.network.loss) && wait < 1_000 {
            due += wait;
            wait *= 2;
        }
        self.push(due, Happening::Reliable { to, from, bytes });
    }

    fn latency(&mut self) -> u64 {
        let (least, most) = self.network.latency;
        self.rng.random_range(least..=most)
    }

    fn observe(&mut self, observer: usize, event: MemberEvent) {
        self.digest(format!("{observer}{event:?}").as_bytes());
        self.log.push((self.now, observer, event));
        let (member, down) = match event {
            MemberEvent::Suspect(member) => (member, false),
            MemberEvent::Down(member) => (member, true),
            MemberEvent::Alive(_) | MemberEvent::Left(_) => return,
        };
        let index = index_of(member.node);
        let node = &self.nodes[index];
        let cut = self.cuts.contains(&(observer, index)) || self.cuts.contains(&(index, observer));
        if !node.up || node.boot != member.boot || cut {
            return;
        }
        if !down {
            self.figures.false_suspect += 1;
            return;
        }
        self.figures.false_down += 1;
        if node.frozen_until > self.now + CHECK_WAIT {
            let due = self.now + CHECK_WAIT;
            let down_at = self.now;
            let member = index;
            self.push(
                due,
                Happening::Check {
                    observer,
                    member,
                    down_at,
                },
            );
        }
    }

    /// The core's own probe was not answered; checks whether its other condition holds too.
    fn check(&mut self, observer: usize, member: usize, down_at: u64) {
        let machine = &self.nodes[observer].machine;
        let heard = machine.last_heard(node_id(member)).unwrap_or(0);
        let down = machine.state_of(node_id(member)) == Some(MemberState::Down);
        if down && heard < down_at && self.now - heard >= CHECK_SILENCE {
            self.figures.false_moves += 1;
        }
    }

    fn plan(&mut self, index: usize) {
        let node = &self.nodes[index];
        let Some(due) = node.machine.poll_timeout() else {
            return;
        };
        let due = due.max(self.now);
        if node
            .timer
            .is_none_or(|planned| planned > due || planned < self.now)
        {
            self.nodes[index].timer = Some(due);
            self.push(due, Happening::Timer { node: index });
        }
    }

    fn push(&mut self, due: u64, happening: Happening) {
        self.order += 1;
        self.happenings.insert((due, self.order), happening);
    }

    fn digest(&mut self, bytes: &[u8]) {
        for byte in self.now.to_be_bytes().iter().chain(bytes) {
            self.hash = (self.hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }
}
