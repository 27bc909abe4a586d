//! Autoscaling: the settings in a specification, the load that nodes report, and the scaling decision. These are not
//! properties of a running replica, so they are not part of the revision.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{NodeId, Resources};

/// Bounds and targets for scaling the number of replicas with the load.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Autoscale {
    /// Minimum number of replicas. With 0, the service scales to zero after a time without connections.
    pub min: u32,
    /// Maximum number of replicas.
    pub max: u32,
    /// Target load per replica, by metric. The metric that needs the most replicas decides.
    pub targets: BTreeMap<Metric, Aim>,
    /// Milliseconds for which the load must need more replicas before they are added.
    pub up_window_ms: u64,
    /// Milliseconds for which fewer replicas must suffice before any are removed; five minutes when absent.
    pub down_window_ms: Option<u64>,
    /// Milliseconds without a connection after which a service with a minimum of 0 scales to zero; ten minutes when
    /// absent.
    pub zero_after_ms: Option<u64>,
    /// Period of a recurring load, in milliseconds. Replicas are added ahead of the load seen in earlier periods; when
    /// absent, only the current load counts.
    pub season_ms: Option<u64>,
}

impl Autoscale {
    /// Default scale-down window in milliseconds, the same as in Kubernetes' autoscaler.
    pub const DEFAULT_DOWN_MS: u64 = 300_000;
    /// Default idle time before a service scales to zero, in milliseconds.
    pub const DEFAULT_ZERO_MS: u64 = 600_000;
    /// The longest window or time without connections in milliseconds, a day.
    pub const MAX_WINDOW_MS: u64 = 86_400_000;
    /// The shortest season in milliseconds: a sixteenth of it is a forecast's shortest step, 10 s.
    pub const MIN_SEASON_MS: u64 = 160_000;
    /// The longest season in milliseconds, a week: beyond, the history would not fit a register.
    pub const MAX_SEASON_MS: u64 = 7 * 86_400_000;

    /// Scaling down waits until fewer replicas sufficed for this many milliseconds.
    pub fn down_window_ms(&self) -> u64 {
        self.down_window_ms.unwrap_or(Self::DEFAULT_DOWN_MS)
    }

    /// Milliseconds without connections after which the service scales to zero; `None` if it never does.
    pub fn zero_after_ms(&self) -> Option<u64> {
        let usual = || self.zero_after_ms.unwrap_or(Self::DEFAULT_ZERO_MS);
        (self.min == 0).then(usual)
    }

    pub fn clamp(&self, replicas: u32) -> u32 {
        replicas.max(self.min).min(self.max)
    }

    /// The metrics that nodes must measure: those with a target, plus connections if the service can scale to zero.
    pub fn measured(&self) -> impl Iterator<Item = Metric> + '_ {
        let idle = (self.min == 0).then_some(Metric::Connections);
        let idle = idle.filter(|metric| !self.targets.contains_key(metric));
        self.targets.keys().copied().chain(idle)
    }

    /// Target load per replica, in the metric's unit; `None` if there is no target or it comes to zero, as a percentage
    /// of no reservation does.
    pub fn target(&self, metric: Metric, reservation: Resources) -> Option<u64> {
        let each = match *self.targets.get(&metric)? {
            Aim::Each(amount) => amount,
            Aim::Percent(percent) => {
                let whole = match metric {
                    Metric::Cpu => reservation.cpu_millis,
                    Metric::Memory => reservation.memory,
                    Metric::Connections | Metric::NewConnections | Metric::Requests => 0,
                };
                whole.saturating_mul(u64::from(percent)) / 100
            }
        };
        (each > 0).then_some(each)
    }
}

/// A load metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Metric {
    /// CPU time that replicas use, in thousandths of a core.
    Cpu,
    /// Memory that replicas use, in bytes.
    Memory,
    /// Open connections through the proxies.
    Connections,
    /// Connections that the proxies accept, in thousandths a second.
    NewConnections,
    /// Requests through the proxies, in thousandths a second. The proxies forward TCP and UDP without parsing it, so
    /// they count a request when a client sends its first data, or sends data after a response.
    Requests,
}

