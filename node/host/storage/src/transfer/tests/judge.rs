//! The judge of copies. It reads the original itself while the writers are frozen, and each standby copy and snapshot
//! must have the same bytes. `JUDGE_ROUNDS` and `JUDGE_SEED` change the run, and `TMPDIR` its file system.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use dunlin_workloads::WorkloadId;
use futures::future::BoxFuture;
use tempfile::TempDir;
use tokio::sync::{OwnedRwLockWriteGuard, RwLock};
use tokio_util::sync::CancellationToken;

use super::writers::{Mapping, Writer};
use super::{Lab, large};
use crate::transfer::apply::apply;
use crate::transfer::known::{Directory, Entry};
use crate::transfer::tracker::Tracker;
use crate::transfer::{Shortcuts, Source, Untracked, spool, take_snapshots};
use crate::{Freezes, NoSnapshot, Pause, Paused};

/// With this many files, a source uses events.
const RESTING: usize = 5_100;
/// More than the kernel queues events for.
const ELSEWHERE: usize = 16_500;

/// The mode and the content or target of each entry.
type Tree = BTreeMap<PathBuf, (u32, Vec<u8>)>;

fn read_tree(root: &Path) -> Tree {
    let (mut tree, mut left) = (Tree::new(), vec![root.to_owned()]);
    while let Some(path) = left.pop() {
        let (found, mut content) = (fs::symlink_metadata(&path).unwrap(), Vec::new());
        if found.is_dir() {
            left.extend(
                fs::read_dir(&path)
                    .unwrap()
                    .map(|entry| entry.unwrap().path()),
            );
        } else if found.is_symlink() {
            content = fs::read_link(&path)
                .unwrap()
                .into_os_string()
                .into_encoded_bytes();
        } else {
            content = fs::read(&path).unwrap();
        }
        tree.insert(
            path.strip_prefix(root).unwrap().to_owned(),
            (found.mode(), content),
        );
    }
    tree
}

/// The first path at which a copy differs from the truth.
fn difference(truth: &Tree, copy: &Path) -> Option<PathBuf> {
    let copy = read_tree(copy);
    let mut paths = truth.keys().chain(copy.keys());
    paths
        .find(|path| truth.get(*path) != copy.get(*path))
        .cloned()
}

/// Stands in for a runtime: it freezes the writers between two of their operations.
#[derive(Clone, Default)]
struct Stage {
    /// What the writers change.
    busy: PathBuf,
    gate: Arc<RwLock<()>>,
    operations: Arc<AtomicU64>,
    has_writers: Arc<AtomicBool>,
    /// The original at the last pause.
    truth: Arc<Mutex<Option<Tree>>>,
    /// Files to touch just before the next pause.
    flood: Arc<Mutex<Option<PathBuf>>>,
}

struct Frozen(Stage, OwnedRwLockWriteGuard<()>, CancellationToken, Instant);

impl Stage {
    async fn let_write(&self, operations: u64) {
        let until = self.operations.load(Ordering::Relaxed) + operations;
        while self.has_writers.load(Ordering::Relaxed)
            && self.operations.load(Ordering::Relaxed) < until
        {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    fn start_writer(&self, outside: &Path, seed: u64) -> std::thread::JoinHandle<()> {
        let (stage, outside) = (self.clone(), outside.to_owned());
        self.has_writers.store(true, Ordering::Relaxed);
        let (ready, has_files) = std::sync::mpsc::channel();
        let thread = std::thread::spawn(move || {
            let mut writer = Writer::new(&stage.busy.join(seed.to_string()), &outside, seed);
            ready.send(()).unwrap();
            while stage.has_writers.load(Ordering::Relaxed) {
                let running = stage.gate.blocking_read();
                writer
                    .step()
                    .inspect_err(|_| stage.has_writers.store(false, Ordering::Relaxed))
                    .unwrap();
                stage.operations.fetch_add(1, Ordering::Relaxed);
                drop(running);
                std::thread::sleep(Duration::from_millis(3));
            }
        });
        has_files.recv().unwrap();
        thread
    }
}

impl Freezes for Stage {
    fn freeze<'a>(
        &'a self,
        _: &'a [WorkloadId],
        _: Duration,
    ) -> BoxFuture<'a, io::Result<Box<dyn Paused>>> {
        Box::pin(async {
            self.flood
                .lock()
                .unwrap()
                .take()
                .inspect(|folder| overflow(folder));
            self.let_write(4).await;
            let gate = Arc::clone(&self.gate).write_owned().await;
            Ok(Box::new(Frozen(
                self.clone(),
                gate,
                CancellationToken::new(),
                Instant::now(),
            )) as _)
        })
    }
}

