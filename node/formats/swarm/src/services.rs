//! Services as Swarm shows them.

use std::collections::BTreeMap;

use dunlin_state::model::{ImageRef, ItemKind, Mode, ServiceKey, ServiceSpec, VipRange};
use serde_json::{Value, json};

use crate::cluster::{Cluster, Listed, STACK};
use crate::filters::Filters;
use crate::items::ListedItem;
use crate::json::{Json, index_of, patch, time};
use crate::networks::Overlays;
use crate::{Outcome, derive, schema};

fn recorded(spec: &ServiceSpec) -> Option<Value> {
    serde_json::from_str(&spec.policy.docker.as_ref()?.sent).ok()
}

fn is_intact(spec: &ServiceSpec) -> bool {
    spec.policy
        .docker
        .as_ref()
        .is_some_and(|record| record.basis == derive::basis(spec))
}

impl Listed {
    /// The record, if Docker's API has made the last change. Another front's update keeps the record.
    pub(crate) fn undoable_record(&self) -> Option<&dunlin_state::model::DockerRecord> {
        let (record, rollout) = (&self.service.spec.policy.docker, &self.service.rollout);
        let is_newest = !rollout.is_rollback
            && rollout
                .previous
                .as_ref()
                .is_none_or(|earlier| earlier.spec.policy.docker != *record);
        record
            .as_deref()
            .filter(|record| is_newest && !record.previous.is_empty())
    }

    /// Swarm has no stopped services and no schedules, so their number of tasks is shown as zero. Docker's client would
    /// otherwise wait for tasks that do not come. This is the place of that number.
    pub(crate) fn idle_count(&self) -> Option<&'static str> {
        match &self.service.spec.job {
            None => (!self.service.running).then_some("/Mode/Replicated/Replicas"),
            Some(job) => (job.schedule.is_some() || job.manual)
                .then_some("/Mode/ReplicatedJob/TotalCompletions"),
        }
    }

    pub(crate) fn labels(&self) -> Value {
        if let Some(sent) = recorded(&self.service.spec) {
            return json!(sent["Labels"].pairs());
        }
        let mut labels = self.service.spec.labels.clone();
        labels.extend(
            self.stack()
                .map(|stack| (STACK.to_owned(), stack.to_owned())),
        );
        json!(labels)
    }
}

impl Cluster {
    /// One of a service's specifications: as it was sent, unless another front has changed it since.
    pub(crate) fn spec(&self, listed: &Listed, spec: &ServiceSpec, overlays: &Overlays) -> Value {
        const IMAGE: [&str; 3] = ["TaskTemplate", "ContainerSpec", "Image"];
        let sent = recorded(spec).unwrap_or_default();
        // Any writer of the service can store a record, and one field of a wrong type fails a client's whole list.
        let checked = is_intact(spec)
            .then(|| schema::service(&sent).ok())
            .flatten();
        let mut shown = checked.unwrap_or_else(|| {
            let mut derived =
                schema::service(&derive::specification(self, overlays, &listed.key, spec))
                    .unwrap_or_default();
            derived.set(&["Labels"], listed.labels());
            derived.set(
                &["TaskTemplate", "ForceUpdate"],
                sent["TaskTemplate"]["ForceUpdate"].number(),
            );
            derived
        });
        shown.set(&["Name"], listed.name.as_str());
        let image = IMAGE.iter().fold(&shown, |value, name| &value[name]).text();
        if ImageRef::new(image).digest.is_some() || !ImageRef::is_same_tag(image, &spec.image) {
            shown.set(&IMAGE, derive::image(spec));
        }
        if let Some(replicas) = shown.pointer_mut("/Mode/Replicated/Replicas") {
            *replicas = listed.service.replicas.into();
        }
        self.renew_ids(listed, &mut shown);
        self.redact(&mut shown, "/TaskTemplate/ContainerSpec/Env");
        shown
    }

