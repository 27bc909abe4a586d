//! Provides secrets and configs to replicas as files, in memory only.
//!
//! Each attempt with such files has a directory on a tmpfs, `<base>/<node>/<attempt>/`, with `secrets/`, `configs/`,
//! and for containers `placed/`:
//!
//! | | a process | a container |
//! |---|---|---|
//! | secrets | the directory `DUNLIN_SECRETS_DIR` | the directory `/run/secrets`, or a file at an absolute target |
//! | configs | the directory `DUNLIN_CONFIGS_DIR` | a file at `/<target>`, or at an absolute target |
//! | default owner | the process's user | 0:0 |
//! | default mode | 0400 | 0444, as Docker |
//!
//! A file in a directory that the replica sees is replaced by a rename, so it is always complete. A file that is
//! mounted individually is overwritten in place, because a mount follows the inode and not the name. Without a tmpfs
//! nothing is written, and the replica is not started.
//!
//! A container's files are mounted from the directory of the attempt that it was created for. When a later attempt
//! reuses the container, that attempt's directory is a symbolic link to the original one.
//!
//! Note that the kernel may swap out a tmpfs.

mod place;
mod pod;
mod write;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use dunlin_state::model::{FileMount, ItemKind, NodeId, ServiceSpec};
use dunlin_workloads::{Workload, WorkloadId};
use tracing::warn;

use super::StartError;
use super::select::Choice;
use crate::secrets::{Content, SecretVault};
use crate::supervisor::user_ids;
use place::Base;
pub use place::volatile_dir;
use write::{Ownership, put};

const SECRETS_VARIABLE: &str = "DUNLIN_SECRETS_DIR";
const CONFIGS_VARIABLE: &str = "DUNLIN_CONFIGS_DIR";
const SECRETS_MOUNT: &str = "/run/secrets";

#[derive(Debug, Clone)]
pub(super) struct Files {
    vault: Option<Arc<SecretVault>>,
    base: Base,
    /// Held while the shared base directory is created and first used, and while it is removed.
    turn: Arc<Mutex<()>>,
}

/// A file or directory of the host that a container sees.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Bind {
    pub(super) source: PathBuf,
    pub(super) target: String,
}

impl Files {
    pub(super) fn new(vault: Option<Arc<SecretVault>>, node: NodeId) -> Self {
        Self {
            vault,
            base: Base::new(node),
            turn: Arc::default(),
        }
    }

    fn directory(&self, id: &WorkloadId) -> Result<PathBuf, String> {
        Ok(self.base.path()?.join(leaf(id)))
    }

    /// Warning for the operator if secrets and configs cannot be provided.
    pub(super) fn notes(&self) -> Option<String> {
        let reason = self.base.path().err()?;
        Some(format!(
            "services with secrets or configs are not started here: {reason}"
        ))
    }

    /// Writes the files of an attempt that is about to start; blocking.
    pub(super) fn prepare(&self, workload: &Workload, choice: Choice) -> Result<(), StartError> {
        if !has_files(&workload.spec) {
            return Ok(());
        }
        let turn = self.turn.lock().unwrap_or_else(PoisonError::into_inner);
        // Permanent for this node: another node may have a tmpfs.
        let directory = self.base.make().map_err(StartError::permanent)?;
        let directory = directory.join(leaf(&workload.id));
        let contents = self.contents(&workload.id, &workload.spec);
        let contents = contents.map_err(StartError::transient)?;
        let owner = owner(&workload.spec, choice).map_err(StartError::permanent)?;
        let made = write::directory(&directory, owner.of_attempt(choice));
        drop(turn);
        let written = made.and_then(|()| self.write(&directory, &contents, owner, choice));
        let written =
            written.and_then(|_| self.write_pod(&directory, &workload.id, &workload.spec));
        written.map_err(|error| {
            let _ = fs::remove_dir_all(&directory);
            StartError::transient(format!(
                "its secrets and configs cannot be written: {error}"
            ))
        })
    }

    /// Updates the files of a running attempt; blocking. Returns whether any file changed.
    pub(super) fn refresh(&self, id: &WorkloadId, spec: &ServiceSpec, choice: Choice) -> bool {
        let Ok(directory) = self.directory(id) else {
            return false;
        };
        let contents = match self.contents(id, spec) {
            Ok(contents) if directory.is_dir() => contents,
            // The refresh came too early, and will be repeated.
            Ok(_) | Err(_) => return false,
        };
        let owner = match owner(spec, choice) {
            Ok(owner) => owner,
            Err(_reason) => return false,
        };
        let own = self.write(&directory, &contents, owner, choice);
        match own.and_then(|changed| self.write_pod(&directory, id, spec).map(|()| changed)) {
            Ok(changed) => changed,
            Err(error) => {
                warn!(slot = %id.slot, %error, "secrets or configs cannot be brought up to date");
                false
            }
        }
    }

