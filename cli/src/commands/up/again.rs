//! Starts the daemon again in the same process.

use std::ffi::OsString;
use std::fs;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use rustix::process::{Pid, WaitOptions, waitpid};

use crate::failure::Failure;

/// It is this version even if the file has been replaced or deleted.
pub(super) const OWN_PROGRAM: &str = "/proc/self/exe";

/// Runs `program`, or else this one. Returns only if both fail.
pub(super) fn restart(program: &Path) -> Failure {
    let error = again(program).exec();
    tracing::warn!(%error, "cannot run {}", program.display());
    not_started(again(Path::new(OWN_PROGRAM)).exec())
}

/// Reaps the children that this process had before `exec`: supervisors of replicas, and holders of listeners.
pub(super) fn adopt_children() {
    let own = std::process::id().to_string();
    let all = fs::read_dir("/proc").into_iter().flatten().flatten();
    let mut children: Vec<Pid> = all
        .filter_map(|process| {
            let pid = Pid::from_raw(process.file_name().to_str()?.parse().ok()?)?;
            let status = fs::read_to_string(process.path().join("stat")).ok()?;
            (status.rsplit_once(") ")?.1.split(' ').nth(1)? == own).then_some(pid)
        })
        .collect();
    if children.is_empty() {
        return;
    }
    std::thread::spawn(move || {
        while !children.is_empty() {
            std::thread::sleep(Duration::from_secs(1));
            children.retain(|child| matches!(waitpid(Some(*child), WaitOptions::NOHANG), Ok(None)));
        }
    });
}

/// This command line for another program. The ticket is on disk by now, and the file or input that had it may be gone.
pub(super) fn again(program: &Path) -> Command {
    let (mut command, mut words) = (Command::new(program), std::env::args_os());
    command.arg0(words.next().unwrap_or_default());
    let is_auto = |word: &OsString| {
        dunlin_node::Consent::is_meant(word.to_string_lossy().trim_start_matches("--join="))
    };
    if !std::env::var_os("DUNLIN_TICKET").is_some_and(|value| is_auto(&value)) {
        command.env_remove("DUNLIN_TICKET");
    }
    while let Some(mut word) = words.next() {
        if word == "--join" {
            word.extend(["=".into(), words.next().unwrap_or_default()]);
        }
        let begins = |start: &str| word.as_encoded_bytes().starts_with(start.as_bytes());
        if is_auto(&word) || !(begins("--join=") || begins("--upgrade-role=")) {
            command.arg(word);
        }
    }
    command
}

pub(super) fn not_started(source: std::io::Error) -> Failure {
    Failure::System {
        message: "cannot start the daemon again".to_owned(),
        source,
    }
}