    /// New content gives a secret or config another id. Replicas get that content, whichever id their service was sent with.
    fn renew_ids(&self, listed: &Listed, shown: &mut Value) {
        let spec = &listed.service.spec;
        for (kind, word, mounts) in [
            (ItemKind::Secret, "Secret", &spec.secrets),
            (ItemKind::Config, "Config", &spec.configs),
        ] {
            let ids = BTreeMap::from_iter(mounts.iter().filter_map(|mount| {
                let key = mount.item(listed.key.namespace()).ok()?;
                let item = ListedItem::new(kind, &key, self.desired.items.of(kind).get(&key)?);
                Some((item.name, item.id))
            }));
            let sent = shown.pointer_mut(&format!("/TaskTemplate/ContainerSpec/{word}s"));
            for mount in sent.and_then(Value::as_array_mut).into_iter().flatten() {
                if let Some(id) = ids.get(mount[format!("{word}Name")].text()) {
                    mount.set(&[&format!("{word}ID")], id.as_str());
                }
            }
        }
    }

    /// Variables often hold passwords.
    pub(crate) fn redact(&self, value: &mut Value, variables: &str) {
        let all = value.pointer_mut(variables).filter(|_| !self.writes);
        for pair in all.and_then(Value::as_array_mut).into_iter().flatten() {
            *pair = format!(
                "{}=(hidden)",
                pair.text().split('=').next().unwrap_or_default()
            )
            .into();
        }
    }

    pub(crate) fn present_spec(&self, listed: &Listed, overlays: &Overlays) -> Value {
        self.spec(listed, &listed.service.spec, overlays)
    }

    pub(crate) fn previous_spec(&self, listed: &Listed, overlays: &Overlays) -> Option<Value> {
        let (spec, rollout) = (&listed.service.spec, &listed.service.rollout);
        let Some(record) = listed.undoable_record() else {
            return Some(self.spec(listed, &rollout.previous.as_ref()?.spec, overlays));
        };
        let changes = serde_json::from_str(&record.previous).ok()?;
        let mut previous = recorded(spec)?;
        patch(&mut previous, changes);
        self.renew_ids(listed, &mut previous);
        self.redact(&mut previous, "/TaskTemplate/ContainerSpec/Env");
        schema::service(&previous).ok()
    }

    pub(crate) fn created(&self, listed: &Listed) -> u64 {
        let recorded = listed
            .service
            .spec
            .policy
            .docker
            .as_ref()
            .map(|record| record.created);
        recorded
            .filter(|at| *at > 0)
            .unwrap_or(self.version(&listed.key).first)
    }

    pub fn show_service(&self, listed: &Listed, overlays: &Overlays) -> Value {
        let (version, mut spec) = (
            self.version(&listed.key),
            self.present_spec(listed, overlays),
        );
        if let Some(count) = listed.idle_count().and_then(|path| spec.pointer_mut(path)) {
            *count = 0.into();
        }
        let mut shown = json!({
            "ID": listed.id, "Version": {"Index": version.index},
            "CreatedAt": time(self.created(listed)), "UpdatedAt": time(version.last),
            "Endpoint": {"Spec": spec.get("EndpointSpec").unwrap_or(&json!({}))},
        });
        let vip = self
            .routes
            .services
            .get(&listed.key)
            .and_then(|route| route.vip.v4)
            .filter(|_| spec["EndpointSpec"]["Mode"] != "dnsrr");
        let vips = spec["TaskTemplate"]["Networks"].items().iter().filter_map(|network| {
            Some(json!({"NetworkID": network["Target"], "Addr": format!("{}/{}", vip?, VipRange::V4_PREFIX)}))
        });
        for (name, list) in [
            ("VirtualIPs", vips.collect()),
            ("Ports", derive::ports(&listed.service.spec)),
        ] {
            if !list.is_empty() {
                shown["Endpoint"][name] = list.into();
            }
        }
        let job = listed.service.is_job().then(|| json!({
            "JobIteration": {"Index": index_of(&listed.service.revision)}, "LastExecution": time(version.last),
        }));
        let parts = [
            ("Spec", Some(spec)),
            ("PreviousSpec", self.previous_spec(listed, overlays)),
            ("UpdateStatus", self.update_status(listed)),
            ("JobStatus", job),
        ];
        for (name, part) in parts {
            if let Some(part) = part {
                shown[name] = part;
            }
        }
        shown
    }

