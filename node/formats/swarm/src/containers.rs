//! Replicas as containers with Swarm's names and labels. Lists come from claims, so they ask no other node.

use std::collections::BTreeMap;

use dunlin_state::model::{Health, ImageRef, NodeId, PublishMode};
use serde_json::{Value, json};

use crate::cluster::{Cluster, Listed, STACK, find};
use crate::filters::Filters;
use crate::json::Json;
use crate::networks::Overlays;
use crate::tasks::Task;
use crate::{Outcome, derive};

/// Whether these are the labels of a container, bridge or volume that Dunlin has made in an engine.
pub fn is_managed(labels: &Value) -> bool {
    labels["io.dunlin.cluster"].is_string()
}

impl Task<'_> {
    /// Adds Swarm's labels. With Compose's, `docker compose down` would remove the replica.
    pub(crate) fn label(&self, labels: &mut Value) {
        let (listed, node) = (
            self.listed,
            self.node.map(|node| node.to_string()).unwrap_or_default(),
        );
        let own = [
            ("node.id", node),
            ("service.id", listed.id.clone()),
            ("service.name", listed.name.clone()),
            ("task", String::new()),
            ("task.id", self.id()),
            ("task.name", self.name()),
        ];
        for (name, value) in own {
            labels.set(&[&format!("com.docker.swarm.{name}")], value);
        }
        if let Some(labels) = labels.as_object_mut() {
            labels.retain(|name, _| {
                !name.starts_with("com.docker.compose.") && !name.starts_with("io.dunlin.")
            });
            labels.extend(listed.stack().map(|stack| (STACK.to_owned(), stack.into())));
        }
    }

    /// Edits the engine's description of a pod's container.
    pub fn hide_secrets(&self, shown: &mut Value) {
        let spec = self.spec();
        if spec.is_of_kubernetes() {
            // The engine has these with secrets filled in.
            shown.set(
                &["Config", "Env"],
                Vec::from_iter(
                    spec.environment
                        .iter()
                        .map(|(name, value)| format!("{name}={value}")),
                ),
            );
            shown.set(&["Config", "Entrypoint"], spec.entrypoint.clone());
            shown.set(&["Config", "Cmd"], spec.command.clone());
            shown.set(&["Args"], spec.command.clone());
            shown.set(&["Path"], spec.entrypoint.join(" "));
        }
    }

    pub fn runs(&self) -> bool {
        self.state != "orphaned" && self.claim.is_some_and(|claim| claim.workload.is_some())
    }

    pub(crate) fn health(&self) -> &'static str {
        match self
            .claim
            .and_then(|claim| claim.health)
            .filter(|_| self.runs())
        {
            None => "none",
            Some(Health::Starting) => "starting",
            Some(Health::Healthy) => "healthy",
            Some(Health::Unhealthy) => "unhealthy",
        }
    }
}

/// A time span in the words of `docker ps`.
fn span(millis: u64) -> String {
    match (millis / 1_000, millis / 60_000, millis / 3_600_000) {
        (0, ..) => "Less than a second".to_owned(),
        (1, ..) => "1 second".to_owned(),
        (seconds, 0, _) => format!("{seconds} seconds"),
        (_, 1, _) => "About a minute".to_owned(),
        (_, minutes, 0) => format!("{minutes} minutes"),
        (.., 1) => "About an hour".to_owned(),
        (.., hours @ ..48) => format!("{hours} hours"),
        (.., hours) => format!("{} days", hours / 24),
    }
}

