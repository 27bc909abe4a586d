//! Tries a stack that still runs on Swarm: its objects pass the same translation as in a deploy, into a copy of the state.

use std::collections::BTreeSet;
use std::sync::Arc;

use data_encoding::BASE64;
use dunlin_api::{ItemRequest, StackCheck, op};
use dunlin_base::handle::Unanswered;
use dunlin_base::{Answer, Call, Caller, Failure};
use dunlin_core::data::adoption::may_run;
use dunlin_core::risks::{Assessment, Before as _};
use dunlin_state::desired::{Command, NewItem, preview};
use dunlin_state::model::{DockerRecord, ItemKey, ItemKind, RiskKind};
use dunlin_swarm::{Change, Cluster, Found, Json, conflict, find_overlay};
use serde_json::{Value, json};

use crate::engine::entries;
use crate::exchange::not_found;
use crate::{Docker, volumes};

struct Trial<'a> {
    front: &'a Docker,
    caller: &'a Caller,
    stack: &'a str,
    cluster: Cluster,
    report: StackCheck,
}

fn stack_of(spec: &Value) -> &str {
    spec["Labels"][DockerRecord::STACK].text()
}

fn networks_of(service: &Value) -> impl Iterator<Item = &str> {
    service["Spec"]["TaskTemplate"]["Networks"]
        .items()
        .iter()
        .map(|one| one["Target"].text())
}

pub async fn check(front: &Docker, call: Call<op::CheckStack>) -> Answer<StackCheck> {
    let (caller, stack) = (&call.caller, call.target.as_str());
    // A local user has only the role of its node.
    if !matches!(
        &*front
            .services
            .engine
            .ask(dunlin_base::nodes::own_role)
            .await?,
        "admin" | "operator"
    ) {
        return Err(front
            .services
            .engine
            .not_allowed("service".to_owned())
            .await
            .into());
    }
    let all = front.get("/services").await.map_err(|_worker| {
        conflict(format!(
            "the engine of {} manages no Swarm",
            front.services.name
        ))
        .with_hint("run this on a manager")
    })?;
    let (own, others): (Vec<_>, Vec<_>) = entries(all)
        .into_iter()
        .partition(|one| stack_of(&one["Spec"]) == stack);
    if own.is_empty() {
        return Err(not_found(format!("the Swarm has no stack '{stack}'")));
    }
    let mut trial = Trial {
        front,
        caller,
        stack,
        cluster: front.look(caller).await?,
        report: StackCheck::default(),
    };
    trial.nodes().await?;
    let mut specs = Vec::from_iter(own.iter().map(|one| one["Spec"].clone()));
    for id in BTreeSet::from_iter(own.iter().flat_map(networks_of)) {
        let network = front.get(&format!("/networks/{id}")).await?;
        trial.network(&network, &others);
        let attached = specs
            .iter_mut()
            .filter_map(|spec| spec.pointer_mut("/TaskTemplate/Networks")?.as_array_mut())
            .flatten();
        attached
            .filter(|one| one["Target"] == id)
            .for_each(|one| one["Target"] = network["Name"].clone());
    }
    for (kind, word) in [(ItemKind::Secret, "Secret"), (ItemKind::Config, "Config")] {
        let files = specs
            .iter()
            .flat_map(|spec| spec["TaskTemplate"]["ContainerSpec"][format!("{word}s")].items());
        for id in BTreeSet::from_iter(files.map(|file| file[format!("{word}ID")].text())) {
            trial.item(
                kind,
                front.get(&format!("/{kind}s/{id}")).await?["Spec"].take(),
            );
        }
    }
    for spec in &specs {
        let tried = trial.service(spec).await;
        trial.note(spec["Name"].text(), tried);
    }
    Ok(trial.report)
}

