//! Places services with bind mounts on the host that has their files.
//!
//! The files of a bind mount are on one node. On another node the engine would create an empty directory, and a
//! database would start without its data. So the folders and files that a service writes to, or reads in its project,
//! become volumes that begin on that node ([`volumes`]). For those that do not, the service gets a placement constraint
//! that pins it there ([`home`]). A small read-only file is uploaded to the cluster instead ([`carry`]), and paths that
//! every host has pin no service ([`paths`]).
//!
//! A global service has its own files on each node, and so does a service that may not have all its replicas on one
//! node.

pub(crate) mod carry;
mod edits;
mod enclosure;
mod home;
pub(crate) mod host_calls;
mod job_files;
mod paths;
pub(crate) mod project_home;
#[cfg(test)]
mod tests;
mod volumes;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use dunlin_api::{ServiceDetail, Snapshot};
use dunlin_compose::{Project, ProjectItem, ProjectService};
use dunlin_state::model::{Constraint, Mode, MountKind, ServiceKey, ServiceSpec, VolumeMount};

use crate::{Facts, Kind, OnDisk, Options, Refusal, migration};
use dunlin_api::Seed;
pub use edits::{Edits, PathAnswers};
use home::Home;
pub(crate) use home::{holds, naming};
use paths::{Tie, is_meant_as_file, tie};

/// A message that says where the files of a service's bind mounts are, and how to move them.
pub fn files_of(service: &ServiceDetail) -> Option<String> {
    let ServiceDetail { spec, replicas, .. } = service;
    let binds = spec.volumes.iter().filter(|mount| mount.kind().is_bind());
    let tied = binds.filter(|mount| tie(mount, &[]) != Tie::None);
    let paths: Vec<&str> = tied.map(|mount| mount.source.as_str()).collect();
    let Some(said) = naming(spec).map(Constraint::value) else {
        let node = &spec.host_volumes().next().and(replicas.first())?.node_name;
        let paths = paths.join(", ");
        return Some(format!(
            "{paths} on {node} (to move the service, use `dunlin volume move`)"
        ));
    };
    // The host may have been renamed since the constraint was written.
    let by_id = replicas.iter().find(|r| r.node.to_string() == said);
    let node = by_id
        .or(replicas.first())
        .map_or(said, |r| r.node_name.as_str());
    (!paths.is_empty()).then(|| {
        let paths = paths.join(", ");
        match spec.files_node() {
            Some(_) => format!("{paths} on {node} (to move the service, use `dunlin volume move`)"),
            None => format!("{paths} on {node} (its file names that node)"),
        }
    })
}

/// What the caller and the nodes have to do for the bind mounts of a deploy.
#[derive(Default)]
pub(crate) struct Placed {
    /// Missing on the caller's machine.
    pub(crate) folders: Vec<PathBuf>,
    pub(crate) seeds: Vec<Seed>,
    pub(crate) edits: Edits,
}

