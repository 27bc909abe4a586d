//! Finds edits on this host that no service sees: at a path whose data has left, or of a file that a deploy has copied.

use std::collections::{BTreeMap, VecDeque};
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use dunlin_state::model::{FileState, HostLayout, ServiceKey, VolumeId};
use serde::{Deserialize, Serialize};

use super::records::Record;
use super::replace::spared;
use super::{VolumeRoot, delivery};

const USE: &str = "use";

/// The entries that a regular look reads, from the top down. People edit near the top.
const MAX_ENTRIES: usize = 10_000;
const MAX_EDITS: usize = 1_000;

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Use {
    Active,
    /// Later edits are in no data. The time is in milliseconds since the Unix epoch.
    EndedAt(u64),
}

/// For each path of this host, its target in the container and its content at the last deploy.
type Copied = BTreeMap<String, (String, FileState)>;

/// All these functions block.
impl VolumeRoot {
    pub(super) fn mark_in_use(&self, volume: &VolumeId) -> io::Result<()> {
        self.record(volume, USE).write(&Use::Active)
    }

    /// Since when edits at the path of an inactive volume are unused; `None` if it never had the data. `moved` is the time of
    /// the move that took it away.
    pub fn unused_since(&self, volume: &VolumeId, moved: Option<u64>) -> io::Result<Option<u64>> {
        let record = self.record(volume, USE);
        let since = match record.read()? {
            Some(Use::EndedAt(at)) => moved.max(Some(at)),
            Some(Use::Active) => moved.or(Some(now())),
            None => moved,
        };
        since.map_or(Ok(()), |at| record.write(&Use::EndedAt(at)))?;
        Ok(since)
    }

    pub fn unused_edits(
        &self,
        volume: &VolumeId,
        layout: &HostLayout,
        moved: Option<u64>,
    ) -> io::Result<Vec<String>> {
        let Some(since) = self.unused_since(volume, moved)? else {
            return Ok(Vec::new());
        };
        self.check_enclosure(volume, layout)?;
        Ok(changed(layout, since, MAX_ENTRIES))
    }

    /// Notes that a deploy has delivered the edits so far, or that its user does without them.
    pub fn settle_edits(&self, volume: &VolumeId) -> io::Result<()> {
        self.record(volume, USE).write(&Use::EndedAt(now()))
    }

    /// Checks that a move would replace only what an earlier one has left, or what a deploy has dealt with.
    pub fn check_vacant(
        &self,
        volume: &VolumeId,
        layout: &HostLayout,
        moved: Option<u64>,
    ) -> io::Result<()> {
        let since = self.unused_since(volume, moved)?;
        let why = if since.is_some() {
            "was changed after its files moved away"
        } else {
            "exists and is not empty"
        };
        changed(layout, since.unwrap_or(0), usize::MAX)
            .first()
            .map_or(Ok(()), |_| {
                Err(io::Error::other(format!("{} {why}", layout.path)))
            })
    }

    fn copied(&self, service: &ServiceKey) -> Record {
        self.record_at(format!(
            ".copied/{}/{}",
            service.namespace(),
            service.name()
        ))
    }

    /// Remembers the files of this host that a deploy has copied for a service, each with its target.
    pub fn remember_copied(
        &self,
        service: &ServiceKey,
        files: &BTreeMap<String, String>,
    ) -> io::Result<()> {
        let found = files
            .iter()
            .filter_map(|(path, target)| Some((path.clone(), (target.clone(), content(path)?))));
        self.copied(service).write(&Copied::from_iter(found))
    }

    /// The path and the target of each copied file that has changed since.
    pub fn edited_copies(&self, service: &ServiceKey) -> io::Result<Vec<(String, String)>> {
        let known: Copied = self.copied(service).read()?.unwrap_or_default();
        let edited = known
            .into_iter()
            .filter(|(path, (_, old))| content(path).is_some_and(|now| now != *old));
        Ok(edited.map(|(path, (target, _))| (path, target)).collect())
    }
}

fn content(path: &str) -> Option<FileState> {
    delivery::state(&fs::canonicalize(path).ok()?, "")
}

fn now() -> u64 {
    u64::try_from(UNIX_EPOCH.elapsed().unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}

/// The first files that have changed after this time, or else a folder that has lost an entry, as `FOLDER/.`.
/// An empty path has no edit.
fn changed(layout: &HostLayout, since: u64, most: usize) -> Vec<String> {
    let Ok(root) = fs::canonicalize(&layout.path) else {
        return Vec::new();
    };
    let mut files = Vec::new();
    let spared = spared(layout, &root);
    let (mut open, mut seen, mut folder) = (VecDeque::from([root.clone()]), 0, None);
    while let Some(path) = open.pop_front().filter(|_| files.len() < MAX_EDITS) {
        seen += 1;
        let Ok(found) = path.symlink_metadata() else {
            continue;
        };
        let is_newer = i128::from(found.ctime()) * 1_000
            + i128::from(found.ctime_nsec() / 1_000_000)
            > i128::from(since);
        if found.is_dir() {
            let entries = fs::read_dir(&path)
                .into_iter()
                .flatten()
                .flatten()
                .map(|entry| entry.path());
            open.extend(
                entries
                    .filter(|entry| !spared.contains(entry))
                    .take(most.saturating_sub(seen + open.len())),
            );
            // An editor changes the folder of a Compose file when it saves that.
            if is_newer
                && !spared
                    .iter()
                    .any(|own| own.parent() == Some(Path::new(&path)))
            {
                folder = Some(path);
            }
        } else if is_newer {
            files.push(path);
        }
    }
    let end = if files.is_empty() { "/." } else { "" };
    files.extend(folder.filter(|_| seen > 1 && files.is_empty()));
    let inner = files
        .iter()
        .filter_map(|file| file.strip_prefix(&root).ok());
    inner
        .map(|name| {
            PathBuf::from_iter(Path::new(&layout.path).iter().chain(name))
                .display()
                .to_string()
                + end
        })
        .collect()
}
