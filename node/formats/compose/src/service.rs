//! A service of the file, turned into a specification.

pub(super) mod extension;
mod step;
mod values;

use dunlin_state::desired::{SpecFault, check_spec};
use dunlin_state::model::{
    ContainerOptions, ItemKind, Mode, PodMount, RestartCondition, RestartPolicy, RuntimeKind,
    Schedule, ServiceKey, ServiceSpec, TagRange,
};

use super::build::{Build, build};
use super::deploy::{Deployment, Restarts, cpus, labels, memory, restart};
use super::environment::{environment, label_files};
use super::fault::Position;
use super::health::{health, own_health};
use super::names::{self, Names};
use super::ports::{PlacedPort, app_protocols, ports};
use super::read::View;
use super::report::Report;
use super::support::{LIVENESS, READINESS, SERVICE, SERVICE_DUNLIN};
use super::volumes::{backups, drivers, mounts, standbys};
use super::{
    ProjectService, Scope, Written, autoscale, container, depend, http, items, job, mount_options,
    networks, pods, policy, preferences, traffic,
};
use crate::units::bytes;
use step::StepReader;
use values::{absolute, grace_ms, hostname, platform, signal};
pub(super) use values::{command, image};

/// Options that restrict what a program may do.
const PROTECTION: &[&str] = &[
    "cap_drop",
    "device_cgroup_rules",
    "network_mode",
    "pids_limit",
    "read_only",
    "security_opt",
    "ulimits",
];

pub(super) struct Read {
    pub(super) service: ProjectService,
    pub(super) ports: Vec<PlacedPort>,
    pub(super) depends_on: Vec<depend::Placed>,
    pub(super) restarts: Restarts,
    pub(super) links: Vec<Link>,
    /// The services from which this one inherits volumes, each with whether they are read-only.
    pub(super) volumes_from: Vec<(ServiceKey, bool)>,
    pub(super) at: Position,
    pub(super) path: String,
}

/// An alias for another service.
pub(super) struct Link {
    pub(super) service: ServiceKey,
    pub(super) alias: String,
}

/// Reads one service. `None` when its profiles are not active.
pub(super) fn service(
    report: &mut Report,
    (scope, names): (&Scope<'_>, &Names),
    key: &ServiceKey,
    view: &View<'_>,
) -> Option<Read> {
    if !is_active(report, scope, view) {
        return None;
    }
    let faults = report.faults();
    let mut reader = Reader::default();
    reader.spec.policy.apart = scope.apart;
    reader.spec.policy.per = scope.per;
    reader.spec.policy.backup_before_update = scope.backup_before_update;
    reader.spec.policy.protects = scope.protects;
    for (name, field) in report.section(view, &SERVICE) {
        reader.key(report, (scope, names), key, name, &field);
    }
    let pre_start = reader.pre_start.take();
    let environment = reader.environment.clone().or(reader.env_file.clone());
    let autoscale = reader.autoscale.clone();
    let mut read = reader.finish(report, scope, key, view);
    if let Some(field) = &pre_start {
        let steps = StepReader {
            scope,
            names,
            key,
            spec: &read.service.spec,
            entry: view,
        };
        read.service.written.pre_start = steps.steps(report, field);
    }
    read.service.spec.prepare_failover();
    if report.faults() == faults
        && let Err(fault) = check_spec(&read.service.spec)
    {
        // Faults that the readers accept but the cluster would refuse, mostly exceeded limits.
        let place = match (&fault, &environment) {
            (SpecFault::EnvironmentTooLarge { .. }, Some(environment)) => environment,
            (SpecFault::BadAutoscale(_), _) => autoscale.as_ref().unwrap_or(view),
            _ => view,
        };
        report.error(place.key_at, &place.path, fault.to_string());
    }
    Some(read)
}

/// Whether the service is deployed: it has no profiles, or one of them is active.
fn is_active(report: &mut Report, scope: &Scope<'_>, view: &View<'_>) -> bool {
    let fields = view.pairs();
    let Some((_, field)) = fields.iter().find(|(key, _)| *key == "profiles") else {
        return true;
    };
    let profiles = report.texts(field);
    let wanted = |profile: &String| scope.profiles.contains(profile);
    if profiles.is_empty() || scope.profiles.contains("*") || profiles.iter().any(wanted) {
        return true;
    }
    let text = format!(
        "the service was left out: none of its profiles ({}) is in COMPOSE_PROFILES",
        profiles.join(", ")
    );
    report.warn_key(view, text);
    false
}

#[derive(Default)]
struct Reader<'n> {
    spec: ServiceSpec,
    container: ContainerOptions,
    scratch: Vec<PodMount>,
    /// The key `volumes`, if it names the volume of a driver.
    driven: Option<View<'n>>,
    /// The keys that were read as container options.
    options: Vec<(&'static str, View<'n>)>,
    written: Written,
    links: Vec<Link>,
    volumes_from: Vec<(ServiceKey, bool)>,
    deployment: Deployment,
    restart: Option<View<'n>>,
    environment: Option<View<'n>>,
    env_file: Option<View<'n>>,
    label_file: Option<View<'n>>,
    ports: Option<View<'n>>,
    depends_on: Vec<depend::Placed>,
    schedule: Option<Schedule>,
    job: job::Said,
    expose: Option<View<'n>>,
    image: Option<View<'n>>,
    runtime: Option<View<'n>>,
    build: Option<Build>,
    built_at: Option<View<'n>>,
    autoscale: Option<View<'n>>,
    pre_start: Option<View<'n>>,
}

