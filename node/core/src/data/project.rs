//! Lists the volumes of a project that a copy or an archive has, and finds their partners in another project.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use dunlin_state::desired::Desired;
use dunlin_state::model::{
    HostVolume, Lineage, NodeId, ProjectKey, ServiceKey, ServiceSpec, VolumeId, VolumeKind,
    VolumeMount, overlap,
};
use serde::{Deserialize, Serialize};

use super::{history, moves, paths, remove, sets};
use crate::engine::Engine;
use crate::services::places::{self, Place};

/// A volume as the project's file describes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    pub volume: VolumeId,
    /// Its name without that of the project. No other part of the project has it.
    pub name: String,
    /// Where services mount it, as `SERVICE:PATH`. Only paths, and volumes with a `name:`, have these: their names may
    /// depend on the environment.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub mounts: BTreeSet<String>,
    /// The line of its data; `None` if it has no data.
    pub lineage: Option<Lineage>,
}

#[derive(Debug, Default)]
pub struct ProjectData {
    pub parts: Vec<Part>,
    /// A sentence about each other place at which its services write.
    pub left_out: BTreeSet<String>,
}

impl ProjectData {
    /// `None` if the project has no service.
    pub fn of(engine: &Engine, project: &ProjectKey) -> Option<Self> {
        let desired = engine.desired();
        let services = desired.services.iter();
        let mut services = services
            .filter(|(key, service)| project.has(key, &service.spec))
            .peekable();
        services.peek()?;
        let mut found = Self::default();
        for (key, service) in services {
            for (place, mount) in places::mounted(key, service) {
                match place {
                    Place::Named(volume) => found.add(project, key, &service.spec, mount, volume),
                    other => found.leave_out(key, mount, &other),
                }
            }
            for volume in places::anonymous_data(engine.cluster(), key, service) {
                found.parts.push(Part {
                    volume: volume.clone(),
                    name: volume.local_name(),
                    mounts: Default::default(),
                    lineage: None,
                });
            }
        }
        for part in &mut found.parts {
            let home = engine.cluster().atlas().home(&part.volume);
            let is_used = home.is_some_and(|(_, held)| held.used);
            part.lineage = history::active(engine, &part.volume).filter(|_| is_used);
        }
        found.make_names_unique();
        Some(found)
    }

    fn add(
        &mut self,
        project: &ProjectKey,
        service: &ServiceKey,
        spec: &ServiceSpec,
        mount: &VolumeMount,
        volume: VolumeId,
    ) {
        // A path that is only read has the files of the deploy or of the host, and no data of the project.
        if mount.read_only && volume.kind().is_host_volume() {
            return;
        }
        if volume.namespace() != project.namespace {
            self.left_out.insert(format!(
                "{volume} is left out, since it belongs to another project"
            ));
            return;
        }
        let local = volume.local_name();
        let of_file = local.strip_prefix(&format!("{}_", project.name));
        let name = match &mount.part_of {
            Some(whole) => name_of_path(whole, spec.home()),
            None => of_file.unwrap_or(&local).to_owned(),
        };
        let is_whole = mount
            .part_of
            .as_ref()
            .is_none_or(|whole| whole.path == mount.source);
        let place = format!("{}:{}", service.name(), mount.target.trim_end_matches('/'));
        let place = (of_file.is_none() && is_whole).then_some(place);
        match self.parts.iter_mut().find(|part| part.volume == volume) {
            Some(known) => known.mounts.extend(place),
            None => self.parts.push(Part {
                volume,
                name,
                mounts: place.into_iter().collect(),
                lineage: None,
            }),
        }
    }

    fn leave_out(&mut self, service: &ServiceKey, mount: &VolumeMount, place: &Place<'_>) {
        let why = match place {
            Place::Named(_) | Place::Anonymous(_) => return,
            Place::Cache => "it may start empty",
            Place::PerNode(_) => "each node has data of its own there",
            Place::Driver(_) => "a driver has its data",
            Place::Host(_) | Place::Shared(_) => "that path is no volume of the cluster",
        };
        self.left_out.insert(format!(
            "{} of {service} is left out, since {why}",
            mount.source
        ));
    }

    /// A volume `data` and one with `name: data` would share a directory of the archive.
    fn make_names_unique(&mut self) {
        let names: Vec<String> = self.parts.iter().map(|part| part.name.clone()).collect();
        for part in &mut self.parts {
            let is_taken = names.iter().filter(|name| **name == part.name).count() > 1;
            if is_taken && !part.mounts.is_empty() {
                part.name = format!("named.{}", part.volume.local_name());
            }
        }
    }

    /// Takes out the parts without data.
    pub fn keep_filled(&mut self) {
        let empty = self.parts.extract_if(.., |part| part.lineage.is_none());
        let notes = empty.map(|part| format!("{} is left out, since it has no data", part.volume));
        self.left_out.extend(notes);
    }
}