impl Metric {
    /// Whether the proxies measure this metric; the other metrics are read from replicas.
    pub const fn is_of_proxies(self) -> bool {
        match self {
            Self::Cpu | Self::Memory => false,
            Self::Connections | Self::NewConnections | Self::Requests => true,
        }
    }

    pub fn words(self, amount: u64) -> String {
        match self {
            Self::Cpu => format!("{}.{:02} cores", amount / 1_000, amount % 1_000 / 10),
            Self::Memory => format!("{} MiB of memory", amount >> 20),
            Self::Connections => format!("{amount} connections"),
            Self::NewConnections => format!("{} new connections/s", tenths(amount)),
            Self::Requests => format!("{} requests/s", tenths(amount)),
        }
    }
}

impl fmt::Display for Metric {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Cpu => "cpu",
            Self::Memory => "memory",
            Self::Connections => "connections",
            Self::NewConnections => "new_connections",
            Self::Requests => "requests",
        })
    }
}

/// Formats thousandths with one decimal place.
fn tenths(amount: u64) -> String {
    format!("{}.{}", amount / 1_000, amount % 1_000 / 100)
}

/// Target load per replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Aim {
    /// An absolute amount, in the metric's unit.
    Each(u64),
    /// A percentage of the replica's reservation.
    Percent(u32),
}

/// One node's report on the load of one service: its own proxies and its own replicas.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Load {
    /// Measured values, each in its metric's unit; an absent metric is zero.
    pub amounts: BTreeMap<Metric, u64>,
    /// Number of this node's replicas that the per-replica metrics cover.
    pub replicas: u32,
    /// Whether connections wait on this node because the service has no replica.
    pub waits: bool,
}

impl Load {
    /// Whether there is no load to report.
    pub fn is_nothing(&self) -> bool {
        self.amounts.values().all(|amount| *amount == 0) && self.replicas == 0 && !self.waits
    }
}

/// Orders scaling decisions: all nodes follow the decision with the greatest stamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ScaleStamp {
    /// One more than the highest counter that the author knew.
    pub counter: u64,
    pub author: NodeId,
}

impl ScaleStamp {
    /// The highest accepted counter: one decision per millisecond for ten thousand years. A higher counter is forged,
    /// and could block all later decisions.
    pub const MAX_COUNTER: u64 = 1 << 48;
}

/// The number of replicas that one node has decided on from the reports of all nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScaleDecision {
    pub stamp: ScaleStamp,
    pub replicas: u32,
    pub revision: String,
    /// When the number changed, in milliseconds since the Unix epoch by the author's clock.
    pub since: u64,
    /// At most [`ScaleDecision::MAX_REASON`] bytes.
    pub reason: String,
    /// The learned load pattern, passed on to the node that decides next.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub season: Option<Box<Season>>,
}

impl ScaleDecision {
    pub const MAX_REASON: usize = 240;
}

/// The state of additive Holt-Winters smoothing for a recurring load, in thousandths of the replicas needed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Season {
    /// Identifies the targets and the season that it was learned under.
    pub basis: u64,
    /// The last step learned, counted from the Unix epoch.
    pub step: u64,
    pub learned: u32,
    /// Average amount needed.
    pub level: i64,
    /// Change of the average per step.
    pub trend: i64,
    /// How much more than the average each step of the season needs.
    pub cycle: Vec<i32>,
}

impl Season {
    /// Maximum number of steps in a season: a week in steps of 15 minutes.
    pub const MAX_STEPS: usize = 672;
}

/// Maximum number of loads, and of decisions, in one register: three times the services that a host can sensibly run.
pub const MAX_SCALED: usize = 512;
