//! Tests of which runs a job has, and of how they run in a cluster.

mod bounds;
mod chained;
mod gangs;
mod hooks;
mod outputs;
mod plugins;
mod queues;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dunlin_state::desired::{Ask, Jobs, Outcome, RunRecord, RunResult, RunState, Service};
use dunlin_state::model::{
    CatchUp, Condition, Dependency, Job, Mode, Outputs, Overlap, RunId, Schedule, ServiceSpec,
};

use super::derive::{Runs, runs};
use crate::engine::controller::tests::test_cluster::{
    TestCluster, key, node_id, process_spec, service,
};
use crate::io::WorkloadId;

/// The instant from which the tests of schedules count: 2023-11-14 22:13:20 UTC.
const START: u64 = 1_700_000_000_000;
/// The first full minute after `START`.
const FIRST: u64 = 1_700_000_040_000;
const MINUTE: u64 = 60_000;

fn job(change: impl FnOnce(&mut Job)) -> ServiceSpec {
    let mut job = Job::default();
    change(&mut job);
    ServiceSpec {
        job: Some(Box::new(job)),
        ..process_spec()
    }
}

fn minutely(overlap: Overlap, catch_up: CatchUp) -> Service {
    let spec = job(|job| {
        job.schedule = Some(Schedule {
            cron: "* * * * *".to_owned(),
            overlap,
            catch_up,
            ..Schedule::default()
        });
    });
    let mut service = service(spec, 1);
    Arc::make_mut(&mut service.jobs).since = START;
    service
}

fn at(minute: u64) -> RunId {
    RunId::Instant((FIRST + minute * MINUTE) / 1_000)
}

fn active(service: &Service, wall: u64) -> Vec<RunId> {
    runs(service, wall, |_| false).active.into_iter().collect()
}

fn record(service: &mut Service, minute: u64, outcome: Option<Outcome>) {
    let result = outcome.map(|outcome| RunResult {
        outcome,
        at: FIRST + minute * MINUTE,
        reason: None,
    });
    let state = RunState {
        result,
        ..RunState::default()
    };
    Arc::make_mut(&mut service.jobs).record(&RunRecord {
        until: FIRST + minute * MINUTE,
        runs: [(at(minute), state)].into(),
        forget: BTreeSet::new(),
    });
}

#[test]
fn a_run_begins_at_its_instant_and_not_for_instants_before_the_deploy() {
    let service = minutely(Overlap::Forbid, CatchUp::Last);
    assert_eq!(active(&service, FIRST - 1), []);
    assert_eq!(active(&service, FIRST), [at(0)]);
    let found = runs(&service, FIRST + 1, |_| false);
    assert_eq!(found.again, Some(FIRST + MINUTE));
}

#[test]
fn what_was_missed_is_left_out_made_up_for_once_or_all_of_it() {
    let gone = FIRST + 10 * MINUTE;
    for (catch_up, expected) in [
        (CatchUp::None, at(10)),
        (CatchUp::Last, at(10)),
        (CatchUp::All, at(0)),
    ] {
        let mut service = minutely(Overlap::Forbid, catch_up);
        assert_eq!(active(&service, gone), [expected], "{catch_up:?}");
        if catch_up == CatchUp::All {
            record(&mut service, 0, Some(Outcome::Failed));
            assert_eq!(active(&service, gone), [at(1)]);
        }
    }
    // A yearly one, missed by hours.
    let mut service = minutely(Overlap::Forbid, CatchUp::None);
    let mut spec = ServiceSpec::clone(&service.spec);
    let schedule = spec.job.as_mut().and_then(|j| j.schedule.as_mut()).unwrap();
    schedule.cron = "14 22 14 11 *".to_owned();
    service.spec = Arc::new(spec);
    assert_eq!(active(&service, FIRST + 59_999), [at(0)]);
    assert_eq!(active(&service, FIRST + 600 * MINUTE), []);
    let held = runs(&service, FIRST + 600 * MINUTE, |id| *id == at(0));
    assert_eq!(held.active, [at(0)].into(), "what runs here goes on");
}

