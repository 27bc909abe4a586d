//! Completes a deploy with what its service keeps from its first deploy on.

use dunlin_state::desired::{Command, Desired};
use dunlin_state::model::ProjectKey;

pub(crate) fn fill(command: &mut Command, desired: &Desired) {
    let Command::Deploy {
        service,
        spec,
        replicas,
    } = command
    else {
        return;
    };
    if let Some(known) = desired.services.get(service) {
        return spec.inherit(&known.spec);
    }
    spec.policy.began_with_several |= replicas.unwrap_or(1) > 1 || spec.autoscale.is_some();
    if spec.policy.protects.is_some() {
        return;
    }
    // A project from before the defaults gets them as a whole, when a user asks for them.
    let project = ProjectKey::of(service, spec.policy.project.as_deref());
    let services = desired.services.iter();
    let mut members = services
        .filter(|(key, other)| {
            project
                .as_ref()
                .is_some_and(|own| own.has(key, &other.spec))
        })
        .peekable();
    let is_new = members.peek().is_none();
    if is_new || members.any(|(_, other)| other.spec.policy.protects.is_some()) {
        spec.policy.protects = Some(true);
    }
}
