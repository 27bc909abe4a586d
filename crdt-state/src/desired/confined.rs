//! What an operator who is limited to namespaces may have run in them.
//!
//! Whoever gets at a host gets at every namespace that has a replica there, and at the node's key. So
//! these operators get containers, without paths of the host. The rule holds three times: for a
//! command, before a node writes it for such an operator; for every register that one of them has
//! signed, when it is read, like what a specification may say at all; and for commands beside
//! replicas, which an admin may have given more.

mod container;

use std::collections::BTreeSet;

use thiserror::Error;

use super::command::{Command, RolloutChange};
use super::rejection::Rejection;
use super::snapshot::Desired;
use crate::model::{Hook, RuntimeKind, ServiceKey, ServiceSpec};

/// Something in a specification that leads out of its namespace, and what to say instead.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Escape {
    #[error("it runs as a process of the host; give it an image, and 'runtime: docker'")]
    Process,
    /// A process wherever there is no container engine.
    #[error(
        "where no container engine answers, its command would run as a process of the host; say 'runtime: docker' (in Compose files 'x-dunlin: {{runtime: docker}}')"
    )]
    MaybeProcess,
    #[error("it mounts '{0}' of the host; take a named volume")]
    HostPath(String),
    #[error(
        "it names '{0}', which belongs to another namespace; create it in the namespace of the service, or have an admin deploy that"
    )]
    Foreign(String),
    #[error(
        "'{0}' gives access outside its container or weakens its isolation; remove it, or have an admin deploy the service"
    )]
    Option(&'static str),
    /// A container that an admin has given more than this one may have.
    #[error(
        "it shares the network, processes or memory of '{0}', to which an admin gave more rights; have an admin deploy the service"
    )]
    Joins(String),
}

/// Checks that a specification leads out of its namespace nowhere.
///
/// # Errors
/// The first thing that does.
pub fn check_confined(spec: &ServiceSpec) -> Result<(), Escape> {
    // All fields are named, so that one that is added has to be thought about.
    let ServiceSpec {
        image,
        entrypoint,
        command,
        runtime,
        volumes,
        hooks,
        container,
        // What a container is and sees, its user among it: the engine keeps it in there.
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
        secrets,
        configs,
        // Named within the namespace, or those of the cluster, which are meant to be met in.
        networks: _,
        // Claims on what all namespaces share, which quotas and placement bound.
        ports: _,
        reservation: _,
        limit: _,
        policy: _,
        placement: _,
        autoscale: _,
        // When and how it runs, and who is connected.
        mode: _,
        traffic: _,
        restart: _,
        update: _,
        rollback: _,
        stop_grace_ms: _,
        drain_ms: _,
        depends_on: _,
        job: _,
        // Decides about the revision alone.
        original: _,
    } = spec;
    let hooks = hooks.as_deref().into_iter();
    let mut hooks = hooks.flat_map(|hooks| [&hooks.pre_deploy, &hooks.post_deploy]);
    let hooked = hooks.any(|hook| {
        hook.as_ref()
            .is_some_and(|Hook { command, .. }| !command.is_empty())
    });
    match runtime {
        RuntimeKind::Process => return Err(Escape::Process),
        RuntimeKind::Auto if image.is_empty() => return Err(Escape::Process),
        RuntimeKind::Auto if hooked || !(entrypoint.is_empty() && command.is_empty()) => {
            return Err(Escape::MaybeProcess);
        }
        RuntimeKind::Auto | RuntimeKind::Docker => {}
    }
    if let Some(options) = container {
        container::check_options(options)?;
    }
    if let Some(volume) = volumes.iter().find(|volume| volume.is_bind()) {
        return Err(Escape::HostPath(volume.source.clone()));
    }
    let files = secrets.iter().chain(configs).map(|mount| &mount.source);
    let mut sources = files.chain(volumes.iter().map(|volume| &volume.source));
    match sources.find(|source| source.contains('/')) {
        Some(source) => Err(Escape::Foreign(source.clone())),
        None => Ok(()),
    }
}

/// Checks that a container shares no network, processes or memory with one that may have more than it.
fn check_joined<'a>(
    service: &ServiceKey,
    spec: &ServiceSpec,
    known: impl Fn(&ServiceKey) -> Option<&'a ServiceSpec>,
) -> Result<(), Escape> {
    let options = spec.container.as_deref().into_iter();
    let mut joined = options.flat_map(|options| options.joined());
    let leads_out = joined.find(|name| {
        let other = ServiceKey::new(service.namespace(), name).ok();
        let other = other.and_then(|other| known(&other));
        other.is_some_and(|other| check_confined(other).is_err())
    });
    match leads_out {
        Some(name) => Err(Escape::Joins(name.to_owned())),
        None => Ok(()),
    }
}

/// Checks that commands of an operator who is limited to namespaces bring nothing into them that leads
/// out.
///
/// # Errors
/// What does, and in which service.
pub fn check_commands(current: &Desired, commands: &[Command]) -> Result<(), Rejection> {
    let deployed = commands.iter().filter_map(|command| match command {
        Command::Deploy { service, .. } => Some(service),
        _ => None,
    });
    let deployed: BTreeSet<&ServiceKey> = deployed.collect();
    // What is deployed with it is checked by itself.
    let known = |service: &ServiceKey| {
        let known = current.services.get(service);
        let known = known.filter(|_| !deployed.contains(service));
        known.map(|known| &*known.spec)
    };
    let check = |service: &ServiceKey, spec: &ServiceSpec| {
        let checked = check_confined(spec).and_then(|()| check_joined(service, spec, known));
        checked.map_err(|escape| Rejection::Escapes {
            service: service.clone(),
            escape,
        })
    };
    for command in commands {
        match command {
            Command::Deploy { service, spec, .. } => check(service, spec)?,
            Command::Rollout {
                change: RolloutChange::Finish,
                ..
            } => {}
            // Steering a rollout writes down again what it replaces.
            Command::Rollout {
                service, change, ..
            } => {
                let Some(known) = current.services.get(service) else {
                    continue;
                };
                if let Some(previous) = &known.rollout.previous {
                    check(service, &previous.spec)?;
                }
                // Outside of a canary stays what is there now.
                if matches!(change, RolloutChange::Canary(_)) {
                    check(service, &known.spec)?;
                }
            }
            Command::Scale { .. }
            | Command::SetRunning { .. }
            | Command::Proven { .. }
            | Command::RunsOn { .. }
            | Command::AskRun { .. }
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
    }
    Ok(())
}
