//! Secrets on several nodes: which node gets which key, and which replicas wait for it.

use dunlin_state::model::{
    Constraint, ConstraintOp, FileMount, HttpRoute, NodeId, Phase, RegistryLogin, ServiceSpec,
    Slot, SlotId,
};
use proptest::prelude::*;

use super::test_cluster::{TestCluster, key, node_id, process_spec};
use crate::io::RuntimeEvent;
use crate::secrets::Message;

fn spec() -> ServiceSpec {
    ServiceSpec {
        secrets: vec![FileMount {
            source: "pw".to_owned(),
            ..FileMount::default()
        }],
        ..process_spec()
    }
}

fn with_holder(nodes: usize, replicas: u32) -> TestCluster {
    let mut cluster = TestCluster::new(nodes);
    // Node 0 wrote the secret. It has no other entitlement, so it keeps the key only as long as it needs it.
    cluster.secret("pw", "one", &[node_id(0)]);
    cluster.deploy("web", spec(), replicas);
    cluster
}

fn messages(cluster: &TestCluster) -> Vec<String> {
    cluster.claims().filter_map(|(_, c)| c.message).collect()
}

#[test]
fn a_replica_waits_for_its_secret_and_says_so() {
    let mut cluster = TestCluster::new(3);
    cluster.deploy("web", spec(), 2);
    cluster.run(3_000);
    let waiting: Vec<_> = cluster.claims().collect();
    assert_eq!(waiting.len(), 2);
    for (_, claim) in waiting {
        assert_eq!(claim.phase, Phase::Claimed);
        let message = claim.message.unwrap();
        assert!(
            message.contains("'default/pw', which does not exist"),
            "{message}"
        );
    }
    let all: Vec<NodeId> = (0..3).map(node_id).collect();
    cluster.secret("pw", "one", &all);
    let took = cluster.run_until(5_000, |f| f.is_exact("web")).unwrap();
    assert!(took < 100, "the secret is noticed at once: {took} ms");
    assert!(
        cluster.blind_starts.is_empty(),
        "{:?}",
        cluster.blind_starts
    );
}

// docs/operate/security.md: secrets in plain text
#[test]
fn only_nodes_with_a_slot_get_the_key_and_lose_it_with_the_slot() {
    let mut cluster = with_holder(9, 3);
    // The key is stored sealed for node 0 only, which needs a slot to open it.
    cluster.edit(|d| {
        let service = d.services.get_mut(&key("web")).unwrap();
        let mut spec = ServiceSpec::clone(&service.spec);
        spec.placement.max_per_node = Some(1);
        service.spec = spec.into();
        service.replicas = 9;
    });
    assert!(cluster.run_until(20_000, |f| f.is_exact("web")).is_some());
    assert!(
        cluster.blind_starts.is_empty(),
        "{:?}",
        cluster.blind_starts
    );
    cluster.edit(|d| d.services.get_mut(&key("web")).unwrap().replicas = 4);
    assert!(cluster.run_until(20_000, |f| f.is_exact("web")).is_some());
    cluster.run(1_000);
    let holders: Vec<NodeId> = cluster.claims().map(|(node, _)| node).collect();
    for index in 0..9 {
        let id = node_id(index);
        let opens = cluster
            .vaults
            .get(&id)
            .is_some_and(|vault| !vault.is_empty());
        assert_eq!(opens, holders.contains(&id), "n{index}");
    }
}

#[test]
fn a_holder_seals_for_who_takes_over_after_the_writer_has_gone() {
    let mut cluster = with_holder(4, 1);
    cluster.edit(|d| {
        let service = d.services.get_mut(&key("web")).unwrap();
        let mut spec = ServiceSpec::clone(&service.spec);
        spec.placement.max_per_node = Some(1);
        service.spec = spec.into();
        service.replicas = 4;
    });
    assert!(cluster.run_until(20_000, |f| f.is_exact("web")).is_some());
    cluster.kill(node_id(0));
    cluster.edit(|d| d.services.get_mut(&key("web")).unwrap().replicas = 2);
    assert!(cluster.run_until(20_000, |f| f.is_exact("web")).is_some());
    cluster.given.clear();
    // The remaining node passes the key on to the nodes that have forgotten it.
    cluster.edit(|d| d.services.get_mut(&key("web")).unwrap().replicas = 3);
    assert!(cluster.run_until(20_000, |f| f.is_exact("web")).is_some());
    assert_eq!(cluster.given.len(), 1, "{:?}", cluster.given);
    assert!(
        cluster.blind_starts.is_empty(),
        "{:?}",
        cluster.blind_starts
    );
}

