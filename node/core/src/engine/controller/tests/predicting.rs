//! Nodes get ready for the replicas of a suspect.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::model::{NodeId, ServiceKey};
use dunlin_state::route::METERED_LABEL;

use super::test_cluster::{TestCluster, node_id, process_spec};

type Places = BTreeSet<(NodeId, ServiceKey)>;

/// Deploys services with these numbers of replicas, one after the other.
fn deploy(cluster: &mut TestCluster, sizes: &[u32]) {
    for (index, replicas) in sizes.iter().enumerate() {
        let name = format!("s{index}");
        cluster.deploy(&name, process_spec(), *replicas);
        assert!(cluster.run_until(1_000, |c| c.is_exact(&name)).is_some());
        cluster.run(100);
    }
}

fn expected(cluster: &TestCluster) -> Places {
    let all = cluster.expected.iter();
    all.flat_map(|((node, _), services)| services.iter().map(|key| (*node, key.clone())))
        .collect()
}

#[test]
fn the_nodes_that_get_ready_are_those_that_win() {
    for (nodes, sizes) in [
        (3, &[6][..]),
        (5, &[1; 5]),
        (5, &[1; 20]),
        (9, &[2, 30, 1, 7, 3]),
    ] {
        let mut cluster = TestCluster::new(nodes);
        deploy(&mut cluster, sizes);
        let before: BTreeMap<_, _> = cluster
            .running()
            .into_iter()
            .map(|(n, id)| (id, n))
            .collect();
        cluster.kill(node_id(1));
        cluster.run(1_100);
        let ready = expected(&cluster);
        assert!(
            cluster
                .running()
                .iter()
                .all(|(_, id)| before.contains_key(id))
        );
        cluster.run(3_000);
        let mut new = cluster.running();
        new.retain(|(_, id)| !before.contains_key(id));
        let won: Places = new
            .into_iter()
            .map(|(n, id)| (n, id.slot.service))
            .collect();
        assert!(!won.is_empty());
        assert_eq!(ready, won, "{nodes} nodes, {sizes:?}");
        assert_eq!(expected(&cluster), ready, "downloads go on");
    }
}

#[test]
fn a_suspect_that_answers_calls_it_off() {
    let mut cluster = TestCluster::new(3);
    deploy(&mut cluster, &[6]);
    cluster.suspect(node_id(1));
    cluster.run(400);
    assert!(cluster.expected.is_empty(), "most suspects answer by now");
    cluster.run(400);
    assert_eq!(expected(&cluster).len(), 2);
    cluster.heal();
    cluster.run(100);
    assert_eq!(expected(&cluster), Places::new());
}

#[test]
fn a_metered_node_does_not_guess() {
    let mut cluster = TestCluster::with(3, |config| {
        if config.member.node == node_id(0) {
            config.labels.insert(METERED_LABEL.into(), "true".into());
        }
    });
    deploy(&mut cluster, &[6]);
    cluster.kill(node_id(1));
    cluster.run(1_100);
    let nodes = expected(&cluster).into_iter().map(|(node, _)| node);
    assert_eq!(nodes.collect::<Vec<_>>(), [node_id(2)]);
}
