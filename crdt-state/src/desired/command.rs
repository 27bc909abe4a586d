//! The changes that a user can request.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::ended::Ended;
use super::items::NewItem;
use super::jobs::RunRecord;
use super::trust::TrustCommand;
use crate::model::{
    Availability, ItemKey, ItemKind, NodeId, Quota, Rebalancing, RunId, ServiceKey, ServiceSpec,
    Window,
};

/// One intended change of desired state. Several commands given together become one change of the
/// document: all or none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Command {
    /// Create a service or give it a new specification. Only the aspects that differ are written,
    /// so that applying the same file twice writes nothing.
    Deploy {
        service: ServiceKey,
        /// The complete specification, which replaces the current one.
        spec: Box<ServiceSpec>,
        /// The scale; when absent a new service gets one replica and an existing one keeps its scale.
        replicas: Option<u32>,
    },
    Scale {
        service: ServiceKey,
        replicas: u32,
    },
    /// Stop (`false`) or start (`true`) all replicas, keeping the service.
    SetRunning {
        service: ServiceKey,
        running: bool,
    },
    Rollout {
        service: ServiceKey,
        /// Apply only while this is the service's revision, so that a decision about one rollout cannot affect the
        /// next.
        revision: Option<String>,
        change: RolloutChange,
    },
    /// Changes nothing itself, but a following deploy treats the current revision as proven, and thus as the rollback
    /// target.
    Proven {
        service: ServiceKey,
    },
    /// Changes nothing itself, but a following deploy replaces no replicas. They pick up the new specification when
    /// they restart for another reason.
    RunsOn {
        service: ServiceKey,
    },
    /// Changes nothing itself, but the other commands bring back an earlier state, so the size of the state does not
    /// limit them. Only the daemon adds it.
    #[serde(skip)]
    Restores,
    /// Changes nothing itself, but what the other commands remove is recorded as a part of this removal. Only the daemon
    /// adds it.
    #[serde(skip)]
    PartOf(super::Removal),
    /// Replace the replicas of the instance at one site. Other services are restarted by a deploy.
    RestartInstance {
        service: ServiceKey,
    },
    /// Keep the instance at one site at a specification of its template.
    Hold {
        service: ServiceKey,
        spec: Box<ServiceSpec>,
        reason: String,
    },
    /// Let the instance at one site follow its template, and try again if an update has failed there.
    Release {
        service: ServiceKey,
    },
    /// Run a job now.
    AskRun {
        service: ServiceKey,
        /// Id of the new run, a [`RunId::Asked`].
        run: RunId,
        #[serde(default)]
        ask: Box<super::Ask>,
    },
    /// Cancel a run of a job, or keep it from starting.
    CancelRun {
        service: ServiceKey,
        run: RunId,
    },
    RecordRuns {
        service: ServiceKey,
        record: RunRecord,
    },
    /// Record that these replicas of a non-job service have completed and must not run again.
    RecordEnds {
        service: ServiceKey,
        ended: Ended,
    },
    /// Remove the service and all its data in the document except its history.
    Remove {
        service: ServiceKey,
    },
    /// Cordon, drain or re-activate a node.
    SetAvailability {
        node: NodeId,
        availability: Availability,
    },
    /// Replace the labels that the cluster gives a node.
    SetLabels {
        node: NodeId,
        labels: BTreeMap<String, String>,
    },
    /// Replace a node's maintenance windows.
    SetWindows {
        node: NodeId,
        windows: Vec<Window>,
    },
    /// Limit the total reservations of a namespace's services; an empty quota removes the limit.
    SetQuota {
        namespace: String,
        quota: Quota,
    },
    SetRebalancing(Rebalancing),
    /// Create a secret or config, or update its content or labels.
    PutItem {
        kind: ItemKind,
        item: ItemKey,
        new: NewItem,
    },
    /// Remove a secret or config that no service uses.
    RemoveItem {
        kind: ItemKind,
        item: ItemKey,
    },
    /// Change the cluster's keys, tickets or roles.
    Trust(TrustCommand),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RolloutChange {
    Pause {
        reason: Option<String>,
    },
    /// Continue, and allow new attempts where replicas have failed.
    Resume,
    /// Only this many slots, the lowest ones, get the new specification.
    Canary(u32),
    /// Only the replicas on nodes that meet this constraint get the new specification.
    Group(String),
    /// Those on these nodes get it too.
    Widen(String),
    /// All slots get the new specification.
    Promote,
    /// The rollout is complete. Nodes issue this once every slot has proven the new specification.
    Finish,
    /// Marks the rollout that the preceding deploy begins as one that no user watches.
    Unattended,
    /// Makes the rollout that the preceding deploy begins a part of this release.
    Join(super::Release),
    /// The preceding deploy asks for the version to which a release has gone back, so that is no fault any more.
    Accept,
    /// Records that the preceding deploy goes back from the image with this digest.
    Reject(String),
    /// The tag names the running image again, so an automatic rollback is no fault any more.
    Withdrawn,
    /// Ends the present rollout, which may be a restart, and returns to the revision before it.
    Rollback {
        reason: Option<String>,
    },
    /// Changes nothing itself, but a following rollback keeps the service's present passwords.
    KeepPasswords,
    /// Returns to the version before the last update, whatever restarts have followed it.
    Undo {
        reason: Option<String>,
    },
}

impl Command {
    pub fn service(&self) -> Option<&ServiceKey> {
        match self {
            Self::Deploy { service, .. }
            | Self::Scale { service, .. }
            | Self::SetRunning { service, .. }
            | Self::Rollout { service, .. }
            | Self::Proven { service, .. }
            | Self::RunsOn { service, .. }
            | Self::RestartInstance { service, .. }
            | Self::Hold { service, .. }
            | Self::Release { service, .. }
            | Self::AskRun { service, .. }
            | Self::CancelRun { service, .. }
            | Self::RecordRuns { service, .. }
            | Self::RecordEnds { service, .. }
            | Self::Remove { service, .. } => Some(service),
            Self::Restores
            | Self::PartOf(_)
            | Self::SetAvailability { .. }
            | Self::SetLabels { .. }
            | Self::SetWindows { .. }
            | Self::SetQuota { .. }
            | Self::SetRebalancing(_)
            | Self::PutItem { .. }
            | Self::RemoveItem { .. }
            | Self::Trust(_) => None,
        }
    }
}
