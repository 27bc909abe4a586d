//! Keeps a service from starting on an empty volume although a backup of it exists, as after the loss of all nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_api::{Backup, ErrorBody, ErrorCode};
use dunlin_base::Failure;
use dunlin_core::engine::Engine;
use dunlin_state::desired::Command;
use dunlin_state::model::{BackupPolicy, ServiceKey, Slot, SlotId, VolumeId};
use dunlin_state::windows::in_words;
use tokio::time::timeout;

use super::find;
use crate::Data;
use crate::backup::unknown as no_such_target;

/// Time for the targets to answer about a volume without a backup policy, which rarely has a backup.
const PATIENCE: Duration = Duration::from_secs(5);

/// The namespace and the name of a volume.
type Name = (String, String);

fn name(volume: &VolumeId) -> Name {
    (volume.namespace().to_owned(), volume.name().to_owned())
}

/// The volumes that a deploy would create, each with its backup policy.
fn created(engine: &Engine, commands: &[Command]) -> BTreeMap<Name, Option<BackupPolicy>> {
    let mut created = BTreeMap::<Name, Option<BackupPolicy>>::new();
    for command in commands {
        let Command::Deploy { service, spec, .. } = command else {
            continue;
        };
        for mount in &spec.volumes {
            let volume = mount.pinning(&first_slot(service));
            if let Some(volume) = volume.filter(|volume| !volume.is_anonymous()) {
                let known = created.entry(name(&volume)).or_default();
                *known = known
                    .take()
                    .or(spec.policy.backups.get(&mount.source).cloned());
            }
        }
    }
    for copy in engine.volumes() {
        created.remove(&name(&copy.held.volume));
    }
    created
}

fn first_slot(service: &ServiceKey) -> SlotId {
    SlotId {
        service: service.clone(),
        slot: Slot::Replica(0),
    }
}

/// Refuses a deploy that names an unknown target, or that would create an empty volume although a backup exists.
pub async fn check_deploy(context: &Data, commands: &[Command]) -> Result<(), Failure> {
    let names = context.backups.names().await.map_err(Failure)?;
    let specs = commands.iter().filter_map(|command| match command {
        Command::Deploy { spec, .. } => Some(spec),
        _ => None,
    });
    let policies = specs.flat_map(|spec| spec.policy.backups.values());
    let mut wanted = policies.filter_map(|policy| policy.to.as_ref());
    if let Some(absent) = wanted.find(|name| !names.contains(name)) {
        let hint = format!("`dunlin backup target add {absent} ADDRESS` adds it");
        return Err(Failure(no_such_target(absent).with_hint(hint)));
    }
    if names.is_empty() {
        return Ok(());
    }
    let asked = commands.to_vec();
    let created = context.engine.ask(move |engine| created(engine, &asked));
    let created = created.await?;
    let found = if created.is_empty() {
        return Ok(());
    } else if created.values().any(Option::is_some) {
        find(context, None).await?
    } else {
        let found = timeout(PATIENCE, find(context, None)).await;
        found.unwrap_or_else(|_elapsed| Ok(Default::default()))?
    };
    let mut backups = found.backups.iter().rev();
    let newest = backups.find(|backup| created.contains_key(&name(&backup.volume)));
    if let Some(Backup {
        volume, at, target, ..
    }) = newest
    {
        let at = in_words(*at);
        let text = format!("no node has volume {volume}, and {target} has its backup of {at}");
        let hint = format!(
            "`dunlin backup restore {volume}` brings it back; `dunlin volume create {volume}` begins with an empty one"
        );
        return Err(Failure(
            ErrorBody::new(ErrorCode::Conflict, text).with_hint(hint),
        ));
    }
    for ((namespace, name), policy) in &created {
        let Some(policy) = policy else { continue };
        let start = policy
            .to
            .as_ref()
            .map(|to| format!("{to}: "))
            .unwrap_or_default();
        if let Some(fault) = found.faults.iter().find(|fault| fault.starts_with(&start)) {
            let text =
                format!("cannot find out whether volume {namespace}/{name} has a backup: {fault}");
            let hint =
                format!("`dunlin volume create {namespace}/{name}` begins with an empty one");
            return Err(Failure(
                ErrorBody::new(ErrorCode::Refused, text).with_hint(hint),
            ));
        }
    }
    Ok(())
}
