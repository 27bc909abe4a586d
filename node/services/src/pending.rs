//! The operations of several steps that are under way on this node. Each has a file, from which the next daemon
//! finishes or undoes it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fs, io};

use dunlin_api::{ErrorBody, ErrorCode};
use dunlin_base::clock::wall_millis;
use dunlin_base::identity::write_durably;
use dunlin_base::{Answer, Caller, Failure, SavedCaller};
use dunlin_state::model::ServiceKey;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

const FOLDER: &str = "operations";

/// How long a deploy waits for an earlier one: less than a client waits for its answer.
pub(crate) const QUEUE_TIME: Duration = Duration::from_secs(20);

pub(crate) const POLL: Duration = Duration::from_millis(50);

/// The content of an operation's file.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Record<W> {
    pub(crate) cluster: String,
    pub(crate) saved_at: u64,
    pub(crate) caller: SavedCaller,
    pub(crate) work: W,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Other deploys to its namespaces wait: they would take its stopping services for stopped ones.
    Replacement,
    /// Gives way to a later deploy or start of one of its services.
    Teardown,
}

#[derive(Debug)]
struct Running {
    kind: Kind,
    services: BTreeSet<ServiceKey>,
    superseded: CancellationToken,
}

#[derive(Debug)]
pub(crate) struct Pending {
    folder: PathBuf,
    cluster: String,
    next: AtomicU64,
    running: Mutex<BTreeMap<PathBuf, Running>>,
}

/// One operation. Its file stays if it is dropped without [`Entry::close`], as when the daemon stops.
pub(crate) struct Entry {
    pending: Arc<Pending>,
    file: PathBuf,
    pub(crate) superseded: CancellationToken,
    pub(crate) has_waited: bool,
}

impl Pending {
    pub(crate) fn new(data_dir: &Path, cluster: String) -> Arc<Self> {
        Arc::new(Self {
            folder: data_dir.join(FOLDER),
            cluster,
            next: AtomicU64::new(0),
            running: Mutex::default(),
        })
    }

    fn running(&self) -> MutexGuard<'_, BTreeMap<PathBuf, Running>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn begin(self: &Arc<Self>, kind: Kind, services: &[ServiceKey]) -> Entry {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        self.adopt(
            self.folder.join(format!("{}-{number}.json", wall_millis())),
            kind,
            services,
        )
    }

    pub(crate) fn adopt(
        self: &Arc<Self>,
        file: PathBuf,
        kind: Kind,
        services: &[ServiceKey],
    ) -> Entry {
        let superseded = CancellationToken::new();
        let running = Running {
            kind,
            services: services.iter().cloned().collect(),
            superseded: superseded.clone(),
        };
        self.running().insert(file.clone(), running);
        Entry {
            pending: Arc::clone(self),
            file,
            superseded,
            has_waited: false,
        }
    }

    /// The operations that an earlier daemon left in this cluster.
    pub(crate) fn left<W: DeserializeOwned>(&self) -> Vec<(PathBuf, Record<W>)> {
        let files = fs::read_dir(&self.folder).into_iter().flatten().flatten();
        let files = files
            .map(|file| file.path())
            .filter(|file| file.extension().is_some_and(|end| end == "json"));
        let read = |file: PathBuf| {
            let record =
                fs::read(&file).and_then(|bytes| Ok(serde_json::from_slice::<Record<W>>(&bytes)?));
            let record = record
                .inspect_err(
                    |error| tracing::warn!(%error, ?file, "an unfinished operation cannot be read"),
                )
                .ok()?;
            (record.cluster == self.cluster).then_some((file, record))
        };
        files.filter_map(read).collect()
    }

    /// Ends the teardowns of these services.
    pub(crate) fn supersede(&self, services: &[ServiceKey]) {
        for running in self.running().values() {
            if running.kind == Kind::Teardown
                && services.iter().any(|key| running.services.contains(key))
            {
                running.superseded.cancel();
            }
        }
    }

    /// Waits until no service is being replaced in the namespaces of `services`, and begins the replacement of `stops`.
    pub(crate) async fn take_turn(
        self: &Arc<Self>,
        services: &[ServiceKey],
        stops: &[ServiceKey],
    ) -> Answer<Entry> {
        let mut entry = self.begin(Kind::Replacement, &[]);
        let namespaces: BTreeSet<&str> = services.iter().map(ServiceKey::namespace).collect();
        let replaced = || {
            let mut running = self.running();
            let others = running
                .values()
                .filter(|running| running.kind == Kind::Replacement);
            let mut others = others.flat_map(|running| &running.services);
            let other = others
                .find(|key| namespaces.contains(key.namespace()))
                .cloned();
            if other.is_none() {
                running
                    .get_mut(&entry.file)?
                    .services
                    .extend(stops.iter().cloned());
            }
            other
        };
        let until = Instant::now() + QUEUE_TIME;
        while let Some(service) = replaced() {
            if Instant::now() > until {
                let text = format!(
                    "an earlier deploy is still replacing '{service}'; no service was changed"
                );
                let hint = format!("try again when `dunlin ps {service}` shows no replica");
                return Err(Failure(
                    ErrorBody::new(ErrorCode::Busy, text).with_hint(hint),
                ));
            }
            entry.has_waited = true;
            sleep(POLL).await;
        }
        Ok(entry)
    }
}

impl Entry {
    /// Writes what the next daemon must know. Call it before the step that makes that necessary.
    pub(crate) async fn save(&self, caller: &Caller, work: impl Serialize) -> Answer<()> {
        let record = serde_json::to_vec(&Record {
            cluster: self.pending.cluster.clone(),
            saved_at: wall_millis(),
            caller: SavedCaller::of(caller),
            work,
        });
        let (folder, file) = (self.pending.folder.clone(), self.file.clone());
        let saved = spawn_blocking(move || {
            fs::create_dir_all(folder)?;
            write_durably(&file, &record?).map_err(io::Error::other)
        });
        saved
            .await
            .unwrap_or_else(|panic| Err(panic.into()))
            .map_err(|error| {
                Failure::new(
                    ErrorCode::NotDurable,
                    format!("cannot record the operation: {error}"),
                )
            })
    }

    pub(crate) async fn close(self) {
        let removed = async {
            tokio::fs::remove_file(&self.file).await?;
            tokio::fs::File::open(&self.pending.folder)
                .await?
                .sync_all()
                .await
        };
        if let Err(error) = removed.await
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(%error, "the record of a finished operation cannot be removed");
        }
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.pending.running().remove(&self.file);
    }
}
