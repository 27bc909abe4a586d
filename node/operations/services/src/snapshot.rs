//! The snapshot on which a deploy is decided, taken in one turn of the engine.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_api::{KnownService, Snapshot, op};
use dunlin_base::clock::wall_millis;
use dunlin_base::handle::Unanswered;
use dunlin_base::{Answer, Call, Caller, views};
use dunlin_core::engine::Engine;
use dunlin_data::operations::volumes;
use dunlin_state::desired::{Aspect, Service};
use dunlin_state::model::{ItemKind, NodeId, ServiceKey};

use crate::{Services, items, rollouts};

pub async fn show(context: &Services, call: Call<op::Snapshot>) -> Answer<Snapshot> {
    let (caller, query) = (call.caller, call.query);
    Ok(take(context, &caller, query.past_of).await?)
}

/// Takes a snapshot of everything that the caller may read. Reading service history from the document is slow, so it is
/// included only for the namespace `past_of`.
pub(crate) async fn take(
    context: &Services,
    caller: &Caller,
    past_of: Option<String>,
) -> Result<Snapshot, Unanswered> {
    let sees = caller.clone();
    let gather = move |engine: &Engine| gather(engine, &sees, past_of.as_deref());
    context.engine.ask(gather).await
}

fn gather(engine: &Engine, caller: &Caller, past_of: Option<&str>) -> Snapshot {
    let nodes = nodes_of_services(engine, caller);
    let mut local = engine.local_addresses();
    let services = engine.desired().services.iter();
    let services = services
        .filter(|(key, service)| {
            caller.sees(key.namespace()) && service.jobs.run.is_none() && !key.is_instance()
        })
        .map(|(key, service)| {
            let nodes = nodes.get(key).into_iter().flatten().copied().collect();
            let past = past_of.filter(|namespace| *namespace == key.namespace());
            let mut known = known(engine, key, service, past.is_some(), nodes);
            known
                .local_on
                .extend(local.remove(key).into_iter().flatten());
            caller.redact(key, &mut known.spec);
            known
        });
    let items = |kind| {
        let items = engine.desired().items.of(kind).iter();
        let items = items.filter(|(key, _)| caller.sees(key.namespace()));
        items.map(move |(key, item)| items::summary(engine, kind, key, item))
    };
    let mut volumes = volumes::all(engine);
    volumes.retain(|volume| caller.sees(volume.volume.namespace()));
    Snapshot {
        takes_files: true,
        at: wall_millis(),
        nodes: views::nodes(engine),
        services: services.collect(),
        volumes,
        secrets: items(ItemKind::Secret).collect(),
        configs: items(ItemKind::Config).collect(),
    }
}

/// Has only the services of these namespaces. Their variables are not hidden, so no caller may get it.
pub(crate) fn of_services(engine: &Engine, namespaces: &BTreeSet<String>) -> Snapshot {
    let services = engine.desired().services.iter().filter(|(key, service)| {
        namespaces.contains(key.namespace()) && service.jobs.run.is_none()
    });
    Snapshot {
        services: services
            .map(|(key, service)| known(engine, key, service, false, Vec::new()))
            .collect(),
        ..Snapshot::default()
    }
}

fn known(
    engine: &Engine,
    key: &ServiceKey,
    service: &Service,
    with_past: bool,
    nodes: Vec<NodeId>,
) -> KnownService {
    let past = match with_past {
        true => engine.history(key),
        false => Vec::new(),
    };
    let changes = past.iter();
    let changes = changes.filter(|entry| matches!(entry.aspect, Aspect::Spec | Aspect::Image));
    let changed_at = changes.map(|entry| entry.time).max();
    let specs = rollouts::past_specs(past).into_iter();
    let configs: BTreeSet<String> = specs
        .flat_map(|spec| Vec::from_iter(spec.containers().flat_map(|one| one.configs.clone())))
        .map(|file| file.source)
        .collect();
    KnownService {
        service: key.clone(),
        spec: (*service.spec).clone(),
        revision: service.revision.clone(),
        running: service.running,
        nodes,
        changed_at,
        earlier_configs: configs.into_iter().collect(),
        local_on: Vec::new(),
        has_succeeded: service.is_job() && service.jobs.last_outputs.is_some(),
        has_failed: service.has_failed(),
        is_due: service.own_run().is_some(),
        ended_at: last_end(service),
    }
}

fn last_end(service: &Service) -> Option<u64> {
    let runs = service.jobs.runs.values().filter(|_| service.is_job());
    runs.filter_map(|run| Some(run.result.as_ref()?.at)).max()
}

/// For each service, the nodes that hold its slots.
fn nodes_of_services(engine: &Engine, caller: &Caller) -> BTreeMap<ServiceKey, BTreeSet<NodeId>> {
    let mut nodes: BTreeMap<ServiceKey, BTreeSet<NodeId>> = BTreeMap::new();
    for (slot, node) in views::holders(engine, |key| caller.sees(key.namespace())) {
        nodes.entry(slot.service).or_default().insert(node);
    }
    nodes
}

/// The earlier specifications with bind mounts of a namespace's present and removed services, newest first.
pub(crate) fn former(engine: &Engine, namespace: &str) -> Vec<KnownService> {
    let removed = engine.removed().services;
    let keys = engine
        .desired()
        .services
        .keys()
        .chain(removed.iter().map(|old| &old.service));
    let mut all = Vec::new();
    for key in keys.filter(|key| key.namespace() == namespace) {
        let past = rollouts::trace(engine.history(key), None).into_iter();
        all.extend(
            past.filter(|old| old.spec.volumes.iter().any(|mount| mount.kind().is_bind()))
                .map(|old| KnownService {
                    service: key.clone(),
                    spec: old.spec,
                    revision: old.revision,
                    running: false,
                    nodes: Vec::new(),
                    changed_at: Some(old.at),
                    earlier_configs: Vec::new(),
                    local_on: Vec::new(),
                    has_succeeded: false,
                    has_failed: false,
                    is_due: false,
                    ended_at: None,
                }),
        );
    }
    all.sort_by_key(|old| std::cmp::Reverse(old.changed_at));
    all
}
