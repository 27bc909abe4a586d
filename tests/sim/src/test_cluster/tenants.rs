//! Three tenants submit far more runs than fit, while nodes are lost. Their shares are compared with a central solver's.

use std::ops::Range;

use dunlin_core::io::WorkloadId;
use dunlin_state::desired::{self, ASKS_PER_CHANGE, Command};
use dunlin_state::model::{Job, Resources, RunId, ServiceKey, ServiceSpec};
use rand::RngExt as _;

use super::{Next, TestCluster, now};
use crate::report::Outcome;
use crate::runtime::End;
use crate::world::SECOND;

/// The namespace, and the thousandths of a core and GiB of its runs. Each run needs a quarter of a node's dominant
/// resource, so equal shares are equal numbers of runs.
const TENANTS: [(&str, u64, u64); 3] = [("a", 1_000, 4), ("b", 2_000, 1), ("c", 2_000, 4)];

const RUNS_PER_NODE: usize = 200;

/// A tenant's `concurrency` for each node: almost twice its share, so that it always has runs in its queue.
const ACTIVE_PER_NODE: usize = 3;

/// Microseconds that a run works.
const WORK: Range<u64> = 10 * SECOND..50 * SECOND;

/// Microseconds for each node between the instants at which runs end. Every node reads every record, so one thread can
/// simulate a large cluster only if ends share their records. The odd number keeps them out of step with the samples.
const BEAT: u64 = 101_300;

/// Seconds from one loss of a node to the next, and until that node is back.
const LOSSES: (u64, u64) = (100, 30);

/// Seconds in which all runs must end. The solver needs about 1,300.
const PATIENCE: u64 = 2_500;

/// Seconds for which a run may be the oldest of its tenant. It may be slow, and lose its node just before its end.
const STARVES: u64 = 150;

/// How far a share may be from the solver's.
const TOLERANCE: f64 = 0.05;

struct Tenant {
    job: ServiceKey,
    runs: Vec<RunId>,
    /// The oldest open run, and the second since which it is that.
    oldest: (Option<RunId>, u64),
    /// Seconds that its runs have worked while all tenants had more.
    worked: usize,
}

pub(crate) fn run(nodes: usize, seed: u64) -> Outcome {
    let mut cluster = TestCluster::new(nodes, seed);
    cluster.introduce();
    cluster.run_until(cluster.now + 5 * SECOND);
    let mut tenants = TENANTS.map(|tenant| cluster.submit(tenant));
    let (mut due, mut lost) = (0.0, None);
    for second in 1..=PATIENCE {
        if second % LOSSES.0 == 0 && nodes > 2 {
            // Every other loss is that of the node that dispatches.
            let index = match cluster.outcome.faults % 2 {
                0 => cluster.caller,
                _ => cluster.rng.random_range(0..nodes),
            };
            cluster.lose(*lost.insert(index));
        } else if let Some(index) = lost.take_if(|_| second % LOSSES.0 == LOSSES.1) {
            cluster.revive(index);
        }
        cluster.run_until(cluster.now + SECOND);
        let open = tenants
            .each_mut()
            .map(|tenant| cluster.follow(tenant, second));
        if open.iter().all(|open| *open > nodes * ACTIVE_PER_NODE) {
            due += cluster.solve();
            for tenant in &mut tenants {
                tenant.worked += cluster.working(tenant);
            }
        } else if open == [0; 3] {
            break;
        }
    }
    for tenant in &tenants {
        cluster.judge_tenant(tenant, due);
    }
    // An end is lost only with its node, in the moment before that reports it.
    let repeated = cluster.outcome.succeeded - cluster.done.len() as u64;
    if repeated > cluster.outcome.faults {
        cluster.violation(format!("{repeated} runs have done their work twice"));
    }
    cluster.finish()
}

