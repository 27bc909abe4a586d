//! What goes into a node's engine and what comes out.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use dunlin_gossip::membership::{MemberId, Profile};
use dunlin_gossip::replication::{PersistId, ProposalId};
use dunlin_state::desired::{Command, Rejection, Rules};
use dunlin_state::model::{
    BackupMark, BadOutputs, Claim, ClosedPort, Endpoint, Facts, HealthCheck, HeldVolume, HttpTest,
    Load, NodeId, NodeReport, Notice, Outputs, Problem, Resources, ServiceKey, ServiceSpec, SlotId,
    StandbyCopy, VipRange, VolumeId,
};

use crate::alerts;
use crate::auction;
use crate::cluster::liveness::NodeHealth;
use crate::commitments::lease::Memory;
use crate::handover;
use crate::secrets::{Answer, Order};
use crate::wire::PeerMessage;

#[derive(Debug, Clone)]
pub struct NodeConfig {
    pub member: MemberId,
    pub name: String,
    /// Timing preset.
    pub profile: Profile,
    /// Seeds every random choice that this node makes until it restarts.
    pub seed: u64,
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

/// What a node has saved before its restart.
#[derive(Debug, Clone, Default)]
pub struct Recovered {
    /// The saved document and the changes after it; `None` on a first start.
    pub document: Option<(Bytes, Vec<Bytes>)>,
    pub claims: Vec<Claim>,
    pub volumes: Vec<HeldVolume>,
    /// Whether the list of volumes was lost, and what there is of it was found on disk, of generation
    /// 0: other nodes are asked what this one had before it reports anything.
    pub forgot: bool,
    /// Registers of other nodes that reported volumes, as they were signed.
    pub holders: Vec<Bytes>,
    /// What this node has granted as a voter.
    pub parts: Memory,
    /// Messages about what is wrong that this node has sent.
    pub notices: Vec<Notice>,
    /// Membership addresses of other nodes.
    pub peers: Vec<SocketAddr>,
    /// Whom it believes, and in whose name it writes. A daemon always has some; a machine without
    /// them believes everybody.
    pub rules: Option<Rules>,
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
    /// A message from a peer over its control connection, still encoded: see `wire`.
    Message {
        /// The authenticated sender.
        from: NodeId,
        bytes: Bytes,
    },
    /// The same from a peer in this process, where nothing needs to be encoded: a simulator's.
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
        /// Comes back in the answer.
        id: ProposalId,
        /// Applied all together or not at all.
        commands: Vec<Command>,
        author: String,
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
    /// A stranger was seen at this membership address. It is called once and not remembered: it may
    /// belong to another cluster.
    Seen(SocketAddr),
    /// Others reach this node at this membership address from now on. The same one again says that the
    /// network is back.
    Moved(SocketAddr),
    /// Whom to believe from now on, and in whose name to write.
    Rules(Box<Rules>),
    /// What a person has made of a volume's data on this node.
    Volume(VolumeEvent),
    /// The whole copies that this node has of volumes whose data counts elsewhere, ordered.
    Copies(Vec<StandbyCopy>),
    /// What has become of data that goes to another node; answers [`Effect::Handover`].
    Handover(handover::Change),
    /// The answer to [`Effect::Secret`].
    Secret(Answer),
    /// This node was removed from its cluster, and whoever said so has proven it: its replicas
    /// end, and it falls silent.
    Removed,
    /// Hand over what this node runs: its daemon is about to be stopped.
    Pause,
    /// Say goodbye and end all replicas: the daemon stops for good on this cluster.
    Leave,
    /// The runtimes on offer or the disk's health have changed.
    Host {
        runtimes: Vec<String>,
        /// Whether the disk accepts writes.
        disk_ok: bool,
        /// Version of the container engine, if one answers.
        engine: Option<String>,
    },
    /// The host has other devices than before: how many of each kind, and which ones by their paths.
    Devices(BTreeMap<String, u32>),
    /// What this node's proxies and replicas do for services that follow their load
    /// ([`crate::engine::Engine::followed`]).
    Measured(BTreeMap<ServiceKey, Load>),
    /// Which of the replicas that are to stop ([`crate::engine::Engine::draining`]) have connections
    /// now. Sent before the time, since they are asked to stop by the time; without it they have none.
    InUse(BTreeSet<SlotId>),
    /// The published ports that this node cannot open.
    ClosedPorts(Vec<ClosedPort>),
    /// What this node finds wrong at itself, for whoever notifies people.
    Problems(Vec<Problem>),
    /// The answer to [`Effect::Notify`].
    Notified {
        id: u64,
        /// Whether the receiver has the message. If not, it was tried for a while.
        delivered: bool,
    },
    /// Timers may be due; an early timeout is harmless.
    Timeout,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VolumeEvent {
    /// It has come from elsewhere, or been begun anew by a person.
    Put(VolumeId),
    /// A copy of data of this generation counts from now on, in place of its original.
    Taken(VolumeId, u64),
    /// The same for [`handover::Task::TakeOver`], if this node still has the votes for it.
    TakenOver(VolumeId, u64),
    Dropped(VolumeId),
    /// A backup of it was made, or it was restored from one.
    Saved(VolumeId, BackupMark),
}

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
        /// Its membership address: the control plane listens on the next port. `0.0.0.0:0` when
        /// nobody knows it: then only a connection that the peer has opened can be used.
        address: SocketAddr,
        /// The message; [`crate::wire::encode`] makes bytes of it.
        message: PeerMessage,
    },
    /// Keep a control connection with this peer.
    Connect {
        node: NodeId,
        /// Its membership address.
        address: SocketAddr,
    },
    Disconnect(NodeId),
    /// Ask the peer over the reliable path whether it lives; answer with [`Input::ProbeDone`]
    /// within a second.
    Probe {
        node: NodeId,
        /// Its membership address.
        address: SocketAddr,
    },
    /// Write in order, sync, answer with the id.
    Persist {
        id: PersistId,
        /// What to write, atomically.
        writes: Vec<Write>,
    },
    Proposed {
        id: ProposalId,
        /// Whether anything changed, or why it was refused.
        result: Result<bool, Rejection>,
    },
    Runtime(RuntimeCommand),
    /// Something for the holder of the keys of secrets; answered by [`Input::Secret`].
    Secret(Order),
    /// Deliver a message to a receiver of alerts; answered by [`Input::Notified`].
    Notify(Box<alerts::Message>),
    /// Something for data that goes to another node; answered by [`Input::Handover`].
    Handover(handover::Task),
    /// What readers see has changed: publish new views.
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
    /// Replace the list of volumes that this node has data of.
    Volumes(Vec<HeldVolume>),
    /// Whether that list is not whole before others were asked.
    Forgot(bool),
    /// Replace what this node has granted as a voter.
    Parts(Memory),
    /// Replace the list of alerts that this node has sent. Nothing waits for this one.
    Notices(Vec<Notice>),
    /// Replace what another node has said of its volumes: its register as it was signed. Nothing
    /// waits for this one.
    Holder(NodeId, Bytes),
}

