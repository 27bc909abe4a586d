//! The cluster's volumes under Docker's names.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_api::Volume;
use dunlin_state::model::{DockerRecord, ServiceKey, VolumeId, VolumeMount};
use serde_json::{Value, json};

use crate::cluster::{Cluster, DEFAULT, STACK};
use crate::filters::Filters;
use crate::json::time;
use crate::{Outcome, conflict};

pub(crate) const OF_ENGINE: &str = DockerRecord::OF_ENGINE;

/// Docker's name for the source of a mount.
pub(crate) fn source(mount: &VolumeMount) -> &str {
    ServiceKey::place_of("", &mount.source)
        .1
        .trim_start_matches(OF_ENGINE)
}

/// Docker has one name for a volume; Dunlin has one in each namespace.
pub struct Volumes<'a> {
    cluster: &'a Cluster,
    named: BTreeMap<String, &'a Volume>,
}

pub(crate) fn short_name(id: &VolumeId) -> String {
    match id.replica() {
        Some((service, slot)) => format!("{}.{service}.{}", id.name(), u64::from(slot) + 1),
        None => id.name().trim_start_matches(OF_ENGINE).to_owned(),
    }
}

impl<'a> Volumes<'a> {
    pub fn new(cluster: &'a Cluster, all: &'a [Volume]) -> Self {
        let is_driven = |volume: &Volume| {
            let mut users = volume
                .used_by
                .iter()
                .filter_map(|key| cluster.desired.services.get(key)?.spec.container.as_ref());
            volume.volume.name().starts_with(OF_ENGINE)
                || users.any(|options| options.volume_drivers.contains_key(volume.volume.name()))
        };
        let mut namesakes: BTreeMap<String, Vec<&Volume>> = BTreeMap::new();
        for volume in all
            .iter()
            .filter(|one| cluster.sees(one.volume.namespace()) && !is_driven(one))
        {
            namesakes
                .entry(short_name(&volume.volume))
                .or_default()
                .push(volume);
        }
        let mut named = BTreeMap::new();
        for (name, all) in namesakes {
            for one in &all {
                let home = one.volume.namespace();
                // A namesake in another stack does not take a stack's own name away.
                let is_owner = all.len() == 1 || name.starts_with(&format!("{home}_"));
                named.insert(
                    if is_owner {
                        name.clone()
                    } else {
                        format!("{home}.{name}")
                    },
                    *one,
                );
            }
        }
        Self { cluster, named }
    }

