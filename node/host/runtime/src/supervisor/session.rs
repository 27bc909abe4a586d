//! Kills a session: its leader and all processes that the leader has started.

use std::collections::BTreeSet;

use rustix::process::{Pid, Signal};

use super::proc;
use super::record::ProcessStamp;

/// Maximum number of scans for newly forked processes of a session. Each scan finds all children of the processes
/// killed after the previous scan, so two or three suffice, except against a process that forks endlessly.
const ROUNDS: u32 = 64;

/// Kills the processes of a session, the leader first.
///
/// A killed process cannot fork any more, but may have forked since it was listed, so the session is listed again until
/// no new process is found. The processes may live on for a moment after this returns.
pub(crate) fn kill(leader: ProcessStamp) {
    let mut killed = BTreeSet::new();
    if proc::is_same(leader) {
        send(leader.pid);
    }
    for _ in 0..ROUNDS {
        let members = proc::session_members(leader);
        let new: Vec<i32> = members
            .into_iter()
            .filter(|pid| killed.insert(*pid))
            .collect();
        if new.is_empty() {
            return;
        }
        new.into_iter().for_each(send);
    }
}

/// Kills the processes below `root`, also those whose parents do not die. Scans again as [`kill`] does.
pub(super) fn kill_descendants(root: i32) {
    let mut killed = BTreeSet::new();
    for _ in 0..ROUNDS {
        let (mut children, mut open, before) = (proc::children(), vec![root], killed.len());
        while let Some(parent) = open.pop() {
            let below = children.remove(&parent).unwrap_or_default();
            let new = below.iter().filter(|pid| killed.insert(**pid));
            new.copied().for_each(send);
            open.extend(below);
        }
        if killed.len() == before {
            return;
        }
    }
}

fn send(pid: i32) {
    if let Some(pid) = Pid::from_raw(pid) {
        // The process may already have exited, which is the goal.
        let _ = rustix::process::kill_process(pid, Signal::KILL);
    }
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};
    use std::time::{Duration, Instant};

    use super::*;

    /// Longer than anything takes on a busy machine; only a failing test waits so long.
    const PATIENCE: Duration = Duration::from_secs(60);

    #[test]
    fn descendants_in_sessions_of_their_own_are_killed() {
        let script =
            "(setsid sh -c 'echo begun; exec sleep 100' & wait) & exec sleep 100 >/dev/null";
        let mut command = Command::new("sh");
        let mut child = command
            .args(["-c", script])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut out = child.stdout.take().unwrap();
        std::io::Read::read_exact(&mut out, &mut [0]).unwrap();
        let begun = Instant::now();

        kill_descendants(child.id().try_into().unwrap());

        // The pipe ends with its last writer.
        std::io::read_to_string(out).unwrap();
        assert!(begun.elapsed() < PATIENCE);
        assert!(child.try_wait().unwrap().is_none(), "the root stays");
        child.kill().unwrap();
        child.wait().unwrap();
    }

    #[test]
    fn what_forks_while_it_is_killed_leaves_nothing() {
        let script =
            "echo begun; i=0; while [ $i -lt 300 ]; do sleep 1000 & i=$((i+1)); done; wait";
        for _ in 0..10 {
            let mut child = Command::new("setsid")
                .args(["sh", "-c", script])
                .stdout(Stdio::piped())
                .stderr(Stdio::null())
                .spawn()
                .expect("every Debian has it");
            let mut begun = [0];
            let out = child.stdout.as_mut().expect("it is piped");
            std::io::Read::read_exact(out, &mut begun).expect("it says so first");
            let pid = i32::try_from(child.id()).expect("it is a small number");
            let leader = proc::stamp(pid).expect("it runs");

            kill(leader);

            let deadline = Instant::now() + PATIENCE;
            while !proc::session_members(leader).is_empty() {
                assert!(Instant::now() < deadline, "some live on");
                std::thread::yield_now();
            }
            child.wait().expect("it is a child of this test");
        }
    }
}
