//! Simulates a power cut at every write to the state file, and checks that acknowledged writes survive.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use dunlin_core::io::Write;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use redb::{BackendError, StorageBackend};

use super::database::Database;

/// A disk writes whole sectors.
const SECTOR: usize = 512;

#[derive(Debug, Clone, Default)]
struct Disk(Arc<Mutex<Content>>);

#[derive(Debug, Default)]
struct Content {
    /// The content as the kernel sees it, including unsynced changes.
    cached: Vec<u8>,
    synced: Vec<u8>,
    unsynced: Vec<Change>,
    /// The number of changes left until the power cut.
    power: usize,
}

#[derive(Debug, Clone)]
enum Change {
    Length(usize),
    Bytes(usize, Vec<u8>),
}

impl Change {
    fn apply(&self, content: &mut Vec<u8>) {
        match self {
            Self::Length(length) => content.resize(*length, 0),
            Self::Bytes(at, bytes) => {
                let end = at + bytes.len();
                if content.len() < end {
                    content.resize(end, 0);
                }
                content[*at..end].copy_from_slice(bytes);
            }
        }
    }
}

impl Disk {
    fn of(synced: Vec<u8>, power: usize) -> Self {
        Self(Arc::new(Mutex::new(Content {
            cached: synced.clone(),
            synced,
            power,
            ..Content::default()
        })))
    }

    fn lock(&self) -> MutexGuard<'_, Content> {
        self.0.lock().unwrap()
    }

    fn change(&self, change: Change) -> io::Result<()> {
        let mut content = self.lock();
        content.take_power()?;
        change.apply(&mut content.cached);
        content.unsynced.push(change);
        Ok(())
    }

    /// The content after the power cut. Any subset of the unsynced sectors may have reached the disk.
    fn after_the_cut(&self, chance: &mut ChaCha8Rng) -> Vec<u8> {
        let content = self.lock();
        let mut found = content.synced.clone();
        for change in &content.unsynced {
            match change {
                Change::Length(_) if chance.random() => change.apply(&mut found),
                Change::Length(_) => {}
                Change::Bytes(at, bytes) => {
                    for (number, sector) in bytes.chunks(SECTOR).enumerate() {
                        if chance.random() {
                            let at = at + number * SECTOR;
                            Change::Bytes(at, sector.to_vec()).apply(&mut found);
                        }
                    }
                }
            }
        }
        found
    }
}

impl Content {
    fn take_power(&mut self) -> io::Result<()> {
        let left = self.power.checked_sub(1);
        self.power = left.ok_or_else(|| io::Error::other("no power"))?;
        Ok(())
    }
}

impl StorageBackend for Disk {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.lock().cached.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let at = offset as usize;
        let content = self.lock();
        let found = content.cached.get(at..at + out.len());
        out.copy_from_slice(found.ok_or(io::Error::from(io::ErrorKind::UnexpectedEof))?);
        Ok(())
    }

    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        Ok(self.change(Change::Length(length as usize))?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let mut content = self.lock();
        content.take_power()?;
        content.synced = content.cached.clone();
        content.unsynced.clear();
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        Ok(self.change(Change::Bytes(offset as usize, data.to_vec()))?)
    }
}

fn change(number: usize) -> Write {
    // Large enough to span several pages.
    Write::Change(Bytes::from(vec![number as u8; 9_000]))
}

#[test]
fn nothing_that_was_acknowledged_is_lost_in_a_power_cut() {
    let disk = Disk::of(Vec::new(), usize::MAX);
    let mut database = Database::on(disk.clone()).unwrap();
    database.recover().unwrap();
    let document = Write::Document(Bytes::from_static(b"document"));
    database.write([document].iter()).unwrap();
    drop(database);
    let whole = disk.lock().synced.clone();

    let mut chance = ChaCha8Rng::seed_from_u64(1);
    let mut cuts = 0;
    loop {
        let disk = Disk::of(whole.clone(), cuts);
        let mut acknowledged = 0;
        if let Ok(mut database) = Database::on(disk.clone())
            && database.recover().is_ok()
        {
            acknowledged = (0..4)
                .map(change)
                .take_while(|write| database.write([write].into_iter()).is_ok())
                .count();
        }
        let found = Disk::of(disk.after_the_cut(&mut chance), usize::MAX);
        let mut database = Database::on(found).unwrap();
        let (document, changes) = database.recover().unwrap().document.unwrap();
        assert_eq!(document, "document");
        let begun = acknowledged..=acknowledged + 1;
        assert!(begun.contains(&changes.len()), "after {cuts} writes");
        if disk.lock().power > 0 {
            break;
        }
        cuts += 1;
    }
    assert!(cuts > 20, "{cuts}");
}
