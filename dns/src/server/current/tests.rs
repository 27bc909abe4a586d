//! Names as containers see them. Own addresses are `172.26.0.N`, virtual ones `10.93.0.N`.

use dunlin_model::route::{Presence, ReplicaRoute, ServiceReplicas, ServiceRoute};
use dunlin_model::{
    EndpointMode, NamedEndpoint, NamedPort, NodeId, OwnAddress, Segment, ServiceKey, ServiceSpec,
    Slot, Vip, networks_of,
};
use hickory_proto::op::{Message, MessageType, OpCode, Query as Asked};
use hickory_proto::rr::Name;

use super::*;
use crate::Suffix;

#[derive(Default)]
struct Cluster(RouteTable);

impl Cluster {
    /// The replicas have the numbers after that of the service.
    fn add(
        &mut self,
        name: &str,
        number: u8,
        replicas: &[Presence],
        edit: impl Fn(&mut ServiceSpec),
    ) -> &mut Vec<ReplicaRoute> {
        let (key, mut spec) = (name.parse::<ServiceKey>().unwrap(), ServiceSpec::default());
        edit(&mut spec);
        let networks = networks_of(&key, &spec.networks);
        let segment = Segment {
            name: networks.first().unwrap().clone(),
            subnet: "172.26.0.0/22".parse().unwrap(),
        };
        let all = replicas
            .iter()
            .zip(0..)
            .map(|(presence, index)| ReplicaRoute {
                slot: Slot::Replica(u32::from(index)),
                node: NodeId::from_bytes([1; 32]),
                is_local: true,
                presence: *presence,
                leaving: false,
                epoch: 1,
                supersedes: true,
                host_name: spec
                    .hostname
                    .as_ref()
                    .map(|name| name.replace('#', &index.to_string())),
                container: Some(format!("c{}", number + index + 1)),
                addresses: vec![OwnAddress {
                    segment: segment.clone(),
                    ip: [172, 26, 0, number + index + 1].into(),
                    since: 0,
                }],
            })
            .collect();
        let route = ServiceRoute {
            vip: Vip {
                v4: Some([10, 93, 0, number].into()),
                v6: None,
            },
            networks,
            traffic: spec.traffic.clone(),
            ..ServiceRoute::default()
        };
        self.0.services.insert(key.clone(), route);
        &mut self
            .0
            .replicas
            .entry(key)
            .or_insert(ServiceReplicas {
                spec: Arc::new(spec),
                all,
            })
            .all
    }

    fn query(&self, caller: u8, name: &str, kind: RecordType) -> Vec<String> {
        let zones = watch::channel(Arc::new(Zone::new(&Suffix::default(), &self.0))).1;
        let mut current = Current::new(zones, None, Some(Arc::new(|_| None)), Counters::default());
        let mut message = Message::new(3, MessageType::Query, OpCode::Query);
        let name = Name::from_ascii(name).unwrap();
        message.add_query(Asked::query(name.clone(), kind));
        let mut reply = Vec::new();
        current.answer(
            &message.to_vec().unwrap(),
            (Transport::Udp, [172, 26, 0, caller].into()),
            Instant::now(),
            &mut reply,
        );
        let answers = Message::from_vec(&reply).unwrap().answers;
        assert!(answers.iter().all(|record| record.name == name));
        answers
            .iter()
            .map(|record| record.data.to_string())
            .collect()
    }

    fn ask(&self, caller: u8, name: &str) -> Vec<String> {
        self.query(caller, &format!("{name}.dunlin.internal."), RecordType::A)
    }

    fn reverse(&self, caller: u8, of: u8) -> Vec<String> {
        self.query(
            caller,
            &format!("{of}.0.26.172.in-addr.arpa."),
            RecordType::PTR,
        )
    }
}

fn peer(spec: &mut ServiceSpec) {
    spec.policy.peers.insert("db".to_owned());
}

