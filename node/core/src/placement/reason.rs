//! Why a node does not take a replica, in words a person can act on.

use std::fmt;

use dunlin_state::model::devices::GpuNeed;
use dunlin_state::model::human::{in_words, size};
use dunlin_state::model::{Availability, Constraint, ConstraintOp, HostPort, Protocol, ServiceKey};
use serde::{Deserialize, Serialize};

use super::{devices, facts};
use crate::cluster::volumes::Elsewhere;

/// One condition that a node fails for a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    Constraint {
        constraint: Constraint,
        actual: Option<String>,
    },
    /// Not enough CPU time, in thousandths of a core.
    Cpu {
        need: u64,
        free: u64,
        total: u64,
    },
    /// Not enough memory, in bytes.
    Memory {
        need: u64,
        free: u64,
        total: u64,
    },
    /// Not enough disk, in bytes.
    Disk {
        need: u64,
        free: u64,
        total: u64,
    },
    HostPort(HostPort),
    MaxPerNode(u32),
    /// Anti-affinity between this service and one on the node, declared by either.
    AntiAffinity(ServiceKey),
    /// The node has no replica of a service that this one has affinity to.
    Affinity(ServiceKey),
    /// The service would be spread too unevenly.
    Skew {
        /// The label or property of nodes that the service is spread over.
        key: String,
        value: Option<String>,
        /// Replicas at that value.
        here: u32,
        /// Replicas at the value that has the fewest.
        fewest: u32,
        /// The largest allowed difference between the two.
        max: u32,
    },
    /// The data of a volume is on another node, and no user has allowed an empty volume instead.
    DataElsewhere(Box<Elsewhere>),
    /// Another replica would write to data that the current one uses exclusively.
    SharedData(String),
    Runtime(String),
    /// The service would run as a process but names no command.
    NoCommand,
    Unavailable(Availability),
    Maintenance {
        /// The end time, in milliseconds since the Unix epoch.
        until: u64,
    },
    DiskFailing,
    /// The node misses its probes.
    Suspect,
    Gone,
    /// The free capacity is reserved by an offer in another open auction: retry at once.
    Busy,
    /// The node is evicting replicas of lower priority for this service.
    MakingRoom,
    /// The node recently evicted replicas for this slot, and the slot's replica did not last.
    Cooling,
    /// The node sees too few peers to take a service that must not run on the minority side of a partition.
    CutOff,
    /// The node has not received this revision.
    StaleSpec,
    /// Starting this revision failed here a moment ago.
    FailedHere {
        reason: String,
        retry_s: u64,
    },
    /// The offer had expired when the award arrived, or another node had the slot by then.
    Lapsed,
    HoldsSlot,
    /// The node is in none of the pools of the service's namespace.
    Pool,
    /// The node is a leaf, and the service is not tied to its site.
    Leaf,
}

impl From<Elsewhere> for Reason {
    fn from(elsewhere: Elsewhere) -> Self {
        Self::DataElsewhere(Box::new(elsewhere))
    }
}