#[test]
fn runs_that_overlap_wait_join_or_replace() {
    let later = FIRST + MINUTE;
    let mut forbid = minutely(Overlap::Forbid, CatchUp::Last);
    record(&mut forbid, 0, None);
    assert_eq!(active(&forbid, later), [at(0)]);
    record(&mut forbid, 0, Some(Outcome::Succeeded));
    assert_eq!(active(&forbid, later), [at(1)]);

    let mut allow = minutely(Overlap::Allow, CatchUp::Last);
    record(&mut allow, 0, None);
    assert_eq!(active(&allow, later), [at(0), at(1)]);

    let mut replace = minutely(Overlap::Replace, CatchUp::Last);
    record(&mut replace, 0, None);
    let found = runs(&replace, later, |_| false);
    let expected = Runs {
        active: [at(1)].into(),
        replaced: [at(0)].into(),
        again: found.again,
    };
    assert_eq!(found, expected);
}

#[test]
fn a_run_by_hand_and_the_scheduled_one_overlap_no_more_than_two_of_the_schedule() {
    let asked = RunId::Asked(FIRST - 5_000);
    let begin = |overlap| {
        let mut service = minutely(overlap, CatchUp::Last);
        let jobs = Arc::make_mut(&mut service.jobs);
        jobs.asks.insert(asked.clone(), Ask::default());
        service
    };
    let mut forbid = begin(Overlap::Forbid);
    assert_eq!(active(&forbid, FIRST), std::slice::from_ref(&asked));
    let ended = RunState {
        result: Some(RunResult {
            outcome: Outcome::Succeeded,
            at: FIRST,
            reason: None,
        }),
        ..RunState::default()
    };
    let jobs = Arc::make_mut(&mut forbid.jobs);
    jobs.runs.insert(asked.clone(), ended);
    assert_eq!(active(&forbid, FIRST), [at(0)]);
    // The other way round it waits as well.
    record(&mut forbid, 0, None);
    let later = RunId::Asked(FIRST + 5_000);
    let jobs = Arc::make_mut(&mut forbid.jobs);
    jobs.asks.insert(later, Ask::default());
    assert_eq!(active(&forbid, FIRST + 6_000), [at(0)]);

    let allow = begin(Overlap::Allow);
    assert_eq!(active(&allow, FIRST), [at(0), asked.clone()]);
    let replace = begin(Overlap::Replace);
    let found = runs(&replace, FIRST, |_| false);
    assert_eq!(
        (found.active, found.replaced),
        ([at(0)].into(), [asked].into())
    );
}

#[test]
fn a_recorded_run_goes_on_past_its_time_and_an_ended_one_never_comes_back() {
    let mut service = minutely(Overlap::Forbid, CatchUp::None);
    record(&mut service, 0, None);
    assert_eq!(active(&service, FIRST + 500 * MINUTE), [at(0)]);
    record(&mut service, 0, Some(Outcome::Cancelled));
    assert_eq!(active(&service, FIRST + 59_000), []);
    let mut jobs = Jobs::clone(&service.jobs);
    jobs.asks.insert(RunId::Asked(5), Ask::default());
    service.jobs = Arc::new(jobs);
    assert_eq!(active(&service, FIRST + 59_000), [RunId::Asked(5)]);
}

/// The service that represents the run started by the revision.
fn own_run(cluster: &TestCluster, name: &str) -> String {
    let revision = cluster.desired.services[&key(name)].revision.clone();
    RunId::Revision(revision)
        .service(&key(name))
        .unwrap()
        .to_string()
}

fn deploy(cluster: &mut TestCluster, name: &str, spec: ServiceSpec) {
    cluster.edit(|d| {
        let mut new = service(spec.clone(), 1);
        new.revision = blake3::hash(new.revision.as_bytes()).to_hex()[..16].to_owned();
        Arc::make_mut(&mut new.jobs).since = START;
        d.services.insert(key(name), new);
    });
}

