//! Writes the daemon's log on a thread of its own. The log's file or journal may lie on a disk that hangs, and the
//! node must go on to report that.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

/// Lines that wait for a stuck log. Further ones are dropped.
const QUEUE: usize = 256;
/// Time for which a caller waits for its line, so that an exit loses none.
const PATIENCE: Duration = Duration::from_secs(1);

pub(super) struct Log {
    lines: SyncSender<(Vec<u8>, SyncSender<()>)>,
    is_stuck: Arc<AtomicBool>,
    process: u32,
}

impl Log {
    pub(super) fn start(mut to: impl Write + Send + 'static) -> io::Result<Self> {
        let (lines, queue) = sync_channel(QUEUE);
        let log = Self {
            lines,
            is_stuck: Arc::default(),
            process: std::process::id(),
        };
        let is_stuck = Arc::clone(&log.is_stuck);
        let thread = std::thread::Builder::new().name("dunlin-log".to_owned());
        thread.spawn(move || {
            for (line, written) in queue {
                let _nowhere_to_report = to.write_all(&line);
                is_stuck.store(false, Ordering::Relaxed);
                let _gave_up = written.send(());
            }
        })?;
        Ok(log)
    }
}

impl Write for &Log {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        // A forked process lacks the thread.
        if std::process::id() != self.process {
            return io::stderr().write(line);
        }
        let (written, done) = sync_channel(1);
        if self.lines.try_send((line.to_vec(), written)).is_ok()
            && !self.is_stuck.load(Ordering::Relaxed)
            && done.recv_timeout(PATIENCE).is_err()
        {
            self.is_stuck.store(true, Ordering::Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    #[test]
    fn a_stuck_log_drops_lines_and_blocks_no_caller() {
        let (mut from, to) = io::pipe().unwrap();
        let log = Log::start(to).unwrap();
        // More than a pipe holds.
        let first = vec![b'a'; 2 << 20];
        (&log).write_all(&first).unwrap();
        for _ in 0..4 * QUEUE {
            (&log).write_all(b"b").unwrap();
        }
        drop(log);
        let mut all = Vec::new();
        from.read_to_end(&mut all).unwrap();
        let later = all.strip_prefix(&first[..]).unwrap();
        assert!(
            (QUEUE - 1..=QUEUE).contains(&later.len()),
            "{}",
            later.len()
        );
    }
}
