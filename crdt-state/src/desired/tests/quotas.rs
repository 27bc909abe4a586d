//! Quotas of namespaces.

use super::*;
use crate::model::{Excess, Job, Mode, Overlap, Quota, QuotaOf, Resources, RunId, Schedule, Usage};

fn quota(namespace: &str, quota: Quota) -> Command {
    Command::SetQuota {
        namespace: namespace.to_owned(),
        quota,
    }
}

fn reserving(cpu_millis: u64) -> ServiceSpec {
    ServiceSpec {
        reservation: Resources {
            cpu_millis,
            memory: 1 << 20,
            disk: 0,
        },
        ..spec("web:1")
    }
}

fn replicas(replicas: u64) -> Quota {
    Quota {
        replicas: Some(replicas),
        ..Quota::default()
    }
}

fn refused(document: &mut Document, commands: &[Command]) -> String {
    document
        .propose(commands, "ada", at(90))
        .expect_err("it is over the quota")
        .to_string()
}

#[test]
fn what_is_wanted_is_summed_over_a_namespace() {
    let mut document = Document::new(actor(1));
    let mut global = reserving(100);
    global.mode = Mode::Global;
    for (name, spec) in [
        ("shop/web", reserving(250)),
        ("shop/agent", global),
        ("shop/off", reserving(1_000)),
        ("other", reserving(4_000)),
    ] {
        write(&mut document, deploy(name, spec), 1);
    }
    write(&mut document, scale("shop/web", 3), 2);
    write(&mut document, stop("shop/off"), 3);
    let usage = Usage {
        cpu_millis: 850,
        memory: 4 << 20,
        replicas: 4,
    };
    assert_eq!(snapshot_of(&document).usage("shop"), usage);
    assert_eq!(snapshot_of(&document).usage("nothing"), Usage::default());
}

#[test]
fn more_than_the_quota_is_refused_with_numbers_and_less_is_not() {
    let mut document = Document::new(actor(1));
    let bounds = Quota {
        cpu_millis: Some(1_000),
        memory: Some(64 << 20),
        replicas: Some(5),
    };
    write(&mut document, quota("shop", bounds), 1);
    write(&mut document, deploy("shop/web", reserving(400)), 2);
    write(&mut document, scale("shop/web", 2), 3);
    let error = refused(&mut document, &[scale("shop/web", 3)]);
    let expected = "namespace 'shop' would want 1.200 of 1.000 cores of its quota, and wants 800 now \
                    (thousandths of a core); remove or shrink something there, or have an admin raise \
                    it with 'dunlin namespace set-quota shop'";
    assert_eq!(error, expected);
    let error = refused(&mut document, &[deploy("shop/web", reserving(501))]);
    assert!(error.contains("1.002 of 1.000 cores"), "{error}");
    // Only the final state of a request counts, and other namespaces do not.
    let swap = [
        deploy("shop/new", reserving(400)),
        scale("shop/web", 1),
        deploy("elsewhere/web", reserving(9_000)),
    ];
    document.propose(&swap, "ada", at(4)).unwrap().unwrap();
    // Stopped services use no quota until they are started.
    write(&mut document, stop("shop/new"), 5);
    write(&mut document, scale("shop/web", 2), 6);
    let start = Command::SetRunning {
        service: key("shop/new"),
        running: true,
    };
    assert!(refused(&mut document, &[start]).contains("cores"));
}

#[test]
fn a_quota_below_use_stops_nothing_and_lets_nothing_in() {
    let mut document = Document::new(actor(1));
    write(&mut document, deploy("web", reserving(1)), 1);
    write(&mut document, scale("web", 4), 2);
    write(&mut document, quota("default", replicas(2)), 3);
    assert_eq!(service(&document, "web").unwrap().replicas, 4);
    let excess = Excess {
        of: QuotaOf::Replicas,
        wanted: 4,
        allowed: 2,
    };
    assert_eq!(snapshot_of(&document).over_quota("default"), [excess]);
    assert_eq!(excess.to_string(), "4 of 2 replicas");
    assert!(refused(&mut document, &[scale("web", 5)]).contains("5 of 2 replicas"));
    assert!(refused(&mut document, &[deploy("b", reserving(1))]).contains("5 of 2 replicas"));
    // Scaling down is allowed even while over quota, and so is another specification.
    write(&mut document, scale("web", 3), 4);
    write(&mut document, deploy("web", reserving(2)), 5);
    let back = Command::Rollout {
        service: key("web"),
        revision: None,
        change: RolloutChange::Rollback { reason: None },
    };
    write(&mut document, back, 6);
    write(&mut document, quota("default", Quota::default()), 7);
    assert!(snapshot_of(&document).quotas.is_empty());
    write(&mut document, scale("web", 9), 8);
}

