//! Reads the file of a project that `docker stack deploy` has created as Swarm does.

mod mounts;

use std::collections::{BTreeMap, BTreeSet};

use dunlin_api::{KnownService, Snapshot};
use dunlin_compose::stack::{self, DYNAMIC_PORTS, PAUSE_MS, prefixed};
use dunlin_compose::{Project, ProjectService};
use dunlin_state::model::{
    Condition, ContentId, DEFAULT_NETWORK, Dialect, DockerRecord, ImageRef, ItemKind, Mode,
    Network, RestartCondition, RuntimeKind, ServiceSpec,
};
use serde_json::{Value, json};

use crate::{Facts, Kind, Options, Refusal, migration};

fn members<'a>(project: &Project, snapshot: &'a Snapshot) -> Vec<&'a KnownService> {
    let is_own = |known: &&KnownService| {
        known.project() == Some(&project.name) && known.service.namespace() == project.namespace
    };
    snapshot.services.iter().filter(is_own).collect()
}

/// Gives the project the meaning of its dialect, and the features that its labels ask for.
pub(crate) fn settle(
    project: &mut Project,
    (options, facts): (&Options, &Facts),
    snapshot: &Snapshot,
    notes: &mut Vec<String>,
) -> Result<(), Refusal> {
    let members = members(project, snapshot);
    let is_stack = !matches!(options.kind, Kind::Single)
        && Dialect::of(members.iter().map(|known| &known.spec)) == Some(Dialect::Swarm);
    keep_items(project, snapshot);
    let mut services = std::mem::take(&mut project.services);
    let specs = snapshot
        .services
        .iter()
        .map(|known| &known.spec)
        .chain(services.iter().map(|one| &one.spec));
    let mut taken = specs
        .flat_map(|spec| &spec.ports)
        .flat_map(|port| port.publications())
        .map(|place| place.port)
        .collect();
    let joined = members
        .iter()
        .flat_map(|known| dunlin_state::model::networks_of(&known.service, &known.spec.networks))
        .collect();
    for service in &mut services {
        let present = snapshot
            .service(&service.key)
            .map(|known| known.spec.clone())
            .unwrap_or_default();
        if is_stack && service.written.part.is_none() {
            networks(service, &project.name, &joined);
            let is_container = service.spec.runtime != RuntimeKind::Process;
            // A command that runs once needs the service's networks and data, but must not answer to its names.
            if service.written.step_of.is_some()
                || (matches!(options.kind, Kind::Once(_)) && service.spec.job.is_some())
            {
                service.spec.traffic.names.clear();
            } else if is_container {
                record(service, &project.name, &present, snapshot.at);
                policies(service);
                ports(service, &present, &mut taken, notes);
                mounts::as_swarm(service, project, facts, &present);
            }
        } else if !service.written.roles.is_empty() {
            notes.push(format!("warning: {}: the constraint on node.role was ignored; it holds in stacks of `docker stack deploy`, so use a label here", service.written.name));
        }
        notes.extend(
            stack::ignored_labels(&service.written.for_swarm.service_labels)
                .map(|text| format!("warning: {}: {text}", service.written.name)),
        );
        let asked = stack::apply_labels(&service.spec.all_labels(), &mut service.spec);
        asked.map_err(|fault| {
            Refusal::of_request(format!(
                "{}: {fault}; nothing was changed",
                service.written.name
            ))
        })?;
    }
    project.services = services;
    Ok(())
}

