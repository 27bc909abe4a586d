//! Restores a set into scratch space, runs commands on it, and records the result.

use std::collections::BTreeMap;
use std::sync::Arc;

use dunlin_api::{Backup, BackupVerified, ErrorBody, ErrorCode, RestoreOrder};
use dunlin_state::desired::Extent;
use dunlin_state::desired::ProgramText;

use dunlin_base::clock::wall_millis;
use dunlin_base::streams::Verify;
use dunlin_core::io::VolumeEvent;
use dunlin_core::services::backups::declared;
use dunlin_runtime::Trial;
use dunlin_state::desired::Desired;
use dunlin_state::model::{Slot, SlotId, Verification, VolumeId};
use dunlin_storage::archive::scratch;
use dunlin_storage::has_room;
use tokio::io::AsyncWrite;

use super::restore::{Scratch, fetch};
use super::{COMMAND, Listing, names, note, patiently, record};
use crate::Data;
use crate::volume::{failed, unanswered};

pub(super) async fn verify(
    server: &Data,
    order: &Verify,
    confined: bool,
    author: &str,
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<BackupVerified, ErrorBody> {
    let backups = [std::slice::from_ref(&order.backup), &order.with].concat();
    let set: Vec<_> = backups.iter().map(|backup| backup.volume.clone()).collect();
    let desired = server
        .engine
        .ask(|engine| engine.desired().clone())
        .await
        .map_err(unanswered)?;
    let trials = trials(server, &desired, &set, order, confined)?;
    let services = trials
        .iter()
        .map(|trial| trial.slot.service.clone())
        .collect();
    let _turn = patiently(to, server.backups.verifying.lock()).await;
    let (fault, untried) = match try_out(server, &backups, trials, to).await {
        Ok(fault) => (fault, None),
        Err(body) => {
            let fault = Some(ProgramText::from(body.message.clone()));
            (
                fault,
                lacks_gateway(server, &order.backup.target, &body).then_some(body),
            )
        }
    };
    let whole = fault.as_ref().map(ProgramText::for_log_readers);
    record(
        server,
        &format!(
            "{author} verifies backup {} of {}",
            order.backup.id,
            names(&set)
        ),
        &whole.as_ref().map_or(Ok(()), |why| Err(failed(why))),
    );
    if let Some(body) = untried {
        return Err(body);
    }
    for backup in &backups {
        report(server, &backup.volume, &backup.id, fault.as_ref()).await?;
    }
    Ok(BackupVerified {
        backups,
        services,
        fault: whole,
    })
}

/// Such a failure says nothing about the backup, so its verification stays due.
fn lacks_gateway(server: &Data, target: &str, body: &ErrorBody) -> bool {
    matches!(body.code, ErrorCode::PeerUnreachable | ErrorCode::Busy)
        && super::relay::is_needed(server, target)
}

/// The given command, or else those that services declare for these volumes.
fn trials(
    server: &Data,
    desired: &Desired,
    set: &[VolumeId],
    order: &Verify,
    confined: bool,
) -> Result<Vec<Trial>, ErrorBody> {
    let (volume, is_given) = (&order.backup.volume, !order.command.is_empty());
    let mut trials: Vec<Trial> = Vec::new();
    for volume in set.iter().take(if is_given { 1 } else { set.len() }) {
        let users = desired.services.iter().filter(|(key, service)| {
            service.jobs.run.is_none()
                && volume.is_used_by(key, &service.spec.volumes)
                && order.service.as_ref().is_none_or(|name| name == key.name())
        });
        let users = users.filter_map(|(key, service)| {
            let command = match is_given {
                // The caller's right is for the volume's namespace.
                true => (key.namespace() == volume.namespace()).then_some(&order.command)?,
                false => &declared(key, &service.spec, volume)?.verify.command,
            };
            (!command.is_empty()).then_some((key, service, command))
        });
        for (key, service, command) in users.take(if is_given { usize::MAX } else { 1 }) {
            let own = set
                .iter()
                .filter_map(VolumeId::replica)
                .find(|(owner, _)| *owner == key.name());
            let slot = SlotId {
                service: key.clone(),
                slot: Slot::Replica(own.map_or(0, |(_, index)| index)),
            };
            if !trials
                .iter()
                .any(|known| known.slot == slot && known.command == *command)
            {
                let (spec, command, node_name) = (
                    Arc::clone(&service.spec),
                    command.clone(),
                    server.name.clone(),
                );
                trials.push(Trial {
                    slot,
                    spec,
                    command,
                    node_name,
                    folders: BTreeMap::new(),
                    limit: COMMAND,
                });
            }
        }
    }
    let escapes = |of: &Trial| desired.extent(&of.slot.service, &of.spec) > Extent::Namespace;
    match &trials[..] {
        [] if is_given || order.service.is_some() => {
            let text = format!("no such service mounts volume {volume} and has a command to run");
            Err(ErrorBody::new(ErrorCode::NoSuchService, text)
                .with_hint("`dunlin volume ls` shows the services of each volume"))
        }
        [one, other, ..] if is_given => {
            let text = format!(
                "{} and {} both mount volume {volume}",
                one.slot.service, other.slot.service
            );
            Err(ErrorBody::new(ErrorCode::BadRequest, text).with_hint("name one with --service"))
        }
        [one] if is_given && confined && escapes(one) => {
            let text = format!(
                "{} has access to its host, so an operator of single namespaces may not run commands as it",
                one.slot.service
            );
            Err(ErrorBody::new(ErrorCode::Forbidden, text))
        }
        _ => Ok(trials),
    }
}

/// Returns the failure of a command, if there is one.
async fn try_out(
    server: &Data,
    backups: &[Backup],
    trials: Vec<Trial>,
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<Option<ProgramText>, ErrorBody> {
    let root = server.volumes.root();
    let bytes = backups
        .iter()
        .map(|backup| backup.bytes)
        .fold(0, u64::saturating_add);
    if !has_room(root, bytes) {
        return Err(failed(&format!(
            "{} has no room for {} MiB of scratch data",
            server.name,
            bytes >> 20
        )));
    }
    let mut folders = BTreeMap::new();
    for backup in backups {
        note(
            to,
            format!(
                "restoring backup {} of volume {} into scratch space",
                backup.id, backup.volume
            ),
        )
        .await;
        let (folder, _) = patiently(to, fetch(server, backup, "", false)).await?;
        folders.insert(backup.volume.clone(), folder);
    }
    for mut trial in trials {
        for volume in trial
            .spec
            .volumes
            .iter()
            .filter_map(|mount| mount.volume(&trial.slot))
        {
            // Its other volumes are empty: the command never sees live data.
            if !folders.contains_key(&volume) {
                folders.insert(
                    volume.clone(),
                    Scratch(scratch(root).map_err(|error| failed(&error))?),
                );
            }
            trial
                .folders
                .insert(volume.clone(), folders[&volume].0.clone());
        }
        if let Err(why) = patiently(to, server.runtimes.trial(&trial)).await {
            let (program, service) = (&trial.command[0], &trial.slot.service);
            return Ok(Some(
                why.after(&format!("'{program}' has failed for {service}: ")),
            ));
        }
    }
    Ok(None)
}

/// Verifies the newest backup of a local volume. It also counts as a failure if none can be found.
pub(super) async fn scheduled(server: &Data, volume: &VolumeId, target: Option<&str>) {
    let done = async {
        let newest = RestoreOrder {
            set: true,
            ..RestoreOrder::default()
        };
        let listing = Listing::read(server, target).await?.of_node(&server.name);
        let mut with = listing
            .choose(server, volume, &newest)
            .await
            .map_err(|failure| failure.0)?;
        let order = Verify {
            backup: with.remove(0),
            with,
            command: Vec::new(),
            service: None,
            confined: false,
        };
        verify(
            server,
            &order,
            false,
            "the schedule",
            &mut tokio::io::sink(),
        )
        .await
    };
    let done = done.await;
    if let Err(body) = &done
        && !lacks_gateway(server, target.unwrap_or_default(), body)
    {
        record(
            server,
            &format!("the schedule verifies the backup of volume {volume}"),
            &done,
        );
        // If the report fails, the verification stays due.
        let _lost = report(server, volume, "", Some(&body.message.as_str().into())).await;
    }
}

/// Records the result with a local volume that has a backup.
async fn report(
    server: &Data,
    volume: &VolumeId,
    backup: &str,
    fault: Option<&ProgramText>,
) -> Result<(), ErrorBody> {
    let held = server
        .engine
        .ask(|engine| engine.report().volumes)
        .await
        .map_err(unanswered)?;
    let Some(mut mark) = held
        .into_iter()
        .find(|held| held.volume == *volume)
        .and_then(|held| held.backup)
    else {
        return Ok(());
    };
    let trust = server.authority.directory.view().trust;
    let fault = fault.map(|fault| fault.for_all_nodes(&trust, volume.namespace()));
    mark.verified = Some(Box::new(Verification::new(
        wall_millis(),
        backup,
        fault.as_deref(),
    )));
    crate::switch::tell(server, VolumeEvent::Saved(volume.clone(), mark)).await
}
