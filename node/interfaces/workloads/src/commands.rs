//! The commands that the engine gives to the runtimes, and their events.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use dunlin_state::desired::ProgramText;
use dunlin_state::model::{
    BadOutputs, Endpoint, HealthCheck, HttpTest, NodeId, Outputs, OwnAddress, Segment, ServiceSpec,
    SlotId, VolumeId,
};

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
    /// The workload's volumes that have data on this node. It must not start without them.
    pub volumes: BTreeSet<VolumeId>,
    /// Files of bind mounts without which it must not be started.
    pub files: Vec<NeededFiles>,
    /// Further environment variables: outputs of the jobs that it depends on, and those of its run.
    pub given: BTreeMap<String, String>,
    /// Whether it may report outputs itself, as a part of a job.
    pub reports_outputs: bool,
    /// Milliseconds from now by which the replica must be dead, unless [`RuntimeCommand::Extend`] extends the deadline.
    /// `None` means no deadline.
    pub lease_ms: Option<u64>,
    /// Its addresses. In other networks the engine chooses one, which is valid only on this host.
    pub addresses: Vec<OwnAddress>,
    /// Set by a runtime for a further container of a pod: the attempt of the whole replica.
    pub part_of: Option<WorkloadId>,
}

impl WorkloadId {
    /// The id under which a runtime keeps a further container of this attempt.
    #[must_use]
    pub fn of_companion(&self, container: &str) -> Self {
        let mut id = self.clone();
        id.slot.service = self.slot.service.of_companion(container);
        id
    }
}

impl Workload {
    /// The attempt of the replica that this container belongs to.
    pub fn replica(&self) -> &WorkloadId {
        self.part_of.as_ref().unwrap_or(&self.id)
    }
}

/// Files that a replica has written through a bind mount.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NeededFiles {
    pub path: String,
    /// If the files were last on another node: that node, and advice for the user. They may have been copied here
    /// since, but an empty folder does not count.
    pub elsewhere: Option<String>,
}

/// A replica that this node will probably be awarded.
#[derive(Debug, Clone)]
pub struct Expected {
    pub slot: SlotId,
    /// Hash of the specification.
    pub revision: String,
    pub spec: Arc<ServiceSpec>,
    /// The addresses that it will probably get, so that its bridges can be made.
    pub addresses: Vec<OwnAddress>,
}

/// Commands to the runtimes. Every command is idempotent, and is answered by an event unless noted otherwise.
#[derive(Debug, Clone)]
pub enum RuntimeCommand {
    /// List the replicas that survived the daemon's restart; answered by [`RuntimeEvent::Adopted`].
    Adopt,
    /// Fetch the images and create the networks of replicas that come here if a suspected node stays silent. Cancels the
    /// previous command about that node. Not answered.
    Expect {
        suspect: NodeId,
        replicas: Vec<Expected>,
    },
    /// Prepare an attempt without starting it, while the previous one keeps running; answered by
    /// [`RuntimeEvent::Prepared`].
    Prepare(Box<Workload>),
    /// Fetch the prerequisites and start.
    Start(Box<Workload>),
    /// Send the stop signal, wait for the grace period, then kill; answered by [`RuntimeEvent::Exited`] or
    /// [`RuntimeEvent::Lost`].
    Stop {
        id: WorkloadId,
        /// Signal name; `SIGTERM` when absent.
        signal: Option<String>,
        /// Milliseconds between the signal and `SIGKILL`.
        grace_ms: u64,
    },
    /// Secrets or configs may have changed: update the files of a running attempt and, if they changed, send it the
    /// signal that the specification names. Not answered.
    Refresh {
        id: WorkloadId,
        spec: Arc<ServiceSpec>,
    },
    /// Give a running attempt the limits of this specification, and remember its revision; answered by
    /// [`RuntimeEvent::Resized`].
    Resize {
        id: WorkloadId,
        revision: String,
        spec: Arc<ServiceSpec>,
        /// Whether the memory limit may be lower than the present one, so that the use must be checked first.
        may_shrink: bool,
    },
    /// Replace the deadline of a running attempt. The runtime kills it at the deadline, if possible even when the
    /// daemon is dead. Not answered.
    Extend {
        id: WorkloadId,
        /// Milliseconds from now until the deadline. `u64::MAX` lifts it.
        lease_ms: u64,
    },
    /// Delete what a dead attempt left behind (container, files). Not answered.
    Remove { id: WorkloadId },
    /// Run a health probe; answered by [`RuntimeEvent::Probed`]. A later probe of the same check replaces one that is
    /// still in progress.
    Probe(Box<ProbeOrder>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProbeOrder {
    /// Echoed in the answer.
    pub id: ProbeId,
    pub probe: Probe,
    /// Milliseconds until the probe times out. Any process started for it is then killed.
    pub timeout_ms: u64,
}

/// Identifies a probe, so that a late answer can be recognised.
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
    /// A question or an order about the sidecar of this name. The empty name stands for the main container.
    Sidecar(String, SidecarProbe),
}

/// Sidecars are watched and restarted by probes, which are repeated when they get lost and end with their replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SidecarProbe {
    Exec(Vec<String>),
    /// Fails as soon as the sidecar has ended, and succeeds at the timeout.
    Watch,
    /// Stops the sidecar if it runs, and starts it again.
    Restart,
}