/// Secrets and configs that Docker's client has created keep their keys, and the labels by which it finds them.
fn keep_items(project: &mut Project, snapshot: &Snapshot) {
    for item in &mut project.items {
        let stored = match item.kind {
            ItemKind::Secret => &snapshot.secrets,
            ItemKind::Config => &snapshot.configs,
        };
        let name = item.key.name().to_owned();
        let mut near = stored
            .iter()
            .filter(|known| known.name.namespace() == project.namespace);
        let Some(known) = near
            .clone()
            .find(|known| known.name == item.key)
            .or_else(|| {
                near.find(|known| known.labels.get(DockerRecord::ITEM_NAME) == Some(&name))
            })
        else {
            continue;
        };
        let kept = [DockerRecord::STACK, DockerRecord::ITEM_NAME]
            .into_iter()
            .filter_map(|label| known.labels.get_key_value(label));
        item.labels
            .extend(kept.map(|(label, value)| (label.clone(), value.clone())));
        item.key = known.name.clone();
        let files = project.services.iter_mut().flat_map(|one| match item.kind {
            ItemKind::Secret => &mut one.spec.secrets,
            ItemKind::Config => &mut one.spec.configs,
        });
        for file in files.filter(|file| file.source == name && name != known.name.name()) {
            (file.target, file.source) = (file.target().to_owned(), known.name.name().to_owned());
        }
    }
}

/// `joined` has the full names of the networks that the project uses now.
fn networks(
    ProjectService {
        key, spec, written, ..
    }: &mut ProjectService,
    project: &str,
    joined: &BTreeSet<String>,
) {
    let aliases = written
        .networks
        .values()
        .flat_map(|one| one.aliases.clone());
    let names = aliases.chain([written.name.clone(), prefixed(project, &written.name)]);
    spec.traffic.names = names.filter(|name| name != key.name()).collect();
    if spec
        .container
        .as_ref()
        .is_some_and(|options| options.network_mode.is_some())
    {
        return;
    }
    if spec.networks.is_empty() {
        spec.networks.extend(Network::new(DEFAULT_NETWORK, false));
    }
    for own in spec
        .networks
        .clone()
        .into_iter()
        .filter(|network| !network.is_external())
    {
        let is_joined = |name: &str| joined.contains(&format!("*/{name}"));
        let usual = prefixed(project, own.name());
        let has_own_name = written
            .networks
            .iter()
            .any(|(key, one)| one.network == own && key != own.name());
        let name = if has_own_name || (is_joined(own.name()) && !is_joined(&usual)) {
            own.name()
        } else {
            &usual
        };
        let is_private = migration::has_project_network(key, &own, name, joined);
        let Some(shared) = Network::new(name, true).ok().filter(|_| !is_private) else {
            continue;
        };
        if let Some(all) = spec
            .container
            .as_mut()
            .map(|options| &mut options.network_options)
            && let Some(options) = all.remove(&own.to_string())
        {
            all.insert(shared.to_string(), options);
        }
        spec.networks.remove(&own);
        spec.networks.insert(shared);
    }
    if spec.networks.iter().map(ToString::to_string).eq(["*/host"]) {
        spec.networks.clear();
        spec.container.get_or_insert_default().network_mode =
            Some(dunlin_state::model::NetworkMode::Host);
    }
}

/// Keeps Swarm's id, and moves the labels of the service to where Docker's clients read them.
fn record(
    ProjectService {
        key, spec, written, ..
    }: &mut ProjectService,
    project: &str,
    present: &ServiceSpec,
    now: u64,
) {
    let mut record = present.policy.docker.clone().unwrap_or_else(|| {
        let id = [now, 0]
            .map(|salt| ContentId::of(format!("{key} {salt}").as_bytes()).to_string())
            .concat();
        Box::new(DockerRecord {
            id: format!("{id:.25}"),
            name: prefixed(project, &written.name),
            created: now,
            ..DockerRecord::default()
        })
    });
    let mut labels = written.for_swarm.service_labels.clone();
    labels.insert(DockerRecord::STACK.to_owned(), project.to_owned());
    labels.insert(DockerRecord::STACK_IMAGE.to_owned(), spec.image.clone());
    let mut sent: BTreeMap<String, Value> = serde_json::from_str(&record.sent).unwrap_or_default();
    if sent.insert("Labels".to_owned(), json!(labels)) != Some(json!(labels)) {
        (record.sent, record.previous, record.rollback) =
            (json!(sent).to_string(), String::new(), false);
    }
    spec.labels
        .retain(|name, _| written.for_swarm.container_labels.contains(name));
    spec.labels
        .insert(DockerRecord::STACK.to_owned(), project.to_owned());
    for text in spec.environment.values_mut().chain(&mut spec.hostname) {
        *text = stack::fill_in(text, (&record.name, &record.id), |name| {
            labels.get(name).map_or("", String::as_str)
        });
    }
    // Docker's client adds the tag.
    if ImageRef::is_same_tag(&present.image, &spec.image)
        && ImageRef::new(&spec.image).digest.is_none()
    {
        ImageRef::shown(&present.image).clone_into(&mut spec.image);
    }
    spec.policy.docker = Some(record);
    // Swarm ignores it.
    spec.policy.container_name = None;
    spec.runtime = RuntimeKind::Docker;
}