    fn contents(&self, id: &WorkloadId, spec: &ServiceSpec) -> Result<Vec<Content>, String> {
        let vault = self.vault.as_ref();
        let vault = vault.ok_or_else(|| "this daemon holds no secrets or configs".to_owned())?;
        let contents = vault.contents(spec, &id.slot.service);
        let mut contents = contents.map_err(|lacking| lacking.to_string())?;
        if let Some(request) = spec.identity {
            let files = vault.identity(&id.slot.service, request);
            contents.extend(files.ok_or("this node has no certificate for its identity")?);
        }
        Ok(contents)
    }

    fn write(
        &self,
        directory: &Path,
        contents: &[Content],
        owner: Ownership,
        choice: Choice,
    ) -> std::io::Result<bool> {
        let mut changed = false;
        for kind in [Place::Secrets, Place::Configs, Place::Alone] {
            let folder = directory.join(kind.folder());
            let here = contents
                .iter()
                .filter(|c| place(c.kind, &c.mount, choice) == kind);
            let mut here = here.peekable();
            if here.peek().is_some() {
                write::directory(&folder, owner.of_directories(choice))?;
            }
            for content in here {
                let path = folder.join(content.mount.file_name());
                let mode = content.mount.mode.unwrap_or(match choice {
                    Choice::Process => 0o400,
                    Choice::Docker => 0o444,
                });
                let owner = owner.of_file(content.mount.uid, content.mount.gid);
                let whole = match (kind, choice) {
                    (Place::Secrets, _) | (_, Choice::Process) => true,
                    (Place::Configs | Place::Alone, Choice::Docker) => false,
                };
                changed |= put(&path, &content.bytes, mode, owner, whole)?;
            }
        }
        Ok(changed)
    }

    /// Environment variables that show a process where its files are.
    pub(super) fn variables(&self, workload: &Workload) -> Vec<(String, String)> {
        let Ok(directory) = self.directory(&workload.id) else {
            return Vec::new();
        };
        let variable = |used: bool, name: &str, place: Place| {
            let path = directory
                .join(place.folder())
                .to_string_lossy()
                .into_owned();
            used.then(|| (name.to_owned(), path))
        };
        let spec = &workload.spec;
        let secrets = variable(
            !spec.secrets.is_empty() || spec.identity.is_some(),
            SECRETS_VARIABLE,
            Place::Secrets,
        );
        let configs = variable(!spec.configs.is_empty(), CONFIGS_VARIABLE, Place::Configs);
        secrets.into_iter().chain(configs).collect()
    }

    pub(super) fn binds(&self, workload: &Workload) -> Vec<Bind> {
        let Ok(mut directory) = self.directory(workload.replica()) else {
            return Vec::new();
        };
        let spec = &workload.spec;
        if workload.part_of.is_some() {
            directory = pod::of_companion(&directory, spec);
        }
        let all = spec.secrets.iter().map(|m| (ItemKind::Secret, m));
        let all = all.chain(spec.configs.iter().map(|m| (ItemKind::Config, m)));
        let mut binds = pod::binds(&directory, spec);
        let mut whole = spec.identity.is_some();
        binds.extend(whole.then(|| Bind {
            source: directory.join(Place::Secrets.folder()),
            target: SECRETS_MOUNT.to_owned(),
        }));
        for (kind, mount) in all {
            let place = place(kind, mount, Choice::Docker);
            let folder = directory.join(place.folder());
            let bind = match place {
                Place::Secrets if whole => continue,
                Place::Secrets => {
                    whole = true;
                    Bind {
                        source: folder,
                        target: SECRETS_MOUNT.to_owned(),
                    }
                }
                Place::Configs | Place::Alone => Bind {
                    source: folder.join(mount.file_name()),
                    target: match mount.target().starts_with('/') {
                        true => mount.target().to_owned(),
                        false => format!("/{}", mount.target()),
                    },
                },
            };
            binds.push(bind);
        }
        binds
    }

