//! Several controllers on a lossless bus. Registers and desired state reach every node after a fixed time, replicas
//! start and stop at once, and the test controls membership.

mod bus;
mod faults;
mod host;
mod views;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dunlin_gossip::membership::{MemberEvent, MemberId, Profile};
use dunlin_state::Now;
use dunlin_state::desired::{Command, Desired, Service};
use dunlin_state::model::{
    Claim, ContentId, Facts, HeldVolume, ItemKey, NodeId, NodeRegister, Notice, Resources,
    ServiceKey, ServiceSpec, Version,
};

use crate::auction::Message;
use crate::commitments::lease;
use crate::engine::{Controller, Start};
use crate::io::{NodeConfig, RuntimeEvent, WorkloadId};
use crate::secrets;
use crate::{alerts, schedulers};
pub(crate) use host::Absence;

/// Milliseconds that a message takes between two nodes.
pub(crate) const LATENCY: u64 = 2;
/// Milliseconds that a replica takes to start or to stop.
pub(crate) const RUNTIME: u64 = 5;

pub(crate) type Scheduler = fn(&schedulers::Offer) -> Option<BTreeMap<u32, NodeId>>;

#[derive(Debug)]
enum Delivery {
    Message(NodeId, Message),
    Register(Arc<NodeRegister>),
    Runtime(RuntimeEvent),
    Member(MemberEvent),
    Probed(NodeId, bool),
    Desired(Arc<Desired>),
    Secrets(NodeId, secrets::Message),
    Vote(NodeId, lease::Message),
    Answer(secrets::Answer),
    Echo(NodeId, crate::cluster::contact::Echo),
    VolumesWritten,
    PartsWritten,
    Notified(u64, bool),
    Scheduled(schedulers::Answer),
}

pub(crate) struct Node {
    pub(crate) controller: Option<Controller>,
    config: NodeConfig,
    boot: u64,
    seq: u64,
    saved: Vec<Claim>,
    saved_volumes: Vec<HeldVolume>,
    saved_parts: lease::Memory,
    saved_notices: Vec<Notice>,
    saved_sites: dunlin_state::desired::SiteHistories,
    pub(crate) running: BTreeSet<WorkloadId>,
    /// Attempts that ended while the daemon was down, with their exit codes.
    ended: BTreeMap<WorkloadId, i32>,
    /// Attempts that an earlier run of the daemon has asked to stop.
    stopped: BTreeSet<WorkloadId>,
    revisions: BTreeMap<WorkloadId, String>,
    side: u32,
}

pub(crate) struct TestCluster {
    pub(crate) now: u64,
    pub(crate) nodes: BTreeMap<NodeId, Node>,
    pub(crate) desired: Arc<Desired>,
    queue: BTreeMap<(u64, u64), (NodeId, Delivery)>,
    seq: u64,
    /// Images that no runtime can start.
    pub(crate) broken: BTreeSet<String>,
    /// Images that no node has.
    pub(crate) absent: BTreeMap<String, Absence>,
    pub(crate) broken_nodes: BTreeSet<NodeId>,
    /// Nodes with a full disk, on which starts currently fail.
    pub(crate) full_nodes: BTreeSet<NodeId>,
    /// Whether it is an init container that complains on the full nodes.
    pub(crate) init_complains: bool,
    /// The delay in milliseconds with which each busy node gets its inputs.
    pub(crate) busy: BTreeMap<NodeId, u64>,
    /// The delay in milliseconds with which the register of each such node reaches the others.
    pub(crate) late_registers: BTreeMap<NodeId, u64>,
    /// Attempts that fail their health checks.
    pub(crate) unwell: BTreeSet<WorkloadId>,
    /// Whether replicas listen on the ports of their specifications, so that those ports are probed.
    pub(crate) listening: bool,
    pub(crate) calls: usize,
    pub(crate) proposed: Vec<Command>,
    pub(crate) proposers: BTreeSet<NodeId>,
    /// Nodes that lose their proposals.
    pub(crate) unheard: BTreeSet<NodeId>,
    pub(crate) started: Vec<WorkloadId>,
    /// The services that each node gets ready for, by the node and the suspect that runs them.
    pub(crate) expected: BTreeMap<(NodeId, NodeId), BTreeSet<ServiceKey>>,
    /// The job outputs that each attempt got in its environment.
    pub(crate) environments: BTreeMap<WorkloadId, BTreeMap<String, String>>,
    /// The secrets that each node can open, kept across restarts.
    pub(crate) vaults: BTreeMap<NodeId, BTreeMap<ItemKey, ContentId>>,
    /// Nodes that a key was sealed to.
    pub(crate) given: BTreeSet<NodeId>,
    /// Until when the runtime lets each leased attempt run.
    pub(crate) leased: BTreeMap<(NodeId, WorkloadId), u64>,
    /// Attempts that were asked to refresh their files.
    pub(crate) refreshed: Vec<(NodeId, WorkloadId)>,
    /// Starts without the secrets that the specification names.
    pub(crate) blind_starts: Vec<String>,
    pub(crate) removed: Vec<(NodeId, WorkloadId)>,
    /// The path at which each image declares a volume.
    pub(crate) image_volumes: BTreeMap<String, String>,
    /// Which port images expose, and after how many milliseconds their programs open it.
    pub(crate) exposes: BTreeMap<String, (u16, u64)>,
    /// When each attempt opens its exposed port.
    opens: BTreeMap<WorkloadId, u64>,
    /// Alert messages that receivers got: the time, the sender and the message.
    pub(crate) notified: Vec<(u64, NodeId, alerts::Message)>,
    /// Nodes that reach no receiver.
    pub(crate) offline: BTreeSet<NodeId>,
    /// Events reported to operators.
    pub(crate) reported: Vec<String>,
    /// Stops that left a slot without a replica.
    pub(crate) wrong_stops: Vec<String>,
    /// The least number of slots that were served at once, since it was last reset.
    pub(crate) lowest: usize,
    /// Answers offers. Without it, the scheduler hangs.
    pub(crate) scheduler: Option<Scheduler>,
}

