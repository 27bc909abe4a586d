//! The target for Swarm's specifications. An input is a series of requests to one cluster, so that a service can use a
//! network or a secret, and be updated and rolled back.

use std::collections::BTreeMap;
use std::sync::Arc;

use dunlin_api::{DeployService, ItemRequest};
use dunlin_state::desired::{Item, Previous, Rollout, Service};
use dunlin_state::model::{ContentId, ItemKey, ItemKind};
use dunlin_swarm::{Change, Cluster, Filters, Found, Json, Outcome, id_of};
use serde::Deserialize;
use serde_json::Value;

pub(super) const SEEDS: [&str; 5] = [
    include_str!("../../../fuzz/corpus/swarm/seed-0"),
    include_str!("../../../fuzz/corpus/swarm/seed-1"),
    include_str!("../../../fuzz/corpus/swarm/seed-2"),
    include_str!("../../../fuzz/corpus/swarm/seed-3"),
    include_str!("../../../fuzz/corpus/swarm/seed-4"),
];

/// The limits of time and memory are meant for single requests.
const MAX_REQUESTS: usize = 4;

#[derive(Deserialize)]
enum Request {
    /// Creates the service, or updates the one of that name.
    Service(Value),
    Rollback(Value),
    Network(Value),
    Secret(Value),
    Config(Value),
    Filters(Value),
}

/// Performs the requests until one is refused.
pub fn read(bytes: &[u8]) -> Result<(), String> {
    let requests = serde_json::Deserializer::from_slice(bytes).into_iter();
    let requests: Result<Vec<Request>, _> = requests.take(MAX_REQUESTS).collect();
    let mut cluster = Cluster {
        id: "cluster".to_owned(),
        me: dunlin_state::model::NodeId::from_bytes([1; 32]),
        now: 1,
        desired: Arc::default(),
        routes: Arc::default(),
        members: BTreeMap::new(),
        versions: BTreeMap::new(),
        outlooks: BTreeMap::new(),
        confined: None,
        writes: true,
    };
    for request in requests.map_err(|error| error.to_string())? {
        perform(&mut cluster, request).map_err(|fault| fault.message)?;
    }
    check_shown(&cluster);
    // Without its record, a specification is derived, as for the services of other fronts.
    for service in Arc::make_mut(&mut cluster.desired).services.values_mut() {
        Arc::make_mut(&mut service.spec).policy.docker = None;
    }
    check_shown(&cluster);
    Ok(())
}

fn check_shown(cluster: &Cluster) {
    for shown in cluster
        .list_services(&Vec::from_iter(cluster.services()), true)
        .items()
    {
        assert!(
            shown["Spec"]["Mode"].is_object(),
            "the specification is lost: {shown}"
        );
    }
}

fn perform(cluster: &mut Cluster, request: Request) -> Outcome<()> {
    use ItemKind::{Config, Secret};
    let (kind, created, sent) = match request {
        Request::Service(sent) => return deploy(cluster, &sent, false),
        Request::Rollback(sent) => return deploy(cluster, &sent, true),
        Request::Filters(sent) => {
            return cluster
                .choose_services(&Filters::read(&sent.to_string())?)
                .map(drop);
        }
        Request::Network(sent) => (Config, cluster.create_overlay(&sent)?, sent),
        Request::Secret(sent) => (Secret, cluster.create_item(Secret, &sent)?, sent),
        Request::Config(sent) => (Config, cluster.create_item(Config, &sent)?, sent),
    };
    store_item(cluster, kind, created, sent.to_string());
    cluster.list_items(kind, &Filters::default())?;
    cluster.list_overlays(&Filters::default()).map(drop)
}

fn store_item(
    cluster: &mut Cluster,
    kind: ItemKind,
    (key, request): (ItemKey, ItemRequest),
    content: String,
) {
    let item = Arc::new(Item {
        version: 1,
        content: ContentId::of(content.as_bytes()),
        stored: content.into(),
        boxes: BTreeMap::new(),
        labels: request.labels.unwrap_or_default(),
        updated: cluster.now,
        signer: None,
    });
    let items = Arc::make_mut(&mut Arc::make_mut(&mut cluster.desired).items);
    match kind {
        ItemKind::Secret => items.secrets.insert(key, item),
        ItemKind::Config => items.configs.insert(key, item),
    };
}

fn deploy(cluster: &mut Cluster, sent: &Value, rollback: bool) -> Outcome<()> {
    let name = sent["Name"].text();
    let change = match cluster.service(name) {
        Ok(known) => Change::Update {
            service: known.id,
            version: "0".to_owned(),
            rollback,
        },
        Err(_) => Change::Create { id: id_of(name) },
    };
    let plan = cluster.plan(&change, sent, &Found::default())?;
    let services = &mut Arc::make_mut(&mut cluster.desired).services;
    for DeployService {
        service: key,
        spec,
        replicas,
        ..
    } in plan.request.services
    {
        let previous = services.remove(&key).map(|old| Previous {
            spec: old.spec,
            revision: old.revision,
        });
        let service = Service {
            revision: id_of(sent.to_string()),
            spec: Arc::new(spec),
            replicas: replicas.unwrap_or(1),
            running: true,
            rollout: Arc::new(Rollout {
                previous,
                ..Rollout::default()
            }),
            jobs: Arc::default(),
        };
        services.insert(key, service);
    }
    Ok(())
}
