//! Swarm's specification of a service in Dunlin's terms.

mod container;
mod mounts;

use std::collections::{BTreeMap, BTreeSet};

use dunlin_api::ErrorBody;
use dunlin_compose::stack::{self, DYNAMIC_PORTS, role_constraint};
use dunlin_state::desired::MAX_REPLICAS;
use dunlin_state::model::{
    Constraint, ConstraintOp, ContainerOptions, DeviceRequest, DockerRecord, EndpointMode,
    FailureAction, Job, Mode, Network, NetworkMode, NetworkOptions, NodeId, PortSpec, Protocol,
    Publication, PublishMode, Resources, RestartCondition, RestartPolicy, RuntimeKind, ServiceKey,
    ServiceSpec, SpreadRule, UpdateOrder, UpdatePolicy,
};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::json::{Json, NANOS_PER_MS};
use crate::networks::{Overlays, find_overlay};
use crate::nodes::ARCHITECTURES;
use crate::{invalid, schema};

/// What a translation depends on, besides the specification.
#[derive(Clone, Copy)]
pub(crate) struct Setting<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) overlays: &'a Overlays,
    pub(crate) key: &'a ServiceKey,
    pub(crate) id: &'a str,
    /// Ports and volumes that were chosen for the service stay.
    pub(crate) present: &'a ServiceSpec,
    /// The nodes whose engines have a volume, by its name.
    pub(crate) engine_volumes: &'a BTreeMap<String, Vec<NodeId>>,
    /// Those of them that the cluster can take over.
    pub(crate) adoptable: &'a BTreeSet<String>,
    /// Whether the service is Swarm's, and not that of a Compose file or of manifests.
    pub(crate) is_of_swarm: bool,
}

/// Goes on after a fault, because an update is refused only for the faults that it adds.
pub(crate) struct Translation<'a> {
    setting: Setting<'a>,
    options: ContainerOptions,
    pub(crate) spec: ServiceSpec,
    pub(crate) faults: Vec<ErrorBody>,
    pub(crate) warnings: Vec<String>,
    /// Volumes that the cluster lacks, and that engines have not been asked for.
    pub(crate) unknown_volumes: BTreeSet<String>,
}

fn millis(nanos: &Value) -> u64 {
    nanos.number().div_ceil(NANOS_PER_MS)
}

pub(crate) fn count(number: &Value) -> u32 {
    number.number().try_into().unwrap_or(u32::MAX)
}

pub(crate) fn architecture(name: &str) -> &str {
    ARCHITECTURES
        .iter()
        .find(|(of_kernel, _)| *of_kernel == name)
        .map_or(name, |(_, arch)| arch)
}

impl<'a> Translation<'a> {
    pub(crate) fn of(sent: &Value, setting: Setting<'a>) -> Self {
        let mut sent = sent.clone();
        schema::insert_defaults(&mut sent);
        let task = &sent["TaskTemplate"];
        let spec = ServiceSpec {
            runtime: RuntimeKind::Docker,
            restart: restart(&task["RestartPolicy"]),
            update: update(&sent["UpdateConfig"]),
            rollback: Some(update(&sent["RollbackConfig"])),
            edition: (task["ForceUpdate"] != 0)
                .then(|| format!("{}{}", DockerRecord::FORCED, task["ForceUpdate"])),
            ..ServiceSpec::default()
        };
        let mut this = Self {
            setting,
            options: ContainerOptions::default(),
            spec,
            faults: Vec::new(),
            warnings: Vec::new(),
            unknown_volumes: BTreeSet::new(),
        };
        this.mode(&sent["Mode"]);
        this.container(&sent);
        this.resources(&task["Resources"]);
        this.placement(&task["Placement"]);
        this.mounts(&sent);
        this.files(&task["ContainerSpec"]);
        this.networks(&sent);
        this.ports(&sent["EndpointSpec"]);
        this.routes(&sent["Labels"]);
        this.spec.container = Some(Box::new(std::mem::take(&mut this.options)));
        let mut labels = this.spec.labels.clone();
        labels.extend(sent["Labels"].pairs());
        this.warnings
            .extend(stack::ignored_labels(&sent["Labels"].pairs()));
        if let Err(fault) = stack::apply_labels(&labels, &mut this.spec) {
            this.refuse("Labels", fault);
        }
        this
    }

    fn refuse(&mut self, field: &str, why: impl std::fmt::Display) {
        self.faults.push(invalid(format!("{field}: {why}")));
    }

    fn mode(&mut self, mode: &Value) {
        if mode["Global"].is_object() || mode["GlobalJob"].is_object() {
            self.spec.mode = Mode::Global;
        }
        let job = stack::job(&self.spec.restart);
        let job = match mode.get("ReplicatedJob") {
            Some(sizes) => Some(Job {
                completions: count(&sizes["TotalCompletions"]),
                parallelism: count(&sizes["MaxConcurrent"]),
                ..job
            }),
            None => mode.get("GlobalJob").map(|_| job),
        };
        self.spec.job = job.map(Box::new);
    }

