//! Probes the disks with this node's state and data, and reports those that take no writes.
//!
//! Any call to a disk may hang for good. So each runs on a blocking thread, at most one for each disk.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dunlin_base::clock::wall_millis;
use dunlin_base::{Context, host};
use dunlin_core::hosts::disks::{DiskHealth, Probe, written_volumes};
use dunlin_core::io::ReportPart;
use dunlin_state::model::{DiskCause, DiskFault, VolumeId};
use dunlin_storage::VolumeRoot;
use futures::FutureExt as _;
use rustix::fs::{Mode, OFlags, major, minor};
use rustix::io::Errno;
use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{MissedTickBehavior, interval, sleep};

const TICK: Duration = Duration::from_secs(1);
/// Interval between searches for the disks of volumes.
const SEARCH_EVERY: Duration = Duration::from_secs(15);
/// The file in the data directory that is overwritten.
const FILE: &str = "probe";
const BLOCK: [u8; 4096] = [b'\n'; 4096];

/// Volumes by the mount points of their disks, each with whether it has or is a standby copy.
type Places = BTreeMap<PathBuf, BTreeMap<VolumeId, bool>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    State,
    Copied,
    /// Nothing can take over from this disk, so it is not worth keeping awake.
    Uncopied,
}

#[derive(Default)]
struct Disk {
    health: DiskHealth,
    probe: Option<JoinHandle<Option<DiskCause>>>,
    /// The device's number, once a probe has read it.
    device: Arc<AtomicU64>,
}

pub(crate) async fn watch(context: Context) {
    let (found, places) = watch::channel(Places::new());
    tokio::join!(search(&context, found), probe_all(&context, places));
}

async fn search(context: &Context, found: watch::Sender<Places>) {
    loop {
        if let Ok(volumes) = context.engine.ask(written_volumes).await {
            let data_dir = context.info.data_dir.clone();
            let places = move || VolumeRoot::below(&data_dir).on_other_disks(&data_dir, volumes);
            if let Ok(Ok(places)) = spawn_blocking(places).await {
                found.send_replace(places);
            }
        }
        sleep(SEARCH_EVERY).await;
    }
}

async fn probe_all(context: &Context, places: watch::Receiver<Places>) {
    let (mut state, mut others) = (Disk::default(), BTreeMap::<PathBuf, Disk>::new());
    let (mut ticks, mut reported) = (interval(TICK), Vec::new());
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let mut faults = Vec::from_iter(state.tick(&context.info.data_dir, Role::State));
        let places = places.borrow();
        others.retain(|path, _| places.contains_key(path));
        for (path, volumes) in places.iter() {
            let role = match volumes.values().any(|is_copied| *is_copied) {
                true => Role::Copied,
                false => Role::Uncopied,
            };
            let fault = others.entry(path.clone()).or_default().tick(path, role);
            faults.extend(fault.map(|fault| DiskFault {
                volumes: volumes.keys().cloned().collect(),
                ..fault
            }));
        }
        faults.truncate(DiskFault::MAX);
        let report = || context.engine.report(ReportPart::Disks(faults.clone()));
        if faults != reported && report().is_ok() {
            reported = faults;
        }
    }
}

impl Disk {
    fn tick(&mut self, path: &Path, role: Role) -> Option<DiskFault> {
        let wall = wall_millis();
        if let Some(found) = self.probe.as_mut().and_then(|probe| probe.now_or_never()) {
            self.probe = None;
            self.health.finish(found.unwrap_or_default(), wall);
        }
        let writes = || written_sectors(self.device.load(Ordering::Relaxed));
        if let Some(kind) = self.health.tick(writes, wall) {
            let (path, device) = (path.to_owned(), Arc::clone(&self.device));
            let before = self.health.fault().map(|(cause, _)| cause);
            self.probe = Some(spawn_blocking(move || {
                let number = fs::metadata(&path).map_or(0, |found| found.dev());
                device.store(number, Ordering::Relaxed);
                probe(&path, role, kind, before)
            }));
        }
        let (cause, since) = self.health.fault()?;
        let mut path = path.display().to_string();
        path.truncate(path.floor_char_boundary(DiskFault::MAX_PATH));
        Some(DiskFault {
            path,
            has_state: role == Role::State,
            volumes: Vec::new(),
            cause,
            since,
        })
    }
}

