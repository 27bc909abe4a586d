mod internet;

use internet::{Internet, Nat};

use super::*;

const PUBLIC: (Nat, u8) = (Nat::None, 1);
const SYMMETRIC: (Nat, u8) = (Nat::Symmetric, 1);
const RESTRICTED: (Nat, u8) = (Nat::PortRestricted, 1);

fn all_talk(net: &Internet, since: u64) -> bool {
    let count = net.hosts.len();
    (0..count).all(|a| (0..a).all(|b| net.talk((a, b), since)))
}

fn settled(sites: &[(Nat, u8)], seed: u64) -> Internet {
    let mut net = Internet::new(sites, seed);
    net.run(10_000, |_| false);
    assert!(all_talk(&net, 9_000), "{sites:?}, seed {seed}");
    net
}

fn relay(net: &Internet, from: usize, to: usize) -> usize {
    match net.path(from, to) {
        Some(Path::Relay(relay)) => net.index(relay),
        other => panic!("{other:?}"),
    }
}

#[test]
fn hosts_on_one_network_send_nothing_and_use_no_tunnel() {
    let net = settled(&[(Nat::PortRestricted, 4)], 1);
    assert_eq!(net.overhead, 0);
    let net = settled(&[PUBLIC; 3], 1);
    assert_eq!((net.overhead, net.path(0, 1)), (0, None));
}

#[test]
fn loss_on_one_network_moves_nothing_into_the_tunnel() {
    for seed in 0..5 {
        let mut net = settled(&[(Nat::PortRestricted, 4)], seed);
        net.loss = 0.2;
        let is_tunnelled = |net: &Internet| (1..4).any(|other| net.path(0, other).is_some());
        assert!(!net.run(120_000, is_tunnelled), "seed {seed}");
    }
}

/// Three hosts of one network, of which the first two have left their plain path: for one of so many further networks,
/// or else for a relay.
fn on_a_detour(networks: usize, seed: u64) -> Internet {
    let mut net = settled(&[(Nat::PortRestricted, 3)], seed);
    for _ in 0..networks {
        net.add_network();
    }
    net.hosts[0].is_up = false;
    net.run(1_000 * seed, |_| false);
    net.hosts[0].is_up = true;
    net.severed.insert((0, 1));
    let is_tunnelled = |net: &Internet| net.path(0, 1).is_some() && net.path(1, 0).is_some();
    assert!(net.run(30_000, is_tunnelled), "seed {seed}");
    net.run(1_000, |_| false);
    assert_eq!(net.is_direct(0, 1), networks > 0, "seed {seed}");
    net
}

fn are_plain(net: &Internet) -> bool {
    [(0, 1), (1, 0)].into_iter().all(|(from, to)| {
        net.path(from, to).is_none() && net.hosts[from].sources[&to] == net.hosts[to].address
    })
}

#[test]
fn hosts_of_one_network_stay_at_one_site_on_a_short_detour() {
    for (networks, seed) in (0..12).flat_map(|seed| [(0, seed), (1, seed), (2, seed)]) {
        let mut net = on_a_detour(networks, seed);
        net.severed.clear();
        assert!(net.run(5_000, are_plain), "{networks}, seed {seed}");
        let remote = net.reaches.iter().find(|(.., to)| *to == Reach::Remote);
        assert_eq!(remote, None, "{networks}, seed {seed}");
        net.run(1_000, |_| false);
        let before = net.overhead;
        net.run(10_000, |_| false);
        assert_eq!(net.overhead, before, "{networks}, seed {seed}");
    }
}

#[test]
fn a_lasting_detour_costs_little_and_parts_the_sites_until_the_plain_path_works_again() {
    for networks in 0..3 {
        let mut net = on_a_detour(networks, 1);
        let is_remote = |net: &Internet| net.reaches.contains(&(0, 1, Reach::Remote));
        assert!(net.run(11_000, is_remote), "{networks}");
        let (reports, overhead) = (net.reaches.len(), net.overhead);
        // This starts the attempts anew.
        net.hosts[0].paths.set_mapping(Some(5_000), net.now);
        net.run(10_000, |_| false);
        let later = &net.reaches[reports..];
        assert!(!later.contains(&(0, 1, Reach::Local)), "{later:?}");
        assert!(net.overhead - overhead < 60, "{}", net.overhead - overhead);
        net.severed.clear();
        assert!(net.run(60_000, are_plain), "{networks}");
    }
}

