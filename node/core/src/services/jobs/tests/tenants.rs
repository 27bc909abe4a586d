//! Many runs of three tenants while nodes are lost, beside a central solver.

use super::queues::{active, job_of, submit, task};
use super::*;
use crate::hashing::{mix, text_hash};

/// The job, and the thousandths of a core and MiB of its runs. Each needs a quarter of a node's dominant resource.
const TENANTS: [(&str, u64, u64); 3] = [
    ("a/work", 500, 2_048),
    ("b/work", 1_000, 512),
    ("c/work", 1_000, 2_048),
];

/// The runs of each tenant by progressive filling, as if all nodes were one and runs could be divided.
fn solver(nodes: usize) -> f64 {
    let (cpu, mib) = TENANTS
        .iter()
        .fold((0, 0), |sum, tenant| (sum.0 + tenant.1, sum.1 + tenant.2));
    nodes as f64 * f64::min(4_000.0 / cpu as f64, 8_192.0 / mib as f64)
}

/// Returns each tenant's mean dominant share while all have runs waiting, relative to the solver's.
fn shares(nodes: usize, runs: u64) -> [f64; 3] {
    let mut cluster = TestCluster::new(nodes);
    let jobs = TENANTS.map(|(name, cpu, mib)| {
        let mut spec = task(cpu, mib);
        spec.job.as_mut().unwrap().concurrency = Some(nodes as u32 * 3);
        (name, spec)
    });
    submit(&mut cluster, &jobs, runs);
    let open = |cluster: &TestCluster| {
        TENANTS.map(|(name, ..)| cluster.desired.services[&key(name)].jobs.asks.len())
    };
    let (mut ended, mut since, mut had, mut due) = (BTreeSet::new(), BTreeMap::new(), [0; 3], 0.0);
    for step in 0..runs as usize * 8 / nodes + 20 {
        let lost = node_id(step / 10 % nodes);
        match step % 10 {
            3 => cluster.kill(lost),
            6 => cluster.boot(lost),
            _ => {}
        }
        cluster.run(10_000);
        if open(&cluster).iter().all(|open| *open > nodes * 3) {
            due += solver(
                cluster
                    .nodes
                    .values()
                    .filter(|node| node.controller.is_some())
                    .count(),
            );
            had.iter_mut()
                .zip(TENANTS)
                .for_each(|(had, (name, ..))| *had += active(&cluster, name));
        } else if open(&cluster) == [0; 3] {
            break;
        }
        for (node, workload) in cluster.running() {
            let lasts = mix(text_hash(&workload.slot.to_string()), 1) as usize % 4;
            if *since.entry(workload.clone()).or_insert(step) + lasts <= step {
                ended.insert((job_of(&workload), workload.slot.clone()));
                cluster.exit(node, workload, 0);
            }
        }
    }
    assert_eq!((open(&cluster), ended.len() as u64), ([0; 3], 3 * runs));
    had.map(|had| had as f64 / due)
}

#[test]
fn no_run_is_lost_and_shares_stay_near_the_solvers() {
    let shares = shares(5, 80);
    // One run is up to a sixth of a share here, and the solver has no gaps between runs.
    assert!(
        shares.iter().all(|share| (0.8..1.2).contains(share)),
        "{shares:?}"
    );
}

#[test]
#[ignore = "needs an optimized build"]
fn ten_thousand_runs_on_fifty_nodes() {
    let shares = shares(50, 3_334);
    println!("dominant shares relative to the solver: {shares:?}");
    assert!(shares.iter().all(|share| (0.9..1.1).contains(share)));
}
