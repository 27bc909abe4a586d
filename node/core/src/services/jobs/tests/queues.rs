//! How queues divide nodes of 4 cores and 8 GiB.

use dunlin_state::desired::Setting;
use dunlin_state::model::{Amounts, Level, Queue, QueuePolicy, Resources};

use super::*;

pub(super) fn task(cpu_millis: u64, mib: u64) -> ServiceSpec {
    ServiceSpec {
        reservation: Resources {
            cpu_millis,
            memory: mib << 20,
            disk: 0,
        },
        ..job(|job| job.manual = true)
    }
}

pub(super) fn submit(cluster: &mut TestCluster, jobs: &[(&str, ServiceSpec)], count: u64) {
    let first = RunId::first_number(cluster.now().wall, 0);
    for (name, spec) in jobs {
        deploy(cluster, name, spec.clone());
    }
    cluster.edit(|desired| {
        for (name, _) in jobs {
            let jobs = Arc::make_mut(&mut desired.services.get_mut(&key(name)).unwrap().jobs);
            (0..count).for_each(|index| {
                jobs.asks
                    .insert(RunId::Asked(first + index), Ask::default())
            });
        }
    });
}

pub(super) fn job_of(workload: &WorkloadId) -> String {
    RunId::of_service(&workload.slot.service)
        .unwrap()
        .0
        .to_string()
}

pub(super) fn active(cluster: &TestCluster, job: &str) -> usize {
    cluster
        .running()
        .iter()
        .filter(|(_, workload)| job_of(workload) == job)
        .count()
}

pub(super) fn set(cluster: &mut TestCluster, name: &str, change: impl FnOnce(&mut Queue)) {
    let mut queue = Queue::default();
    change(&mut queue);
    cluster.edit(|desired| {
        Arc::make_mut(&mut desired.trust).settings = [Setting::Queue(name.to_owned(), Some(queue))]
            .into_iter()
            .collect()
    });
}

pub(super) fn cpus(cores: u64) -> Amounts {
    Amounts {
        cpu_millis: cores * 1_000,
        ..Amounts::default()
    }
}

fn settled(cluster: &mut TestCluster) -> (usize, usize) {
    cluster.run(20_000);
    (active(cluster, "a/work"), active(cluster, "b/work"))
}

fn end_oldest(cluster: &mut TestCluster) {
    let oldest = cluster
        .running()
        .into_iter()
        .min_by_key(|(_, workload)| cluster.started.iter().position(|id| id == workload));
    let (node, workload) = oldest.unwrap();
    cluster.exit(node, workload, 0);
    cluster.run(2_000);
}

#[test]
fn weights_guarantees_and_maximums_divide_the_cluster() {
    let divided = |change: fn(&mut Queue)| {
        let mut cluster = TestCluster::new(3);
        set(&mut cluster, "a", change);
        submit(
            &mut cluster,
            &[("a/work", task(1_000, 1)), ("b/work", task(1_000, 1))],
            30,
        );
        let first = settled(&mut cluster);
        (0..12).for_each(|_| end_oldest(&mut cluster));
        assert_eq!(settled(&mut cluster), first);
        first
    };
    assert_eq!(divided(|_| {}), (6, 6));
    assert_eq!(divided(|queue| queue.weight = 2), (8, 4));
    assert_eq!(divided(|queue| queue.guaranteed = cpus(9)), (9, 3));
    assert_eq!(divided(|queue| queue.max = cpus(2)), (2, 10));
}

#[test]
fn idle_shares_are_lent_and_only_preemptible_work_is_stopped_for_them() {
    for (preemptible, expected) in [(false, (12, 0)), (true, (6, 6))] {
        let mut cluster = TestCluster::new(3);
        let mut spec = task(1_000, 1);
        spec.policy.preemptible = preemptible;
        submit(&mut cluster, &[("a/work", spec.clone())], 30);
        assert_eq!(settled(&mut cluster), (12, 0));
        submit(&mut cluster, &[("b/work", spec)], 30);
        assert_eq!(settled(&mut cluster), expected);
        cluster.run(120_000);
        assert_eq!(
            cluster.started.len(),
            12 + expected.1,
            "nothing is taken back in turn"
        );
        (0..6).for_each(|_| end_oldest(&mut cluster));
        assert_eq!(settled(&mut cluster), (6, 6));
    }
}

