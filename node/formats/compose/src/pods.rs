//! Services that are containers of another service's replicas.
//!
//! They stay entries of their own while a deploy builds, pins and places their images and files. [`folded`] then makes
//! the pods.

use std::collections::BTreeMap;

use dunlin_state::desired::check_spec;
use dunlin_state::model::{
    Companion, CompanionRole, DEFAULT_NETWORK, HealthTest, HttpTest, Mode, Placement, PodMount,
    PodVolume, Protocol, ServiceKey, ServiceSpec, TrafficPolicy,
};

use crate::read::View;
use crate::report::Report;
use crate::service::Read;
use crate::{Position, ProjectService};

/// The place of a container in a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Part {
    pub of: ServiceKey,
    pub role: CompanionRole,
}

/// When a job of a Helm chart runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChartHook {
    pub install: Option<HookStage>,
    pub upgrade: Option<HookStage>,
    pub weight: i32,
}

/// Whether a hook runs before or after the chart's other objects are applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum HookStage {
    Pre,
    Post,
}

/// The services as the cluster gets them, each with its further containers.
pub fn folded(services: &[ProjectService]) -> Vec<ProjectService> {
    let mut parts: BTreeMap<&ServiceKey, Vec<Companion>> = BTreeMap::new();
    for service in services {
        if let Some(Part { of, role }) = &service.written.part {
            let mut spec = service.spec.clone();
            spec.pod_mut(service.key.name());
            parts
                .entry(of)
                .or_default()
                .push(Companion { role: *role, spec });
        }
    }
    let mut all: Vec<_> = services
        .iter()
        .filter(|service| service.written.part.is_none())
        .cloned()
        .collect();
    for service in &mut all {
        if let Some(companions) = parts.remove(&service.key) {
            service.spec.absorb(service.key.name(), companions);
        }
    }
    all
}

/// Reads `x-dunlin.scratch`.
pub(super) fn scratch(report: &mut Report, view: &View<'_>) -> Vec<PodMount> {
    let mount = |text: &str| {
        let (read_only, rest) = text
            .strip_suffix(":ro")
            .map_or((false, text), |rest| (true, rest));
        let (name, target) = rest
            .split_once(':')
            .ok_or_else(|| format!("'{text}' is not NAME:/PATH"))?;
        Ok(PodMount {
            source: PodVolume::Scratch(name.to_owned()),
            target: target.to_owned(),
            subpath: String::new(),
            read_only,
        })
    };
    report
        .list(view)
        .iter()
        .filter_map(|item| report.parsed(item, mount))
        .collect()
}

/// Checks the sidecars of a file, and moves their names and dependencies to their services.
pub(super) fn link(report: &mut Report, found: &mut [Read]) {
    let wholes: BTreeMap<_, _> = found
        .iter()
        .filter_map(|read| {
            Some((
                read.service.key.clone(),
                read.service.written.part.clone()?.of,
            ))
        })
        .collect();
    for index in 0..found.len() {
        let Some(of) = wholes.get(&found[index].service.key) else {
            continue;
        };
        let whole = found
            .iter()
            .position(|read| read.service.key == *of && !wholes.contains_key(of));
        let Read {
            service, at, path, ..
        } = &mut found[index];
        let Some(whole) = whole else {
            report.error(*at, path, format!("sidecar_of must name an active service of the file that is no sidecar itself, and '{}' is none", of.name()));
            continue;
        };
        if let Some(key) = of_whole_replica(service) {
            report.error_hint(
                *at,
                path,
                format!("a sidecar has no {key} of its own"),
                format!("move that to '{}'", of.name()),
            );
        }
        let spec = &mut service.spec;
        spec.traffic.names.insert(service.key.name().to_owned());
        // In the pod, the first port is the main container's.
        let first = spec
            .ports
            .iter()
            .find(|port| port.protocol == Protocol::Tcp)
            .map(|port| port.target);
        for route in &mut spec.traffic.http {
            route.port = route.port.or(first);
        }
        for check in [&mut spec.health, &mut spec.readiness, &mut spec.liveness]
            .into_iter()
            .flatten()
        {
            if let HealthTest::Tcp(port) | HealthTest::Http(HttpTest { port, .. }) = &mut check.test
            {
                *port = port.or(first);
            }
        }
        let waits_for = std::mem::take(&mut spec.depends_on);
        found[whole].service.spec.depends_on.extend(waits_for);
    }
    redirect_dependencies(found, &wholes);
    pair(found);
}

