//! `deploy`, and the older keys of the service that mean the same.

use std::collections::BTreeMap;

use dunlin_state::desired::MAX_REPLICAS;
use dunlin_state::model::{
    Constraint, ContainerOptions, DeviceRequest, EndpointMode, FailureAction, Mode, Placement,
    Resources, RestartCondition, RestartPolicy, ServiceSpec, UpdateOrder, UpdatePolicy,
};

use super::container::device_requests;
use super::fault::Position;
use super::generic;
use super::placement::{placement, roles};
use super::read::View;
use super::report::Report;
use super::suggest::closest;
use super::support::{
    DEPLOY, LIMITS, RESERVATIONS, RESOURCES, RESTART_POLICY, ROLLBACK_CONFIG, Section,
    UPDATE_CONFIG,
};
use crate::units::{bytes, cpu_millis, duration_ms};

/// The values of `mode`, each with whether it makes the service a job.
const MODES: &[(&str, (Mode, bool))] = &[
    ("replicated", (Mode::Replicated, false)),
    ("global", (Mode::Global, false)),
    ("replicated-job", (Mode::Replicated, true)),
    ("global-job", (Mode::Global, true)),
];

const ENDPOINT_MODES: &[(&str, EndpointMode)] =
    &[("vip", EndpointMode::Vip), ("dnsrr", EndpointMode::Dnsrr)];
const ORDERS: &[(&str, UpdateOrder)] = &[
    ("stop-first", UpdateOrder::StopFirst),
    ("start-first", UpdateOrder::StartFirst),
];

const ACTIONS: &[(&str, FailureAction)] = &[
    ("pause", FailureAction::Pause),
    ("continue", FailureAction::Continue),
    ("rollback", FailureAction::Rollback),
];

const CONDITIONS: &[(&str, RestartCondition)] = &[
    ("none", RestartCondition::Never),
    ("on-failure", RestartCondition::OnFailure),
    ("any", RestartCondition::Any),
    ("always", RestartCondition::Any),
    ("unless-stopped", RestartCondition::Any),
    ("no", RestartCondition::Never),
];

/// A value that the file may give in two places, which must then agree.
#[derive(Debug)]
pub(super) struct Once<T> {
    value: Option<(T, Position, String)>,
}

impl<T> Default for Once<T> {
    fn default() -> Self {
        Self { value: None }
    }
}

impl<T: PartialEq + Copy> Once<T> {
    /// Stores the value, or reports that it conflicts with the value from the other place.
    pub(super) fn set(&mut self, report: &mut Report, view: &View<'_>, value: Option<T>) {
        let Some(value) = value else {
            return;
        };
        match &self.value {
            None => self.value = Some((value, view.at(), view.path.clone())),
            Some((first, _, _)) if *first == value => {}
            Some((_, at, path)) => {
                let text = format!("{} and {path} differ", view.path);
                let related = (*at, "the other one is");
                report.error_related(view.at(), &view.path, text, related);
            }
        }
    }

    pub(super) fn get(&self) -> Option<T> {
        self.value.as_ref().map(|(value, _, _)| *value)
    }

    pub(super) fn place(&self) -> Option<(Position, &str)> {
        self.value
            .as_ref()
            .map(|(_, at, path)| (*at, path.as_str()))
    }
}

/// The restart settings that matter for jobs.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Restarts {
    pub(super) condition: Option<RestartCondition>,
    pub(super) max_attempts: Option<u32>,
    pub(super) delay_ms: Option<u64>,
}

/// All settings from `deploy` and its older equivalents.
#[derive(Debug, Default)]
pub(super) struct Deployment {
    pub(super) mode: Mode,
    pub(super) is_job: bool,
    pub(super) replicas: Once<u32>,
    pub(super) limit_cpu: Once<u64>,
    pub(super) limit_memory: Once<u64>,
    pub(super) reserved_cpu: Once<u64>,
    pub(super) reserved_memory: Once<u64>,
    pub(super) placement: Placement,
    pub(super) restart: Option<(RestartPolicy, Restarts)>,
    /// The restart condition as written in the file.
    pub(super) condition: Option<String>,
    /// Constraints on Swarm roles, which every node meets.
    pub(super) roles: Vec<String>,
    pub(super) pids: Once<i64>,
    pub(super) devices: Vec<DeviceRequest>,
    /// Node constraints derived from `generic_resources`.
    generic: Vec<Constraint>,
    endpoint_mode: Option<EndpointMode>,
    pub(super) update: Option<UpdatePolicy>,
    pauses_on_failure: bool,
    pub(super) rollback: Option<UpdatePolicy>,
    pub(super) labels: BTreeMap<String, String>,
}