impl Paused for Frozen {
    fn cut(&self) -> &CancellationToken {
        &self.2
    }

    fn thaw(self: Box<Self>) -> BoxFuture<'static, io::Result<Duration>> {
        let Self(stage, gate, _, since) = *self;
        let paused = since.elapsed();
        *stage.truth.lock().unwrap() = Some(read_tree(&stage.busy));
        drop(gate);
        Box::pin(async move { Ok(paused) })
    }
}

fn pause(limit: Duration) -> Pause<'static> {
    Pause {
        writers: Box::new(|| Box::pin(async { Ok(Vec::new()) })),
        others: None,
        limit,
    }
}

fn fill(folder: &Path, count: usize) {
    fs::create_dir(folder).unwrap();
    (0..count).for_each(|name| drop(File::create(folder.join(name.to_string())).unwrap()));
}

fn overflow(folder: &Path) {
    for entry in fs::read_dir(folder).unwrap() {
        fs::set_permissions(entry.unwrap().path(), fs::Permissions::from_mode(0o600)).unwrap();
    }
}

struct Court {
    lab: Lab,
    outside: TempDir,
    stage: Stage,
}

impl Court {
    fn new(shortcuts: Shortcuts) -> Self {
        let (mut lab, outside) = (Lab::new(), TempDir::new().unwrap());
        lab.source.set_shortcuts(shortcuts);
        let busy = lab.at("busy");
        fs::create_dir(&busy).unwrap();
        let stage = Stage {
            busy,
            ..Stage::default()
        };
        Self {
            lab,
            outside,
            stage,
        }
    }

    /// Refreshes the standby copy. Returns whether that took a pause.
    async fn refresh(&mut self) -> bool {
        let (sources, pause) = (
            vec![std::mem::take(&mut self.lab.source)],
            pause(Duration::from_secs(600)),
        );
        let mut moment = spool(self.outside.path(), sources, &pause, &self.stage)
            .await
            .unwrap();
        let ((source, spool), mut steps) = (moment.copies.remove(0), Vec::new());
        spool.pour(&mut steps).unwrap();
        apply(&*steps, self.lab.to.path()).unwrap();
        self.lab.source = source;
        !moment.is_same
    }

    /// The first fault of a copy of the whole volume, by the original at the last pause.
    fn fault(&self, copy: &Path) -> Option<PathBuf> {
        let truth = self.stage.truth.lock().unwrap();
        difference(truth.as_ref().unwrap(), &copy.join("busy"))
    }

    async fn back_up(&self) -> Option<PathBuf> {
        let (from, pause) = (
            [self.lab.from.path().to_owned()],
            pause(Duration::from_secs(600)),
        );
        let taken = take_snapshots((self.outside.path(), &from), &pause, &self.stage).await;
        self.fault(taken.unwrap()[0].directory())
    }

    /// Holds the writers until a refresh needs no pause.
    async fn rest(&mut self) {
        let (gate, stage) = (
            Arc::clone(&self.stage.gate).write_owned().await,
            self.stage.clone(),
        );
        self.stage = Stage {
            busy: stage.busy.clone(),
            ..Stage::default()
        };
        self.refresh().await;
        let is_reliable = crate::times_are_reliable(self.lab.from.path()).unwrap();
        assert_eq!(
            self.refresh().await,
            !is_reliable,
            "whether a resting volume is paused"
        );
        assert_eq!(
            difference(&read_tree(&stage.busy), &self.lab.to.path().join("busy")),
            None
        );
        self.stage = stage;
        drop(gate);
    }
}

fn has_inferred(directory: &Directory) -> bool {
    directory.entries.iter().any(|(_, entry)| match entry {
        Entry::Directory(inner) => has_inferred(inner),
        Entry::File(file) => file.is_inferred,
        Entry::Absent | Entry::Link(..) => false,
    })
}

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap())
}

