//! Own addresses of containers.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;

use dunlin_state::model::{Cidr, PacketFacts, ServiceSpec};

use super::test_cluster::{TestCluster, key, node_id, service};

fn cluster(facts: impl Fn(&str) -> PacketFacts) -> TestCluster {
    TestCluster::with(4, |config| {
        config.facts.packets = Some(Arc::new(facts(&config.name)))
    })
}

fn pool(text: &str) -> PacketFacts {
    PacketFacts {
        pools: vec![text.parse().unwrap()],
        ..PacketFacts::default()
    }
}

fn container(version: u32) -> ServiceSpec {
    ServiceSpec {
        image: format!("app:{version}"),
        ..ServiceSpec::default()
    }
}

fn on(node: usize) -> ServiceSpec {
    let mut spec = container(1);
    spec.placement.constraints = vec![format!("node.hostname == n{node}").parse().unwrap()];
    spec
}

fn ips(cluster: &TestCluster) -> BTreeSet<Ipv4Addr> {
    cluster
        .claims()
        .flat_map(|(_, claim)| claim.addresses)
        .map(|own| own.ip)
        .collect()
}

fn subnets(cluster: &TestCluster) -> BTreeSet<Cidr> {
    cluster
        .claims()
        .flat_map(|(_, claim)| claim.addresses)
        .map(|own| own.segment.subnet)
        .collect()
}

#[test]
fn replicas_that_start_together_fill_a_subnet_without_a_conflict() {
    let mut cluster = cluster(|_| pool("10.8.0.0/26"));
    cluster.deploy("web", container(1), 64);
    cluster.run(2_000);
    assert!(cluster.is_exact("web"));
    // Those beyond the subnet run with addresses of their hosts.
    assert_eq!((cluster.started.len(), ips(&cluster).len()), (64, 61));
}

#[test]
fn networks_that_start_together_get_different_subnets_that_no_host_uses() {
    let taken: Cidr = "10.8.4.0/22".parse().unwrap();
    let mut cluster = cluster(|name| PacketFacts {
        taken: Vec::from_iter((name == "n2").then_some(taken)),
        ..pool("10.8.0.0/20")
    });
    cluster.edit(|desired| {
        desired
            .services
            .extend((0..12).map(|n| (key(&format!("p{n}/web")), service(container(1), 2))))
    });
    cluster.run(2_000);
    assert_eq!((cluster.started.len(), subnets(&cluster).len()), (24, 12));
    assert!(
        subnets(&cluster)
            .iter()
            .all(|subnet| !subnet.overlaps(&taken))
    );
}

#[test]
fn an_address_stays_through_an_update_and_a_restart_but_not_with_a_lost_node() {
    let mut cluster = cluster(|_| PacketFacts::default());
    cluster.deploy("web", container(1), 4);
    cluster.run(2_000);
    let before = ips(&cluster);
    cluster.deploy("web", container(2), 4);
    cluster.run(20_000);
    cluster.kill_daemon(node_id(0));
    cluster.boot(node_id(0));
    cluster.run(2_000);
    assert!(cluster.is_exact("web"));
    assert_eq!(ips(&cluster), before);
    // Its replica may still run beyond a partition.
    cluster.kill(node_id(1));
    cluster.run(10_000);
    assert_eq!(ips(&cluster).difference(&before).count(), 1);
}

/// Each side gets a service while it knows nothing of the other's. Returns the cluster before it heals.
fn diverge(range: &str, names: [&str; 2]) -> TestCluster {
    let mut cluster = cluster(|_| pool(range));
    cluster.split(&[node_id(2), node_id(3)]);
    cluster.run(10_000);
    cluster.deploy(names[0], on(0), 6);
    cluster.run(2_000);
    cluster.deploy(names[1], on(2), 6);
    cluster.run(2_000);
    cluster
}

#[test]
fn after_a_partition_the_younger_of_two_equal_addresses_changes() {
    let mut cluster = diverge("10.8.0.0/28", ["old", "new"]);
    let equal = 12 - ips(&cluster).len();
    assert!(equal > 0);
    cluster.started.clear();
    cluster.heal();
    cluster.run(10_000);
    assert!(cluster.is_exact("old") && cluster.is_exact("new"));
    assert_eq!(ips(&cluster).len(), 12);
    assert_eq!(cluster.started.len(), equal);
    assert!(
        cluster
            .started
            .iter()
            .all(|id| id.slot.service == key("new"))
    );
}

#[test]
fn after_a_partition_the_younger_of_two_networks_leaves_their_subnet() {
    let mut tries = (0..16).map(|n| diverge("10.8.0.0/23", ["old/web", &format!("new{n}/web")]));
    let mut cluster = tries.find(|cluster| subnets(cluster).len() == 1).unwrap();
    cluster.started.clear();
    cluster.heal();
    cluster.run(10_000);
    assert_eq!(
        (
            subnets(&cluster).len(),
            ips(&cluster).len(),
            cluster.started.len()
        ),
        (2, 12, 6)
    );
    assert!(
        cluster
            .started
            .iter()
            .all(|id| id.slot.service != key("old/web"))
    );
}

#[test]
fn a_node_that_carries_no_packets_claims_no_address() {
    let mut cluster = cluster(|name| PacketFacts {
        obstacle: (name == "n0").then(|| "rootless".to_owned()),
        ..PacketFacts::default()
    });
    cluster.deploy("web", container(1), 4);
    cluster.run(2_000);
    assert!(cluster.is_exact("web"));
    assert!(
        cluster
            .claims()
            .all(|(node, claim)| claim.addresses.is_empty() == (node == node_id(0)))
    );
}
