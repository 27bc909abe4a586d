//! Draws rules, and compares the proxy, the packet filter and `explain` with an oracle that shares no code with them.

use std::collections::BTreeSet;
use std::net::IpAddr;

use dunlin_state::desired::{Command, Desired, Setting, TrustCommand, preview};
use dunlin_state::model::route::{Presence, ReplicaRoute};
use dunlin_state::model::{
    NodeId, OwnAddress, Protocol, Segment, ServiceSpec, Slot, VipRange, share_network,
};
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use serde_json::json;

use super::*;

type Port = (Protocol, u16);
/// Each rule is a party and its ports, as a file has them.
type List = Option<Vec<(&'static str, &'static str)>>;

/// It lies outside the virtual addresses, as with `--dns`.
const NAME_SERVER: Ipv4Addr = Ipv4Addr::new(192, 168, 0, 53);
const NAMESPACES: [&str; 2] = ["a", "b"];
const NETWORKS: [&str; 5] = ["a/default", "a/back", "b/default", "b/back", "*/shared"];
const CALLERS: [&str; 8] = ["x", "y", "*", "a/z", "b/*", "*/*", "*/x", "b/tier=front"];
const DESTINATIONS: [&str; 5] = [
    "public",
    "10.9.0.0/16",
    "192.0.2.7",
    "api.pay.test",
    "*.pay.test",
];
const RANGES: [&str; 5] = ["", ":80", ":80/udp", ":80-81/tcp", ":81-82"];
const PORTS: [Port; 5] = [
    (Protocol::Tcp, 80),
    (Protocol::Udp, 80),
    (Protocol::Tcp, 81),
    (Protocol::Udp, 82),
    (Protocol::Tcp, 83),
];
/// A name that the caller has resolved, its address, and the destinations that cover it.
const OUTSIDE: [(Option<&str>, &str, &[&str]); 7] = [
    (None, "192.0.2.7", &["public", "192.0.2.7"]),
    (None, "192.0.2.8", &["public"]),
    (None, "10.9.1.1", &["10.9.0.0/16"]),
    (None, "169.254.1.1", &[]),
    (
        Some("api.pay.test"),
        "10.8.0.1",
        &["api.pay.test", "*.pay.test"],
    ),
    (Some("a.b.pay.test"), "192.0.2.9", &["public", "*.pay.test"]),
    (Some("repay.test"), "10.9.0.2", &["10.9.0.0/16"]),
];

fn pick<T: Copy>(rng: &mut ChaCha8Rng, all: &[T]) -> T {
    all[rng.random_range(0..all.len())]
}

