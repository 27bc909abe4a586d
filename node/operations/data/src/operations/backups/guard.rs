//! Keeps a service from starting on an empty volume although a backup of it exists, as after the loss of all nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use dunlin_api::{ErrorBody, ErrorCode};
use dunlin_base::Failure;
use dunlin_core::data::adoption::Adoption;
use dunlin_core::data::backups::{check_no_backup, new_volumes};
use dunlin_core::data::history;
use dunlin_core::engine::Engine;
use dunlin_state::desired::Command;
use dunlin_state::model::ServiceKey;
use dunlin_state::model::{INSTANCE_MARK, UnfinishedOperation, VolumeId};
use tokio::time::timeout;

use super::find;
use crate::Data;

/// Time for the targets to answer about a volume without a backup policy, which rarely has a backup.
const PATIENCE: Duration = Duration::from_secs(5);

/// Refuses a deploy that names an unknown target, or that would create an empty volume although a backup exists.
pub async fn check_deploy(
    context: &Data,
    commands: &[Command],
    adoptions: &[Adoption],
) -> Result<(), Failure> {
    check_no_restore(context, commands).await?;
    let names = context.backups.names_of_users().await.map_err(Failure)?;
    let existing = match names.is_empty() {
        true => Vec::new(),
        false => context.engine.ask(Engine::volumes).await?,
    };
    let desired = context
        .engine
        .ask(|engine| engine.desired().clone())
        .await?;
    // Until a project for each site is deployed, one site's data says nothing about another's.
    let deployed = BTreeSet::from_iter(desired.services.keys().map(ServiceKey::namespace));
    let (at_sites, existing): (Vec<_>, Vec<_>) = existing.into_iter().partition(|copy| {
        let parts = copy.held.volume.namespace().split_once(INSTANCE_MARK);
        parts.is_some_and(|(template, _)| !deployed.contains(template))
    });
    let at_sites = BTreeSet::from_iter(at_sites.into_iter().map(|copy| copy.held.volume));
    let members = Vec::from_iter(desired.trust.nodes());
    let would_be_empty = |volume: &VolumeId| {
        let is_there = |node: &_| !desired.is_of_other_site(*node, volume.namespace());
        at_sites.is_empty() || !at_sites.contains(volume) && members.iter().any(is_there)
    };
    let created = new_volumes(commands, &existing, &names)?;
    let found = if names.is_empty() || created.is_empty() {
        return Ok(());
    } else if created.values().any(Option::is_some) {
        find(context, None).await?
    } else {
        let found = timeout(PATIENCE, find(context, None)).await;
        found.unwrap_or_else(|_elapsed| Ok(Default::default()))?
    };
    let backups = found.backups.into_iter().filter(|backup| {
        adoptions
            .iter()
            .all(|newer| newer.volume != backup.volume || newer.written < backup.at)
    });
    // An automatic target ends with its cluster, so the volume of such a backup was removed on purpose.
    let backups = backups
        .filter(|backup| would_be_empty(&backup.volume) && names.contains(&backup.target))
        .map(|backup| (backup.volume, backup.target, backup.at));
    Ok(check_no_backup(created, backups, &found.faults)?)
}

/// The services would start on data of two moments, and the rest of the restore would be refused.
async fn check_no_restore(context: &Data, commands: &[Command]) -> Result<(), Failure> {
    let restores = context.engine.ask(|engine| {
        let mut found = Vec::new();
        for register in engine.observed().filter(|register| !register.report.left) {
            let all = register
                .report
                .operations
                .iter()
                .filter(|one| !one.restores.is_empty());
            let is_alive = engine.health(register.node).holds_claims();
            found.extend(
                all.filter(|one| is_alive || !is_complete(engine, one))
                    .map(|one| (one.clone(), is_alive)),
            );
        }
        found
    });
    let deploys = |namespace: &str| {
        commands.iter().any(|command| matches!(command, Command::Deploy { service, .. } if service.namespace() == namespace))
    };
    match restores
        .await?
        .into_iter()
        .find(|(one, _)| one.namespace.as_deref().is_some_and(deploys))
    {
        Some((restore, is_alive)) => {
            let text = format!("{} has not ended; nothing was changed", restore.title);
            let hint = if is_alive {
                "try again when `dunlin status` no longer lists it"
            } else {
                &restore.by_hand
            };
            Err(Failure(
                ErrorBody::new(ErrorCode::Refused, text).with_hint(hint),
            ))
        }
        None => Ok(()),
    }
}

/// A lost node's restore that shows no restored volume may still be half done: another node may be finishing its first.
fn is_complete(engine: &Engine, restore: &UnfinishedOperation) -> bool {
    let is_restored = |(volume, line): &(VolumeId, Option<u32>)| {
        history::active(engine, volume).map(|now| now.line) != *line
    };
    restore.restores.iter().all(is_restored)
}

/// Refuses to start a stopped service on an empty volume although a backup exists, as after an incomplete recovery.
pub async fn check_start(context: &Data, service: ServiceKey) -> Result<(), Failure> {
    let as_deploy = context.engine.ask(move |engine| {
        let known = engine
            .desired()
            .services
            .get(&service)
            .filter(|known| !known.running)?;
        let mut spec = Box::new(known.spec.as_ref().clone());
        // A target that is missing or away is no reason to stay stopped.
        spec.policy.backups.clear();
        Some(Command::Deploy {
            service,
            spec,
            replicas: None,
        })
    });
    check_deploy(context, as_deploy.await?.as_slice(), &[]).await
}
