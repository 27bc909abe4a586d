//! The operations that are under way on this node. Each has a file, and a line in the node's report.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fs, io};

use dunlin_api::{ErrorBody, ErrorCode};
use dunlin_core::io::ReportPart;
use dunlin_state::model::{ServiceKey, UnfinishedOperation, alert_text};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::{Hold, POLL, Recorded};
use crate::clock::wall_millis;
use crate::identity::write_durably;
use crate::{Answer, Caller, Context, Failure, SavedCaller};

const FOLDER: &str = "operations";

/// How long a deploy waits for an earlier one: less than a client waits for its answer.
pub const QUEUE_TIME: Duration = Duration::from_secs(20);

/// The content of an operation's file.
#[derive(Serialize, Deserialize)]
struct Record {
    cluster: String,
    /// `None` if the record does not name its kind. The fields of its work then decide.
    #[serde(default)]
    kind: Option<String>,
    saved_at: u64,
    caller: SavedCaller,
    work: Value,
}

#[derive(Default)]
struct Running {
    hold: Hold,
    summary: Option<UnfinishedOperation>,
    superseded: CancellationToken,
}

#[derive(Clone, Default)]
pub struct Journal(Arc<Mutex<BTreeMap<PathBuf, Running>>>);

/// One operation's place in the journal. Its file stays if it is dropped before its end, as when the daemon stops.
pub struct Entry {
    context: Context,
    file: PathBuf,
    /// The work as the file has it.
    saved: Option<Value>,
    pub(super) superseded: CancellationToken,
    pub has_waited: bool,
}

/// An operation that has a file, and that nothing performs.
pub struct Left<W> {
    pub entry: Entry,
    pub work: W,
    pub(super) caller: SavedCaller,
    pub(super) saved_at: u64,
}

impl Journal {
    fn running(&self) -> MutexGuard<'_, BTreeMap<PathBuf, Running>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ends the operations that yield to a deploy or start of these services.
    pub fn supersede(&self, services: &[ServiceKey]) {
        for running in self.running().values() {
            if matches!(&running.hold, Hold::Yielding(own) if own.iter().any(|key| services.contains(key)))
            {
                running.superseded.cancel();
            }
        }
    }
}

fn folder(context: &Context) -> PathBuf {
    context.info.data_dir.join(FOLDER)
}

/// Takes over the operations of one kind that an earlier daemon, or a task that has ended, has left in this cluster.
pub fn left<W: Recorded>(context: &Context, is_wanted: impl Fn(&W) -> bool) -> Vec<Left<W>> {
    let files = fs::read_dir(folder(context))
        .into_iter()
        .flatten()
        .flatten()
        .map(|file| file.path());
    let mut files =
        Vec::from_iter(files.filter(|file| file.extension().is_some_and(|end| end == "json")));
    files.retain(|file| !context.operations.running().contains_key(file));
    let read = |file: PathBuf| {
        let record =
            fs::read(&file).and_then(|bytes| Ok(serde_json::from_slice::<Record>(&bytes)?));
        let record = record
            .inspect_err(
                |error| tracing::warn!(%error, ?file, "an unfinished operation cannot be read"),
            )
            .ok()?;
        let is_own = record.cluster == context.info.cluster.to_string()
            && record.kind.is_none_or(|kind| kind == W::KIND);
        let work = W::deserialize(&record.work)
            .ok()
            .filter(|work| is_own && is_wanted(work))?;
        let mut entry = Entry::at(context, file);
        entry.saved = Some(record.work);
        entry.show(work.hold(), work.summary());
        Some(Left {
            entry,
            work,
            caller: record.caller,
            saved_at: record.saved_at,
        })
    };
    files.into_iter().filter_map(read).collect()
}

