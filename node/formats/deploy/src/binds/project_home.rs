//! Resolves relative paths against the project's home, so that `./data` means the same from every checkout.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use dunlin_api::{KnownService, Snapshot};
use dunlin_compose::{Project, ProjectService};
use dunlin_state::model::{
    MountKind, MountRecord, ProjectKey, Risk, RiskKind, ServiceSpec, VolumeMount,
};

use super::carry;
use crate::{Facts, Kind, migration};

/// The project's deployed services, and then its earlier and removed ones, newest first.
pub(super) fn history<'a>(
    project: &Project,
    facts: &'a Facts,
    snapshot: &'a Snapshot,
) -> Vec<&'a KnownService> {
    let all = snapshot.services.iter().chain(&facts.former);
    all.filter(|known| {
        known.service.namespace() == project.namespace
            && known.project().is_none_or(|name| name == project.name)
    })
    .collect()
}

/// Whether the home depends on [`Facts::node_has_directory`].
pub fn needs_new_home(project: &Project, facts: &Facts, snapshot: &Snapshot) -> bool {
    !facts.is_node
        && !facts.is_detached
        && !project.origin.relative.is_empty()
        && history(project, facts, snapshot)
            .iter()
            .all(|known| known.spec.home().is_none())
}

struct Resolver<'a> {
    project: &'a Project,
    directory: &'a Path,
    facts: &'a Facts,
    history: Vec<&'a KnownService>,
}

impl Resolver<'_> {
    fn is_relative(&self, mount: &VolumeMount) -> bool {
        Path::new(&mount.source)
            .ancestors()
            .filter_map(Path::to_str)
            .any(|above| self.project.origin.relative.contains(above))
    }

    /// The mounts that may mean the project's directory. `${PWD}/data` does so with an absolute path.
    fn mounts(&self) -> impl Iterator<Item = (&ProjectService, &VolumeMount)> {
        let all = self
            .project
            .services
            .iter()
            .flat_map(|one| one.spec.volumes.iter().map(move |mount| (one, mount)));
        all.filter(|(_, mount)| {
            mount.kind() == MountKind::HostPath
                && (self.is_relative(mount)
                    || self.directory.parent().is_some()
                        && Path::new(&mount.source).starts_with(self.directory))
        })
    }

    /// Where the service has this mount, if its deploy has recorded no home for it.
    fn deployed(&self, service: &ProjectService, mount: &VolumeMount) -> Option<&str> {
        migration::source_in_checkout(&service.key, mount, self.directory, &self.history)
    }

    fn known_home(&self) -> Option<PathBuf> {
        let derived = || {
            self.mounts().find_map(|(service, mount)| {
                let (old, (up, rest)) = (
                    self.deployed(service, mount)?,
                    relative(&mount.source, self.directory),
                );
                let above = Path::new(old).ancestors().nth(rest.iter().count())?;
                Some(
                    above
                        .iter()
                        .chain(
                            self.directory
                                .iter()
                                .skip(self.directory.iter().count() - up),
                        )
                        .collect(),
                )
            })
        };
        self.history
            .iter()
            .find_map(|known| known.spec.home())
            .map(PathBuf::from)
            .or_else(derived)
    }

    fn new_home(&self) -> PathBuf {
        let facts = self.facts;
        let is_usable =
            facts.is_detached || !facts.is_confined && (facts.is_node || facts.node_has_directory);
        match ProjectKey::new(&self.project.namespace, &self.project.name) {
            Ok(key) if !is_usable && !self.project.origin.relative.is_empty() => key.managed_home(),
            _ => self.directory.to_owned(),
        }
    }

    fn source(&self, service: &ProjectService, mount: &VolumeMount, home: &Path) -> Option<String> {
        let kept = self
            .deployed(service, mount)
            .filter(|_| self.project.origin.home.is_none());
        let source = kept.map_or_else(
            || rebased(&mount.source, self.directory, home),
            str::to_owned,
        );
        let is_deployed = |path: &str| {
            self.history
                .iter()
                .any(|known| known.spec.own_binds().any(|old| old.source == path))
        };
        let is_meant_as_written =
            is_deployed(&mount.source) || self.facts.is_node && self.facts.has_files(&mount.source);
        (self.is_relative(mount) || is_deployed(&source) && !is_meant_as_written).then_some(source)
    }
}

pub(crate) fn is_guarded(spec: &ServiceSpec, path: &str) -> bool {
    spec.policy
        .mounts
        .iter()
        .any(|record| record.guarded.contains(path))
}

/// How many levels a path leads up from a directory, and the way down from there.
pub(crate) fn relative(path: impl AsRef<Path>, directory: &Path) -> (usize, PathBuf) {
    let mut ancestors = directory.ancestors().enumerate();
    ancestors
        .find_map(|(up, above)| Some((up, path.as_ref().strip_prefix(above).ok()?.to_owned())))
        .unwrap_or_default()
}

fn rebased(path: impl AsRef<Path>, from: &Path, to: &Path) -> String {
    let (up, rest) = relative(path, from);
    let above = to.ancestors().nth(up).unwrap_or(Path::new("/"));
    PathBuf::from_iter(above.iter().chain(&rest))
        .display()
        .to_string()
}