#[test]
fn when_no_node_can_open_it_the_replica_waits_until_it_is_set_anew() {
    let mut cluster = TestCluster::new(3);
    cluster.secret("pw", "one", &[NodeId::from_bytes([9; 32])]);
    cluster.deploy("web", spec(), 1);
    assert!(cluster.run_until(20_000, |f| f.is_exact("web")).is_none());
    let shown = messages(&cluster);
    assert!(
        shown[0].contains("no node that can open it answers"),
        "{shown:?}"
    );
    assert!(shown[0].contains("dunlin secret update"), "{shown:?}");
    let all: Vec<NodeId> = (0..3).map(node_id).collect();
    cluster.secret("pw", "two", &all);
    assert!(cluster.run_until(5_000, |f| f.is_exact("web")).is_some());
}

#[test]
fn a_new_version_is_brought_to_what_runs_without_a_restart() {
    let mut cluster = with_holder(3, 3);
    let all: Vec<NodeId> = (0..3).map(node_id).collect();
    cluster.secret("pw", "one", &all);
    assert!(cluster.run_until(20_000, |f| f.is_exact("web")).is_some());
    let before = cluster.running();
    cluster.refreshed.clear();
    cluster.secret("pw", "two", &all[..1]);
    let holders = cluster.claims().count();
    let done = |f: &TestCluster| f.refreshed.len() >= holders;
    let took = cluster.run_until(20_000, done);
    assert!(took.is_some(), "{:?}", cluster.refreshed);
    assert_eq!(cluster.running(), before, "nothing was restarted");
}