#[test]
fn public_hosts_stay_at_one_site_on_each_of_several_detours() {
    let mut net = settled(&[PUBLIC; 3], 1);
    for _ in 0..3 {
        net.severed.insert((0, 1));
        let detours = |net: &Internet| net.path(0, 1).is_some() && !net.is_direct(0, 1);
        assert!(net.run(5_000, detours));
        net.severed.clear();
        net.run(20_000, |_| false);
        assert!(net.is_direct(0, 1));
    }
    assert!(net.reaches.iter().all(|(.., to)| *to != Reach::Remote));
}

#[test]
fn every_pair_of_routers_gets_a_path_and_a_direct_one_where_that_is_possible() {
    let kinds = [Nat::FullCone, Nat::PortRestricted, Nat::Symmetric];
    for (a, b) in kinds.into_iter().flat_map(|a| kinds.map(|b| (a, b))) {
        let is_possible = ![a, b].contains(&Nat::Symmetric) || [a, b].contains(&Nat::FullCone);
        for seed in 0..20 {
            let mut net = Internet::new(&[PUBLIC, (a, 1), (b, 1)], seed);
            net.loss = 0.02;
            assert!(net.run(3_000, |net| all_talk(net, 0)), "{a:?} {b:?} {seed}");
            let is_direct = net.run(3_000, |net| net.is_direct(1, 2));
            assert_eq!(is_direct, is_possible, "{a:?} {b:?} {seed}");
        }
    }
}

#[test]
fn hosts_behind_one_router_stay_plain_beside_a_site_with_the_same_addresses() {
    let net = settled(
        &[PUBLIC, (Nat::PortRestricted, 2), (Nat::PortRestricted, 2)],
        1,
    );
    assert_eq!((net.path(1, 2), net.path(3, 4)), (None, None));
    assert!(net.is_direct(1, 3) && net.is_direct(1, 4) && net.is_direct(2, 3));
}

#[test]
fn another_relay_takes_over_within_a_second_and_a_half() {
    for seed in 0..30 {
        let mut net = settled(&[PUBLIC, PUBLIC, SYMMETRIC, SYMMETRIC], seed);
        let used = relay(&net, 2, 3);
        assert_eq!(relay(&net, 3, 2), used, "both directions use one relay");
        net.hosts[used].is_up = false;
        let since = net.now + 100;
        assert!(net.run(1_500, |net| net.talk((2, 3), since)), "seed {seed}");
        assert_ne!(relay(&net, 2, 3), used);
    }
}

#[test]
fn paths_follow_a_router_to_its_new_address() {
    for seed in 0..10 {
        let mut net = settled(&[PUBLIC, RESTRICTED, RESTRICTED], seed);
        net.renumber(1);
        let since = net.now + 100;
        assert!(net.run(2_000, |net| all_talk(net, since)), "seed {seed}");
        assert!(net.run(3_000, |net| net.is_direct(1, 2)), "seed {seed}");
    }
}

#[test]
fn a_router_that_stops_changing_ports_gives_a_direct_path() {
    let mut net = settled(&[PUBLIC, SYMMETRIC, RESTRICTED], 1);
    net.run(100_000, |_| false);
    net.routers[1].kind = Nat::PortRestricted;
    net.renumber(1);
    assert!(net.run(3_000, |net| net.is_direct(1, 2)));
}

#[test]
fn a_host_that_has_restarted_learns_again_that_it_is_behind_a_router() {
    let mut net = settled(&[PUBLIC, RESTRICTED], 1);
    net.restart(1);
    net.run(1_000, |_| false);
    net.packet(0, 1);
    assert!(net.run(500, |net| net.is_direct(0, 1)));
}

#[test]
fn hosts_behind_firewalls_use_the_tunnel_once_a_connection_has_waited_in_vain() {
    let mut net = settled(&[PUBLIC, (Nat::Firewall, 1), (Nat::Firewall, 1)], 1);
    assert_eq!(net.path(1, 2), None);
    let other = net.hosts[2].id;
    net.hosts[1].paths.insist(other, net.now);
    assert!(net.run(500, |net| net.path(1, 2).is_some()));
    net.probes = false;
    assert!(!net.run(200_000, |net| net.path(1, 2).is_none()));
}

