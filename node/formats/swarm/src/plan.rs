//! Decides the creation, update or rollback of a service.
//!
//! An update applies only the fields that differ from the shown specification, so settings that Swarm lacks survive.

mod compose;

use std::collections::{BTreeMap, BTreeSet};

use dunlin_api::{DeployRequest, DeployService};
use dunlin_state::desired::{Extent, MAX_REGISTER_BYTES, check_spec};
use dunlin_state::model::{
    DockerRecord, ImageRef, MAX_JOB_NAME, NodeId, RUN_MARK, ServiceKey, ServiceSpec, pin,
};
use serde_json::{Map, Value, json};

use crate::cluster::{Cluster, Listed, STACK, check_stack, check_version};
use crate::json::{Json, difference, id_of};
use crate::networks::{Overlays, find_overlay};
use crate::translate::{Setting, Translation, architecture, count};
use crate::volumes::OF_ENGINE;
use crate::{Outcome, conflict, derive, invalid, schema};

pub enum Change {
    Create {
        id: String,
    },
    Update {
        service: String,
        version: String,
        rollback: bool,
    },
}

/// What the caller has looked up for a plan.
#[derive(Default)]
pub struct Found {
    /// The nodes whose engines have a volume, by its name.
    pub engine_volumes: BTreeMap<String, Vec<NodeId>>,
    /// Those of them that all their nodes can take over.
    pub adoptable: BTreeSet<String>,
    /// The image's digest and architectures.
    pub image: Option<(String, Vec<String>)>,
}

pub struct Plan {
    pub id: String,
    pub key: ServiceKey,
    pub request: DeployRequest,
    pub warnings: Vec<String>,
    pub image: String,
    /// Whether the image's tag should be looked up.
    pub resolves: bool,
    pub unknown_volumes: BTreeSet<String>,
}

impl Cluster {
    /// The service, if its rollback undoes the change of another front. Only Dunlin's own rollback knows all of that.
    pub fn foreign_rollback(&self, change: &Change) -> Outcome<Option<ServiceKey>> {
        let Change::Update {
            service,
            version,
            rollback: true,
        } = change
        else {
            return Ok(None);
        };
        let known = self.service(service)?;
        check_version(version, self.version(&known.key).index)?;
        Ok(
            (known.undoable_record().is_none() && known.service.rollout.previous.is_some())
                .then_some(known.key),
        )
    }

    /// The instance at a site and its new number of replicas, if nothing else changes. It has no specification of its own.
    pub fn scaled_instance(
        &self,
        change: &Change,
        sent: &Value,
    ) -> Outcome<Option<(ServiceKey, u32)>> {
        let Change::Update {
            service,
            rollback: false,
            ..
        } = change
        else {
            return Ok(None);
        };
        let key = self.service(service)?.key;
        if !key.is_instance() {
            return Ok(None);
        }
        let (_, mut before, mut sent) = self.read_change(change, sent, &self.overlays())?;
        let replicas = sent["Mode"]["Replicated"].get("Replicas").map(count);
        for spec in [&mut before, &mut sent] {
            crate::insert_defaults(spec);
            spec["Mode"] = Value::Null;
        }
        let is_same = schema::service(&before)? == schema::service(&sent)?;
        Ok(replicas.filter(|_| is_same).map(|replicas| (key, replicas)))
    }

