//! Restricts the specifications that an operator limited to namespaces may deploy.
//!
//! Access to a host gives access to the node's key and to every namespace with a replica there. So these operators may
//! run only containers, without host paths. The rule is enforced in three places: on a command, before a node writes it
//! for such an operator; on every register that such an operator has signed, when it is read and validated; and on
//! commands executed alongside replicas, to which an admin may have given more privileges.

mod container;
mod proxy_ports;
mod pushes;
mod shares;

use std::collections::BTreeSet;

use thiserror::Error;

use super::command::{Command, RolloutChange};
use super::rejection::Rejection;
use super::snapshot::Desired;
use crate::model::{ItemKind, PodVolume, Policy, RuntimeKind, ServiceKey, ServiceSpec};

/// Files of the host that any container may read.
const TIME_ZONE: [&str; 2] = ["/etc/localtime", "/etc/timezone"];

/// A part of a specification that would escape its namespace. The message suggests an alternative.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Escape {
    #[error("it runs as a process of the host; give it an image, and 'runtime: docker'")]
    Process,
    #[error("it mounts '{path}' of the host; {advice}", path = .0, advice = if TIME_ZONE.contains(&.0.as_str()) { "add ':ro'" } else { "take a named volume" })]
    HostPath(String),
    #[error(
        "it names '{0}', which belongs to another namespace; create it in the namespace of the service, or have an admin deploy that"
    )]
    Foreign(String),
    #[error(
        "'{0}' gives access outside its container or weakens its isolation; remove it, or have an admin deploy the service"
    )]
    Option(&'static str),
    /// The service joins a container to which an admin has given more privileges than it may have itself.
    #[error(
        "it shares the network, processes or memory of '{0}', to which an admin gave more rights; have an admin deploy the service"
    )]
    Joins(String),
    #[error(
        "it publishes port {0}, on which the panel or other namespaces have host names; give it a host name with 'x-dunlin.http', or another port"
    )]
    ProxyPort(u16),
}

/// Checks that a specification cannot escape its namespace.
///
/// # Errors
/// The first escape found.
pub fn check_confined(spec: &ServiceSpec) -> Result<(), Escape> {
    for one in spec.containers() {
        check_one(one)?;
        // Such a volume is on a file system that the host needs itself.
        if one
            .pod
            .iter()
            .flat_map(|pod| &pod.mounts)
            .any(|mount| matches!(mount.source, PodVolume::Memory(_)))
        {
            return Err(Escape::Option("medium: Memory"));
        }
    }
    Ok(())
}

fn check_one(spec: &ServiceSpec) -> Result<(), Escape> {
    // List every field, so that adding one forces a decision here.
    let ServiceSpec {
        image,
        runtime,
        volumes,
        container,
        // The container's own environment, including its user, which the engine confines.
        entrypoint: _,
        command: _,
        hooks: _,
        environment: _,
        working_dir: _,
        user: _,
        hostname: _,
        labels: _,
        edition: _,
        restarts: _,
        health: _,
        readiness: _,
        liveness: _,
        stop_signal: _,
        secret_signal: _,
        pod: _,
        secrets,
        configs,
        // Networks belong to the namespace, or are cluster-wide and meant to be shared.
        networks: _,
        // Use of resources that all namespaces share, which quotas and placement limit.
        ports: _,
        reservation: _,
        limit: _,
        policy: _,
        placement: _,
        autoscale: _,
        // When and how the service runs, and how traffic reaches it.
        mode: _,
        traffic: _,
        restart: _,
        update: _,
        rollback: _,
        stop_grace_ms: _,
        drain_ms: _,
        depends_on: _,
        job: _,
        // Affects only the revision.
        original: _,
    } = spec;
    match runtime {
        RuntimeKind::Process => return Err(Escape::Process),
        RuntimeKind::Auto if image.is_empty() => return Err(Escape::Process),
        RuntimeKind::Auto | RuntimeKind::Docker => {}
    }
    if let Some(options) = container {
        container::check_options(options)?;
    }
    let volumes = volumes
        .iter()
        .filter(|volume| !(volume.read_only && TIME_ZONE.contains(&volume.source.as_str())));
    if let Some(volume) = volumes.clone().find(|volume| volume.is_bind()) {
        return Err(Escape::HostPath(volume.source.clone()));
    }
    let files = secrets.iter().chain(configs).map(|mount| &mount.source);
    let mut sources = files.chain(volumes.map(|volume| &volume.source));
    match sources.find(|source| source.contains('/')) {
        Some(source) => Err(Escape::Foreign(source.clone())),
        None => Ok(()),
    }
}

/// Checks that a policy names no volume of another namespace. Stored specifications are not checked, so that all
/// releases read the same state: nodes ignore a policy for a volume that its service does not mount.
fn check_policy(policy: &Policy) -> Result<(), Escape> {
    // List every field, so that adding one forces a decision here.
    let Policy {
        backups,
        standby,
        priority: _,
        queue: _,
        preemptible: _,
        plugin: _,
        scheduler: _,
        reservations: _,
        stop_isolated_after_ms: _,
        rebalance: _,
        voters: _,
        chooses_voters: _,
        co_writers: _,
        project: _,
        apart: _,
        pairs: _,
        quorum: _,
        peers: _,
        keeps_node: _,
        docker: _,
        follow_ms: _,
        follow_tag: _,
        pauses_on_failure: _,
        update_window: _,
        update_when: _,
        hook: _,
    } = policy;
    let mut volumes = backups.keys().chain(standby.keys());
    match volumes.find(|volume| volume.contains('/')) {
        Some(volume) => Err(Escape::Foreign(volume.clone())),
        None => Ok(()),
    }
}