#[test]
fn a_host_that_sends_from_another_of_its_addresses_stays_plain_and_quiet() {
    let mut net = Internet::new(&[(Nat::PortRestricted, 2)], 1);
    net.hosts[1].source = ([192, 168, 1, 99], 7_400).into();
    net.run(2_000, |_| false);
    let before = net.overhead;
    net.run(10_000, |_| false);
    assert_eq!((net.path(0, 1), net.path(1, 0)), (None, None));
    assert_eq!(net.overhead, before);
}

#[test]
fn a_recorded_packet_from_ever_new_sources_causes_few_pings() {
    let mut net = settled(&[PUBLIC, RESTRICTED], 1);
    let (node, now) = (net.hosts[1].id, net.now);
    let paths = &mut net.hosts[0].paths;
    for port in 1..1_000 {
        let source = Wire::Udp(([203, 0, 113, 9], port).into());
        paths.on_packets(node, Path::Direct(source), now + u64::from(port));
    }
    assert_eq!(paths.effects().len(), 5);
}

#[test]
fn a_host_without_udp_uses_tcp_to_each_public_host_and_a_relay_to_the_others() {
    let net = settled(&[PUBLIC, PUBLIC, (Nat::Closed, 1), RESTRICTED], 1);
    for public in [0, 1] {
        assert!(matches!(
            net.path(2, public),
            Some(Path::Direct(Wire::Tcp(_)))
        ));
    }
    let why = |from: usize, to: usize| {
        net.hosts[from]
            .paths
            .view(net.hosts[to].id, net.now)
            .unwrap()
            .1
    };
    assert_eq!(why(2, 3), Some(Obstacle::NoUdpHere));
    assert_eq!(why(3, 2), Some(Obstacle::NoUdpThere));
    assert_eq!(why(3, 0), None);
}

#[test]
fn a_port_mapping_replaces_the_relay() {
    let mut net = settled(&[PUBLIC, SYMMETRIC, SYMMETRIC], 1);
    assert_eq!(net.needs_mapping, [1, 2].into());
    let (here, there) = (true, true);
    let view = net.hosts[1].paths.view(net.hosts[2].id, net.now).unwrap();
    assert_eq!(view.1, Some(Obstacle::PortsChange { here, there }));
    net.routers[1].forwarded.insert(5_000, net.hosts[1].address);
    net.hosts[1].paths.set_mapping(Some(5_000), net.now);
    assert!(net.run(1_000, |net| net.is_direct(1, 2)));
}

#[test]
fn unused_paths_stay_open_for_one_small_packet_in_25_seconds() {
    let mut net = settled(&[PUBLIC, RESTRICTED, RESTRICTED], 1);
    net.probes = false;
    net.run(1_000, |_| false);
    let before = net.overhead;
    net.run(250_000, |_| false);
    assert_eq!(net.overhead - before, 6 * 10);
    net.probes = true;
    let since = net.now;
    assert!(net.run(500, |net| all_talk(net, since)));
}

#[test]
fn a_site_that_was_cut_off_is_found_again_at_once() {
    let mut net = settled(&[PUBLIC, RESTRICTED, SYMMETRIC], 1);
    net.hosts[2].is_up = false;
    net.run(100_000, |_| false);
    assert_eq!(net.path(0, 2), None);
    let before = net.overhead;
    net.run(300_000, |_| false);
    assert!(net.overhead - before < 250, "{}", net.overhead - before);
    net.hosts[2].is_up = true;
    let since = net.now;
    assert!(net.run(3_000, |net| all_talk(net, since)));
}

#[test]
fn a_relay_keeps_to_its_limit_but_passes_probes_and_ignores_recorded_packets() {
    let mut net = settled(&[PUBLIC, SYMMETRIC, SYMMETRIC], 1);
    let (node, to, now) = (net.hosts[1].id, short(&net.hosts[2].id), net.now);
    let Some(Path::Direct(wire)) = net.path(0, 1) else {
        panic!("no direct path to the relay");
    };
    let paths = &mut net.hosts[0].paths;
    let mut forward = |wire, load, at| paths.forward(Hop { node, wire }, to, load, at);
    let passed = (0..10_000).filter(|ms| forward(wire, Load::Packets(10_000), now + ms).is_ok());
    let limit = 10 << 20;
    assert!((limit..limit + (1 << 18)).contains(&(passed.count() * 10_000)));
    assert!(forward(wire, Load::Datagram, now + 10_000).is_ok());
    let elsewhere = Wire::Udp(([203, 0, 113, 9], 1).into());
    assert_eq!(
        forward(elsewhere, Load::Datagram, now + 10_000),
        Err(Refusal::NoPath)
    );
}
