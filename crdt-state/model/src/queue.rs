//! Queues, which divide the cluster among the work that waits for room.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{ServiceSpec, check_label};

/// The settings of a queue. A namespace without settings is a queue with the defaults.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct Queue {
    /// Its share relative to other queues, from 1 to 1000.
    pub weight: u32,
    /// The order within the queue.
    pub policy: QueuePolicy,
    /// Below these amounts it goes before all other queues. Zero guarantees nothing.
    pub guaranteed: Amounts,
    /// It starts nothing that would exceed these amounts. Zero is no limit.
    pub max: Amounts,
    /// The namespaces that may name it; all when empty.
    pub namespaces: BTreeSet<String>,
}

impl Default for Queue {
    fn default() -> Self {
        Self {
            weight: 1,
            policy: QueuePolicy::Fair,
            guaranteed: Amounts::default(),
            max: Amounts::default(),
            namespaces: BTreeSet::new(),
        }
    }
}

/// The order within a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum QueuePolicy {
    /// The job or service that uses least goes first.
    Fair,
    /// The oldest run goes first, and later ones wait for it.
    Fifo,
}

impl QueuePolicy {
    pub fn word(self) -> &'static str {
        match self {
            Self::Fair => "fair",
            Self::Fifo => "fifo",
        }
    }
}

impl Queue {
    /// The most queues with settings in a cluster.
    pub const MAX: usize = 256;
    pub const MAX_WEIGHT: u32 = 1_000;

    pub fn admits(&self, namespace: &str) -> bool {
        self.namespaces.is_empty() || crate::names_namespace(&self.namespaces, namespace)
    }

    pub fn check(&self) -> Result<(), String> {
        if !(1..=Self::MAX_WEIGHT).contains(&self.weight) {
            return Err(format!("its weight must be 1 to {}", Self::MAX_WEIGHT));
        }
        if let Some(resource) = self.guaranteed.exceeds(self.max) {
            return Err(format!("its guarantee of {resource} is above its maximum"));
        }
        let mut names = self.namespaces.iter();
        names
            .try_for_each(|name| check_label("namespace", name))
            .map_err(|fault| fault.to_string())
    }
}

/// The resources that queues divide.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct Amounts {
    /// Thousandths of a core.
    pub cpu_millis: u64,
    /// Bytes.
    pub memory: u64,
    /// GPUs that replicas have for themselves.
    pub gpus: u64,
}

impl Amounts {
    /// The whole of a share.
    pub const MILLION: u64 = 1_000_000;

    /// What one replica reserves.
    pub fn of(spec: &ServiceSpec) -> Self {
        let gpus = spec
            .container
            .as_ref()
            .and_then(|options| options.gpu_need());
        Self {
            cpu_millis: spec.reservation.cpu_millis,
            memory: spec.reservation.memory,
            gpus: gpus.map_or(0, |need| need.reserved.into()),
        }
    }

    pub fn is_zero(self) -> bool {
        self == Self::default()
    }

    pub fn plus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_add)
    }

    pub fn minus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_sub)
    }

    pub fn times(self, count: usize) -> Self {
        self.combine(self, |each, _| each.saturating_mul(count as u64))
    }

    pub fn fits_in(self, room: Self) -> bool {
        self.cpu_millis <= room.cpu_millis && self.memory <= room.memory && self.gpus <= room.gpus
    }

    /// The dominant share in millionths: the greatest among the resources of which `whole` has any.
    pub fn share_of(self, whole: Self) -> u64 {
        let shares = self.combine(whole, |part, whole| {
            let share = (u128::from(part) * u128::from(Self::MILLION)).checked_div(whole.into());
            u64::try_from(share.unwrap_or(0)).unwrap_or(u64::MAX)
        });
        shares.cpu_millis.max(shares.memory).max(shares.gpus)
    }

    /// A resource that is above its limit. Zero is no limit.
    pub fn exceeds(self, max: Self) -> Option<&'static str> {
        [
            ("CPU", self.cpu_millis, max.cpu_millis),
            ("memory", self.memory, max.memory),
            ("GPUs", self.gpus, max.gpus),
        ]
        .into_iter()
        .find_map(|(name, amount, max)| (max > 0 && amount > max).then_some(name))
    }

    fn combine(self, other: Self, each: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            cpu_millis: each(self.cpu_millis, other.cpu_millis),
            memory: each(self.memory, other.memory),
            gpus: each(self.gpus, other.gpus),
        }
    }
}

/// A queue at this moment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct QueueStatus {
    /// Its name.
    pub name: String,
    /// Its settings.
    pub settings: Queue,
    /// What its replicas reserve.
    pub used: Amounts,
    /// The greatest share that it has of any resource of the cluster, in millionths.
    pub share_ppm: u64,
    /// Replicas that have a node.
    pub running: u32,
    /// Runs and services that wait, also for other runs of their job.
    pub waiting: u32,
    /// Those that wait for room, in order.
    pub places: Vec<QueuePlace>,
}

/// A run or a service that waits for room.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct QueuePlace {
    /// The service, or the run as `job--run`.
    pub service: super::ServiceKey,
    /// Its place in the queue, from 1.
    pub place: u32,
    /// Why it waits.
    pub reason: String,
}

impl QueueStatus {
    /// The share as a percentage.
    pub fn share(&self) -> String {
        format!("{} %", self.share_ppm.saturating_add(5_000) / 10_000)
    }

    pub fn describe(&self, place: &QueuePlace) -> String {
        format!(
            "place {} in queue {}, which uses {} of the cluster: {}",
            place.place,
            self.name,
            self.share(),
            place.reason
        )
    }
}
