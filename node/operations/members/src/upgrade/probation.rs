//! What the new program checks itself while it is on probation. The program that watches it cannot know these limits.

use std::io;
use std::path::Path;
use std::time::Duration;

use dunlin_core::engine::Engine;
use dunlin_state::model::previous_release::{UPGRADE_FIRST, is_too_old};
use thiserror::Error;

use super::{Record, installation};
use crate::Members;

/// Shorter than the interval at which the watcher judges this daemon.
const LOOK: Duration = Duration::from_millis(100);

#[derive(Debug, Error)]
pub enum ProbationError {
    #[error("this host runs Dunlin {0}; {UPGRADE_FIRST}")]
    OutdatedHost(semver::Version),
    #[error(
        "these members run too old a version: {0}; {UPGRADE_FIRST}, or remove those that are gone for good with `dunlin node rm`"
    )]
    OutdatedMembers(String),
    #[error("cannot learn the version of the installed program: {0}")]
    UnknownVersion(#[from] io::Error),
}

/// Must run before the daemon changes any file, since the host goes back to the installed program.
pub async fn check_installed(data_dir: &Path) -> Result<(), ProbationError> {
    let version = installation::version_of(&Record::read(data_dir).program).await?;
    if is_too_old(&version.to_string()) {
        return Err(ProbationError::OutdatedHost(version));
    }
    Ok(())
}

/// Returns only on probation, once a member turns out to be too old.
pub async fn outdated_members(context: Members) -> ProbationError {
    while context.is_on_trial() {
        if let Ok(Some(members)) = context.engine.ask(Engine::upgrade_blockers).await {
            return ProbationError::OutdatedMembers(members);
        }
        tokio::time::sleep(LOOK).await;
    }
    std::future::pending().await
}
