//! Brings what earlier releases have stored about backups up to date.

use std::fs;

use dunlin_base::operations::{Entry, Recorded};
use dunlin_base::{Caller, Context};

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
