//! Keeps a service on its host if it calls a program there, through `host-gateway` in its `extra_hosts`.

use dunlin_api::Snapshot;
use dunlin_compose::{Project, ProjectService};
use dunlin_state::model::{Constraint, ServiceSpec};

use super::has_one_host;
use super::home::{Cluster, Home, naming};

/// The name by which the service calls its host.
fn called_name(spec: &ServiceSpec) -> Option<&str> {
    let mut entries = spec.container.as_ref()?.extra_hosts.iter();
    entries.find_map(|entry| entry.strip_suffix("=host-gateway"))
}

/// Whether nothing says yet which hosts have the program. A label does, and so does the wish to fail over.
fn needs_pin(service: &ProjectService) -> bool {
    let spec = &service.spec;
    let mut constraints = spec.placement.constraints.iter();
    called_name(spec).is_some()
        && has_one_host(service)
        && naming(spec).is_none()
        && !constraints.any(|one| one.key().starts_with(Constraint::LABEL_PREFIX))
        && spec.policy.standby.is_empty()
        && spec.policy.docker.is_none()
}

/// A constraint changes in place, so a running service is pinned where it runs, without a restart.
pub(crate) fn pin(project: &mut Project, snapshot: &Snapshot, notes: &mut Vec<String>) {
    let cluster = Cluster(snapshot);
    let known = |service: &ProjectService| -> Option<Home> {
        let before = snapshot.service(&service.key);
        let before = before.filter(|before| called_name(&before.spec).is_some());
        // If the file's constraints exclude that host now, the user has chosen another.
        let home = cluster.known(&service.spec, before).ok()??;
        // The host may have been removed.
        (!home.names.is_empty()).then_some(home)
    };
    // A new service, a job or a one-off run calls the same host as the rest of its project.
    let of_project = snapshot.services.iter().filter(|other| {
        other.service.namespace() == project.namespace
            && other.project() == Some(&project.name)
            && called_name(&other.spec).is_some()
    });
    let pin = of_project.filter_map(|other| naming(&other.spec)).next();
    let mut nodes = snapshot.nodes.iter();
    let near = pin.and_then(|pin| nodes.find(|node| super::holds(pin, node)));
    for service in project.services.iter_mut().filter(|one| needs_pin(one)) {
        let folder = service.spec.host_volumes().next();
        let mut nodes = snapshot.nodes.iter();
        let with_folder = folder.and_then(|own| nodes.find(|node| node.id == own.origin));
        let near = with_folder.or(near);
        let home = known(service).or_else(|| cluster.choose(&service.key, &service.spec, near));
        let Some(home) = home else {
            continue;
        };
        let before = snapshot.service(&service.key);
        if snapshot.nodes.len() > 1 && before.is_none_or(|before| naming(&before.spec).is_none()) {
            notes.push(format!(
                "{} stays on {}, whose programs it calls as {}",
                service.key.name(),
                home.names,
                called_name(&service.spec).unwrap_or_default()
            ));
        }
        service.spec.placement.constraints.extend(home.constraint);
    }
}
