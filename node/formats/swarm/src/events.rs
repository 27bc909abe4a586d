//! Events: those of the cluster are differences between two views, and those of replicas come from their engines.

use std::collections::BTreeMap;
use std::sync::Arc;

use dunlin_state::model::{ImageRef, ItemKind, NodeId, RunId, ServiceKey, Slot, SlotId};
use serde_json::{Value, json};

use crate::cluster::{Cluster, Listed};
use crate::derive;
use crate::filters::Filters;
use crate::json::{Json, NANOS_PER_MS};
use crate::tasks::Task;

/// How long a removed service's names are kept for the events of its containers: the longest grace period.
const REMEMBERED_MS: u64 = 3_600_000;

#[derive(PartialEq)]
struct Object {
    name: String,
    created: u64,
    updated: u64,
    /// Changes of these are reported with their old and new values.
    traits: BTreeMap<&'static str, String>,
}

impl Object {
    fn new(name: String, [created, updated]: [u64; 2], traits: &[(&'static str, &str)]) -> Self {
        let traits = traits
            .iter()
            .map(|(name, value)| (*name, (*value).to_owned()))
            .collect();
        Self {
            name,
            created,
            updated,
            traits,
        }
    }
}

/// What one listener has been told.
pub struct Observer {
    pub cluster: Cluster,
    /// The node whose containers the listener sees, if not all.
    only: Option<NodeId>,
    objects: BTreeMap<(&'static str, String), Object>,
    /// Each with the time of its removal.
    services: BTreeMap<ServiceKey, (Listed, u64)>,
    /// The health of the containers that run.
    running: BTreeMap<String, &'static str>,
}

fn event((kind, id): &(&str, String), action: &str, attributes: &Value, at: u64) -> Value {
    json!({
        "Type": kind, "Action": action, "Actor": {"ID": id, "Attributes": attributes},
        "scope": if *kind == "container" { "local" } else { "swarm" },
        "time": at / 1_000, "timeNano": at.saturating_mul(NANOS_PER_MS),
    })
}

fn objects(cluster: &Cluster) -> BTreeMap<(&'static str, String), Object> {
    let mut all = BTreeMap::new();
    let mut add = |kind, id: String, name, times, traits: &[(&'static str, &str)]| {
        all.insert((kind, id), Object::new(name, times, traits));
    };
    for listed in cluster.services() {
        let (status, version) = (
            cluster.update_status(&listed).unwrap_or_default(),
            cluster.version(&listed.key),
        );
        let traits = [
            ("image", derive::image(&listed.service.spec)),
            ("replicas", &listed.service.replicas.to_string()),
            ("updatestate", status["State"].text()),
        ];
        add(
            "service",
            listed.id.clone(),
            listed.name.clone(),
            [version.first, version.last],
            &traits,
        );
    }
    for item in ItemKind::ALL
        .into_iter()
        .flat_map(|kind| cluster.items(kind))
    {
        add(
            item.kind.as_str(),
            item.id,
            item.name,
            [item.item.updated; 2],
            &[],
        );
    }
    for overlay in cluster.overlays().into_values() {
        add(
            "network",
            overlay.id,
            overlay.name,
            [overlay.created; 2],
            &[],
        );
    }
    for (id, member) in &cluster.members {
        let node = cluster.show_node(member);
        let spec = &node["Spec"];
        let traits = [
            ("availability", spec["Availability"].text()),
            ("role", spec["Role"].text()),
            ("state", node["Status"]["State"].text()),
            ("labels", &spec["Labels"].to_string()),
        ];
        add(
            "node",
            id.to_string(),
            cluster.node_name(*id),
            [0; 2],
            &traits,
        );
    }
    all
}

impl Observer {
    pub fn new(cluster: Cluster, only: Option<NodeId>) -> Self {
        let mut observer = Self {
            objects: objects(&cluster),
            cluster,
            only,
            services: BTreeMap::new(),
            running: BTreeMap::new(),
        };
        observer.follow_replicas();
        observer
    }

    /// The creation and last update of the objects that still exist.
    pub fn past(&self, since: u64) -> Vec<Value> {
        let mut events = Vec::new();
        for (key, object) in &self.objects {
            let update = (object.updated > object.created).then_some(("update", object.updated));
            let times = [("create", object.created)]
                .into_iter()
                .chain(update)
                .filter(|(_, at)| *at >= since.max(1));
            events.extend(
                times.map(|(action, at)| event(key, action, &json!({"name": object.name}), at)),
            );
        }
        events.sort_by_key(|event| event["timeNano"].number());
        events
    }

    pub fn advance(&mut self, cluster: Cluster) -> Vec<Value> {
        let members = |cluster: &Cluster| {
            cluster
                .members
                .values()
                .map(|one| (one.register.version, one.state))
                .collect::<Vec<_>>()
        };
        let is_same = Arc::ptr_eq(&cluster.desired, &self.cluster.desired)
            && members(&cluster) == members(&self.cluster);
        self.cluster = cluster;
        if is_same {
            return Vec::new();
        }
        let (mut before, now) = (
            std::mem::replace(&mut self.objects, objects(&self.cluster)),
            self.cluster.now,
        );
        let mut events = self.follow_replicas();
        for (key, object) in &self.objects {
            let mut attributes = json!({"name": object.name});
            match before.remove(key) {
                None => events.push(event(key, "create", &attributes, now)),
                Some(old) if old == *object => {}
                Some(old) => {
                    for ((name, old), new) in old
                        .traits
                        .iter()
                        .zip(object.traits.values())
                        .filter(|((_, old), new)| old != new)
                    {
                        attributes[format!("{name}.old")] = old.as_str().into();
                        attributes[format!("{name}.new")] = new.as_str().into();
                    }
                    events.push(event(key, "update", &attributes, now));
                }
            }
        }
        events.extend(
            before
                .iter()
                .map(|(key, object)| event(key, "remove", &json!({"name": object.name}), now)),
        );
        events
    }

    /// Returns the changes of health, which Dunlin checks in place of the engine.
    fn follow_replicas(&mut self) -> Vec<Value> {
        let (services, now) = (Vec::from_iter(self.cluster.services()), self.cluster.now);
        let (before, mut events) = (std::mem::take(&mut self.running), Vec::new());
        for task in self.cluster.tasks(&services) {
            let Some(id) = task
                .container()
                .filter(|_| task.runs() && (self.only.is_none() || self.only == task.node))
            else {
                continue;
            };
            self.running.insert(id.to_owned(), task.health());
            if task.health().ends_with("healthy") && before.get(id) != Some(&task.health()) {
                let action = format!("health_status: {}", task.health());
                events.push(rename(
                    &task,
                    event(
                        &("container", id.to_owned()),
                        &action,
                        &json!(task.spec().labels),
                        now,
                    ),
                ));
            }
        }
        self.services.retain(|_, (_, gone)| {
            *gone = now.min(*gone);
            now - *gone < REMEMBERED_MS
        });
        self.services.extend(
            services
                .into_iter()
                .map(|listed| (listed.key.clone(), (listed, u64::MAX))),
        );
        events
    }

    /// Whether an engine's event has overtaken the cluster's state. A client could not inspect the container yet.
    pub fn is_early(&self, event: &Value) -> bool {
        let namespace = event["Actor"]["Attributes"]["io.dunlin.namespace"].text();
        let is_unknown = match event["Action"].text() {
            "create" => self.task_of(event).is_none(),
            "start" => !self.running.contains_key(event["Actor"]["ID"].text()),
            _ => false,
        };
        is_unknown && self.cluster.sees(namespace)
    }

    fn task_of(&self, event: &Value) -> Option<Task<'_>> {
        let attributes = &event["Actor"]["Attributes"];
        let label = |name: &str| attributes[format!("io.dunlin.{name}")].text();
        let service = ServiceKey::new(label("namespace"), label("service")).ok()?;
        let (listed, _) = self
            .services
            .get(&service)
            .or_else(|| self.services.get(&RunId::of_service(&service)?.0))?;
        let slot = label("slot")
            .parse()
            .map(Slot::Replica)
            .or_else(|_| label("slot").parse().map(Slot::Node))
            .ok()?;
        let mut task = Task::new(listed, SlotId { service, slot }, 0);
        // A container serves several attempts, and its name ends in `EPOCH-ATTEMPT-NODE`.
        let mut parts = attributes["name"].text().rsplit('-').skip(1);
        (task.attempt, task.epoch) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        task.node = label("node").parse().ok();
        Some(task)
    }

    /// An engine's event about one of Dunlin's containers, if the listener may see it.
    pub fn of_replica(&self, event: Value) -> Option<Value> {
        let task = self
            .task_of(&event)
            .filter(|_| event["Action"] != "rename")?;
        Some(rename(&task, event))
    }
}

fn rename(task: &Task<'_>, mut event: Value) -> Value {
    let image = derive::image(task.spec());
    event.set(&["Actor", "Attributes", "name"], task.name());
    event.set(&["Actor", "Attributes", "image"], image);
    task.label(&mut event["Actor"]["Attributes"]);
    // The form of API 1.21, which clients still read.
    (event["status"], event["id"], event["from"]) = (
        event["Action"].clone(),
        event["Actor"]["ID"].clone(),
        image.into(),
    );
    event
}

impl Filters {
    pub fn passes(&self, event: &Value) -> bool {
        const KINDS: [&str; 9] = [
            "container",
            "service",
            "node",
            "secret",
            "config",
            "network",
            "volume",
            "plugin",
            "daemon",
        ];
        let (action, attributes) = (event["Action"].text(), &event["Actor"]["Attributes"]);
        let is_named = |kind: &&str| {
            self.any(kind, |wanted| {
                event["Type"] == *kind
                    && [&event["Actor"]["ID"], &attributes["name"]]
                        .iter()
                        .any(|name| name.text().starts_with(wanted))
            })
        };
        self.is("type", event["Type"].text())
            && self.is("scope", event["scope"].text())
            && self.any("event", |wanted| {
                wanted == action || action.split(':').next() == Some(wanted)
            })
            && self.any("image", |wanted| {
                wanted == attributes["image"]
                    || wanted == ImageRef::new(attributes["image"].text()).name
            })
            && self.labels("label", attributes)
            && KINDS.iter().all(is_named)
    }
}
