//! Quotas on the total reservations of a namespace's services.

use serde::{Deserialize, Serialize};

/// Limits on the sum over all services of a namespace; an absent value means no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Quota {
    /// Reserved CPU time, in thousandths of a core.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu_millis: Option<u64>,
    /// Reserved memory, in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<u64>,
    /// Replicas.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replicas: Option<u64>,
}

/// The total demand of a namespace's services: scale times reservation, for the services that are started. A global
/// service counts as one replica, because the number of nodes is not part of desired state. A job counts with the
/// replicas that its runs can have at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Usage {
    /// Thousandths of a core.
    pub cpu_millis: u64,
    /// Bytes.
    pub memory: u64,
    /// Replicas.
    pub replicas: u64,
}

/// A quota limit that is exceeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Excess {
    /// The limited resource.
    pub of: QuotaOf,
    /// The requested amount.
    pub wanted: u64,
    /// The allowed amount.
    pub allowed: u64,
}

/// A resource that a quota limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum QuotaOf {
    /// CPU time, in thousandths of a core.
    Cpu,
    /// Memory, in bytes.
    Memory,
    /// Replicas.
    Replicas,
}

/// How much of a cluster-wide limit one namespace may take: half of what the `others` leave, so that room remains
/// however many namespaces there are.
pub fn share(limit: usize, others: usize) -> usize {
    limit.saturating_sub(others) / 2
}

impl Quota {
    pub fn is_none(&self) -> bool {
        *self == Self::default()
    }

    pub fn exceeded(&self, usage: &Usage) -> Vec<Excess> {
        let pairs = [
            (QuotaOf::Cpu, self.cpu_millis, usage.cpu_millis),
            (QuotaOf::Memory, self.memory, usage.memory),
            (QuotaOf::Replicas, self.replicas, usage.replicas),
        ];
        let bounds = pairs.into_iter();
        bounds
            .filter_map(|(of, allowed, wanted)| {
                let allowed = allowed.filter(|allowed| wanted > *allowed)?;
                Some(Excess {
                    of,
                    wanted,
                    allowed,
                })
            })
            .collect()
    }
}

impl Usage {
    pub fn of(&self, of: QuotaOf) -> u64 {
        match of {
            QuotaOf::Cpu => self.cpu_millis,
            QuotaOf::Memory => self.memory,
            QuotaOf::Replicas => self.replicas,
        }
    }
}

impl std::fmt::Display for Excess {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self {
            of,
            wanted,
            allowed,
        } = self;
        match of {
            QuotaOf::Cpu => {
                let cores = |millis: u64| format!("{}.{:03}", millis / 1_000, millis % 1_000);
                write!(f, "{} of {} cores", cores(*wanted), cores(*allowed))
            }
            QuotaOf::Memory => {
                // Round the demand up and the limit down, so that the numbers still show the excess.
                let mib = 1 << 20;
                write!(
                    f,
                    "{} of {} MiB of memory",
                    wanted.div_ceil(mib),
                    allowed / mib
                )
            }
            QuotaOf::Replicas => write!(f, "{wanted} of {allowed} replicas"),
        }
    }
}