impl Desired {
    /// Checks that code in a replica of this specification stays in its namespace. Whatever lets an operator of single
    /// namespaces run code in a replica asks this: a command, a copied file, an image, a hook.
    ///
    /// # Errors
    /// The first escape, of the specification itself or of one that it joins.
    pub fn check_enclosed(&self, service: &ServiceKey, spec: &ServiceSpec) -> Result<(), Escape> {
        check_confined(spec)?;
        check_joined(service, spec, |other| self.specs_in_use(other))
    }

    /// An update can be held for any time, so the previous specification counts until it is complete.
    fn specs_in_use(&self, service: &ServiceKey) -> Vec<&ServiceSpec> {
        let Some(known) = self.services.get(service) else {
            return Vec::new();
        };
        let previous = known
            .rollout
            .previous
            .iter()
            .filter(|_| !known.rollout.done);
        previous
            .map(|previous| &*previous.spec)
            .chain([&*known.spec])
            .collect()
    }
}

/// Checks that no container shares network, processes or memory with a more privileged one, also by way of others.
fn check_joined<'a>(
    service: &ServiceKey,
    spec: &'a ServiceSpec,
    known: impl Fn(&ServiceKey) -> Vec<&'a ServiceSpec>,
) -> Result<(), Escape> {
    let (mut open, mut seen) = (vec![spec], BTreeSet::new());
    while let Some(spec) = open.pop() {
        let options = spec.containers().filter_map(|one| one.container.as_deref());
        for name in options
            .flat_map(|options| options.joined())
            .filter(|name| seen.insert(*name))
        {
            let Ok(other) = ServiceKey::new(service.namespace(), name) else {
                continue;
            };
            let specs = known(&other);
            // A companion's rights are not those of any service.
            if other.is_companion() || specs.iter().any(|spec| check_confined(spec).is_err()) {
                return Err(Escape::Joins(name.to_owned()));
            }
            open.extend(specs);
        }
    }
    Ok(())
}

/// Checks that the commands of an operator limited to namespaces add nothing that escapes them.
///
/// # Errors
/// The escape and its service.
pub fn check_commands(current: &Desired, commands: &[Command]) -> Result<(), Rejection> {
    shares::check(current, commands)?;
    // A service that this request replaces counts as it runs now: a canary or a window could keep it so.
    let check = |service: &ServiceKey, spec: &ServiceSpec| {
        let checked = current
            .check_enclosed(service, spec)
            .and_then(|()| check_policy(&spec.policy))
            .and_then(|()| proxy_ports::check(current, service, spec));
        checked.map_err(|escape| Rejection::Escapes {
            service: service.clone(),
            escape,
        })
    };
    commands
        .iter()
        .try_for_each(|command| check_command(current, command, &check))
}

fn check_command(
    current: &Desired,
    command: &Command,
    check: &impl Fn(&ServiceKey, &ServiceSpec) -> Result<(), Rejection>,
) -> Result<(), Rejection> {
    match command {
        Command::Deploy { service, spec, .. } => check(service, spec)?,
        Command::Rollout {
            // The last two only accompany a deploy.
            change: RolloutChange::Finish | RolloutChange::Unattended | RolloutChange::Reject(_),
            ..
        } => {}
        // A rollout command rewrites the previous specification.
        Command::Rollout {
            service, change, ..
        } => {
            let Some(known) = current.services.get(service) else {
                return Ok(());
            };
            if let Some(previous) = &known.rollout.previous {
                check(service, &previous.spec)?;
            }
            // Slots outside a canary keep the current specification.
            if matches!(change, RolloutChange::Canary(_) | RolloutChange::Group(_)) {
                check(service, &known.spec)?;
            }
        }
        Command::PutItem {
            kind: ItemKind::Config,
            item,
            new,
        } => pushes::check(current, item, Some(&new.stored))?,
        Command::RemoveItem {
            kind: ItemKind::Config,
            item,
        } => pushes::check(current, item, None)?,
        Command::AskRun { service, ask, .. } => current
            .services
            .get(service)
            .map_or(Ok(()), |job| job.check_declared(service, ask))?,
        Command::Scale { .. }
        | Command::SetRunning { .. }
        | Command::Proven { .. }
        | Command::RunsOn { .. }
        | Command::CancelRun { .. }
        | Command::RecordRuns { .. }
        | Command::RecordEnds { .. }
        | Command::Remove { .. }
        | Command::SetAvailability { .. }
        | Command::SetLabels { .. }
        | Command::SetWindows { .. }
        | Command::SetQuota { .. }
        | Command::SetRebalancing(_)
        | Command::PutItem { .. }
        | Command::RemoveItem { .. }
        | Command::Trust(_) => {}
    }
    Ok(())
}