    fn resources(&mut self, resources: &Value) {
        let amounts = |sent: &Value| Resources {
            cpu_millis: millis(&sent["NanoCPUs"]),
            memory: sent["MemoryBytes"].number(),
            disk: 0,
        };
        self.spec.limit = amounts(&resources["Limits"]);
        self.spec.reservation = amounts(&resources["Reservations"]);
        self.options.pids_limit = resources["Limits"]["Pids"].as_i64();
        for generic in resources["Reservations"]["GenericResources"].items() {
            let (kind, number) = (
                generic["DiscreteResourceSpec"]["Kind"].text(),
                &generic["DiscreteResourceSpec"]["Value"],
            );
            if kind.to_ascii_lowercase().contains("gpu") {
                let capabilities = vec!["gpu".to_owned()];
                self.options.reserved_devices.push(DeviceRequest {
                    capabilities,
                    count: number.as_i64(),
                    ..DeviceRequest::default()
                });
            } else {
                self.refuse(
                    "TaskTemplate.Resources.Reservations.GenericResources",
                    format!("Dunlin counts only GPUs, not '{kind}'; use a label and a constraint"),
                );
            }
        }
    }

    fn placement(&mut self, placement: &Value) {
        for text in placement["Constraints"].texts() {
            match constraint(&text) {
                Ok(constraint) => self.spec.placement.constraints.push(constraint),
                Err(why) => self.refuse(
                    "TaskTemplate.Placement.Constraints",
                    format!("'{text}': {why}"),
                ),
            }
        }
        for preference in placement["Preferences"].items() {
            match preference["Spread"]["SpreadDescriptor"].text() {
                key if Constraint::is_known_key(key) => {
                    self.spec.placement.spread.push(SpreadRule::over(key))
                }
                key => self.warnings.push(format!(
                    "spreading over '{key}' has no effect; name node.labels.KEY"
                )),
            }
        }
        self.spec.placement.max_per_node = placement.get("MaxReplicas").map(count);
    }

    fn networks(&mut self, sent: &Value) {
        const FIELD: &str = "TaskTemplate.Networks";
        let Setting { key, overlays, .. } = self.setting;
        let attachments = sent["TaskTemplate"]["Networks"].items();
        let aliases = attachments
            .iter()
            .flat_map(|attachment| attachment["Aliases"].texts());
        self.spec.traffic.names = aliases
            .chain([sent["Name"].text().to_owned()])
            .filter(|name| name != key.name())
            .collect();
        for attachment in attachments {
            let Ok(overlay) =
                find_overlay(overlays, attachment["Target"].text()).map_err(|fault| {
                    self.faults
                        .push(fault.with_hint("services use overlay networks, or `host`"))
                })
            else {
                continue;
            };
            let network = match overlay.full.split_once('/') {
                Some((owner, name)) if owner == "*" || owner == key.namespace() => {
                    Network::new(name, owner == "*").ok()
                }
                None if overlay.full == "host" && attachments.len() == 1 => {
                    return self.options.network_mode = Some(NetworkMode::Host);
                }
                _ => None,
            };
            let Some(network) = network else {
                return self.refuse(FIELD, format!("this service cannot join {}; `docker network create -d overlay` makes a network for all stacks", overlay.name));
            };
            if overlay.options != NetworkOptions::default() {
                self.options
                    .network_options
                    .insert(network.to_string(), overlay.options.clone());
            }
            self.spec.networks.insert(network);
        }
    }

    fn ports(&mut self, endpoint: &Value) {
        const FIELD: &str = "EndpointSpec.Ports";
        self.spec.traffic.endpoint_mode =
            (endpoint["Mode"] == "dnsrr").then_some(EndpointMode::Dnsrr);
        for sent in endpoint["Ports"].items() {
            let numbers =
                ["TargetPort", "PublishedPort"].map(|name| u16::try_from(sent[name].number()));
            let [Ok(target @ 1..), Ok(asked)] = numbers else {
                return self.refuse(FIELD, "ports are 1 to 65535");
            };
            let protocol = if sent["Protocol"] == "udp" {
                Protocol::Udp
            } else {
                Protocol::Tcp
            };
            let publish_mode = if sent["PublishMode"] == "host" {
                PublishMode::Host
            } else {
                PublishMode::Ingress
            };
            let Some(port) = Some(asked)
                .filter(|asked| *asked > 0)
                .or_else(|| self.free_port(target, endpoint))
            else {
                return self.refuse(FIELD, "no port from 30000 to 32767 is free; name one");
            };
            match self
                .spec
                .ports
                .iter_mut()
                .find(|known| (known.target, known.protocol) == (target, protocol))
            {
                None => self.spec.ports.push(PortSpec {
                    target,
                    published: Some(port),
                    protocol,
                    publish_mode,
                    ..PortSpec::default()
                }),
                Some(known) if [known.publish_mode, publish_mode] == [PublishMode::Ingress; 2] => {
                    known.also.push(Publication {
                        port,
                        host_ip: None,
                    })
                }
                Some(_) => self.refuse(
                    FIELD,
                    format!(
                        "port {target} can be published more than once only in the mode 'ingress'"
                    ),
                ),
            }
        }
    }