    pub fn plan(&self, change: &Change, sent: &Value, found: &Found) -> Outcome<Plan> {
        let overlays = &self.overlays();
        let (known, before, mut sent) = self.read_change(change, sent, overlays)?;
        let is_rollback = matches!(change, Change::Update { rollback: true, .. });
        let stopped = known
            .as_ref()
            .is_some_and(|known| stays_stopped(known, &before, &mut sent, is_rollback));
        let is_compose = sent["Labels"][DockerRecord::STACK_IMAGE].is_string()
            && self.is_compose(sent["Labels"][STACK].text());
        let (key, id) = self.identify(known.as_ref(), change, &sent, is_compose)?;
        let present = &known
            .as_ref()
            .map(|known| ServiceSpec::clone(&known.service.spec))
            .unwrap_or_default();
        let mut record = *present.policy.docker.clone().unwrap_or_default();
        record.engine_volumes.extend(found.engine_volumes.clone());
        let setting = Setting {
            cluster: self,
            overlays,
            key: &key,
            id: &id,
            present,
            engine_volumes: &record.engine_volumes,
            adoptable: &found.adoptable,
            is_of_swarm: !is_compose && (known.is_none() || present.is_of_swarm()),
        };
        let Translation {
            mut spec,
            mut warnings,
            unknown_volumes,
            ..
        } = translate((&before, &sent), setting)?;
        if known.is_none() {
            (record.id, record.created) = (id.clone(), self.now);
        }
        record.rollback = is_rollback;
        let image = sent["TaskTemplate"]["ContainerSpec"]["Image"]
            .text()
            .to_owned();
        let undone = known.as_ref().filter(|_| is_rollback);
        let resolves = choose_image(&mut spec, &image, (&before, &sent), undone, found)?;
        if is_compose {
            warnings.extend(compose::reread(&mut spec, &sent, present));
        }
        finish(
            &mut spec,
            present,
            (!is_compose).then_some(record),
            (&before, &sent),
        )?;
        warnings.extend(stopped.then(|| format!("{key} stays stopped until `dunlin start {key}`")));
        let request = request(&key, known, (spec, stopped), (&before, &sent))?;
        Ok(Plan {
            id,
            key,
            request,
            warnings,
            image,
            resolves,
            unknown_volumes,
        })
    }

    fn identify(
        &self,
        known: Option<&Listed>,
        change: &Change,
        sent: &Value,
        is_compose: bool,
    ) -> Outcome<(ServiceKey, String)> {
        if let Some(known) = known {
            return Ok((known.key.clone(), known.id.clone()));
        }
        let (Change::Create { id } | Change::Update { service: id, .. }) = change;
        let key = self.new_key(sent)?;
        // The service of a Compose project has no record to keep an id in.
        let id = if is_compose {
            id_of(key.as_str())
        } else {
            id.clone()
        };
        Ok((key, id))
    }

    /// The service with its present specification, if it exists, and the wanted one.
    fn read_change(
        &self,
        change: &Change,
        sent: &Value,
        overlays: &Overlays,
    ) -> Outcome<(Option<Listed>, Value, Value)> {
        let mut sent = schema::service(sent)?;
        if sent.to_string().len() > MAX_REGISTER_BYTES / 2 {
            return Err(invalid(
                "the specification has more than 32 KiB; put large values into a config",
            ));
        }
        for attachment in sent
            .pointer_mut("/TaskTemplate/Networks")
            .and_then(Value::as_array_mut)
            .into_iter()
            .flatten()
        {
            if let Ok(overlay) = find_overlay(overlays, attachment["Target"].text()) {
                attachment["Target"] = overlay.id.clone().into();
            }
        }
        let (service, version, rollback) = match change {
            Change::Update {
                service,
                version,
                rollback,
            } => (service, version, *rollback),
            Change::Create { id } => {
                if let Some(known) = self.respelled(&sent) {
                    sent["Name"] = known.name.clone().into();
                    let before = self.present_spec(&known, overlays);
                    return Ok((Some(known), before, sent));
                }
                crate::json::complete(&mut sent["Name"], format!("service-{id:.8}").into());
                return Ok((None, Value::Null, sent));
            }
        };
        let known = self.service(service)?;
        check_version(version, self.version(&known.key).index)?;
        let before = self.present_spec(&known, overlays);
        if rollback {
            let previous = self.previous_spec(&known, overlays);
            sent = schema::service(&previous.ok_or_else(|| {
                invalid(format!(
                    "service {} does not have a previous spec",
                    known.name
                ))
            })?)?;
        }
        crate::json::complete(&mut sent["Name"], known.name.clone().into());
        if sent["Name"] != known.name {
            return Err(invalid("Name: renaming services is not supported"));
        }
        if !sent["Mode"]
            .pairs()
            .keys()
            .eq(before["Mode"].pairs().keys())
        {
            return Err(invalid("Mode: service mode change is not allowed"));
        }
        check_stack(&before, &sent)?;
        Ok((Some(known), before, sent))
    }

