//! The requests that open a stream, and the closed table of the rights that they need.

use dunlin_api::{Backup, ExecStart, RecoverOrder, Right, TerminalSize};
use dunlin_state::model::{KeptData, NodeId, Parameters, ServiceKey, SlotId, VolumeId};
use dunlin_storage::transfer::CopyState;
use serde::{Deserialize, Serialize};

use crate::Caller;
use crate::failure::Failure;

/// A request that opens a stream to a node.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StreamRequest {
    Exec {
        slot: SlotId,
        start: Box<ExecStart>,
        /// Whether the user is confined to namespaces. The replica's node does the check, because it knows the running
        /// specification.
        #[serde(default)]
        confined: bool,
        /// Whether that user may still use what other namespaces have.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        has_cluster: bool,
    },
    /// Reach the program of an attended one-off run.
    OneOff {
        slot: SlotId,
        act: OneOffAct,
        /// As for `Exec`.
        confined: bool,
        has_cluster: bool,
    },
    Volume {
        volume: VolumeId,
        act: VolumeAct,
    },
    /// Describe the container engine's volumes of these names.
    EngineVolumes(Vec<String>),
    /// A question about the paths that a namespace mounts; it follows.
    Paths {
        namespace: String,
    },
    /// Load an image into the engine; its archive follows.
    LoadImage {
        /// The namespace in which services may use the image.
        namespace: String,
    },
    /// Send an image for a replica of the requesting node.
    Image {
        image: String,
        slot: SlotId,
        /// The layers that need not be sent, each with those below it.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        there: String,
        /// The bytes of the archive that arrived before the connection broke.
        #[serde(default, skip_serializing_if = "is_zero")]
        after: u64,
    },
    /// A blob of an image that the other node pulls too, from an offset on.
    Blob {
        image: String,
        slot: SlotId,
        digest: String,
        offset: u64,
    },
    /// Describe an image, for a replica of the requesting node.
    DescribeImage {
        image: String,
        slot: SlotId,
    },
    /// Report whether the container engine has an image with this name.
    HasImage {
        image: String,
    },
    /// List or prune the node's images.
    StoredImages {
        act: StoredAct,
    },
    /// Resolve a service's tag at its registry and update the service.
    LookAtTag {
        service: ServiceKey,
        #[serde(default)]
        parameters: Parameters,
    },
    Certificate(CertificateRequest),
    /// Sign a service's certificate for the requesting node.
    Identity {
        service: ServiceKey,
        /// An uncompressed point of P-256.
        public_key: Vec<u8>,
    },
    /// The log of the last deploy from git that this node has begun, from an offset on.
    GitLog(dunlin_state::model::ProjectKey, u64),
    /// Call a replica of a plugin; the request follows.
    Plugin {
        replica: SlotId,
        /// Only ask for its status, which works before it is enabled.
        probe: bool,
    },
    /// Connections to Docker's API. The sender's role is checked for each request.
    Docker,
    /// A file of the present upgrade, from an offset on.
    Program {
        digest: String,
        offset: u64,
        /// Whether to send frames of zstd, each after its length.
        #[serde(default)]
        compressed: bool,
    },
    Backup(BackupRequest),
    /// Move a volume to another node, together with the replicas that use it.
    Move {
        volume: VolumeId,
        to: NodeId,
        /// Rate limit in bytes per second while the services are running.
        #[serde(default)]
        limit: Option<u64>,
    },
    /// Keep a standby copy of a volume that is active on the requesting node.
    Copy {
        volume: VolumeId,
        act: CopyAct,
    },
    /// Copy this node's volumes of a project in one pause with the requesting node, which has others of them.
    Pause {
        volumes: Vec<VolumeId>,
        work: PauseWork,
    },
    /// Read or replace this node's volumes of a project, in step with other nodes.
    ProjectData {
        namespace: String,
        /// Each has a directory of its own in the archive.
        parts: Vec<ArchivePart>,
        act: ProjectAct,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchivePart {
    pub directory: String,
    pub volume: VolumeId,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProjectAct {
    Send {
        /// Whether other nodes pause their replicas at the same moment.
        is_shared: bool,
        /// The number of the copy; `None` for an export.
        copy: Option<u64>,
    },
    Receive {
        /// The leader's number for this copy or import.
        copy: u64,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OneOffAct {
    /// Start the program with its input and output on this stream.
    Attach {
        stdin: bool,
        terminal: Option<TerminalSize>,
    },
    Signal(String),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VolumeAct {
    Export,
    /// Replace the data with an uploaded archive.
    Import {
        /// Whether to overwrite existing data.
        force: bool,
    },
    Remove,
    /// Create an empty volume if none exists.
    Create,
    /// Promote this node's standby copy to replace the data on a lost node.
    Promote,
    /// Take over the container engine's volume of this name.
    Adopt,
    /// Export the older copy that was set aside at this time.
    ExportAside {
        at: u64,
    },
    /// Remove the older copies that were set aside.
    RemoveAside,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PauseWork {
    Backup {
        target: String,
        reason: BackupReason,
    },
    /// Refresh the standby copies on this node.
    Refresh(NodeId),
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupReason {
    #[default]
    Manual,
    Schedule,
    /// A restore is about to change some files.
    Safety,
    /// A project is about to be updated. Its services have these revisions.
    Update(Vec<String>),
}

fn is_zero(bytes: &u64) -> bool {
    *bytes == 0
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupRequest {
    Save {
        volume: VolumeId,
        target: String,
        /// Whether to fail if the rest of the project cannot be saved at the same moment.
        #[serde(default)]
        whole: bool,
        #[serde(default)]
        reason: BackupReason,
    },
    Restore(Box<Restore>),
    Check {
        target: String,
        all: bool,
    },
    /// Recover a lost cluster from a backup target.
    Recover {
        target: String,
    },
    RecoverCluster(RecoverOrder),
    Verify(Box<Verify>),
    /// Serve the files of a repository that this node hosts.
    Files {
        target: String,
    },
    /// Use a repository for the requesting node, which has no key. Its request follows.
    Relay {
        target: String,
    },
    /// List the retained data of removed volumes.
    Removed {
        namespace: String,
    },
    PutBack(KeptData),
    /// Delete the retained data of a removed volume.
    Forget(VolumeId),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Restore {
    /// The volume that gets the data.
    pub volume: VolumeId,
    pub backup: Backup,
    /// Only this file or folder.
    pub path: Option<String>,
    /// Backups of other volumes of the namespace, which are restored in the same step.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub with: Vec<Backup>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Verify {
    pub backup: Backup,
    /// The rest of its set.
    pub with: Vec<Backup>,
    /// If it is empty, the commands of the volumes' policies run.
    pub command: Vec<String>,
    pub service: Option<String>,
    /// Whether the user is confined to namespaces.
    pub confined: bool,
}

/// A request from the node with a volume's data to a node that has, or should get, a standby copy.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CopyAct {
    /// Fetch the images of the services that use the volume.
    Prepare,
    /// List the copy's content, which gets the given mark from now on. The copy's state follows the list.
    List(CopyState),
    /// Update the copy from content `base` to `next` with the differences that follow.
    Update { base: String, next: CopyState },
    /// Note that the originals of the copies with these marks were still unchanged at this time.
    Confirm {
        marks: Vec<(VolumeId, String)>,
        at: u64,
    },
    /// Store what accompanies the copy of a folder or file; it follows.
    Attach,
    /// Make the copies active. Each replaces an original of the given generation.
    Take { generations: Vec<(VolumeId, u64)> },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StoredAct {
    List,
    /// Remove the images that Dunlin fetched and that have been unused for this many milliseconds.
    Prune {
        keep: u64,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CertificateRequest {
    /// The certificate for a name, with its key.
    Certificate(String),
    /// The response to the ACME challenge with this token.
    Challenge(String),
}

/// What the sender of a request must be allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PeerRight<'a> {
    /// Any member may ask. Images and identities go only to a node with a replica that uses them, and standby copies come only from
    /// the node with the data: their subjects check that against the cluster's state.
    Member,
    /// Any member may use the repository of a known backup target. Beginning one takes the right to add targets.
    Repository,
    /// Any member may pass on the call of a webhook, if the service has one.
    Webhook(&'a ServiceKey),
    /// The right, unless a node asks itself: its own users have that host's replicas, images and files anyway.
    Remotely(Right, &'a str),
    /// The right, even if a node asks itself, because the request changes the cluster.
    Always(Right, &'a str),
}

impl StreamRequest {
    pub(super) fn right(&self) -> PeerRight<'_> {
        use PeerRight::{Always, Member, Remotely, Repository, Webhook};
        use Right::{Everywhere, WriteIn};
        match self {
            Self::Exec { slot, .. } | Self::OneOff { slot, .. } => {
                Remotely(WriteIn, slot.service.namespace())
            }
            Self::Volume { volume, act } => match act {
                // The node with the standby copy may be the only one that is left.
                VolumeAct::Export | VolumeAct::ExportAside { .. } | VolumeAct::Promote => {
                    Remotely(WriteIn, volume.namespace())
                }
                // An engine's volumes belong to no namespace.
                VolumeAct::Adopt => Always(Everywhere, ""),
                VolumeAct::Import { .. }
                | VolumeAct::Remove
                | VolumeAct::RemoveAside
                | VolumeAct::Create => Always(WriteIn, volume.namespace()),
            },
            Self::ProjectData { namespace, act, .. } => match act {
                ProjectAct::Send { .. } => Remotely(WriteIn, namespace),
                ProjectAct::Receive { .. } => Always(WriteIn, namespace),
            },
            Self::Move { volume, .. } => Always(WriteIn, volume.namespace()),
            Self::Backup(request) => match request {
                BackupRequest::Save { volume, .. } => Remotely(WriteIn, volume.namespace()),
                BackupRequest::Removed { namespace } => Remotely(WriteIn, namespace),
                BackupRequest::Check { .. } => Remotely(Everywhere, ""),
                BackupRequest::Restore(restore) => Always(WriteIn, restore.volume.namespace()),
                BackupRequest::PutBack(kept) => Always(WriteIn, kept.volume.namespace()),
                BackupRequest::Forget(volume) => Always(WriteIn, volume.namespace()),
                BackupRequest::Verify(verify) => Always(WriteIn, verify.backup.volume.namespace()),
                BackupRequest::Recover { .. } | BackupRequest::RecoverCluster(_) => {
                    Always(Everywhere, "")
                }
                BackupRequest::Files { .. } => Repository,
                BackupRequest::Relay { .. } => Member,
            },
            Self::GitLog(project, _) => Remotely(WriteIn, &project.namespace),
            Self::Paths { namespace } | Self::LoadImage { namespace } => {
                Remotely(WriteIn, namespace)
            }
            Self::StoredImages { act } => match act {
                StoredAct::List => Member,
                StoredAct::Prune { .. } => Remotely(Everywhere, ""),
            },
            Self::LookAtTag { service, .. } => Webhook(service),
            Self::Image { .. }
            | Self::Blob { .. }
            | Self::DescribeImage { .. }
            | Self::HasImage { .. }
            | Self::Copy { .. }
            | Self::Pause { .. }
            | Self::Program { .. }
            | Self::Docker
            | Self::EngineVolumes(_)
            | Self::Plugin { .. }
            | Self::Identity { .. }
            | Self::Certificate(_) => Member,
        }
    }
}

impl StreamRequest {
    /// The volumes with which the request takes over or replaces paths of the node's host.
    pub(super) fn host_volumes(&self) -> Vec<VolumeId> {
        let all = match self {
            Self::Volume {
                volume,
                act: VolumeAct::Import { .. } | VolumeAct::Create,
            } => vec![volume],
            Self::Backup(BackupRequest::Restore(restore)) => restore
                .with
                .iter()
                .map(|backup| &backup.volume)
                .chain([&restore.volume])
                .collect(),
            Self::ProjectData {
                parts,
                act: ProjectAct::Receive { .. },
                ..
            } => parts.iter().map(|part| &part.volume).collect(),
            _ => Vec::new(),
        };
        all.into_iter()
            .filter(|volume| volume.kind().is_host_volume())
            .cloned()
            .collect()
    }
}

impl PeerRight<'_> {
    /// Whether the sender's role makes a difference.
    pub(super) fn has_role(self) -> bool {
        !matches!(self, Self::Member | Self::Webhook(_))
    }

    pub(super) fn check(self, sender: &Caller, is_own: bool) -> Result<(), Failure> {
        match self {
            Self::Member | Self::Repository | Self::Webhook(_) => Ok(()),
            Self::Remotely(..) if is_own => Ok(()),
            Self::Remotely(right, namespace) | Self::Always(right, namespace) => {
                sender.check(right, Some(namespace))
            }
        }
    }
}

#[cfg(test)]
mod tests;