    fn free_port(&self, target: u16, endpoint: &Value) -> Option<u16> {
        let Setting {
            cluster, present, ..
        } = self.setting;
        let numbers = |port: &PortSpec| {
            port.publications()
                .map(|place| place.port)
                .collect::<Vec<_>>()
        };
        let taken: BTreeSet<u16> = cluster
            .desired
            .services
            .values()
            .flat_map(|service| &service.spec.ports)
            .flat_map(numbers)
            .collect();
        let kept = present
            .ports
            .iter()
            .filter(|port| port.target == target)
            .flat_map(numbers);
        let mut free = kept
            .filter(|port| DYNAMIC_PORTS.contains(port))
            .chain(DYNAMIC_PORTS.filter(|port| !taken.contains(port)));
        let own: BTreeSet<u16> = self.spec.ports.iter().flat_map(numbers).collect();
        free.find(|port| {
            !own.contains(port)
                && endpoint["Ports"]
                    .items()
                    .iter()
                    .all(|sent| sent["PublishedPort"] != *port)
        })
    }

    /// Traefik's labels are on the service in Swarm, and on its containers in Compose.
    fn routes(&mut self, labels: &Value) {
        let Setting { cluster, key, .. } = self.setting;
        let mut labelled = self.spec.clone();
        labelled.labels.extend(labels.pairs());
        let borrows = labelled
            .labels
            .keys()
            .any(|name| name.ends_with(".middlewares"));
        let others = cluster
            .services()
            .take_while(|_| borrows)
            .filter(|other| other.key != *key)
            .map(|other| {
                let mut spec = ServiceSpec::clone(&other.service.spec);
                spec.labels.extend(other.labels().pairs());
                (other.key, spec)
            });
        let (routes, notes) =
            dunlin_compose::routes_of(key, &labelled, &others.collect::<Vec<_>>());
        if self.setting.is_of_swarm && !stack::wants_routes(&labelled.labels, self.setting.present)
        {
            let first = routes
                .first()
                .filter(|_| !labelled.labels.contains_key(DockerRecord::PROXY));
            return self
                .warnings
                .extend(first.map(|route| stack::unrouted_note(&route.host)));
        }
        self.spec.traffic.http = routes;
        self.warnings.extend(
            notes
                .iter()
                .map(|note| format!("Dunlin's HTTP proxy: {note}")),
        );
    }
}

fn constraint(text: &str) -> Result<Constraint, String> {
    let read = text.parse::<Constraint>().map_err(|fault| fault.text)?;
    let (key, op, value) = (
        read.key().to_ascii_lowercase(),
        read.op(),
        read.value().to_ascii_lowercase(),
    );
    match (key.as_str(), op, value.as_str()) {
        ("node.role", ConstraintOp::Equal | ConstraintOp::NotEqual, "manager" | "worker") => Ok(
            role_constraint((value == "manager") == (op == ConstraintOp::Equal)),
        ),
        ("node.role", ..) => Err("the roles are 'manager' and 'worker'".to_owned()),
        ("node.platform.arch", ..) => Ok(Constraint::new(key, op, architecture(&value))),
        _ if Constraint::is_known_key(read.key()) => Ok(read),
        _ => Err(
            "Dunlin does not know this key; give nodes a label, and name node.labels.KEY"
                .to_owned(),
        ),
    }
}

fn restart(sent: &Value) -> RestartPolicy {
    let max_attempts = Some(count(&sent["MaxAttempts"])).filter(|most| *most > 0);
    let condition = match sent["Condition"].text() {
        "none" => RestartCondition::Never,
        "on-failure" => RestartCondition::OnFailure,
        _ => RestartCondition::Any,
    };
    stack::restart(
        condition,
        millis(&sent["Delay"]),
        max_attempts,
        millis(&sent["Window"]),
    )
}

fn update(sent: &Value) -> UpdatePolicy {
    UpdatePolicy {
        parallelism: Some(count(&sent["Parallelism"]))
            .filter(|slots| *slots > 0)
            .unwrap_or(MAX_REPLICAS),
        delay_ms: millis(&sent["Delay"]),
        order: if sent["Order"] == "start-first" {
            UpdateOrder::StartFirst
        } else {
            UpdateOrder::StopFirst
        },
        monitor_ms: millis(&sent["Monitor"]),
        max_failure_permille: (sent["MaxFailureRatio"].as_f64().unwrap_or(0.0) * 1e3).round()
            as u32,
        failure_action: match sent["FailureAction"].text() {
            "continue" => FailureAction::Continue,
            "rollback" => FailureAction::Rollback,
            _ => FailureAction::Pause,
        },
    }
}
