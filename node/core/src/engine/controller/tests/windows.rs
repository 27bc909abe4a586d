//! Maintenance windows: nodes are drained and return on schedule.

use dunlin_state::model::{Availability, Opens, Window};

use super::test_cluster::{TestCluster, key, node_id, process_spec};
use crate::placement::Verdict;

const MINUTE: u64 = 60_000;

fn on(cluster: &TestCluster, node: usize) -> usize {
    let running = cluster.running().into_iter();
    running.filter(|(id, _)| *id == node_id(node)).count()
}

fn open_in(cluster: &TestCluster, wait: u64, lasts_ms: u64) -> Window {
    Window {
        opens: Opens::At(cluster.now().wall + wait),
        lasts_ms,
    }
}

fn set(cluster: &mut TestCluster, node: usize, windows: Vec<Window>) {
    cluster.edit(|d| d.nodes.entry(node_id(node)).or_default().windows = windows);
}

fn available(cluster: &TestCluster, asked: usize, about: usize) -> Availability {
    let nodes = &cluster.controller(asked).desired().nodes;
    nodes
        .get(&node_id(about))
        .map(|n| n.availability)
        .unwrap_or_default()
}

/// Replicas move away without a gap when the window opens, and may come back when it closes. No user action is needed,
/// and the window still applies after the node restarts.
#[test]
fn a_node_is_drained_in_its_window_and_comes_back() {
    let mut cluster = TestCluster::new(3);
    cluster.deploy("web", process_spec(), 6);
    assert!(cluster.run_until(10_000, |f| f.is_exact("web")).is_some());
    let window = open_in(&cluster, 10 * MINUTE, 60 * MINUTE);
    set(&mut cluster, 0, vec![window]);
    cluster.run(9 * MINUTE);
    assert_eq!(on(&cluster, 0), 2);
    cluster.lowest = usize::MAX;
    cluster.run(3 * MINUTE);
    assert_eq!(on(&cluster, 0), 0);
    assert_eq!(cluster.lowest, 6, "no gap");
    assert!(cluster.is_exact("web"));
    for asked in 0..3 {
        assert_eq!(available(&cluster, asked, 0), Availability::Drained);
    }
    let explanation = cluster
        .controller(1)
        .explain(&key("web"), cluster.now)
        .unwrap();
    let reasons = explanation.nodes.iter().flat_map(|n| match &n.verdict {
        Verdict::Refused(reasons) => reasons.as_slice(),
        Verdict::Fit { .. } => &[],
    });
    let texts: Vec<String> = reasons.map(ToString::to_string).collect();
    assert!(
        texts.iter().any(|t| t.contains("in maintenance until")),
        "{texts:?}"
    );
    cluster.kill(node_id(0));
    cluster.run(MINUTE);
    cluster.boot(node_id(0));
    cluster.deploy("late", process_spec(), 6);
    cluster.run(5 * MINUTE);
    assert_eq!(on(&cluster, 0), 0);
    cluster.run(60 * MINUTE);
    assert_eq!(available(&cluster, 1, 0), Availability::Active);
    cluster.deploy("later", process_spec(), 3);
    assert!(cluster.run_until(10_000, |f| f.is_exact("later")).is_some());
    assert!(on(&cluster, 0) > 0);
}

/// A node with nightly maintenance is not refilled by day, so that replicas do not move back and forth. A node with no
/// further window is refilled.
#[test]
fn nothing_moves_back_to_where_it_has_to_go_again() {
    for again in [true, false] {
        let mut cluster = TestCluster::new(3);
        let mut spec = process_spec();
        spec.reservation.cpu_millis = 500;
        cluster.deploy("web", spec, 6);
        assert!(cluster.run_until(10_000, |f| f.is_exact("web")).is_some());
        let mut windows = vec![open_in(&cluster, MINUTE, 20 * MINUTE)];
        if again {
            windows.push(open_in(&cluster, 12 * 60 * MINUTE, 60 * MINUTE));
        }
        set(&mut cluster, 0, windows);
        cluster.run(20 * MINUTE);
        assert_eq!(on(&cluster, 0), 0);
        cluster.run(10 * 60 * MINUTE);
        assert_eq!(on(&cluster, 0) > 0, !again, "again: {again}");
        assert!(cluster.is_exact("web"));
    }
}