    /// A Compose project lists its service `web_app` as `web-app`, so `docker stack deploy` takes it for a new one.
    fn respelled(&self, sent: &Value) -> Option<Listed> {
        let (namespace, short) = self.place(sent);
        let name = dunlin_compose::label(short).filter(|name| name != short)?;
        let (key, stack) = (
            ServiceKey::new(&namespace, &name).ok()?,
            sent["Labels"][STACK].text(),
        );
        self.services().find(|known| {
            known.key == key
                && known.stack() == Some(stack)
                && self.is_compose(stack)
                && sent["Labels"][DockerRecord::STACK_IMAGE].is_string()
        })
    }

    fn new_key(&self, sent: &Value) -> Outcome<ServiceKey> {
        let (name, (namespace, short)) = (sent["Name"].text(), self.place(sent));
        let is_inner = |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '-' | '_');
        if name.len() > 63 || !name.chars().all(is_inner) || name.trim_matches(['-', '_']) != name {
            return Err(invalid(
                "Name: use up to 63 letters, digits, '_' and '-', and begin and end with a letter or digit",
            ));
        }
        if sent["Labels"][STACK]
            .as_str()
            .is_some_and(|stack| !dunlin_state::model::is_volume_name(stack))
        {
            return Err(invalid(format!(
                "Labels.{STACK}: use letters, digits, '_', '.' and '-'"
            )));
        }
        if self
            .all_services()
            .any(|other| other.name.eq_ignore_ascii_case(name))
        {
            return Err(conflict(format!(
                "name conflicts with an existing object: service {name} already exists"
            )));
        }
        let near = dunlin_compose::label(short).unwrap_or_default();
        let hashed = format!("{:.30}-{:.8}", near.replace('-', ""), id_of(name));
        let is_job = sent["Mode"]
            .pairs()
            .keys()
            .any(|mode| mode.ends_with("Job"));
        let fitting = [near, hashed]
            .into_iter()
            .filter(|name| !name.contains(RUN_MARK) && (!is_job || name.len() <= MAX_JOB_NAME));
        let mut keys = fitting.filter_map(|name| ServiceKey::new(&namespace, &name).ok());
        keys.find(|key| !self.desired.services.contains_key(key))
            .ok_or_else(|| conflict(format!("Name: {name} is taken")))
    }
}

/// Gives a client's specification the number of tasks back that was [shown as zero](Listed::idle_count).
fn stays_stopped(known: &Listed, before: &Value, sent: &mut Value, is_rollback: bool) -> bool {
    let counts = known
        .idle_count()
        .and_then(|path| sent.pointer_mut(path).zip(before.pointer(path)));
    let asks_for_tasks = match counts {
        Some((sent, real)) if *sent == 0 => {
            sent.clone_from(real);
            false
        }
        other => other.is_some(),
    };
    !known.service.running && (is_rollback || !asks_for_tasks)
}

/// For an update, the result is the present specification with what the client has changed.
fn translate<'a>(
    (before, sent): (&Value, &Value),
    setting: Setting<'a>,
) -> Outcome<Translation<'a>> {
    let mut new = Translation::of(sent, setting);
    if before.is_null() {
        new.spec.policy.project = Some(sent["Labels"][STACK].text().to_owned());
    } else {
        let old = Translation::of(before, setting);
        new.faults.retain(|fault| !old.faults.contains(fault));
        new.warnings
            .retain(|warning| !old.warnings.contains(warning));
        if setting.present.image.is_empty()
            && (&old.spec.image, &old.spec.container) != (&new.spec.image, &new.spec.container)
        {
            return Err(invalid(format!(
                "{} is a process of its host, so it has no image and no options of containers; change its file",
                setting.key
            )));
        }
        new.spec = apply(&old.spec, new.spec, setting.present)?;
    }
    match new.faults.first() {
        Some(fault) => Err(fault.clone()),
        None => Ok(new),
    }
}

