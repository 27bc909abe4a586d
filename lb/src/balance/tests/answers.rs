//! Targets that accept connections, but fail or hang at HTTP requests.

use super::*;

/// Sends a request every 10 ms of this span, and counts those of each target. `answer` is `None` for one that hangs.
fn serve(
    balancer: &mut Balancer,
    span: std::ops::Range<u64>,
    answer: impl Fn(Target) -> Option<bool>,
) -> BTreeMap<Target, u32> {
    let mut counts = BTreeMap::new();
    for now in span.step_by(10) {
        let chosen = balancer.take(&BTreeSet::new(), now, now).unwrap();
        balancer.asked(&chosen, now);
        answer(chosen).inspect(|is_good| balancer.answered(&chosen, *is_good));
        // The client of a request that hangs gives up.
        balancer.closed(&chosen);
        *counts.entry(chosen).or_default() += 1;
    }
    counts
}

#[test]
fn a_target_that_fails_or_hangs_gets_only_trials_until_it_recovers() {
    for fault in [Some(false), None] {
        let mut balancer = balancer(Policy::RoundRobin, 3);
        let broken = |chosen| {
            if chosen == target(0) {
                fault
            } else {
                Some(true)
            }
        };
        serve(&mut balancer, 0..SILENCE + 100, broken);
        let counts = serve(&mut balancer, SILENCE + 100..60_000, broken);
        assert!(
            (1..=6).contains(&counts[&target(0)]),
            "{fault:?}: {counts:?}"
        );

        let end = 60_000 + MAX_EJECTION;
        serve(&mut balancer, 60_000..end, |_| Some(true));
        let counts = serve(&mut balancer, end..end + 3_000, |_| Some(true));
        assert_eq!(counts[&target(0)], 100, "{fault:?}");
    }
}

#[test]
fn targets_that_all_fail_all_serve() {
    let mut balancer = balancer(Policy::RoundRobin, 3);
    let counts = serve(&mut balancer, 0..30_000, |_| Some(false));
    assert!(counts.values().all(|count| *count > 900), "{counts:?}");
}

#[test]
fn errors_between_good_answers_set_no_target_aside() {
    let (mut balancer, asked) = (balancer(Policy::RoundRobin, 2), std::cell::Cell::new(0));
    let counts = serve(&mut balancer, 0..30_000, |_| {
        Some(asked.replace(asked.get() + 1) % 3 == 0)
    });
    assert_eq!((counts[&target(0)], balancer.ejections()), (1_500, 0));
}