pub(crate) fn node_id(index: usize) -> NodeId {
    let mut key = [7; 32];
    key[..8].copy_from_slice(&(index as u64).to_be_bytes());
    NodeId::from_bytes(key)
}

pub(crate) fn key(name: &str) -> ServiceKey {
    name.parse().unwrap()
}

pub(crate) fn process_spec() -> ServiceSpec {
    ServiceSpec {
        command: vec!["serve".to_owned()],
        ..ServiceSpec::default()
    }
}

pub(crate) fn service(spec: ServiceSpec, replicas: u32) -> Service {
    Service {
        revision: format!("{:?}", blake3::hash(format!("{spec:?}").as_bytes())),
        spec: Arc::new(spec),
        replicas,
        running: true,
        rollout: Default::default(),
        jobs: Default::default(),
    }
}

impl TestCluster {
    pub(crate) fn new(count: usize) -> Self {
        Self::with(count, |_| {})
    }

    pub(crate) fn with(count: usize, adjust: impl Fn(&mut NodeConfig)) -> Self {
        let mut cluster = Self {
            now: 1_000,
            nodes: BTreeMap::new(),
            desired: Arc::new(Desired::default()),
            queue: BTreeMap::new(),
            seq: 0,
            broken: BTreeSet::new(),
            absent: BTreeMap::new(),
            broken_nodes: BTreeSet::new(),
            full_nodes: BTreeSet::new(),
            init_complains: false,
            busy: BTreeMap::new(),
            late_registers: BTreeMap::new(),
            unwell: BTreeSet::new(),
            listening: false,
            calls: 0,
            proposed: Vec::new(),
            proposers: BTreeSet::new(),
            unheard: BTreeSet::new(),
            started: Vec::new(),
            expected: BTreeMap::new(),
            environments: BTreeMap::new(),
            vaults: BTreeMap::new(),
            given: BTreeSet::new(),
            leased: BTreeMap::new(),
            refreshed: Vec::new(),
            blind_starts: Vec::new(),
            removed: Vec::new(),
            image_volumes: BTreeMap::new(),
            exposes: BTreeMap::new(),
            opens: BTreeMap::new(),
            notified: Vec::new(),
            offline: BTreeSet::new(),
            reported: Vec::new(),
            wrong_stops: Vec::new(),
            lowest: usize::MAX,
            scheduler: None,
        };
        for index in 0..count {
            let mut config = config(index);
            adjust(&mut config);
            let node = Node {
                controller: None,
                config,
                boot: 0,
                seq: 0,
                saved: Vec::new(),
                saved_volumes: Vec::new(),
                saved_parts: lease::Memory::default(),
                saved_notices: Vec::new(),
                saved_sites: Default::default(),
                running: BTreeSet::new(),
                ended: BTreeMap::new(),
                stopped: BTreeSet::new(),
                revisions: BTreeMap::new(),
                side: 0,
            };
            cluster.nodes.insert(node_id(index), node);
        }
        for index in 0..count {
            cluster.boot(node_id(index));
        }
        cluster.run(20);
        cluster
    }

