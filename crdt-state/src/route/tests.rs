use std::sync::Arc;

use super::*;
use crate::desired::{Assigned, Service};
use crate::model::{
    Claim, Endpoint, NamedEndpoint, NamedPort, NodeReport, PortSpec, Resources, ServiceKey,
    ServiceSpec, SlotId, Version, VipIndex,
};
use crate::observed::{Register, SharedSecret};

fn node(n: u8) -> NodeId {
    NodeId::from_bytes([n; 32])
}

fn range() -> VipRange {
    VipRange::new(Some([10, 93, 0, 0].into()), None)
}

fn key(name: &str) -> ServiceKey {
    name.parse().unwrap()
}

fn desired(running: bool) -> Desired {
    let mut desired = Desired::default();
    let spec = ServiceSpec {
        image: "nginx".to_owned(),
        ports: vec![PortSpec {
            target: 80,
            ..PortSpec::default()
        }],
        ..ServiceSpec::default()
    };
    desired.services.insert(
        key("web"),
        Service {
            spec: Arc::new(spec),
            revision: "r1".to_owned(),
            replicas: 2,
            running,
            rollout: Default::default(),
            jobs: Default::default(),
        },
    );
    desired
}

fn claim(name: &str, index: u32, phase: Phase, ready: bool) -> Claim {
    Claim {
        gang: None,
        provisional: false,
        busy: false,
        fetched_at: None,
        expected: None,
        slot: SlotId {
            service: key(name),
            slot: Slot::Replica(index),
        },
        epoch: 1,
        revision: "r0".to_owned(),
        container: None,
        phase,
        ready,
        leaving: false,
        since: 0,
        resources: Resources::ZERO,
        host_ports: Vec::new(),
        endpoints: vec![Endpoint {
            target: 80,
            protocol: Default::default(),
            address: "10.0.0.1:8080".parse().unwrap(),
            more: 0,
        }],
        restarts: 0,
        last_exit: None,
        message: None,
        workload: None,
        started_at: None,
        trial: crate::model::Trial::default(),
        moved_from: None,
        history: Vec::new(),
        outputs: crate::model::Outputs::default(),
        health: None,
        failed_update: None,
        addresses: Vec::new(),
        updated_at_restart: None,
        has_begun: false,
    }
}

fn observed(claims: Vec<(u8, Vec<Claim>)>) -> ObservedTable {
    let mut table = ObservedTable::default();
    for (n, claims) in claims {
        let report = NodeReport {
            claims,
            ..NodeReport::default()
        };
        let seal = SharedSecret::new(node(n), [1; 32]);
        let version = Version { boot: 1, seq: 1 };
        let register = Register::first(node(n), version, report, &seal).unwrap();
        table.merge(Arc::new(register));
    }
    table
}

fn slots(table: &RouteTable) -> Vec<(u8, Slot)> {
    let backends = &table.services[&key("web")].backends;
    backends
        .iter()
        .map(|b| (b.node.as_bytes()[0], b.slot))
        .collect()
}

#[test]
fn offers_only_what_is_ready_and_runs_on_a_serving_node() {
    let observed = observed(vec![
        (
            2,
            vec![
                claim("web", 1, Phase::Running, true),
                claim("web", 2, Phase::Running, false),
                claim("web", 3, Phase::Starting, true),
                claim("gone", 0, Phase::Running, true),
            ],
        ),
        (1, vec![claim("web", 0, Phase::Running, true)]),
        (3, vec![claim("web", 0, Phase::Running, true)]),
    ]);
    let table = project(&desired(true), &observed, range(), |n| n != node(3));
    assert_eq!(
        slots(&table),
        [(1, Slot::Replica(0)), (2, Slot::Replica(1))]
    );
    assert_eq!(table.services.len(), 1);
    assert_eq!(table.services[&key("web")].ports.len(), 1);
    let serving: Vec<bool> = table.nodes.values().map(|n| n.serving).collect();
    assert_eq!(serving, [true, true, false]);
    let unheard = table.services[&key("web")].unheard.iter();
    assert_eq!(Vec::from_iter(unheard.map(|one| one.node)), [node(3)]);
}

#[test]
fn callers_wait_at_the_port_of_a_replica_that_is_not_ready_yet() {
    let mut starting = claim("web", 0, Phase::Running, false);
    starting.endpoints[0].target = 8000;
    let observed = observed(vec![(1, vec![starting])]);
    let table = project(&desired(true), &observed, range(), |_| true);
    assert!(slots(&table).is_empty());
    let route = &table.services[&key("web")];
    let learned = route.learned().iter().map(|port| port.target);
    assert_eq!(learned.collect::<Vec<_>>(), [8000]);
    assert!(route.coming);
    // Clients do not wait long for a replica that has crashed or is leaving.
    for (phase, leaving) in [(Phase::BackOff, false), (Phase::Stopping, true)] {
        let mut claim = claim("web", 0, phase, false);
        claim.leaving = leaving;
        let observed = self::observed(vec![(1, vec![claim])]);
        let table = project(&desired(true), &observed, range(), |_| true);
        assert!(!table.services[&key("web")].coming, "{phase:?}");
    }
}