/// The first setting of a sidecar that only a whole replica can have.
fn of_whole_replica(
    ProjectService {
        spec,
        replicas,
        written,
        ..
    }: &ProjectService,
) -> Option<&'static str> {
    let options = spec.container.as_deref().cloned().unwrap_or_default();
    let usual = ServiceSpec::default();
    let placement = Placement {
        constraints: Vec::new(),
        ..spec.placement.clone()
    };
    let traffic = TrafficPolicy {
        names: Default::default(),
        http: Vec::new(),
        ..spec.traffic.clone()
    };
    let settings = [
        (
            "replicas",
            replicas.is_some() || spec.mode == Mode::Global || spec.autoscale.is_some(),
        ),
        (
            "networks",
            spec.networks
                .iter()
                .any(|network| network.name() != DEFAULT_NETWORK)
                || options.network_mode.is_some(),
        ),
        (
            "hostname, dns or extra_hosts",
            spec.hostname.is_some() || !options.dns.is_empty() || !options.extra_hosts.is_empty(),
        ),
        (
            "job, hooks or pre_start",
            spec.job.is_some() || spec.hooks.is_some() || !written.pre_start.is_empty(),
        ),
        ("identity", spec.identity.is_some()),
        ("autoscale", spec.limit_bounds.is_some()),
        ("placement", placement != usual.placement),
        ("rules for traffic", traffic != usual.traffic),
        ("update_config", written.has_update),
        (
            "singleton, follow, plugin, scheduler or secret_signal",
            spec.policy.is_strict()
                || spec.policy.chooses_voters
                || spec.policy.follow_ms.is_some()
                || spec.policy.plugin.is_some()
                || spec.policy.scheduler.is_some()
                || spec.secret_signal.is_some(),
        ),
    ];
    settings
        .into_iter()
        .find_map(|(key, is_set)| is_set.then_some(key))
}

/// Gives each replica of a service its own replica of those that it joins, if they have enough.
fn pair(found: &mut [Read]) {
    let counts: BTreeMap<String, u32> = found
        .iter()
        .map(|read| {
            (
                read.service.key.name().to_owned(),
                read.service.replicas.unwrap_or(1),
            )
        })
        .collect();
    for ProjectService { spec, replicas, .. } in found.iter_mut().map(|read| &mut read.service) {
        let joined = spec.container.iter().flat_map(|options| options.joined());
        let fewest = joined.filter_map(|name| counts.get(name)).min();
        spec.policy.pairs =
            fewest.is_some_and(|fewest| (2..=*fewest).contains(&replicas.unwrap_or(1)));
    }
}

/// Reports what only the containers of a pod together get wrong.
pub(super) fn check(
    report: &mut Report,
    services: &[ProjectService],
    places: &BTreeMap<ServiceKey, (Position, String)>,
) {
    if !report.is_clean()
        || services
            .iter()
            .all(|service| service.written.part.is_none())
    {
        return;
    }
    for pod in folded(services)
        .iter()
        .filter(|service| service.spec.pod.is_some())
    {
        if let (Err(fault), Some((at, path))) = (check_spec(&pod.spec), places.get(&pod.key)) {
            report.error(*at, path, fault.to_string());
        }
    }
}

/// Reads `x-dunlin.sidecar_of`.
pub(super) fn sidecar(report: &mut Report, key: &ServiceKey, view: &View<'_>) -> Option<Part> {
    let of = report.parsed(view, |name| crate::names::key(key.namespace(), name))?;
    Some(Part {
        of,
        role: CompanionRole::Sidecar,
    })
}

/// A dependency on a sidecar means its service. If that is the dependent one, the sidecar starts first.
fn redirect_dependencies(found: &mut [Read], wholes: &BTreeMap<ServiceKey, ServiceKey>) {
    let mut early = Vec::new();
    for ProjectService { key, spec, .. } in found.iter_mut().map(|read| &mut read.service) {
        for dependency in &mut spec.depends_on {
            if let Some(whole) = wholes.get(&dependency.service) {
                let sidecar = std::mem::replace(&mut dependency.service, whole.clone());
                early.extend((whole == key).then_some(sidecar));
            }
        }
        spec.depends_on
            .retain(|dependency| dependency.service != *key);
    }
    for read in found
        .iter_mut()
        .filter(|read| early.contains(&read.service.key))
    {
        read.service
            .written
            .part
            .iter_mut()
            .for_each(|part| part.role = CompanionRole::EarlySidecar);
    }
}
