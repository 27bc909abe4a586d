//! Links each fault to the fault that causes it, so that one cause is one incident.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::desired::{Desired, Service};
use dunlin_state::model::{
    Finding, Level, NodeId, NodeReport, ProjectStep, ServiceKey, VolumeId, advice,
};

use super::replicas::Replicas;
use super::{Fault, Faults, add, rule, split};
use crate::cluster::ClusterView;
use crate::cluster::volumes::copies::BLOCKED_BY_OLDER;

/// Services that are searched for the cause of one outage.
const MAX_UPSTREAM: usize = 32;

/// Bytes of a variable that are searched for names of services. Addresses are shorter.
const MAX_ADDRESS: usize = 256;

/// Adds the outages to the faults. Afterwards each `cause` names a fault that has no cause itself.
pub(super) fn link(
    view: &ClusterView,
    replicas: &Replicas<'_>,
    outages: &BTreeMap<&ServiceKey, Fault>,
    faults: &mut Faults,
) {
    let mut links = warnings(view, faults);
    let full = faults.values().map(|fault| &fault.finding);
    let full: Vec<Finding> = full
        .filter(|finding| {
            [rule::VOLUME_FULL, rule::DATA_REVERTED, rule::DISK_FAILING].contains(&finding.rule())
        })
        .cloned()
        .collect();
    for (key, outage) in outages {
        let (mut outage, needed) = (outage.clone(), upstream(&view.desired, key));
        let hosts: Vec<_> = needed.iter().flat_map(|key| replicas.of(key)).collect();
        outage
            .upstream
            .extend(needed.iter().map(ToString::to_string));
        outage.upstream.extend(hosts.iter().flat_map(|host| {
            [
                host.node.to_string(),
                host.node_name.to_owned(),
                format!("{}/{}", host.node_name, key.namespace()),
            ]
        }));
        let is_stopped =
            |key: &&&ServiceKey| view.desired.services.get(**key).is_some_and(|s| !s.running);
        if let Some(stopped) = needed
            .iter()
            .find(is_stopped)
            .filter(|_| outage.after.is_some())
        {
            outage.finding.reason += &format!("; it needs {stopped}, which is stopped");
            outage = outage.next(advice!("{}", Start(stopped)));
        }
        let down = needed[1..].iter().filter_map(|key| {
            let finding = &outages.get(key)?.finding;
            (finding.level == Level::Down || !replicas.serves(key)).then_some(finding)
        });
        let volumes = full
            .iter()
            .filter(|full| full.services.iter().any(|user| needed.contains(&user)));
        let disks = hosts.iter().flat_map(|host| {
            [rule::DISK_FAILING, rule::DISK_FULL].map(|rule| format!("{rule}/{}", host.node_name))
        });
        let causes = outage.finding.cause.take().into_iter();
        let causes = causes
            .chain(down.chain(volumes).map(|cause| cause.name.clone()))
            .chain(disks);
        links.extend(causes.map(|cause| (outage.finding.name.clone(), cause)));
        add(faults, outage);
    }
    // The first link of a fault wins, unless it would close a cycle.
    for (name, cause) in links {
        if root(faults, &cause).is_some_and(|root| root.name != name)
            && let Some(fault) = faults.get_mut(&name)
        {
            fault.finding.cause.get_or_insert(cause);
        }
    }
    let effects = faults
        .iter()
        .filter(|(_, fault)| fault.finding.cause.is_some());
    let effects: Vec<_> = effects
        .filter_map(|(name, _)| Some((name.clone(), root(faults, name)?.clone())))
        .collect();
    for (name, root) in effects {
        attribute(faults, &name, root);
    }
    add_steps(faults);
}

/// A replica that has started stays ready without the service that it depends on, but its clients may get errors. The
/// stop was on purpose, so this raises no alert.
pub(super) fn needs_stopped(
    desired: &Desired,
    key: &ServiceKey,
    service: &Service,
) -> Option<Fault> {
    let required = service.spec.depends_on.iter().filter(|on| on.required);
    let stopped = required.map(|on| &on.service).find(|other| {
        let known = desired.services.get(*other);
        other.namespace() == key.namespace()
            && known.is_some_and(|one| !one.running && !one.is_job())
    })?;
    let reason = format!("it needs {stopped}, which is stopped");
    let fault = Fault::of_service(rule::NEEDS_STOPPED, key, Level::Warning, reason);
    Some(fault.next(advice!("{}", Start(stopped))))
}

