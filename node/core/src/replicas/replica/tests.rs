use dunlin_state::model::{MAX_LAST_WORDS, MAX_LAST_WORDS_BYTES, RestartCondition, RestartPolicy};
use proptest::prelude::*;

use super::end::{cut_words, is_of_host};
use super::restart::{Sequel, delay, sequel};

fn policy(condition: RestartCondition, max_attempts: Option<u32>) -> RestartPolicy {
    RestartPolicy {
        condition,
        max_attempts,
        ..RestartPolicy::default()
    }
}

#[test]
fn the_restart_policy_decides_by_how_it_ended() {
    use RestartCondition::{Any, Never, OnFailure};
    let table = [
        (Never, None, true, 1, "complete"),
        (Never, None, false, 1, "fail"),
        (OnFailure, None, true, 1, "complete"),
        (OnFailure, None, false, 1, "restart"),
        (Any, None, true, 1, "restart"),
        (Any, None, false, 100, "restart"),
        (OnFailure, Some(2), false, 2, "restart"),
        (OnFailure, Some(2), false, 3, "fail"),
        (Any, Some(0), true, 1, "complete"),
        (Any, Some(0), false, 1, "fail"),
    ];
    for (condition, max, clean, failures, expected) in table {
        let found = match sequel(&policy(condition, max), clean, failures, 0) {
            Sequel::Restart { .. } => "restart",
            Sequel::Complete => "complete",
            Sequel::Fail => "fail",
        };
        assert_eq!(
            found, expected,
            "{condition:?} {max:?} clean {clean} {failures}"
        );
    }
}

#[test]
fn distinguishes_faults_of_a_host_from_those_of_a_specification() {
    let table = [
        ("write /blobs/sha256: no space left on device", true),
        (
            "cannot use /var/lib/x: Read-only file system (os error 30)",
            true,
        ),
        ("fork: Cannot allocate memory", true),
        ("creating mountpoint /data: read-only file system", false),
        (
            "error mounting to rootfs at /data: read-only file system",
            false,
        ),
        ("no such image", false),
    ];
    for (reason, expected) in table {
        assert_eq!(is_of_host(reason), expected, "{reason}");
    }
}

#[test]
fn last_words_are_the_newest_that_fit() {
    let lines = (0..100).map(|n| format!("line {n}\u{7}")).collect();
    let kept = cut_words(lines);
    assert_eq!(kept.len(), MAX_LAST_WORDS);
    assert_eq!(kept.last().unwrap(), "line 99");
    // Three bytes each, which do not fill the limit exactly. No space is left for the previous line.
    let long = "\u{20ac}".repeat(MAX_LAST_WORDS_BYTES);
    let kept = cut_words(vec!["before".to_owned(), long]);
    let bytes: usize = kept.iter().map(String::len).sum();
    assert!((MAX_LAST_WORDS_BYTES - 2..=MAX_LAST_WORDS_BYTES).contains(&bytes));
}

proptest! {
    /// Delays double up to five minutes, with 5% jitter either way, and never overflow.
    #[test]
    fn delays_double_and_are_bounded(
        first in 1..10_000u64,
        failures in 1..u32::MAX,
        random in any::<u64>(),
    ) {
        let exact = first.saturating_mul(1 << (failures - 1).min(32)).min(300_000);
        let found = delay(first, failures, random);
        prop_assert!(found >= exact - exact / 20 && found <= exact + exact / 20 + 1);
    }
}