fn policies(ProjectService { spec, written, .. }: &mut ProjectService) {
    let has = |key: &str| written.for_swarm.keys.contains(key);
    let or = |key, value, default| if has(key) { value } else { default };
    let is_named =
        has("restart_policy") || written.restart.as_ref().is_some_and(|word| word != "no");
    let is_own_job = has("job") || has("schedule") || written.is_awaited;
    if !is_own_job {
        let own = &spec.restart;
        let condition = if is_named {
            own.condition
        } else {
            RestartCondition::Any
        };
        spec.restart = stack::restart(
            condition,
            or("restart_policy.delay", own.delay_ms, PAUSE_MS),
            own.max_attempts,
            or("restart_policy.window", own.window_ms, 0),
        );
        if let Some(job) = spec.job.as_deref_mut() {
            let parts = std::mem::replace(job, stack::job(&spec.restart)).completions;
            if spec.mode == Mode::Replicated {
                (job.completions, job.parallelism) = (parts, parts);
            }
        }
    }
    spec.update.monitor_ms = or("update_config.monitor", spec.update.monitor_ms, PAUSE_MS);
    let rollback = spec.rollback.get_or_insert_default();
    rollback.monitor_ms = or("rollback_config.monitor", rollback.monitor_ms, PAUSE_MS);
    spec.policy.pauses_on_failure &= has("follow");
    // Swarm starts all services at once. Docker's client refuses the other conditions, so they are meant for Dunlin.
    spec.depends_on
        .retain(|dependency| dependency.condition != Condition::ServiceStarted);
    if !has("peers") && !has("quorum") {
        (spec.policy.peers, spec.policy.quorum) = Default::default();
    }
    let roles = written.roles.iter().map(|text| {
        stack::role_constraint(text.to_ascii_lowercase().contains("manager") == text.contains("=="))
    });
    spec.placement.constraints.extend(roles);
}

fn ports(
    ProjectService { spec, written, .. }: &mut ProjectService,
    present: &ServiceSpec,
    taken: &mut BTreeSet<u16>,
    notes: &mut Vec<String>,
) {
    let labels = spec.all_labels();
    if !stack::wants_routes(&labels, present) {
        let first = spec
            .traffic
            .http
            .iter()
            .find(|route| route.yields && !labels.contains_key(DockerRecord::PROXY));
        notes.extend(first.map(|route| stack::unrouted_note(&route.host)));
        spec.traffic.http.retain(|route| !route.yields);
    }
    let is_listed = |port: &dunlin_state::model::PortSpec| {
        written
            .for_swarm
            .ports
            .contains(&(port.target, port.protocol))
    };
    spec.ports
        .retain(|port| is_listed(port) || written.for_swarm.keys.contains("http"));
    for port in spec
        .ports
        .iter_mut()
        .filter(|port| port.published.is_none() && is_listed(port))
    {
        let known = present
            .ports
            .iter()
            .filter(|known| (known.target, known.protocol) == (port.target, port.protocol));
        let kept = known
            .filter_map(|known| known.published)
            .find(|number| DYNAMIC_PORTS.contains(number));
        port.published = kept.or_else(|| {
            DYNAMIC_PORTS
                .into_iter()
                .find(|number| taken.insert(*number))
        });
    }
}