async fn judge(shortcuts: Shortcuts) {
    let (rounds, seed) = (setting("JUDGE_ROUNDS", 40), setting("JUDGE_SEED", 1));
    let mut court = Court::new(shortcuts);
    let elsewhere = court.outside.path().join("elsewhere");
    fill(&court.lab.at("resting"), RESTING);
    fill(&elsewhere, ELSEWHERE);
    let writers = [0, 1, 2].map(|index| {
        court
            .stage
            .start_writer(court.outside.path(), 3 * seed + index)
    });
    let (mut with_events, mut with_tracker) = (0, 0);
    for round in 0..rounds {
        match round % 100 {
            9 | 59 => overflow(&elsewhere),
            14 => *court.stage.flood.lock().unwrap() = Some(elsewhere.clone()),
            19 | 69 => assert_eq!(court.back_up().await, None, "the backup of round {round}"),
            24 | 74 => court.rest().await,
            29 => court.lab.source.audited = None,
            // The daemon restarts.
            34 => {
                court.lab.source = Source::new(court.lab.from.path());
                court.lab.source.set_shortcuts(shortcuts);
                court.lab.learn();
            }
            _ => {}
        }
        court.stage.let_write(40).await;
        if round % 20 == 7 {
            court
                .lab
                .source
                .tracker
                .iter_mut()
                .for_each(Tracker::lose_writes);
        }
        assert!(
            court.refresh().await,
            "round {round} has overlooked all changes"
        );
        assert_eq!(
            court.fault(court.lab.to.path()),
            None,
            "round {round} of seed {seed}"
        );
        let source = &court.lab.source;
        assert_ne!(
            source.untracked(),
            Some(&Untracked::Missed),
            "round {round}"
        );
        with_events += u64::from(source.events.is_some());
        with_tracker += u64::from(source.known.as_deref().is_some_and(has_inferred));
    }
    court.stage.has_writers.store(false, Ordering::Relaxed);
    writers
        .into_iter()
        .for_each(|writer| writer.join().unwrap());
    // If each scan had fallen back, the rounds would say nothing about events.
    if let Some(events) = &mut court.lab.source.events {
        assert!(
            (0..100).any(|_| events.changed().is_some()),
            "no scan can use the events"
        );
    }
    let why = court.lab.source.untracked();
    println!(
        "{rounds} rounds: {with_events} with events, {with_tracker} with skipped blocks ({why:?})"
    );
}

#[tokio::test]
async fn copies_equal_their_original_at_the_pause() {
    judge(Shortcuts::ChangedFiles).await;
}

#[tokio::test]
async fn copies_with_tracked_blocks_equal_their_original_at_the_pause() {
    judge(Shortcuts::ChangedBlocks).await;
}

#[tokio::test]
async fn a_planted_miss_is_found_by_the_judge_and_mended_by_the_audit() {
    let mut court = Court::new(Shortcuts::ChangedBlocks);
    let path = court.stage.busy.join("table");
    fs::write(&path, large().repeat(4)).unwrap();
    let file = File::options().write(true).open(path).unwrap();
    file.sync_all().unwrap();
    court.refresh().await;
    let Some(tracker) = court
        .lab
        .source
        .tracker
        .as_mut()
        .filter(|tracker| tracker.is_running())
    else {
        return println!("skipped: {:?}", court.lab.source.untracked());
    };
    file.write_all_at(b"missed", 1 << 20).unwrap();
    file.sync_all().unwrap();
    tracker.overlook_writes();
    court.refresh().await;
    assert_eq!(court.fault(court.lab.to.path()), Some("table".into()));
    assert_eq!(
        court.back_up().await,
        None,
        "backups do not use the tracker"
    );

    court.lab.source.audited = None;
    court.refresh().await;
    assert_eq!(court.fault(court.lab.to.path()), None);
    assert_eq!(court.lab.source.untracked(), Some(&Untracked::Missed));
}

#[test]
fn a_second_write_to_a_dirty_page_of_a_mapping_reaches_the_copy() {
    let mut lab = Lab::new();
    fs::write(lab.at("map"), large()).unwrap();
    let mut mapping = Mapping::of(&lab.at("map")).unwrap();
    let live = |lab: &mut Lab| {
        let mut steps = Vec::new();
        lab.source.send(false, &mut steps).unwrap();
        apply(&*steps, lab.to.path()).unwrap();
    };
    live(&mut lab);
    mapping.change(0);
    // The pause sees an old stamp, but no flush has followed that write.
    let modified = fs::metadata(lab.at("map")).unwrap().modified().unwrap();
    while modified.elapsed().unwrap_or_default() < Duration::from_millis(3_100) {
        std::thread::sleep(Duration::from_millis(20));
    }
    lab.check("the first write");
    mapping.change(1);
    live(&mut lab);
    lab.check("the second write");
}

#[tokio::test]
async fn a_pause_that_is_too_short_says_what_it_needed() {
    let court = Court::new(Shortcuts::None);
    fs::write(court.stage.busy.join("table"), large()).unwrap();
    let (from, limit) = ([court.lab.from.path().to_owned()], Duration::ZERO);
    let taken = take_snapshots((court.outside.path(), &from), &pause(limit), &court.stage).await;
    assert!(matches!(taken, Err(NoSnapshot::TooLong { needed, .. }) if needed > limit));
    assert!(court.stage.gate.try_read().is_ok(), "the writers run");
}
