//! Outputs of jobs, and which services get them.

use super::*;

/// A running job of two parts, and a service that depends on it.
fn job_and_dependent() -> (TestCluster, String) {
    let mut cluster = TestCluster::new(3);
    deploy(
        &mut cluster,
        "migrate-db",
        job(|job| {
            job.completions = 2;
            job.retries = 1;
        }),
    );
    let mut web = process_spec();
    web.depends_on.push(Dependency {
        service: key("migrate-db"),
        condition: Condition::ServiceCompletedSuccessfully,
        required: true,
    });
    cluster.deploy("web", web, 2);
    let run = own_run(&cluster, "migrate-db");
    let both = |f: &TestCluster| running_of(f, &run) == 2;
    assert!(cluster.run_until(10_000, both).is_some());
    (cluster, run)
}

/// Ends a slot of the run, with `text` as its output.
fn end_slot(cluster: &mut TestCluster, run: &str, slot: u32, text: &str) {
    let running = cluster.running();
    let of_slot = |w: &WorkloadId| {
        w.slot.service == key(run) && w.slot.slot == dunlin_state::model::Slot::Replica(slot)
    };
    let found = running.into_iter().find(|(_, w)| of_slot(w));
    let (node, workload) = found.expect("that slot runs");
    cluster.exit_with_outputs(node, workload, 0, Outputs::parse(text.as_bytes()));
}

fn given_to_web(cluster: &TestCluster) -> Vec<BTreeMap<String, String>> {
    let web = cluster.environments.iter();
    web.filter(|(w, _)| w.slot.service == key("web"))
        .map(|(_, given)| given.clone())
        .collect()
}

#[test]
fn dependents_get_the_outputs_of_a_job_also_when_its_nodes_are_gone() {
    let (mut cluster, run) = job_and_dependent();
    end_slot(&mut cluster, &run, 1, "VERSION=1\nONE=1\n");
    cluster.run(3_000);
    assert_eq!(given_to_web(&cluster).len(), 0, "the other part runs");
    end_slot(&mut cluster, &run, 0, "VERSION=0\nZERO=a b\n");
    let there = |f: &TestCluster| running_of(f, "web") == 2;
    assert!(cluster.run_until(30_000, there).is_some());
    let expected = [
        ("MIGRATE_DB_ONE", "1"),
        ("MIGRATE_DB_VERSION", "1"),
        ("MIGRATE_DB_ZERO", "a b"),
    ];
    let expected = expected.map(|(n, v)| (n.to_owned(), v.to_owned())).into();
    assert_eq!(given_to_web(&cluster), vec![expected; 2]);
    // The job is redeployed and its new run has not ended. A replacement replica gets the last known outputs.
    let before = cluster.environments.len();
    cluster.edit(|d| {
        let job = d.services.get_mut(&key("migrate-db")).unwrap();
        job.revision = "0123456789abcdef".to_owned();
    });
    let (node, _) = cluster
        .running()
        .into_iter()
        .find(|(_, w)| w.slot.service == key("web"))
        .unwrap();
    cluster.kill(node);
    let again = |f: &TestCluster| running_of(f, "web") == 2 && f.environments.len() > before;
    assert!(cluster.run_until(60_000, again).is_some());
    let given = given_to_web(&cluster);
    assert!(
        given.len() > 2 && given.iter().all(|g| *g == given[0]),
        "{given:?}"
    );
}

#[test]
fn a_file_of_outputs_that_cannot_be_taken_fails_its_part() {
    let (mut cluster, run) = job_and_dependent();
    end_slot(&mut cluster, &run, 0, "VERSION=1");
    end_slot(&mut cluster, &run, 1, "version=1");
    let again = |f: &TestCluster| {
        let started = f.started.iter().filter(|w| w.slot.service == key(&run));
        started.count() == 3 && running_of(f, &run) == 1
    };
    assert!(
        cluster.run_until(30_000, again).is_some(),
        "it is tried again"
    );
    end_slot(&mut cluster, &run, 1, "version=1");
    let ended = |f: &TestCluster| result_of(f, "migrate-db").is_some();
    assert!(cluster.run_until(30_000, ended).is_some());
    let result = result_of(&cluster, "migrate-db").unwrap();
    assert_eq!(result.outcome, Outcome::Failed);
    let reason = result.reason.unwrap();
    assert!(
        reason.contains("slot 1 has written invalid outputs: 'version'"),
        "{reason}"
    );
    assert_eq!(given_to_web(&cluster).len(), 0);
}

#[test]
fn slots_with_too_many_outputs_fail_their_run() {
    let (mut cluster, run) = job_and_dependent();
    for slot in [0, 1] {
        let text = format!("S{slot}={}", "x".repeat(3_000));
        end_slot(&mut cluster, &run, slot, &text);
    }
    let ended = |f: &TestCluster| result_of(f, "migrate-db").is_some();
    assert!(cluster.run_until(30_000, ended).is_some());
    let result = result_of(&cluster, "migrate-db").unwrap();
    assert_eq!(result.outcome, Outcome::Failed);
    assert!(result.reason.unwrap().contains("4096 bytes"));
}