fn running_of(cluster: &TestCluster, run: &str) -> usize {
    let running = cluster.running();
    running
        .iter()
        .filter(|(_, w)| w.slot.service == key(run))
        .count()
}

fn result_of(cluster: &TestCluster, name: &str) -> Option<RunResult> {
    let jobs = &cluster.desired.services[&key(name)].jobs;
    jobs.runs.values().next()?.result.clone()
}

fn end_one(cluster: &mut TestCluster, run: &str, code: i32) {
    let running = cluster.running();
    let found = running
        .into_iter()
        .find(|(_, w)| w.slot.service == key(run));
    let (node, workload) = found.expect("a replica of the run runs");
    cluster.exit(node, workload, code);
}

#[test]
fn a_job_runs_each_of_its_parts_once_and_remembers_it_without_the_nodes() {
    let mut cluster = TestCluster::new(4);
    deploy(
        &mut cluster,
        "batch",
        job(|job| {
            job.completions = 5;
            job.parallelism = 2;
        }),
    );
    let run = own_run(&cluster, "batch");
    for _ in 0..5 {
        assert!(
            cluster
                .run_until(10_000, |f| running_of(f, &run) > 0)
                .is_some()
        );
        assert!(running_of(&cluster, &run) <= 2);
        end_one(&mut cluster, &run, 0);
        cluster.run(300);
        assert!(running_of(&cluster, &run) <= 2);
    }
    let done = |f: &TestCluster| result_of(f, "batch").is_some();
    assert!(cluster.run_until(30_000, done).is_some());
    let result = result_of(&cluster, "batch").unwrap();
    assert_eq!((result.outcome, result.reason), (Outcome::Succeeded, None));
    assert_eq!(cluster.started.len(), 5);
    // All nodes that ran it die, one after the other.
    for index in 0..3 {
        cluster.kill(node_id(index));
        cluster.run(20_000);
    }
    assert_eq!(cluster.started.len(), 5);
    assert_eq!(running_of(&cluster, &run), 0);
}

#[test]
fn a_part_is_tried_again_and_then_the_run_has_failed() {
    let mut cluster = TestCluster::new(3);
    deploy(
        &mut cluster,
        "batch",
        job(|job| {
            job.completions = 2;
            job.retries = 2;
        }),
    );
    let run = own_run(&cluster, "batch");
    assert!(
        cluster
            .run_until(10_000, |f| running_of(f, &run) == 2)
            .is_some()
    );
    let slot = cluster.running()[0].1.slot.clone();
    for attempt in 0..3 {
        let is_next = |f: &TestCluster| {
            let running = f.running();
            running
                .iter()
                .any(|(_, w)| w.slot == slot && w.attempt == attempt)
        };
        assert!(cluster.run_until(60_000, is_next).is_some(), "{attempt}");
        let running = cluster.running();
        let (node, workload) = running.into_iter().find(|(_, w)| w.slot == slot).unwrap();
        cluster.exit(node, workload, 3);
        cluster.run(10);
    }
    let ended = |f: &TestCluster| result_of(f, "batch").is_some() && running_of(f, &run) == 0;
    assert!(
        cluster.run_until(30_000, ended).is_some(),
        "the other part is stopped"
    );
    let result = result_of(&cluster, "batch").unwrap();
    assert_eq!(result.outcome, Outcome::Failed);
    let reason = result.reason.unwrap();
    assert!(reason.contains("exited with code 3"), "{reason}");
    let starts = cluster.started.len();
    cluster.run(120_000);
    assert_eq!(cluster.started.len(), starts);
}

