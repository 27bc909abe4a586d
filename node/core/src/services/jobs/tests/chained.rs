//! Scheduled runs that depend on runs of other jobs.

use super::*;

/// A scheduled job that depends on the success of `after`, if given.
fn scheduled(cron: &str, after: Option<&str>) -> ServiceSpec {
    let mut spec = job(|job| {
        job.retries = 0;
        job.schedule = Some(Schedule {
            cron: cron.to_owned(),
            ..Schedule::default()
        });
    });
    spec.depends_on.extend(after.map(|other| Dependency {
        service: key(other),
        condition: Condition::ServiceCompletedSuccessfully,
        required: true,
    }));
    spec
}

fn run_of(name: &str, minute: u64) -> String {
    at(minute).service(&key(name)).unwrap().to_string()
}

fn begins(cluster: &mut TestCluster, run: &str) -> bool {
    let runs = |f: &TestCluster| running_of(f, run) == 1;
    cluster.run_until(90_000, runs).is_some()
}

#[test]
fn a_run_waits_for_that_of_the_same_time_and_not_for_an_earlier_one() {
    let mut cluster = TestCluster::new(3);
    deploy(&mut cluster, "export", scheduled("* * * * *", None));
    deploy(&mut cluster, "load", scheduled("* * * * *", Some("export")));
    for minute in 0..2 {
        let (export, load) = (run_of("export", minute), run_of("load", minute));
        assert!(begins(&mut cluster, &export), "{minute}");
        cluster.run(20_000);
        assert_eq!(running_of(&cluster, &load), 0, "{minute}");
        let controller = cluster.controller(0);
        let wait = controller.waits_for(&key(&load)).unwrap();
        assert!(
            wait.text
                .ends_with("its run of the same time has not ended")
        );
        end_one(&mut cluster, &export, 0);
        assert!(begins(&mut cluster, &load), "{minute}");
        end_one(&mut cluster, &load, 0);
    }
    // A failed dependency is reported as the reason for not starting, and the next run starts anyway.
    let export = run_of("export", 2);
    assert!(begins(&mut cluster, &export));
    end_one(&mut cluster, &export, 1);
    let result = |f: &TestCluster| {
        let jobs = &f.desired.services[&key("load")].jobs;
        jobs.runs.get(&at(2))?.result.clone()
    };
    let ended = |f: &TestCluster| result(f).is_some();
    assert!(cluster.run_until(10_000, ended).is_some());
    let result = result(&cluster).unwrap();
    assert_eq!(result.outcome, Outcome::Failed);
    let reason = result.reason.unwrap();
    assert!(reason.starts_with("did not begin: it waits for default/export"));
    assert!(reason.contains("exited with code 1"), "{reason}");
    let export = run_of("export", 3);
    assert!(begins(&mut cluster, &export));
    end_one(&mut cluster, &export, 0);
    assert!(begins(&mut cluster, &run_of("load", 3)));
}

#[test]
fn where_the_times_differ_any_run_before_counts() {
    let mut cluster = TestCluster::new(3);
    deploy(&mut cluster, "export", scheduled("* * * * *", None));
    let spec = scheduled("30 * * * * *", Some("export"));
    deploy(&mut cluster, "load", spec);
    let export = run_of("export", 0);
    assert!(begins(&mut cluster, &export));
    end_one(&mut cluster, &export, 0);
    // It was due before that, and waits for the first success.
    let run = RunId::Instant((FIRST - 30_000) / 1_000);
    let run = run.service(&key("load")).unwrap().to_string();
    assert!(begins(&mut cluster, &run));
}

/// Ends the minute's run of `export`, which reports that minute and this many further bytes.
fn export(cluster: &mut TestCluster, minute: u64, padding: usize) {
    let run = run_of("export", minute);
    assert!(begins(cluster, &run), "{minute}");
    let mut running = cluster.running().into_iter();
    let (node, workload) = running.find(|(_, w)| w.slot.service == key(&run)).unwrap();
    let text = format!("DAY={minute}\nPADDING={}\n", "x".repeat(padding));
    cluster.exit_with_outputs(node, workload, 0, Outputs::parse(text.as_bytes()));
}