#[derive(Debug, Clone)]
pub enum RuntimeEvent {
    /// Replicas that outlived the daemon; sent once after [`RuntimeCommand::Adopt`].
    Adopted(Vec<Adopted>),
    /// The image is being fetched.
    Preparing(WorkloadId),
    /// Bytes of the image that have arrived so far.
    Fetched(WorkloadId, u64),
    /// The init container of this name runs.
    Initializing(WorkloadId, String),
    /// A container whose network or processes it shares has ended. The runtime is stopping it.
    Detached(WorkloadId),
    /// A person or a tool has stopped the container with `docker stop`. The attempt lasts until
    /// [`RuntimeEvent::Started`] says that it runs again, or until [`RuntimeEvent::Exited`].
    StoppedOutside(WorkloadId),
    /// The result of preparing an attempt.
    Prepared {
        id: WorkloadId,
        /// Hash of its specification.
        revision: String,
        result: Result<(), Obstacle>,
    },
    Started(Running),
    Resized {
        id: WorkloadId,
        revision: String,
        result: Result<(), String>,
    },
    StartFailed {
        id: WorkloadId,
        reason: ProgramText,
        /// Whether retrying on this node is pointless (no such image, no such program), so that the slot should go to
        /// another node.
        permanent: bool,
        /// Whether the reason quotes a program of the replica, and so says nothing about the host.
        of_program: bool,
    },
    Exited {
        id: WorkloadId,
        /// Exit code; 128 + n for signal n.
        code: i32,
        oom: bool,
        /// The last lines of its log, when it ended in failure.
        last_words: Vec<ProgramText>,
        /// The outputs that the job has written, or why they are invalid.
        outputs: Result<Outputs, BadOutputs>,
    },
    /// The attempt has disappeared, and its exit status is unknown.
    Lost(WorkloadId),
    /// The kernel has killed a process of the replica for lack of memory, and the rest keeps running.
    OutOfMemory(SlotId),
    /// The ports that a running replica listens on have changed.
    Listening {
        id: WorkloadId,
        /// The endpoints of the ports in its specification, as in [`Running`].
        declared: Vec<Endpoint>,
        /// Endpoints on ports that the specification does not name.
        learned: Vec<Endpoint>,
    },
    Probed {
        id: ProbeId,
        result: Result<(), ProgramText>,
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
    /// The health check that its image defines, if any, unless the specification configures one.
    pub image_health: Option<HealthCheck>,
    /// Volumes that its image declares in addition to those of its specification.
    pub volumes: Vec<VolumeId>,
    /// The endpoints of the TCP ports that its image exposes.
    pub exposes: Vec<Endpoint>,
    /// Its addresses that are valid on all hosts; `None` if the runtime cannot tell.
    pub addresses: Option<Vec<(Segment, Ipv4Addr)>>,
}

/// A replica that a runtime found from before the daemon's restart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Adopted {
    pub running: Running,
    /// Hash of the specification it was started with.
    pub revision: String,
    /// If it has exited meanwhile, its exit code and whether it ran out of memory.
    pub exited: Option<(i32, bool)>,
    /// Whether an earlier run of the daemon has asked it to stop.
    pub was_stopped: bool,
    /// Its outputs, or why they are invalid.
    pub outputs: Result<Outputs, BadOutputs>,
}
