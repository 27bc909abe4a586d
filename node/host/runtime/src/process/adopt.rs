//! Finds the attempts that an earlier run of the daemon started.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dunlin_state::model::Outputs;
use dunlin_workloads::{Adopted, Running, WorkloadId};
use tracing::warn;

use super::super::{Ending, Found};
use super::watch::{Watched, conclude};
use super::{Inner, blocking, directory, take_lock};
use crate::supervisor::{ExitRecord, LaunchSpec, Paths, RunRecord, boot_id, read_json};

const RECORD_PAUSE: Duration = Duration::from_millis(20);

enum State {
    /// Exit code, and whether the attempt ran out of memory.
    Ended(i32, bool),
    /// The attempt's supervisor still runs.
    Locked,
}

impl Inner {
    /// Finds all attempts, running or ended.
    pub(super) async fn adopt(self: Arc<Self>) -> Vec<Found> {
        let inner = self.clone();
        let all = blocking(move || inner.survey()).await.unwrap_or_default();
        let mut found = Vec::new();
        for (paths, spec, state) in all {
            let id = WorkloadId::from(spec.id.clone());
            found.extend(self.take_over(paths, spec, id, state).await);
        }
        found
    }

    async fn take_over(
        self: &Arc<Self>,
        paths: Paths,
        spec: LaunchSpec,
        id: WorkloadId,
        state: State,
    ) -> Option<Found> {
        let ended = |code, oom| Found {
            adopted: Adopted {
                running: Running {
                    id: id.clone(),
                    workload: String::new(),
                    endpoints: Vec::new(),
                    image_health: None,
                    volumes: Vec::new(),
                    exposes: Vec::new(),
                    addresses: None,
                },
                revision: spec.revision.clone(),
                exited: Some((code, oom)),
                was_stopped: false,
                outputs: Ok(Outputs::default()),
            },
            ended: None,
            is_attended: false,
        };
        match state {
            State::Ended(code, oom) => return Some(ended(code, oom)),
            State::Locked => {}
        }
        let Some(record) = record(&paths).await else {
            warn!(path = %paths.directory().display(), "a supervisor does not say what it runs");
            // The record of an end makes it give up, if it ever goes on.
            blocking(move || conclude(&paths)).await;
            return Some(ended(KILLED.0, KILLED.1));
        };
        match Watched::adopt(&record) {
            Ok(watched) => {
                self.sources
                    .note(paths.directory(), record.supervisor, &spec.networks);
                Some(Found {
                    adopted: Adopted {
                        running: self.running(&id, &record, spec.address),
                        revision: spec.revision,
                        exited: None,
                        was_stopped: false,
                        outputs: Ok(Outputs::default()),
                    },
                    ended: Some(self.ended(watched, paths)),
                    is_attended: spec.console.is_some(),
                })
            }
            // The attempt ended between the two checks.
            Err(_) => match blocking(move || conclude(&paths)).await? {
                Ending::Exited { code, oom } => Some(ended(code, oom)),
                Ending::Lost => Some(ended(KILLED.0, KILLED.1)),
            },
        }
    }

    fn survey(&self) -> Vec<(Paths, LaunchSpec, State)> {
        let mut all = Vec::new();
        for namespace in children(&self.workloads) {
            for service in children(&namespace) {
                for attempt in children(&service) {
                    all.extend(self.look_at(&attempt));
                }
            }
        }
        all
    }

    fn look_at(&self, path: &Path) -> Option<(Paths, LaunchSpec, State)> {
        let paths = Paths::new(path);
        let lock = match take_lock(&paths.lock()) {
            Ok(lock) => lock,
            Err(error) => {
                warn!(path = %path.display(), %error, "cannot find out whether this attempt runs");
                return None;
            }
        };
        let spec = match read_json::<LaunchSpec>(&paths.spec()) {
            Ok(spec) => spec,
            Err(error) => {
                // A power loss may corrupt the record. If no supervisor holds the lock, deleting it loses nothing.
                warn!(path = %path.display(), %error, "an attempt's record is damaged");
                if lock.is_some() {
                    directory::delete(path);
                }
                return None;
            }
        };
        if self.directory(&WorkloadId::from(spec.id.clone())) != path {
            warn!(path = %path.display(), "an attempt's record belongs elsewhere; left alone");
            return None;
        }
        let state = match lock {
            None => State::Locked,
            Some(_lock) => match conclude(&paths) {
                Ending::Exited { code, oom } => State::Ended(code, oom),
                Ending::Lost => State::Ended(KILLED.0, KILLED.1),
            },
        };
        Some((paths, spec, state))
    }
}

/// The ending that is reported for an attempt if its exit was not observed.
const KILLED: (i32, bool) = (128 + 9, false);

fn children(path: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(path) else {
        return Vec::new();
    };
    let mut paths: Vec<PathBuf> = entries
        .filter_map(|entry| {
            let entry = entry.ok()?;
            entry.file_type().ok()?.is_dir().then(|| entry.path())
        })
        .collect();
    paths.sort();
    paths
}

async fn record(paths: &Paths) -> Option<RunRecord> {
    let wait = async {
        loop {
            let record = read_json::<RunRecord>(&paths.run());
            if let Ok(record) = record
                && record.boot == boot_id()
            {
                return Some(record);
            }
            if !super::is_held(paths).unwrap_or(true) {
                return None;
            }
            tokio::time::sleep(RECORD_PAUSE).await;
        }
    };
    tokio::time::timeout(super::spawn::HANDSHAKE_TIMEOUT, wait)
        .await
        .ok()?
}

pub(super) fn has_ended(paths: &Paths) -> bool {
    read_json::<ExitRecord>(&paths.exit()).is_ok()
}
