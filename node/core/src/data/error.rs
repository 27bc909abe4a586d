//! The reasons for refusing to move, promote or create a volume.

use dunlin_state::model::{CopyKind, DataCopy, MAX_VOLUMES, ServiceKey, SlotId, VolumeId};
use dunlin_state::windows::in_words;
use thiserror::Error;

use crate::placement::Reason;

type NodeName = String;
type HostPath = String;
type TargetName = String;

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum VolumeError {
    #[error("the data of volume {0} is on {1} already")]
    SameNode(VolumeId, NodeName),
    #[error("the data of volume {0} is not here any more")]
    NotLocal(VolumeId),
    #[error("replicas of {0} begin with an empty volume {1} on every node")]
    AllowsEmpty(ServiceKey, VolumeId),
    #[error("the rollout of {0} is not complete")]
    IncompleteRollout(ServiceKey),
    #[error("the quorum of {0} cannot spare it now, since another member is not ready")]
    Quorum(ServiceKey),
    #[error("{0} has not run with {1} on this node yet")]
    UnreportedFiles(ServiceKey, HostPath),
    #[error("{0} uses {1}, and its file names its node")]
    NodeConstraint(ServiceKey, HostPath),
    #[error("{0} shares a network with the services that would move, and needs {1} of this node")]
    TiedFollower(ServiceKey, HostPath),
    #[error("no service mounts {0} any more")]
    UnmountedFiles(VolumeId),
    #[error("{0} belongs to the system, and is never moved")]
    SystemPath(HostPath),
    #[error("{0} also uses {1}, and cannot move with it")]
    SharedPath(ServiceKey, HostPath),
    #[error("{0} is a run of a job that uses the data")]
    RunningJob(ServiceKey),
    #[error("{1} is not at the site of {0}")]
    OtherSite(String, NodeName),
    #[error(
        "{1} has data of its own in volume {0}, which is probably newer than any backup; `dunlin volume promote {0} --node {1} --force` goes on with it"
    )]
    Survived(VolumeId, NodeName),
    #[error("{0} has not reported yet")]
    NoReport(NodeName),
    #[error("{0} cannot run on {1}: {2}")]
    Placement(ServiceKey, NodeName, Box<Reason>),

    #[error(
        "the container engine mounts volume {0} through a driver ({1}), so Dunlin cannot read, replace or delete its data; use the tools of its storage, or `dunlin cp` with a replica"
    )]
    OfDriver(VolumeId, String),
    #[error("no node has data of a volume '{0}'")]
    NoData(VolumeId),
    #[error("the data of volume {0} is on {1}, which answers")]
    PrimaryAlive(VolumeId, NodeName),
    #[error("the data of volume {0} is older than its standby copy or backup")]
    Reverted(VolumeId),
    #[error("the disk with volume {0} on {1} takes no writes, so nothing was changed")]
    BrokenDisk(VolumeId, NodeName),
    #[error("the replacement of volume {0} is not known here yet")]
    LineUnknown(VolumeId),
    #[error("{1} has the data of volume {0}, and may answer again")]
    PrimarySuspect(VolumeId, NodeName),
    #[error("no node that answers has a standby copy of volume {0}")]
    NoStandby(VolumeId, NodeName),
    #[error("{1} has no copy of volume {0}")]
    MissingCopy(VolumeId, NodeName),
    #[error(
        "on {1}, the copies of volume {0} and of the volumes that belong with it are of different times"
    )]
    MixedSet(VolumeId, NodeName),
    #[error(
        "volume {0} belongs to the same project, and would give up its writes of the last {1}; `dunlin volume promote` with --force takes all volumes back to one moment, and with --only the lost ones alone"
    )]
    LiveCompanion(VolumeId, String),
    #[error("a standby copy of volume {0} is newer than backup {1}")]
    NewerStandby(VolumeId, String),
    #[error("the copies of volume {0} have different histories, so none is chosen: {all}", all = list(.1))]
    Diverged(VolumeId, Vec<DataCopy>),
    #[error("'{1}' does not name one copy of volume {0} on a node")]
    NoSuchCopy(VolumeId, String),
    #[error("this command does not take that copy of volume {0}: {copy}", copy = describe(.1))]
    OtherCommand(VolumeId, Box<DataCopy>),
    #[error("{place} has set its older copy of volume {0} aside, and a promotion does not take that", place = .1.place)]
    Aside(VolumeId, Box<DataCopy>),
    #[error("{1} has set several older copies of volume {0} aside")]
    SeveralAside(VolumeId, NodeName),
    #[error("that id does not name one older copy of volume {0} that was set aside")]
    NotAside(VolumeId),
    #[error("there is no such older copy of volume {0}")]
    NoOlderCopy(VolumeId),
    #[error("the data of volume {0} is on {1}, which does not answer")]
    CopyAway(VolumeId, NodeName),
    #[error("the removed data of volume {0} has been deleted for good")]
    Deleted(VolumeId),
    #[error("{1} has other data of volume {0}, which would be overwritten")]
    Occupied(VolumeId, NodeName),
    #[error("{0} has the data of {MAX_VOLUMES} volumes, and takes no further one")]
    Full(NodeName),
    #[error("{1} is outside the pools of volume {0}")]
    Pool(VolumeId, NodeName),

    #[error("{1} has no data of volume {0}")]
    NoDataOn(VolumeId, NodeName),
    #[error("volume {0} is used by {1}")]
    Mounted(VolumeId, ServiceKey),
    #[error(
        "the standby copy on {1} may be the last of volume {0}, and cannot be kept for a rollback"
    )]
    LastCopy(VolumeId, NodeName),

    #[error("{1} has data of volume {0}")]
    ExistingData(VolumeId, NodeName),
    #[error("{1} has data of volume {0}, does not answer, and may come back")]
    UnreachableData(VolumeId, NodeName),
    #[error(
        "the daemon on {1} does not answer, but its host does, so its containers may still take calls and write to volume {0}"
    )]
    HostAnswers(VolumeId, NodeName),
    #[error("{0} runs with volume {1}")]
    InUse(Box<SlotId>, VolumeId),
    #[error("volume {0}, its host or its services have changed meanwhile; no data was replaced")]
    Changed(VolumeId),
    #[error("no node that answers can run the services of volume {0}, so nothing was changed: {1}")]
    NoHome(VolumeId, Box<Self>),

    #[error("there is no backup target '{0}'")]
    NoTarget(TargetName),
    #[error("no node has volume {0}, and {1} has its backup of {at}", at = in_words(*.2))]
    ExistingBackup(VolumeId, TargetName, u64),
    #[error("cannot find out whether volume {volume} has a backup: {fault}")]
    UnreadableTarget { volume: String, fault: String },
}

