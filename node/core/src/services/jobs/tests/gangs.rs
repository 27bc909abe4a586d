//! Gangs on nodes that take one member each.

use super::queues::{active, cpus, job_of, set, submit, task};
use super::*;
use crate::hashing::mix;

fn gang(size: u32) -> ServiceSpec {
    ServiceSpec {
        reservation: task(3_000, 1).reservation,
        ..job(|job| (job.manual, job.gang, job.completions) = (true, true, size))
    }
}

#[test]
fn members_start_together_and_restart_together() {
    let mut cluster = TestCluster::new(3);
    submit(&mut cluster, &[("b/other", task(3_000, 1))], 1);
    cluster.run(5_000);
    submit(&mut cluster, &[("a/gang", gang(3))], 1);
    for (code, restarts) in [(0, "0"), (1, "1")] {
        cluster.run(30_000);
        assert_eq!(active(&cluster, "a/gang"), 3 * code as usize);
        let (node, workload) = cluster.running().remove(0);
        cluster.exit(node, workload, code);
        cluster.run(30_000);
        let given = |name: &str| {
            BTreeSet::from_iter(
                cluster
                    .running()
                    .iter()
                    .map(|(_, id)| cluster.environments[id][name].as_str()),
            )
        };
        assert_eq!(given("DUNLIN_RANK"), ["0", "1", "2"].into());
        assert_eq!(given("DUNLIN_GANG_RESTARTS"), [restarts].into());
        assert_eq!(given("DUNLIN_GANG_HOSTS").len(), 1);
    }
    cluster.kill(node_id(1));
    cluster.run(60_000);
    assert_eq!(active(&cluster, "a/gang"), 0);
    cluster.boot(node_id(1));
    cluster.run(60_000);
    assert_eq!(active(&cluster, "a/gang"), 3);
}

#[test]
fn several_members_take_the_room_of_one_preempted_replica() {
    let mut cluster = TestCluster::new(2);
    set(&mut cluster, "a", |queue| queue.guaranteed = cpus(6));
    let (mut borrower, mut gang) = (task(4_000, 1), gang(3));
    (borrower.policy.preemptible, gang.reservation.cpu_millis) = (true, 2_000);
    submit(&mut cluster, &[("b/other", borrower)], 2);
    cluster.run(5_000);
    submit(&mut cluster, &[("a/gang", gang)], 1);
    cluster.run(20_000);
    assert_eq!((active(&cluster, "a/gang"), cluster.started.len()), (3, 5));
}

/// Twenty gangs of three tenants, of which only one fits at a time, while a node is lost and returns.
fn all_finish(seed: u64) {
    let mut cluster = TestCluster::with(4, |config| config.seed ^= seed << 8);
    let names = Vec::from_iter((0..20).map(|n| format!("t{}/gang{n}", mix(seed, n) % 3)));
    cluster.busy = (0..4)
        .map(|n| (node_id(n), mix(seed, 50 + n as u64) % 30))
        .collect();
    for (name, n) in names.iter().zip(100..) {
        submit(&mut cluster, &[(name, gang(3))], 1);
        cluster.run(mix(seed, n) % 20);
    }
    let (lost, lost_at) = (node_id(seed as usize % 4), mix(seed, 200) % 40);
    for step in 200..1_200 {
        cluster.run(mix(seed, step) % 400);
        if step == 200 + lost_at {
            cluster.kill(lost);
        } else if step == 260 + lost_at {
            cluster.boot(lost);
        }
        let running = cluster.running();
        // Like an MPI program, a gang ends only if all members run.
        let whole = running
            .iter()
            .filter(|(_, workload)| active(&cluster, &job_of(workload)) == 3);
        for (node, workload) in Vec::from_iter(whole.cloned()) {
            cluster.exit(node, workload, 0);
        }
        if names.iter().all(|name| {
            result_of(&cluster, name).is_some_and(|end| end.outcome == Outcome::Succeeded)
        }) {
            return;
        }
    }
    panic!("seed {seed}: {:?}", cluster.controller(0).queues());
}

#[test]
fn gangs_never_block_each_other() {
    (0..4).for_each(all_finish);
}

mod long {
    #[test]
    fn gangs_never_block_each_other_in_a_hundred_seeds() {
        (0..100).for_each(super::all_finish);
    }
}
