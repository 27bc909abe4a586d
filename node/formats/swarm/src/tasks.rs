//! Converts claims to Swarm tasks. A task is one attempt to run a replica.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::desired::Service;
use dunlin_state::model::{
    Claim, Health, Mode, NodeId, Phase, Phrase, RunId, ServiceKey, ServiceSpec, Slot, SlotId,
    VipRange,
};
use serde_json::{Value, json};

use crate::cluster::{Cluster, Listed, Member, find};
use crate::filters::Filters;
use crate::json::{Json, id_of, index_of, time};
use crate::networks::{Overlay, Overlays};
use crate::services::has_labels;
use crate::{Outcome, derive};

#[derive(Clone)]
pub struct Task<'a> {
    pub listed: &'a Listed,
    /// For a job, a slot of one of its runs.
    pub slot: SlotId,
    pub node: Option<NodeId>,
    /// Only the attempt that has the claim's container has it.
    pub claim: Option<&'a Claim>,
    pub(crate) epoch: u64,
    pub(crate) attempt: u32,
    pub(crate) state: &'static str,
    pub(crate) exit: Option<i32>,
    /// When it got its state.
    pub(crate) at: u64,
    revision: &'a str,
    is_wanted: bool,
    error: Option<String>,
}

impl<'a> Task<'a> {
    pub(crate) fn new(listed: &'a Listed, slot: SlotId, at: u64) -> Self {
        let node = match slot.slot {
            Slot::Node(node) => Some(node),
            Slot::Replica(_) => None,
        };
        Self {
            listed,
            slot,
            node,
            claim: None,
            epoch: 1,
            attempt: 0,
            state: "pending",
            exit: None,
            at,
            revision: &listed.service.revision,
            is_wanted: true,
            error: None,
        }
    }

    pub fn id(&self) -> String {
        id_of(format!(
            "{} {} {} {}",
            self.listed.id, self.slot, self.epoch, self.attempt
        ))
    }

    /// Also the name of its container.
    pub fn name(&self) -> String {
        match self.slot.slot {
            Slot::Replica(index) => format!(
                "{}.{}.{}",
                self.listed.name,
                u64::from(index) + u64::from(!self.listed.service.is_job()),
                self.id()
            ),
            Slot::Node(node) => format!("{}.{node}.{}", self.listed.name, self.id()),
        }
    }

    /// The container's id: all its digits, or the first twelve if the claim has no more.
    pub fn container(&self) -> Option<&'a str> {
        let id = self
            .claim?
            .container
            .as_deref()
            .or(self.claim?.workload.as_deref())?;
        (id.len() >= 12 && id.bytes().all(|digit| digit.is_ascii_hexdigit())).then_some(id)
    }

    pub fn spec(&self) -> &'a ServiceSpec {
        let service = &self.listed.service;
        service.spec_of(self.revision).unwrap_or(&service.spec)
    }

    pub(crate) fn is_up_to_date(&self) -> bool {
        self.revision == self.listed.service.revision
            && self.claim.is_none_or(|claim| !claim.leaving)
    }

    fn desired_state(&self) -> &'static str {
        match (self.listed.service.is_job(), self.is_wanted, self.state) {
            (true, true, _) | (true, _, "complete") => "complete",
            (_, true, "ready") => "ready",
            (_, true, _) => "running",
            (_, false, _) => "shutdown",
        }
    }

    fn ended(self, exit: Option<i32>, message: Option<&String>) -> Self {
        let (state, error) = match (exit, message.filter(|text| !Phrase::Exited.is_in(text))) {
            (Some(0), None) => ("complete", None),
            (Some(code), None) => ("failed", Some(format!("task: non-zero exit ({code})"))),
            (_, message) => ("failed", message.cloned()),
        };
        Self {
            state,
            error,
            exit,
            is_wanted: false,
            ..self
        }
    }
}

/// The attempts of a claim, newest first.
pub(crate) fn attempts<'a>(listed: &'a Listed, member: &Member, claim: &'a Claim) -> Vec<Task<'a>> {
    let at = claim.history.last().map_or(claim.since, |change| change.at);
    let is_surplus = matches!(claim.slot.slot, Slot::Replica(index) if index >= listed.service.replicas && !listed.service.is_job());
    let bare = Task {
        node: Some(member.register.node),
        epoch: claim.epoch,
        attempt: claim.restarts,
        revision: &claim.revision,
        is_wanted: listed.service.running && !is_surplus,
        ..Task::new(listed, claim.slot.clone(), at)
    };
    let mut tasks = present(&bare, member, claim);
    tasks.extend(earlier(&bare, claim));
    tasks
}

