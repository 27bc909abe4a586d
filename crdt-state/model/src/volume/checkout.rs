//! What a deploy tells the data's node about a mounted path of its checkout, and what that node answers.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use data_encoding::BASE64;
use serde::{Deserialize, Serialize};

use super::{HostVolume, VolumeId};
use crate::{ContentId, NodeId, ServiceKey};

/// A mounted path of the checkout. Files are named relative to it, so a mounted file has the empty name.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CheckoutPath {
    /// Set for a small folder that is mounted read-only, or that only jobs write to.
    pub folder: Option<SentFolder>,
    /// Set within a git repository.
    pub tracked: Option<BTreeMap<String, TrackedFile>>,
    /// Set for a path that a job mounts: when an entry last changed, in milliseconds since the Unix epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub changed_at: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SentFolder {
    pub files: BTreeMap<String, SentFile>,
    pub contents: BTreeMap<ContentId, FileContent>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentFile {
    pub state: FileState,
    /// The mode, user and group of a file that others may not read.
    pub private: Option<(u32, u32, u32)>,
    pub git: Tracking,
}

/// What two checkouts of one commit have in common.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FileState {
    Plain(ContentId),
    Executable(ContentId),
    /// The content is the link's target.
    Link(ContentId),
    /// A folder, a special or large file, or a path that leads through a link.
    Other,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Tracking {
    Tracked,
    /// Also each file outside a repository.
    Untracked,
    Ignored,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrackedFile {
    pub content: ContentId,
    /// Git's id of the content in its index.
    pub blob: String,
    /// Whether the file differs from the index.
    pub is_modified: bool,
    pub is_binary: bool,
}

/// Never printed, since it may be a key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct FileContent(pub Vec<u8>);

impl fmt::Debug for FileContent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FileContent({} bytes)", self.0.len())
    }
}

impl From<FileContent> for String {
    fn from(content: FileContent) -> Self {
        BASE64.encode(&content.0)
    }
}

impl TryFrom<String> for FileContent {
    type Error = data_encoding::DecodeError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        BASE64.decode(text.as_bytes()).map(Self)
    }
}

impl FileState {
    pub fn of_regular(bytes: &[u8], mode: u32) -> Self {
        let content = ContentId::of(bytes);
        if mode & 0o100 == 0 {
            Self::Plain(content)
        } else {
            Self::Executable(content)
        }
    }

    pub fn content(self) -> Option<ContentId> {
        match self {
            Self::Plain(id) | Self::Executable(id) | Self::Link(id) => Some(id),
            Self::Other => None,
        }
    }
}

impl CheckoutPath {
    pub const MAX_TRACKED: usize = 20_000;
}

impl SentFolder {
    pub const MAX_BYTES: usize = 4 << 20;
    pub const MAX_FILES: usize = 1_000;

    /// Adds a regular file with its mode, user and group.
    pub fn add(&mut self, name: String, bytes: Vec<u8>, access: (u32, u32, u32), git: Tracking) {
        let state = FileState::of_regular(&bytes, access.0);
        let private = (access.0 & 0o004 == 0).then_some(access);
        self.files.insert(
            name,
            SentFile {
                state,
                private,
                git,
            },
        );
        self.contents
            .extend(state.content().zip(Some(FileContent(bytes))));
    }

    pub fn add_link(&mut self, name: String, target: Vec<u8>, git: Tracking) {
        let content = ContentId::of(&target);
        self.files.insert(
            name,
            SentFile {
                state: FileState::Link(content),
                private: None,
                git,
            },
        );
        self.contents.insert(content, FileContent(target));
    }

    pub fn is_small(&self) -> bool {
        let contents = self
            .files
            .values()
            .filter_map(|file| self.contents.get(&file.state.content()?));
        self.files.len() <= Self::MAX_FILES
            && contents.map(|content| content.0.len()).sum::<usize>() <= Self::MAX_BYTES
    }

    fn digest(&self) -> String {
        let states = Vec::from_iter(self.files.iter().map(|(name, file)| (name, file.state)));
        let mut digest =
            ContentId::of(&serde_json::to_vec(&states).unwrap_or_default()).to_string();
        digest.truncate(16);
        digest
    }

    /// The name of the version that has these files. It differs from `previous` even if that has the same files.
    pub fn version_after(&self, previous: Option<&str>) -> String {
        let chain = ContentId::of(previous.unwrap_or_default().as_bytes()).to_string();
        format!("{}.{chain:.8}", self.digest())
    }

    pub fn is_version(&self, name: &str) -> bool {
        name.starts_with(&self.digest())
    }
}

/// A path of the checkout, for the node that has its volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathOffer {
    pub node: NodeId,
    pub whole: HostVolume,
    pub checkout: CheckoutPath,
    /// Whether the checkout is the mounted path itself.
    pub is_live: bool,
    /// The names of the services that mount it.
    pub services: BTreeSet<String>,
    /// The version that the services will expect.
    pub version: Option<String>,
}

/// How the node's files differ from those of an offer.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PathComparison {
    /// Why the node cannot use the path.
    pub fault: Option<String>,
    /// Whether a delivery would write or delete a file.
    pub has_changes: bool,
    /// The files that were changed both in the checkout and on the node.
    pub conflicts: Vec<String>,
    /// The files that differ, and that a delivery leaves as the node has them.
    pub staying: Vec<String>,
    /// The tracked files that have changed since the last deploy, and that no delivery brings.
    pub unsent: Vec<String>,
    /// Those that the node has got in another way. No service restarts for them.
    pub arrived: Vec<String>,
}

/// What nodes have found at the mounted paths of a namespace.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PathSurvey {
    /// For each service, a path that was replaced after its container had mounted it.
    pub stale: BTreeMap<ServiceKey, String>,
    /// For each volume, the first files that were edited after the data had left its host.
    pub unused_edits: BTreeMap<VolumeId, Vec<String>>,
    /// For each volume, the reason why its copies lack a part of the data.
    pub gaps: BTreeMap<VolumeId, String>,
}