impl Cluster {
    pub fn replica<'a>(&'a self, services: &'a [Listed], text: &str) -> Outcome<Task<'a>> {
        // Most requests are about plain containers, and names cost a hash.
        let name = |task: &Task<'_>| {
            if text.starts_with(&task.listed.name) {
                task.name()
            } else {
                String::new()
            }
        };
        let named = self
            .tasks(services)
            .into_iter()
            .filter_map(|task| Some((task.container()?, name(&task), task)));
        Ok(find("container", text, named, |(id, name, _)| [id, name])?.2)
    }

    fn endpoints(&self, task: &Task<'_>, overlays: &Overlays) -> Value {
        let all = self.addresses(task, overlays).into_iter();
        all.map(|(overlay, ip, prefix)| {
            (
                &overlay.name,
                json!({"NetworkID": overlay.id, "IPAddress": ip, "IPPrefixLen": prefix}),
            )
        })
        .collect()
    }

    /// `local` is the engine's entry, if the replica is on this node.
    fn summary(&self, task: &Task<'_>, local: Option<Value>, overlays: &Overlays) -> Value {
        let (spec, started) = (
            task.spec(),
            task.claim
                .and_then(|claim| claim.started_at)
                .unwrap_or(task.at),
        );
        // The engine has the command with secrets filled in.
        let mut shown = local.filter(|_| !spec.is_of_kubernetes()).unwrap_or_else(|| {
            let ports = spec.ports.iter().map(|port| match port.published.filter(|_| port.publish_mode == PublishMode::Host) {
                Some(public) => json!({"IP": "0.0.0.0", "PrivatePort": port.target, "PublicPort": public, "Type": port.protocol}),
                None => json!({"PrivatePort": port.target, "Type": port.protocol}),
            });
            let command = [&spec.entrypoint[..], &spec.command].concat().join(" ");
            json!({
                "Id": task.container(), "ImageID": "", "Command": command, "Created": started / 1_000,
                "Ports": ports.collect::<Value>(), "Labels": spec.labels, "HostConfig": {"NetworkMode": "default"},
            })
        });
        let age = span(self.now.saturating_sub(started));
        let (state, status) = match (task.runs(), task.health()) {
            (false, _) if task.state == "orphaned" => {
                ("dead", "Dead (its node is down)".to_owned())
            }
            (false, _) => (
                "exited",
                format!("Exited ({}) {age} ago", task.exit.unwrap_or(0)),
            ),
            (true, "none") => ("running", format!("Up {age}")),
            (true, "starting") => ("running", format!("Up {age} (health: starting)")),
            (true, health) => ("running", format!("Up {age} ({health})")),
        };
        let mounts = spec.volumes.iter().map(|mount| {
            let (kind, field) = if mount.kind().is_bind() { ("bind", "Source") } else { ("volume", "Name") };
            json!({"Type": kind, field: crate::volumes::source(mount), "Destination": mount.target, "RW": !mount.read_only})
        });
        shown.set(&["Names"], [format!("/{}", task.name())]);
        shown.set(&["Image"], derive::image(spec));
        shown.set(&["State"], state);
        shown.set(&["Status"], status);
        shown.set(&["Mounts"], mounts.collect::<Value>());
        shown.set(
            &["NetworkSettings", "Networks"],
            self.endpoints(task, overlays),
        );
        task.label(&mut shown["Labels"]);
        shown
    }

    /// Replaces Dunlin's containers in an engine's list with the replicas of one node, or of all.
    pub fn list_containers(
        &self,
        of_engine: Vec<Value>,
        only: Option<NodeId>,
        all: bool,
        filters: &Filters,
    ) -> Vec<Value> {
        let (managed, mut list): (Vec<_>, Vec<_>) = of_engine
            .into_iter()
            .partition(|entry| is_managed(&entry["Labels"]));
        let mut managed: BTreeMap<String, Value> = managed
            .into_iter()
            .map(|entry| (entry["Id"].text().to_owned(), entry))
            .collect();
        let (services, overlays) = (Vec::from_iter(self.services()), self.overlays());
        let all = all || !filters.get("status").is_empty();
        for task in self.tasks(&services) {
            if let Some(id) = task
                .container()
                .filter(|_| (all || task.runs()) && (only.is_none() || only == task.node))
            {
                let shown = self.summary(&task, managed.remove(id), &overlays);
                list.extend(is_wanted(&task, &shown, filters).then_some(shown));
            }
        }
        list.sort_by_key(|entry| std::cmp::Reverse(entry["Created"].number()));
        list
    }

    /// Edits what a replica's engine says about it.
    pub fn inspected(&self, task: &Task<'_>, shown: &mut Value) {
        shown.set(&["Name"], format!("/{}", task.name()));
        shown.set(&["Config", "Image"], derive::image(task.spec()));
        shown.set(&["Config", "Healthcheck"], derive::health(task.spec()));
        task.label(&mut shown["Config"]["Labels"]);
        task.hide_secrets(shown);
        self.redact(shown, "/Config/Env");
        if task.health() != "none" {
            shown.set(
                &["State", "Health"],
                json!({"Status": task.health(), "FailingStreak": 0, "Log": []}),
            );
        }
        for mount in shown
            .get_mut("Mounts")
            .and_then(Value::as_array_mut)
            .into_iter()
            .flatten()
        {
            let known = task
                .spec()
                .volumes
                .iter()
                .find(|known| known.target == mount["Destination"].text());
            if let Some(volume) = known.and_then(|known| known.volume(&task.slot)) {
                mount.set(&["Name"], crate::volumes::short_name(&volume));
            }
        }
        let mut ends = self.endpoints(task, &self.overlays());
        for end in ends
            .as_object_mut()
            .into_iter()
            .flat_map(|ends| ends.values_mut())
        {
            let mut bridges = shown
                .pointer("/NetworkSettings/Networks")
                .and_then(Value::as_object)
                .into_iter()
                .flatten();
            if let Some((_, of_engine)) =
                bridges.find(|(_, bridge)| bridge["IPAddress"] == end["IPAddress"])
            {
                crate::json::complete(end, of_engine.clone());
            }
        }
        if !ends.is_blank() {
            shown.set(&["NetworkSettings", "Networks"], ends);
        }
    }
}

fn is_wanted(task: &Task<'_>, shown: &Value, filters: &Filters) -> bool {
    let name = shown["Names"][0].text();
    let has_port = |field: &str, wanted: &str| {
        let (range, protocol) = wanted.split_once('/').unwrap_or((wanted, "tcp"));
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let range = first.parse().unwrap_or(1)..=last.parse().unwrap_or(0);
        shown["Ports"]
            .items()
            .iter()
            .any(|port| port["Type"] == protocol && range.contains(&port[field].number()))
    };
    let networks = || {
        shown["NetworkSettings"]["Networks"]
            .as_object()
            .into_iter()
            .flatten()
    };
    (filters.finds(name) || filters.finds(name.trim_start_matches('/')))
        && filters.begins("id", shown["Id"].text())
        && filters.labels("label", &shown["Labels"])
        && filters.is("status", shown["State"].text())
        && filters.is("health", task.health())
        && filters.flag("is-task") != Some(false)
        && filters.any("exited", |code| task.exit.is_some_and(|exit| code.parse() == Ok(exit)))
        && filters.any("ancestor", |image| ImageRef::is_same_tag(image, &task.spec().image))
        && filters.any("volume", |wanted| shown["Mounts"].items().iter().any(|mount| mount["Name"] == wanted || mount["Destination"] == wanted))
        && filters.any("network", |wanted| networks().any(|(name, end)| name == wanted || end["NetworkID"].text().starts_with(wanted)))
        && filters.any("publish", |wanted| has_port("PublicPort", wanted))
        && filters.any("expose", |wanted| has_port("PrivatePort", wanted))
        // Only an engine orders containers by their creation.
        && ["before", "since"].iter().all(|name| filters.get(name).is_empty())
}
