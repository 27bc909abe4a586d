//! Rules of the host's packet filter. Every host with Docker has `iptables`; where it is missing or refuses,
//! the caller does without.

use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;

/// Timeout for `iptables`, which itself waits up to 5 s for other programs that change rules.
const PATIENCE: Duration = Duration::from_secs(10);

/// Runs `iptables` and returns its output, or `None` if it fails or is not installed.
pub(crate) async fn run(words: &[&str]) -> Option<String> {
    run_with("iptables", words).await
}

pub(crate) async fn run_with(program: &str, words: &[&str]) -> Option<String> {
    attempt(program, words).await.ok()
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The program or the kernel rejects the rule.
    Refused,
    /// The rule was not tried, so a later attempt may succeed.
    NotTried,
}

pub(crate) async fn attempt(program: &str, words: &[&str]) -> Result<String, Failure> {
    let mut command = Command::new(program);
    command.arg("-w").arg("5").args(words);
    let command = command.stdin(Stdio::null()).kill_on_drop(true).output();
    let Ok(Ok(output)) = tokio::time::timeout(PATIENCE, command).await else {
        return Err(Failure::NotTried);
    };
    // The exit code is 4 both for a held lock and, with nftables, for a missing kernel module.
    let is_locked = String::from_utf8_lossy(&output.stderr).contains("xtables lock");
    match output.status.code() {
        Some(0) => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        Some(_) if !is_locked => Err(Failure::Refused),
        _ => Err(Failure::NotTried),
    }
}

/// The rules of a chain with this comment: `-A INPUT …`.
pub(crate) async fn list(table: &str, chain: &str, comment: &str) -> Vec<String> {
    let rules = run(&["-t", table, "-S", chain]).await.unwrap_or_default();
    let ours = rules.lines().filter(|line| line.contains(comment));
    ours.map(str::to_owned).collect()
}

/// Removes a rule that was listed.
pub(crate) async fn remove(table: &str, line: &str) {
    let words = words(line);
    let rule = words.iter().skip(1).map(String::as_str);
    let removal: Vec<&str> = ["-t", table, "-D"].into_iter().chain(rule).collect();
    let _gone_already = run(&removal).await;
}

/// Splits a line into words, some of which may be quoted.
pub(super) fn words(line: &str) -> Vec<String> {
    // A comment may contain escaped quotes.
    let line = line.replace("\\\\", "/").replace("\\\"", "'");
    let parts = line.split('"').enumerate();
    let words = parts.flat_map(|(index, part)| match index % 2 {
        0 => part.split_whitespace().map(str::to_owned).collect(),
        _ => vec![part.to_owned()],
    });
    words.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comment_is_one_word() {
        let line = "-A INPUT -m comment --comment \"dunlin: two words\" -j ACCEPT";
        let found = words(line);
        assert_eq!(
            found[4..],
            ["--comment", "dunlin: two words", "-j", "ACCEPT"]
        );
    }
}
