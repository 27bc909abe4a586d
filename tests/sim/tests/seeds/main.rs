//! Tests of whole simulated runs.

mod long;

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
