use std::sync::Arc;

use dunlin_state::model::route::{Presence, ReplicaRoute, ServiceReplicas};
use dunlin_state::model::{DirectState, OwnAddress, ServiceSpec, Slot};

use super::*;

const OWN: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);

fn node(number: u8) -> NodeId {
    NodeId::from_bytes([number; 32])
}

fn segment() -> Segment {
    Segment {
        name: "shop/default".to_owned(),
        subnet: "172.26.0.0/22".parse().unwrap(),
    }
}

fn container(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(172, 26, 1, number)
}

/// Nodes 1, 2, … with these private addresses and one replica each. The table is that of the first.
fn table(hosts: &[&str]) -> RouteTable {
    let mut table = RouteTable::default();
    table.private.networks = ["10.0.0.0/24", "10.1.0.0/24"]
        .map(|text| text.parse().unwrap())
        .into();
    let mut all = Vec::new();
    for (number, host) in (1..).zip(hosts) {
        let address = host.parse().ok().map(|host| (node(number), host));
        table.private.addresses.extend(address);
        all.push(ReplicaRoute {
            slot: Slot::Replica(number.into()),
            node: node(number),
            is_local: number == 1,
            presence: Presence::Ready,
            leaving: false,
            epoch: 1,
            supersedes: true,
            host_name: None,
            container: None,
            addresses: vec![OwnAddress {
                segment: segment(),
                ip: container(number),
                since: 0,
            }],
        });
    }
    let spec = Arc::new(ServiceSpec::default());
    let replicas = ServiceReplicas { spec, all };
    table.replicas.insert("shop/web".parse().unwrap(), replicas);
    table
}

fn peers(planner: &mut Planner, table: &RouteTable, now: u64) -> Vec<NodeId> {
    let plan = planner.plan(table, (node(1), OWN), now);
    let peers = plan
        .into_values()
        .flat_map(|shared| shared.peers.into_keys());
    peers.collect()
}

#[test]
fn peers_are_the_only_owners_of_an_address_in_the_same_private_network() {
    let hosts = [
        "10.0.0.1", "10.0.0.2", "10.1.0.3", "none", "10.0.0.5", "10.0.0.5", "10.0.0.1", "10.9.0.8",
    ];
    assert_eq!(peers(&mut Planner::default(), &table(&hosts), 0), [node(2)]);
}

#[test]
fn an_address_outlasts_a_restart_but_not_a_downgrade_or_the_declaration() {
    let (mut planner, mut both) = (Planner::default(), table(&["10.0.0.1", "10.0.0.2"]));
    let silent = table(&["10.0.0.1", "none"]);
    assert_eq!(peers(&mut planner, &both, 0), [node(2)]);
    assert_eq!(peers(&mut planner, &silent, 60_000), [node(2)]);
    assert_eq!(peers(&mut planner, &silent, 60_000 + REMEMBERED_MS), []);
    assert_eq!(peers(&mut planner, &both, 80_000), [node(2)]);
    both.private.networks.clear();
    assert_eq!(peers(&mut planner, &both, 80_001), []);
}

#[test]
fn containers_that_could_not_answer_are_left_to_quic() {
    let mut table = table(&["10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4"]);
    table.private.other_macs.insert((node(3), container(3)));
    let last = &mut table.replicas.values_mut().next().unwrap().all[3];
    let mut second = last.addresses[0].clone();
    second.segment.name = "shop/back".to_owned();
    last.addresses.push(second);
    let plan = Planner::default().plan(&table, (node(1), OWN), 0);
    let peers = plan[&segment()].peers.values();
    let reaches: Vec<Reach> = peers
        .flat_map(|peer| peer.containers.values().copied())
        .collect();
    assert_eq!(
        reaches,
        [Reach::PacketsAndProxy, Reach::Nothing, Reach::Packets]
    );
}

/// In each second the network passes `A`ll probes, `s`mall ones, or none. The states are by their first letters.
#[test]
fn a_path_falls_back_and_returns_after_three_probes_in_a_row() {
    for (was_working, network, expected) in [
        (false, "A..A..A", "WWWWWWW"),
        (false, "....", "TTTN"),
        (true, "....AAA", "WWWNNNW"),
        (true, "ssss.sAA.AAA", "WWWSSNSSSSSW"),
    ] {
        let mut probing = Probing::new(u64::MAX - 1);
        probing.follow([((segment(), node(2)), was_working)].into());
        let mut states = String::new();
        for (second, passes) in (0..).zip(network.chars()) {
            let [probe] = &probing.due(second * 1_000)[..] else {
                panic!("one probe is due each second");
            };
            assert_eq!(probing.due(second * 1_000 + 999), []);
            probing.returned(probe.token.wrapping_sub(1), true);
            if passes == 'A' || (passes == 's' && probe.also_small) {
                probing.returned(probe.token, passes == 'A');
            }
            states.push(match probing.states().next().unwrap().1 {
                DirectState::Works => 'W',
                DirectState::Testing => 'T',
                DirectState::SmallMtu => 'S',
                DirectState::NoAnswer => 'N',
            });
        }
        assert_eq!(states, expected, "{network}");
    }
}

#[test]
fn many_paths_are_probed_in_turn() {
    let mut probing = Probing::new(0);
    probing.follow((0..200).map(|n| ((segment(), node(n)), false)).collect());
    let rounds: Vec<_> = (1..=7).map(|second| probing.due(second * 1_000)).collect();
    assert!(rounds.iter().all(|round| round.len() == 32));
    let probed: BTreeSet<_> = rounds.iter().flatten().map(|probe| probe.pair.1).collect();
    assert_eq!(probed.len(), 200);
}