/// Gives a lost node one step for each project whose data it has, worst first.
fn add_steps(faults: &mut Faults) {
    let waiting = faults
        .values()
        .filter(|fault| fault.recovers_data)
        .filter_map(|fault| {
            let finding = &fault.finding;
            let lost = finding
                .cause
                .clone()
                .filter(|cause| split(cause).0 == rule::NODE_LOST)?;
            Some((
                lost,
                finding.level,
                fault.namespace.clone()?,
                finding.next.clone()?,
            ))
        });
    let mut steps: BTreeMap<String, Vec<ProjectStep>> = BTreeMap::new();
    for (lost, _, namespace, next) in BTreeSet::from_iter(waiting) {
        let known = steps.entry(lost).or_default();
        if known.iter().all(|step| step.namespace != namespace) {
            known.push(ProjectStep { namespace, next });
        }
    }
    for (lost, steps) in steps {
        if let Some(Fault { finding, .. }) = faults.get_mut(&lost) {
            finding.set_next_step(steps.first().map(|step| step.next.clone().into()));
            finding.steps = Some(steps).filter(|all| all.len() > 1).unwrap_or_default();
        }
    }
}

/// A host takes no standby copy while it has an older one. The alert about that copy says how to save it first.
pub(super) fn link_older_copies(faults: &mut Faults) {
    let older = faults
        .values()
        .filter(|fault| fault.finding.rule() == rule::OLDER_COPY);
    let older =
        Vec::from_iter(older.map(|fault| (fault.namespace.clone(), fault.finding.name.clone())));
    for fault in faults
        .values_mut()
        .filter(|fault| fault.finding.rule() == rule::UNPROTECTED)
        .filter(|fault| fault.finding.summary().contains(BLOCKED_BY_OLDER))
    {
        if let Some((_, risk)) = older
            .iter()
            .find(|(namespace, _)| *namespace == fault.namespace)
        {
            fault.finding.cause.get_or_insert_with(|| risk.clone());
        }
    }
}

fn root<'a>(faults: &'a Faults, name: &str) -> Option<&'a Finding> {
    let chain = std::iter::successors(faults.get(name), |fault| {
        faults.get(fault.finding.cause.as_ref()?)
    });
    chain.last().map(|fault| &fault.finding)
}

/// Makes an outage name its cause, and the cause name the service.
fn attribute(faults: &mut Faults, name: &str, root: Finding) -> Option<()> {
    let fault = faults.get_mut(name)?;
    let effect = &mut fault.finding;
    let is_direct = effect.cause.replace(root.name.clone()).as_ref() == Some(&root.name);
    if !rule::OUTAGES.contains(&effect.rule()) || fault.after.is_none() {
        return None;
    }
    if root.level > Level::Degraded {
        fault.after = None;
    }
    // The service that waits for a lost node knows how to get its data back.
    let remedy = effect
        .next_step()
        .filter(|_| is_direct && root.rule() == rule::NODE_LOST);
    if remedy.is_none() {
        effect.reason += &format!("; probable cause: {}", root.title);
        effect.set_next_step(root.next_step().or(effect.next_step()));
    }
    let effect = effect.clone();
    let cause = &mut faults.get_mut(&root.name)?.finding;
    if cause.level <= Level::Degraded && !rule::OUTAGES.contains(&cause.rule()) {
        cause.level = cause.level.min(effect.level);
    }
    if cause.last_lines.is_empty() && is_direct && !rule::OUTAGES.contains(&cause.rule()) {
        cause.last_lines = effect.last_lines;
    }
    cause.set_next_step(remedy.or(cause.next_step()));
    cause.affects.extend(effect.services);
    Some(())
}