impl Reason {
    /// Whether the reason may well disappear within a second.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Busy | Self::MakingRoom | Self::StaleSpec | Self::Lapsed | Self::HoldsSlot => {
                true
            }
            Self::Constraint { .. }
            | Self::Cpu { .. }
            | Self::Memory { .. }
            | Self::Disk { .. }
            | Self::HostPort(_)
            | Self::MaxPerNode(_)
            | Self::AntiAffinity(_)
            | Self::Affinity(_)
            | Self::Skew { .. }
            | Self::DataElsewhere(_)
            | Self::SharedData(_)
            | Self::Runtime(_)
            | Self::NoCommand
            | Self::Pool
            | Self::Leaf
            | Self::Unavailable(_)
            | Self::Maintenance { .. }
            | Self::DiskFailing
            | Self::Suspect
            | Self::Gone
            | Self::Cooling
            | Self::CutOff
            | Self::FailedHere { .. } => false,
        }
    }

    /// Whether files of a bind mount are on another node.
    pub(crate) fn is_about_files(&self) -> bool {
        matches!(self, Self::DataElsewhere(elsewhere) if elsewhere.path.is_some())
    }

    /// Whether the specification names other nodes.
    pub(crate) fn is_about_names(&self) -> bool {
        matches!(self, Self::Constraint { constraint, .. } if constraint.names_nodes())
    }

    /// Whether other replicas have a resource that queues divide.
    pub(crate) fn is_about_shares(&self) -> bool {
        match self {
            Self::Cpu { need, total, .. } | Self::Memory { need, total, .. } => need <= total,
            Self::Constraint { constraint, .. } => constraint.key() == GpuNeed::free(1).key(),
            _ => false,
        }
    }

    /// Advice on how the user can fix the problem.
    pub fn fix(&self) -> String {
        match self {
            Self::Constraint { constraint, .. } => fix_constraint(constraint),
            Self::Cpu { need, free, .. } => format!(
                "free {} CPUs or lower deploy.resources.reservations.cpus",
                Cpus(need.saturating_sub(*free))
            ),
            Self::Memory { need, free, .. } => format!(
                "free {} or lower deploy.resources.reservations.memory",
                size(need.saturating_sub(*free))
            ),
            Self::Disk { need, free, .. } => format!(
                "free {} or lower the disk reservation",
                size(need.saturating_sub(*free))
            ),
            Self::HostPort(_) => "stop what holds the port, publish another one, or publish in \
                                  ingress mode"
                .to_owned(),
            Self::MaxPerNode(_) => {
                "raise deploy.placement.max_replicas_per_node or add a node".to_owned()
            }
            Self::AntiAffinity(other) => {
                format!("move {other} elsewhere, drop the anti-affinity, or add a node")
            }
            Self::Affinity(other) => {
                format!("start a replica of {other} there, or drop the affinity")
            }
            Self::Skew { key, .. } => {
                format!("make room at the other values of {key}, or raise max_skew")
            }
            Self::DataElsewhere(elsewhere) => elsewhere.fix(),
            Self::SharedData(_) => {
                "`dunlin scale` asks for confirmation and lists the alternatives".to_owned()
            }
            Self::Runtime(name) if name == "docker" => {
                "start Docker or Podman there and let the daemon reach its socket; only what needs \
                 no image can run as a process"
                    .to_owned()
            }
            Self::Runtime(name) => format!("start that daemon with --runtime {name} or auto"),
            Self::NoCommand => {
                "give the service a command, or an image and another runtime than process"
                    .to_owned()
            }
            Self::Unavailable(Availability::Active) => "nothing to do".to_owned(),
            Self::Unavailable(Availability::Cordoned | Availability::Drained) => {
                "run `dunlin uncordon` for the node".to_owned()
            }
            Self::Maintenance { .. } => {
                "wait until then, or end it with `dunlin maintenance rm`".to_owned()
            }
            Self::DiskFailing => "free space or replace the disk of the data directory".to_owned(),
            Self::Suspect => "wait a moment; check the node's network and load if it stays".into(),
            Self::Leaf => {
                "name its site by 'node.labels.zone==SITE', or use 'x-dunlin.per'".to_owned()
            }
            Self::Pool => "an admin adds its pool with `dunlin namespace set`".to_owned(),
            Self::Gone => "start its daemon or check its network".to_owned(),
            Self::Busy | Self::MakingRoom | Self::StaleSpec | Self::Lapsed | Self::HoldsSlot => {
                "wait a moment: the node is asked again automatically".to_owned()
            }
            Self::CutOff => "repair its network, or set on_isolation to keep".to_owned(),
            Self::Cooling => "wait a minute, and find out why the replica did not stay".to_owned(),
            Self::FailedHere { .. } => {
                "fix the cause, or deploy a corrected specification, which is tried at once"
                    .to_owned()
            }
        }
    }
}

