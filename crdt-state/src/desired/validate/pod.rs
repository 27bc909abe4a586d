//! Validates pods and named endpoints. Their names and paths become paths on nodes.

use std::collections::BTreeSet;

use super::{SpecFault, check_list, check_no_nul, check_spec, check_text};
use crate::model::{
    Entry, EntryValue, Pod, PodVolume, RuntimeKind, ServiceSpec, TrafficPolicy, check_label,
    is_file_name,
};

fn require(holds: bool, fault: impl FnOnce() -> String) -> Result<(), SpecFault> {
    holds
        .then_some(())
        .ok_or_else(|| SpecFault::BadPod(fault()))
}

fn label(what: &'static str, name: &str) -> Result<(), SpecFault> {
    check_label(what, name).map_err(|bad| SpecFault::BadPod(bad.to_string()))
}

pub(super) fn check_endpoints(traffic: &TrafficPolicy) -> Result<(), SpecFault> {
    check_list("named endpoints", traffic.endpoints.len())?;
    for (name, endpoint) in &traffic.endpoints {
        label("endpoint", name)?;
        check_list("ports of a named endpoint", endpoint.ports.len())?;
        if endpoint
            .ports
            .iter()
            .any(|port| port.port == 0 || port.target == 0)
        {
            return Err(SpecFault::PortZero);
        }
    }
    Ok(())
}

pub(super) fn check_pod(spec: &ServiceSpec) -> Result<(), SpecFault> {
    let Some(pod) = &spec.pod else { return Ok(()) };
    require(spec.runtime == RuntimeKind::Docker, || {
        "sidecars, init containers and scratch volumes need containers; name an image, and remove 'runtime: process'".to_owned()
    })?;
    if !spec.placement.constraints.contains(&Pod::constraint()) {
        return Err(SpecFault::OptionsNeedConstraint(
            Pod::constraint().to_string(),
        ));
    }
    label("container", &pod.name)?;
    for variable in &pod.variables {
        if variable.name.contains(['=', '\0']) || (variable.name.is_empty() && !is_prefix(variable))
        {
            return Err(SpecFault::BadVariable(
                variable.name.chars().take(80).collect(),
            ));
        }
        if let EntryValue::Text(text) | EntryValue::Template(text) = &variable.value {
            check_no_nul("an environment variable", text)?;
        }
    }
    for item in pod.items() {
        require(is_file_name(&item.name), || {
            format!("'{:.80}' cannot name a {}", item.name, item.kind)
        })?;
    }
    check_mounts(spec, pod)?;
    check_companions(spec)?;
    check_subpaths(spec)
}

fn is_prefix(entry: &Entry) -> bool {
    entry.item().is_some_and(|item| item.key.is_none())
}

fn check_relative(path: &str) -> Result<(), SpecFault> {
    check_text("a path in a volume", path)?;
    require(
        path.split('/').all(|part| !matches!(part, "" | "." | "..")),
        || format!("'{path:.80}' must be a relative path without '..'"),
    )
}

fn check_mounts(spec: &ServiceSpec, pod: &Pod) -> Result<(), SpecFault> {
    check_list("mounts", pod.mounts.len())?;
    let mut targets: BTreeSet<_> = spec.volumes.iter().map(|mount| &mount.target).collect();
    for mount in &pod.mounts {
        let target = &mount.target;
        check_text("the target of a volume", target)?;
        require(target.starts_with('/') && targets.insert(target), || {
            format!("'{target:.80}' must be an absolute path at which nothing else is mounted")
        })?;
        if !mount.subpath.is_empty() {
            check_relative(&mount.subpath)?;
        }
        match &mount.source {
            PodVolume::Scratch(name) | PodVolume::Memory(name) => {
                require(is_file_name(name), || {
                    format!("'{name:.80}' cannot name a scratch volume")
                })?
            }
            PodVolume::Folder(files) => {
                for file in files {
                    if !(file.name.is_empty() && is_prefix(file)) {
                        check_relative(&file.name)?;
                    }
                    let is_known = matches!(file.value, EntryValue::Text(_) | EntryValue::Item(_));
                    require(
                        is_known && file.mode.is_none_or(|mode| mode <= 0o777),
                        || {
                            format!(
                                "a file in '{target:.80}' must be a text or a key, with a mode of at most 0777"
                            )
                        },
                    )?;
                }
            }
        }
    }
    Ok(())
}

fn check_companions(spec: &ServiceSpec) -> Result<(), SpecFault> {
    let companions = spec.companions();
    require(companions.len() <= Pod::MAX_COMPANIONS, || {
        format!(
            "a replica has at most {} init containers and sidecars",
            Pod::MAX_COMPANIONS
        )
    })?;
    // A lease ends only the main container while the daemon is dead.
    require(companions.is_empty() || !spec.policy.is_strict(), || {
        "a strict singleton, or a service with 'failover: auto', has only one container".to_owned()
    })?;
    let mut names = BTreeSet::from([spec.container_name()]);
    for one in companions.iter().map(|companion| &companion.spec) {
        let name = one.container_name();
        label("container", name)?;
        let rule = |holds, fault: &str| require(holds, || format!("container '{name}' {fault}"));
        rule(
            names.insert(name),
            "has the name of another container of its replica",
        )?;
        rule(
            one.companions().is_empty(),
            "cannot have containers of its own",
        )?;
        rule(
            one.volumes
                .iter()
                .all(|mount| spec.volumes.iter().any(|known| known.covers(mount))),
            "mounts a volume that its service does not list",
        )?;
        if let Some(options) = &one.container {
            rule(
                options.network_mode.is_none() && options.joined().next().is_none(),
                "has the network of its replica, and cannot join another service",
            )?;
            rule(
                options.gpus.is_empty() && options.reserved_devices.is_empty(),
                "cannot have GPUs; only the first container can",
            )?;
        }
        let whole = ServiceSpec {
            placement: spec.placement.clone(),
            ..one.clone()
        };
        check_spec(&whole)
            .map_err(|fault| SpecFault::BadPod(format!("container '{name}': {fault}")))?;
    }
    Ok(())
}

/// A node checks that a subpath has no link, and the engine mounts it a moment later. Nothing that could put a link
/// there may run in between, or start the container again.
fn check_subpaths(spec: &ServiceSpec) -> Result<(), SpecFault> {
    let lasting: Vec<&Pod> = spec
        .sidecars()
        .chain([spec])
        .filter_map(|one| one.pod.as_deref())
        .collect();
    let main = spec.container_name();
    for pod in spec.containers().filter_map(|one| one.pod.as_deref()) {
        let follows_main = spec.sidecars().any(|one| one.container_name() == pod.name);
        let running = lasting
            .iter()
            .filter(|other| other.name != main || follows_main);
        let others: Vec<_> = running.flat_map(|other| &other.mounts).collect();
        for mount in &pod.mounts {
            require(
                !others.iter().any(|other| other.can_redirect(mount)),
                || {
                    format!(
                        "container '{}' mounts a subpath at '{}', while a running container writes to the folder above it; give that mount a volume of its own",
                        pod.name, mount.target
                    )
                },
            )?;
        }
    }
    Ok(())
}