/// Pairs each warning with the faults that would make it redundant.
fn warnings(view: &ClusterView, faults: &Faults) -> Vec<(String, String)> {
    let mut links = Vec::new();
    for name in faults.keys() {
        let (rule, subject) = split(name);
        let worse = match rule {
            rule::WAITING => {
                let waiting = subject
                    .parse()
                    .ok()
                    .and_then(|key: ServiceKey| view.desired.services.get(&key));
                let needed = waiting.into_iter().flat_map(|one| &one.spec.depends_on);
                let jobs = needed.map(|on| format!("{}/{}", rule::JOB_FAILED, on.service));
                links.extend(jobs.map(|job| (name.clone(), job)));
                continue;
            }
            rule::DISK_FILLING => rule::DISK_FULL,
            rule::VOLUME_FILLING => rule::VOLUME_FULL,
            rule::CERTIFICATE_ENDING => rule::CERTIFICATE_INVALID,
            _ => continue,
        };
        links.push((name.clone(), format!("{worse}/{subject}")));
    }
    for lost in view
        .cluster
        .registers()
        .filter(|r| !view.cluster.health(r.node).holds_claims())
    {
        let lapsed = faults
            .values()
            .filter(|fault| lacks_node(view, fault, (lost.node, &lost.report)));
        links.extend(lapsed.map(|fault| {
            (
                fault.finding.name.clone(),
                format!("{}/{}", rule::NODE_LOST, lost.node),
            )
        }));
    }
    for known in view.cluster.registers() {
        let report = &known.report;
        if let Some(disk) = report.state_disk_fault().filter(|disk| disk.is_broken()) {
            let cause = super::disks::name(&report.name, disk);
            let all = faults.values();
            let lapsed = all.filter(|fault| lacks_node(view, fault, (known.node, report)));
            links.extend(lapsed.map(|fault| (fault.finding.name.clone(), cause.clone())));
        }
    }
    links
}

/// Whether the fault is the lapsed protection of a volume that this node had, copied or voted for.
pub(super) fn lacks_node(
    view: &ClusterView,
    fault: &Fault,
    (node, report): (NodeId, &NodeReport),
) -> bool {
    let (rule::UNPROTECTED, subject) = split(&fault.finding.name) else {
        return false;
    };
    let copies = report.copies.iter().map(|copy| &copy.volume);
    let mut volumes = copies.chain(report.volumes.iter().map(|held| &held.volume));
    let mut services = fault
        .finding
        .services
        .iter()
        .filter_map(|key| view.desired.services.get(key));
    subject
        .parse::<VolumeId>()
        .is_ok_and(|lapsed| volumes.any(|volume| *volume == lapsed))
        || services.any(|service| service.spec.policy.voters.contains(&node))
}

/// The service itself, then the services of its namespace that it needs, nearest first.
fn upstream<'a>(desired: &'a Desired, key: &'a ServiceKey) -> Vec<&'a ServiceKey> {
    let mut found = vec![key];
    for at in 0..MAX_UPSTREAM {
        let Some(service) = found.get(at).and_then(|key| desired.services.get(*key)) else {
            break;
        };
        for other in needs(key.namespace(), service) {
            let other = desired
                .services
                .get_key_value(&other)
                .map(|(other, _)| other);
            found
                .extend(other.filter(|other| found.len() < MAX_UPSTREAM && !found.contains(other)));
        }
    }
    found
}

/// Many files have no `depends_on`, but name the database in a variable: `DB_HOST=db`, `postgres://app@db:5432/app`.
fn needs(namespace: &str, service: &Service) -> impl Iterator<Item = ServiceKey> {
    let declared = service
        .spec
        .depends_on
        .iter()
        .map(|dependency| dependency.service.clone());
    let variables = service
        .spec
        .environment
        .iter()
        .filter(|(_, value)| value.len() <= MAX_ADDRESS);
    let named = variables.filter_map(move |(name, value)| {
        let is_address = ["HOST", "SERVER", "ADDR"]
            .iter()
            .any(|word| name.contains(word));
        let address = value
            .split_once("://")
            .map(|(_, rest)| rest)
            .or(is_address.then_some(value.as_str()))?;
        ServiceKey::new(
            namespace,
            address.rsplit('@').next()?.split([':', '/']).next()?,
        )
        .ok()
    });
    declared
        .filter(move |other| other.namespace() == namespace)
        .chain(named)
}