#[test]
fn a_stopped_service_keeps_its_name_and_has_no_backend() {
    let observed = observed(vec![(1, vec![claim("web", 0, Phase::Running, true)])]);
    let table = project(&desired(false), &observed, range(), |_| true);
    assert!(slots(&table).is_empty());
}

#[test]
fn a_slot_of_the_wrong_kind_is_not_offered() {
    let mut wrong = claim("web", 0, Phase::Running, true);
    wrong.slot.slot = Slot::Node(node(1));
    let observed = observed(vec![(1, vec![wrong])]);
    let table = project(&desired(true), &observed, range(), |_| true);
    assert!(slots(&table).is_empty());
}

#[test]
fn labels_of_the_cluster_win_and_addresses_come_from_the_range() {
    let mut desired = desired(true);
    let index = VipIndex::new(300).unwrap();
    let assigned = Assigned {
        index,
        written: true,
    };
    desired.vips = Arc::new(BTreeMap::from([(key("web"), assigned)]));
    let intent = desired.nodes.entry(node(1)).or_default();
    intent.labels.insert("zone".to_owned(), "north".to_owned());
    let table = project(&desired, &observed(vec![(1, Vec::new())]), range(), |_| {
        true
    });
    assert_eq!(
        table.services[&key("web")].vip.v4,
        Some([10, 93, 1, 44].into())
    );
    assert_eq!(table.nodes[&node(1)].zone.as_deref(), Some("north"));
}

#[test]
fn named_endpoint_maps_ports_and_shares_a_published_one_among_its_members() {
    let mut desired = desired(true);
    for (name, published) in [("canary", Some(30_080)), ("web", Some(30_080))] {
        let mut service = desired.services.get(&key("web")).unwrap().clone();
        let spec = Arc::make_mut(&mut service.spec);
        spec.ports[0].published = published;
        let ports = vec![NamedPort {
            port: 8,
            target: 80,
            published,
            ..NamedPort::default()
        }];
        spec.traffic.endpoints.insert(
            "web".to_owned(),
            NamedEndpoint {
                ports,
                ..NamedEndpoint::default()
            },
        );
        desired.services.insert(key(name), service);
    }
    let claims = [("canary", 0, true), ("web", 0, true), ("web", 1, false)]
        .map(|(name, slot, ready)| claim(name, slot, Phase::Running, ready));
    let mut table = project(
        &desired,
        &observed(vec![(1, claims.into())]),
        range(),
        |_| true,
    );
    ReplicaNumbers::new(0).assign(&mut table);
    let route = &table.services[&key("web").of_endpoint()];
    let [one, other] = &route.backends[..] else {
        panic!("{route:?}")
    };
    assert!(one.epoch != other.epoch && one.endpoints[0].target == 8 && route.vip.v4.is_some());
    assert_eq!(
        (
            route.ports[0].published,
            table.services[&key("canary")].ports[0].published
        ),
        (Some(30_080), None)
    );
}

#[test]
fn a_named_endpoint_admits_the_callers_that_all_its_members_admit() {
    use crate::model::Protocol::Tcp;

    let mut desired = desired(true);
    assert_eq!(of_services(&desired, range()).guards, Guards::default());
    let usual = desired.services[&key("web")].clone();
    for (name, callers) in [
        ("blue", r#"["web:80", "blog/api"]"#),
        ("green", r#"["web"]"#),
    ] {
        let mut spec = ServiceSpec::clone(&usual.spec);
        let port = r#"{"port": 8080, "target": 80}"#;
        let traffic =
            format!(r#"{{"callers": {callers}, "endpoints": {{"site": {{"ports": [{port}]}}}}}}"#);
        spec.traffic = serde_json::from_str(&traffic).unwrap();
        let service = Service {
            spec: Arc::new(spec),
            ..usual.clone()
        };
        desired.services.insert(key(name), service);
    }
    desired.services.insert(key("blog/api"), usual);
    let table = of_services(&desired, range());
    let (web, api, site) = (key("web"), key("blog/api"), key("site").of_endpoint());
    assert_eq!(table.admits(&api, &key("blue"), (Tcp, 81)), Some(true));
    assert_eq!(table.admits(&web, &key("blue"), (Tcp, 81)), Some(false));
    assert_eq!(table.admits(&api, &web, (Tcp, 80)), None);
    let callers = table.callers_of(&site, (Tcp, 8080));
    assert_eq!(callers, Some([web.own_network()].into()));
    assert!(table.guards.networks.contains("blog/default"));
}
