use std::sync::Arc;

use dunlin_state::model::route::{Presence, ReplicaRoute, ServiceReplicas};
use dunlin_state::model::rules::{Guard, Ports};
use dunlin_state::model::{Endpoint, OwnAddress, PortSpec, Vip};
use dunlin_state::route::NodeRoute;

use super::*;

const HERE: NodeId = NodeId::from_bytes([1; 32]);
const THERE: NodeId = NodeId::from_bytes([2; 32]);
const DB: &str = "10.93.0.20:5432";

fn key(name: &str) -> ServiceKey {
    ServiceKey::new("shop", name).unwrap()
}

/// `back` is 172.18.0.0/22, and `front` is 172.18.4.0/22.
fn container(service: &str, addresses: &[&str]) -> (String, Container) {
    let addresses = BTreeMap::from_iter(addresses.iter().map(|text| {
        let ip: Ipv4Addr = text.parse().unwrap();
        let (name, subnet) = match ip.octets()[2] {
            0 => ("shop/back", "172.18.0.0/22"),
            _ => ("shop/front", "172.18.4.0/22"),
        };
        let (name, subnet) = (name.to_owned(), subnet.parse().unwrap());
        (Segment { name, subnet }, ip)
    }));
    let networks = addresses.keys().map(|one| one.name.clone()).collect();
    let container = Container {
        slot: SlotId {
            service: key(service),
            slot: Slot::Replica(0),
        },
        origin: Origin::Replica(Arc::new(key(service).calls_from(networks))),
        addresses,
    };
    (service.to_owned(), container)
}

fn backend(slot: u32, node: NodeId, address: &str) -> Backend {
    Backend {
        slot: Slot::Replica(slot),
        node,
        epoch: 1,
        endpoints: vec![Endpoint {
            target: 5432,
            protocol: Protocol::Tcp,
            address: format!("{address}:5432").parse().unwrap(),
            more: 0,
        }],
    }
}

struct Shop {
    table: RouteTable,
    containers: BTreeMap<String, Container>,
    reached: Option<BTreeMap<Ipv4Addr, NodeId>>,
}

impl Shop {
    fn new() -> Self {
        let db = ServiceRoute {
            ports: vec![PortSpec {
                target: 5432,
                ..PortSpec::default()
            }],
            vip: Vip {
                v4: Some([10, 93, 0, 20].into()),
                v6: None,
            },
            networks: ["shop/back".to_owned()].into(),
            backends: vec![backend(0, HERE, "172.18.0.20")],
            ..ServiceRoute::default()
        };
        let table = RouteTable {
            services: [(key("db"), db)].into(),
            nodes: [HERE, THERE].map(|id| (id, NodeRoute::default())).into(),
            ..RouteTable::default()
        };
        let containers = [
            container("db", &["172.18.0.20"]),
            container("web", &["172.18.0.21", "172.18.4.21"]),
            container("edge", &["172.18.4.22"]),
        ];
        let containers = containers.into();
        let reached = Some(BTreeMap::new());
        Self {
            table,
            containers,
            reached,
        }
    }

    /// `db` has one replica, on the other host, and the direct path to it works.
    fn across() -> Self {
        let mut shop = Self::new();
        shop.containers.remove("db");
        shop.db().backends = vec![backend(0, THERE, "172.18.0.30")];
        shop.claim(THERE, "172.18.0.30", Presence::Ready);
        shop.reached = Some([([172, 18, 0, 30].into(), THERE)].into());
        shop
    }

    /// Sets what a node claims of the first slot of `db`.
    fn claim(&mut self, node: NodeId, address: &str, presence: Presence) {
        let (_, own) = container("db", &[address]);
        let since = 0;
        let addresses = own.addresses.into_iter();
        let replicas = self.table.replicas.entry(key("db"));
        let replicas = replicas.or_insert_with(|| ServiceReplicas {
            spec: Arc::default(),
            all: Vec::new(),
        });
        replicas.all.retain(|one| one.node != node);
        replicas.all.push(ReplicaRoute {
            slot: Slot::Replica(0),
            node,
            is_local: node == HERE,
            presence,
            leaving: false,
            epoch: if node == THERE { 1 } else { 2 },
            supersedes: presence != Presence::Coming,
            host_name: None,
            container: None,
            addresses: Vec::from_iter(addresses.map(|(segment, ip)| OwnAddress {
                segment,
                ip,
                since,
            })),
        });
    }