#[test]
fn peers_get_own_addresses_and_others_the_virtual_one() {
    let mut cluster = Cluster::default();
    cluster.add("p/one", 10, &[Presence::Running], peer);
    cluster.add("p/two", 20, &[Presence::Coming], peer);
    cluster.add("p/web", 30, &[Presence::Ready], |_| {});
    cluster.add("p/unplaced", 40, &[], peer);
    cluster.add("p/old", 50, &[Presence::Ready], peer)[0]
        .addresses
        .clear();
    cluster.add("p/vip", 60, &[Presence::Ready], |spec| {
        peer(spec);
        spec.traffic.endpoint_mode = Some(EndpointMode::Vip);
    });
    cluster.add("p/lost", 70, &[Presence::Lost], peer);
    assert_eq!(cluster.ask(11, "two.p"), ["172.26.0.21"]);
    assert_eq!(cluster.ask(11, "lost.p"), ["172.26.0.71"]);
    assert_eq!(cluster.ask(31, "two.p"), ["10.93.0.20"]);
    assert_eq!(cluster.ask(11, "old.p"), ["10.93.0.50"]);
    assert_eq!(cluster.ask(11, "vip.p"), ["10.93.0.60"]);
    // A member would store the virtual address for good.
    assert!(cluster.ask(11, "unplaced.p").is_empty());
}

#[test]
fn clients_get_ready_replicas_and_members_all_with_their_own_first() {
    let mut cluster = Cluster::default();
    cluster.add(
        "p/many",
        10,
        &[
            Presence::Ready,
            Presence::Running,
            Presence::Coming,
            Presence::Stopping,
        ],
        |spec| spec.traffic.endpoint_mode = Some(EndpointMode::Dnsrr),
    );
    cluster.add("p/web", 30, &[Presence::Ready], |_| {});
    cluster.add("q/apart", 40, &[Presence::Ready], |_| {});
    assert_eq!(cluster.ask(31, "many.p"), ["172.26.0.11"]);
    assert_eq!(cluster.ask(31, "tasks.many.p").len(), 3);
    assert_eq!(cluster.ask(31, "1.many.p"), ["172.26.0.12"]);
    assert_eq!(cluster.ask(41, "many.p"), ["10.93.0.10"]);
    for caller in 11..=13 {
        let found = cluster.ask(caller, "many.p");
        assert_eq!((found.len(), &found[0]), (3, &format!("172.26.0.{caller}")));
    }
}

#[test]
fn host_names_resolve_and_reverse_names_lead_back() {
    let mut cluster = Cluster::default();
    cluster.add("p/etcd", 10, &[Presence::Running; 2], |spec| {
        spec.hostname = Some("Etcd-#".to_owned())
    });
    cluster.add("p/db", 20, &[Presence::Ready], |spec| {
        spec.hostname = Some("db".to_owned())
    });
    assert_eq!(cluster.ask(21, "etcd-1.p"), ["172.26.0.12"]);
    assert_eq!(cluster.reverse(21, 12), ["Etcd-1.p.dunlin.internal."]);
    // For this caller, `db` means the virtual address.
    assert_eq!(cluster.reverse(11, 21), ["c21.p.dunlin.internal."]);
    assert_eq!(cluster.ask(11, "c21.p"), ["172.26.0.21"]);
}

#[test]
fn projects_on_an_external_network_find_each_other() {
    let mut cluster = Cluster::default();
    let shared = |spec: &mut ServiceSpec| spec.networks.extend("*/Common".parse());
    cluster.add("data/cache", 10, &[Presence::Ready], |spec| {
        shared(spec);
        spec.traffic.names = ["data", "a.example.org"].map(str::to_owned).into();
    });
    cluster.add("shop/web", 20, &[Presence::Ready], shared);
    cluster.add("shop/db", 30, &[Presence::Ready], |_| {});
    for name in ["cache", "data"] {
        assert_eq!(cluster.ask(21, name), ["10.93.0.10"]);
        assert!(cluster.ask(31, name).is_empty());
    }
    assert_eq!(cluster.ask(21, "c11"), ["172.26.0.11"]);
    assert_eq!(
        cluster.query(21, "a.example.org.", RecordType::A),
        ["10.93.0.10"]
    );
    assert!(cluster.ask(11, "db").is_empty());
    cluster.add("shop/cache", 40, &[Presence::Ready], |_| {});
    assert_eq!(cluster.ask(21, "cache.shop"), ["10.93.0.10"]);
    assert_eq!(cluster.ask(31, "cache.shop"), ["10.93.0.40"]);
}

