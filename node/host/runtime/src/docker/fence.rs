//! Containers that may run only until a deadline. The daemon kills them at the deadline. If the daemon is dead, a
//! [separate process](crate::supervisor::fence) does.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{Mutex, PoisonError};

use dunlin_state::model::SlotId;
use dunlin_workloads::WorkloadId;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use super::{Inner, migration};
use crate::deadline::Deadline;
use crate::supervisor::fence::{FENCE, Record};
use crate::supervisor::freezer::Target;

const RECORDS: &str = "fences";

#[derive(Debug)]
pub(super) struct Fences {
    supervisor: Vec<OsString>,
    data_dir: PathBuf,
    /// The latest attempt of each slot, with its record and the record's path.
    guarded: Mutex<BTreeMap<SlotId, (WorkloadId, PathBuf, Record)>>,
}

impl Fences {
    pub(super) fn new(supervisor: &[OsString], data_dir: &Path) -> Self {
        Self {
            supervisor: supervisor.to_vec(),
            data_dir: data_dir.to_owned(),
            guarded: Mutex::default(),
        }
    }

    /// Extends an attempt's deadline, if the attempt is guarded.
    fn extend(&self, id: &WorkloadId, dead_by: Deadline) -> Option<io::Result<()>> {
        let mut guarded = self.guarded.lock().unwrap_or_else(PoisonError::into_inner);
        let (known, path, record) = guarded.get_mut(&id.slot)?;
        if known != id {
            return None;
        }
        record.extend(dead_by);
        // The record is gone if the guard has exited because it found the container dead.
        path.exists().then(|| record.write(path))
    }

    async fn guard(&self, id: &WorkloadId, record: Record, container: &str) -> io::Result<()> {
        // A renewal must not depend on the data disk. Only a host without a tmpfs keeps its records there.
        let place = crate::volatile_dir(&self.data_dir).unwrap_or_else(|_| self.data_dir.clone());
        let mut make = DirBuilder::new();
        make.recursive(true)
            .mode(0o700)
            .create(place.join(RECORDS))?;
        let path = place.join(RECORDS).join(container);
        record.write(&path)?;
        let (program, words) = self
            .supervisor
            .split_first()
            .ok_or(io::ErrorKind::NotFound)?;
        let mut child = Command::new(program)
            .args(words)
            .arg(FENCE)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        let input = child.stdin.take();
        let mut input = input.ok_or(io::ErrorKind::BrokenPipe)?;
        let text = [path.as_os_str().as_encoded_bytes(), b"\n"].concat();
        input.write_all(&text).await?;
        migration::end_other_guard(&self.data_dir, container, &path);
        let mut guarded = self.guarded.lock().unwrap_or_else(PoisonError::into_inner);
        guarded.insert(id.slot.clone(), (id.clone(), path, record));
        Ok(())
    }
}

impl Inner {
    pub(super) async fn fence(&self, id: &WorkloadId, dead_by: Deadline) {
        let done = match self.fences.extend(id, dead_by) {
            Some(written) => written,
            None => match self.target(id).await {
                Some(Ok(Target::Container { engine, name })) => {
                    let record = Record::new(engine, name.clone(), dead_by);
                    self.fences.guard(id, record, &name).await
                }
                Some(Err(reason)) => Err(io::Error::other(reason)),
                Some(Ok(Target::Processes { .. })) | None => Ok(()),
            },
        };
        if let Err(error) = done {
            tracing::warn!(%error, "the deadline of {} cannot be passed to its guard", id.slot);
        }
    }
}
