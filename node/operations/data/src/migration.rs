//! Reads what earlier releases have stored about backups and removals.

use std::fs;

use dunlin_base::operations::{Entry, Recorded};
use dunlin_base::{Caller, Context};
use dunlin_core::risks::{Before, TOGETHER_MS, contemporaries};
use dunlin_state::desired::RemovedService;

/// The folder in which release 0.3.0 kept the `after` commands that it owed.
const OWED_COMMANDS: &str = "backup-commands";

/// Moves the records of owed commands into the journal.
pub(crate) async fn journal_owed_commands<Owed: Recorded>(context: &Context) {
    let files = fs::read_dir(context.info.data_dir.join(OWED_COMMANDS));
    for file in files.into_iter().flatten().flatten() {
        let owed = fs::read(file.path())
            .ok()
            .and_then(|bytes| serde_json::from_slice::<Owed>(&bytes).ok());
        if let Some(owed) = owed
            && Entry::new(context)
                .save(&Caller::member(), &owed)
                .await
                .is_ok()
        {
            // A record that stays only repeats the command.
            let _left = fs::remove_file(file.path());
        }
    }
}

/// Earlier releases did not record which services went together. Their manual promises the latest series of removals,
/// which a gap of ten minutes ends.
pub(crate) fn last_series(
    cluster: &impl Before,
    mut removed: Vec<&RemovedService>,
) -> Vec<RemovedService> {
    removed.retain(|one| one.removal.is_none());
    removed.sort_by_key(|one| std::cmp::Reverse(one.at));
    let gap = removed
        .windows(2)
        .position(|pair| pair[0].at - pair[1].at > TOGETHER_MS);
    removed.truncate(gap.map_or(removed.len(), |at| at + 1));
    contemporaries(cluster, removed)
        .into_iter()
        .cloned()
        .collect()
}
