//! Remembers who has run commands in this node's replicas, so that the removal of a person can name those replicas.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use dunlin_state::model::ServiceKey;

use crate::identity::write_durably;

const FILE: &str = "commands.json";
/// The oldest give way.
const MAX_ENTRIES: usize = 2_000;

static WRITING: Mutex<()> = Mutex::new(());

/// An author, a service, and the time of the last command.
type Entries = Vec<(String, ServiceKey, u64)>;

fn read(data_dir: &Path) -> Entries {
    serde_json::from_slice(&std::fs::read(data_dir.join(FILE)).unwrap_or_default())
        .unwrap_or_default()
}

/// `started` is when the replica began: one entry covers all commands in it. This blocks.
pub fn note(data_dir: &Path, author: &str, service: &ServiceKey, (started, now): (u64, u64)) {
    let _alone = WRITING.lock().unwrap_or_else(PoisonError::into_inner);
    let mut all = read(data_dir);
    let known = all
        .iter()
        .position(|(who, what, _)| who == author && what == service);
    if known
        .map(|index| all.remove(index))
        .is_some_and(|(.., at)| at >= started)
    {
        return;
    }
    all.push((author.to_owned(), service.clone(), now));
    let text = serde_json::json!(all[all.len().saturating_sub(MAX_ENTRIES)..]).to_string();
    if let Err(error) = write_durably(&data_dir.join(FILE), text.as_bytes()) {
        tracing::warn!(%error, "cannot record who runs a command");
    }
}

/// The services in which these authors have run commands, each with the time of the last. This blocks.
pub fn of(data_dir: &Path, is_meant: impl Fn(&str) -> bool) -> BTreeMap<ServiceKey, u64> {
    let all = read(data_dir)
        .into_iter()
        .filter(|(author, ..)| is_meant(author));
    all.map(|(_, service, at)| (service, at)).collect()
}