    /// Moves an attempt's files, which must already be written, to the path that a container created for an earlier
    /// attempt has mounted; blocking.
    pub(super) fn stand_in(&self, id: &WorkloadId, made_for: &WorkloadId) -> std::io::Result<()> {
        let (Ok(own), Ok(place)) = (self.directory(id), self.directory(made_for)) else {
            return Ok(());
        };
        if id == made_for || !own.is_dir() || own.is_symlink() {
            return Ok(());
        }
        if place.exists() {
            fs::remove_dir_all(&place)?;
        }
        fs::rename(&own, &place)?;
        std::os::unix::fs::symlink(leaf(made_for), &own)
    }

    /// Deletes the files of an attempt that has ended; blocking.
    pub(super) fn remove(&self, id: &WorkloadId) {
        if let Ok(directory) = self.directory(id)
            && let Err(error) = remove(&directory)
        {
            warn!(slot = %id.slot, %error, "the files of secrets cannot be deleted");
        }
        self.tidy();
    }

    fn tidy(&self) {
        let _turn = self.turn.lock().unwrap_or_else(PoisonError::into_inner);
        self.base.tidy();
    }

    /// Deletes the files of all attempts but these; blocking.
    pub(super) fn sweep(&self, living: &BTreeSet<WorkloadId>) {
        let Ok(base) = self.base.path() else {
            return;
        };
        let mut keep: BTreeSet<String> = living.iter().map(leaf).collect();
        let places: Vec<String> = keep
            .iter()
            .filter_map(|own| target(&base.join(own)))
            .collect();
        keep.extend(places);
        let entries = fs::read_dir(&base);
        for entry in entries.into_iter().flatten().flatten() {
            let known = entry.file_name().to_str().is_some_and(|n| keep.contains(n));
            if !known && let Err(error) = remove(&entry.path()) {
                warn!(path = %entry.path().display(), %error, "cannot be deleted");
            }
        }
        self.tidy();
    }
}

/// Name of the sibling directory that the link points to.
fn target(link: &Path) -> Option<String> {
    let target = fs::read_link(link).ok()?;
    target.to_str().map(str::to_owned)
}

/// Deletes a directory, and its target if it is a link. Does nothing if it does not exist.
fn remove(directory: &Path) -> std::io::Result<()> {
    if let Some(place) = target(directory) {
        fs::remove_file(directory)?;
        return remove(&directory.with_file_name(place));
    }
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Place {
    /// In the secrets directory, which the replica sees as a whole.
    Secrets,
    Configs,
    /// A container's secret that is mounted as an individual file.
    Alone,
}

impl Place {
    fn folder(self) -> &'static str {
        match self {
            Self::Secrets => "secrets",
            Self::Configs => "configs",
            Self::Alone => "placed",
        }
    }
}

fn place(kind: ItemKind, mount: &FileMount, choice: Choice) -> Place {
    match (kind, choice) {
        (ItemKind::Config, _) => Place::Configs,
        (ItemKind::Secret, Choice::Process) => Place::Secrets,
        (ItemKind::Secret, Choice::Docker) if mount.target().starts_with('/') => Place::Alone,
        (ItemKind::Secret, Choice::Docker) => Place::Secrets,
    }
}

fn has_files(spec: &ServiceSpec) -> bool {
    !spec.secrets.is_empty()
        || !spec.configs.is_empty()
        || spec.identity.is_some()
        || pod::has_files(spec)
}

/// Default owner of files that name no owner.
fn owner(spec: &ServiceSpec, choice: Choice) -> Result<Ownership, String> {
    let user = match (choice, &spec.user) {
        (Choice::Process, Some(user)) => Some(user_ids(user)?),
        (Choice::Process | Choice::Docker, _) => None,
    };
    Ok(Ownership::new(user))
}

/// A directory name that is unique to the attempt on this node. Service and namespace are DNS labels, and the other
/// parts are numbers or a node id.
pub(super) fn leaf(id: &WorkloadId) -> String {
    use dunlin_state::model::Slot;
    let (service, slot) = (&id.slot.service, &id.slot.slot);
    let slot = match slot {
        Slot::Replica(index) => format!("r{index}"),
        Slot::Node(node) => format!("n{node}"),
    };
    let (epoch, attempt) = (id.epoch, id.attempt);
    format!(
        "{}.{}.{slot}-{epoch}-{attempt}",
        service.namespace(),
        service.name()
    )
}

#[cfg(test)]
mod tests;