fn list(rng: &mut ChaCha8Rng, parties: &[&'static str], share: f64) -> List {
    let (exists, length) = (rng.random_bool(share), rng.random_range(0..4));
    exists.then(|| Vec::from_iter((0..length).map(|_| (pick(rng, parties), pick(rng, &RANGES)))))
}

fn texts(list: &List) -> Option<Vec<String>> {
    let rules = list.as_ref()?.iter();
    Some(
        rules
            .map(|(party, ports)| format!("{party}{ports}"))
            .collect(),
    )
}

#[derive(Debug)]
struct Drawn {
    key: ServiceKey,
    is_front: bool,
    /// Indexes of `NETWORKS`.
    networks: BTreeSet<usize>,
    is_local: bool,
    /// Its own list, its namespace's default, and the ceiling.
    callers: [List; 3],
    egress: [List; 3],
}

fn draw(rng: &mut ChaCha8Rng) -> Vec<Drawn> {
    let mut all = Vec::new();
    for (number, namespace) in NAMESPACES.into_iter().enumerate() {
        let [callers, max_callers] = [0.3; 2].map(|share| list(rng, &CALLERS, share));
        let [egress, max_egress] = [0.3; 2].map(|share| list(rng, &DESTINATIONS, share));
        for name in ["x", "y", "z"] {
            let networks = [2 * number, 2 * number + 1, 4];
            all.push(Drawn {
                key: ServiceKey::new(namespace, name).unwrap(),
                is_front: rng.random(),
                networks: [pick(rng, &networks), pick(rng, &networks)].into(),
                is_local: rng.random_bool(0.7),
                callers: [
                    list(rng, &CALLERS, 0.5),
                    callers.clone(),
                    max_callers.clone(),
                ],
                egress: [
                    list(rng, &DESTINATIONS, 0.5),
                    egress.clone(),
                    max_egress.clone(),
                ],
            });
        }
    }
    all
}

fn lists_allow([own, default, ceiling]: &[List; 3], port: Port, is: impl Fn(&str) -> bool) -> bool {
    let has_port = |ports: &str| match ports {
        ":80" => port.1 == 80,
        ":80/udp" => port == (Protocol::Udp, 80),
        ":80-81/tcp" => port.0 == Protocol::Tcp && [80, 81].contains(&port.1),
        ":81-82" => [81, 82].contains(&port.1),
        _ => true,
    };
    let lists = own.as_ref().or(default.as_ref()).into_iter().chain(ceiling);
    lists.into_iter().all(|rules| {
        rules
            .iter()
            .any(|(party, ports)| is(party) && has_port(ports))
    })
}

fn oracle(caller: &Drawn, called: &Drawn, port: Port) -> bool {
    let is_caller = |party: &str| {
        let (namespace, name) = (party.split_once('/')).unwrap_or((called.key.namespace(), party));
        ["*", caller.key.namespace()].contains(&namespace)
            && (["*", caller.key.name()].contains(&name) || name == "tier=front" && caller.is_front)
    };
    let names_callers = called.callers[..2].iter().any(Option::is_some);
    caller.key == called.key
        || (names_callers || !caller.networks.is_disjoint(&called.networks))
            && lists_allow(&called.callers, port, is_caller)
}

fn desired(all: &[Drawn]) -> Desired {
    let commands = all.iter().flat_map(|one| {
        let namespace = one.key.namespace();
        let networks = one.networks.iter().map(|index| NETWORKS[*index]);
        let networks = networks.map(|name| name.replace(&format!("{namespace}/"), ""));
        let spec = json!({
            "image": "app", "networks": Vec::from_iter(networks),
            "labels": {"tier": if one.is_front { "front" } else { "back" }},
            "traffic": {"callers": texts(&one.callers[0]), "egress": texts(&one.egress[0])},
        });
        let mut spec: Box<ServiceSpec> = serde_json::from_value(spec).unwrap();
        spec.require_features();
        let rights = json!({"rules": {
            "callers": texts(&one.callers[1]), "max_callers": texts(&one.callers[2]),
            "egress": texts(&one.egress[1]), "max_egress": texts(&one.egress[2]),
        }});
        let rights = serde_json::from_value(rights).unwrap();
        let setting = Setting::Namespace(namespace.to_owned(), rights);
        let (service, replicas) = (one.key.clone(), None);
        [
            Command::Deploy {
                service,
                spec,
                replicas,
            },
            Command::Trust(TrustCommand::Set(setting)),
        ]
    });
    preview(&Desired::default(), &Vec::from_iter(commands)).unwrap()
}

fn address(network: usize, service: usize) -> Ipv4Addr {
    [
        172,
        26,
        u8::try_from(network).unwrap(),
        20 + u8::try_from(service).unwrap(),
    ]
    .into()
}

/// The route table and the containers of one host. A container's id and port are the index of its service.
fn host(all: &[Drawn], desired: &Desired) -> (RouteTable, BTreeMap<String, Guest>) {
    let range = VipRange::new(Some([10, 93, 0, 0].into()), None);
    let (mut table, mut guests) = (dunlin_state::route::of_services(desired, range), Vec::new());
    for (index, one) in all.iter().enumerate() {
        let addresses = Vec::from_iter(one.networks.iter().map(|network| OwnAddress {
            segment: Segment {
                name: NETWORKS[*network].to_owned(),
                subnet: format!("172.26.{network}.0/24").parse().unwrap(),
            },
            ip: address(*network, index),
            since: 0,
        }));
        let mut guest = Guest {
            service: one.key.clone(),
            networks: table.services[&one.key].networks.clone(),
            addresses: addresses
                .iter()
                .map(|own| (own.ip, own.segment.subnet))
                .collect(),
            ipv6: BTreeMap::new(),
            ports: vec![links::Port {
                index: index.try_into().unwrap(),
                name: format!("veth{index}"),
                bridge: 99,
                mac: "02:42:00:00:00:01".to_owned(),
            }],
            starts_above: None,
            name_server: Some(NameServer {
                address: NAME_SERVER.into(),
                is_asked_at_gateway: true,
            }),
            guard: Guard::default(),
        };
        guest.follow(&table);
        guests.extend(one.is_local.then(|| (index.to_string(), guest)));
        table
            .replicas
            .get_mut(&one.key)
            .unwrap()
            .all
            .push(ReplicaRoute {
                slot: Slot::Replica(0),
                node: NodeId::from_bytes([one.is_local.into(); 32]),
                is_local: one.is_local,
                presence: Presence::Ready,
                leaving: false,
                epoch: 1,
                supersedes: true,
                host_name: None,
                container: None,
                addresses,
            });
    }
    (table, guests.into_iter().collect())
}

/// The first packet of a call, and the sets that DNS answers have put its destination into.
struct Packet {
    from: Ipv4Addr,
    to: Ipv4Addr,
    port: Port,
    out_by: usize,
    sets: Vec<String>,
}

fn is_gateway(ip: Ipv4Addr) -> bool {
    matches!(ip.octets(), [172, 26, _, 1])
}

/// The script for `nft`, as the words of each chain's rules. A set in braces is one word.
struct Chains(BTreeMap<String, Vec<Vec<String>>>);

impl Chains {
    fn of(filter: &Filter) -> Self {
        let script = filter.script(&filter::Present::default());
        let script = script
            .replace(", ", ",")
            .replace("{ ", "")
            .replace(" }", "")
            .replace(" : jump ", ":");
        let mut chains = BTreeMap::<_, Vec<_>>::new();
        for line in script
            .lines()
            .filter_map(|line| line.strip_prefix("add rule "))
        {
            let mut words = line.split(' ').skip(2).map(str::to_owned);
            let chain = chains.entry(words.next().unwrap()).or_default();
            chain.push(words.collect());
        }
        Self(chains)
    }

    fn passes(&self, chain: &str, packet: &Packet) -> bool {
        let has = |set: &str, ip: Ipv4Addr| match set.strip_prefix('@') {
            Some(name) => packet.sets.iter().any(|one| one == name),
            None => (set.split(',')).any(|one| one.parse::<Cidr>().unwrap().contains(ip.into())),
        };
        let has_port = |range: &str| {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            (first.parse().unwrap()..=last.parse::<u16>().unwrap()).contains(&packet.port.1)
        };
        let is_in = |set: &str, word: String| set.split(',').any(|one| one == word);
        for rule in self.0.get(chain).into_iter().flatten() {
            let rule = Vec::from_iter(rule.iter().map(String::as_str));
            let mut rest = &rule[..];
            while !rest.is_empty() {
                let (matches, words) = match rest {
                    ["return"] => return true,
                    ["drop"] => return false,
                    ["jump", chain] if !self.passes(chain, packet) => return false,
                    ["ip", "daddr", "vmap", jumps] => {
                        let own = format!("{}:", packet.to);
                        match jumps.split(',').find_map(|one| one.strip_prefix(&own)) {
                            Some(chain) if !self.passes(chain, packet) => return false,
                            _ => break,
                        }
                    }
                    // These are done, or match only replies, other protocols and proxies.
                    ["jump" | "update", ..] if rest.last() != Some(&"return") => break,
                    [
                        "tcp" | "ether" | "icmp" | "icmpv6" | "ct" | "ip6" | "iifname",
                        ..,
                    ]
                    | ["ip", "frag-off", ..]
                    | ["ip", "daddr", ".", ..]
                    | ["meta", "nfproto", "ipv6", ..] => break,
                    ["update", ..] => (true, rest.len() - 1),
                    ["ip", "saddr", set, ..] => (has(set, packet.from), 3),
                    ["ip", "daddr", "!=", set, ..] => (!has(set, packet.to), 4),
                    ["ip", "daddr", set, ..] => (has(set, packet.to), 3),
                    ["fib", "daddr", "type", "unicast", ..] => (!is_gateway(packet.to), 4),
                    ["fib", "daddr", "type", "local", ..] => (is_gateway(packet.to), 4),
                    // A translated packet does not pass as it is.
                    ["dnat", "ip", "to", server] if *server == NAME_SERVER.to_string() => {
                        return false;
                    }
                    ["meta", "oif", set, ..] => (is_in(set, packet.out_by.to_string()), 3),
                    ["meta", "l4proto", set, ..] => (is_in(set, packet.port.0.to_string()), 3),
                    ["th", "dport", range, ..] => (has_port(range), 3),
                    unknown => panic!("the test does not know {unknown:?}"),
                };
                rest = if matches { &rest[words..] } else { &[] };
            }
        }
        true
    }
}

#[test]
fn all_deciders_agree_with_the_oracle_on_calls_between_services() {
    let mut counts = [0; 2];
    for seed in 0..200 {
        let all = draw(&mut ChaCha8Rng::seed_from_u64(seed));
        let desired = desired(&all);
        let (table, guests) = host(&all, &desired);
        let chains = Chains::of(&Filter::of(&guests, &table));
        let rules = Vec::from_iter(
            all.iter()
                .map(|one| desired.rules_in_force(&one.key).unwrap()),
        );
        let pairs = (0..all.len()).flat_map(|from| (0..all.len()).map(move |to| (from, to)));
        for ((from, to), port) in pairs.flat_map(|pair| PORTS.map(|port| (pair, port))) {
            let (caller, called) = (&all[from], &all[to]);
            let expected = oracle(caller, called, port);
            counts[usize::from(expected)] += 1;
            let check = |decider: &str, passes: bool| {
                assert_eq!(
                    passes, expected,
                    "{decider}, seed {seed}, {port:?}: {caller:?} -> {called:?}"
                );
            };
            check(
                "explain",
                rules[to].refuses_call(&rules[from], port).is_none(),
            );
            let networks = |one: &Drawn| table.services[&one.key].networks.clone();
            let admitted =
                (table.callers_of(&called.key, port)).unwrap_or_else(|| networks(called));
            check(
                "the proxy",
                share_network(&admitted, &caller.key.calls_from(networks(caller))),
            );
            let shared = caller.networks.intersection(&called.networks);
            for network in shared.filter(|_| called.is_local) {
                let packet = Packet {
                    from: address(*network, from),
                    to: address(*network, to),
                    port,
                    out_by: to,
                    sets: Vec::new(),
                };
                check("the bridge", chains.passes("dunlin_calls", &packet));
                check("the gateway", chains.passes("dunlin_detours", &packet));
                // With br_netfilter, the egress of the caller sees the packet too.
                assert!(chains.passes("dunlin_outside", &packet), "seed {seed}");
            }
        }
    }
    assert!(counts.iter().all(|count| *count > 5_000), "{counts:?}");
}

#[test]
fn all_deciders_agree_with_the_oracle_on_calls_to_the_outside() {
    let mut counts = [0; 2];
    for seed in 0..200 {
        let all = draw(&mut ChaCha8Rng::seed_from_u64(seed));
        let desired = desired(&all);
        let (table, guests) = host(&all, &desired);
        let (chains, names) = (Chains::of(&Filter::of(&guests, &table)), Names::default());
        names.follow(guests.values());
        for (index, caller) in all.iter().enumerate().filter(|(_, one)| one.is_local) {
            let rules = desired.rules_in_force(&caller.key).unwrap();
            let of_namespace = desired
                .trust
                .settings
                .rights(caller.key.namespace())
                .rules();
            let from = address(*caller.networks.last().unwrap(), index);
            let calls = OUTSIDE
                .into_iter()
                .flat_map(|to| PORTS.map(|port| (to, port)));
            for ((name, text, covering), port) in calls {
                let to: Ipv4Addr = text.parse().unwrap();
                let (ip, covers) = (IpAddr::from(to), |party: &str| covering.contains(&party));
                let expected = lists_allow(&caller.egress, port, covers);
                counts[usize::from(expected)] += 1;
                let opened = name.map(|name| names.missing(from.into(), name, &[ip]));
                let sets = opened.into_iter().flatten().map(|(set, _)| set).collect();
                let packet = Packet {
                    from,
                    to,
                    port,
                    out_by: usize::MAX,
                    sets,
                };
                let ceiling = [None, None, caller.egress[2].clone()];
                assert_eq!(
                    [
                        chains.passes("dunlin_outside", &packet),
                        rules.refuses_egress(name, Some(ip), port).is_none(),
                        of_namespace.lets_call(name.unwrap_or(text), ip, port),
                    ],
                    [expected, expected, lists_allow(&ceiling, port, covers)],
                    "the filter, explain and a node's own call; seed {seed}, {name:?} {to} {port:?}: {caller:?}"
                );
            }
        }
    }
    assert!(counts.iter().all(|count| *count > 5_000), "{counts:?}");
}

#[test]
fn a_lost_caller_is_admitted_until_another_service_has_its_address() {
    let [db, web, other] = ["db", "web", "other"].map(|name| Drawn {
        key: ServiceKey::new("a", name).unwrap(),
        is_front: false,
        networks: [0].into(),
        is_local: name == "db",
        callers: [(name == "db").then(|| vec![("web", "")]), None, None],
        egress: [None, None, None],
    });
    let all = [db, web, other];
    let (mut table, guests) = host(&all, &desired(&all));
    let packet = Packet {
        from: address(0, 1),
        to: address(0, 0),
        port: PORTS[0],
        out_by: 0,
        sets: Vec::new(),
    };
    let passes = |table: &RouteTable| {
        Chains::of(&Filter::of(&guests, table)).passes("dunlin_calls", &packet)
    };
    table.replicas.get_mut(&all[1].key).unwrap().all[0].presence = Presence::Lost;
    assert!(passes(&table));
    table.replicas.get_mut(&all[2].key).unwrap().all[0].addresses[0].ip = packet.from;
    assert!(!passes(&table));
}

#[test]
fn rules_that_set_marks_never_create_their_tables() {
    let all = draw(&mut ChaCha8Rng::seed_from_u64(1));
    let (table, guests) = host(&all, &desired(&all));
    let (filter, nothing) = (Filter::of(&guests, &table), filter::Present::default());
    let mark = crate::network::interlock::RULES_MARK.to_string();
    let sets_mark = |script: &str| script.contains(&format!("meta mark set {mark}"));
    let (first, second) = (
        filter.script_without_marks(&nothing),
        filter.script(&nothing),
    );
    assert!(first.contains("add table") && !sets_mark(&first));
    assert!(sets_mark(&second) && !second.contains("add table"));
}

#[test]
fn egress_opens_only_the_clusters_name_server_also_at_the_gateway() {
    let all = [Drawn {
        key: ServiceKey::new("a", "app").unwrap(),
        is_front: false,
        networks: [0, 1].into(),
        is_local: true,
        callers: [None, None, None],
        egress: [Some(Vec::new()), None, None],
    }];
    let (table, mut guests) = host(&all, &desired(&all));
    let destinations = [
        "172.26.0.1",
        "172.26.1.1",
        "172.26.2.1",
        "192.0.2.7",
        "192.168.0.53",
    ];
    let ports = [
        (Protocol::Udp, 53),
        (Protocol::Tcp, 53),
        (Protocol::Udp, 54),
        (Protocol::Tcp, 22),
    ];
    for is_asked_at_gateway in [true, false] {
        let server = guests.get_mut("0").unwrap().name_server.as_mut().unwrap();
        server.is_asked_at_gateway = is_asked_at_gateway;
        let chains = Chains::of(&Filter::of(&guests, &table));
        for to in destinations {
            for port in ports {
                let packet = Packet {
                    from: address(0, 0),
                    to: to.parse().unwrap(),
                    port,
                    out_by: usize::MAX,
                    sets: Vec::new(),
                };
                let is_own_gateway = destinations[..2].contains(&to);
                let is_led = port.1 == 53 && is_own_gateway && is_asked_at_gateway;
                let is_direct = port.1 == 53 && packet.to == NAME_SERVER;
                assert_eq!(
                    chains.passes("dunlin_outside", &packet),
                    is_led || is_direct,
                    "{to} {port:?}"
                );
                assert_eq!(
                    !chains.passes("dunlin_lookups", &packet),
                    is_led,
                    "{to} {port:?}"
                );
            }
        }
    }
}

#[test]
fn no_name_can_become_a_keyword() {
    for seed in 0..20 {
        let all = draw(&mut ChaCha8Rng::seed_from_u64(seed));
        let (table, guests) = host(&all, &desired(&all));
        let starting = guests.into_iter().map(|(index, mut guest)| {
            guest.starts_above = Some(7);
            (format!("{index:a<64}"), guest)
        });
        let filter = Filter::of(&starting.collect(), &table);
        let script = filter.script_without_marks(&filter::Present::default());
        crate::network::keywords::assert_avoided(&script);
    }
}