#[test]
fn quotas_travel_converge_and_survive_compaction() {
    let mut a = Document::new(actor(1));
    write(&mut a, quota("shop", replicas(1)), 1);
    let mut b = Document::load(&a.save(), &[], actor(2)).unwrap();
    write(&mut a, quota("shop", replicas(2)), 2);
    write(&mut b, quota("shop", replicas(3)), 3);
    write(&mut b, quota("other", replicas(7)), 4);
    sync(&mut a, &mut b);
    assert_same(&a, &b);
    assert_eq!(snapshot_of(&a).quotas.get("shop"), Some(&replicas(3)));
    a.compact(LATE).unwrap();
    assert_eq!(snapshot_of(&a).quotas.get("other"), Some(&replicas(7)));
    assert_reads_the_same_from_disk(&a);
    assert_eq!(
        a.audit().iter().filter(|r| r.key == "quota/shop").count(),
        3
    );
}

#[test]
fn a_namespace_has_a_proper_name() {
    let mut document = Document::new(actor(1));
    for bad in ["", "Shop", "a/b", "-a"] {
        let result = document.propose(&[quota(bad, replicas(1))], "ada", at(1));
        assert!(matches!(result, Err(Rejection::BadNamespace(_))), "{bad:?}");
    }
}

fn job(change: impl FnOnce(&mut Job)) -> ServiceSpec {
    let mut job = Job::default();
    change(&mut job);
    ServiceSpec {
        job: Some(Box::new(job)),
        ..reserving(100)
    }
}

fn ask(name: &str, at: u64) -> Command {
    Command::AskRun {
        ask: Box::default(),
        service: key(name),
        run: RunId::Asked(at),
    }
}

fn end(name: &str, run: RunId) -> Command {
    let result = RunResult {
        outcome: Outcome::Succeeded,
        at: 5,
        reason: None,
    };
    let state = RunState {
        result: Some(result),
        ..RunState::default()
    };
    let record = RunRecord {
        runs: [(run, state)].into(),
        ..RunRecord::default()
    };
    Command::RecordRuns {
        service: key(name),
        record,
    }
}

#[test]
fn a_job_counts_with_what_can_run_at_a_time_until_it_is_over() {
    let mut document = Document::new(actor(1));
    write(&mut document, quota("default", replicas(2)), 1);
    let all = deploy("work", job(|job| job.completions = 5));
    assert!(refused(&mut document, &[all]).contains("5 of 2 replicas"));
    let two = job(|job| (job.completions, job.parallelism) = (5, 2));
    write(&mut document, deploy("work", two), 2);
    let used = |document: &Document| {
        let usage = snapshot_of(document).usage("default");
        (usage.replicas, usage.cpu_millis)
    };
    assert_eq!(used(&document), (2, 200));
    assert!(refused(&mut document, &[ask("work", 7)]).contains("4 of 2 replicas"));
    let run = RunId::Revision(service(&document, "work").unwrap().revision);
    write(&mut document, end("work", run), 3);
    assert_eq!(used(&document), (0, 0));
    // A requested run counts like an automatic one.
    write(&mut document, ask("work", 7), 4);
    assert_eq!(used(&document), (2, 200));
    assert!(refused(&mut document, &[ask("work", 8)]).contains("4 of 2 replicas"));
    write(&mut document, end("work", RunId::Asked(7)), 5);
    assert_eq!(used(&document), (0, 0));
}

#[test]
fn a_schedule_counts_with_the_runs_that_may_overlap() {
    for (overlap, runs) in [
        (Overlap::Forbid, 1),
        (Overlap::Replace, 1),
        (Overlap::Allow, 16),
    ] {
        let mut document = Document::new(actor(1));
        let nightly = Schedule {
            cron: "@daily".to_owned(),
            overlap,
            ..Schedule::default()
        };
        let spec = job(|job| (job.completions, job.schedule) = (3, Some(nightly)));
        write(&mut document, deploy("work", spec), 1);
        let usage = |desired: &Desired| desired.usage("default").replicas;
        assert_eq!(usage(&snapshot_of(&document)), 3 * runs, "{overlap:?}");
        // Nodes expand the document with a service for each run, which must not change the usage.
        let mut expanded = Desired::clone(&snapshot_of(&document));
        let mut run = service(&document, "work").unwrap();
        Arc::make_mut(&mut run.jobs).run = Some(Run {
            job: key("work"),
            id: RunId::Instant(9),
            done: Default::default(),
            parallelism: 3,
            result: None,
            ask: None,
            gang: None,
        });
        expanded.services.insert(key("work--at-9"), run);
        assert_eq!(usage(&expanded), 3 * runs, "{overlap:?}");
        write(&mut document, stop("work"), 2);
        assert_eq!(usage(&snapshot_of(&document)), 0);
    }
}
