use super::*;

fn member(number: u32) -> ServiceSpec {
    let mut spec = version(number);
    spec.policy.pod.from_top = true;
    spec
}

#[test]
fn stateful_set_is_updated_from_its_highest_slot() {
    let mut cluster = proven(3, 4);
    cluster.started.clear();
    roll(&mut cluster, member(2), |_| {});
    assert!(
        cluster
            .run_until(30_000, |now| updated(now).len() == 4 && now.is_exact("web"))
            .is_some()
    );
    let order = Vec::from_iter(cluster.started.iter().map(|id| id.slot.slot));
    assert_eq!(order, [3, 2, 1, 0].map(Slot::Replica));
}

#[test]
fn recreated_service_never_runs_two_versions() {
    // One slot at a time would change, so the first new replica is ready to start while the others still run.
    let mut cluster = proven(3, 3);
    let mut spec = version(2);
    spec.policy.pod.recreates = true;
    cluster.started.clear();
    roll(&mut cluster, spec.clone(), |_| {});
    cluster.run(5_000);
    assert_eq!((updated(&cluster).len(), cluster.started.len()), (1, 0));

    let mut cluster = proven(3, 3);
    spec.update.parallelism = 3;
    roll(&mut cluster, spec, |_| {});
    assert!(
        cluster
            .run_until(30_000, |now| updated(now).len() == 3 && now.is_exact("web"))
            .is_some()
    );
}
