//! Which services count as peers and as members of a quorum.

use super::{bad, file, good};

/// The peers of the first service, and the members of its quorum.
fn company(services: &str) -> (String, String) {
    let project = good(&format!("services: {{{services}}}"));
    let name = services.split(':').next().unwrap();
    let (own, others): (Vec<_>, Vec<_>) =
        project.services.iter().partition(|s| s.key.name() == name);
    let own = &own[0].spec.policy;
    let peers = others
        .iter()
        .filter(|s| !s.spec.policy.peers.is_disjoint(&own.peers));
    let members = others
        .iter()
        .filter(|s| own.quorum.is_some() && s.spec.policy.quorum == own.quorum);
    (
        Vec::from_iter(peers.map(|s| s.key.name())).join(" "),
        Vec::from_iter(members.map(|s| s.key.name())).join(" "),
    )
}

#[test]
fn clustered_software_is_told_from_ordinary_callers() {
    #[rustfmt::skip]
    let cases = [
        ("es01: {image: 'es:8'}, es02: {image: 'es:7'}, kibana: {image: kibana}", "es02", "es02"),
        ("db: {image: pg}, db-replica: {image: pg}, web: {image: web}", "db-replica", "db-replica"),
        ("mq-a: {build: mq}, mq-b: {build: mq}, mq-c: {build: other}", "mq-b", "mq-b"),
        ("master: {image: x/redis}, slave: {image: x/redis}, watch: {image: x/redis-sentinel}", "slave watch", "slave"),
        ("namenode: {image: x/hadoop-namenode}, datanode: {image: x/hadoop-datanode}", "datanode", ""),
        ("head: {image: ray, command: a}, worker: {image: ray, command: b}", "worker", ""),
        ("left: {image: x, command: gossip}, right: {image: x, command: gossip}", "right", ""),
        ("web: {image: app, command: serve}, worker: {image: app, command: work}", "", ""),
        ("front: {image: nginx}, static: {image: nginx}", "", ""),
        ("app: {image: app, command: 'wait-for redis:6379'}, redis: {image: redis}", "", ""),
        ("db1: {image: pg}, db2: {image: mysql}", "", ""),
        ("db1: {image: pg, x-dunlin: {quorum: false}}, db2: {image: pg}", "", ""),
        ("db1: {image: pg, x-dunlin: {peers: false}}, db2: {image: pg}", "", "db2"),
        ("one: {image: a, x-dunlin: {peers: x}}, two: {image: b, x-dunlin: {peers: x}}", "two", ""),
        ("one: {image: a, x-dunlin: {quorum: x}}, two: {image: b, x-dunlin: {quorum: x}}", "two", "two"),
    ];
    for (services, peers, members) in cases {
        assert_eq!(
            company(services),
            (peers.to_owned(), members.to_owned()),
            "{services}"
        );
    }
}

#[test]
fn wrong_values_are_refused() {
    assert!(bad(&file("x-dunlin: {quorum: a b}")).contains("neither 'false' nor a name"));
    assert!(bad(&file("deploy: {endpoint_mode: dns}")).contains("dnsrr"));
}
