//! Keeps this node's [`Progress`] in `volumes/.progress`, where a snapshot of the volumes' disk includes it.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::PathBuf;
use std::time::Instant;

use dunlin_state::model::Progress;

use super::VolumeRoot;

/// The record is overwritten in place, which works on a full disk. A power cut does not tear one sector.
const SECTOR: usize = 512;

/// Milliseconds by which the two clocks may differ within one run. They differ more when a virtual machine resumes from
/// a snapshot with its memory, and its run must not go on from that earlier count.
const DRIFT_MS: u64 = 5_000;

#[derive(Debug)]
pub struct ProgressFile {
    path: PathBuf,
    /// What is on disk, with the two clocks at that count. `None` until this process has counted.
    last: Option<(Progress, Instant, u64)>,
}

impl ProgressFile {
    pub fn of(volumes: &VolumeRoot) -> Self {
        Self {
            path: volumes.root().join(".progress"),
            last: None,
        }
    }

    /// `wall` is the time in milliseconds since the Unix epoch.
    pub fn read(&self, wall: u64) -> Progress {
        match fs::read_to_string(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Progress::default(),
            text => text
                .ok()
                .and_then(|text| text.trim_end().parse().ok())
                .unwrap_or_else(|| Progress::unreadable(wall)),
        }
    }

    /// Makes a count, and returns once it is on disk.
    ///
    /// # Errors
    /// When the disk takes no write. No copy may then record that count.
    pub fn advance(&mut self, wall: u64) -> io::Result<Progress> {
        let (mut next, goes_on) = match &self.last {
            Some((last, then, wall_then)) => {
                let passed = u64::try_from(then.elapsed().as_millis()).unwrap_or(u64::MAX);
                let expected = wall_then.saturating_add(passed);
                (last.clone(), wall.abs_diff(expected) < DRIFT_MS)
            }
            None => (self.read(wall), false),
        };
        let now = Instant::now();
        match goes_on {
            true => next.advance(),
            false => next.begin_run(wall),
        }
        let mut options = File::options();
        let file = options.write(true).create(true).mode(0o600);
        let file = file.open(&self.path)?;
        let is_new = file.metadata()?.len() == 0;
        file.write_all_at(format!("{:SECTOR$}", next.to_string()).as_bytes(), 0)?;
        file.sync_data()?;
        if let Some(directory) = self.path.parent().filter(|_| is_new) {
            File::open(directory)?.sync_all()?;
        }
        self.last = Some((next.clone(), now, wall));
        Ok(next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_and_a_resumed_machine_count_in_new_runs() {
        let folder = tempfile::tempdir().unwrap();
        let volumes = VolumeRoot::below(folder.path());
        volumes.prepare().unwrap();
        let mut file = ProgressFile::of(&volumes);
        assert_eq!(file.read(1_000), Progress::default());
        let first = file.advance(1_000).unwrap().position().unwrap();
        let resumed = file.advance(3_600_000).unwrap().position().unwrap();
        let restarted = ProgressFile::of(&volumes).advance(3_600_000).unwrap();
        assert!(first.run < resumed.run && resumed.run < restarted.position().unwrap().run);
        assert!(restarted.contains(first) && restarted.contains(resumed));
        assert_eq!(file.read(0), restarted);

        fs::write(&file.path, [0; SECTOR]).unwrap();
        assert!(file.read(4_000_000).contains(resumed));
    }
}