fn request(
    key: &ServiceKey,
    known: Option<Listed>,
    (spec, stopped): (ServiceSpec, bool),
    (before, sent): (&Value, &Value),
) -> Outcome<DeployRequest> {
    let replicas = sent["Mode"]["Replicated"]
        .get("Replicas")
        .filter(|_| sent["Mode"] != before["Mode"])
        .map(count);
    if replicas.is_some() && spec.autoscale.is_some() {
        return Err(invalid(
            "Mode.Replicated.Replicas: the service follows its load; change x-dunlin.autoscale in its file",
        ));
    }
    Ok(DeployRequest {
        decided_on: [(key.clone(), known.map(|known| known.service.revision))].into(),

        services: vec![DeployService {
            service: key.clone(),
            spec,
            replicas,
            canary: None,
            stopped,
            runs_on: false,
        }],
        ..DeployRequest::default()
    })
}

/// Returns whether the tag should be looked up: only if it is new, or the update is forced.
fn choose_image(
    spec: &mut ServiceSpec,
    image: &str,
    (before, sent): (&Value, &Value),
    undone: Option<&Listed>,
    found: &Found,
) -> Outcome<bool> {
    let differs =
        |path: &str| before["TaskTemplate"].pointer(path) != sent["TaskTemplate"].pointer(path);
    let mut resolves = (differs("/ContainerSpec/Image") || differs("/ForceUpdate"))
        && !spec.image.is_empty()
        && ImageRef::new(image).digest.is_none();
    if differs("/ContainerSpec/Image") || differs("/Placement/Platforms") {
        spec.placement.for_image = platforms(sent)?;
    }

    if let Some(known) = undone {
        resolves &= !go_back(known, spec, resolves)?;
    }
    if let Some((digest, archs)) = &found.image {
        let asked = spec.placement.for_image.take();
        pin(spec, digest, archs);
        spec.placement.for_image = asked.or(spec.placement.for_image.take());
    }
    Ok(resolves)
}

fn platforms(sent: &Value) -> Outcome<Option<dunlin_state::model::Constraint>> {
    let all = sent["TaskTemplate"]["Placement"]["Platforms"].items();
    let linux = all
        .iter()
        .filter(|platform| ["", "linux"].contains(&platform["OS"].text()));
    let archs: BTreeSet<String> = linux
        .map(|platform| architecture(platform["Architecture"].text()).to_owned())
        .collect();
    if archs.is_empty() && !all.is_empty() {
        return Err(invalid(
            "TaskTemplate.Placement.Platforms: nodes run only Linux",
        ));
    }
    // Docker's client leaves out the architecture of images for 32-bit ARM.
    Ok(ImageRef::runs_on(&Vec::from_iter(archs.clone())).filter(|_| !archs.contains("")))
}

/// Restores the content that the image's tag had before, and returns whether it is known.
fn go_back(known: &Listed, spec: &mut ServiceSpec, has_other_image: bool) -> Outcome<bool> {
    let earlier = known
        .service
        .rollout
        .previous
        .as_ref()
        .map(|previous| &*previous.spec);
    // An operator of the namespace can forge the record, and an admin's rollback must not grant what it names.
    if earlier
        .into_iter()
        .chain([&*known.service.spec])
        .all(|kept| Extent::of(kept) < Extent::of(spec))
    {
        return Err(invalid(
            "PreviousSpec has more access to its host than the revisions that Dunlin keeps; send it as an update",
        ));
    }
    let earlier = earlier
        .filter(|earlier| has_other_image && ImageRef::is_same_tag(&earlier.image, &spec.image));
    Ok(earlier
        .inspect(|earlier| spec.image.clone_from(&earlier.image))
        .is_some())
}

