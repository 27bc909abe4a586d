//! The parts of Kubernetes' manifests whose meaning depends on the cluster.

pub(crate) mod claims;
pub(crate) mod early;
pub(crate) mod hooks;
pub(crate) mod neighbours;
pub(crate) mod secrets;
pub(crate) mod stored;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use dunlin_api::{ItemSummary, Snapshot};
use dunlin_compose::{Project, ProjectService};
use dunlin_state::model::{Entry, HttpCertificate, ItemKind, ItemRef, Keys, PodVolume, Protocol};

use crate::{Facts, Options, PROJECT_LABEL, Refusal};

pub(crate) fn settle(
    project: &mut Project,
    (options, facts): (&Options, &Facts),
    snapshot: &Snapshot,
    notes: &mut Vec<String>,
) -> Result<(), Refusal> {
    check_names(project, snapshot)?;
    if !options.remove_orphans && !facts.is_kept {
        project
            .services
            .iter()
            .filter(|service| !project.origin.stored.contains(&service.key))
            .try_for_each(|service| check_whole(service, &project.services, snapshot))?;
    }
    secrets::check_immutable(project, (options, facts), snapshot)?;
    secrets::guard(project, (options, facts), snapshot, notes)?;
    stored::keep_images(project, snapshot);
    claims::borrow(project, snapshot, notes);
    find_items(project, snapshot, notes)?;
    publish(project, snapshot, notes);
    note_other_users(project, facts, snapshot, notes);
    check_other_members(project, options, snapshot, notes)
}

/// Workloads outside the deploy keep their copies of a Service and its routes.
fn check_other_members(
    project: &Project,
    options: &Options,
    snapshot: &Snapshot,
    notes: &mut Vec<String>,
) -> Result<(), Refusal> {
    let staying = snapshot.services.iter().filter(|known| {
        known.service.namespace() == project.namespace
            && project.services.iter().all(|own| own.key != known.service)
            && (!options.remove_orphans || project.origin.left_out.contains(&known.service))
    });
    for known in staying {
        let (other, specs) = (known.service.name(), || {
            project.services.iter().map(|own| &own.spec)
        });
        if let Some(name) = specs().find_map(|spec| spec.disputed_endpoint(&known.spec)) {
            let text = format!(
                "'{other}' is behind Service '{name}' too, and would keep other ports or routes for it; nothing was changed"
            );
            return Err(Refusal::new(text).hint("deploy all files of the application together; `--remove-orphans` removes what they lack"));
        }
        for name in known.spec.traffic.endpoints.keys() {
            if specs().any(|spec| spec.traffic.endpoints.contains_key(name)) {
                notes.push(format!(
                    "warning: '{other}' is not in this deploy, and stays behind Service '{name}'"
                ));
            }
        }
    }
    Ok(())
}

/// A deploy replaces only its own workloads.
fn note_other_users(
    project: &Project,
    facts: &Facts,
    snapshot: &Snapshot,
    notes: &mut Vec<String>,
) {
    for item in &project.items {
        let (kind, name) = (item.kind, item.key.name());
        let changed = stored(snapshot, kind).iter().filter(|known| {
            known.name == item.key
                && facts
                    .content_of(item)
                    .is_some_and(|content| content != known.content)
        });
        let users = changed
            .flat_map(|known| &known.used_by)
            .filter_map(|key| snapshot.service(key))
            .filter(|user| {
                user.running
                    && user.spec.job.is_none()
                    && project.services.iter().all(|own| own.key != user.service)
            });
        let users = Vec::from_iter(users.map(|user| user.service.to_string())).join(" ");
        if !users.is_empty() {
            notes.push(format!("warning: workloads outside this deploy keep the old values of {kind} '{name}' in their variables until `dunlin restart --no-pull {users}`"));
        }
    }
}

pub(crate) fn stored(snapshot: &Snapshot, kind: ItemKind) -> &[ItemSummary] {
    match kind {
        ItemKind::Secret => &snapshot.secrets,
        ItemKind::Config => &snapshot.configs,
    }
}