impl Deployment {
    pub(super) fn read(&mut self, report: &mut Report, view: &View<'_>) {
        for (key, field) in report.section(view, &DEPLOY) {
            match key {
                "mode" => {
                    (self.mode, self.is_job) = report.choice(&field, MODES).unwrap_or_default();
                }
                "replicas" => self.replicas(report, &field),
                "resources" => self.resources(report, &field),
                "placement" => {
                    self.placement = placement(report, &field);
                    self.roles = roles(&field);
                }
                "restart_policy" => {
                    self.restart = Some(restart_policy(report, &field));
                    let fields = field.pairs();
                    let condition = fields.iter().find(|(key, _)| *key == "condition");
                    let word = condition.and_then(|(_, field)| field.as_text());
                    self.condition = word.map(str::to_owned);
                }
                "update_config" => {
                    let (update, action) = update_config(report, &field, &UPDATE_CONFIG);
                    self.update = Some(update);
                    self.pauses_on_failure = action == Some(FailureAction::Pause);
                }
                "rollback_config" => {
                    self.rollback = Some(update_config(report, &field, &ROLLBACK_CONFIG).0);
                }
                "endpoint_mode" => self.endpoint_mode = report.choice(&field, ENDPOINT_MODES),
                "labels" => self.labels = labels(report, &field),
                _ => report.unhandled(&field),
            }
        }
    }

    pub(super) fn replicas(&mut self, report: &mut Report, view: &View<'_>) {
        let replicas = report.number(view, 0, MAX_REPLICAS);
        self.replicas.set(report, view, replicas);
    }

    fn resources(&mut self, report: &mut Report, view: &View<'_>) {
        for (key, field) in report.section(view, &RESOURCES) {
            match key {
                "limits" => {
                    for (key, field) in report.section(&field, &LIMITS) {
                        match key {
                            "cpus" => cpus(&mut self.limit_cpu, report, &field),
                            "memory" => memory(&mut self.limit_memory, report, &field),
                            "pids" => {
                                let pids = report.number(&field, -1, i64::MAX);
                                self.pids.set(report, &field, pids);
                            }
                            _ => report.unhandled(&field),
                        }
                    }
                }
                "reservations" => {
                    for (key, field) in report.section(&field, &RESERVATIONS) {
                        match key {
                            "cpus" => cpus(&mut self.reserved_cpu, report, &field),
                            "memory" => memory(&mut self.reserved_memory, report, &field),
                            "devices" => self.devices.extend(device_requests(report, &field)),
                            "generic_resources" => {
                                let generic = generic::read(report, &field);
                                self.devices.extend(generic.gpus);
                                self.generic = generic.constraints;
                            }
                            _ => report.unhandled(&field),
                        }
                    }
                }
                _ => report.unhandled(&field),
            }
        }
    }

    /// Writes all settings into the specification, and returns the number of replicas.
    pub(super) fn apply(
        self,
        report: &mut Report,
        spec: &mut ServiceSpec,
        container: &mut ContainerOptions,
    ) -> Once<u32> {
        container.pids_limit = container.pids_limit.or(self.pids.get());
        container.reserved_devices = self.devices;
        if let (Mode::Global, Some((at, path))) = (self.mode, self.replicas.place()) {
            let text = "a global service has one replica on every node";
            report.error_hint(at, path, text, "remove the number, or 'mode: global'");
        }
        spec.mode = self.mode;
        spec.traffic.endpoint_mode = self.endpoint_mode;
        spec.limit = Resources {
            cpu_millis: self.limit_cpu.get().unwrap_or(0),
            memory: self.limit_memory.get().unwrap_or(0),
            disk: 0,
        };
        spec.reservation.cpu_millis = self.reserved_cpu.get().unwrap_or(0);
        spec.reservation.memory = self.reserved_memory.get().unwrap_or(0);
        within(report, "CPU", &self.reserved_cpu, &self.limit_cpu);
        within(report, "memory", &self.reserved_memory, &self.limit_memory);
        spec.placement
            .constraints
            .extend(self.placement.constraints.into_iter().chain(self.generic));
        spec.placement.max_per_node = self.placement.max_per_node;
        // The spread preferences of `x-dunlin` may already have been read.
        spec.placement.spread.extend(self.placement.spread);
        if let Some(update) = self.update {
            spec.update = update;
        }
        spec.policy.pauses_on_failure = self.pauses_on_failure;
        spec.rollback = self.rollback;
        for (key, value) in self.labels {
            spec.labels.entry(key).or_insert(value);
        }
        self.replicas
    }
}

pub(super) fn cpus(slot: &mut Once<u64>, report: &mut Report, view: &View<'_>) {
    let value = report.parsed(view, cpu_millis);
    slot.set(report, view, value);
}

pub(super) fn memory(slot: &mut Once<u64>, report: &mut Report, view: &View<'_>) {
    let value = report.parsed(view, bytes);
    slot.set(report, view, value);
}

pub(super) fn labels(report: &mut Report, view: &View<'_>) -> BTreeMap<String, String> {
    let mut labels = BTreeMap::new();
    for (key, value, _) in report.assignments(view) {
        // If a key appears twice, the later value wins.
        labels.insert(key, value.unwrap_or_default());
    }
    labels
}

