//! Soft placement rules: weighted affinities, spreading over labels, and the weights that measure a node's load.

use serde::{Deserialize, Serialize};

use super::{Constraint, ServiceKey};

/// A weighted preference for or against certain nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Preference {
    /// The nodes to prefer or avoid.
    pub of: Preferred,
    /// From -100 to 100, not 0. At 100 it weighs as much as the difference between an empty node
    /// and a full one, and half as much as one more replica of the same service on the node.
    pub weight: i32,
}

impl Preference {
    /// The greatest weight, in either direction.
    pub const MAX_WEIGHT: i32 = 100;
}

/// The nodes that a [`Preference`] applies to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Preferred {
    /// A node with a replica of this service.
    Service(ServiceKey),
    /// A node that meets this constraint.
    Constraint(Constraint),
}

/// Spreads replicas evenly over the values of a label or fact. Nodes without a value count as one more value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SpreadRule {
    /// The key, as in constraints.
    pub key: String,
    /// The weight of this rule relative to others, from 1 to 100.
    pub weight: u32,
    /// Maximum difference in replicas between any value and the value with the fewest. Replicas wait rather than exceed
    /// it. Unlimited when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_skew: Option<u32>,
}

impl SpreadRule {
    pub const MAX_WEIGHT: u32 = 100;

    /// Spreads evenly over `key` as far as there is room.
    pub fn over(key: impl Into<String>) -> Self {
        Self {
            key: key.into(),
            weight: 1,
            max_skew: None,
        }
    }
}

/// How much each resource counts when the load of nodes is compared, from 0 to 100.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ScoreWeights {
    /// CPU time that is reserved or used.
    pub cpu: u32,
    /// Network traffic. Without this weight, traffic counts in place of CPU time when it is nearer to its limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub network: Option<u32>,
    /// Memory that is reserved or used.
    pub memory: u32,
    /// Reserved disk space.
    pub disk: u32,
    /// Replicas per core, so that services which reserve nothing spread too.
    pub replicas: u32,
}

impl ScoreWeights {
    pub const MAX_WEIGHT: u32 = 100;

    pub fn all(self) -> [u32; 4] {
        [self.cpu, self.memory, self.disk, self.replicas]
    }
}

impl Default for ScoreWeights {
    fn default() -> Self {
        Self {
            cpu: 1,
            network: None,
            memory: 1,
            disk: 0,
            replicas: 1,
        }
    }
}