    /// `None` if the name is left to the engine.
    pub fn find(&self, name: &str) -> Outcome<Option<&'a Volume>> {
        let qualified = || {
            let (home, short) = name.split_once('.')?;
            self.named
                .get(short)
                .filter(|one| one.volume.namespace() == home)
        };
        if let Some(volume) = self.named.get(name).or_else(qualified) {
            return Ok(Some(volume));
        }
        let near = self
            .named
            .iter()
            .filter(|(_, one)| one.volume.name() == name || short_name(&one.volume) == name);
        match near
            .map(|(name, _)| name.as_str())
            .collect::<Vec<_>>()
            .join(", ")
        {
            names if !names.is_empty() => Err(conflict(format!(
                "several volumes of the cluster are named {name}; choose from {names}"
            ))),
            _ => Ok(None),
        }
    }

    /// The volume that a plain container on this node gets for a name.
    pub fn local(&self, name: &str) -> Outcome<Option<VolumeId>> {
        let cluster = self.cluster;
        let elsewhere = |node: &str| {
            conflict(format!(
                "the data of volume {name} is on node {node}; run the container there"
            ))
        };
        let Some(volume) = self.find(name)? else {
            let records = cluster
                .desired
                .services
                .values()
                .filter_map(|service| service.spec.policy.docker.as_ref());
            let holders: Vec<_> = records
                .filter_map(|record| record.engine_volumes.get(name))
                .flatten()
                .collect();
            return match (holders.first(), cluster.homes(name).first()) {
                (Some(node), _) if !holders.contains(&&cluster.me) => {
                    Err(elsewhere(&cluster.node_name(**node)))
                }
                (None, Some(home)) => Err(conflict(format!(
                    "volume {name} belongs to a service and has no data yet; `dunlin volume create {home}/{name}` creates it"
                ))),
                _ => Ok(None),
            };
        };
        let is_global = |key| {
            cluster
                .desired
                .services
                .get(key)
                .is_some_and(|user| user.spec.mode == dunlin_state::model::Mode::Global)
        };
        let each_counts = volume.used_by.iter().any(is_global);
        match volume
            .copies
            .iter()
            .any(|copy| copy.node == cluster.me && (copy.counts || each_counts))
        {
            true => Ok(Some(volume.volume.clone())),
            false => Err(elsewhere(
                volume
                    .copies
                    .first()
                    .map_or("(none)", |copy| &copy.node_name),
            )),
        }
    }

    /// `path` gives the folder of a volume on this node.
    pub fn show(&self, name: &str, volume: &Volume, path: impl Fn(&VolumeId) -> String) -> Value {
        let (id, active) = (&volume.volume, volume.copies.first());
        let mut labels =
            json!({"dunlin.volume": id, "dunlin.node": active.map_or("", |copy| &copy.node_name)});
        if id.namespace() != DEFAULT {
            labels[STACK] = id.namespace().into();
        }
        // Scripts append to the path, so an empty one would name the host's root.
        let path = self
            .local(name)
            .map_or_else(|_| format!("/dev/null/{name}"), |_| path(id));
        json!({
            "Name": name, "Driver": "local", "Scope": "global", "Labels": labels, "Options": {}, "Mountpoint": path,
            "CreatedAt": time(active.map_or(0, |copy| copy.since)),
        })
    }

    pub fn list(
        &self,
        filters: &Filters,
        path: impl Fn(&VolumeId) -> String,
    ) -> Outcome<Vec<Value>> {
        filters.allow(&["dangling", "driver", "label", "name"])?;
        // Scripts remove what is dangling.
        let is_wanted = filters.is("driver", "local") && filters.flag("dangling") != Some(true);
        let named = self
            .named
            .iter()
            .filter(|(name, _)| is_wanted && filters.finds(name));
        let shown = named.map(|(name, volume)| self.show(name, volume, &path));
        Ok(shown
            .filter(|volume| filters.labels("label", &volume["Labels"]))
            .collect())
    }
}

impl Cluster {
    /// The namespaces in which a volume of this name has data or users.
    pub(crate) fn homes(&self, name: &str) -> BTreeSet<&str> {
        let held = self
            .members
            .values()
            .flat_map(|member| &member.register.report.volumes);
        let mut homes: BTreeSet<&str> = held
            .filter(|held| held.volume.name() == name)
            .map(|held| held.volume.namespace())
            .collect();
        for (key, service) in &self.desired.services {
            for mount in &service.spec.volumes {
                match ServiceKey::place_of(key.namespace(), &mount.source) {
                    (home, own) if own == name && service.spec.driver_of(mount).is_some() => {
                        homes.remove(home)
                    }
                    (home, own) => own == name && homes.insert(home),
                };
            }
        }
        homes.retain(|home| self.sees(home));
        homes
    }

    /// Whether a service or a kept volume has this name. An engine's volume of the name may then have the only data.
    pub fn knows_volume(&self, name: &str) -> bool {
        self.user_of_engine_volume(name).is_some()
            || [name, &format!("{OF_ENGINE}{name}")]
                .iter()
                .any(|name| !self.homes(name).is_empty())
    }

    /// A service that keeps its data in the engines' volume of this name.
    pub fn user_of_engine_volume(&self, name: &str) -> Option<&ServiceKey> {
        self.desired.services.iter().find_map(|(key, service)| {
            let driver = service
                .spec
                .container
                .as_ref()?
                .volume_drivers
                .get(&format!("{OF_ENGINE}{name}"))?;
            (driver.driver == DockerRecord::ENGINE_VOLUME).then_some(key)
        })
    }
}
