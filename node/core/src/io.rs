//! The inputs and effects of a node's engine.

pub(crate) mod alerts;
pub(crate) mod grants;
pub(crate) mod schedulers;
pub(crate) mod secrets;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use dunlin_gossip::membership::{MemberId, Profile};
use dunlin_gossip::replication::{PersistId, ProposalId};
use dunlin_state::desired::Signed;
use dunlin_state::desired::{Command, Rejection, Rules, SiteHistories};
use dunlin_state::model::{
    BackupMark, Claim, ClosedPort, Facts, FloatingReport, HeldVolume, KeptData, Lineage, Load,
    NodeId, NodeReport, Notice, PacketFacts, Problem, Resources, ServiceKey, SlotId, StandbyCopy,
    UncheckedTag, UpgradeReport, VipRange, VolumeId, WaitingHost,
};
pub use dunlin_workloads::{
    Adopted, Expected, NeededFiles, Obstacle, Probe, ProbeId, ProbeOrder, Running, RuntimeCommand,
    RuntimeEvent, SidecarProbe, Workload, WorkloadId,
};

use crate::cluster::contact::Echo;
use crate::cluster::liveness::NodeHealth;
use crate::cluster::roster;
use crate::handover;
use crate::placement::Sample;
use crate::wire::{PeerMessage, auction};
use grants::Memory;
use secrets::{Answer, IdentityStates, Order};

#[derive(Debug, Clone)]
pub struct NodeConfig {
    pub member: MemberId,
    pub name: String,
    /// Whether the daemon would take another name if a member has this one.
    pub may_rename: bool,
    /// Timing preset.
    pub profile: Profile,
    /// Seeds every random choice that this node makes until it restarts.
    pub seed: u64,
    /// Tells this host from a clone of its disk, which has the same key. It is random, and lasts until the host boots.
    /// `None` if the host cannot keep one across restarts of the daemon.
    pub token: Option<u64>,
    /// Labels from the command line.
    pub labels: BTreeMap<String, String>,
    pub facts: Facts,
    /// The resources that replicas may use in total.
    pub capacity: Resources,
    /// Runtimes it offers, of `process` and `docker`.
    pub runtimes: Vec<String>,
    pub dunlin_version: String,
    pub vips: VipRange,
}

/// The state that a node saved before its restart.
#[derive(Debug, Clone, Default)]
pub struct Recovered {
    /// The saved document and the changes after it; `None` on a first start.
    pub document: Option<(Bytes, Vec<Bytes>)>,
    pub claims: Vec<Claim>,
    pub volumes: Vec<HeldVolume>,
    /// The counts on the disk of the volumes.
    pub progress: dunlin_state::model::Progress,
    /// Whether the volume list was lost and rebuilt from the data on disk, with generation 0. The node then asks its
    /// peers for its previous report before it reports anything.
    pub forgot: bool,
    /// Registers of other nodes that reported volumes, as they were signed.
    pub holders: Vec<Bytes>,
    /// This node's grants as a voter.
    pub parts: Memory,
    /// Alerts that this node has sent.
    pub notices: Vec<Notice>,
    pub sites: SiteHistories,
    /// Membership addresses of other nodes.
    pub peers: Vec<SocketAddr>,
    pub nodes: KnownNodes,
    pub roster: BTreeMap<NodeId, roster::Entry>,
    /// The trust rules, and the identity that this node writes as. A daemon always has rules; an engine without them
    /// trusts every writer.
    pub rules: Option<Rules>,
}

impl Recovered {
    /// Marks the reserved volumes that hold data as used. A replica may have written to them before a full disk or a
    /// power loss kept that from being recorded.
    pub fn note_data(&mut self, has_data: impl Fn(&VolumeId) -> bool) {
        let volumes = self.volumes.iter_mut();
        for held in volumes.filter(|held| !held.used && held.succeeds.is_none()) {
            held.used = has_data(&held.volume);
        }
    }
}