/// Turns the files of each service into volumes, configs and secrets, and pins it to the node with the others.
pub(crate) fn place(
    project: &mut Project,
    (options, facts): (&Options, &Facts),
    snapshot: &Snapshot,
    notes: &mut Vec<String>,
) -> Result<Placed, Refusal> {
    let is_bound = |service: &ProjectService| {
        service
            .spec
            .volumes
            .iter()
            .any(|mount| mount.kind().is_bind())
    };
    if !project.services.iter().any(is_bound) {
        return Ok(Placed::default());
    }
    let directory = project.origin.directory.clone();
    let mut facts = facts.clone();
    migration::keep_large_files_mounted(&mut facts, snapshot);
    carry::leave_written(&mut facts, project, snapshot);
    edits::narrow(&mut facts, project, snapshot);
    let facts = &facts;
    let own = own_paths(directory.as_deref(), facts, snapshot);
    let places = volumes::Places::new(project, (facts, &own), snapshot);
    places.recognize(project);
    let homes = homes(project, (facts, &own), snapshot)?;
    let (mut found, is_project) = (Found::default(), matches!(options.kind, Kind::Project));
    if is_project {
        found.placed.seeds = places.adopt(project, &homes, notes);
    }
    for service in project.services.iter_mut().filter(|s| is_bound(s)) {
        found.note_home(service, homes.get(&service.key), (facts, &own));
        let home = homes
            .get(&service.key)
            .filter(|_| is_tied(service, (facts, &own)));
        for mount in service.spec.volumes.clone() {
            match mount.kind() {
                MountKind::HostVolume => places.check(service, &mount, home, &mut found)?,
                MountKind::HostPath if tie(&mount, &own) != Tie::None => project
                    .items
                    .extend(found.plain(service, &mount, home, (facts, &own), snapshot)?),
                MountKind::HostPath
                | MountKind::Shared
                | MountKind::EveryHost
                | MountKind::Named
                | MountKind::Anonymous => {}
            }
        }
        if let Some(home) = home {
            home.keep(&mut service.spec);
        }
    }
    enclosure::mark(project, facts, snapshot);
    let mut placed = found.finish(notes)?;
    if is_project && !project.origin.is_manifests {
        project_home::record(project, facts, snapshot);
        placed.edits.risks = project_home::overlooked(project, facts, snapshot);
        edits::Planner {
            options,
            facts,
            snapshot,
            seeds: &placed.seeds,
            notes,
            edits: &mut placed.edits,
        }
        .plan(project)?;
        for (job, path) in job_files::edited(project, facts, snapshot) {
            placed.edits.rerun(job, &path, notes);
        }
    } else {
        placed.edits = Edits::default();
    }
    Ok(placed)
}

/// The paths that belong to the project or its user.
fn own_paths<'a>(
    directory: Option<&'a Path>,
    facts: &'a Facts,
    snapshot: &Snapshot,
) -> Vec<&'a Path> {
    let mut own = facts.own(directory);
    own.extend(
        facts
            .sources
            .keys()
            .filter(|path| !migration::is_on_every_node(path, snapshot))
            .map(Path::new),
    );
    own
}

fn not_here(service: &ServiceKey, path: &str, from: &str) -> Refusal {
    Refusal::new(format!(
        "the files of {service} are on {from} ({path}), and this host has none there; nothing was changed"
    ))
    .hint("stop the service and copy its files here first, or name that node")
}

fn only_here(service: &ServiceKey, path: &str) -> Refusal {
    Refusal::new(format!(
        "the files of {service} are on this host ({path}), which cannot run it now; nothing was changed"
    ))
    .hint("`dunlin doctor` says whether its container engine answers; or copy the files, and deploy where they are")
}

/// Whether all replicas of the service mount the same files, and not those of their own nodes.
fn has_one_host(service: &ProjectService) -> bool {
    let (spec, replicas) = (&service.spec, service.replicas);
    let most = spec.placement.max_per_node;
    let spread = most.is_some_and(|most| replicas.unwrap_or(1) > most);
    spec.mode != Mode::Global && !spread && spec.policy.per.is_none()
}

/// Whether a constraint has to keep the service on one node. Volumes need none, unless the file has one anyway.
fn is_tied(service: &ProjectService, (facts, own): (&Facts, &[&Path])) -> bool {
    let spec = &service.spec;
    let is_named = naming(spec).is_some();
    let binds = spec
        .volumes
        .iter()
        .filter(|mount| !mount.kind().has_volume() || is_named && mount.kind().is_bind());
    let mut ties = binds.filter(|mount| tie(mount, own) == Tie::Host);
    has_one_host(service) && ties.any(|mount| carry::file(spec, mount, facts).is_none())
}