    /// Starts a node and introduces it to the nodes on its side of any partition.
    pub(crate) fn boot(&mut self, id: NodeId) {
        let now = self.now();
        let desired = Arc::clone(&self.desired);
        let node = self.nodes.get_mut(&id).unwrap();
        node.boot += 1;
        node.seq = 0;
        node.config.member.boot = node.boot;
        let start = Start {
            claims: node.saved.clone(),
            volumes: node.saved_volumes.clone(),
            parts: node.saved_parts.clone(),
            notices: node.saved_notices.clone(),
            sites: node.saved_sites.clone(),
            desired,
            desired_known: true,
            peers_known: node.boot > 1,
            ..Start::default()
        };
        let (controller, out) = Controller::new(&node.config, start, now);
        node.controller = Some(controller);
        self.perform(id, out);
        self.introduce(id);
    }

    fn introduce(&mut self, id: NodeId) {
        let others: Vec<NodeId> = self.reachable(id);
        for other in others {
            let (a, b) = (self.member(id), self.member(other));
            self.push(1, id, Delivery::Member(MemberEvent::Alive(b)));
            self.push(1, other, Delivery::Member(MemberEvent::Alive(a)));
            for (from, to) in [(id, other), (other, id)] {
                if let Some(register) = self.own_register(from) {
                    self.push(LATENCY, to, Delivery::Register(register));
                }
            }
        }
    }

    fn own_register(&self, id: NodeId) -> Option<Arc<NodeRegister>> {
        let node = &self.nodes[&id];
        let report = node.controller.as_ref()?.report();
        let version = Version {
            boot: node.boot,
            seq: node.seq,
        };
        Some(Arc::new(NodeRegister {
            node: id,
            version,
            report,
        }))
    }

    fn member(&self, id: NodeId) -> MemberId {
        self.nodes[&id].config.member
    }

    fn reachable(&self, id: NodeId) -> Vec<NodeId> {
        let side = self.nodes[&id].side;
        self.nodes
            .iter()
            .filter(|(other, n)| **other != id && n.side == side && n.controller.is_some())
            .map(|(other, _)| *other)
            .collect()
    }

    pub(crate) fn now(&self) -> Now {
        Now {
            mono: self.now,
            wall: 1_700_000_000_000 + self.now,
        }
    }

    fn push(&mut self, delay: u64, to: NodeId, delivery: Delivery) {
        self.seq += 1;
        let at = self.now + delay + self.busy.get(&to).copied().unwrap_or(0);
        self.queue.insert((at, self.seq), (to, delivery));
    }

    pub(crate) fn edit(&mut self, edit: impl FnOnce(&mut Desired)) {
        let mut desired = Desired::clone(&self.desired);
        edit(&mut desired);
        self.desired = Arc::new(desired);
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        for id in ids {
            let desired = Arc::clone(&self.desired);
            self.push(1, id, Delivery::Desired(desired));
        }
    }

    pub(crate) fn deploy(&mut self, name: &str, spec: ServiceSpec, replicas: u32) {
        self.edit(|d| {
            d.services.insert(key(name), service(spec, replicas));
        });
    }

    /// Advances the simulation by `duration` milliseconds.
    pub(crate) fn run(&mut self, duration: u64) {
        let end = self.now + duration;
        while self.step(end) {}
        self.now = end;
    }

    /// Runs until `done`, for at most `limit` milliseconds. Returns the elapsed time, or `None` on timeout.
    pub(crate) fn run_until(&mut self, limit: u64, done: impl Fn(&Self) -> bool) -> Option<u64> {
        let start = self.now;
        while !done(self) {
            if !self.step(start + limit) {
                return None;
            }
        }
        Some(self.now - start)
    }

    pub(crate) fn controller(&self, index: usize) -> &Controller {
        self.nodes[&node_id(index)].controller.as_ref().unwrap()
    }
}

fn config(index: usize) -> NodeConfig {
    NodeConfig {
        may_rename: false,
        token: None,
        member: MemberId {
            node: node_id(index),
            boot: 1,
            address: ([10, 0, (index / 250) as u8, (index % 250) as u8], 7000).into(),
        },
        name: format!("n{index}"),
        profile: Profile::Local,
        seed: index as u64,
        labels: BTreeMap::new(),
        facts: Facts {
            os: "linux".to_owned(),
            arch: "amd64".to_owned(),
            cpus: 4,
            ..Facts::default()
        },
        capacity: Resources {
            cpu_millis: 4_000,
            memory: 8 << 30,
            disk: 100 << 30,
        },
        runtimes: vec!["process".to_owned(), "docker".to_owned()],
        dunlin_version: "test".to_owned(),
        vips: Default::default(),
    }
}