/// Refuses a name that another project of the namespace has: its clients or its files would change.
fn check_names(project: &Project, snapshot: &Snapshot) -> Result<(), Refusal> {
    let taken = |what: String, owner: &str| {
        Err(Refusal::new(format!(
            "{what} belongs to the project '{owner}'; nothing was changed"
        ))
        .project(owner, "deploys as that project")
        .hint("or choose another namespace"))
    };
    let names: BTreeSet<&str> = project
        .services
        .iter()
        .flat_map(|one| one.spec.traffic.endpoints.keys())
        .map(String::as_str)
        .collect();
    let near = snapshot.services.iter().filter(|known| {
        known.service.namespace() == project.namespace && known.project() != Some(&project.name)
    });
    for known in near.filter(|known| project.services.iter().all(|own| own.key != known.service)) {
        let mut theirs = known
            .spec
            .traffic
            .endpoints
            .keys()
            .map(String::as_str)
            .chain([known.service.name()]);
        if let Some(name) = theirs.find(|name| names.contains(name)) {
            return taken(
                format!("the name '{name}'"),
                known.project().unwrap_or_default(),
            );
        }
    }
    for item in project
        .items
        .iter()
        .filter(|item| item.labels.contains_key(Keys::LABEL))
    {
        let known = stored(snapshot, item.kind)
            .iter()
            .find(|known| known.name == item.key);
        if let Some(owner) = known
            .and_then(|known| known.labels.get(PROJECT_LABEL))
            .filter(|owner| **owner != project.name)
        {
            return taken(format!("{} '{}'", item.kind, item.key.name()), owner);
        }
    }
    Ok(())
}

/// A Service is part of its workload, so a deploy would drop one that the project's stored objects lack.
fn check_whole(
    ProjectService { key, spec, .. }: &ProjectService,
    all: &[ProjectService],
    snapshot: &Snapshot,
) -> Result<(), Refusal> {
    let Some(known) = snapshot
        .service(key)
        .map(|known| &known.spec)
        .filter(|known| known.is_of_kubernetes())
    else {
        return Ok(());
    };
    let lost = known.traffic.endpoints.keys().find(|name| {
        all.iter()
            .all(|one| !one.spec.traffic.endpoints.contains_key(*name))
    });
    let routes = || all.iter().flat_map(|one| &one.spec.traffic.http);
    let closed = known
        .traffic
        .http
        .iter()
        .find(|old| routes().all(|route| route.host != old.host));
    let what = match lost {
        Some(name) => format!("Service '{name}'"),
        None if closed.is_some() => "Ingress".to_owned(),
        None if spec.autoscale.is_none() && known.autoscale.is_some() => "autoscaler".to_owned(),
        None => return Ok(()),
    };
    Err(Refusal::new(format!(
        "'{}' would lose its {what}; nothing was changed",
        key.name()
    ))
    .hint(
        "deploy all files of the application together; `--remove-orphans` removes what they lack",
    ))
}

/// Drops optional references to items that do not exist, and refuses other references that no replica could start with.
fn find_items(
    project: &mut Project,
    snapshot: &Snapshot,
    notes: &mut Vec<String>,
) -> Result<(), Refusal> {
    let Project {
        services,
        items,
        namespace,
        ..
    } = project;
    let labels = |kind, name: &str| {
        let new = items
            .iter()
            .filter(|item| item.kind == kind)
            .map(|item| (&item.key, &item.labels));
        let mut all = new.chain(
            stored(snapshot, kind)
                .iter()
                .map(|item| (&item.name, &item.labels)),
        );
        all.find(|(key, _)| key.namespace() == *namespace && key.name() == name)
            .map(|(_, labels)| labels)
    };
    let stays = |entry: &Entry| {
        entry
            .item()
            .is_none_or(|item| !item.optional || labels(item.kind, &item.name).is_some())
    };
    for spec in services.iter_mut().map(|service| &mut service.spec) {
        for route in &mut spec.traffic.http {
            if matches!(route.certificate(), HttpCertificate::Secret(name) if labels(ItemKind::Secret, name).is_none())
            {
                notes.push(format!(
                    "there is no Secret with a certificate for '{}', so the cluster gets one",
                    route.host
                ));
                route.certificate.clear();
            }
        }
        let pod = spec.pod_mut("");
        pod.variables.retain(stays);
        for mount in &mut pod.mounts {
            if let PodVolume::Folder(files) = &mut mount.source {
                files.retain(stays);
            }
        }
        for ItemRef {
            kind, name, key, ..
        } in pod.items().filter(|item| !item.optional)
        {
            let refuse = |what: String| {
                Refusal::new(format!(
                    "container '{}' needs {what}; nothing was changed",
                    pod.name
                ))
            };
            let Some(labels) = labels(*kind, name) else {
                return Err(refuse(format!("{kind} '{name}', which does not exist")).hint(format!("add it to the manifests, or run `dunlin -n {namespace} {kind} create {name} --from-literal KEY=VALUE`")));
            };
            if let (Some(key), Some(keys)) = (key, labels.get(Keys::LABEL))
                && !keys.split(',').any(|known| known == key || known == "*")
            {
                return Err(refuse(format!(
                    "the key '{key}' of {kind} '{name}', which has only '{keys}'"
                )));
            }
        }
    }
    notes.dedup();
    Ok(())
}