impl TestCluster {
    fn submit(&mut self, (namespace, cpu_millis, gib): (&str, u64, u64)) -> Tenant {
        let nodes = self.members.len();
        let job = ServiceKey::new(namespace, "work").expect("a valid name");
        let spec = ServiceSpec {
            image: "registry/work".to_owned(),
            reservation: Resources {
                cpu_millis,
                memory: gib << 30,
                disk: 0,
            },
            job: Some(Box::new(Job {
                manual: true,
                concurrency: Some((nodes * ACTIVE_PER_NODE) as u32),
                ..Job::default()
            })),
            ..ServiceSpec::default()
        };
        self.deploy(&[Command::Deploy {
            service: job.clone(),
            spec: Box::new(spec),
            replicas: None,
        }]);
        let numbers = RunId::first_number(now(self.now).wall, 0)..;
        let count = (nodes * RUNS_PER_NODE).div_ceil(TENANTS.len());
        let runs: Vec<_> = numbers.map(RunId::Asked).take(count).collect();
        for some in runs.chunks(ASKS_PER_CHANGE) {
            let asks = some.iter().map(|run| Command::AskRun {
                service: job.clone(),
                run: run.clone(),
                ask: Box::default(),
            });
            self.deploy(&Vec::from_iter(asks));
        }
        Tenant {
            job,
            runs,
            oldest: (None, 0),
            worked: 0,
        }
    }

    pub(super) fn plan_exit(&mut self, to: usize, workload: &WorkloadId) {
        let at = self.now + self.rng.random_range(WORK);
        let at = at.next_multiple_of(BEAT * self.members.len() as u64);
        let workload = workload.clone();
        self.queue.push(at, Next::Exit { to, workload });
    }

    pub(super) fn exit(&mut self, to: usize, workload: &WorkloadId) {
        if let Some(event) = self.members[to].runtime.end(workload, End::Well) {
            self.release(to, workload);
            self.outcome.succeeded += 1;
            self.done.insert(workload.slot.clone());
            self.happen(Next::Runtime { to, event });
        }
    }

    /// Checks that no run starves. Returns the number of open runs.
    fn follow(&mut self, tenant: &mut Tenant, second: u64) -> usize {
        let desired = self.document.snapshot();
        let Some(asks) = desired.services.get(&tenant.job).map(|job| &job.jobs.asks) else {
            return 0;
        };
        let oldest = asks.keys().next().cloned();
        if oldest != tenant.oldest.0 {
            tenant.oldest = (oldest, second);
        } else if let Some(run) = oldest.filter(|_| second == tenant.oldest.1 + STARVES) {
            self.violation(format!("run {run} of {} starves", tenant.job));
        }
        asks.len()
    }

    /// The runs of each tenant by progressive filling, as if the live nodes were one and runs could be divided.
    fn solve(&self) -> f64 {
        let live = self.members.iter().filter(|member| member.is_up);
        let pool = live.fold(Resources::ZERO, |sum, member| sum.plus(member.capacity));
        let cpu: u64 = TENANTS.iter().map(|(_, cpu, _)| cpu).sum();
        let memory: u64 = TENANTS.iter().map(|(.., gib)| gib << 30).sum();
        f64::min(
            pool.cpu_millis as f64 / cpu as f64,
            pool.memory as f64 / memory as f64,
        )
    }

    fn working(&self, tenant: &Tenant) -> usize {
        let all = self
            .members
            .iter()
            .flat_map(|member| member.workloads.keys());
        all.filter(|id| id.slot.service.namespace() == tenant.job.namespace())
            .count()
    }

    fn judge_tenant(&mut self, tenant: &Tenant, due: f64) {
        let (desired, job) = (self.document.snapshot(), &tenant.job);
        let results = tenant
            .runs
            .iter()
            .filter_map(|run| desired.services.get(job)?.jobs.result(run));
        let recorded = results
            .filter(|result| result.outcome == desired::Outcome::Succeeded)
            .count();
        let done = self
            .done
            .iter()
            .filter(|slot| slot.service.namespace() == job.namespace())
            .count();
        let all = tenant.runs.len();
        if (done, recorded) != (all, all) {
            self.violation(format!(
                "of {all} runs of {job}, {done} are done and {recorded} recorded"
            ));
        }
        let share = tenant.worked as f64 / due;
        self.outcome.shares.push(share);
        // The solver divides runs, and in a small cluster one run is more than that.
        if (share - 1.0).abs() > TOLERANCE.max(0.75 / self.solve()) {
            self.violation(format!("{job} has {share:.3} of the solver's share"));
        }
    }
}