#[test]
fn what_cannot_be_started_fails_instead_of_going_round() {
    let mut cluster = TestCluster::new(3);
    cluster.broken.insert("nonsense".to_owned());
    let mut spec = job(|_| {});
    spec.image = "nonsense".to_owned();
    deploy(&mut cluster, "batch", spec);
    let ended = |f: &TestCluster| result_of(f, "batch").is_some();
    assert!(cluster.run_until(60_000, ended).is_some());
    let result = result_of(&cluster, "batch").unwrap();
    assert_eq!(result.outcome, Outcome::Failed);
    assert!(result.reason.unwrap().contains("no such program"));
}

#[test]
fn a_run_whose_node_dies_runs_elsewhere_and_takes_no_longer_than_it_may() {
    let mut cluster = TestCluster::new(3);
    deploy(
        &mut cluster,
        "batch",
        job(|job| job.deadline_ms = Some(40_000)),
    );
    let run = own_run(&cluster, "batch");
    assert!(
        cluster
            .run_until(10_000, |f| running_of(f, &run) == 1)
            .is_some()
    );
    let (node, _) = cluster.running()[0].clone();
    cluster.kill(node);
    let elsewhere = |f: &TestCluster| running_of(f, &run) == 1;
    assert!(cluster.run_until(30_000, elsewhere).is_some());
    assert!(cluster.running()[0].0 != node);
    let ended = |f: &TestCluster| result_of(f, "batch").is_some() && running_of(f, &run) == 0;
    assert!(cluster.run_until(60_000, ended).is_some());
    let reason = result_of(&cluster, "batch").and_then(|r| r.reason).unwrap();
    assert!(reason.contains("deadline"), "{reason}");
}

#[test]
fn a_node_that_may_write_records_the_end_sooner_or_later() {
    let mut cluster = TestCluster::new(4);
    // Lose the proposals of all nodes but one, whichever ranks first.
    cluster.unheard = (0..3).map(node_id).collect();
    deploy(&mut cluster, "batch", job(|_| {}));
    let run = own_run(&cluster, "batch");
    assert!(
        cluster
            .run_until(10_000, |f| running_of(f, &run) == 1)
            .is_some()
    );
    end_one(&mut cluster, &run, 0);
    let ended = |f: &TestCluster| result_of(f, "batch").is_some();
    assert!(cluster.run_until(30_000, ended).is_some());
    assert_eq!(cluster.started.len(), 1);
}

/// Only its claim shows the end until that is recorded.
#[test]
fn a_leaving_node_loses_no_unrecorded_end() {
    let mut cluster = TestCluster::new(3);
    deploy(&mut cluster, "migrate", job(|_| {}));
    let run = own_run(&cluster, "migrate");
    assert!(
        cluster
            .run_until(5_000, |f| running_of(f, &run) == 1)
            .is_some()
    );
    let (node, workload) = cluster.running().remove(0);
    cluster.unheard = (0..3).map(node_id).collect();
    cluster.exit(node, workload, 0);
    cluster.run(100);
    cluster.leave(node);
    cluster.run(2_000);
    let kept = |f: &TestCluster| f.claims().any(|(holder, _)| holder == node);
    assert!(kept(&cluster));
    cluster.unheard.clear();
    assert!(cluster.run_until(10_000, |f| !kept(f)).is_some());
    let result = result_of(&cluster, "migrate").unwrap();
    assert_eq!(result.outcome, Outcome::Succeeded);
    cluster.run(10_000);
    assert_eq!(cluster.started.len(), 1, "it ran once");
}