/// Gives the mounts their paths in the home. Returns the facts under these paths.
pub(crate) fn resolve(
    project: &mut Project,
    kind: &Kind,
    facts: &Facts,
    snapshot: &Snapshot,
    notes: &mut Vec<String>,
) -> Facts {
    let mut resolved = facts.clone();
    let Some(directory) = project
        .origin
        .directory
        .as_deref()
        .filter(|_| !project.origin.is_manifests && !matches!(kind, Kind::Single))
    else {
        return resolved;
    };
    let resolver = Resolver {
        project,
        directory,
        facts,
        history: history(project, facts, snapshot),
    };
    let known = resolver.known_home();
    let home = project
        .origin
        .home
        .clone()
        .or_else(|| known.clone())
        .unwrap_or_else(|| resolver.new_home());
    let mut sources = BTreeMap::new();
    for (service, mount) in resolver.mounts() {
        let Some(source) = resolver.source(service, mount, &home) else {
            continue;
        };
        if source != mount.source {
            resolved.rename(&mount.source, &source);
            if known.is_some() && carry::file(&service.spec, mount, facts).is_none() {
                notes.push(format!(
                    "{} keeps its files in {source}",
                    service.key.name()
                ));
            }
        }
        resolved
            .sources
            .insert(source.clone(), mount.source.clone());
        sources.insert((service.key.clone(), mount.target.clone()), source);
    }
    resolved.project_home = (known.is_some() || resolver.mounts().next().is_some()).then_some(home);
    for service in &mut project.services {
        for mount in &mut service.spec.volumes {
            if let Some(source) = sources.remove(&(service.key.clone(), mount.target.clone())) {
                mount.source = source;
            }
        }
    }
    resolved
}

/// Stores in each service with bind mounts what later deploys and restores need to know.
pub(super) fn record(project: &mut Project, facts: &Facts, snapshot: &Snapshot) {
    let history = history(project, facts, snapshot);
    let mut own_files = BTreeSet::new();
    if let Some((from, home)) = project
        .origin
        .directory
        .as_ref()
        .zip(facts.project_home.as_ref())
    {
        own_files.extend(
            project
                .sources
                .files
                .keys()
                .map(|path| rebased(path, from, home)),
        );
        let others = home
            .ancestors()
            .map(|above| above.join(".git"))
            .chain([home.join(".env")]);
        own_files.extend(others.map(|path| path.display().to_string()));
    }
    let is_new_or_guarded = |path: &String| {
        let last = history
            .iter()
            .find(|known| known.spec.own_binds().any(|old| old.source == *path));
        last.is_none_or(|known| is_guarded(&known.spec, path))
    };
    for spec in project
        .services
        .iter_mut()
        .map(|one| &mut one.spec)
        .filter(|spec| spec.own_binds().next().is_some())
    {
        let is_inside = |path: &&String| {
            spec.host_volumes()
                .any(|whole| whole.path != **path && Path::new(path).starts_with(&whole.path))
        };
        spec.policy.mounts = Some(Box::new(MountRecord {
            home: facts
                .project_home
                .as_ref()
                .map(|home| home.display().to_string()),
            spared: own_files.iter().filter(is_inside).cloned().collect(),
            guarded: spec
                .own_binds()
                .map(|mount| mount.source.clone())
                .filter(is_new_or_guarded)
                .collect(),
            delivered: BTreeMap::new(),
        }));
    }
}

/// Folders that would begin anew beside unused data of the same name. The cluster forgets the home of a removed project
/// sooner than its volumes, and an import before the first deploy makes a named volume.
pub(super) fn overlooked(project: &Project, facts: &Facts, snapshot: &Snapshot) -> Vec<Risk> {
    let is_new = history(project, facts, snapshot).is_empty();
    let near = || {
        snapshot
            .volumes
            .iter()
            .filter(|one| is_new && one.volume.namespace() == project.namespace)
    };
    let mounted = project
        .services
        .iter()
        .flat_map(|one| one.spec.host_volumes());
    let new = mounted.filter(|whole| {
        facts.sources.contains_key(&whole.path) && near().all(|one| one.volume.name() != whole.name)
    });
    let risks = new.filter_map(|whole| {
        let name = whole.path.rsplit('/').next()?;
        let mut unused = near().filter(|one| one.used_by.is_empty()).map(|one| &one.volume);
        let old = unused.find(|old| old.has_path_ending(name) || old.local_name() == name)?;
        let message = format!(
            "{} becomes a new volume, while no service uses the data in {old}",
            whole.path
        );
        let fix = if old.kind().is_host_volume() {
            "to use that data, write 'x-dunlin: {home: DIRECTORY}' at the top of the file".to_owned()
        } else {
            format!("to use that data, export it and run `dunlin volume rm {old}`; then deploy, stop the project, and import it with `dunlin volume import --force {old}`")
        };
        Some(Risk::new(RiskKind::OtherData, &whole.path, message, fix))
    });
    risks.collect()
}
