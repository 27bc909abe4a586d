//! `status` names every wait, and a wait that makes progress raises no alert.

use dunlin_state::model::{Hook, Hooks, Job, Level, Schedule, ServiceSpec, Trial};

use super::alerts::{cluster, sent};
use super::test_cluster::{Absence, TestCluster, key, process_spec};

fn verdict(cluster: &TestCluster, name: &str) -> (Level, String) {
    let mut all = cluster.controller(0).status(None, cluster.now()).services;
    all.retain(|one| one.service == key(name));
    (all[0].level, all[0].summary.clone())
}

#[test]
fn a_slow_pull_fails_only_once_it_stalls() {
    let mut cluster = cluster(1);
    let spec = ServiceSpec {
        image: "large".to_owned(),
        ..process_spec()
    };
    let stalls = Absence::Stalling(cluster.now + 400_000);
    cluster.absent.insert(spec.image.clone(), stalls);
    cluster.deploy("web", spec, 1);
    let trial = |cluster: &TestCluster| cluster.claims().next().map(|(_, claim)| claim.trial);

    cluster.run(400_000);
    assert_eq!(verdict(&cluster, "web").0, Level::Changing);
    assert_eq!(
        (trial(&cluster), sent(&cluster)),
        (Some(Trial::Pending), vec![])
    );

    cluster.run(130_000);
    assert_eq!(verdict(&cluster, "web").0, Level::Down);
    assert_eq!(
        (trial(&cluster), sent(&cluster).len()),
        (Some(Trial::Failed(0)), 1)
    );
}

#[test]
fn a_run_that_fits_nowhere_is_named() {
    let mut cluster = cluster(2);
    let mut spec = ServiceSpec {
        job: Some(Box::new(Job::default())),
        ..process_spec()
    };
    let rule = "node.labels.gpu==true".parse().unwrap();
    spec.placement.constraints.push(rule);
    cluster.deploy("train", spec, 1);
    // The name of a run has its revision.
    cluster
        .edit(|desired| desired.services.get_mut(&key("train")).unwrap().revision = "ab".repeat(8));
    cluster.run(120_000);
    let (level, summary) = verdict(&cluster, "train");
    assert_eq!(level, Level::Changing, "{summary}");
    assert!(
        summary.starts_with("its run waits") && summary.contains("gpu"),
        "{summary}"
    );
    assert_eq!(sent(&cluster), []);
}

#[test]
fn a_scheduled_run_that_fits_nowhere_soon_needs_attention() {
    let mut cluster = cluster(2);
    let schedule = Some(Schedule {
        cron: "* * * * *".to_owned(),
        ..Schedule::default()
    });
    let mut spec = ServiceSpec {
        job: Some(Box::new(Job {
            schedule,
            ..Job::default()
        })),
        ..process_spec()
    };
    let rule = "node.labels.gpu==true".parse().unwrap();
    spec.placement.constraints.push(rule);
    cluster.deploy("dump", spec, 1);
    cluster.run(1_000);
    for level in [Level::Changing, Level::Warning] {
        let reached = cluster.run_until(90_000, |all| verdict(all, "dump").0 == level);
        assert!(reached.is_some(), "{:?}", verdict(&cluster, "dump"));
    }
}

#[test]
fn a_hook_that_has_not_ended_is_named() {
    let mut cluster = cluster(1);
    let hook = Hook {
        command: vec!["warm-up".to_owned()],
        ..Hook::default()
    };
    let hooks = Hooks {
        post_deploy: Some(hook),
        ..Hooks::default()
    };
    let spec = ServiceSpec {
        hooks: Some(Box::new(hooks)),
        ..process_spec()
    };
    cluster.deploy("web", spec, 1);
    cluster.run(30_000);
    let waits = "its post-deploy hook has not ended".to_owned();
    assert_eq!(verdict(&cluster, "web"), (Level::Changing, waits));
}