impl<'n> Reader<'n> {
    /// Reads one key of a service or of a step.
    fn key(
        &mut self,
        report: &mut Report,
        (scope, names): (&Scope<'_>, &Names),
        key: &ServiceKey,
        name: &'static str,
        field: &View<'n>,
    ) {
        if self.field(report, scope, key, name, field)
            || self.named(report, scope, key, name, field)
        {
            return;
        }
        match name {
            "pull_policy" => self.written.pull = field.as_text().map(str::to_owned),
            "network_mode" => self.written.network_mode = field.as_text().map(str::to_owned),
            "dns_search" => {
                let texts = field.texts_as_written();
                self.written.has_no_search = field.as_text() == Some("") || texts == [""];
            }
            _ => {}
        }
        if container::read(report, (scope, names), name, field, &mut self.container) {
            self.options.push((name, field.clone()));
        } else {
            report.unhandled(field);
        }
    }

    /// Reads a key that maps to a field of the specification. Returns `false` for any other key.
    fn field(
        &mut self,
        report: &mut Report,
        scope: &Scope<'_>,
        key: &ServiceKey,
        name: &str,
        field: &View<'n>,
    ) -> bool {
        let spec = &mut self.spec;
        match name {
            // An unset variable gives an empty image name. The image is then built.
            "image" if field.as_text() == Some("") => {}
            "image" => {
                self.image = Some(field.clone());
                spec.image = report.parsed(field, image).unwrap_or_default();
            }
            "command" => {
                spec.command = command(report, field);
                self.container.no_command = spec.command.is_empty() && !field.is_null();
            }
            "entrypoint" => {
                spec.entrypoint = command(report, field);
                self.container.no_entrypoint = spec.entrypoint.is_empty() && !field.is_null();
            }
            "environment" => self.environment = Some(field.clone()),
            "env_file" => self.env_file = Some(field.clone()),
            "label_file" => self.label_file = Some(field.clone()),
            "ports" => self.ports = Some(field.clone()),
            "expose" => self.expose = Some(field.clone()),
            "deploy" if field.is_null() => {}
            "deploy" => self.deployment.read(report, field),
            "scale" => self.deployment.replicas(report, field),
            "restart" => self.restart = Some(field.clone()),
            "labels" => spec.labels = labels(report, field),
            "healthcheck" => (spec.health, self.container.image_health) = health(report, field),
            "volumes" => {
                spec.volumes = mounts(report, scope, field);
                spec.policy.backups = backups(scope, &spec.volumes);
                self.container.volume_drivers = drivers(scope, &spec.volumes);
                self.driven = (!self.container.volume_drivers.is_empty()).then(|| field.clone());
                spec.policy.standby = standbys(scope, &spec.volumes);
                self.container.tmpfs_volumes = container::tmpfs_volumes(report, field);
                self.container.mounts = mount_options::read(report, field);
            }
            "secrets" | "configs" => {
                let (kind, mounts) = match name {
                    "secrets" => (ItemKind::Secret, &mut spec.secrets),
                    _ => (ItemKind::Config, &mut spec.configs),
                };
                *mounts = items::mounts(report, scope, kind, field);
                self.written.items.extend(items::declared_at(kind, field));
                self.written.file_names.extend(items::given_names(field));
            }
            "stop_signal" => spec.stop_signal = report.parsed_given(field, signal),
            "stop_grace_period" => spec.stop_grace_ms = report.parsed(field, grace_ms),
            "user" => spec.user = report.given(field).map(str::to_owned),
            "working_dir" => spec.working_dir = report.parsed_given(field, absolute),
            "cpus" => cpus(&mut self.deployment.limit_cpu, report, field),
            "mem_limit" => memory(&mut self.deployment.limit_memory, report, field),
            "mem_reservation" => memory(&mut self.deployment.reserved_memory, report, field),
            "platform" => {
                let constraints = report.parsed_given(field, platform).unwrap_or_default();
                spec.placement.constraints.extend(constraints);
            }
            // See `is_active`.
            "profiles" => {}
            "build" => {
                self.build = build(report, scope, field);
                self.built_at = Some(field.clone());
            }
            "x-dunlin" => self.dunlin(report, key, field),
            _ => return false,
        }
        true
    }

    /// Reads a key that names this service or others. Returns `false` for any other key.
    fn named(
        &mut self,
        report: &mut Report,
        scope: &Scope<'_>,
        key: &ServiceKey,
        name: &str,
        field: &View<'n>,
    ) -> bool {
        let further = &mut self.spec.traffic.names;
        match name {
            "container_name" => {
                self.written.container_name = report.given(field).map(str::to_owned);
                self.spec.policy.container_name = self.written.container_name.clone();
                if let Some(name) = &self.written.container_name {
                    names::add(report, field, name, key, further);
                }
            }
            "hostname" => {
                self.spec.hostname = report.parsed_given(field, hostname);
                if let Some(name) = &self.spec.hostname {
                    names::add(report, field, name, key, further);
                }
            }
            "networks" => {
                self.written.networks = networks::joined(report, scope, field);
                let joined = self.written.networks.values();
                for alias in joined.flat_map(|membership| &membership.aliases) {
                    names::add(report, field, alias, key, further);
                }
            }
            "depends_on" => {
                let implied = std::mem::take(&mut self.depends_on);
                self.depends_on = depend::depends_on(report, key, field);
                for placed in implied {
                    let known = |other: &depend::Placed| {
                        other.dependency.service == placed.dependency.service
                    };
                    if !self.depends_on.iter().any(known) {
                        self.depends_on.push(placed);
                    }
                }
            }
            "links" => self.links(report, key, field),
            "pre_start" => self.pre_start = Some(field.clone()),
            "external_links" => self.written.external_links = report.texts(field),
            "volumes_from" => self.volumes_from(report, key, field),
            _ => return false,
        }
        true
    }

    /// Reads `SERVICE[:ALIAS]` entries. As in Compose, each link is also a dependency.
    fn links(&mut self, report: &mut Report, key: &ServiceKey, field: &View<'_>) {
        for item in report.list(field) {
            let Some(text) = report.given(&item) else {
                continue;
            };
            let (service, alias) = text.split_once(':').unwrap_or((text, text));
            match names::key(key.namespace(), service) {
                Ok(service) => {
                    depend::implied(&mut self.depends_on, service.clone(), true, &item);
                    let alias = alias.to_owned();
                    self.links.push(Link { service, alias });
                    self.written.links.push(text.to_owned());
                }
                Err(message) => report.fault(&item, message),
            }
        }
    }

    /// `SERVICE[:ro]`
    fn volumes_from(&mut self, report: &mut Report, key: &ServiceKey, field: &View<'_>) {
        for item in report.list(field) {
            let Some(text) = report.given(&item) else {
                continue;
            };
            if text.starts_with("container:") {
                let hint = "name a service of this file";
                report.fault_hint(&item, format!("'{text}' is not a service"), hint);
                continue;
            }
            let (service, mode) = text.split_once(':').unwrap_or((text, "rw"));
            match names::key(key.namespace(), service) {
                Ok(service) => {
                    depend::implied(&mut self.depends_on, service.clone(), false, &item);
                    self.volumes_from.push((service, mode == "ro"));
                    self.written.volumes_from.push(text.to_owned());
                }
                Err(message) => report.fault(&item, message),
            }
        }
    }

    fn dunlin(&mut self, report: &mut Report, key: &ServiceKey, view: &View<'n>) {
        let runtimes = [
            ("process", RuntimeKind::Process),
            ("docker", RuntimeKind::Docker),
            ("auto", RuntimeKind::Auto),
        ];
        for (name, field) in report.section(view, &SERVICE_DUNLIN) {
            match name {
                "runtime" => {
                    self.spec.runtime = report.choice(&field, &runtimes).unwrap_or_default();
                    self.runtime = Some(field);
                }
                "disk" => {
                    self.spec.reservation.disk = report.parsed(&field, bytes).unwrap_or_default();
                }
                "sidecar_of" => self.written.part = pods::sidecar(report, key, &field),
                "protect" => self.written.protected = policy::inner_paths(report, &field),
                "scratch" => self.scratch = pods::scratch(report, &field),
                "identity" => self.spec.identity = super::identity::identity(report, &field),
                "secret_signal" => self.spec.secret_signal = report.parsed(&field, signal),
                "stop_delay" => self.spec.drain_ms = report.parsed(&field, grace_ms),
                "readiness" => {
                    self.spec.readiness = own_health(report, &field, &READINESS);
                }
                "liveness" => self.spec.liveness = own_health(report, &field, &LIVENESS),
                "job" => {
                    let (job, said) = job::job(report, &field);
                    self.spec.job = Some(Box::new(job));
                    self.job = said;
                }
                "autoscale" => {
                    let bounds = (
                        &mut self.spec.policy.reservations,
                        &mut self.spec.limit_bounds,
                    );
                    self.spec.autoscale =
                        autoscale::autoscale(report, &field, bounds).map(Box::new);
                    self.autoscale = Some(field);
                }
                "hooks" => self.spec.hooks = Some(Box::new(job::hooks(report, &field))),
                "schedule" => self.schedule = Some(job::schedule(report, &field)),
                "http" => self.spec.traffic.http = http::routes(report, &field),
                name if policy::read(report, name, &field, &mut self.spec.policy) => {}
                name if preferences::read(report, key, name, &field, &mut self.spec.placement) => {}
                name if traffic::read(report, key, name, &field, &mut self.spec.traffic) => {}
                _ => report.unhandled(&field),
            }
        }
    }

    fn finish(
        mut self,
        report: &mut Report,
        scope: &Scope<'_>,
        key: &ServiceKey,
        view: &View<'_>,
    ) -> Read {
        let restarts = self.restarts(report);
        self.networks(scope, key, view);
        self.variables(report, scope);
        let ports = ports(report, self.ports.as_ref(), self.expose.as_ref());
        self.spec.ports = ports.iter().map(|p| p.spec.clone()).collect();
        self.written.app_protocols = app_protocols(&ports);
        http::declare_ports(&mut self.spec);
        self.spec.place_many_ports();
        self.runnable(report, key, view);
        let of_service = self.restart.clone();
        let restarts_at = match &self.deployment.restart {
            Some(_) => view,
            None => of_service.as_ref().unwrap_or(view),
        };
        if self.deployment.is_job {
            self.spec.job.get_or_insert_default();
        }
        let deployment = std::mem::take(&mut self.deployment);
        self.written.has_update = deployment.update.is_some();
        self.written.for_swarm =
            super::stack::Written::of(view, (&deployment.labels, &self.spec.labels), &ports);
        let replicas = deployment.apply(report, &mut self.spec, &mut self.container);
        autoscale::reserve_minimum(&mut self.spec);
        autoscale::limit_to_maximum(&mut self.spec);
        super::health::require_grpc(&mut self.spec);
        self.spec.require_features();
        self.engine(report);
        if let Some(schedule) = self.schedule {
            let job = self.spec.job.get_or_insert_default();
            job.schedule = Some(schedule);
        }
        if let Some(job) = self.spec.job.as_deref_mut() {
            job::retried(report, restarts_at, job, self.job, restarts);
            if self.spec.mode == Mode::Replicated {
                job::completed(report, job, self.job, &replicas);
            }
        }
        let lasting = self.spec.mode == Mode::Replicated && self.spec.job.is_none();
        let replicas = replicas.get().filter(|_| lasting);
        let service = ProjectService {
            key: key.clone(),
            spec: self.spec,
            replicas,
            build: self.build,
            written: self.written,
        };
        Read {
            service,
            ports,
            depends_on: self.depends_on,
            links: self.links,
            volumes_from: self.volumes_from,
            restarts,
            at: view.key_at,
            path: view.path.clone(),
        }
    }

    /// Reads the environment and the files of labels.
    fn variables(&mut self, report: &mut Report, scope: &Scope<'_>) {
        if let Some(field) = &self.label_file {
            for (name, value) in label_files(report, scope, field) {
                self.spec.labels.entry(name).or_insert(value);
            }
        }
        self.spec.environment = environment(
            report,
            scope,
            self.env_file.as_ref(),
            self.environment.as_ref(),
        );
    }

    /// Reads the restart settings. By default, a replica is restarted until it has completed its work.
    fn restarts(&mut self, report: &mut Report) -> Restarts {
        self.written.condition = self.deployment.condition.take();
        self.written.roles = std::mem::take(&mut self.deployment.roles);
        let field = self
            .restart
            .as_ref()
            .filter(|field| field.as_text() != Some(""));
        let of_service = field.and_then(|field| restart(report, field));
        self.written.restart = field.and_then(View::as_text).map(str::to_owned);
        if let Some((policy, said)) = &self.deployment.restart {
            let differs = |(other, _): &(RestartPolicy, _)| other.condition != policy.condition;
            if let Some(field) = field.filter(|_| of_service.as_ref().is_some_and(differs)) {
                let text = "restart was ignored: deploy.restart_policy overrides it";
                report.warn_key(field, text);
            }
            self.spec.restart = policy.clone();
            return *said;
        }
        let Some((policy, said)) = of_service else {
            let is_job = self.spec.job.is_some() || self.schedule.is_some();
            if !is_job && !self.deployment.is_job {
                self.spec.restart.condition = RestartCondition::OnFailure;
            }
            return Restarts::default();
        };
        self.spec.restart = policy;
        said
    }

    /// Sets the service's networks. If it shares the network, PID or IPC namespace of other services, it waits for them
    /// and runs on the same node.
    fn networks(&mut self, scope: &Scope<'_>, key: &ServiceKey, view: &View<'_>) {
        if self.written.networks.is_empty() && self.container.network_mode.is_none() {
            self.written.networks = networks::usual(scope);
        }
        let joined = self.written.networks.values();
        self.spec.networks = joined.map(|one| one.network.clone()).collect();
        if self.container.network_mode.is_none() {
            self.container.network_options = networks::options(&self.written.networks);
        }
        if !self.scratch.is_empty() {
            self.spec.pod_mut(key.name()).mounts = std::mem::take(&mut self.scratch);
        }
        let others: Vec<String> = self.container.joined().map(str::to_owned).collect();
        for other in others {
            let Ok(other) = ServiceKey::new(key.namespace(), &other) else {
                continue;
            };
            depend::implied(&mut self.depends_on, other.clone(), true, view);
            if !self.spec.placement.affinity.contains(&other) {
                self.spec.placement.affinity.push(other);
            }
        }
    }

    /// Moves the container options into the specification. A host process cannot have them, and must not run without
    /// the protection that some of them provide.
    fn engine(&mut self, report: &mut Report) {
        let options = std::mem::take(&mut self.container);
        if self.spec.runtime != RuntimeKind::Process {
            options.put_into(&mut self.spec);
            return;
        }
        if let Some(field) = &self.driven {
            let text = "a process of the host cannot use the volume of a driver, and would write to its node's disk";
            let hint =
                "mount the share on the hosts and use its path, or run the service in a container";
            report.fault_hint(field, text, hint);
        }
        for (name, field) in self.options.iter().filter(|(_, field)| !field.is_empty()) {
            if PROTECTION.contains(name) {
                let hint = "remove it, or run the service in a container";
                let text = format!("a process of the host cannot be given '{name}'");
                report.fault_hint(field, text, hint);
            } else {
                let text = format!("{name} is not honoured by the process runtime and was ignored");
                report.warn_key(field, text);
            }
        }
    }

    /// Checks that the service has an image or a command.
    fn runnable(&mut self, report: &mut Report, key: &ServiceKey, view: &View<'_>) {
        let process = self.spec.runtime == RuntimeKind::Process;
        let faulty_runtime = self.runtime.is_some() && self.spec.runtime == RuntimeKind::Auto;
        if process && self.spec.command.is_empty() && self.spec.entrypoint.is_empty() {
            let text = "a service of the process runtime needs a command";
            report.error(view.key_at, &view.path, text);
        }
        if process && let Some(image) = &self.image {
            report.warn_key(image, "image was ignored: the process runtime uses none");
            self.spec.image.clear();
        }
        if process && let Some(built) = &self.built_at {
            report.warn_key(
                built,
                "build was ignored: the process runtime uses no image",
            );
            self.build = None;
        }
        self.written.has_image = self.image.is_some();
        if let Some(image) = &self.image
            && self.spec.policy.follow_tag.is_some()
            && !TagRange::fits(&self.spec.image)
        {
            let hint = "name the version that runs first, such as 1.4 or 1.4-alpine";
            report.fault_hint(
                image,
                "a version range needs an image whose tag is a version",
                hint,
            );
        }
        if process || self.image.is_some() {
            return;
        }
        if self.build.is_some() {
            self.spec.image = format!("{}-{}", key.namespace(), key.name());
            return;
        }
        let hint = if faulty_runtime || self.spec.runtime == RuntimeKind::Docker {
            "add 'image:'"
        } else {
            "add 'image:', or 'x-dunlin: {runtime: process}' to run 'command:' on the host itself"
        };
        report.error_hint(view.key_at, &view.path, "the service has no image", hint);
    }
}
