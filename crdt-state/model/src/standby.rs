//! Standby copies of volumes on other nodes, for use when the node with the data is lost.

use serde::{Deserialize, Serialize};

use crate::{ContainerOptions, Lineage, NodeId, Position, Progress, ServiceSpec, VolumeId};

/// The number of standby copies of a volume, and how they are refreshed and used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Standby {
    pub copies: u32,
    /// Milliseconds between refreshes of the copies. Long pauses stretch the default.
    pub every_ms: u64,
    /// Whether the user has written the default interval, so that it does not stretch.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keeps_every: bool,
    /// Whether refreshes read only the blocks that the disk has written; a preview.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub track_blocks: bool,
    pub failover: Failover,
    /// Bytes per second for each copy; 32 MiB when absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<u64>,
    /// The age in milliseconds beyond which a copy does not take over automatically; ten refreshes, and at least ten
    /// minutes, when absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_age_ms: Option<u64>,
    /// Whether the volumes of its services are copied and promoted without the rest of their project.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub alone: bool,
    /// Whether no key has asked for it. Such a setting is derived, and never stored.
    #[serde(skip)]
    pub is_default: bool,
}

/// The action taken when the node with the data is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Failover {
    /// No failover happens or is suggested.
    Never,
    /// The service waits, and reports the age of the newest copy.
    #[default]
    Ask,
    /// The node with the newest copy takes over, once it has the votes that a strict singleton needs.
    Auto,
}

impl Default for Standby {
    fn default() -> Self {
        Self {
            copies: 1,
            every_ms: Self::DEFAULT_EVERY_MS,
            keeps_every: false,
            track_blocks: false,
            failover: Failover::default(),
            limit: None,
            max_age_ms: None,
            alone: false,
            is_default: false,
        }
    }
}

impl Standby {
    /// Limited because the node with the data sends every copy.
    pub const MAX_COPIES: u32 = 4;
    /// Each refresh briefly pauses the writers of the volume.
    pub const EVERY_MS: std::ops::RangeInclusive<u64> = 5_000..=7 * 86_400_000;
    /// Minimum number of voters for automatic failover.
    pub const LEAST_VOTERS: usize = 3;
    /// The lowest limit. With a lower one, the receiver could take the pauses for a broken connection.
    pub const LEAST_LIMIT: u64 = 64 << 10;
    /// It leaves three quarters of a gigabit link to the services.
    const DEFAULT_LIMIT: u64 = 32 << 20;
    /// Pauses should take at most one part in this many of the time.
    pub const PAUSE_SHARE: u64 = 20;
    /// The same for a default copy. Backups and unusually long pauses still fit into 1 %.
    const DEFAULT_PAUSE_SHARE: u64 = 150;
    const DEFAULT_EVERY_MS: u64 = 30_000;

    /// The setting of a protected volume that has none of its own.
    pub fn by_default() -> Self {
        Self {
            is_default: true,
            ..Self::default()
        }
    }

    /// Sets an interval that the user has chosen.
    pub fn set_every(&mut self, every_ms: u64) {
        (self.every_ms, self.keeps_every) = (every_ms, every_ms == Self::DEFAULT_EVERY_MS);
    }

    pub fn stretches(&self) -> bool {
        self.every_ms == Self::DEFAULT_EVERY_MS && !self.keeps_every
    }

    /// Milliseconds between refreshes that each take this pause. A copy stays young enough to take over even if one
    /// refresh fails.
    pub fn interval(&self, pause_ms: u64) -> u64 {
        if self.is_default {
            let stretched = pause_ms.saturating_mul(Self::DEFAULT_PAUSE_SHARE);
            return stretched.max(self.every_ms);
        }
        let stretched = pause_ms
            .saturating_mul(Self::PAUSE_SHARE)
            .min(self.max_age() / 2);
        match self.stretches() {
            true => stretched.max(self.every_ms),
            false => self.every_ms,
        }
    }

    pub fn is_automatic(&self) -> bool {
        self.failover == Failover::Auto
    }

    pub fn max_age(&self) -> u64 {
        let usual = self.every_ms.saturating_mul(10).max(600_000);
        self.max_age_ms.unwrap_or(usual)
    }

    /// The rate limit of a refresh, in bytes per second.
    pub fn rate(&self) -> u64 {
        let limit = self.limit.unwrap_or(Self::DEFAULT_LIMIT);
        limit.max(Self::LEAST_LIMIT)
    }
}

impl ServiceSpec {
    pub fn has_automatic_failover(&self) -> bool {
        let mut standbys = self.policy.standby.values();
        standbys.any(|standby| standby.failover == Failover::Auto)
    }

    /// Sets what an automatic failover needs. A service gets voters. A job runs with the votes of a service that shares
    /// its data, and gets the constraint that marks such a job.
    pub fn prepare_failover(&mut self) {
        if !self.has_automatic_failover() {
            return;
        }
        self.policy.chooses_voters = self.job.is_none() && self.policy.voters.is_empty();
        if self.job.is_some() {
            self.require(ContainerOptions::constraint(7));
        }
    }
}

/// A node's report that it has a standby copy of a volume that is active on another node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyCopy {
    pub volume: VolumeId,
    /// The node that sent the copy.
    pub from: NodeId,
    /// The generation of the original.
    pub generation: u64,
    /// When the original had this content, in milliseconds since the Unix epoch by the clock of its node.
    pub at: u64,
    /// Absent if the copy was stored without one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lineage: Option<Lineage>,
    /// The sender's count for this content. Absent if the copy was stored without one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub position: Option<Position>,
}

impl StandbyCopy {
    /// Whether the copy has writes that the data on `node` lacks, and that no promotion or restore has discarded.
    /// `progress` is that node's.
    pub fn is_ahead_of(&self, node: NodeId, line: &Lineage, progress: Option<&Progress>) -> bool {
        if self.from == node {
            let counts = progress.zip(self.position);
            return self.generation >= line.generation
                && counts.is_some_and(|(progress, position)| !progress.contains(position));
        }
        let own = self.lineage.as_ref().filter(|own| !own.is_unknown());
        own.is_some_and(|own| own.identity == line.identity) && self.generation > line.generation
    }
}
