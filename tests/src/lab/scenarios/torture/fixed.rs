//! Services that torture never changes, so that the daemons are responsible for everything that happens to them.

use std::collections::BTreeSet;

use dunlin_state::model::{NodeId, ServiceSpec};

use super::Lab;
use crate::lab::net::LabError;
use crate::lab::scenarios::{deploy, exactly, whoami};

/// A service with replicas so large that two fill a host.
pub(super) const STEADY: &str = "steady";
/// A service that never has two running replicas.
pub(super) const ALONE: &str = "alone";
pub(super) const NAMES: [&str; 2] = [STEADY, ALONE];

/// Replicas of [`STEADY`]. They fit on two hosts, in case the others have faults.
const REPLICAS: u32 = 4;
/// How many replicas of [`STEADY`] fit on a host.
pub(super) const FIT: usize = 2;
/// Each replica's share of a host's CPUs, in percent. A third replica does not fit, and capacity remains for the users'
/// deploys.
const PERCENT: u64 = 42;
/// Number of hosts that vote on the lease for [`ALONE`].
const VOTERS: usize = 3;
const PATIENCE: u64 = 60;

/// Deploys both services and waits until they run.
pub(super) async fn deploy_all(lab: &Lab) -> Result<(), LabError> {
    let nodes = lab.hosts[0].client().nodes().await;
    let nodes = nodes.map_err(|e| LabError::new("list nodes", e))?;
    let least = nodes.iter().map(|n| n.capacity.cpu_millis).min();
    let mut steady = whoami();
    steady.reservation.cpu_millis = least.unwrap_or_default() * PERCENT / 100;
    let voters: BTreeSet<NodeId> = nodes.iter().map(|n| n.id).collect();
    let mut alone: ServiceSpec = whoami();
    alone.policy.voters = voters.into_iter().take(VOTERS).collect();
    deploy(lab, 0, STEADY, steady, REPLICAS).await?;
    deploy(lab, 0, ALONE, alone, 1).await?;
    exactly(lab, STEADY, REPLICAS as usize, PATIENCE).await?;
    exactly(lab, ALONE, 1, PATIENCE).await
}