/// The node of each service that has to stay on one.
fn homes(
    project: &Project,
    (facts, own): (&Facts, &[&Path]),
    snapshot: &Snapshot,
) -> Result<BTreeMap<ServiceKey, Home>, Refusal> {
    let mut homes = BTreeMap::new();
    let cluster = home::Cluster(snapshot);
    let mut new = Vec::new();
    let tied = project.services.iter();
    for service in tied.filter(|service| is_tied(service, (facts, own))) {
        // Files that the service has not used before are on the host with the Compose file.
        let before = snapshot.service(&service.key);
        let before = before.filter(|before| share_files(&service.spec, &before.spec));
        match cluster.known(&service.spec, before)? {
            Some(home) => drop(homes.insert(service.key.clone(), home)),
            None => new.push(service),
        }
    }
    // A renamed or returning service finds the folder where the project has left it.
    for service in &new {
        let mut earlier = snapshot
            .services
            .iter()
            .chain(facts.former_of(service.spec.own_binds()))
            .filter(|old| {
                old.service.namespace() == project.namespace && old.project() == Some(&project.name)
            });
        let writer = earlier
            .find(|old| has_written(&old.spec, &service.spec) && cluster.has_node_of(&old.spec));
        if shared(project, service, &homes).is_none()
            && let Some(home) = cluster.known(&service.spec, writer)?
        {
            homes.insert(service.key.clone(), home);
        }
    }
    // Two passes, because a service without a node may share files with one that is placed after it.
    for service in new.iter().chain(&new) {
        if homes.contains_key(&service.key) {
            continue;
        }
        let shared = shared(project, service, &homes);
        // From another checkout, the connected node is no likelier to have the home than any other.
        let is_remote = service
            .spec
            .own_binds()
            .any(|mount| facts.sources.contains_key(&mount.source) && !facts.sees(&mount.source));
        let near = cluster
            .with_folders(&project.namespace)
            .filter(|_| is_remote);
        if let Some(home) = shared.or_else(|| cluster.choose(&service.key, &service.spec, near)) {
            homes.insert(service.key.clone(), home);
        }
    }
    Ok(homes)
}

/// The node of an already placed service that shares files with this one.
fn shared(
    project: &Project,
    service: &ProjectService,
    homes: &BTreeMap<ServiceKey, Home>,
) -> Option<Home> {
    let mut others = project.services.iter();
    let other = others
        .find(|other| homes.contains_key(&other.key) && share_files(&service.spec, &other.spec))?;
    let home = homes.get(&other.key)?;
    let said = naming(&other.spec).cloned();
    Some(Home {
        written: None,
        renamed: false,
        moved_from: None,
        constraint: home.constraint.clone().or(said),
        ..home.clone()
    })
}

/// Whether a missing folder of this mount is an error (`create_host_path: false`).
fn must_exist(spec: &ServiceSpec, mount: &VolumeMount) -> bool {
    let options = spec.container.as_ref();
    let special = options.and_then(|options| options.mounts.get(&mount.target));
    special.is_some_and(|special| special.must_exist)
}

fn has_written(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let volumes = old
        .volumes
        .iter()
        .filter(|mount| !mount.read_only)
        .cloned()
        .collect();
    share_files(
        &ServiceSpec {
            volumes,
            ..ServiceSpec::default()
        },
        new,
    )
}

fn share_files(one: &ServiceSpec, other: &ServiceSpec) -> bool {
    let paths = |spec: &ServiceSpec| {
        let binds = spec.volumes.iter().filter(|mount| mount.kind().is_bind());
        let tied = binds.filter(|mount| tie(mount, &[]) != Tie::None);
        let paths: Vec<PathBuf> = tied.map(|mount| PathBuf::from(&mount.source)).collect();
        paths
    };
    let (one, other) = (paths(one), paths(other));
    let mut pairs = one.iter().flat_map(|a| other.iter().map(move |b| (a, b)));
    pairs.any(|(a, b)| a.starts_with(b) || b.starts_with(a))
}

/// Notes for the user, and the paths that are missing on this host.
#[derive(Default)]
struct Found {
    placed: Placed,
    missing: Vec<(String, String)>,
    notes: Vec<String>,
}