    /// Absent after an edit that replaces nothing: clients take `completed` for the end of their own change.
    pub(crate) fn update_status(&self, listed: &Listed) -> Option<Value> {
        let (service, version) = (&listed.service, self.version(&listed.key));
        let rollout = &service.rollout;
        let is_idle = service.spec.mode == Mode::Replicated && service.wanted_replicas() == 0;
        if rollout.previous.is_none() || service.is_job() || is_idle {
            return None;
        }
        let is_rollback = rollout.is_rollback
            || service
                .spec
                .policy
                .docker
                .as_ref()
                .is_some_and(|record| record.rollback);
        let (state, message) = match (is_rollback, rollout.paused, rollout.done) {
            (false, true, _) => ("paused", "update paused"),
            (false, _, true) => ("completed", "update completed"),
            (false, ..) => ("updating", "update in progress"),
            (true, true, _) => ("rollback_paused", "rollback paused"),
            (true, _, true) => ("rollback_completed", "rollback completed"),
            (true, ..) => ("rollback_started", "rollback in progress"),
        };
        let message = rollout.reason.as_ref().map_or_else(
            || message.to_owned(),
            |reason| format!("{message}: {reason}"),
        );
        let mut status =
            json!({"State": state, "StartedAt": time(version.last), "Message": message});
        if rollout.done {
            status["CompletedAt"] = time(version.completed?).into();
        }
        Some(status)
    }

    pub fn choose_services(&self, filters: &Filters) -> Outcome<Vec<Listed>> {
        filters.allow(&["id", "name", "label", "mode", "runtime"])?;
        let wanted = |listed: &Listed| {
            let mode = match (listed.service.spec.mode, listed.service.is_job()) {
                (Mode::Replicated, false) => "replicated",
                (Mode::Global, false) => "global",
                (Mode::Replicated, true) => "replicated-job",
                (Mode::Global, true) => "global-job",
            };
            filters.begins("id", &listed.id)
                && filters.begins("name", &listed.name)
                && filters.is("mode", mode)
                && filters.is("runtime", "container")
                && has_labels(listed, filters)
        };
        Ok(self.services().filter(wanted).collect())
    }

    pub fn list_services(&self, services: &[Listed], with_status: bool) -> Value {
        let overlays = self.overlays();
        let mut counts: BTreeMap<&ServiceKey, [u32; 2]> = BTreeMap::new();
        for task in self.tasks(if with_status { services } else { &[] }) {
            let [running, completed] = counts.entry(&task.listed.key).or_default();
            *running += u32::from(task.state == "running");
            *completed += u32::from(
                task.state == "complete" && task.is_up_to_date() && task.listed.service.is_job(),
            );
        }
        let shown = services.iter().map(|listed| {
            let mut shown = self.show_service(listed, &overlays);
            let [running, completed] = counts.get(&listed.key).copied().unwrap_or_default();
            let desired = match (listed.service.spec.mode, &listed.service.spec.job) {
                (Mode::Replicated, None) => listed.service.wanted_replicas(),
                (Mode::Replicated, Some(job)) => job.at_once(),
                (Mode::Global, None) => self.outlooks.get(&listed.key).map_or(running, |outlook| outlook.wanted),
                (Mode::Global, Some(_)) => running,
            };
            if with_status {
                shown["ServiceStatus"] = json!({"RunningTasks": running, "DesiredTasks": desired, "CompletedTasks": completed});
            }
            shown
        });
        shown.collect()
    }
}

pub(crate) fn has_labels(listed: &Listed, filters: &Filters) -> bool {
    filters.get("label").is_empty() || filters.labels("label", &listed.labels())
}