#[test]
fn a_stream_of_small_runs_does_not_starve_a_large_one() {
    for large in ["a/large", "b/large"] {
        let mut cluster = TestCluster::new(3);
        submit(&mut cluster, &[("a/work", task(1_000, 1))], 100);
        settled(&mut cluster);
        submit(&mut cluster, &[(large, task(4_000, 1))], 1);
        for _ in 0..16 {
            if active(&cluster, large) == 0 {
                end_oldest(&mut cluster);
            }
        }
        assert_eq!(
            (active(&cluster, large), active(&cluster, "a/work")),
            (1, 8),
            "{large}"
        );
    }
}

#[test]
fn the_policy_decides_whether_a_later_job_may_go_first() {
    for (policy, late) in [(QueuePolicy::Fair, 2), (QueuePolicy::Fifo, 0)] {
        let mut cluster = TestCluster::new(1);
        set(&mut cluster, "a", |queue| queue.policy = policy);
        submit(&mut cluster, &[("a/work", task(1_000, 1))], 30);
        settled(&mut cluster);
        submit(&mut cluster, &[("a/late", task(1_000, 1))], 30);
        (0..4).for_each(|_| end_oldest(&mut cluster));
        assert_eq!(active(&cluster, "a/late"), late);
    }
}

#[test]
fn each_side_of_a_partition_divides_its_own_nodes() {
    let mut cluster = TestCluster::new(4);
    cluster.run(10_000);
    cluster.split(&[node_id(2), node_id(3)]);
    cluster.run(60_000);
    submit(
        &mut cluster,
        &[("a/work", task(1_000, 1)), ("b/work", task(1_000, 1))],
        30,
    );
    assert_eq!(settled(&mut cluster), (8, 8));
    cluster.heal();
    assert_eq!(settled(&mut cluster), (8, 8));
    let slots = BTreeSet::from_iter(
        cluster
            .running()
            .into_iter()
            .map(|(_, workload)| workload.slot),
    );
    assert_eq!(slots.len(), 16, "no run is left twice");
}

#[test]
fn runs_start_once_after_a_long_wait_and_on_slow_nodes() {
    for (cpu, delay) in [(0, 0), (0, 2_000), (100, 0), (100, 2_000)] {
        let mut cluster = TestCluster::new(3);
        let mut spec = task(cpu, 0);
        spec.depends_on = vec![Dependency {
            service: key("a/first"),
            condition: Condition::ServiceCompletedSuccessfully,
            required: true,
        }];
        submit(&mut cluster, &[("a/first", task(0, 0))], 1);
        submit(&mut cluster, &[("a/work", spec)], 16);
        cluster.run(60_000);
        cluster.busy.insert(node_id(1), delay);
        end_oldest(&mut cluster);
        settled(&mut cluster);
        cluster.busy.clear();
        settled(&mut cluster);
        assert_eq!(cluster.started.len(), 17, "{cpu} {delay}");
    }
}

#[test]
fn a_full_cluster_keeps_large_gaps_for_large_runs() {
    let mut cluster = TestCluster::new(4);
    let jobs = [("a/work", task(1_000, 1)), ("b/work", task(4_000, 1))];
    submit(&mut cluster, &jobs, 16);
    // If the small runs were spread, no node would be left for the second large one.
    assert_eq!(settled(&mut cluster), (8, 2));
}

#[test]
fn a_full_cluster_is_packed_to_within_one_run() {
    let mut cluster = TestCluster::new(5);
    let jobs = [
        ("a/work", task(500, 2_048)),
        ("b/work", task(1_000, 512)),
        ("c/work", task(1_000, 2_048)),
    ];
    submit(&mut cluster, &jobs, 16);
    settled(&mut cluster);
    // Eight of each take all 20 cores, which runs that are placed one by one may miss.
    let counts = jobs.map(|(job, _)| active(&cluster, job));
    assert!(matches!(counts, [8, 8, 7 | 8]), "{counts:?}");
}

#[test]
fn a_preemptible_service_is_well_while_it_has_its_share() {
    for (earlier_runs, later_runs, level) in [
        (0, 0, Level::Degraded),
        (0, 4, Level::Ok),
        (3, 0, Level::Degraded),
    ] {
        let mut cluster = TestCluster::new(1);
        submit(&mut cluster, &[("b/early", task(1_000, 1))], earlier_runs);
        cluster.run(20_000);
        let mut worker = ServiceSpec {
            job: None,
            ..task(1_000, 1)
        };
        (worker.policy.queue, worker.policy.preemptible) = (Some("a".to_owned()), true);
        cluster.deploy("a/worker", worker, 5);
        cluster.run(20_000);
        submit(&mut cluster, &[("b/late", task(1_000, 1))], later_runs);
        cluster.run(60_000);
        assert_eq!(cluster.running().len(), 4);
        let status = cluster.controller(0).status(None, cluster.now());
        assert_eq!(status.level, level, "{status:?}");
    }
}
