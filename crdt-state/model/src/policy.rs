//! Service policy, such as priority and behaviour on an isolated node. These are not properties of a running replica,
//! so they are not part of the revision.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::path::Path;

use serde::{Deserialize, Deserializer, Serialize};

use super::{BackupPolicy, NodeId, SlotId, Standby, VolumeMount, is_volume_name};

/// A service's priority and its behaviour in a partitioned cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Policy {
    /// When there is no room, replicas of services with a lower priority are preempted. Ranges from
    /// -[`Policy::MAX_PRIORITY`] to [`Policy::MAX_PRIORITY`].
    pub priority: i32,
    /// The queue in which its replicas wait for room. When absent, a job waits in the queue of its namespace, and a
    /// service in none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queue: Option<String>,
    /// Whether replicas may be stopped to return room that their queue has borrowed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub preemptible: bool,
    /// Lets the reservations of running replicas follow their use.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reservations: Option<super::ReservationBounds>,
    /// Milliseconds after which an isolated node stops its replicas; it keeps them running when absent.
    pub stop_isolated_after_ms: Option<u64>,
    /// Whether replicas may be moved to balance the nodes. When absent, only replicas without volumes may.
    pub rebalance: Option<bool>,
    /// The voters of a strict singleton: a replica runs only with the votes of a majority of these nodes. No votes are
    /// needed when empty.
    pub voters: Vec<NodeId>,
    /// Whether Dunlin chooses the voters, and replaces those that leave the cluster.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub chooses_voters: bool,
    /// Set for a service that has taken the place of another: the services of its file that write to its volumes too.
    /// It does not run beside a successor from a different file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub co_writers: Option<Vec<String>>,
    /// The Compose project that created the service; a namespace may hold several. Empty if no file created it; absent
    /// if it was stored without a project.
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "project_name"
    )]
    pub project: Option<String>,
    /// Backup policies of the service's volumes, by their names in the mounts.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub backups: BTreeMap<String, BackupPolicy>,
    /// Whether the volumes of its project are backed up before the service is added or updated.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub backup_before_update: bool,
    /// Whether its data gets a standby copy, nightly backups and a backup before a new image without a key for them.
    /// A new service gets `true`. Absent for a service from before these defaults, until a user asks for them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protects: Option<bool>,
    /// Whether its first deploy had several replicas, so that its anonymous volumes are scratch space.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub began_with_several: bool,
    /// Whether a deploy has found a `VOLUME` in its image that no mount covers.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_image_volumes: bool,
    /// Whether updates start the new replica first, though the file names no order.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub starts_first: bool,
    /// Whether the service belongs to the preview of a branch, whose data needs no backup.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_preview: bool,
    /// Standby copies of the service's volumes on other nodes, by their names in the mounts.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub standby: BTreeMap<String, Standby>,
    /// Milliseconds for which a copy or backup may pause the writers of its volumes; 10 s when absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_pause_ms: Option<u64>,
    /// Paths in its replicas that hold no data, with all below them. They get no default copies, and raise no risk.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub disposable: BTreeSet<String>,
    /// Whether the service's data may be on a different node than the data of its project's other services.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub apart: bool,
    /// Whether each replica needs a replica of its own of the services whose network or processes it shares.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub pairs: bool,
    /// The services of a project with the same name here are spread over the nodes, and are stopped one at a time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quorum: Option<String>,
    /// The services of a namespace that have one of these names in common get each other's own addresses from DNS.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub peers: BTreeSet<String>,
    /// Whether the Compose file names the node of a service with bind mounts. Moves then leave the service there.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keeps_node: bool,
    /// The name that the container of its first replica gets in the container engine, from its next start on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub container_name: Option<String>,
    /// Set by the deploy of a Compose file with bind mounts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mounts: Option<Box<super::MountRecord>>,
    /// Set once a client of Docker's API has written the service.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub docker: Option<Box<super::DockerRecord>>,
    /// Milliseconds between checks for a new image under the service's tag; a new image updates the service. No checks
    /// when absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub follow_ms: Option<u64>,
    /// The range of versions, such as `~1.4`, in which the service follows the newest tag; only its own tag when
    /// absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub follow_tag: Option<String>,
    /// Whether the file asks for `failure_action: pause`. The same action as a mere default lets a failed unattended
    /// update roll back.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub pauses_on_failure: bool,
    /// Replicas are updated only while this window is open.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub update_window: Option<Box<super::Window>>,
    /// A replica is updated only once this command succeeds in it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub update_when: Vec<String>,
    /// Set on a node that lacks the key of the variables, whose values are then empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sealed: Option<String>,
    /// Makes the service a plugin that an admin can enable.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plugin: Option<Box<super::Plugin>>,
    /// The name of the plugin that chooses the nodes of its replicas.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scheduler: Option<String>,
    /// Set for a job that is a hook of a chart: the kind of deploy that last changed it. A hook that was not due is
    /// manual, and no service waits for it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hook: Option<super::ChartEvent>,
    /// Set for a job that is manual only because it came back after its removal, and must not run a second time.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_restored: bool,
    /// Rules of Kubernetes for its pods.
    #[serde(skip_serializing_if = "super::PodPolicy::is_unset")]
    pub pod: super::PodPolicy,
    /// Makes the service a template, of which each site or node runs an instance.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub per: Option<super::Per>,
}