impl Trial<'_> {
    fn note(&mut self, name: &str, result: Answer<()>) {
        self.report.obstacles.extend(
            result
                .err()
                .map(|Failure(error)| format!("{name}: {error}")),
        );
    }

    fn write(&mut self, command: Command) -> Answer<()> {
        self.cluster.desired =
            Arc::new(preview(&self.cluster.desired, &[command]).map_err(Unanswered::from)?);
        Ok(())
    }

    fn store(&mut self, kind: ItemKind, (item, request): (ItemKey, ItemRequest)) -> Answer<()> {
        let stored = BASE64
            .decode(request.value.as_bytes())
            .unwrap_or_default()
            .into();
        self.write(Command::PutItem {
            kind,
            item,
            new: NewItem {
                stored,
                boxes: Default::default(),
                labels: request.labels,
                existing: None,
            },
        })
    }

    /// The volumes on a host without Dunlin would not be found.
    async fn nodes(&mut self) -> Answer<()> {
        for node in entries(self.front.get("/nodes").await?) {
            let (name, address) = (
                node["Description"]["Hostname"].text(),
                node["Status"]["Addr"].text(),
            );
            let mut reports = self
                .cluster
                .members
                .values()
                .filter(|member| member.is_up())
                .map(|member| &member.register.report);
            if !reports.any(|report| {
                report.facts.engine.is_some()
                    && (report.name.eq_ignore_ascii_case(name)
                        || report
                            .address
                            .is_some_and(|own| own.ip().to_string() == address))
            }) {
                self.report.obstacles.push(format!("Swarm's node {name} ({address}) may have data, and no node of the cluster answers under its name or address; join it, or remove it from the Swarm"));
            }
        }
        Ok(())
    }

    fn network(&mut self, network: &Value, others: &[Value]) {
        let name = network["Name"].text();
        let beside = others.iter().filter(|other| {
            network["Driver"] != "host" && networks_of(other).any(|id| network["Id"] == id)
        });
        let beside = BTreeSet::from_iter(beside.map(|other| {
            Some(stack_of(&other["Spec"]))
                .filter(|stack| !stack.is_empty())
                .unwrap_or(other["Spec"]["Name"].text())
        }));
        if !beside.is_empty() {
            self.report.notes.push(format!("move it together with {}: the network {name} does not reach from Swarm into the cluster", Vec::from_iter(beside).join(", ")));
        }
        if find_overlay(&self.cluster.overlays(), name).is_ok() {
            return;
        }
        let flag = match network["Attachable"] == true {
            true => " --attachable",
            false => "",
        };
        match stack_of(network) {
            "" => self.report.obstacles.push(format!("the cluster lacks the network {name}; run `docker network create -d overlay{flag} {name}` against Dunlin's socket")),
            other if other != self.stack => self.report.notes.push(format!("deploy {other} first, which creates the network {name}")),
            _ => {}
        }
        // Swarm adds the number of the overlay, and chooses a subnet unless the file does.
        let mut spec = network.clone();
        let options = network["Options"]
            .pairs()
            .into_iter()
            .filter(|(option, _)| !option.ends_with(".vxlanid_list"));
        spec.set(&["Options"], Value::from_iter(options));
        spec.set(&["IPAM"], Value::Null);
        let created = self
            .cluster
            .create_overlay(&spec)
            .map_err(Failure)
            .and_then(|record| self.store(ItemKind::Config, record));
        self.note(name, created);
    }

    fn item(&mut self, kind: ItemKind, mut spec: Value) {
        let name = spec["Name"].text().to_owned();
        if self.cluster.item(kind, &name).is_ok() {
            return;
        }
        if stack_of(&spec).is_empty() {
            self.report.obstacles.push(format!("the cluster lacks the {kind} {name}; run `docker {kind} create {name} FILE` against Dunlin's socket"));
        }
        // Swarm does not give secrets back.
        let any = json!(BASE64.encode(&[0; 64]));
        if kind == ItemKind::Secret {
            spec.set(&["Data"], any.clone());
        }
        // Its stand-in keeps the services from being refused for the same fault.
        for spec in [spec, json!({"Name": name, "Data": any})] {
            match self
                .cluster
                .create_item(kind, &spec)
                .map_err(Failure)
                .and_then(|item| self.store(kind, item))
            {
                Ok(()) => break,
                failed => self.note(&name, failed),
            }
        }
    }

    async fn service(&mut self, spec: &Value) -> Answer<()> {
        let (context, name) = (&self.front.services, spec["Name"].text());
        let id = dunlin_swarm::id_of(name);
        let change = Change::Create { id };
        let first = self.cluster.plan(&change, spec, &Found::default())?;
        let found = volumes::find(self.front, &first.unknown_volumes).await?;
        let plan = self.cluster.plan(&change, spec, &found)?;
        let mut notes = plan.warnings;
        for one in plan.request.services {
            let command = Command::Deploy {
                service: one.service.clone(),
                spec: Box::new(one.spec.clone()),
                replicas: one.replicas,
            };
            let asked = vec![command.clone()];
            for completed in context.engine.ask(|engine| engine.completed(asked)).await? {
                self.write(completed)?;
            }
            notes.extend(
                context
                    .engine
                    .admit(self.caller, std::slice::from_ref(&command), true)
                    .await?
                    .notes,
            );
            if !context
                .engine
                .ask(move |engine| {
                    engine
                        .reachable()
                        .any(|node| may_run(engine, (&one.service, &one.spec), node.node))
                })
                .await?
            {
                return Err(conflict("no node meets its constraints; give the nodes the names, roles and labels that they have in the Swarm").into());
            }
            let mut risks = Assessment::default();
            notes.extend(
                dunlin_data::adoption::plan(context, self.caller, vec![command], &mut risks)
                    .await?
                    .iter()
                    .map(ToString::to_string),
            );
            // Swarm's containers still write, as they should.
            let left = risks
                .refused
                .into_iter()
                .filter(|risk| risk.kind != RiskKind::SharedData);
            self.report.obstacles.extend(left.map(|risk| {
                format!(
                    "{name}: {}; {}, or add the label dunlin.accept={}",
                    risk.message,
                    risk.fix,
                    risk.name()
                )
            }));
        }
        self.report
            .notes
            .extend(notes.iter().map(|note| format!("{name}: {note}")));
        Ok(())
    }
}
