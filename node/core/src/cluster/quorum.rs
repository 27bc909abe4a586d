//! The services that form a quorum.

use dunlin_state::desired::{Desired, Service};
use dunlin_state::model::{Mode, ServiceKey};

/// Those of [`all_members`] that should run now.
pub(crate) fn members<'a>(
    desired: &'a Desired,
    key: &'a ServiceKey,
) -> impl Iterator<Item = (&'a ServiceKey, &'a Service)> {
    all_members(desired, key).filter(|(_, member)| member.wanted_replicas() > 0)
}

/// The services of the quorum that `key` belongs to, itself included.
pub(crate) fn all_members<'a>(
    desired: &'a Desired,
    key: &'a ServiceKey,
) -> impl Iterator<Item = (&'a ServiceKey, &'a Service)> {
    let own = desired.services.get(key).and_then(name);
    // `0` sorts before every other service name.
    let first = own.and_then(|_| ServiceKey::new(key.namespace(), "0").ok());
    let services = first
        .into_iter()
        .flat_map(|first| desired.services.range(first..));
    services
        .take_while(|(other, _)| other.namespace() == key.namespace())
        .filter(move |(_, other)| name(other) == own)
}

pub(crate) fn is_member(service: &Service) -> bool {
    name(service).is_some()
}

fn name(service: &Service) -> Option<(&str, Option<&str>)> {
    let spec = &service.spec;
    let lasts = spec.mode == Mode::Replicated && spec.job.is_none();
    Some((
        spec.policy.quorum.as_deref().filter(|_| lasts)?,
        spec.policy.project.as_deref(),
    ))
}
