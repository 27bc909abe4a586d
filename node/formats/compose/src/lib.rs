//! Converts Compose files into the specifications that the cluster stores.
//!
//! A file passes through five steps, each in its own module: the text becomes a tree that records the position of every
//! key and value (`tree`), with variables replaced along the way (`interpolate`); a table defines how Dunlin treats
//! each key of the specification ([`support`]); readers turn values into specifications (`service` and related
//! modules); and the problems that they find are collected (`report`) and shown with their source lines (`fault`).
//! Projects with several files are merged between the tree and the readers (`layers`).
//!
//! Nothing is dropped silently: a key that has no effect is a [`Warning`], and an unknown key is a [`ComposeError`].
//! All faults of a file are reported together. The parser is pure except for the files that a Compose file refers to,
//! such as `env_file`, which it reads through [`Files`].

mod autoscale;
mod blkio;
mod build;
mod canonical;
mod choice;
mod clustered;
mod container;
mod depend;
mod deploy;
mod disk;
mod docs;
mod dotenv;
pub mod edit;
mod environment;
mod fault;
mod files;
mod gaps;
mod generic;
mod health;
mod http;
mod identity;
mod interpolate;
mod items;
mod job;
mod layers;
mod lifecycle;
mod load;
mod migration;
mod mount_options;
mod names;
mod naming;
mod networks;
mod packed;
mod passed;
mod place;
mod placement;
mod pods;
mod policy;
mod ports;
mod pre_start;
mod preferences;
mod project;
mod read;
mod recording;
mod report;
mod scalar;
mod service;
mod services;
mod source;
mod sources;
pub mod stack;
mod suggest;
pub mod support;
mod tidy;
mod together;
mod traffic;
mod tree;
pub mod units;
mod volumes;
mod withheld;
mod words;
pub mod yaml;

#[cfg(test)]
mod tests;

pub use build::SERVICE as CONTEXT_OF_SERVICE;
pub use build::{Build, BuildSecret};
pub use canonical::{InOrder, canonical};
pub use choice::{Choice, add_needed};
pub use disk::Disk;
pub use docs::documentation;
pub use dotenv::{read_variables, write_variables};
pub use fault::{ComposeError, Position, Warning};
pub use files::{Files, decoded_variables};
pub use gaps::{Gap, GapOwner, GapPlace};
pub use http::{
    borrow_middlewares, follow_app_protocol, is_public_entry_point, lacks_middlewares, routes_of,
};
pub use items::is_named_like_secret;
pub use load::{
    Asked, all_variables, are_usual_names, find_file, find_files, find_files_in, load,
    load_for_names, load_from,
};
pub use names::label;
pub use naming::{name_in, project_name};
pub use networks::Membership;
pub use packed::{Packed, PackedFiles, RegularFile};
pub use pods::{ChartHook, HookStage, Part, folded};
pub use pre_start::Step;
pub use project::{Origin, parse};
pub use recording::{DiskRecorder, Recording};
pub use sources::Sources;
pub use suggest::closest;
pub use volumes::{BoundVolume, normal as normal_path};
pub use withheld::Withheld;
pub use words::split_command;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;

use dunlin_state::model::Per;
use dunlin_state::model::{ItemKey, ItemKind, ServiceKey, ServiceSpec};

/// Largest file that is read, in bytes. Large real ones have 50 KiB.
pub const MAX_FILE_BYTES: usize = 1024 * 1024;

#[derive(Clone, Copy)]
pub struct Context<'a> {
    pub file: &'a str,
    /// Base directory for relative paths. `None` for standard input.
    pub directory: Option<&'a Path>,
    /// The project name from the command line, if any. Overrides the name in the file.
    pub project: Option<&'a str>,
    /// The namespace from the command line, if any. Overrides the namespace in the file.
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
    /// The services, in file order.
    pub services: Vec<ProjectService>,
    /// The secrets and configs for which the file provides content, in file order.
    pub items: Vec<ProjectItem>,
    /// The keys that need no effect, in the structure of the file, with volumes keyed by their names on the nodes.
    pub passed: serde_json::Value,
    /// Named volumes that are bind mounts, keyed by path.
    pub bound_volumes: BTreeMap<String, BoundVolume>,
    pub warnings: Vec<Warning>,
    /// The files and variables that the project was read from. Empty if it was parsed from a string.
    pub sources: Sources,
}

/// A secret or config of a [`Project`]. Its content is never printed.
#[derive(Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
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
    /// How the service's image is built. Before the build, the specification holds the name that the image will get.
    pub build: Option<Build>,
    /// Names and values as written in the file, where the specification uses different ones.
    pub written: Written,
}

/// Settings of a service as written in the file.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Written {
    pub name: String,
    pub has_image: bool,
    /// Whether another service waits for this one to complete, which makes it a job.
    pub is_awaited: bool,
    pub container_name: Option<String>,
    /// The `app_protocol` of TCP ports, by their targets.
    pub app_protocols: BTreeMap<u16, String>,
    /// Entries of `links` as written.
    pub links: Vec<String>,
    /// The steps that run before the service starts.
    pub pre_start: Vec<Step>,
    /// If this service is a `pre_start` step, the service that it belongs to.
    pub step_of: Option<ServiceKey>,
    /// If this service is a `pre_start` step, its entry in the file.
    pub step: Option<Box<Step>>,
    /// Set if this is no service of its own, but a container in the replicas of another.
    pub part: Option<Part>,
    pub hook: Option<ChartHook>,
    /// Containers of other projects, each with its local alias: `CONTAINER[:ALIAS]`.
    pub external_links: Vec<String>,
    /// The service's networks, keyed as in the file.
    pub networks: BTreeMap<String, Membership>,
    pub restart: Option<String>,
    /// `pull_policy`.
    pub pull: Option<String>,
    pub network_mode: Option<String>,
    /// Whether the file turns off the host's DNS search domains, which Dunlin never uses anyway.
    pub has_no_search: bool,
    pub volumes_from: Vec<String>,
    /// Number of volumes at the end of the list that come from the services in `volumes_from`.
    pub shared_volumes: usize,
    /// The key paths at which the file declares the service's secrets and configs.
    pub items: BTreeSet<String>,
    /// Explicit file names of secrets and configs.
    pub file_names: BTreeSet<String>,
    /// Whether `deploy.update_config` is given.
    pub has_update: bool,
    /// `deploy.restart_policy.condition`.
    pub condition: Option<String>,
    /// Paths in the container whose folders become volumes, also if they are large or were deployed before.
    pub protected: BTreeSet<String>,
    /// Constraints on Swarm roles, which every node meets.
    pub roles: Vec<String>,
    /// Dependencies that restart this service when they change.
    pub restarts_with: BTreeSet<ServiceKey>,
    /// Set if its labels name middlewares that the project does not define: the warnings about its routes.
    pub without_middlewares: Option<Vec<String>>,
    /// What Swarm reads differently.
    pub for_swarm: stack::Written,
}

struct Scope<'a> {
    variables: &'a BTreeMap<String, String>,
    directory: Option<&'a Path>,
    files: &'a dyn Files,
    volumes: volumes::Declared,
    networks: networks::Declared,
    secrets: items::Declared,
    /// The source of each secret, in the form that `docker build` expects.
    secret_sources: BTreeMap<String, String>,
    configs: items::Declared,
    profiles: BTreeSet<String>,
    /// Whether the data of services may be on different nodes.
    apart: bool,
    backup_before_update: bool,
    protects: Option<bool>,
    per: Option<Per>,
    standby: Option<dunlin_state::model::Standby>,
}
