//! A global service whose replicas each have their own data, while calls by name reach any of them.

use dunlin_state::desired::{Command, Desired};
use dunlin_state::model::{Mode, Per, ServiceKey, ServiceSpec};

/// Warns once, when a deploy makes such a service. It may be just what the user wants, so it needs no consent.
pub fn warnings(before: &Desired, commands: &[Command]) -> Vec<String> {
    let deploys = commands.iter().filter_map(|command| match command {
        Command::Deploy { service, spec, .. } => Some((service, &**spec)),
        _ => None,
    });
    let is_called = |key: &ServiceKey, spec: &ServiceSpec| {
        let mut needed = deploys.clone().flat_map(|(_, other)| &other.depends_on);
        spec.ports.len() > spec.host_ports().count() || needed.any(|on| on.service == *key)
    };
    let warnings = deploys.clone().filter_map(|(key, spec)| {
        let is_new = before.services.get(key).is_none_or(|old| own_volume(&old.spec).is_none());
        let volume = own_volume(spec).filter(|_| is_new && is_called(key, spec))?;
        Some(format!(
            "{key} is global, so each host has its own volume {volume}, but a call by name may reach the replica of any host; \
             with 'x-dunlin: {{per: node}}' at the top of the file, callers reach only their own"
        ))
    });
    warnings.collect()
}

/// The members of a cluster keep their data alike themselves.
fn own_volume(spec: &ServiceSpec) -> Option<&str> {
    let policy = &spec.policy;
    let is_separate = spec.mode == Mode::Global
        && spec.job.is_none()
        && policy.quorum.is_none()
        && policy.per != Some(Per::Node);
    let mut mounts = spec.volumes.iter().filter(|_| is_separate);
    let mount = mounts
        .find(|mount| !mount.kind().is_bind() && !mount.read_only && !mount.source.is_empty())?;
    Some(&mount.source)
}