/// Waits until no service is being replaced in the namespaces of `services`, and begins the replacement of `stops`.
pub async fn take_turn(
    context: &Context,
    services: &[ServiceKey],
    stops: &[ServiceKey],
) -> Answer<Entry> {
    let mut entry = Entry::new(context);
    let namespaces: BTreeSet<&str> = services.iter().map(ServiceKey::namespace).collect();
    let file = entry.file.clone();
    let replaced = || {
        let mut running = context.operations.running();
        let mut others = running.values().flat_map(|running| match &running.hold {
            Hold::Exclusive(services) => &services[..],
            Hold::Nothing | Hold::Yielding(_) => &[],
        });
        let other = others
            .find(|key| namespaces.contains(key.namespace()))
            .cloned();
        if other.is_none() {
            running.get_mut(&file)?.hold = Hold::Exclusive(stops.to_vec());
        }
        other
    };
    let until = Instant::now() + QUEUE_TIME;
    while let Some(service) = replaced() {
        if Instant::now() > until {
            let text =
                format!("an earlier deploy is still replacing '{service}'; no service was changed");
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

impl Entry {
    pub fn new(context: &Context) -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let name = format!(
            "{}-{}.json",
            wall_millis(),
            NEXT.fetch_add(1, Ordering::Relaxed)
        );
        Self::at(context, folder(context).join(name))
    }

    fn at(context: &Context, file: PathBuf) -> Self {
        let running = Running::default();
        let superseded = running.superseded.clone();
        context.operations.running().insert(file.clone(), running);
        Self {
            context: context.clone(),
            file,
            saved: None,
            superseded,
            has_waited: false,
        }
    }

    /// Tells other commands and other nodes about the operation.
    fn show(&self, hold: Hold, summary: Option<UnfinishedOperation>) {
        let summary = summary.map(|one| UnfinishedOperation {
            title: alert_text(&one.title),
            by_hand: alert_text(&one.by_hand),
            ..one
        });
        let mut running = self.context.operations.running();
        let Some(own) = running.get_mut(&self.file) else {
            return;
        };
        own.hold = hold;
        if std::mem::replace(&mut own.summary, summary) != own.summary {
            let all = running
                .values()
                .filter_map(|one| one.summary.clone())
                .take(UnfinishedOperation::MAX)
                .collect();
            if let Err(error) = self.context.engine.report(ReportPart::Operations(all)) {
                tracing::warn!(%error, "this node's list of operations is outdated");
            }
        }
    }

    /// Writes what the next daemon must know. Only the first record can fail: an operation that has begun is better
    /// finished without one.
    pub async fn save<W: Recorded>(&mut self, caller: &Caller, work: &W) -> Answer<()> {
        self.show(work.hold(), work.summary());
        let is_first = self.saved.is_none();
        match self
            .write(caller, W::KIND, serde_json::to_value(work))
            .await
        {
            Err(error) if is_first && W::NEEDS_RECORD => {
                self.close().await;
                Err(Failure::new(
                    ErrorCode::NotDurable,
                    format!("cannot record the operation: {error}"),
                ))
            }
            Err(error) => {
                tracing::warn!(%error, "an operation would not survive a restart");
                Ok(())
            }
            Ok(()) => Ok(()),
        }
    }

    async fn write(
        &mut self,
        caller: &Caller,
        kind: &str,
        work: serde_json::Result<Value>,
    ) -> io::Result<()> {
        let work = work?;
        if self.saved.replace(work.clone()).as_ref() == Some(&work) {
            return Ok(());
        }
        let record = serde_json::to_vec(&Record {
            cluster: self.context.info.cluster.to_string(),
            kind: Some(kind.to_owned()),
            saved_at: wall_millis(),
            caller: SavedCaller::of(caller),
            work,
        })?;
        let (folder, file) = (folder(&self.context), self.file.clone());
        spawn_blocking(move || {
            fs::create_dir_all(folder)?;
            write_durably(&file, &record).map_err(io::Error::other)
        })
        .await?
    }

    /// Removes the record of an operation that has ended.
    pub async fn close(&mut self) {
        let removed = async {
            tokio::fs::remove_file(&self.file).await?;
            tokio::fs::File::open(folder(&self.context))
                .await?
                .sync_all()
                .await
        };
        if let Err(error) = removed.await
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(%error, "the record of a finished operation cannot be removed");
        }
        self.show(Hold::Nothing, None);
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.context.operations.running().remove(&self.file);
    }
}
