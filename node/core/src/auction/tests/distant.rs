use crate::engine::controller::tests::test_cluster::{TestCluster, node_id, process_spec};

#[test]
fn a_node_with_a_long_round_trip_gets_its_replicas() {
    for round_trip in [600, 1_200, 2_000] {
        let mut cluster = TestCluster::new(3);
        cluster.run(20_000);
        cluster.busy.insert(node_id(2), round_trip);
        let mut spec = process_spec();
        spec.placement.constraints = vec![format!("node.id=={}", node_id(2)).parse().unwrap()];
        for number in 0..8 {
            cluster.deploy(&format!("s{number}"), spec.clone(), 1);
        }
        cluster.run(60_000);
        assert_eq!(
            (cluster.served().len(), cluster.started.len()),
            (8, 8),
            "{round_trip} ms"
        );
    }
}
