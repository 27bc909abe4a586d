//! Decides which folders and files of bind mounts are volumes of the cluster.
//!
//! Mounts that overlap belong to one volume, the outermost of them. A path that has become a volume stays one. A new one
//! does if all its users can follow it, and if its upload is no surprise: it is not large, and no earlier deploy has
//! mounted it. `x-dunlin.protect` lifts these two conditions, and the project's `standby` the second.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use dunlin_api::Seed;
use dunlin_api::{KnownService, Snapshot, VolumeCopy};
use dunlin_compose::{Project, ProjectService};
use dunlin_state::model::{
    ContainerOptions, HostVolume, MountKind, NodeId, ServiceKey, Standby, VolumeId, VolumeMount,
    VolumeScope, is_system_path, overlap,
};

use super::home::Home;
use super::paths::{Tie, is_meant_as_file, tie};
use super::{Found, carry, has_one_host, must_exist};
use crate::{Facts, OnDisk, Refusal};

type User<'a> = (&'a ProjectService, &'a VolumeMount);

/// What is known about the paths that a project mounts.
pub(super) struct Places<'a> {
    facts: &'a Facts,
    own: &'a [&'a Path],
    snapshot: &'a Snapshot,
    namespace: String,
    directory: Option<PathBuf>,
    standby: Option<Standby>,
}

