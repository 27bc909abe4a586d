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
