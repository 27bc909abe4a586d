//! Reads from the kernel's log which containers have run out of memory. Podman 4.3 with cgroups v2 reports the
//! signal, but not its cause, and Docker on a busy host can report the exit before it has learned the cause.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{ErrorKind, Read as _};
use std::sync::{Mutex, PoisonError};

use rustix::fs::{Mode, OFlags};

/// How many unmatched kills are kept, such as those of other programs. The oldest go first.
const MAX_KILLS: usize = 256;

/// A read of `/dev/kmsg` fails if the buffer is smaller than the next record.
const RECORD_BYTES: usize = 8 << 10;

struct KernelLog {
    file: Option<File>,
    /// The cgroups of killed processes.
    kills: VecDeque<String>,
}

static LOG: Mutex<KernelLog> = Mutex::new(KernelLog {
    file: None,
    kills: VecDeque::new(),
});

/// Whether the kernel has killed a process of this container since the last call for it. Does not block.
pub(super) fn take_kill(container: &str) -> bool {
    let mut log = LOG.lock().unwrap_or_else(PoisonError::into_inner);
    log.catch_up();
    let count = log.kills.len();
    log.kills.retain(|group| !group.contains(container));
    log.kills.len() < count
}

impl KernelLog {
    fn catch_up(&mut self) {
        if self.file.is_none() {
            let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
            self.file = rustix::fs::open("/dev/kmsg", flags, Mode::empty())
                .ok()
                .map(File::from);
        }
        let Some(file) = &mut self.file else { return };
        let mut record = vec![0; RECORD_BYTES];
        loop {
            match file.read(&mut record) {
                // Records were overwritten before they were read.
                Err(error) if error.kind() == ErrorKind::BrokenPipe => {}
                Ok(0) | Err(_) => return,
                Ok(length) => self
                    .kills
                    .extend(killed_group(&String::from_utf8_lossy(&record[..length]))),
            }
            if self.kills.len() > MAX_KILLS {
                self.kills.pop_front();
            }
        }
    }
}

fn killed_group(record: &str) -> Option<String> {
    let (_, fields) = record.split_once(";oom-kill:")?;
    let group = fields
        .split(',')
        .find_map(|field| field.strip_prefix("task_memcg="))?;
    Some(group.to_owned())
}

#[cfg(test)]
mod tests {
    use super::killed_group;

    #[test]
    fn a_kill_names_the_group_of_its_victim() {
        let record = "6,812,91533,-;oom-kill:constraint=CONSTRAINT_MEMCG,nodemask=(null),cpuset=container,mems_allowed=0,\
            oom_memcg=/machine.slice,task_memcg=/machine.slice/libpod-4f2a.scope/container,task=tail,pid=77,uid=0\n";
        assert_eq!(
            killed_group(record).as_deref(),
            Some("/machine.slice/libpod-4f2a.scope/container")
        );
        assert_eq!(
            killed_group("6,813,91540,-;podman1: port 1(veth0) entered disabled state\n"),
            None
        );
    }
}
