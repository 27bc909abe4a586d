//! A command that is just entering a container gets frozen with it, and containerd answers no further request about
//! that container until the command has started. Only the kernel can end that wait.

use std::fs;
use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::ENGINE_LIMIT;

const MAX_DESCRIPTION: u64 = 1 << 20;

/// The file of a container's cgroup that freezes it, and its words for thawed and frozen.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Switch(PathBuf, [&'static str; 2]);

impl Switch {
    /// Must come before the pause, while the engine still answers.
    pub(super) fn find(engine: &Path, name: &str) -> Option<Self> {
        let (mut stream, mut answer) = (UnixStream::connect(engine).ok()?, String::new());
        stream.set_read_timeout(Some(ENGINE_LIMIT)).ok()?;
        write!(stream, "GET /containers/{name}/json HTTP/1.0\r\n\r\n").ok()?;
        stream
            .take(MAX_DESCRIPTION)
            .read_to_string(&mut answer)
            .ok()?;
        let found: Value = serde_json::from_str(answer.split_once("\r\n\r\n")?.1).ok()?;
        let groups =
            fs::read_to_string(format!("/proc/{}/cgroup", found["State"]["Pid"].as_u64()?)).ok()?;
        Self::of(&groups, found["Id"].as_str()?)
    }

    fn of(groups: &str, id: &str) -> Option<Self> {
        let versions = [
            (
                ":freezer:",
                "/freezer",
                "freezer.state",
                ["THAWED", "FROZEN"],
            ),
            ("0::", "", "cgroup.freeze", ["0", "1"]),
        ];
        versions.into_iter().find_map(|(mark, mount, file, words)| {
            let (_, path) = groups.lines().find_map(|line| line.split_once(mark))?;
            // The engine may number its processes differently, so the group must have the container's id.
            let is_own = path.rsplit('/').next()?.contains(id);
            is_own.then(|| Self(format!("/sys/fs/cgroup{mount}{path}/{file}").into(), words))
        })
    }

    /// `None` once the container has ended.
    pub(super) fn is_frozen(&self) -> Option<bool> {
        Some(fs::read_to_string(&self.0).ok()?.trim() != self.1[0])
    }

    pub(super) fn set(&self, is_frozen: bool) {
        // The container may have ended.
        let _ended = fs::write(&self.0, self.1[usize::from(is_frozen)]);
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;
    use std::time::{Duration, Instant};

    use super::super::{Said, Target, pause};
    use super::*;

    #[test]
    fn an_engine_whose_state_lags_behind_the_kernel_is_asked_again() {
        let folder = tempfile::tempdir().unwrap();
        let (engine, file) = (folder.path().join("engine"), folder.path().join("freeze"));
        let (listener, switch) = (
            UnixListener::bind(&engine).unwrap(),
            Switch(file, ["0", "1"]),
        );
        switch.set(false);
        let kernel = switch.clone();
        std::thread::spawn(move || {
            for (answer, is_frozen) in [
                (
                    "409 Conflict\r\n\r\n{\"message\":\"is already paused\"}",
                    false,
                ),
                ("204 No Content\r\n\r\n", true),
                ("500 Error\r\n\r\n{\"message\":\"is not paused\"}", true),
                ("204 No Content\r\n\r\n", false),
            ] {
                let (mut stream, _) = listener.accept().unwrap();
                assert!(stream.read(&mut [0; 1024]).unwrap() > 0);
                kernel.set(is_frozen);
                stream
                    .write_all(format!("HTTP/1.1 {answer}").as_bytes())
                    .unwrap();
            }
        });
        let until = Instant::now() + Duration::from_secs(60);
        let said = pause((&engine, "db"), Some(&switch), until, &mut None);
        assert!(matches!(said, Ok(Said::Done)));
        let name = "db".to_owned();
        Target::Container { engine, name }
            .thaw(Some(&switch))
            .unwrap();
        assert_eq!(switch.is_frozen(), Some(false));
    }

    #[test]
    fn only_the_containers_own_group_is_switched() {
        let file = |groups| Switch::of(groups, "abc").map(|switch| switch.0);
        assert_eq!(
            file("6:freezer:/docker/abc\n0::/docker/abc"),
            Some("/sys/fs/cgroup/freezer/docker/abc/freezer.state".into())
        );
        assert_eq!(
            file("0::/system.slice/docker-abc.scope"),
            Some("/sys/fs/cgroup/system.slice/docker-abc.scope/cgroup.freeze".into())
        );
        assert_eq!(file("0::/system.slice/ssh.service"), None);
    }
}
