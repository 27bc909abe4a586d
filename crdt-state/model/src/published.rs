//! Failures that a node reports for a service: published ports it cannot open and replicas it cannot start.

use serde::{Deserialize, Serialize};

use super::{Protocol, ServiceKey};

/// Maximum number of closed ports that a node reports: enough to diagnose the host.
pub const MAX_CLOSED_PORTS: usize = 32;

/// Maximum number of failed starts that a node reports.
pub const MAX_FAILED_STARTS: usize = 32;

/// Longest reason of a [`FailedStart`], in bytes.
pub const MAX_FAILURE_BYTES: usize = 320;

/// A specification that a node has failed to start and does not retry for a while.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FailedStart {
    pub service: ServiceKey,
    pub revision: String,
    pub reason: String,
}

impl FailedStart {
    /// The node waits this many milliseconds before it tries again.
    pub const RETRY_MS: u64 = 60_000;
}

/// A published port on which a node does not answer, although it should.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClosedPort {
    /// The service that publishes the port.
    pub service: ServiceKey,
    /// The published port.
    pub port: u16,
    /// TCP or UDP.
    pub protocol: Protocol,
    /// The reason why the port is closed.
    pub fault: PortFault,
}

/// Why a published port is closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", from = "String")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum PortFault {
    /// Another program on the host listens on the port.
    InUse,
    /// The daemon lacks permission: ports below 1024 need a privilege.
    Forbidden,
    /// The host does not have the address that the port is published on.
    NoSuchAddress,
    /// Another service publishes the same port and takes precedence.
    Conflict,
    /// Any other error; the node's events have the details.
    Other,
}

impl From<String> for PortFault {
    /// Maps unknown faults to `Other`, so that the register of a newer daemon stays readable.
    fn from(text: String) -> Self {
        match text.as_str() {
            "in_use" => Self::InUse,
            "forbidden" => Self::Forbidden,
            "no_such_address" => Self::NoSuchAddress,
            "conflict" => Self::Conflict,
            _ => Self::Other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_of_newer_daemons_are_read() {
        for fault in [
            PortFault::InUse,
            PortFault::Forbidden,
            PortFault::NoSuchAddress,
            PortFault::Conflict,
            PortFault::Other,
        ] {
            let text = serde_json::to_string(&fault).unwrap();
            assert_eq!(serde_json::from_str::<PortFault>(&text).unwrap(), fault);
        }
        let newer: PortFault = serde_json::from_str("\"on_fire\"").unwrap();
        assert_eq!(newer, PortFault::Other);
    }
}
