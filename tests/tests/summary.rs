//! Checks that the summary of `scripts/test` never counts a failed or skipped test as passed.

use std::fs;
use std::process::Command;

const CARGO_LOG: &str = "     Running unittests src/lib.rs (target/debug/deps/lb-01ab)
test works ... ok

successes:

---- mounts stdout ----
skipped: needs root

---- works stdout ----
    indented

successes:
    mounts
    works

failures:

---- breaks stdout ----
skipped: only in part

failures:
    breaks

test result: FAILED. 2 passed; 1 failed
";

/// The summary of a run whose only part wrote `log` and ended with `status`, and whether the run passes.
fn summary(log: &str, status: u8) -> (String, bool) {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, log).unwrap();
    let script = format!(
        r#"awk -v part=lab -v status={status} -v file=log -f results.awk "$0" | awk -f summary.awk"#
    );
    let output = Command::new("sh")
        .args(["-c", &script])
        .arg(file.path())
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts/testing"))
        .output()
        .unwrap();
    (
        String::from_utf8(output.stdout).unwrap(),
        output.status.success(),
    )
}

#[test]
fn every_outcome_is_counted() {
    let crashed = "successes:\n    works\ntest result: ok\nsignal: 11\n";
    for (log, status, expected) in [
        (
            CARGO_LOG,
            101,
            "skipped 1: needs root\n    lb::mounts\nfailed: lb::breaks (log)\n1 passed, 1 failed, 1 skipped",
        ),
        (crashed, 101, "failed: lab (log)\n1 passed, 1 failed"),
        ("", 0, "1 passed, 0 failed, 0 skipped"),
        ("", 124, "0 passed, 1 failed, 0 skipped"),
        (
            "skipped: needs pebble\n",
            0,
            "needs pebble\n    lab\n0 passed, 0 failed, 1 skipped",
        ),
    ] {
        let (text, passes) = summary(log, status);
        assert!(text.contains(expected), "{text}");
        assert_eq!(passes, status == 0, "{text}");
    }
}
