//! Mounts, secrets and configs.

use std::collections::BTreeSet;

use std::path::{Component, Path};

use dunlin_state::model::{
    DockerRecord, FileMount, ItemKind, Mode, MountOptions, NodeId, ServiceKey, TmpfsVolume,
    VolumeDriver, VolumeMount, VolumeScope, is_volume_name,
};
use serde_json::Value;

use super::{Setting, Translation, count};
use crate::cluster::{DEFAULT, STACK, prefixed};
use crate::json::Json;
use crate::volumes::OF_ENGINE;

const FIELD: &str = "TaskTemplate.ContainerSpec.Mounts";
const SLOT: &str = "{{.Task.Slot}}";
/// The slots of a new service for which the engines are asked.
const MAX_SLOTS: u64 = 1_000;

impl Translation<'_> {
    pub(super) fn mounts(&mut self, service: &Value) {
        for sent in service["TaskTemplate"]["ContainerSpec"]["Mounts"].items() {
            let [source, target] =
                ["Source", "Target"].map(|name| self.fill_in(sent[name].text(), service));
            let (read_only, volume) = (sent["ReadOnly"] == true, &sent["VolumeOptions"]);
            let mut options = MountOptions {
                nocopy: volume["NoCopy"] == true,
                subpath: volume["Subpath"].text().to_owned(),
                propagation: sent["BindOptions"]["Propagation"].text().to_owned(),
                ..MountOptions::default()
            };
            let is_inside = Path::new(&options.subpath)
                .components()
                .all(|part| matches!(part, Component::Normal(_) | Component::CurDir));
            if !target.starts_with('/') || target.contains("{{") || !is_inside {
                return self.refuse(FIELD, format!("'{target}': a Target is an absolute path, and a Subpath a folder of the volume"));
            }
            let mut mount = VolumeMount {
                source,
                target,
                read_only,
                ..VolumeMount::default()
            };
            match sent["Type"].text() {
                "tmpfs" => {
                    let (size, mode) = (sent["TmpfsOptions"]["SizeBytes"].number(), sent["TmpfsOptions"].get("Mode").map(count));
                    self.options.tmpfs_volumes.push(TmpfsVolume { target: mount.target, size, mode, read_only });
                    continue;
                }
                "volume" if mount.source.is_empty() && volume["DriverConfig"].is_blank() => mount = VolumeMount { read_only, ..VolumeMount::anonymous(&mount.target) },
                "volume" => self.volume(&mut mount, &volume["DriverConfig"], service),
                _ if !mount.kind().is_bind() || mount.source.contains("{{") => self.refuse(FIELD, format!("the Source of a bind mount is an absolute path without templates, not '{}'", mount.source)),
                _ => {
                    if dunlin_compose::stack::ENGINE_SOCKETS.contains(&mount.source.as_str()) {
                        DockerRecord::NODE_SOCKET.clone_into(&mut mount.source);
                    }
                    // As on Swarm, any node that has the path will do.
                    mount.allow_empty = true;
                    options.must_exist = sent["BindOptions"]["CreateMountpoint"] != true;
                }
            }
            if options != MountOptions::default() {
                self.options.mounts.insert(mount.target.clone(), options);
            }
            self.spec.volumes.push(mount);
        }
    }

    fn volume(&mut self, mount: &mut VolumeMount, driver: &Value, service: &Value) {
        let Setting {
            cluster,
            key,
            present,
            engine_volumes,
            ..
        } = self.setting;
        if mount.source.contains(SLOT) || service["Labels"]["dunlin.volume-scope"] == "replica" {
            mount.scope = VolumeScope::Replica;
        }
        let (first, name) = (
            mount.source.replace(SLOT, "1"),
            mount.source.replace(SLOT, "slot"),
        );
        if !is_volume_name(&name) || driver.to_string().contains("{{") {
            return self.refuse(FIELD, format!("'{}' cannot name a volume: use letters, digits, '_', '.', '-' and {SLOT}, and no templates in DriverConfig", mount.source));
        }
        let written = std::mem::replace(&mut mount.source, name.clone());
        if !driver["Options"].is_null() || !["", "local"].contains(&driver["Name"].text()) {
            mount.allow_empty = true;
            let driver = VolumeDriver {
                driver: driver["Name"].text().to_owned(),
                options: driver["Options"].pairs(),
            };
            return self.options.volume_drivers.extend([(name, driver)]);
        }
        let (own, homes) = (key.namespace(), cluster.homes(&name));
        let mounted = present
            .volumes
            .iter()
            .filter(|known| present.driver_of(known).is_none());
        let known = mounted
            .map(|known| ServiceKey::place_of(own, &known.source))
            .find(|(_, known)| *known == name);
        let has_slots = written.contains(SLOT) && self.spec.mode != Mode::Global;
        if has_slots && known.is_none() && cluster.confined.is_none() {
            self.check_slots(&written, &name, service);
        }
        let home = known
            .map(|(home, _)| home)
            .or([own, DEFAULT].into_iter().find(|home| homes.contains(home)));
        let home = match (home, homes.first(), engine_volumes.get(&first)) {
            (_, _, Some(holders)) if !has_slots && !holders.is_empty() && !self.is_adopted(mount, holders, service) => return self.engine_volume(mount, (&first, holders), service),
            (Some(home), ..) => home,
            (None, Some(other), _) => return self.refuse(FIELD, format!("volume {name} belongs to the stack {other}; stacks share only volumes without a stack's prefix")),
            // An engine's volumes belong to no namespace.
            (None, None, _) if cluster.confined.is_some() => own,
            (None, None, asked) => {
                self.unknown_volumes.extend(asked.is_none().then_some(first));
                if name.starts_with(&format!("{}_", service["Labels"][STACK].text())) { own } else { DEFAULT }
            }
        };
        if home != own {
            mount.source = format!("{home}/{name}");
        }
        if mount.scope == VolumeScope::Node
            && service["Mode"]["Replicated"]["Replicas"].number() > 1
        {
            self.warnings.push(format!("all replicas share the volume {name} and run on its node; the label dunlin.volume-scope=replica gives each its own"));
        }
    }

    /// Refuses a new service if an engine has the volume of a slot that would start empty.
    fn check_slots(&mut self, written: &str, name: &str, service: &Value) {
        let Setting {
            cluster,
            key,
            engine_volumes,
            ..
        } = self.setting;
        let reports = cluster
            .members
            .values()
            .map(|member| &member.register.report);
        let held = reports
            .flat_map(|report| &report.volumes)
            .map(|held| &held.volume);
        let filled =
            BTreeSet::from_iter(held.filter(|held| held.name() == name).filter_map(|held| {
                let (owner, slot) = held.replica()?;
                (owner == key.name() && [key.namespace(), DEFAULT].contains(&held.namespace()))
                    .then_some(slot)
            }));
        let replicas = service["Mode"]["Replicated"]["Replicas"]
            .number()
            .clamp(1, MAX_SLOTS);
        for slot in (0..)
            .take(replicas as usize)
            .filter(|slot| !filled.contains(slot))
        {
            let own = written.replace(SLOT, &(slot + 1).to_string());
            match engine_volumes.get(&own).map(|holders| holders.first()) {
                None => self.unknown_volumes.extend([own]),
                Some(None) => {}
                Some(Some(node)) => {
                    let (node, volume) = (
                        cluster.node_name(*node),
                        format!("{}/{name}@{}.{slot}", key.namespace(), key.name()),
                    );
                    self.refuse(FIELD, format!("Docker on {node} has the volume {own}; first bring its files in with `dunlin volume import {volume}`, or remove it"));
                }
            }
        }
    }

    /// Whether the engines' volume becomes one of the cluster, which has a single active copy.
    fn is_adopted(&self, mount: &VolumeMount, holders: &[NodeId], service: &Value) -> bool {
        let takes_any = holders.len() > 1
            && self.spec.mode != Mode::Global
            && service["Labels"]["dunlin.share-data"] == "true";
        mount.scope == VolumeScope::Node
            && !takes_any
            && self.setting.adoptable.contains(&mount.source)
    }

    /// Leaves a volume to the engines: one with a driver, or one of which any copy will do.
    fn engine_volume(
        &mut self,
        mount: &mut VolumeMount,
        (name, holders): (&str, &[NodeId]),
        service: &Value,
    ) {
        let nodes: Vec<String> = holders
            .iter()
            .map(|node| self.setting.cluster.node_name(*node))
            .collect();
        let (nodes, is_global) = (nodes.join(", "), self.spec.mode == Mode::Global);
        let is_placed = service["TaskTemplate"]["Placement"]["Constraints"]
            .items()
            .iter()
            .any(|text| {
                ["node.id", "node.hostname", "node.labels."]
                    .iter()
                    .any(|key| text.text().contains(key))
            });
        if mount.scope == VolumeScope::Replica {
            self.refuse(FIELD, format!("Docker on {nodes} has a volume {name}; `dunlin volume import` must bring in the data of each replica first"));
        } else if holders.len() > 1
            && !is_global
            && !is_placed
            && service["Labels"]["dunlin.share-data"] != "true"
        {
            self.refuse(FIELD, format!("Docker has a volume {name} on each of {nodes}; name the node with the right data in a constraint, or add the label dunlin.share-data=true if any will do"));
        }
        if !is_global {
            self.spec
                .placement
                .constraints
                .push(crate::migration::on_holders(holders));
        }
        mount.allow_empty = true;
        let driver = VolumeDriver {
            driver: DockerRecord::ENGINE_VOLUME.to_owned(),
            options: [("name".to_owned(), name.to_owned())].into(),
        };
        mount.source = format!("{OF_ENGINE}{name}");
        self.options
            .volume_drivers
            .insert(mount.source.clone(), driver);
        self.warnings.push(format!("the service uses Docker's existing volume {name} on {nodes}, which Dunlin neither moves nor backs up"));
    }

    pub(super) fn files(&mut self, container: &Value) {
        for (kind, word, folder) in [
            (ItemKind::Secret, "Secret", "/run/secrets/"),
            (ItemKind::Config, "Config", "/"),
        ] {
            for sent in container[format!("{word}s")].items() {
                match (self.file(kind, word, folder, sent), kind) {
                    (Ok(file), ItemKind::Secret) => self.spec.secrets.push(file),
                    (Ok(file), ItemKind::Config) => self.spec.configs.push(file),
                    (Err(why), _) => {
                        self.refuse(&format!("TaskTemplate.ContainerSpec.{word}s"), why)
                    }
                }
            }
        }
    }

    /// The source of a mount that the service has already, although no item has this name.
    fn missing_source(&self, kind: ItemKind, name: &str) -> Option<String> {
        let Setting { key, present, .. } = self.setting;
        let mounts = match kind {
            ItemKind::Secret => &present.secrets,
            ItemKind::Config => &present.configs,
        };
        let is_it = |mount: &&FileMount| {
            (mount.item(key.namespace()))
                .is_ok_and(|item| prefixed(item.namespace(), item.name()) == name)
        };
        mounts.iter().find(is_it).map(|mount| mount.source.clone())
    }

    /// The source and the name of the item that a client refers to.
    fn source(&self, kind: ItemKind, word: &str, sent: &Value) -> Result<(String, String), String> {
        let Setting { cluster, key, .. } = self.setting;
        // Dunlin's own commands can give an item new content, and with it another id.
        let by = |field: &str| cluster.item(kind, sent[format!("{word}{field}")].text());
        let item = match by("ID").or_else(|_| by("Name")) {
            Ok(item) => item,
            Err(fault) => {
                let name = sent[format!("{word}Name")].text();
                let source = self.missing_source(kind, name).ok_or(fault.message)?;
                return Ok((source, name.to_owned()));
            }
        };
        let source = match item.key.namespace() {
            own if own == key.namespace() => item.key.name().to_owned(),
            DEFAULT => item.key.to_string(),
            other => {
                return Err(format!(
                    "{} belongs to the stack {other}; `docker {kind} create` makes one for all stacks",
                    item.name
                ));
            }
        };
        Ok((source, item.name))
    }

    fn file(
        &self,
        kind: ItemKind,
        word: &str,
        folder: &str,
        sent: &Value,
    ) -> Result<FileMount, String> {
        let (source, name) = self.source(kind, word, sent)?;
        let file = &sent["File"];
        let id = |name: &str| {
            file[name]
                .as_str()
                .map(str::parse)
                .transpose()
                .map_err(|_text| format!("File.{name} must be a number"))
        };
        let target = match file["Name"].as_str().unwrap_or(&name) {
            path if path.starts_with('/') || (kind == ItemKind::Secret && !path.contains('/')) => {
                path.to_owned()
            }
            relative => format!("{folder}{relative}"),
        };
        Ok(FileMount {
            source,
            target,
            uid: id("UID")?,
            gid: id("GID")?,
            mode: file.get("Mode").map(count),
        })
    }
}