impl<'a> Places<'a> {
    pub(super) fn new(
        project: &Project,
        (facts, own): (&'a Facts, &'a [&'a Path]),
        snapshot: &'a Snapshot,
    ) -> Self {
        Self {
            facts,
            own,
            snapshot,
            namespace: project.namespace.clone(),
            directory: project.origin.directory.clone(),
            standby: project.origin.standby,
        }
    }

    /// Marks the mounts of the volumes that the cluster has.
    pub(super) fn recognize(&self, project: &mut Project) {
        let sources = self.users(project).filter(|user| !self.is_carried(*user));
        let sources = BTreeSet::from_iter(sources.map(|(_, mount)| mount.source.clone()));
        for whole in sources.iter().filter_map(|source| self.known(source)) {
            let mut users = self.users(project).filter(|(_, mount)| whole.fits(mount));
            let is_unseen = whole.is_unseen && !users.any(is_listed);
            drop(users);
            self.mark(project, &HostVolume { is_unseen, ..whole });
        }
    }

    /// The volume of a deployed service that has this path, or the one that a removed service has left there.
    fn known(&self, source: &str) -> Option<HostVolume> {
        let near = self
            .snapshot
            .services
            .iter()
            .filter(|one| one.service.namespace() == self.namespace);
        let mut mounted = near.flat_map(|one| one.spec.host_volumes());
        let mounted = mounted.find(|whole| Path::new(source).starts_with(&whole.path));
        let left = [false, true].into_iter().filter_map(|is_file| {
            let origin = self
                .active_copy(&HostVolume::name_of(source, is_file))?
                .node;
            Some(HostVolume::new(source, is_file, origin))
        });
        let mut all = mounted.cloned().into_iter().chain(left);
        all.find(|whole| !self.is_mistaken(whole))
    }

    /// Whether a deploy that could not see the path has taken a file for a folder, or a folder for a file.
    fn is_mistaken(&self, whole: &HostVolume) -> bool {
        let other = match self.facts.at(&whole.path) {
            Some(OnDisk::File(_) | OnDisk::LargeFile) => !whole.is_file(),
            Some(OnDisk::Folder | OnDisk::EmptyFolder) => whole.is_file(),
            Some(OnDisk::Missing | OnDisk::Other) | None => false,
        };
        other && self.is_on_this_host(whole)
    }

    fn is_on_this_host(&self, whole: &HostVolume) -> bool {
        let node = self
            .active_copy(&whole.name)
            .map_or(whole.origin, |copy| copy.node);
        let mut nodes = self.snapshot.nodes.iter();
        self.facts.sees(&whole.path) && nodes.any(|one| one.this && one.id == node)
    }

    fn active_copy(&self, name: &str) -> Option<&VolumeCopy> {
        active_copy(self.snapshot, &self.namespace, name)
    }

    /// Makes volumes of the paths that are none yet.
    pub(super) fn adopt(
        &self,
        project: &mut Project,
        homes: &BTreeMap<ServiceKey, Home>,
        notes: &mut Vec<String>,
    ) -> Vec<Seed> {
        let plain = self
            .users(project)
            .filter(|user| !user.1.kind().has_volume() && !self.is_carried(*user));
        let sources = BTreeSet::from_iter(plain.map(|(_, mount)| PathBuf::from(&mount.source)));
        let outermost = sources.iter().filter(|path| {
            !path
                .ancestors()
                .skip(1)
                .any(|outer| sources.contains(outer))
        });
        let mut seeds = Vec::new();
        for path in outermost.filter_map(|path| path.to_str()) {
            let users = self
                .users(project)
                .filter(|(_, mount)| overlap(&mount.source, path));
            let users = Vec::from_iter(users.filter(|user| !self.is_carried(*user)));
            let is_asked = users.iter().copied().any(is_listed);
            let found = self.home_of(path, &users, homes).and_then(|home| {
                let is_file = self
                    .kind(path, &users, home.here, is_asked)
                    .ok_or("it may be large or missing, and 'x-dunlin.protect' does not list it")?;
                Ok((home, is_file))
            });
            let (home, is_file) = match found {
                Ok(found) if is_asked || self.is_expected(path, &users) => found,
                Err(why)
                    if is_asked
                        || self.standby.is_some()
                            && users
                                .iter()
                                .any(|(_, mount)| !mount.read_only && is_single(mount)) =>
                {
                    notes.push(format!("warning: {path} is not protected by backups or standby copies, because {why}"));
                    continue;
                }
                Ok(_) | Err(_) => continue,
            };
            let (Some(origin), name) = (home.node, HostVolume::name_of(path, is_file)) else {
                continue;
            };
            if !(self.facts.sees(path) && home.here)
                && self.is_of_project(path)
                && self.facts.can_seed
                && let Ok(volume) = VolumeId::new(&self.namespace, &name, None)
            {
                let is_written = users.iter().any(|(_, mount)| !mount.read_only);
                seeds.extend(self.seed(volume, path, origin, is_written, notes));
            }
            let is_seen = self.facts.sees(path) && home.here || self.is_of_project(path);
            let whole = HostVolume {
                is_unseen: !is_seen && !is_asked && self.standby.is_none(),
                ..HostVolume::new(path, is_file, origin)
            };
            self.mark(project, &whole);
        }
        seeds
    }

    /// What the caller sends for a new volume: its file, or the files of its folder that git tracks.
    fn seed(
        &self,
        volume: VolumeId,
        path: &str,
        node: NodeId,
        is_written: bool,
        notes: &mut Vec<String>,
    ) -> Option<Seed> {
        let local = self.facts.local(path);
        let is_sent = match self.facts.at(path) {
            Some(OnDisk::File(_) | OnDisk::LargeFile) => true,
            // A delivery alone would give the files to root, and a job of another user could not write there.
            Some(OnDisk::Folder) if is_written || !self.facts.delivers(path) => {
                let tracked = self
                    .facts
                    .checkouts
                    .get(path)
                    .and_then(|own| own.tracked.as_ref());
                // A folder may have links, and is not enclosed before a service mounts it.
                let is_sent = tracked.is_some_and(|all| !all.is_empty()) && !self.facts.is_confined;
                let note = if is_sent {
                    format!(
                        "of {local}, only the files that git tracks are sent, and only this time"
                    )
                } else {
                    format!(
                        "warning: the files in {local} are not sent; to upload them, stop the project after this deploy and run `dunlin volume import --force {volume}`"
                    )
                };
                notes.extend((!self.facts.delivers(path)).then_some(note));
                is_sent
            }
            Some(OnDisk::Folder | OnDisk::EmptyFolder | OnDisk::Missing | OnDisk::Other) | None => {
                false
            }
        };
        is_sent.then(|| Seed {
            volume,
            node,
            path: local.into(),
        })
    }

    /// The node on which a new volume begins, or the reason why the path cannot be one.
    fn home_of<'h>(
        &self,
        path: &str,
        users: &[User<'_>],
        homes: &'h BTreeMap<ServiceKey, Home>,
    ) -> Result<&'h Home, &'static str> {
        let is_user = |known: &KnownService| {
            users
                .iter()
                .any(|(service, _)| service.key == known.service)
        };
        let mut others = self
            .snapshot
            .services
            .iter()
            .filter(|known| !is_user(known));
        let is_left = |known: &KnownService| {
            // The file may have renamed it.
            let is_orphan = known.service.namespace() == self.namespace && !known.running;
            known.spec.mounts_part_of(path) && !is_orphan
        };
        let own = Vec::from_iter(
            users
                .iter()
                .filter_map(|(service, _)| homes.get(&service.key)),
        );
        if is_system_path(Path::new(path)) || path.starts_with("/tmp/.X11-unix") {
            Err("it belongs to the system")
        } else if users.iter().any(|(_, mount)| mount.part_of.is_some()) {
            Err("a part of it is a volume already")
        } else if others.any(is_left)
            || !users
                .iter()
                .all(|(service, mount)| can_follow(service) && is_single(mount))
        {
            Err("a service mounts it that could not follow it to another node")
        } else {
            let agree = |first: &&Home| {
                first.node.is_some() && own.iter().all(|home| home.node == first.node)
            };
            own.first()
                .copied()
                .filter(agree)
                .ok_or("its files are not on exactly one node")
        }
    }

    /// Whether the path is a file; `None` if it does not become a volume. `is_here` is whether its node is the caller's.
    fn kind(&self, path: &str, users: &[User<'_>], is_here: bool, is_asked: bool) -> Option<bool> {
        let is_written = users.iter().any(|(_, mount)| !mount.read_only);
        if self.facts.delivers(path) && !is_written {
            return Some(false);
        }
        let is_local = self.facts.sees(path) && is_here;
        let exact = || users.iter().filter(|(_, mount)| mount.source == path);
        let is_file = exact().any(|(_, mount)| is_meant_as_file(path, &mount.target));
        if !is_local && !self.is_of_project(path) {
            // What a service writes is data, also where the caller cannot look.
            let is_new = self
                .snapshot
                .services
                .iter()
                .all(|known| !known.spec.mounts_part_of(path));
            let is_protected = users
                .iter()
                .all(|(one, _)| one.spec.policy.protects != Some(false));
            let is_data = self.standby.is_some() || is_written && is_protected;
            return (is_asked || is_new && is_data).then_some(is_file);
        }
        match self.facts.at(path) {
            Some(OnDisk::File(_) | OnDisk::LargeFile) => Some(true),
            // The deploy is refused for these.
            Some(OnDisk::Missing)
                if is_file || exact().any(|(one, mount)| must_exist(&one.spec, mount)) =>
            {
                None
            }
            Some(OnDisk::Folder | OnDisk::Other) if self.facts.sees(path) && !is_here => None,
            Some(OnDisk::Missing | OnDisk::EmptyFolder | OnDisk::Folder) => {
                (is_local || is_written).then_some(false)
            }
            None if self.is_of_project(path) && is_written => Some(is_file),
            Some(OnDisk::Other) | None => is_asked.then_some(is_file),
        }
    }

    /// Whether a user who has not named the path would expect copies of it.
    fn is_expected(&self, path: &str, users: &[User<'_>]) -> bool {
        let mut earlier = self
            .snapshot
            .services
            .iter()
            .chain(self.facts.former_of(users.iter().map(|(_, mount)| *mount)));
        let is_disposable = |(service, mount): &User<'_>| service.spec.policy.is_disposable(mount);
        self.standby.is_some()
            || self.facts.is_confined
            || !users.iter().all(is_disposable)
                && !earlier.any(|known| known.spec.host_files().any(|mount| mount.source == path))
    }

    fn is_of_project(&self, path: &str) -> bool {
        let mut directory = self.directory.iter();
        self.facts.sources.contains_key(path)
            || directory.any(|directory| {
                directory.parent().is_some() && Path::new(path).starts_with(directory)
            })
    }

    /// The bind mounts of paths that not every host has. A monitor that reads the whole system is left out.
    fn users<'p>(&self, project: &'p Project) -> impl Iterator<Item = User<'p>> {
        let all = project
            .services
            .iter()
            .flat_map(|one| one.spec.volumes.iter().map(move |mount| (one, mount)));
        all.filter(|(_, mount)| {
            mount.kind().is_bind()
                && mount.kind() != MountKind::EveryHost
                && !(mount.read_only && is_system_path(Path::new(&mount.source)))
        })
    }

    fn is_carried(&self, (service, mount): User<'_>) -> bool {
        carry::file(&service.spec, mount, self.facts).is_some()
    }

    fn mark(&self, project: &mut Project, whole: &HostVolume) {
        let is_part = |mount: &VolumeMount| !mount.kind().has_volume() && whole.fits(mount);
        for service in project.services.iter_mut().filter(|one| can_follow(one)) {
            // A small file alone travels as a config, and leaves its service free.
            let mut parts = service.spec.volumes.iter().filter(|mount| is_part(mount));
            if parts.all(|mount| self.is_carried((service, mount))) {
                continue;
            }
            // No host has the files of a commit, so they travel as configs even into a volume.
            let carried = service
                .spec
                .volumes
                .iter()
                .filter(|mount| self.facts.is_detached && self.is_carried((service, mount)));
            let carried = Vec::from_iter(carried.cloned());
            let spec = &mut service.spec;
            for mount in spec
                .volumes
                .iter_mut()
                .filter(|mount| is_part(mount) && !carried.contains(mount))
            {
                mount.part_of = Some(Box::new(whole.clone()));
            }
            spec.require(ContainerOptions::constraint(7));
            if let Some(standby) = self.standby.filter(|_| spec.policy.quorum.is_none()) {
                spec.policy.standby.insert(whole.name.clone(), standby);
                spec.prepare_failover();
            }
        }
    }

    /// Checks a mount of a volume against the node that has its data.
    pub(super) fn check(
        &self,
        service: &ProjectService,
        mount: &VolumeMount,
        home: Option<&Home>,
        found: &mut Found,
    ) -> Result<(), Refusal> {
        let Some(whole) = &mount.part_of else {
            return Ok(());
        };
        let (key, path, copy) = (&service.key, &mount.source, self.active_copy(&whole.name));
        let is_new = self.snapshot.service(key).is_none();
        if let Some(copy) = copy {
            let from = &copy.node_name;
            if home.is_some_and(|home| home.moved_from.is_some() && home.node != Some(copy.node)) {
                let volume = format!("{}/{}", self.namespace, whole.name);
                let text = format!(
                    "the files of {key} are on {from} ({path}), which its file excludes; nothing was changed"
                );
                return Err(Refusal::new(text).hint(format!(
                    "stop the service, and bring them there with `dunlin volume move {volume} --node NODE`; if you have \
                     copied them yourself, run `dunlin volume create --force {volume} --node NODE`"
                )));
            }
            if is_new && tie(mount, self.own) == Tie::Host {
                found.notes.push(format!(
                    "{} stays on {from}, which has its files: {path}",
                    key.name()
                ));
            }
        }
        let is_local = self.is_on_this_host(whole);
        // The deploy that adds the mount sends the file, and then finds its copy.
        let mut before = self
            .snapshot
            .service(key)
            .into_iter()
            .flat_map(|known| &known.spec.volumes);
        let was_mounted = before.any(|old| old.target == mount.target);
        let is_compared = self.facts.checkouts.get(&whole.path).is_some_and(|own| {
            own.folder.is_some()
                || own
                    .tracked
                    .as_ref()
                    .is_some_and(|all| !whole.is_file() || !all.is_empty())
        });
        if let Some(copy) = copy.filter(|_| {
            !is_local && !is_compared && !self.facts.is_detached && self.is_of_project(path)
        }) {
            match self.facts.at(path) {
                Some(OnDisk::File(_) | OnDisk::LargeFile) if was_mounted => found.notes.push(not_sent(key, self.facts.local(path))),
                // A move leaves the folder behind, beside the Compose file.
                Some(OnDisk::Folder) if self.facts.sees(path) => found.notes.push(format!(
                    "warning: edits of {path} on this host have no effect: {} uses that folder on {}. Edit it there, or with `dunlin cp`",
                    key.name(),
                    copy.node_name
                )),
                Some(OnDisk::Folder) => found.notes.push(not_sent(key, self.facts.local(path))),
                _ => {}
            }
        }
        // The folder of a running project may be on a disk that is not mounted.
        if is_local && (is_new || copy.is_none()) {
            found.look_at(service, mount, true, (self.facts, self.own));
        }
        Ok(())
    }
}

pub(super) fn active_copy<'s>(
    snapshot: &'s Snapshot,
    namespace: &str,
    name: &str,
) -> Option<&'s VolumeCopy> {
    let found = snapshot
        .volumes
        .iter()
        .find(|one| one.volume.namespace() == namespace && one.volume.local_name() == name)?;
    found.copies.iter().find(|copy| copy.counts)
}

pub(super) fn not_sent(service: &ServiceKey, path: &str) -> String {
    format!(
        "warning: {path} is not sent, so its edits have no effect: {} has its own copy. Each deploy sends a small file or folder if all its mounts have ':ro'",
        service.name()
    )
}

/// Whether the service can run wherever its data goes.
fn can_follow(service: &ProjectService) -> bool {
    let spec = &service.spec;
    has_one_host(service) && !spec.policy.is_preview && !spec.is_of_kubernetes()
}

/// Whether `x-dunlin.protect` lists the mount.
fn is_listed((service, mount): User<'_>) -> bool {
    let mut paths = service.written.protected.iter();
    paths.any(|inner| Path::new(&mount.target).starts_with(inner))
}

fn is_single(mount: &VolumeMount) -> bool {
    !mount.allow_empty && mount.scope == VolumeScope::Node
}