// docs/operate/security.md: secrets in plain text
#[test]
fn a_node_without_a_slot_is_not_given_the_key() {
    let mut cluster = with_holder(3, 1);
    cluster.edit(|d| {
        let service = d.services.get_mut(&key("web")).unwrap();
        let mut spec = ServiceSpec::clone(&service.spec);
        spec.placement.constraints = vec![Constraint::new(
            "node.id",
            ConstraintOp::Equal,
            node_id(0).to_string(),
        )];
        service.spec = spec.into();
    });
    assert!(cluster.run_until(20_000, |f| f.is_exact("web")).is_some());
    cluster.given.clear();
    let content = cluster.desired.items.secrets[&"default/pw".parse().unwrap()].content;
    let now = cluster.now();
    let want = || Message::Want {
        secret: "default/pw".parse().unwrap(),
        content,
        proof: None,
    };
    let holder = cluster.nodes.get_mut(&node_id(0)).unwrap();
    let controller = holder.controller.as_mut().unwrap();
    assert!(
        controller
            .secret_message(node_id(1), want(), now)
            .is_empty()
    );
    // The node lies: it claims the slot with a greater epoch, although the constraint excludes it.
    let mut register = controller
        .registers()
        .find(|r| r.node == node_id(1))
        .map(|r| (**r).clone())
        .unwrap();
    let mut claim = controller.report().claims[0].clone();
    claim.slot = SlotId {
        service: key("web"),
        slot: Slot::Replica(0),
    };
    claim.epoch += 100;
    register.report.claims = vec![claim];
    register.version.seq += 100;
    let _effects = controller.registers_changed([&register.into()], now);
    assert!(
        controller
            .secret_message(node_id(1), want(), now)
            .is_empty()
    );
    // An invalid certificate of any length proves nothing.
    for length in [0, 1, 40, 4_096] {
        let message = Message::Want {
            secret: "default/pw".parse().unwrap(),
            content,
            proof: Some(vec![1; length].into()),
        };
        assert!(
            controller
                .secret_message(node_id(1), message, now)
                .is_empty()
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    /// With any crashes, restarts and rotations, no replica starts without its secret, and all replicas run once all
    /// nodes are up.
    #[test]
    fn secrets_follow_their_slots(
        steps in proptest::collection::vec((0..4_u8, 0..4_usize, 50..4_000_u64), 1..12),
    ) {
        let mut cluster = TestCluster::new(4);
        let all: Vec<NodeId> = (0..4).map(node_id).collect();
        cluster.secret("pw", "0", &all[..1]);
        cluster.deploy("web", spec(), 2);
        for (count, (what, index, time)) in steps.into_iter().enumerate() {
            let id = node_id(index);
            let up = cluster.nodes[&id].controller.is_some();
            match what {
                0 if up => cluster.kill(id),
                1 if !up => cluster.boot(id),
                2 => cluster.secret("pw", &format!("{}", count + 1), &[id]),
                3 => cluster.edit(|d| {
                    d.services.get_mut(&key("web")).unwrap().replicas = 1 + index as u32;
                }),
                _ => {}
            }
            cluster.run(time);
        }
        for id in &all {
            if cluster.nodes[id].controller.is_none() {
                cluster.boot(*id);
            }
        }
        // The writer of the last version may not run the service, so write the secret again for all nodes.
        cluster.secret("pw", "last", &all);
        prop_assert!(cluster.run_until(60_000, |f| f.is_exact("web")).is_some());
        prop_assert!(cluster.blind_starts.is_empty(), "{:?}", cluster.blind_starts);
    }
}

#[test]
fn events_of_attempts_that_never_started_change_nothing() {
    let mut cluster = TestCluster::new(1);
    cluster.deploy("web", spec(), 1);
    cluster.run(2_500);
    let (_, claim) = cluster.claims().next().unwrap();
    let id = crate::io::WorkloadId {
        slot: claim.slot.clone(),
        epoch: claim.epoch,
        attempt: 0,
    };
    let now = cluster.now();
    let controller = cluster
        .nodes
        .get_mut(&node_id(0))
        .unwrap()
        .controller
        .as_mut()
        .unwrap();
    let _effects = controller.runtime(RuntimeEvent::Lost(id), now);
    assert_eq!(controller.report().claims[0].phase, Phase::Claimed);
}

#[test]
fn the_login_of_a_registry_follows_the_slots_of_its_images() {
    let mut cluster = TestCluster::new(4);
    let name = RegistryLogin::key("default", "host:5000").unwrap();
    let all: Vec<NodeId> = (0..4).map(node_id).collect();
    cluster.secret(name.name(), "login", &all);
    let mut private = process_spec();
    private.image = "host:5000/team/site:1".to_owned();
    private.placement.constraints = vec![Constraint::new(
        "node.id",
        ConstraintOp::Equal,
        node_id(2).to_string(),
    )];
    cluster.deploy("web", private, 1);
    cluster.deploy("other", process_spec(), 4);
    let both = |f: &TestCluster| f.is_exact("web") && f.is_exact("other");
    assert!(cluster.run_until(20_000, both).is_some());
    let opens = |index| {
        let vault = cluster.vaults.get(&node_id(index));
        vault.is_some_and(|vault| !vault.is_empty())
    };
    let holders: Vec<usize> = (0..4).filter(|index| opens(*index)).collect();
    assert_eq!(holders, [2], "only the node with the image's replica");
}

#[test]
fn a_replica_starts_without_a_login_that_no_node_can_open() {
    let mut cluster = TestCluster::new(2);
    let name = RegistryLogin::key("default", "docker.io").unwrap();
    cluster.secret(name.name(), "login", &[NodeId::from_bytes([9; 32])]);
    let mut public = process_spec();
    public.image = "nginx".to_owned();
    cluster.deploy("web", public, 1);
    cluster.run(1_000);
    assert!(
        messages(&cluster)[0].contains("the login to"),
        "{:?}",
        messages(&cluster)
    );
    assert!(cluster.run_until(20_000, |f| f.is_exact("web")).is_some());
}

#[test]
fn every_member_has_the_certificate_that_a_route_names() {
    let mut cluster = TestCluster::new(4);
    cluster.secret("tls", "certificate", &[node_id(0)]);
    let mut spec = process_spec();
    spec.traffic.http = vec![HttpRoute {
        host: "example.org".to_owned(),
        certificate: "secret/tls".to_owned(),
        ..HttpRoute::default()
    }];
    cluster.deploy("web", spec, 1);
    let opens = |cluster: &TestCluster, index| {
        let vault = cluster.vaults.get(&node_id(index));
        vault.is_some_and(|vault| !vault.is_empty())
    };
    let all = |cluster: &TestCluster| (0..4).all(|index| opens(cluster, index));
    assert!(cluster.run_until(10_000, all).is_some());
}