fn describe(copy: &DataCopy) -> String {
    format!(
        "{} ({}, {}, {})",
        copy.id,
        copy.kind.name(),
        copy.place,
        in_words(copy.at)
    )
}

fn list(copies: &[DataCopy]) -> String {
    copies
        .iter()
        .take(8)
        .map(describe)
        .collect::<Vec<_>>()
        .join(", ")
}

/// The command that makes a copy active.
fn command(volume: &VolumeId, copy: &DataCopy) -> String {
    let words = match copy.kind {
        CopyKind::Active | CopyKind::Standby | CopyKind::Moved | CopyKind::Superseded => {
            "volume promote --force"
        }
        CopyKind::Removed | CopyKind::Replaced | CopyKind::RolledBack | CopyKind::Discarded => {
            "rollback"
        }
        CopyKind::Backup | CopyKind::SafetyBackup => "backup restore",
    };
    format!("`dunlin {words} {volume} --at {}`", copy.id)
}

impl VolumeError {
    pub fn diverged(volume: &VolumeId, choices: Vec<&DataCopy>) -> Self {
        Self::Diverged(volume.clone(), choices.into_iter().cloned().collect())
    }

    /// What the user can do about it.
    pub fn hint(&self) -> Option<String> {
        let hint: &str = match self {
            Self::SameNode(..) | Self::LiveCompanion(..) | Self::OfDriver(..) => return None,
            Self::Survived(..) => "`dunlin backup restore` with --node replaces it",
            Self::NoData(_) => "`dunlin volume ls` lists the volumes of all namespaces",
            Self::NoOlderCopy(_) => "`dunlin volume ls` lists the copies",
            Self::NotLocal(_) => "try again",
            Self::AllowsEmpty(..) => "`dunlin drain` or constraints move them without it",
            Self::IncompleteRollout(_) => "finish it or roll it back first",
            Self::Quorum(_) => "try again when all members are ready, or stop the service first",
            Self::UnreportedFiles(..) => "start it once, and try again",
            Self::NodeConstraint(..) => {
                "remove that constraint, also from services that share its network, deploy the file, and try again"
            }
            Self::TiedFollower(..) => {
                "stop that service first, or give it a volume in place of the path"
            }
            Self::UnmountedFiles(_) => "deploy it again",
            Self::SystemPath(_) => {
                "name a volume in its place in the Compose file: the next deploy copies the files"
            }
            Self::SharedPath(..) => "remove that mount or that service first",
            Self::RunningJob(_) => "wait until it has ended, or end it with `dunlin job cancel`",
            Self::NoReport(_) | Self::OtherSite(..) => "`dunlin nodes` lists the nodes",
            Self::Placement(.., reason) => &reason.fix(),
            Self::PrimaryAlive(volume, _) => &format!(
                "`dunlin volume move {volume} --node NODE` brings it to another node with nothing lost"
            ),
            Self::Reverted(_) => "choose one of the two first; `dunlin status` names the commands",
            Self::BrokenDisk(..) => {
                "repair that disk first; `dunlin volume export` may still read it"
            }
            Self::LineUnknown(_) => "try again in a few seconds",
            Self::PrimarySuspect(..) => "try again in a few seconds, when it is known to be lost",
            Self::NoStandby(..)
            | Self::MissingCopy(..)
            | Self::NoDataOn(..)
            | Self::Occupied(..)
            | Self::NoSuchCopy(..)
            | Self::MixedSet(..)
            | Self::Diverged(..)
            | Self::OtherCommand(..)
            | Self::Aside(..)
            | Self::CopyAway(..)
            | Self::ExistingBackup(..)
            | Self::Changed(_)
            | Self::NoHome(..)
            | Self::SeveralAside(..)
            | Self::NotAside(_)
            | Self::Deleted(_) => return self.choice_hint(),
            Self::NewerStandby(..) => "`dunlin volume promote` takes the copy, --at ID the backup",
            Self::Pool(..) => "name a node of its pools, which `dunlin pool ls` shows",
            Self::Full(_) => "`dunlin volume rm` deletes unused ones, or name another node",
            Self::Mounted(_, user) => &format!("remove the service first: `dunlin rm {user}`"),
            Self::LastCopy(..) => "--now deletes it for good",
            Self::ExistingData(volume, name) => &format!(
                "`dunlin volume export {volume}` and `import --node` bring it elsewhere; with \
                 --force an empty volume is used, and what {name} has stays there unused"
            ),
            Self::UnreachableData(_, name) => &format!(
                "wait for it; remove it for good with `dunlin node rm {name}`; or use --force: \
                 then an empty volume is used, even when {name} is back"
            ),
            Self::HostAnswers(..) => "start that daemon, or shut its host down, and try again",
            Self::InUse(slot, _) => &format!("stop it first: `dunlin stop {}`", slot.service),
            Self::NoTarget(name) => &format!("`dunlin backup target add {name} ADDRESS` adds it"),
            Self::UnreadableTarget { volume, .. } => {
                &format!("`dunlin volume create {volume}` begins with an empty one")
            }
        };
        Some(hint.to_owned())
    }