fn present<'a>(bare: &Task<'a>, member: &Member, claim: &'a Claim) -> Vec<Task<'a>> {
    let (own, message) = (
        Task {
            claim: Some(claim),
            ..bare.clone()
        },
        claim.message.as_ref(),
    );
    let ended = || {
        own.clone()
            .ended(claim.last_exit.as_ref().map(|exit| exit.code), message)
    };
    match claim.phase {
        Phase::Completed => vec![own.clone().ended(Some(0), None)],
        Phase::Failed => vec![ended()],
        _ if !member.is_up() => vec![Task {
            state: "orphaned",
            is_wanted: false,
            error: Some("its node is down".to_owned()),
            ..own
        }],
        Phase::Claimed => vec![Task {
            state: "assigned",
            error: message.cloned(),
            ..bare.clone()
        }],
        Phase::Preparing => vec![Task {
            state: "preparing",
            ..bare.clone()
        }],
        Phase::Starting => vec![Task {
            state: "starting",
            ..bare.clone()
        }],
        Phase::Running => {
            let is_well = claim.health.is_none_or(|health| health == Health::Healthy);
            let error = message
                .filter(|_| {
                    claim.failed_update.is_some() || claim.health == Some(Health::Unhealthy)
                })
                .cloned();
            vec![Task {
                state: if is_well { "running" } else { "starting" },
                error,
                ..own
            }]
        }
        Phase::Stopping => vec![Task {
            state: "running",
            is_wanted: false,
            ..own
        }],
        Phase::BackOff | Phase::CrashLoop => vec![
            Task {
                state: "ready",
                attempt: claim.restarts.saturating_add(1),
                ..bare.clone()
            },
            ended(),
        ],
    }
}

fn earlier<'a>(bare: &Task<'a>, claim: &'a Claim) -> Vec<Task<'a>> {
    let (listed, mut tasks) = (bare.listed, Vec::new());
    let is_over = |phase: Phase| {
        matches!(phase, Phase::BackOff | Phase::CrashLoop | Phase::Stopping) || phase.has_ended()
    };
    let ends = claim
        .history
        .windows(2)
        .rev()
        .filter(|pair| is_over(pair[0].phase) && !is_over(pair[1].phase));
    for (attempt, end) in (0..claim.restarts).rev().zip(ends.map(|pair| &pair[0])) {
        let revision = match attempt < claim.updated_at_restart.unwrap_or(0) {
            true => listed
                .service
                .rollout
                .previous
                .as_ref()
                .map_or("", |previous| &previous.revision),
            false => &claim.revision,
        };
        let task = Task {
            attempt,
            revision,
            at: end.at,
            state: "shutdown",
            is_wanted: false,
            ..bare.clone()
        };
        tasks.push(if end.phase == Phase::Stopping {
            task
        } else {
            task.ended(end.exit, None)
        });
    }
    tasks
}

impl Cluster {
    pub fn tasks<'a>(&'a self, services: &'a [Listed]) -> Vec<Task<'a>> {
        let mut owners: BTreeMap<&ServiceKey, (&Listed, &Service)> = services
            .iter()
            .map(|one| (&one.key, (one, &one.service)))
            .collect();
        for (key, run) in &self.desired.services {
            let job = run
                .jobs
                .run
                .as_ref()
                .and_then(|run| owners.get(&run.job))
                .filter(|(_, job)| job.is_job());
            if let Some((job, _)) = job.copied() {
                owners.insert(key, (job, run));
            }
        }
        let mut tasks = Vec::new();
        // For each slot, whether a node holds it, and its highest epoch.
        let mut slots: BTreeMap<&SlotId, (bool, u64)> = BTreeMap::new();
        for member in self.members.values() {
            for claim in &member.register.report.claims {
                if let Some((listed, _)) = owners.get(&claim.slot.service) {
                    tasks.extend(attempts(listed, member, claim));
                    let (is_held, epoch) = slots.entry(&claim.slot).or_default();
                    (*is_held, *epoch) = (
                        *is_held || member.is_up() || claim.phase == Phase::Completed,
                        claim.epoch.max(*epoch),
                    );
                }
            }
        }
        for (key, (listed, service)) in owners {
            for task in self.expected(listed, key, service) {
                if let (false, epoch) = slots.get(&task.slot).copied().unwrap_or_default() {
                    tasks.push(Task {
                        epoch: epoch.saturating_add(1),
                        ..task
                    });
                }
            }
        }
        tasks
    }