    /// The other host's daemon falls silent.
    fn lose(&mut self, presence: Presence) {
        self.db().backends.retain(|one| one.node != THERE);
        self.db().unheard = vec![backend(0, THERE, "172.18.0.30")];
        self.claim(THERE, "172.18.0.30", presence);
    }

    fn remotes(&self) -> Remotes {
        Remotes::of(&self.table, self.reached.as_ref())
    }

    fn fate(&self) -> Fate {
        let (_, Container { slot, .. }) = container("db", &[]);
        self.remotes().fate(&RemoteReplica { node: THERE, slot })
    }

    fn db(&mut self) -> &mut ServiceRoute {
        self.table.services.get_mut(&key("db")).unwrap()
    }

    fn leads(&self, caller: &str, at: &str) -> Vec<String> {
        let remotes = self.remotes();
        let plan = Plan::of(&self.table, HERE, &self.containers, &remotes);
        let rule = plan
            .rules(&self.containers[caller])
            .remove(&at.parse().unwrap());
        let targets = rule.into_iter().flat_map(|rule| rule.targets);
        targets.map(|one| one.address.to_string()).collect()
    }

    /// Checks that `web` gets no rule, and returns the reason.
    fn detour(&self) -> Detour {
        assert_eq!(self.leads("web", DB), [""; 0]);
        let remotes = self.remotes();
        let mut plan = Plan::of(&self.table, HERE, &self.containers, &remotes);
        plan.detours.remove(&(key("db"), 5432)).unwrap()
    }
}

#[test]
fn only_members_of_a_network_get_a_rule() {
    let shop = Shop::new();
    assert_eq!(shop.leads("web", DB), ["172.18.0.20:5432"]);
    assert_eq!(shop.leads("edge", DB), [""; 0]);
}

#[test]
fn only_listed_callers_get_a_rule() {
    let mut shop = Shop::new();
    shop.containers.extend([container("job", &["172.18.0.23"])]);
    let guard = Guard {
        callers: Some([(key("web"), vec![Ports::ALL])].into()),
        ..Guard::default()
    };
    shop.table.guards.services.insert(key("db"), guard);
    assert_eq!(shop.leads("web", DB), ["172.18.0.20:5432"]);
    assert_eq!(shop.leads("job", DB), [""; 0]);
}

#[test]
fn a_caller_gets_the_address_in_its_own_network() {
    let mut shop = Shop::new();
    let db = container("db", &["172.18.0.20", "172.18.4.20"]);
    shop.containers.extend([db]);
    shop.db().networks.insert("shop/front".to_owned());
    shop.db().backends = vec![backend(0, HERE, "172.18.4.20")];
    shop.containers.extend([container("job", &["172.18.0.23"])]);
    assert_eq!(shop.leads("job", DB), ["172.18.0.20:5432"]);
    assert_eq!(shop.leads("web", DB), ["172.18.4.20:5432"]);
}

#[test]
fn replicas_on_other_hosts_keep_their_share() {
    let mut shop = Shop::new();
    shop.db().backends.push(backend(1, THERE, "172.18.0.30"));
    assert_eq!(shop.detour(), Detour::Elsewhere);
    for slot in 0..2 {
        let v4 = Some([10, 93, 128, slot].into());
        let slot = Slot::Replica(slot.into());
        shop.db().replicas.insert(slot, Vip { v4, v6: None });
    }
    assert_eq!(shop.leads("web", "10.93.128.0:5432"), ["172.18.0.20:5432"]);
    assert_eq!(shop.leads("web", "10.93.128.1:5432"), [""; 0]);
    shop.db().traffic.prefer = Locality::Node;
    assert_eq!(shop.leads("web", DB), ["172.18.0.20:5432"]);
    shop.db().traffic.prefer = Locality::Any;
    shop.table.nodes.get_mut(&HERE).unwrap().zone = Some("a".to_owned());
    assert_eq!(shop.leads("web", DB), ["172.18.0.20:5432"]);
    shop.table.nodes.get_mut(&THERE).unwrap().zone = Some("a".to_owned());
    assert_eq!(shop.detour(), Detour::Elsewhere);
}