    /// The hints that lead to another copy of the volume.
    fn choice_hint(&self) -> Option<String> {
        Some(match self {
            Self::NoStandby(volume, lost) => format!(
                "wait for {lost}; `dunlin volume history {volume}` lists older copies and backups"
            ),
            Self::MissingCopy(volume, _)
            | Self::NoDataOn(volume, _)
            | Self::Occupied(volume, _) => {
                format!("`dunlin volume history {volume}` lists all copies")
            }
            Self::NoSuchCopy(volume, _) => format!(
                "`dunlin volume history {volume}` lists the ids; `dunlin backup restore` takes those of backups"
            ),
            Self::MixedSet(volume, _) => format!(
                "a database may not start on them; --at with an id from `dunlin volume history {volume}` takes them anyway"
            ),
            Self::Diverged(volume, choices) => format!(
                "name one, as in {}; `dunlin volume history {volume}` shows where each comes from",
                command(volume, choices.first()?)
            ),
            Self::SeveralAside(..) | Self::NotAside(_) => "`dunlin volume ls` shows their ids for --at; --node names the data in the volume's directory".to_owned(),
            Self::Changed(volume) => {
                format!("`dunlin volume history {volume}` shows its present copies")
            }
            Self::NoHome(..) => "wait for the node with the data, or deploy the services so that another can run them; --node takes a node anyway".to_owned(),
            Self::OtherCommand(volume, copy) => format!("use {}", command(volume, copy)),
            Self::Aside(volume, copy) => format!(
                "to go back to it, stop its services and run `dunlin rollback {volume} --at {}`; --at with the id of a \
                 standby copy from `dunlin volume history {volume}` promotes that",
                copy.id
            ),
            Self::CopyAway(volume, name) => {
                format!("wait for {name}; `dunlin volume history {volume}` lists other copies")
            }
            Self::Deleted(volume) => format!(
                "`dunlin volume history {volume}` lists other copies; `dunlin volume create {volume}` begins with an empty one"
            ),
            Self::ExistingBackup(volume, ..) => format!(
                "`dunlin backup restore {volume}` brings it back; `dunlin volume create {volume}` begins with an empty one"
            ),
            _ => return None,
        })
    }
}