#[test]
fn an_alias_with_dots_resolves_in_its_own_project_only() {
    let mut cluster = Cluster::default();
    cluster.add("p/db", 10, &[Presence::Ready], |spec| {
        spec.traffic.names = ["store.old-db".to_owned()].into()
    });
    cluster.add("p/web", 20, &[Presence::Ready], |_| {});
    cluster.add("q/web", 30, &[Presence::Ready], |_| {});
    assert_eq!(
        cluster.query(21, "store.old-db.", RecordType::A),
        ["10.93.0.10"]
    );
    assert!(cluster.query(31, "store.old-db.", RecordType::A).is_empty());
    assert!(cluster.query(21, "old-db.", RecordType::A).is_empty());
}

#[test]
fn named_endpoints_answer_in_the_forms_of_kubernetes() {
    let mut cluster = Cluster::default();
    cluster.add("p/db", 10, &[Presence::Ready, Presence::Running], |spec| {
        spec.hostname = Some("db-#".to_owned())
    });
    for (name, number, headless, unready) in [
        ("db", 20, false, false),
        ("ready", 30, true, false),
        ("all", 40, true, true),
    ] {
        let name = ServiceKey::new("p", name).unwrap();
        cluster.add(name.of_endpoint().as_str(), number, &[], |_| {});
        let ports = vec![NamedPort {
            name: "sql".to_owned(),
            port: 5,
            target: 5,
            ..NamedPort::default()
        }];
        let part = NamedEndpoint {
            ports,
            headless,
            unready,
            ..NamedEndpoint::default()
        };
        cluster
            .0
            .endpoints
            .insert(name, [("p/db".parse().unwrap(), part)].into());
    }
    for end in [
        "svc.cluster.local",
        "svc",
        "dunlin.internal",
        "svc.dunlin.internal",
    ] {
        let ask = |name: &str, kind| cluster.query(11, &format!("{name}.p.{end}."), kind);
        assert_eq!(ask("db", RecordType::A), ["10.93.0.20"]);
        assert_eq!(ask("ready", RecordType::A), ["172.26.0.11"]);
        assert_eq!(ask("all", RecordType::A), ["172.26.0.11", "172.26.0.12"]);
        assert_eq!(ask("db-1.all", RecordType::A), ["172.26.0.12"]);
        assert_eq!(
            ask("_sql._tcp.ready", RecordType::SRV),
            ["0 1 5 db-0.ready.p.svc.cluster.local."]
        );
        assert!(ask("db-2.all", RecordType::A).is_empty());
    }
}

#[test]
fn external_name_is_answered_with_the_addresses_of_its_host() {
    let mut cluster = Cluster::default();
    cluster.add("other/db", 20, &[Presence::Ready], |_| {});
    cluster.add("p/web", 10, &[Presence::Ready], |spec| {
        let names = [("db", "db.other.dunlin.internal"), ("loop", "loop.p.svc")];
        let names = names.map(|(name, host)| (name.to_owned(), host.to_owned()));
        spec.traffic.external_names = names.into();
    });
    let zones = watch::channel(Arc::new(Zone::new(&Suffix::default(), &cluster.0))).1;
    let mut current = Current::new(zones, None, None, Counters::default());
    let mut ask = |name: &str| {
        let mut message = Message::new(3, MessageType::Query, OpCode::Query);
        message.add_query(Asked::query(Name::from_ascii(name).unwrap(), RecordType::A));
        let (from, mut reply) = ((Transport::Udp, [127, 0, 0, 1].into()), Vec::new());
        current.answer(&message.to_vec().unwrap(), from, Instant::now(), &mut reply);
        let answers = Message::from_vec(&reply).unwrap().answers;
        let shown = answers
            .iter()
            .map(|one| format!("{} {}", one.name, one.data));
        (reply[3] & 0xf, Vec::from_iter(shown))
    };
    for name in ["db.p.svc.cluster.local.", "db.p.dunlin.internal."] {
        let host = "db.other.dunlin.internal.";
        let wanted = vec![format!("{name} {host}"), format!("{host} 10.93.0.20")];
        assert_eq!(ask(name), (0, wanted));
    }
    assert_eq!(
        ask("loop.p.svc."),
        (ResponseCode::ServFail.low(), Vec::new())
    );
}