#[derive(Debug, Clone)]
pub enum Input {
    /// A membership datagram, authenticated and decrypted.
    Datagram {
        from: SocketAddr,
        bytes: Bytes,
    },
    /// A control connection with a peer is up.
    Connected(NodeId),
    Disconnected(NodeId),
    /// One side has refused a connection with this node, for this reason.
    Refused(NodeId, String),
    /// A message from a peer over its control connection, still encoded: see `wire`.
    Message {
        /// The authenticated sender.
        from: NodeId,
        bytes: Bytes,
    },
    /// An already decoded message from a peer in the same process, as in the simulator.
    Decoded {
        from: NodeId,
        message: PeerMessage,
    },
    ProbeDone {
        node: NodeId,
        reachable: bool,
    },
    /// A user's change to desired state.
    Propose {
        /// Echoed in the answer.
        id: ProposalId,
        /// Applied atomically.
        commands: Vec<Command>,
        author: String,
    },
    /// Signed registers from a bundle. They are answered like a proposal.
    Import {
        id: ProposalId,
        registers: Signed,
    },
    /// The disk has synced a write.
    Persisted(PersistId),
    PersistFailed {
        id: PersistId,
        reason: String,
    },
    Runtime(RuntimeEvent),
    /// Join through this membership address.
    Join(SocketAddr),
    /// The cluster has admitted this node, whose ticket has this membership address. Like `Join`, and the address is
    /// saved for the next start.
    Admitted(SocketAddr),
    /// An unknown peer was seen at this membership address. It is contacted once and not remembered, since it may
    /// belong to another cluster.
    Seen(SocketAddr),
    /// This node's new membership address. Repeating the current address signals that the network is back.
    Moved(SocketAddr),
    /// The members that are behind a router that translates addresses, or behind a relay.
    Remote(BTreeSet<NodeId>),
    /// Trust rules that replace the current ones.
    Rules(Box<Rules>),
    VariableKeys(dunlin_state::desired::VariableKeys),
    /// A user's operation on a volume's data on this node.
    Volume(VolumeEvent),
    /// This node's complete standby copies of volumes that are authoritative elsewhere, ordered.
    Copies(Vec<StandbyCopy>),
    /// The progress of a data transfer to another node; answers [`Effect::Handover`].
    Handover(handover::Change),
    /// The answer to [`Effect::Secret`].
    Secret(Answer),
    /// This node's removal from its cluster has been verified. It stops its replicas and goes silent.
    Removed,
    /// Hand over this node's replicas: its daemon is about to be stopped.
    Pause,
    /// Stop this node's replicas: its host is about to go down.
    Halt,
    /// The daemon exits after this input, so delayed writes are due now.
    Exit,
    /// Announce the leave and stop all replicas: the daemon is leaving this cluster permanently.
    Leave,
    /// The runtimes on offer or the disk's health have changed.
    Host {
        runtimes: Vec<String>,
        /// Whether the disk accepts writes.
        disk_ok: bool,
        /// Version of the container engine, if one answers.
        engine: Option<String>,
    },
    /// The host's devices have changed: the count for each kind, and individual devices by path.
    Devices(BTreeMap<String, u32>),
    Packets(Arc<PacketFacts>),
    /// The load on this node's proxies and replicas, for autoscaled services ([`crate::engine::Engine::followed`]).
    Measured(BTreeMap<ServiceKey, Load>),
    /// The draining replicas ([`crate::engine::Engine::draining`]) that still have connections. Send this before
    /// [`Input::Timeout`], which is what stops them. Without this input they count as idle.
    InUse(BTreeSet<SlotId>),
    Report(ReportPart),
    /// The published ports that this node cannot open.
    ClosedPorts(Vec<ClosedPort>),
    /// Problems that this node has detected locally, for the node that sends alerts.
    Problems(Vec<Problem>),
    /// The answer to [`Effect::Offer`].
    Scheduled(schedulers::Answer),
    /// The answer to [`Effect::Notify`].
    Notified {
        id: u64,
        /// Whether the receiver got the message. False only after a period of retries.
        delivered: bool,
    },
    /// Timers may be due; an early timeout is harmless.
    Timeout,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VolumeEvent {
    /// No replica starts with these volumes until the next such event.
    Locked(BTreeSet<VolumeId>),
    /// The directories of these volumes have other data, or none. One write records all of them.
    Switched(Vec<(VolumeId, Option<Lineage>)>),
    /// All removed and replaced data on this node.
    Kept(Vec<KeptData>),
    /// A copy of this generation replaces its original as the authoritative data.
    Taken(VolumeId, u64),
    /// Like `Taken`, for [`handover::Task::TakeOver`], provided that this node still has the votes.
    TakenOver(VolumeId, u64),
    Dropped(VolumeId),
    /// The volume was backed up, or restored from a backup.
    Saved(VolumeId, BackupMark),
    /// A further count is on the disk of the volumes. No copy records it before the engine knows it.
    Progressed(dunlin_state::model::Progress),
    /// A replica has written data to this anonymous volume.
    Written(VolumeId),
    /// What copying these volumes together has cost, or would cost.
    Measured(Vec<VolumeId>, Measured),
}

pub use crate::cluster::volumes::costs::Measured;

#[derive(Debug, Clone)]
pub enum Effect {
    /// Encrypt and send a membership datagram.
    SendDatagram {
        to: SocketAddr,
        bytes: Bytes,
    },
    /// Send over the control plane; connect first if needed. Losing it is harmless.
    SendMessage {
        to: NodeId,
        /// The peer's membership address; the control plane listens on the next port. `0.0.0.0:0` if it is unknown:
        /// then only a connection that the peer has opened can be used.
        address: SocketAddr,
        /// The message; [`crate::wire::encode`] serialises it.
        message: PeerMessage,
    },
    /// Keep a control connection with this peer.
    Connect {
        node: NodeId,
        /// Its membership address.
        address: SocketAddr,
    },
    Disconnect(NodeId),
    /// Close all connections with a member whose program is too old, and refuse its next ones with that reason.
    TurnAway(NodeId),
    /// Search for a path from this leaf to a full node at this membership address.
    Hail(NodeId, SocketAddr),
    /// Probe the peer over the reliable path; answer with [`Input::ProbeDone`] within a second.
    Probe {
        node: NodeId,
        /// Its membership address.
        address: SocketAddr,
    },
    /// Write in order, sync, answer with the id.
    Persist {
        id: PersistId,
        /// Written atomically.
        writes: Vec<Write>,
    },
    Proposed {
        id: ProposalId,
        /// Whether anything changed, or why it was refused.
        result: Result<bool, Rejection>,
    },
    Runtime(RuntimeCommand),
    /// A request to the component that holds the secret keys; answered by [`Input::Secret`].
    Secret(Order),
    /// Deliver a message to a receiver of alerts; answered by [`Input::Notified`].
    Notify(Box<alerts::Message>),
    /// Send an offer to the service's scheduler; answered by [`Input::Scheduled`] with this id. Losing it is harmless.
    Offer(u64, Box<schedulers::Offer>),
    /// A step in transferring data to another node; answered by [`Input::Handover`].
    Handover(handover::Task),
    /// State that readers see has changed: publish new views.
    Changed(Changed),
    /// A line for the operator's log and the event stream.
    Event(Event),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Changed {
    pub desired: bool,
    /// The registers of nodes.
    pub observed: bool,
    pub members: bool,
}

impl Changed {
    pub(crate) const ALL: Self = Self {
        desired: true,
        observed: true,
        members: true,
    };
}

#[derive(Debug, Clone, PartialEq)]
pub enum Write {
    /// Replace the document and drop the appended changes.
    Document(Bytes),
    /// Append one change.
    Change(Bytes),
    /// Replace the claims. Nothing waits for this one.
    Claims(Vec<Claim>),
    /// Replace the known membership addresses. Nothing waits for this one.
    Peers(Vec<SocketAddr>),
    Nodes(KnownNodes),
    /// Replace or delete entries of the roster.
    Roster(Vec<(NodeId, Option<roster::Entry>)>),
    /// Replace the list of volumes that this node has data of.
    Volumes(Vec<HeldVolume>),
    /// Whether the volume list is incomplete until peers have been asked.
    Forgot(bool),
    /// Replace this node's grants as a voter.
    Parts(Memory),
    /// Replace the list of alerts that this node has sent. Nothing waits for this one.
    Notices(Vec<Notice>),
    /// Replace the versions that have worked at this node's site. Nothing waits for this one.
    Sites(SiteHistories),
    /// Replace another node's saved volume report, which is its signed register. Nothing waits for this one.
    Holder(NodeId, Bytes),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// Whether an operator should look at it.
    pub warning: bool,
    pub text: String,
    pub slot: Option<SlotId>,
    pub node: Option<NodeId>,
}

impl Event {
    /// An event that is about no slot or node in particular.
    pub(crate) fn general(warning: bool, text: String) -> Self {
        Self {
            warning,
            text,
            slot: None,
            node: None,
        }
    }
}

/// A request from one of a node's deciding components.
#[derive(Debug, Clone)]
pub enum Request {
    /// An effect for the shell.
    Effect(Effect),
    /// Send to another node; the engine finds its address.
    Send { to: NodeId, message: PeerMessage },
    /// Persist this across restarts.
    Save(Write),
    /// Send this node's report to all nodes.
    Report(Box<NodeReport>),
    /// Change desired state without waiting for the result.
    Propose(Command),
    /// Like [`Self::Propose`], for commands that are written as one change.
    ProposeTogether(Vec<Command>),
    /// The route table may have changed although no register has.
    RoutesChanged,
    /// The sites, their instances or their turns may have changed.
    FleetChanged,
    /// This node has changed its view of another node's health.
    NodeHealth { node: NodeId, health: NodeHealth },
}

/// Collects the requests of the deciding components in order. The engine passes effects to the shell, and handles the
/// rest with replication and membership.
#[derive(Debug)]
#[must_use]
pub struct Outbox {
    me: NodeId,
    requests: Vec<Request>,
    /// Messages of this node's auctioneer and bidder to each other.
    own: VecDeque<auction::Message>,
}

impl Outbox {
    pub(crate) fn echo(&mut self, witnesses: Vec<NodeId>, now: u64) {
        for to in witnesses {
            self.push(Request::Send {
                to,
                message: PeerMessage::Echo(Echo::Ask(now)),
            });
        }
    }