/// One attempt to run a slot on this node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WorkloadId {
    pub slot: SlotId,
    /// The claim's epoch.
    pub epoch: u64,
    /// Counts starts under that claim, from 0.
    pub attempt: u32,
}

/// Everything a runtime needs to start a replica.
#[derive(Debug, Clone)]
pub struct Workload {
    pub id: WorkloadId,
    /// Hash of the specification.
    pub revision: String,
    pub spec: Arc<ServiceSpec>,
    /// Name of this node, for the environment.
    pub node_name: String,
    pub node: NodeId,
    /// Those of its volumes that have data here: it must not be started without them.
    pub volumes: BTreeSet<VolumeId>,
    /// Files of bind mounts without which it must not be started.
    pub files: Vec<NeededFiles>,
    /// Outputs of the jobs that it waits for, as variables of its environment.
    pub given: BTreeMap<String, String>,
    /// Whether it may report outputs itself, as a part of a job.
    pub reports_outputs: bool,
    /// Milliseconds from now after which it has to be dead, unless the time is extended by
    /// [`RuntimeCommand::Extend`]; it may run for ever when absent.
    pub lease_ms: Option<u64>,
}

/// Files that a replica has written to by a bind mount.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NeededFiles {
    pub path: String,
    /// Where they were last, if that is another node, and what to do. They may have been brought here since;
    /// an empty folder is not them.
    pub elsewhere: Option<String>,
}