fn project_name<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    match Option::<String>::deserialize(deserializer)? {
        Some(name) if !name.is_empty() && !is_volume_name(&name) => {
            // The project's name is the prefix of its volume names.
            let text = "the name of a project has letters, digits, '_', '-' and '.' alone";
            Err(serde::de::Error::custom(text))
        }
        name => Ok(name),
    }
}

impl Policy {
    pub const PAUSE_MS: RangeInclusive<u64> = 1_000..=600_000;
    /// Keeps the backups and standby copies of a mount whose source is spelled anew.
    pub fn rename_volume(&mut self, old: &str, new: &str) {
        if let Some(backup) = self.backups.remove(old) {
            self.backups.insert(new.to_owned(), backup);
        }
        if let Some(standby) = self.standby.remove(old) {
            self.standby.insert(new.to_owned(), standby);
        }
    }

    /// The greatest priority, in either direction.
    pub const MAX_PRIORITY: i32 = 1_000;

    /// Maximum number of voters: more would be slower and hardly safer.
    pub const MAX_VOTERS: usize = 7;

    /// Whether a mount's data need not be saved. A bind mount may also be named by its path on the host.
    pub fn is_disposable(&self, mount: &VolumeMount) -> bool {
        let mut paths = self.disposable.iter();
        paths.any(|path| Path::new(&mount.target).starts_with(path) || *path == mount.source)
    }

    pub fn defers_updates(&self) -> bool {
        self.update_window.is_some() || !self.update_when.is_empty()
    }

    /// Whether two replicas of one slot must never run at once.
    pub fn is_strict(&self) -> bool {
        !self.voters.is_empty()
    }

    /// Allowed intervals between checks of a tag: registries have rate limits, and more than a week is as good as
    /// never.
    pub const FOLLOW_MS: RangeInclusive<u64> = 30_000..=7 * 86_400_000;

    /// The longest time in milliseconds until an isolated node stops a replica, a week.
    pub const MAX_ISOLATED_MS: u64 = 7 * 86_400_000;
}

/// A node's report that it stops a replica to make room for a service of higher priority.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Preempted {
    pub slot: SlotId,
    pub by: SlotId,
    /// When that was decided, in milliseconds since the Unix epoch by the node's clock.
    pub at: u64,
}

/// Number of recent preemptions that a node's report keeps: enough to explain every waiting slot of a typical host.
pub const MAX_PREEMPTED: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_policy_names_a_project_or_says_nothing_of_it() {
        let stored = |json: &str| serde_json::from_str::<Policy>(json).map(|p| p.project);
        assert_eq!(stored("{}").unwrap(), None);
        for name in ["", "shop", "my_app-2", "Shop"] {
            let json = format!(r#"{{"project":"{name}"}}"#);
            assert_eq!(stored(&json).unwrap().as_deref(), Some(name));
        }
        let long = "a".repeat(200);
        for bad in ["_a", "-", "a b", "a/b", "ä", &long] {
            let json = format!(r#"{{"project":"{bad}"}}"#);
            assert!(stored(&json).is_err(), "{bad}");
        }
        let text = serde_json::to_string(&Policy::default()).unwrap();
        assert!(!text.contains("project"), "{text}");
    }
}