    pub(crate) fn new(me: NodeId) -> Self {
        Self {
            me,
            requests: Vec::new(),
            own: VecDeque::new(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    pub(crate) fn push(&mut self, request: Request) {
        self.requests.push(request);
    }

    pub(crate) fn effect(&mut self, effect: Effect) {
        self.push(Request::Effect(effect));
    }

    pub(crate) fn runtime(&mut self, command: RuntimeCommand) {
        self.effect(Effect::Runtime(command));
    }

    /// An event about a slot of this node.
    pub(crate) fn event(&mut self, slot: &SlotId, warning: bool, text: String) {
        self.effect(Effect::Event(Event {
            warning,
            text,
            slot: Some(slot.clone()),
            node: Some(self.me),
        }));
    }

    pub(crate) fn send(&mut self, to: NodeId, message: PeerMessage) {
        self.push(Request::Send { to, message });
    }

    /// Sends a message of an auction, to a node that may be this one.
    pub(crate) fn bid(&mut self, to: NodeId, message: auction::Message) {
        if to == self.me {
            self.own.push_back(message);
        } else {
            self.send(to, PeerMessage::Bidding(message));
        }
    }

    /// The next message of an auction from this node to itself.
    pub(crate) fn next_own(&mut self) -> Option<auction::Message> {
        self.own.pop_front()
    }

    pub(crate) fn append(&mut self, later: Self) {
        self.requests.extend(later.requests);
        self.own.extend(later.own);
    }
}

impl IntoIterator for Outbox {
    type Item = Request;
    type IntoIter = std::vec::IntoIter<Request>;

    fn into_iter(self) -> Self::IntoIter {
        self.requests.into_iter()
    }
}

/// A part of this node's report that a task of the daemon keeps up to date.
#[derive(Debug, Clone)]
pub enum ReportPart {
    /// The followed tags that this node polls without success.
    UncheckedTags(Vec<UncheckedTag>),
    Operations(Vec<dunlin_state::model::UnfinishedOperation>),
    Waiting(Vec<WaitingHost>),
    Floating(Vec<FloatingReport>),
    Private(Option<dunlin_state::model::PrivateReport>),
    /// The digests of the `callers` and `egress` that the kernel has.
    Rules(BTreeMap<ServiceKey, String>),
    Upgrade(Option<UpgradeReport>),
    /// All present faults of this node's disks. An empty list ends them.
    Disks(Vec<dunlin_state::model::DiskFault>),
    /// The bytes that default copies may still take on this node's disk; `None` if it takes none.
    Room(Option<u64>),
    /// The members that this node reaches only through a relay. No report has them.
    Relayed(BTreeSet<NodeId>),
    /// The certificates of services that this node has or lacks.
    Identities(IdentityStates),
    /// What running replicas have used in the last minute.
    Used(Vec<(WorkloadId, Sample)>),
}

/// Other nodes, each with the time since which it has been missing, in milliseconds since the Unix epoch.
pub type KnownNodes = BTreeMap<NodeId, Option<u64>>;