#[test]
fn a_job_that_is_done_lets_others_start_and_a_failed_one_blocks_them() {
    let mut cluster = TestCluster::new(3);
    deploy(&mut cluster, "migrate", job(|job| job.retries = 0));
    let mut web = process_spec();
    web.depends_on.push(Dependency {
        service: key("migrate"),
        condition: Condition::ServiceCompletedSuccessfully,
        required: true,
    });
    cluster.deploy("web", web, 2);
    let run = own_run(&cluster, "migrate");
    assert!(
        cluster
            .run_until(10_000, |f| running_of(f, &run) == 1)
            .is_some()
    );
    cluster.run(5_000);
    assert_eq!(running_of(&cluster, "web"), 0);
    end_one(&mut cluster, &run, 1);
    cluster.run(10_000);
    let controller = cluster.nodes[&node_id(0)].controller.as_ref().unwrap();
    let wait = controller.waits_for(&key("web")).unwrap();
    assert!(
        wait.in_vain && wait.text.contains("exited with code 1"),
        "{}",
        wait.text
    );
    assert_eq!(running_of(&cluster, "web"), 0);
    // When it is requested again, it succeeds.
    cluster.edit(|d| {
        let job = d.services.get_mut(&key("migrate")).unwrap();
        let asks = &mut Arc::make_mut(&mut job.jobs).asks;
        asks.insert(RunId::Asked(1), Ask::default());
    });
    let again = RunId::Asked(1)
        .service(&key("migrate"))
        .unwrap()
        .to_string();
    assert!(
        cluster
            .run_until(10_000, |f| running_of(f, &again) == 1)
            .is_some()
    );
    end_one(&mut cluster, &again, 0);
    assert!(
        cluster
            .run_until(30_000, |f| running_of(f, "web") == 2)
            .is_some()
    );
}

#[test]
fn a_job_of_every_node_runs_once_on_each() {
    let mut cluster = TestCluster::new(3);
    let mut spec = job(|_| {});
    spec.mode = Mode::Global;
    deploy(&mut cluster, "sweep", spec);
    let run = own_run(&cluster, "sweep");
    assert!(
        cluster
            .run_until(10_000, |f| running_of(f, &run) == 3)
            .is_some()
    );
    for _ in 0..3 {
        end_one(&mut cluster, &run, 0);
        cluster.run(100);
    }
    cluster.run(30_000);
    assert_eq!((cluster.started.len(), running_of(&cluster, &run)), (3, 0));
}

#[test]
fn each_node_follows_a_schedule_by_its_own_clock() {
    let mut cluster = TestCluster::new(3);
    let spec = job(|job| {
        job.ttl_ms = 30_000;
        job.schedule = Some(Schedule {
            cron: "* * * * *".to_owned(),
            ..Schedule::default()
        });
    });
    deploy(&mut cluster, "tick", spec);
    for minute in 0..3 {
        let run = at(minute).service(&key("tick")).unwrap().to_string();
        assert!(
            cluster
                .run_until(90_000, |f| running_of(f, &run) == 1)
                .is_some(),
            "{minute}"
        );
        cluster.run(1_000);
        end_one(&mut cluster, &run, 0);
    }
    cluster.run(1_000);
    assert_eq!(cluster.started.len(), 3);
    // An ended run's claim is kept only for a while.
    assert_eq!(cluster.claims().count(), 1);
    cluster.run(35_000);
    assert_eq!(cluster.claims().count(), 0);
}

#[test]
fn retries_are_those_of_all_nodes_together() {
    let mut cluster = TestCluster::new(3);
    deploy(&mut cluster, "batch", job(|job| job.retries = 1));
    let run = own_run(&cluster, "batch");
    let runs = |f: &TestCluster| running_of(f, &run) == 1;
    assert!(cluster.run_until(10_000, runs).is_some());
    end_one(&mut cluster, &run, 3);
    cluster.run(10);
    assert!(
        cluster.run_until(60_000, runs).is_some(),
        "it is tried again"
    );
    let (node, _) = cluster.running()[0].clone();
    cluster.kill(node);
    assert!(cluster.run_until(30_000, runs).is_some(), "and elsewhere");
    end_one(&mut cluster, &run, 3);
    let ended = |f: &TestCluster| result_of(f, "batch").is_some();
    assert!(cluster.run_until(30_000, ended).is_some());
    assert_eq!(
        result_of(&cluster, "batch").unwrap().outcome,
        Outcome::Failed
    );
    assert_eq!(cluster.started.len(), 3);
}