fn finish(
    spec: &mut ServiceSpec,
    present: &ServiceSpec,
    record: Option<DockerRecord>,
    (before, sent): (&Value, &Value),
) -> Outcome<()> {
    let options = spec.container.take().unwrap_or_default();
    // The other containers of a pod have their constraints here too.
    let is_pod = spec.pod.is_some();
    spec.placement
        .constraints
        .retain(|one| !derive::is_internal(one) || (is_pod && *one != ImageRef::travels()));
    options.put_into(spec);
    spec.place_many_ports();
    spec.require_features();
    if spec
        .containers()
        .any(|one| ImageRef::new(&one.image).local_id().is_some())
    {
        spec.placement.constraints.push(ImageRef::travels());
    }
    if *present != ServiceSpec::default() {
        dunlin_compose::stack::respell(spec, present);
    }
    // A job that came back after its removal waits only until it is changed or forced.
    let is_changed = (&spec.edition, &spec.image, derive::basis(spec))
        != (&present.edition, &present.image, derive::basis(present));
    if let Some(job) = spec
        .job
        .as_mut()
        .filter(|_| present.policy.is_restored && is_changed)
    {
        (job.manual, spec.policy.is_restored) = (false, false);
    }
    check_spec(spec).map_err(|fault| invalid(format!("invalid service: {fault}")))?;
    let Some(mut record) = record else {
        spec.policy.docker = None;
        return Ok(());
    };
    record.engine_volumes.retain(|name, _| {
        spec.volumes
            .iter()
            .any(|mount| mount.source.strip_prefix(OF_ENGINE) == Some(name))
    });
    spec.policy.docker = Some(Box::new(DockerRecord {
        name: sent["Name"].text().to_owned(),
        sent: sent.to_string(),
        previous: if before.is_null() {
            String::new()
        } else {
            difference(sent, before).to_string()
        },
        basis: derive::basis(spec),
        ..record
    }));
    Ok(())
}

/// Gives `present` the differences between two translations.
fn apply(old: &ServiceSpec, new: ServiceSpec, present: &ServiceSpec) -> Outcome<ServiceSpec> {
    let merged = merge("", &json!(old), &json!(new), &json!(present));
    let mut spec: ServiceSpec = serde_json::from_value(merged)
        .map_err(|error| invalid(format!("the update does not fit the service: {error}")))?;
    // Routes also depend on the labels of other services. Those of `x-dunlin` stay.
    if present.is_of_swarm() && spec.traffic.http.iter().all(|route| route.yields) {
        spec.traffic.http = new.traffic.http;
    }
    Ok(spec)
}

fn merge(field: &str, old: &Value, new: &Value, present: &Value) -> Value {
    if old == new {
        return present.clone();
    }
    if old == present || ["command", "entrypoint", "test", "network_mode"].contains(&field) {
        return new.clone();
    }
    if new.is_array() || old.is_array() {
        let identity = |item: &Value| match field {
            "secrets" | "configs" => item["source"].clone(),
            "ports" | "volumes" | "tmpfs_volumes" => json!([item["target"], item["protocol"]]),
            _ => item.clone(),
        };
        let only = |one: &Value, other: &Value| {
            one.items()
                .iter()
                .filter(|item| !other.items().contains(item))
                .cloned()
                .collect::<Vec<_>>()
        };
        let (added, removed) = (only(new, old), only(old, new));
        let like = |list: &[Value], item: &Value| {
            list.iter()
                .find(|other| identity(other) == identity(item))
                .cloned()
        };
        let kept = present
            .items()
            .iter()
            .filter(|item| like(&added, item).or(like(&removed, item)).is_none());
        let edited =
            added.iter().map(
                |item| match (like(&removed, item), like(present.items(), item)) {
                    (Some(old), Some(present)) => merge("", &old, item, &present),
                    _ => item.clone(),
                },
            );
        return kept.cloned().chain(edited).collect();
    }
    // An empty map is absent, and another front may have added entries to it.
    if !new.is_object() && !["backups", "standby"].contains(&field) {
        return new.clone();
    }
    let names: BTreeSet<&String> = [new, present]
        .into_iter()
        .filter_map(Value::as_object)
        .flat_map(Map::keys)
        .collect();
    let merged = names
        .into_iter()
        .map(|name| (name, merge(name, &old[name], &new[name], &present[name])));
    merged.filter(|(_, value)| !value.is_null()).collect()
}