/// `None` for a file system without a device of its own, such as Btrfs, ZFS or NFS. The count of writes would not do: it
/// grows with each flush, also of a frozen file system.
fn written_sectors(device: u64) -> Option<u64> {
    let file = format!("/sys/dev/block/{}:{}/stat", major(device), minor(device));
    let counts = fs::read_to_string(file).ok()?;
    counts.split_whitespace().nth(6)?.parse().ok()
}

fn probe(path: &Path, role: Role, kind: Probe, before: Option<DiskCause>) -> Option<DiskCause> {
    let was_full = before == Some(DiskCause::Full);
    let cause = try_write(path, role, kind)
        .err()
        .and_then(|error| cause_of(&error))
        .or_else(|| (!host::has_room(path, !was_full)).then_some(DiskCause::Full));
    if role == Role::State && was_full && cause.is_none() {
        host::reserve::refill(path);
    }
    cause
}

/// `statvfs` shows neither a frozen file system nor one that ext4 has stopped after an error.
fn try_write(path: &Path, role: Role, kind: Probe) -> io::Result<()> {
    let open = |path: &Path, flags| {
        let flags = flags | OFlags::WRONLY | OFlags::CLOEXEC;
        rustix::fs::open(path, flags, Mode::RUSR | Mode::WUSR).map(File::from)
    };
    let mut file = match (role, kind) {
        (Role::State, _) => open(&path.join(FILE), OFlags::CREATE)?,
        // Other disks belong to users, so nothing gets a name there.
        (Role::Copied, Probe::Write) => match open(path, OFlags::TMPFILE) {
            Err(Errno::OPNOTSUPP | Errno::ACCESS) => return try_write(path, role, Probe::Ask),
            opened => opened?,
        },
        (Role::Copied, Probe::Ask) => {
            return Ok(rustix::fs::removexattr(path, "user.dunlin.absent")?);
        }
        // This never reaches the device.
        (Role::Uncopied, _) => return fs::remove_dir(path.join(".dunlin-absent")),
    };
    match kind {
        Probe::Ask => file.write(&[]).map(drop),
        Probe::Write => file.write_all(&BLOCK).and_then(|()| file.sync_data()),
    }
}

/// Other errors, such as a lack of rights or of descriptors, say nothing about the disk.
fn cause_of(error: &io::Error) -> Option<DiskCause> {
    match Errno::from_io_error(error)? {
        Errno::NOSPC | Errno::DQUOT => Some(DiskCause::Full),
        Errno::IO
        | Errno::ROFS
        | Errno::UCLEAN
        | Errno::BADMSG
        | Errno::NXIO
        | Errno::NODEV
        | Errno::STALE
        | Errno::NOTCONN => Some(DiskCause::Fails),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probes_leave_only_one_block_in_the_data_directory() {
        for (role, left) in [
            (Role::State, vec![4096]),
            (Role::Copied, vec![]),
            (Role::Uncopied, vec![]),
        ] {
            let dir = tempfile::tempdir().unwrap();
            for kind in [Probe::Ask, Probe::Write, Probe::Write, Probe::Ask] {
                assert_eq!(probe(dir.path(), role, kind, None), None, "{role:?}");
            }
            let files = fs::read_dir(dir.path()).unwrap();
            let sizes = files.map(|file| file.unwrap().metadata().unwrap().len());
            assert_eq!(Vec::from_iter(sizes), left, "{role:?}");
        }
    }

    #[test]
    fn only_errors_of_the_disk_are_faults() {
        let causes = [Errno::ROFS, Errno::NOSPC, Errno::MFILE, Errno::ACCESS]
            .map(|errno| cause_of(&errno.into()));
        let expected = [Some(DiskCause::Fails), Some(DiskCause::Full), None, None];
        assert_eq!(causes, expected);
    }
}
