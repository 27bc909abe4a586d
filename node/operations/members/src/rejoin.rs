//! Switches to another cluster on trial. The previous cluster's files are set aside, and restored if the new cluster
//! does not admit this node.
//!
//! ```text
//! join/ticket    the ticket of the new cluster; deleted once the node is a member or has given up
//! join/before/   the previous cluster's files; complete once the directory has this name
//! join/failed    why the last attempt failed
//! ```
//!
//! Each step is idempotent, so a crash between steps does not change the outcome.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use dunlin_base::identity::{IdentityError, io_error, write_durably};
use dunlin_trust::Ticket;
use tokio::sync::watch;

use crate::cluster::{Belonging, cluster_of};

const FOLDER: &str = "join";
const TICKET: &str = "ticket";
const BEFORE: &str = "before";
const FAILED: &str = "failed";
/// Marks the first cluster of a node. No other cluster can remember such a node, so a join need not ask for that.
pub(crate) const FIRST: &str = "first-cluster";

/// Files that belong to the node and survive a change of cluster.
const OWN: [&str; 3] = ["node.key", "boot", "lock"];

/// Timeout for admission. Reachable members admit a node in a tenth of a second, and the node retries every second.
const PATIENCE: Duration = Duration::from_secs(20);

/// Makes this node join another cluster at its next start.
pub(crate) fn plan(data_dir: &Path, ticket: &Ticket) -> Result<(), IdentityError> {
    let folder = data_dir.join(FOLDER);
    fs::create_dir_all(&folder).map_err(io_error("create", &folder))?;
    remove(&folder.join(FAILED))?;
    write_durably(&folder.join(TICKET), ticket.to_string().as_bytes())
}

/// Whether the node will join another cluster at its next start.
pub fn is_planned(data_dir: &Path) -> bool {
    data_dir.join(FOLDER).join(TICKET).exists()
}

/// Whether this node may have been a member of its cluster before: it has run before, and is not founding a new
/// cluster.
pub fn returns(data_dir: &Path, invited: bool) -> bool {
    let [key, ..] = OWN;
    data_dir.join(key).exists()
        && !data_dir.join(FOLDER).join(BEFORE).join(FIRST).exists()
        && (invited || matches!(cluster_of(data_dir), Ok(Some(_))))
}

/// Whether no daemon has used the data directory yet.
pub fn is_new(data_dir: &Path) -> bool {
    !data_dir.join(OWN[0]).exists()
}

pub fn mark_first(data_dir: &Path) {
    let _only_saves_time = write_durably(&data_dir.join(FIRST), b"");
}

/// Why the last move to another cluster failed.
pub(crate) fn failure(data_dir: &Path) -> Option<String> {
    fs::read_to_string(data_dir.join(FOLDER).join(FAILED)).ok()
}

/// If a join is planned, puts the present cluster's files aside and returns the ticket.
pub fn prepare(data_dir: &Path) -> Result<Option<String>, IdentityError> {
    let folder = data_dir.join(FOLDER);
    let path = folder.join(TICKET);
    let ticket = match fs::read_to_string(&path) {
        Ok(ticket) => ticket,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(io_error("read", &path)(source)),
    };
    if !folder.join(BEFORE).exists() {
        put_aside(data_dir, &folder)?;
    }
    Ok(Some(ticket))
}

/// Sets the cluster's files aside: first hard-links them into the backup, then removes the originals.
fn put_aside(data_dir: &Path, folder: &Path) -> Result<(), IdentityError> {
    let (before, beginning) = (folder.join(BEFORE), folder.join("before.new"));
    if beginning.exists() {
        fs::remove_dir_all(&beginning).map_err(io_error("remove", &beginning))?;
    }
    fs::create_dir(&beginning).map_err(io_error("create", &beginning))?;
    let files = files_of_cluster(data_dir)?;
    for (name, path) in &files {
        fs::hard_link(path, beginning.join(name)).map_err(io_error("keep", path))?;
    }
    fs::rename(&beginning, &before).map_err(io_error("rename", &beginning))?;
    files.iter().try_for_each(|(_, path)| remove(path))
}

fn files_of_cluster(data_dir: &Path) -> Result<Vec<(std::ffi::OsString, PathBuf)>, IdentityError> {
    let mut files = Vec::new();
    for entry in fs::read_dir(data_dir).map_err(io_error("list", data_dir))? {
        let entry = entry.map_err(io_error("list", data_dir))?;
        let kind = entry.file_type();
        let is_file = kind.map_err(io_error("look at", &entry.path()))?.is_file();
        let name = entry.file_name();
        if is_file && !OWN.iter().any(|own| name == *own) {
            files.push((name, entry.path()));
        }
    }
    Ok(files)
}

/// Returns to the previous cluster, and saves the reason for the user.
pub fn go_back(data_dir: &Path, error: &dyn std::fmt::Display) -> Result<(), IdentityError> {
    tracing::error!(%error, "returning to the previous cluster");
    let folder = data_dir.join(FOLDER);
    write_durably(&folder.join(FAILED), error.to_string().as_bytes())?;
    let before = folder.join(BEFORE);
    if before.exists() {
        for (name, path) in files_of_cluster(data_dir)? {
            // A file that is not in the backup belongs to the new cluster.
            if !before.join(&name).exists() {
                remove(&path)?;
            }
        }
        for (name, path) in files_of_cluster(&before)? {
            fs::rename(&path, data_dir.join(name)).map_err(io_error("bring back", &path))?;
        }
    }
    finish(&folder)
}

/// Deletes the ticket and the backup after the trial, whatever its result.
fn finish(folder: &Path) -> Result<(), IdentityError> {
    remove(&folder.join(TICKET))?;
    let before = folder.join(BEFORE);
    match fs::remove_dir_all(&before) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(io_error("remove", &before)(error))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

fn remove(path: &Path) -> Result<(), IdentityError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(io_error("remove", path)(error))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Ends the trial when the cluster admits this node. Returns only if admission times out.
pub async fn in_vain(
    on_trial: bool,
    data_dir: PathBuf,
    mut belonging: watch::Receiver<Belonging>,
) -> String {
    if !on_trial {
        return std::future::pending().await;
    }
    let let_in = belonging.wait_for(|belonging| belonging.membership.is_some());
    let let_in = tokio::time::timeout(PATIENCE, let_in).await;
    match let_in.map(|seen| seen.is_ok()) {
        Err(_elapsed) => {
            let ticket = belonging.borrow().ticket.clone();
            let asked = ticket.map_or_else(Vec::new, |ticket| ticket.addresses);
            let asked: Vec<String> = asked.iter().map(ToString::to_string).collect();
            let (asked, seconds) = (asked.join(", "), PATIENCE.as_secs());
            return format!(
                "no member answers at {asked} for {seconds} s: is a member running there, and do UDP and TCP pass both ways?"
            );
        }
        Ok(false) => {}
        Ok(true) => {
            if let Err(error) = finish(&data_dir.join(FOLDER)) {
                tracing::warn!(%error, "the files of the previous cluster cannot be removed");
            }
        }
    }
    std::future::pending().await
}

#[cfg(test)]
mod tests;
