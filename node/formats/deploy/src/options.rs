//! The caller's options for a deploy.

use dunlin_compose::Choice;

use serde::{Deserialize, Serialize};

use crate::builds::BuildWhen;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Options {
    pub kind: Kind,
    /// Whether the caller names the project, and not only the file or its folder.
    pub is_named: bool,
    pub checkout: crate::Checkout,
    pub listing: crate::Listing,
    /// Whether the file was read again with the namespace of [`Undecided::Elsewhere`](crate::Undecided::Elsewhere).
    pub is_moved: bool,
    /// Only these services; all when absent.
    pub choice: Option<Choice>,
    /// Whether services that the file no longer contains are removed.
    pub remove_orphans: bool,
    /// Only this many slots of each service get the new revision.
    pub canary: Option<dunlin_state::model::Canary>,
    /// Whether several replicas may write to data that a single replica had to itself.
    pub share_data: bool,
    /// Further risks that the user accepts, separated by commas.
    pub accept: String,
    pub pull: Option<Pull>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub build: Option<BuildWhen>,
    /// What happens to stored secrets that manifests would change.
    pub secrets: Option<dunlin_api::ChangedSecrets>,
    /// Whether this is a dry run: no image is built, and services keep their current images.
    pub is_look: bool,
    /// Whether an empty volume may replace a folder.
    pub is_fresh: bool,
    /// Makes the name of a one-off job unique.
    pub number: u64,
}

/// The kind of deploy.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub enum Kind {
    /// The services of a project.
    #[default]
    Project,
    /// A command that runs once alongside the replicas of a service.
    Once(dunlin_api::OneOff),
    /// One service that belongs to no project.
    Single,
}

/// When registries are asked to resolve tags.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Pull {
    /// Even for tags that are already deployed.
    Always,
    /// Only for new tags that the connected node does not have.
    Missing,
    /// Never: an image that the node does not have is refused.
    Never,
}