    /// The tasks of slots, in case they have no claim: those that wait, and those whose end is on record.
    fn expected<'a>(
        &self,
        listed: &'a Listed,
        key: &ServiceKey,
        service: &Service,
    ) -> Vec<Task<'a>> {
        let task = |key: &ServiceKey, slot| {
            Task::new(
                listed,
                SlotId {
                    service: key.clone(),
                    slot,
                },
                self.version(&listed.key).last,
            )
        };
        let done =
            |key: &ServiceKey, index: &u32| task(key, Slot::Replica(*index)).ended(Some(0), None);
        if service.is_job() {
            let run = RunId::Revision(service.revision.clone());
            let recorded = run.service(key).zip(service.jobs.runs.get(&run));
            return recorded
                .iter()
                .flat_map(|(key, run)| run.done.iter().map(move |index| done(key, index)))
                .collect();
        }
        let (outlook, closed) = (self.outlooks.get(key), service.closed_slots());
        if service.spec.mode == Mode::Global {
            let nodes = outlook
                .iter()
                .filter(|_| service.running)
                .flat_map(|outlook| &outlook.fitting);
            return nodes.map(|node| task(key, Slot::Node(*node))).collect();
        }
        let open = (0..service.wanted_replicas()).filter(|index| !closed.contains(index));
        let waiting = open.map(|index| Task {
            error: outlook.and_then(|outlook| outlook.cause.clone()),
            ..task(key, Slot::Replica(index))
        });
        waiting
            .chain(
                closed
                    .iter()
                    .filter(|_| service.jobs.run.is_none())
                    .map(|index| done(key, index)),
            )
            .collect()
    }

    /// The services and runs whose tasks depend on [`Self::outlooks`].
    pub fn unplaced(&self, services: &[Listed]) -> BTreeSet<ServiceKey> {
        let waiting = self
            .tasks(services)
            .into_iter()
            .filter(|task| task.state == "pending");
        let global = services
            .iter()
            .filter(|listed| listed.service.spec.mode == Mode::Global);
        let global = global.map(|listed| {
            listed
                .service
                .own_run()
                .and_then(|run| run.service(&listed.key))
                .unwrap_or_else(|| listed.key.clone())
        });
        waiting
            .map(|task| task.slot.service)
            .chain(global)
            .collect()
    }

    pub fn task<'a>(&'a self, services: &'a [Listed], text: &str) -> Outcome<Task<'a>> {
        let named = self
            .tasks(services)
            .into_iter()
            .map(|task| (task.id(), task.name(), task));
        Ok(find("task", text, named, |(id, name, _)| [id, name])?.2)
    }

    /// The services whose tasks a list may have.
    pub fn owners(&self, filters: &Filters) -> Outcome<Vec<Listed>> {
        filters.allow(&[
            "id",
            "name",
            "label",
            "service",
            "node",
            "desired-state",
            "_up-to-date",
            "runtime",
        ])?;
        let mut services: Vec<Listed> = match filters.get("service") {
            [] => self.services().collect(),
            named => named
                .iter()
                .map(|text| self.service(text))
                .collect::<Outcome<_>>()?,
        };
        services.retain(|listed| has_labels(listed, filters) && filters.is("runtime", "container"));
        Ok(services)
    }

    /// `removed` is the result of [`Self::removed_owners`].
    pub fn list_tasks(
        &self,
        services: &[Listed],
        removed: &[Listed],
        filters: &Filters,
    ) -> Outcome<Value> {
        let nodes = filters
            .get("node")
            .iter()
            .map(|text| Ok(Some(self.node(text)?.register.node)));
        let (nodes, overlays) = (nodes.collect::<Outcome<Vec<_>>>()?, self.overlays());
        let mut templates = BTreeMap::new();
        let mut shown = Vec::new();
        for mut task in self
            .tasks(services)
            .into_iter()
            .chain(self.ending_tasks(removed))
        {
            if !filters.get("_up-to-date").is_empty() && !task.is_up_to_date() {
                // The client waits only for the nodes of a global service that it sees a task of.
                if !task.is_wanted || matches!(task.slot.slot, Slot::Replica(_)) {
                    continue;
                }
                task = Task {
                    epoch: task.epoch,
                    attempt: task.attempt.saturating_add(1),
                    ..Task::new(task.listed, task.slot, task.at)
                };
            }
            if (nodes.is_empty() || nodes.contains(&task.node))
                && filters.is("desired-state", task.desired_state())
                && filters.any("id", |id| task.id().starts_with(id))
                && filters.any("name", |name| task.name().starts_with(name))
            {
                let template = templates
                    .entry((&task.listed.key, task.revision))
                    .or_insert_with(|| self.template(&task, &overlays));
                shown.push(self.show_task(&task, template.clone(), &overlays));
            }
        }
        Ok(shown.into())
    }

    pub fn template(&self, task: &Task<'_>, overlays: &Overlays) -> Value {
        self.spec(task.listed, task.spec(), overlays)["TaskTemplate"].take()
    }

    /// The task's address in each network, with its prefix length. Without an own address, this node's proxy has one.
    pub(crate) fn addresses<'o>(
        &self,
        task: &Task<'_>,
        overlays: &'o Overlays,
    ) -> Vec<(&'o Overlay, std::net::Ipv4Addr, u8)> {
        let Some(claim) = task.claim.filter(|claim| claim.workload.is_some()) else {
            return Vec::new();
        };
        let proxied = || {
            Some((
                self.routes
                    .services
                    .get(&task.slot.service)?
                    .replicas
                    .get(&task.slot.slot)?
                    .v4?,
                VipRange::V4_PREFIX,
            ))
        };
        let networks = task.spec().attachments(&task.slot.service).into_keys();
        let addresses = networks.filter_map(|full| {
            let own = claim
                .addresses
                .iter()
                .find(|own| own.segment.network() == full);
            let (ip, prefix) = own
                .map(|own| (own.ip, own.segment.subnet.prefix()))
                .or_else(proxied)?;
            Some((overlays.get(&full)?, ip, prefix))
        });
        addresses.collect()
    }

    pub fn show_task(&self, task: &Task<'_>, template: Value, overlays: &Overlays) -> Value {
        let mut ports = derive::ports(task.spec());
        ports
            .retain(|port| port["PublishMode"] == "host" && task.claim.is_some() && task.is_wanted);
        let attachments = self.addresses(task, overlays).into_iter().map(|(overlay, ip, prefix)| {
            let spec = json!({"Name": overlay.name, "Labels": overlay.spec["Labels"].pairs(), "Scope": "swarm"});
            json!({"Network": {"ID": overlay.id, "Spec": spec, "DriverState": {"Name": "overlay"}}, "Addresses": [format!("{ip}/{prefix}")]})
        });
        // Clients order the tasks of a slot by this time.
        let created = task
            .claim
            .and_then(|claim| claim.started_at)
            .unwrap_or(task.at.saturating_sub((!task.is_wanted).into()));
        let mut shown = json!({
            "ID": task.id(), "Version": {"Index": task.at}, "CreatedAt": time(created), "UpdatedAt": time(task.at),
            "Labels": {}, "ServiceID": task.listed.id, "DesiredState": task.desired_state(),
            "NetworksAttachments": attachments.collect::<Value>(),
            "Status": {"Timestamp": time(task.at), "State": task.state, "Message": task.state, "PortStatus": {"Ports": ports}},
        });
        shown["Spec"] = template;
        let is_job = task.listed.service.is_job();
        if let Slot::Replica(index) = task.slot.slot {
            // The client indexes an array with the slots of a job.
            shown["Slot"] = (u64::from(index) + u64::from(!is_job)).into();
        }
        if let Some(node) = task.node {
            shown["NodeID"] = node.to_string().into();
        }
        if let Some(error) = &task.error {
            shown["Status"]["Err"] = error.as_str().into();
        }
        if task.container().is_some() || task.exit.is_some() || task.state == "running" {
            let (id, code) = (task.container().unwrap_or_default(), task.exit.unwrap_or(0));
            shown["Status"]["ContainerStatus"] =
                json!({"ContainerID": id, "PID": 0, "ExitCode": code});
        }
        if is_job {
            shown["JobIteration"] = json!({"Index": index_of(task.revision)});
        }
        shown
    }
}