fn fix_constraint(constraint: &Constraint) -> String {
    let (key, value) = (constraint.key(), constraint.value());
    if let Some(fix) = devices::fix(constraint) {
        return fix.to_owned();
    }
    let label = key.strip_prefix(Constraint::LABEL_PREFIX);
    match (label, constraint.op()) {
        (Some(label), ConstraintOp::Equal) => {
            format!("set the label {label}={value} on the node or drop the constraint")
        }
        (Some(label), _) => {
            format!("change the label {label} of the node or drop the constraint")
        }
        (None, _) => "add a node that matches or drop the constraint".to_owned(),
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Constraint { constraint, actual } => unlike(f, constraint, actual.as_deref()),
            Self::Cpu { need, free, total } => write!(
                f,
                "needs {} CPUs, {} of {} free",
                Cpus(*need),
                Cpus(*free),
                Cpus(*total)
            ),
            Self::Memory { need, free, total } => short_of(f, "memory", *need, *free, *total),
            Self::Disk { need, free, total } => short_of(f, "disk", *need, *free, *total),
            Self::HostPort(port) => write!(f, "host port {} is taken", PortText(*port)),
            Self::MaxPerNode(max) => write!(f, "already runs its maximum of {max} per node"),
            Self::AntiAffinity(other) => write!(f, "must not share a node with {other}"),
            Self::Affinity(other) => write!(f, "has no replica of {other}"),
            Self::Skew {
                key,
                value,
                here,
                fewest,
                max,
            } => {
                let value = value.as_deref().unwrap_or("none");
                write!(
                    f,
                    "{here} replicas are at {key} {value} and {fewest} elsewhere, which may differ \
                     by {max}"
                )
            }
            Self::DataElsewhere(elsewhere) => elsewhere.fmt(f),
            Self::SharedData(source) => {
                write!(
                    f,
                    "two replicas would write to {source}, which destroys databases"
                )
            }
            Self::Runtime(name) if name == "docker" => {
                f.write_str("has no container engine that answers (Docker or Podman)")
            }
            Self::Runtime(name) => write!(f, "does not offer the {name} runtime"),
            Self::NoCommand => f.write_str("cannot run a process without a command"),
            Self::Unavailable(Availability::Active) => f.write_str("is active"),
            Self::Unavailable(Availability::Cordoned) => f.write_str("is cordoned"),
            Self::Unavailable(Availability::Drained) => f.write_str("is drained"),
            Self::Maintenance { until } => {
                write!(f, "is in maintenance until {}", in_words(*until))
            }
            Self::DiskFailing => f.write_str("its disk is full or refuses writes"),
            Self::Suspect => f.write_str("misses its probes"),
            Self::Leaf => f.write_str("is a leaf, which runs only the services of its own site"),
            Self::Pool => f.write_str("is outside the namespace's pools"),
            Self::Gone => f.write_str("is gone"),
            Self::Busy => f.write_str("its free capacity is offered in another auction"),
            Self::MakingRoom => f.write_str("is stopping lower-priority replicas to make room"),
            Self::Cooling => {
                f.write_str("made room for it a moment ago, but the replica did not stay")
            }
            Self::CutOff => f.write_str("sees fewer than half of the others"),
            Self::StaleSpec => f.write_str("has not received this revision yet"),
            Self::FailedHere { reason, retry_s } => {
                write!(f, "failed to start here, next try in {retry_s} s: {reason}")
            }
            Self::Lapsed => f.write_str("its offer had lapsed"),
            Self::HoldsSlot => f.write_str("holds this slot already"),
        }
    }
}

fn unlike(
    f: &mut fmt::Formatter<'_>,
    constraint: &Constraint,
    actual: Option<&str>,
) -> fmt::Result {
    if let Some(text) = devices::in_words(constraint, actual) {
        return f.write_str(&text);
    }
    write!(f, "needs {constraint}, ")?;
    let bytes = actual.filter(|_| facts::is_bytes(constraint.key()));
    match (actual, bytes.and_then(|b| b.parse().ok())) {
        (_, Some(bytes)) => write!(f, "has {}", size(bytes)),
        (Some(actual), None) => write!(f, "has '{actual}'"),
        (None, None) => f.write_str("has none"),
    }
}

fn short_of(
    f: &mut fmt::Formatter<'_>,
    what: &str,
    need: u64,
    free: u64,
    total: u64,
) -> fmt::Result {
    let need = size(need);
    let free = size(free);
    let total = size(total);
    write!(f, "needs {need} of {what}, {free} of {total} free")
}

/// Formats thousandths of a core as cores, with as many digits as needed.
struct Cpus(u64);

impl fmt::Display for Cpus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (whole, rest) = (self.0 / 1000, self.0 % 1000);
        if rest.is_multiple_of(100) {
            write!(f, "{whole}.{}", rest / 100)
        } else {
            write!(f, "{whole}.{rest:03}")
        }
    }
}

struct PortText(HostPort);

impl fmt::Display for PortText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.protocol {
            Protocol::Tcp => write!(f, "{}/tcp", self.0.port),
            Protocol::Udp => write!(f, "{}/udp", self.0.port),
        }
    }
}