#[test]
fn the_proxy_keeps_what_only_it_can_do() {
    let detour = |change: fn(&mut ServiceRoute)| {
        let mut shop = Shop::new();
        change(shop.db());
        shop.detour()
    };
    assert_eq!(detour(|db| db.backends.clear()), Detour::NoReplica);
    assert_eq!(detour(|db| db.wakes = true), Detour::Scales);
    assert_eq!(detour(|db| db.counts_traffic = true), Detour::Scales);
    assert_eq!(
        detour(|db| db.traffic.max_connections = Some(5)),
        Detour::Setting("max_connections")
    );
    assert_eq!(
        detour(|db| db.traffic.idle_timeout_ms = Some(5)),
        Detour::Setting("idle_timeout")
    );
}

#[test]
fn an_address_that_has_gone_to_another_service_gets_no_calls() {
    let mut shop = Shop::new();
    shop.containers.remove("db");
    shop.containers.extend([container("job", &["172.18.0.20"])]);
    assert_eq!(shop.detour(), Detour::NoOwnAddress);
}

#[test]
fn a_call_follows_the_direct_path_while_that_works() {
    let mut shop = Shop::across();
    assert_eq!(shop.leads("web", DB), ["172.18.0.30:5432"]);
    assert_eq!(shop.leads("edge", DB), [""; 0]);
    for reached in [
        None,
        Some([].into()),
        Some([([172, 18, 0, 30].into(), HERE)].into()),
    ] {
        shop.reached = reached;
        assert_eq!(shop.detour(), Detour::Elsewhere);
        assert_eq!(shop.fate(), Fate::Stay, "its packets go on by QUIC");
    }
}

#[test]
fn suspicion_diverts_new_calls_but_never_from_the_last_replica() {
    for presence in [Presence::Doubtful, Presence::Lost] {
        let mut shop = Shop::across();
        shop.lose(presence);
        assert_eq!(shop.leads("web", DB), ["172.18.0.30:5432"]);
        shop.containers.extend([container("db", &["172.18.0.20"])]);
        shop.db().backends = vec![backend(1, HERE, "172.18.0.20")];
        assert_eq!(shop.leads("web", DB), ["172.18.0.20:5432"]);
        assert_eq!(shop.fate(), Fate::Divert);
    }
}

#[test]
fn open_connections_end_once_their_replica_is_unreachable_replaced_or_removed() {
    let mut shop = Shop::across();
    shop.reached = None;
    shop.lose(Presence::Lost);
    assert_eq!(
        shop.fate(),
        Fate::Divert,
        "a starting daemon does not know yet"
    );
    shop.reached = Some([].into());
    assert_eq!((shop.fate(), shop.detour()), (Fate::End, Detour::NoReplica));
    shop.lose(Presence::Doubtful);
    assert_eq!(shop.fate(), Fate::Divert);

    let mut shop = Shop::across();
    shop.claim(HERE, "172.18.0.20", Presence::Running);
    shop.claim(THERE, "172.18.0.30", Presence::Stopping);
    assert_eq!(shop.fate(), Fate::Drain, "a move is no replacement");
    shop.lose(Presence::Lost);
    assert_eq!((shop.fate(), shop.detour()), (Fate::End, Detour::NoReplica));

    shop.table.replicas.clear();
    assert_eq!(shop.fate(), Fate::End);
}

#[test]
fn a_successor_replaces_a_silent_replica_once_it_runs_and_also_if_it_falls_silent() {
    let mut shop = Shop::across();
    shop.lose(Presence::Lost);
    let third = NodeId::from_bytes([3; 32]);
    shop.claim(third, "172.18.0.40", Presence::Coming);
    assert_eq!(shop.leads("web", DB), ["172.18.0.30:5432"]);

    shop.db().unheard.push(backend(0, third, "172.18.0.40"));
    let reached = shop.reached.get_or_insert_default();
    reached.insert([172, 18, 0, 40].into(), third);
    for presence in [Presence::Doubtful, Presence::Lost] {
        shop.claim(third, "172.18.0.40", presence);
        assert_eq!(shop.leads("web", DB), ["172.18.0.40:5432"]);
        assert_eq!(shop.fate(), Fate::End);
    }
}