/// Gives NodePorts and LoadBalancers the ports that they had, or else free ones.
fn publish(project: &mut Project, snapshot: &Snapshot, notes: &mut Vec<String>) {
    let (mut taken, mut settled) = (taken_ports(project, snapshot), BTreeMap::new());
    let near = snapshot
        .services
        .iter()
        .filter(|known| known.service.namespace() == project.namespace);
    let before = Vec::from_iter(
        near.flat_map(|known| &known.spec.traffic.endpoints)
            .flat_map(|(name, endpoint)| endpoint.ports.iter().map(move |port| (name, port))),
    );
    for spec in project.services.iter_mut().map(|service| &mut service.spec) {
        for (name, port) in spec
            .traffic
            .endpoints
            .iter_mut()
            .flat_map(|(name, endpoint)| endpoint.ports.iter_mut().map(move |port| (name, port)))
        {
            let (Some(wish), protocol) = (port.published, port.protocol) else {
                continue;
            };
            let had = before
                .iter()
                .filter(|(of, old)| {
                    *of == name && (old.port, old.protocol) == (port.port, protocol)
                })
                .find_map(|(_, old)| old.published);
            let is_new = |number: &u16| {
                before
                    .iter()
                    .all(|(_, old)| (old.published, old.protocol) != (Some(*number), protocol))
            };
            let mut wishes = had.into_iter().chain(
                [wish]
                    .into_iter()
                    .chain(port.node_ports(name))
                    .filter(is_new),
            );
            let of_all_members = settled.entry((name.clone(), port.port, protocol));
            let is_free = |number: &u16| taken.insert((*number, protocol));
            let chosen = *of_all_members.or_insert_with(|| {
                port.movable
                    .then(|| wishes.find(is_free))
                    .flatten()
                    .unwrap_or(wish)
            });
            port.published = Some(chosen);
            let own = spec
                .ports
                .iter_mut()
                .filter(|own| (own.target, own.protocol) == (port.target, protocol));
            let numbers = own.flat_map(|own| {
                own.published
                    .iter_mut()
                    .chain(own.also.iter_mut().map(|place| &mut place.port))
            });
            numbers
                .filter(|number| **number == wish)
                .take(1)
                .for_each(|number| *number = chosen);
        }
    }
    for ((name, port, protocol), chosen) in settled {
        notes.push(format!(
            "port {port} of Service '{name}' is port {chosen}/{protocol} of every node"
        ));
    }
}

/// The ports of hosts that other services, fixed ports of the project, or the HTTP proxy have.
fn taken_ports(project: &Project, snapshot: &Snapshot) -> BTreeSet<(u16, Protocol)> {
    let others = snapshot
        .services
        .iter()
        .filter(|known| project.services.iter().all(|own| own.key != known.service));
    let specs = Vec::from_iter(
        others
            .map(|known| (&known.spec, known.service.namespace() == project.namespace))
            .chain(project.services.iter().map(|own| (&own.spec, true))),
    );
    let names = BTreeSet::from_iter(
        project
            .services
            .iter()
            .flat_map(|own| own.spec.traffic.endpoints.keys()),
    );
    let mut taken = BTreeSet::new();
    for (spec, is_near) in specs {
        let movable = spec
            .traffic
            .endpoints
            .iter()
            .filter(|(name, _)| names.contains(name) && is_near)
            .flat_map(|(_, endpoint)| &endpoint.ports)
            .filter(|port| port.movable);
        let movable: BTreeSet<_> = movable
            .filter_map(|port| Some((port.published?, port.protocol)))
            .collect();
        let held = spec
            .ports
            .iter()
            .flat_map(|port| port.publications().map(|place| (place.port, port.protocol)));
        taken.extend(held.filter(|port| !movable.contains(port)));
        taken.extend(
            [80, 443]
                .iter()
                .filter(|_| !spec.traffic.http.is_empty())
                .map(|port| (*port, Protocol::Tcp)),
        );
    }
    taken
}
