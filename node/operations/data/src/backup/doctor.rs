//! Finds, for `dunlin doctor`, what would make backups fail or unsafe.

use std::time::Duration;

use dunlin_api::{Check, CheckStatus};
use dunlin_base::Context;
use dunlin_core::data::pauses::saved_sets;
use dunlin_core::engine::Engine;
use dunlin_storage::{VolumeRoot, snapshots_fit};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::names;
use crate::targets::{Target, addresses_of_users};

/// Time for measuring volumes.
const PATIENCE: Duration = Duration::from_secs(5);

fn warn(name: &str, detail: String, fix: String) -> Check {
    Check {
        name: name.to_owned(),
        status: CheckStatus::Warn,
        detail,
        fix: Some(fix),
    }
}

pub async fn checks(context: &Context) -> Vec<Check> {
    let vault = context.vault.clone();
    let found = context.engine.ask(move |engine| {
        let targets = addresses_of_users(engine)
            .into_keys()
            .filter_map(|name| Target::open(&vault, &name).ok());
        let checks = targets.filter_map(|target| of_target(engine, &target));
        (
            Vec::from_iter(checks.chain(unverified(engine))),
            saved_sets(engine),
        )
    });
    let (mut checks, sets) = found.await.unwrap_or_default();
    let root = VolumeRoot::below(&context.info.data_dir);
    let large = spawn_blocking(move || {
        sets.into_iter().find(|set| {
            !snapshots_fit(
                root.root(),
                &Vec::from_iter(set.iter().map(|volume| root.path(volume))),
            )
        })
    });
    let detail = match timeout(PATIENCE, large).await {
        Ok(Ok(None)) => return checks,
        Ok(Ok(Some(set))) => format!("the disk has no room for a copy of {}, so backups fail while its services run", names(&set)),
        _ => "the disk is half full, and its volumes have too many files to tell whether a backup's copy fits".to_owned(),
    };
    checks.push(warn(
        "room for backups",
        detail,
        "free space, give a large volume 'backup: {alone: true}', or use Btrfs or XFS".to_owned(),
    ));
    checks
}

fn of_target(engine: &Engine, target: &Target) -> Option<Check> {
    let name = &target.name;
    let rekey = format!("`dunlin backup target rekey {name}`");
    let (fault, fix) = match target.fault(engine) {
        Some(fault) => (
            fault,
            "bring that node back, or add another target".to_owned(),
        ),
        None if !target.access.is_member_key() => (
            "every node has its passphrase, and can read all secrets in the saved state".to_owned(),
            rekey,
        ),
        None if target.lacks_recovery_key(engine) => (
            "its passphrase was deleted from the cluster, so no state is saved".to_owned(),
            rekey,
        ),
        None if !target.sealed_only => (
            "its passphrase also accepts saved states that are not sealed".to_owned(),
            rekey,
        ),
        None => exposure(engine, target)?,
    };
    Some(warn("backup target", format!("{name}: {fault}"), fix))
}

fn unverified(engine: &Engine) -> impl Iterator<Item = Check> {
    engine
        .volumes()
        .into_iter()
        .filter(|copy| copy.counts)
        .filter_map(|copy| {
            let (volume, fault) = (copy.held.volume, copy.held.backup?.verified?.fault?);
            Some(warn(
                "backup verification",
                format!("failed for volume {volume}: {fault}"),
                format!("remove the cause, then `dunlin backup verify {volume}`"),
            ))
        })
}

/// How a plain node of a tightened cluster can still reach a target, and the remedy.
fn exposure(engine: &Engine, target: &Target) -> Option<(String, String)> {
    let desired = engine.desired();
    let is_known = desired
        .items
        .secrets
        .get(&crate::targets::key(&target.name).ok()?)?
        .updated
        < desired.trust.settings.tight_since()?;
    let (fault, fix) = match target.node {
        Some(node) if !desired.is_manager(node) => (
            "a plain node stores it, and can delete it",
            "add a target on an admin's node or a server",
        ),
        None if is_known => (
            "plain nodes have its credentials from before `dunlin tighten`",
            "change them at the storage, or take the folder or ssh key from those nodes; then run `dunlin backup target update`",
        ),
        _ => return None,
    };
    Some((fault.to_owned(), fix.to_owned()))
}