/// A cluster in which `load` is still busy with minute 0 when `export` has finished minute 5.
fn load_that_lags(padding: usize) -> TestCluster {
    let (mut cluster, mut load) = (TestCluster::new(3), scheduled("* * * * *", Some("export")));
    let schedule = load.job.as_mut().and_then(|job| job.schedule.as_mut());
    schedule.unwrap().catch_up = CatchUp::All;
    deploy(&mut cluster, "export", scheduled("* * * * *", None));
    deploy(&mut cluster, "load", load);
    (0..=5).for_each(|minute| export(&mut cluster, minute, padding));
    cluster.run(2_000);
    end_one(&mut cluster, &run_of("load", 0), 0);
    cluster
}

fn day_of(cluster: &TestCluster, run: &str) -> Option<String> {
    let mut started = cluster.environments.iter();
    let (_, given) = started.find(|(w, _)| w.slot.service == key(run))?;
    given.get("EXPORT_DAY").cloned()
}

#[test]
fn a_late_run_gets_the_outputs_of_its_own_time() {
    let mut cluster = load_that_lags(0);
    for minute in 1..=5 {
        let run = run_of("load", minute);
        assert!(begins(&mut cluster, &run), "{minute}");
        assert_eq!(day_of(&cluster, &run), Some(minute.to_string()));
        end_one(&mut cluster, &run, 0);
    }
}

#[test]
fn a_late_run_fails_if_the_outputs_of_its_time_are_gone() {
    let mut cluster = load_that_lags(4_000);
    assert!(begins(&mut cluster, &run_of("load", 3)));
    assert_eq!(day_of(&cluster, &run_of("load", 3)).unwrap(), "3");
    let result = cluster.desired.services[&key("load")].jobs.result(&at(1));
    let reason = result.and_then(|result| result.reason.as_deref()).unwrap();
    assert!(reason.contains("are not kept"), "{reason}");
    assert_eq!(day_of(&cluster, &run_of("load", 1)), None);
}

#[test]
fn a_run_that_hangs_makes_the_next_ones_missed_until_one_begins() {
    let mut cluster = TestCluster::new(3);
    deploy(&mut cluster, "dump", scheduled("* * * * *", None));
    let missed = |cluster: &TestCluster| {
        let runs = cluster.desired.services[&key("dump")].jobs.runs.iter();
        Vec::from_iter(runs.filter(|(_, run)| run.missed).map(|(id, _)| id.clone()))
    };
    let warns = |cluster: &TestCluster| {
        let status = cluster.controller(0).status(None, cluster.now());
        (status.incidents.iter()).any(|found| found.title.contains("has missed a run"))
    };
    assert!(begins(&mut cluster, &run_of("dump", 0)));
    cluster.run(MINUTE + 50_000);
    assert!(missed(&cluster).is_empty(), "minute 1 may still begin");

    cluster.run(4 * MINUTE);
    assert_eq!(missed(&cluster), [at(1)], "one record stands for an hour");
    assert!(warns(&cluster));

    end_one(&mut cluster, &run_of("dump", 0), 0);
    assert!(begins(&mut cluster, &run_of("dump", 5)));
    assert!(
        cluster
            .run_until(5_000, |cluster| !warns(cluster))
            .is_some()
    );
}

#[test]
fn the_instants_of_a_stopped_job_are_not_missed() {
    let mut cluster = TestCluster::new(3);
    deploy(&mut cluster, "dump", scheduled("* * * * *", None));
    for running in [false, true] {
        let now = cluster.now().wall;
        cluster.edit(|desired| {
            let job = desired.services.get_mut(&key("dump")).unwrap();
            (job.running, Arc::make_mut(&mut job.jobs).switched) = (running, now);
        });
        cluster.run(if running { 50_000 } else { 5 * MINUTE });
    }
    let runs = &cluster.desired.services[&key("dump")].jobs.runs;
    assert!(runs.values().all(|run| !run.missed), "{runs:?}");
}
