//! Inputs of a deploy that the cluster does not have: the caller's files, and the results of lookups and builds.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use dunlin_api::{ImageContent, ImageQuestion};
use dunlin_compose::{ProjectItem, RegularFile};
use dunlin_state::model::{
    CheckoutPath, ContentId, ItemKey, ItemKind, NodeId, ServiceKey, VolumeMount,
};

#[derive(Debug, Clone, Default)]
pub struct Facts {
    /// Whether the caller's machine is the connected node, so that absolute paths of bind mounts are local.
    pub is_node: bool,
    /// Whether the files come from an earlier deploy ([`Kept`](crate::Kept)). All of them are then used, and the images
    /// built for that deploy are reused.
    pub is_kept: bool,
    /// Whether those files are a new commit of the project's repository.
    pub is_commit: bool,
    /// The record that those files were stored with.
    pub record_of_kept: Option<crate::FileRecord>,
    /// The record of the files that the project's services run.
    pub record: Option<crate::FileRecord>,
    /// Whether no host has the files, because they were typed in the panel or come from git.
    pub is_detached: bool,
    /// Whether the caller sends [seeds](dunlin_api::Seed).
    pub can_seed: bool,
    pub adaptation: crate::Adaptation,
    /// Removed services and earlier revisions of the namespace, newest first. Their folders are still on their nodes.
    pub former: Vec<dunlin_api::KnownService>,
    /// The caller's home directory, which no other host has.
    pub home: Option<PathBuf>,
    /// The state of each bind mount's source. Paths without an entry are unknown.
    pub paths: BTreeMap<String, OnDisk>,
    /// The content of the project's own paths.
    pub checkouts: BTreeMap<String, CheckoutPath>,
    /// The versions of folders that stored files were deployed with.
    pub delivered: BTreeMap<String, String>,
    /// What nodes have answered to [`Edits::offers`](crate::Edits::offers).
    pub answers: Option<crate::PathAnswers>,
    /// Whether the caller lacks access to hosts.
    pub is_confined: bool,
    /// Whether a node has the project's directory, although the caller is on another machine.
    pub node_has_directory: bool,
    /// Set while the deploy is decided, like the next field.
    pub project_home: Option<PathBuf>,
    /// For the path of each relative mount in the home, its path on the caller's machine.
    pub sources: BTreeMap<String, String>,
    /// The images that were built for services.
    pub built: BTreeMap<ServiceKey, Built>,
    /// Whether the caller was told to build nothing.
    pub is_unbuilt: bool,
    /// Image lookups and their answers; `None` from a daemon that does not support the lookup.
    pub images: Vec<(ImageQuestion, Option<ImageContent>)>,
    /// The content ids of the secrets that this deploy has written. Only a node can compute them, after sealing.
    pub sealed: BTreeMap<ItemKey, ContentId>,
    /// The secrets that only gain keys ([`without_new_keys`](crate::without_new_keys)).
    pub extended: BTreeSet<ItemKey>,
    /// The revisions of the [hooks](crate::EarlyHooks) that this deploy has run.
    pub hooks_run: BTreeMap<ServiceKey, String>,
}

/// The kind of object at a path.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum OnDisk {
    Missing,
    EmptyFolder,
    /// A regular file of at most [`MAX_LARGE_ITEM_BYTES`](dunlin_state::model::MAX_LARGE_ITEM_BYTES), which can be read.
    File(RegularFile),
    /// A regular file that is larger, or cannot be read.
    LargeFile,
    /// A folder with files.
    Folder,
    /// Anything else, such as a socket, a mount point, or a folder beyond [`OnDisk::LARGE_BYTES`] or
    /// [`OnDisk::MANY_FILES`].
    Other,
}

impl OnDisk {
    /// A larger folder may be a media library, which no deploy uploads unasked.
    pub const LARGE_BYTES: u64 = 10 << 30;
    pub const MANY_FILES: usize = 200_000;
}

/// The result of building an image.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Built {
    /// The registry has the image under the name that the file gives.
    Fetched,
    Image {
        /// The image's reference, with a tag that identifies its content, unless the caller has [pushed](Self::pushed) it.
        image: String,
        /// The digest by which nodes identify the image, if they have it.
        digest: Option<String>,
        /// The only node that has the image, if nodes do not share images.
        node: Option<NodeId>,
        /// The image's architecture.
        arch: Option<String>,
    },
}

impl Built {
    /// The digest of an image that keeps the file's tag, such as a build that the caller has pushed.
    pub(crate) fn pushed(&self) -> Option<&str> {
        match self {
            Self::Image { image, digest, .. } if !crate::builds::has_content_tag(image) => {
                digest.as_deref()
            }
            Self::Image { .. } | Self::Fetched => None,
        }
    }

    /// What stored files remember. A push belongs to one deploy, since the tag may be followed afterwards.
    pub(crate) fn lasting(&self) -> Self {
        self.pushed()
            .map_or_else(|| self.clone(), |_| Self::Fetched)
    }
}

impl Facts {
    /// The content that an item has after the deploy; `None` for a secret that is not sealed yet.
    pub fn content_of(&self, item: &ProjectItem) -> Option<ContentId> {
        match item.kind {
            ItemKind::Config => Some(ContentId::of(&item.value)),
            ItemKind::Secret => self.sealed.get(&item.key).copied(),
        }
    }

    pub(crate) fn at(&self, path: &str) -> Option<&OnDisk> {
        self.paths.get(path)
    }

    /// The path on the caller's machine that stands for the source of a mount.
    pub(crate) fn local<'s>(&'s self, path: &'s str) -> &'s str {
        self.sources.get(path).map_or(path, String::as_str)
    }

    /// Whether the facts about this path are those of the connected node's disk.
    pub(crate) fn sees(&self, path: &str) -> bool {
        self.is_node && self.local(path) == path
    }

    /// A caller that sees these mounts shows where their files are now. For any other, only the history knows.
    pub(crate) fn former_of<'m>(
        &self,
        mut mounts: impl Iterator<Item = &'m VolumeMount>,
    ) -> &[dunlin_api::KnownService] {
        if mounts.all(|mount| self.sees(&mount.source)) {
            &[]
        } else {
            &self.former
        }
    }

    pub(crate) fn delivers(&self, path: &str) -> bool {
        self.checkouts
            .get(path)
            .is_some_and(|own| own.folder.is_some())
    }

    pub(crate) fn rename(&mut self, local: &str, source: &str) {
        self.paths.extend(
            self.paths
                .get(local)
                .cloned()
                .map(|found| (source.to_owned(), found)),
        );
        self.checkouts.extend(
            self.checkouts
                .get(local)
                .cloned()
                .map(|found| (source.to_owned(), found)),
        );
    }

    /// The answer to a question, if it was asked.
    pub(crate) fn answer(&self, question: &ImageQuestion) -> Option<&Option<ImageContent>> {
        let asked = self.images.iter().find(|(asked, _)| asked == question);
        asked.map(|(_, answer)| answer)
    }

    /// Whether the path may have content, which could have been copied from another host.
    pub(crate) fn has_files(&self, path: &str) -> bool {
        !matches!(self.at(path), Some(OnDisk::Missing | OnDisk::EmptyFolder))
    }

    /// The directories that belong to the project or its user.
    pub(crate) fn own<'s>(&'s self, directory: Option<&'s Path>) -> Vec<&'s Path> {
        let own = directory.into_iter().chain(self.home.as_deref());
        // Exclude the root directory, which contains every path.
        own.filter(|own| own.has_root() && own.parent().is_some())
            .collect()
    }
}
