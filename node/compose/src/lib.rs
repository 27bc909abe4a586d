//! Compose files, turned into what the cluster stores.
//!
//! A file passes through five steps, each in its own module: the text becomes a tree that knows the
//! place of every key and value (`tree`), with variables replaced on the way (`interpolate`); a
//! table says what Dunlin does with each key of the specification ([`support`]); readers turn
//! values into specifications (`service` and its neighbours); and what they found on the way is
//! collected (`report`) and shown with its source line (`fault`).
//!
//! Nothing is dropped in silence: a key that has no effect is a [`Warning`], an unknown one a
//! [`ComposeError`]. All faults of a file are reported together. The parser is pure but for the
//! files that `env_file` names, which it reads through [`Files`].
//!
//! Later, several files that override each other can be merged between the tree and the readers:
//! a node knows its place, and only needs to know its file too.

mod autoscale;
mod blkio;
mod build;
mod canonical;
mod choice;
mod container;
mod depend;
mod deploy;
mod disk;
mod docs;
mod dotenv;
mod environment;
mod fault;
mod files;
mod generic;
mod health;
mod http;
mod interpolate;
mod items;
mod job;
mod layers;
mod lifecycle;
mod load;
mod mount_options;
mod names;
mod naming;
mod networks;
mod packed;
mod passed;
mod place;
mod placement;
mod policy;
mod ports;
mod pre_start;
mod preferences;
mod project;
mod read;
mod report;
mod scalar;
mod service;
mod services;
mod source;
mod sources;
mod suggest;
pub mod support;
mod tidy;
mod together;
mod traffic;
mod tree;
pub mod units;
mod volumes;
mod words;

#[cfg(test)]
mod tests;

pub use build::SERVICE as CONTEXT_OF_SERVICE;
pub use build::{Build, BuildSecret};
pub use canonical::{InOrder, canonical};
pub use choice::Choice;
pub use disk::Disk;
pub use docs::documentation;
pub use fault::{ComposeError, Position, Warning};
pub use files::Files;
pub use http::{borrow_middlewares, lacks_middlewares};
pub use items::is_named_like_secret;
pub use load::{Asked, find_file, find_files, find_files_in, load, load_from};
pub use names::label;
pub use networks::Membership;
pub use packed::{Packed, PackedFiles, RegularFile};
pub use pre_start::Step;
pub use project::{Origin, parse};
pub use sources::Sources;
pub use suggest::closest;
pub use volumes::BoundVolume;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;

use dunlin_state::model::{ItemKey, ItemKind, ServiceKey, ServiceSpec};

/// Largest file that is read, in bytes. Large real ones have 50 KiB.
pub const MAX_FILE_BYTES: usize = 1024 * 1024;

#[derive(Clone, Copy)]
pub struct Context<'a> {
    pub file: &'a str,
    /// The directory that relative paths start from; none for standard input.
    pub directory: Option<&'a Path>,
    /// The project's name, if it was given on the command line; goes before the file's.
    pub project: Option<&'a str>,
    /// The namespace, if it was given on the command line; goes before the file's.
    pub namespace: Option<&'a str>,
    /// Variables for `${…}`, and for `environment` without a value.
    pub variables: &'a BTreeMap<String, String>,
    pub files: &'a dyn Files,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Project {
    pub name: String,
    pub namespace: String,
    pub origin: Origin,
    /// Its services, in the order of the file.
    pub services: Vec<ProjectService>,
    /// The secrets and configs whose content it names, in the order of the file.
    pub items: Vec<ProjectItem>,
    /// Keys of the file that need no effect, in its shape, with volumes by their names on the nodes.
    pub passed: serde_json::Value,
    /// Named volumes that are bind mounts, by their paths.
    pub bound_volumes: BTreeMap<String, BoundVolume>,
    pub warnings: Vec<Warning>,
    /// What it was read from; empty when that was a text alone.
    pub sources: Sources,
}

/// A secret or config of a [`Project`]. It shows its content to nobody.
#[derive(Clone, PartialEq, Eq)]
pub struct ProjectItem {
    pub kind: ItemKind,
    pub key: ItemKey,
    pub value: Vec<u8>,
    pub labels: BTreeMap<String, String>,
}

impl fmt::Debug for ProjectItem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind, self.key)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProjectService {
    pub key: ServiceKey,
    pub spec: ServiceSpec,
    pub replicas: Option<u32>,
    /// How its image is built. Until then the specification has the name that it will get.
    pub build: Option<Build>,
    /// What the file calls things that its specification knows by other names.
    pub written: Written,
}

/// What a file says of a service in words of its own.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Written {
    pub name: String,
    pub has_image: bool,
    /// Whether another service waits for its end, which makes it a job.
    pub is_awaited: bool,
    pub container_name: Option<String>,
    /// Entries of `links` as written.
    pub links: Vec<String>,
    /// What runs before it starts.
    pub pre_start: Vec<Step>,
    /// The service that it is such a step of.
    pub step_of: Option<ServiceKey>,
    /// Containers of other projects, each with the name that it has here: `CONTAINER[:ALIAS]`.
    pub external_links: Vec<String>,
    /// Its networks by the keys of the file.
    pub networks: BTreeMap<String, Membership>,
    pub restart: Option<String>,
    /// `pull_policy`.
    pub pull: Option<String>,
    pub network_mode: Option<String>,
    /// Whether names are not looked for in the host's own domains, which they never are.
    pub has_no_search: bool,
    pub volumes_from: Vec<String>,
    /// How many of its last volumes come from the services in `volumes_from`.
    pub shared_volumes: usize,
    /// Where the file declares its secrets and configs.
    pub items: BTreeSet<String>,
    /// File names of secrets and configs, where they are given.
    pub file_names: BTreeSet<String>,
    /// Whether `deploy.update_config` is given.
    pub has_update: bool,
    /// `deploy.restart_policy.condition`.
    pub condition: Option<String>,
    /// Constraints on Swarm roles, which every node meets.
    pub roles: Vec<String>,
    /// Dependencies whose change also restarts this service.
    pub restarts_with: BTreeSet<ServiceKey>,
}

struct Scope<'a> {
    variables: &'a BTreeMap<String, String>,
    directory: Option<&'a Path>,
    files: &'a dyn Files,
    volumes: volumes::Declared,
    networks: networks::Declared,
    secrets: items::Declared,
    /// Where the content of secrets is, as `docker build` wants to know it.
    secret_sources: BTreeMap<String, String>,
    configs: items::Declared,
    profiles: BTreeSet<String>,
    /// Whether the data of services may be on different nodes.
    apart: bool,
}