/// Reports a reservation that exceeds its limit. A limit of zero means no limit.
fn within(report: &mut Report, what: &str, reserved: &Once<u64>, limit: &Once<u64>) {
    let (Some(reservation), Some(most)) = (reserved.get(), limit.get()) else {
        return;
    };
    if most == 0 || reservation <= most {
        return;
    }
    if let (Some((at, path)), Some((other, _))) = (reserved.place(), limit.place()) {
        let text = format!("more {what} is reserved than a replica may use");
        report.error_related(at, path, text, (other, "the limit stands"));
    }
}

/// Also returns the failure action if the file names one.
fn update_config(
    report: &mut Report,
    view: &View<'_>,
    section: &Section,
) -> (UpdatePolicy, Option<FailureAction>) {
    let (mut policy, mut action) = (UpdatePolicy::default(), None);
    for (key, field) in report.section(view, section) {
        match key {
            "parallelism" => {
                // For Docker, 0 means all at once.
                if let Some(number) = report.number(&field, 0, MAX_REPLICAS) {
                    policy.parallelism = if number == 0 { MAX_REPLICAS } else { number };
                }
            }
            "delay" => set(&mut policy.delay_ms, report.parsed(&field, duration_ms)),
            "monitor" => set(&mut policy.monitor_ms, report.parsed(&field, duration_ms)),
            "order" => set(&mut policy.order, report.choice(&field, ORDERS)),
            "failure_action" => action = report.choice(&field, ACTIONS),
            "max_failure_ratio" => {
                let ratio = report.parsed(&field, permille);
                set(&mut policy.max_failure_permille, ratio);
            }
            _ => report.unhandled(&field),
        }
    }
    set(&mut policy.failure_action, action);
    (policy, action)
}

fn set<T>(slot: &mut T, value: Option<T>) {
    if let Some(value) = value {
        *slot = value;
    }
}

fn permille(text: &str) -> Result<u32, String> {
    match text.parse::<f64>() {
        // Between 0 and 1000 after the check.
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
        Ok(ratio) if (0.0..=1.0).contains(&ratio) => Ok((ratio * 1_000.0).round() as u32),
        Ok(_) | Err(_) => Err(format!("'{text}' is not a ratio from 0 to 1")),
    }
}

fn restart_policy(report: &mut Report, view: &View<'_>) -> (RestartPolicy, Restarts) {
    let mut policy = RestartPolicy::default();
    let mut said = Restarts::default();
    for (key, field) in report.section(view, &RESTART_POLICY) {
        match key {
            "condition" => {
                said.condition = report.choice(&field, CONDITIONS);
                policy.condition = said.condition.unwrap_or_default();
            }
            "delay" => {
                said.delay_ms = report.parsed(&field, duration_ms);
                set(&mut policy.delay_ms, said.delay_ms);
            }
            "max_attempts" => {
                // For Docker, 0 means no limit.
                policy.max_attempts = report.number(&field, 0, u32::MAX).filter(|n| *n > 0);
                said.max_attempts = policy.max_attempts;
            }
            "window" => {
                if let Some(ms) = report.parsed(&field, duration_ms) {
                    policy.window_ms = ms;
                }
            }
            _ => report.unhandled(&field),
        }
    }
    (policy, said)
}

pub(super) fn restart(report: &mut Report, view: &View<'_>) -> Option<(RestartPolicy, Restarts)> {
    let text = report.filled(view)?;
    let (word, attempts) = match text.split_once(':') {
        Some((word, attempts)) => (word, Some(attempts)),
        None => (text, None),
    };
    let condition = match (word, attempts) {
        ("no", None) => Some(RestartCondition::Never),
        ("always" | "unless-stopped", None) => Some(RestartCondition::Any),
        ("on-failure", _) => Some(RestartCondition::OnFailure),
        _ => None,
    };
    let Some(condition) = condition else {
        let words = ["no", "always", "on-failure", "unless-stopped"];
        let hint = match closest(word, words.into_iter()) {
            Some(near) if near != word => format!("did you mean '{near}'?"),
            Some(_) | None => "use no, always, on-failure[:attempts] or unless-stopped".to_owned(),
        };
        report.fault_hint(view, format!("unknown restart policy '{text}'"), hint);
        return None;
    };
    let mut policy = RestartPolicy {
        condition,
        ..RestartPolicy::default()
    };
    if let Some(attempts) = attempts {
        match attempts.parse::<u32>() {
            Ok(attempts) => policy.max_attempts = Some(attempts).filter(|n| *n > 0),
            Err(_) => report.fault(view, format!("'{attempts}' is not a number of attempts")),
        }
    }
    let said = Restarts {
        condition: Some(condition),
        max_attempts: policy.max_attempts,
        delay_ms: None,
    };
    Some((policy, said))
}
