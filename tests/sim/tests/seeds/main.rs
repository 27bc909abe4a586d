//! Tests of whole simulated runs.

mod past;

use dunlin_sim::{Scenario, run};

/// I8: the seed alone determines the run.
#[test]
fn the_same_seed_gives_the_same_run() {
    let replay = |scenario, seed| run(scenario, 4, 3, seed, None);
    for scenario in [Scenario::Churn, Scenario::Disk] {
        let (once, again) = (replay(scenario, 5), replay(scenario, 5));
        assert_eq!(once.digest, again.digest, "{}", scenario.name());
        assert_eq!(once.trace, again.trace, "{}", scenario.name());
        let other = replay(scenario, 6);
        assert_ne!(once.digest, other.digest, "the digest distinguishes runs");
    }
}

/// This seed draws both promotions and moves. `tests/faults.txt` plants faults in them.
#[test]
fn data_leaves_a_lost_host_and_a_drained_one() {
    let outcome = run(Scenario::Evacuation, 4, 3, 1, None);
    let story = outcome.trace.join("\n");
    assert_eq!(outcome.violations, Vec::<String>::new(), "{story}");
    assert!(outcome.promoted > 0 && outcome.moved_volumes > 1, "{story}");
}

#[test]
fn pods_recover_from_failing_containers_and_daemons() {
    let outcome = run(Scenario::Pods, 4, 2, 1, None);
    let story = outcome.trace.join("\n");
    assert_eq!(outcome.violations, Vec::<String>::new(), "{story}");
    assert!(outcome.faults > 0, "{story}");
}