impl Found {
    /// Checks a mount that is no volume, or replaces it with the config or secret that it returns.
    fn plain(
        &mut self,
        service: &mut ProjectService,
        mount: &VolumeMount,
        home: Option<&Home>,
        (facts, own): (&Facts, &[&Path]),
        snapshot: &Snapshot,
    ) -> Result<Option<ProjectItem>, Refusal> {
        let path = &mount.source;
        let stays = facts.sees(path) && home.is_some_and(|home| home.here);
        let is_own = own.iter().any(|own| Path::new(path).starts_with(own));
        let may_copy = is_own || carry::may_copy_foreign(service, mount, facts, snapshot);
        if let Some(file) = carry::file(&service.spec, mount, facts).filter(|_| may_copy && !stays)
        {
            if facts.is_node && !facts.is_confined {
                let paths =
                    [path, facts.local(path)].map(|path| (path.to_owned(), mount.target.clone()));
                self.placed
                    .edits
                    .copied
                    .entry(service.key.clone())
                    .or_default()
                    .extend(paths);
            }
            return carry::replace(&service.key, &mut service.spec, mount, file).map(Some);
        }
        let is_only_here = is_own
            && facts.sees(path)
            && matches!(
                facts.at(path),
                Some(OnDisk::Folder | OnDisk::LargeFile | OnDisk::Other)
            );
        match home.and_then(|home| home.moved_from.as_deref()) {
            Some(from) if stays && !facts.has_files(path) => {
                return Err(not_here(&service.key, path, from));
            }
            None if is_only_here && home.is_some_and(|home| home.new && !home.here) => {
                return Err(only_here(&service.key, path));
            }
            Some(_) | None => self.look_at(service, mount, stays, (facts, own)),
        }
        Ok(None)
    }

    /// Checks a mount that remains a bind mount. `here` says whether its service will run on this host.
    fn look_at(
        &mut self,
        service: &ProjectService,
        mount: &VolumeMount,
        here: bool,
        (facts, own): (&Facts, &[&Path]),
    ) {
        let (name, path) = (service.key.name(), &mount.source);
        let belongs_here = own.iter().any(|own| Path::new(path).starts_with(own));
        let is_created = service.spec.policy.pod.creates.contains_key(path);
        let absent = facts.at(path) == Some(&OnDisk::Missing) && !is_created;
        let is_needed = is_meant_as_file(path, &mount.target) || must_exist(&service.spec, mount);
        if absent && is_needed && (here || belongs_here) {
            self.missing
                .push((facts.local(path).to_owned(), name.to_owned()));
        } else if absent && here {
            self.placed.folders.push(PathBuf::from(path));
        } else if !mount.read_only
            && facts.local(path) != path
            && facts.at(path).is_some()
            && facts.has_files(path)
        {
            self.notes
                .push(volumes::not_sent(&service.key, facts.local(path)));
        } else if mount.read_only && !here {
            self.notes.push(format!(
                "warning: {name} reads {path}, which Dunlin does not send: copy it to each node that may run {name}, or mount its files one by one with :ro"
            ));
        }
    }

    fn note_home(
        &mut self,
        service: &ProjectService,
        home: Option<&Home>,
        (facts, own): (&Facts, &[&Path]),
    ) {
        if let Some(home) = home.filter(|home| home.renamed)
            && let Some(written) = &home.written
        {
            self.notes.push(format!(
                "no node meets '{written}': {} stays on {}, which has its files",
                service.key.name(),
                home.names
            ));
        }
        let Some(home) = home.filter(|home| home.new && home.constraint.is_some()) else {
            return;
        };
        let binds = service
            .spec
            .volumes
            .iter()
            .filter(|mount| mount.kind().is_bind());
        let tied = binds.filter(|mount| tie(mount, own) == Tie::Host);
        let kept = tied.filter(|mount| {
            mount.part_of.is_some() || carry::file(&service.spec, mount, facts).is_none()
        });
        let paths: Vec<&str> = kept.map(|mount| mount.source.as_str()).collect();
        let (name, node) = (service.key.name(), &home.names);
        let paths = paths.join(", ");
        let has = if facts.is_detached
            || service
                .spec
                .own_binds()
                .any(|mount| facts.local(&mount.source) != mount.source)
        {
            "will keep"
        } else {
            "has"
        };
        let text = format!("{name} stays on {node}, which {has} its files: {paths}");
        self.notes.push(text);
    }

    fn finish(self, notes: &mut Vec<String>) -> Result<Placed, Refusal> {
        if !self.missing.is_empty() {
            return Err(Refusal::of_missing(self.missing));
        }
        notes.extend(self.notes);
        Ok(self.placed)
    }
}
