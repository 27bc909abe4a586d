//! Dependencies that must be met before a replica is started.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::ServiceKey;

/// A dependency that must be met before the first replica of a new revision is started.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Dependency {
    /// The service to wait for.
    pub service: ServiceKey,
    /// The condition that the service must meet.
    #[serde(default)]
    pub condition: Condition,
    /// Whether a missing or failed service blocks the start; if not, the condition then counts as met.
    #[serde(default = "required")]
    pub required: bool,
}

const fn required() -> bool {
    true
}

/// The condition that a dependency must meet, named as in Compose.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Condition {
    /// A replica of the service is running or has completed.
    #[default]
    ServiceStarted,
    /// A replica of the service is ready, so the service's name resolves.
    ServiceHealthy,
    /// All replicas of the service's current revision have exited successfully.
    ServiceCompletedSuccessfully,
    /// All slots of the service have proven its current revision. Hooks wait for this; users cannot specify it.
    ServiceRolledOut,
}

impl fmt::Display for Condition {
    /// Phrased to follow the service's name in a message.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ServiceStarted => "to be started",
            Self::ServiceHealthy => "to be ready",
            Self::ServiceCompletedSuccessfully => "to end with success",
            Self::ServiceRolledOut => "to be rolled out",
        })
    }
}