fn name_of_path(whole: &HostVolume, home: Option<&str>) -> String {
    let inner = home.and_then(|home| Path::new(&whole.path).strip_prefix(home).ok());
    match inner.and_then(Path::to_str) {
        Some(inner) => HostVolume::name_of(inner, whole.is_file()),
        None => whole.name.clone(),
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pair {
    pub from: Part,
    pub to: Part,
}

#[derive(Debug, Default)]
pub struct Pairing {
    pub pairs: Vec<Pair>,
    /// The parts of the source without a partner.
    pub uncopied: Vec<Part>,
    /// The parts of the receiver without a partner.
    pub unchanged: Vec<Part>,
}

impl Pairing {
    /// Pairs parts by their names, and the rest by the places at which services mount them.
    pub fn of(from: Vec<Part>, to: Vec<Part>) -> Self {
        let mut pairing = Self {
            pairs: Vec::new(),
            uncopied: from,
            unchanged: to,
        };
        pairing.join(|from, to| from.name == to.name);
        pairing.join(|from, to| {
            let slot = |part: &Part| part.volume.replica().map(|(_, slot)| slot);
            slot(from) == slot(to) && !from.mounts.is_disjoint(&to.mounts)
        });
        pairing
    }

    fn join(&mut self, is_partner: impl Fn(&Part, &Part) -> bool) {
        let is_file = |part: &Part| part.volume.kind() == VolumeKind::File;
        for from in std::mem::take(&mut self.uncopied) {
            let mut others = self.unchanged.iter();
            match others.position(|to| is_file(&from) == is_file(to) && is_partner(&from, to)) {
                Some(index) => {
                    let to = self.unchanged.remove(index);
                    self.pairs.push(Pair { from, to });
                }
                None => self.uncopied.push(from),
            }
        }
    }
}

/// Whether new data in this volume, on that node, would change what a service of the project mounts.
pub fn is_used_by(engine: &Engine, volume: &VolumeId, node: NodeId, project: &ProjectKey) -> bool {
    let desired = engine.desired();
    let path = paths::layout(desired, volume).map(|layout| layout.path);
    let mut services = desired.services.iter();
    services.any(|(key, service)| {
        let is_at_path = |mount: &VolumeMount| {
            let whole = VolumeId::new(key.namespace(), mount.name(), None).ok();
            let holder = whole.and_then(|whole| paths::holder(engine, &whole));
            let is_there = holder
                .or(service.spec.files_node())
                .is_none_or(|own| own == node);
            // A tool that only reads a folder around it, such as a monitor of the host, keeps no data there.
            let is_around = |path: &str| !Path::new(&mount.source).starts_with(path);
            path.as_deref().is_some_and(|path| {
                is_there && overlap(&mount.source, path) && !(mount.read_only && is_around(path))
            })
        };
        project.has(key, &service.spec)
            && (volume.is_used_by(key, &service.spec.volumes)
                || service.spec.own_binds().any(is_at_path))
    })
}

/// The node that gets new data of each volume: the one that has it, else the one with the other data of its services.
pub fn homes(engine: &Engine, volumes: &BTreeSet<VolumeId>) -> BTreeMap<VolumeId, NodeId> {
    let known = |volume: &VolumeId| {
        paths::holder(engine, volume).or_else(|| origin(engine.desired(), volume))
    };
    let mut homes = BTreeMap::new();
    for set in sets(engine.desired(), volumes) {
        let mut shared = set.iter().find_map(known);
        for volume in set {
            let home = known(&volume)
                .unwrap_or_else(|| *shared.get_or_insert_with(|| moves::new_home(engine, &volume)));
            homes.insert(volume, home);
        }
    }
    homes
}

fn origin(desired: &Desired, volume: &VolumeId) -> Option<NodeId> {
    let services = desired.services.iter();
    let near = services.filter(|(key, _)| key.namespace() == volume.namespace());
    let mut all = near.flat_map(|(_, service)| service.spec.host_volumes());
    Some(all.find(|whole| whole.name == volume.name())?.origin)
}

/// The services that mount the volume and are not stopped. A job among them may begin to write at any time.
pub fn running_users(engine: &Engine, volume: &VolumeId) -> Vec<ServiceKey> {
    let mut users = remove::users(engine, volume);
    let services = &engine.desired().services;
    users.retain(|key| services.get(key).is_some_and(|service| service.running));
    users
}

/// The title of an operation that is replacing data of this namespace on a node that answers.
pub fn open_replacement(engine: &Engine, namespace: &str) -> Option<String> {
    let mut all = engine.reachable().flat_map(|node| &node.report.operations);
    let open =
        all.find(|one| !one.restores.is_empty() && one.namespace.as_deref() == Some(namespace));
    Some(open?.title.clone())
}