/// What the runtimes are asked to do. Every command is answered by an event, and repeating one is
/// harmless.
#[derive(Debug, Clone)]
pub enum RuntimeCommand {
    /// List what runs from an earlier life: answered by [`RuntimeEvent::Adopted`].
    Adopt,
    /// Make ready what an attempt needs, while the one before it runs on, and start nothing: answered by
    /// [`RuntimeEvent::Prepared`].
    Prepare(Box<Workload>),
    /// Fetch what is needed and start.
    Start(Box<Workload>),
    /// Ask to stop, wait for the grace, kill; answered by [`RuntimeEvent::Exited`] or
    /// [`RuntimeEvent::Lost`].
    Stop {
        /// Which.
        id: WorkloadId,
        /// Signal name; `SIGTERM` when absent.
        signal: Option<String>,
        /// Milliseconds between the signal and `SIGKILL`.
        grace_ms: u64,
    },
    /// The content of its secrets or configs may have changed: bring the files of a living attempt
    /// up to date, and notify it by the signal that the specification names if they were not. Not
    /// answered.
    Refresh {
        /// Which.
        id: WorkloadId,
        /// Its specification.
        spec: Arc<ServiceSpec>,
    },
    /// A living attempt may run for so long from now, whatever its time was before. What has not ended
    /// by then is killed, as far as the runtime can also when no daemon lives. Not answered.
    Extend {
        /// Which.
        id: WorkloadId,
        /// Milliseconds.
        lease_ms: u64,
    },
    /// Delete what a dead attempt left behind (container, files). Not answered.
    Remove {
        /// Which.
        id: WorkloadId,
    },
    /// Try whether this replica is well: answered by [`RuntimeEvent::Probed`]. A later probe of the
    /// same check takes the place of one that is still under way.
    Probe(Box<ProbeOrder>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProbeOrder {
    /// Comes back in the answer.
    pub id: ProbeId,
    pub probe: Probe,
    /// Milliseconds after which it has failed, and whatever was started for it is killed.
    pub timeout_ms: u64,
}

/// Identifies a probe, so that an answer which comes too late is known as such.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProbeId {
    pub workload: WorkloadId,
    pub check: u8,
    /// Counts the probes of that check.
    pub seq: u32,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Probe {
    Tcp(SocketAddr),
    /// A `GET` request that is answered with a status of 200 to 399.
    Http {
        address: SocketAddr,
        test: HttpTest,
    },
    /// A command run beside the replica; exit code 0 means success.
    Exec(Vec<String>),
}

#[derive(Debug, Clone)]
pub enum RuntimeEvent {
    /// Replicas that outlived the daemon; sent once after [`RuntimeCommand::Adopt`].
    Adopted(Vec<Adopted>),
    /// The image is being fetched.
    Preparing(WorkloadId),
    /// Bytes of the image that have arrived so far.
    Fetched(WorkloadId, u64),
    /// What an attempt needs is there, or why not.
    Prepared {
        id: WorkloadId,
        /// Hash of its specification.
        revision: String,
        result: Result<(), Obstacle>,
    },
    Started(Running),
    StartFailed {
        id: WorkloadId,
        reason: String,
        /// Whether trying the same again on this node is pointless (no such image, no such
        /// program), so that another node should have the slot.
        permanent: bool,
    },
    Exited {
        id: WorkloadId,
        /// Exit code; 128 + n for signal n.
        code: i32,
        oom: bool,
        /// The last lines of its log, when it ended in failure.
        last_words: Vec<String>,
        /// The outputs that the job has written, or why they are invalid.
        outputs: Result<Outputs, BadOutputs>,
    },
    /// It is not there any more and nobody knows how it ended.
    Lost(WorkloadId),
    /// The ports that a running replica listens on have changed.
    Listening {
        id: WorkloadId,
        /// Where the ports of its specification answer, as in [`Running`].
        declared: Vec<Endpoint>,
        /// Endpoints on ports that the specification does not name.
        learned: Vec<Endpoint>,
    },
    Probed {
        id: ProbeId,
        result: Result<(), String>,
    },
}

/// Why an attempt could not be started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Obstacle {
    pub reason: String,
    /// As in [`RuntimeEvent::StartFailed`].
    pub permanent: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Running {
    pub id: WorkloadId,
    /// The container's or process group's id.
    pub workload: String,
    pub endpoints: Vec<Endpoint>,
    /// The health check that its image defines, if there is one and the specification says nothing.
    pub image_health: Option<HealthCheck>,
    /// Volumes that it has beside those of its specification, because its image says where.
    pub volumes: Vec<VolumeId>,
    /// Where the TCP ports would answer that its image says it serves.
    pub exposes: Vec<Endpoint>,
}

/// What a runtime found from an earlier life of the daemon.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Adopted {
    pub running: Running,
    /// Hash of the specification it was started with.
    pub revision: String,
    /// Its exit code and whether memory was the reason, when it has ended meanwhile.
    pub exited: Option<(i32, bool)>,
    /// Its outputs, or why they cannot be taken.
    pub outputs: Result<Outputs, BadOutputs>,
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

/// What the deciding parts of a node want done.
#[derive(Debug, Clone)]
pub enum Request {
    /// Something for the shell.
    Effect(Effect),
    /// Send to another node, wherever it is.
    Send { to: NodeId, message: PeerMessage },
    /// Write this, to find it after a restart.
    Save(Write),
    /// Send this node's report to all nodes.
    Report(Box<NodeReport>),
    /// Change desired state; nobody waits for the answer.
    Propose(Command),
    /// The route table may have changed although no register has.
    RoutesChanged,
    /// This node has changed its view of another node's health.
    NodeHealth { node: NodeId, health: NodeHealth },
}

/// Collects in order what the deciding parts want done. The engine passes on what is for the shell, and
/// does the rest with replication and membership.
#[derive(Debug)]
#[must_use]
pub struct Outbox {
    me: NodeId,
    requests: Vec<Request>,
    /// Messages of this node's auctioneer and bidder to each other.
    own: VecDeque<auction::Message>,
}

impl Outbox {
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
