//! Recovers a lost cluster into a new one: secrets, configs, volume data, then the services.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_api::{Backup, ErrorBody, ErrorCode, Recovered, SavedState};
use dunlin_base::Caller;
use dunlin_base::streams::{Restore, frames};
use dunlin_state::model::VolumeId;
use tokio::io::AsyncWrite;

use super::state::NAME;
use super::{patiently, restore};
use crate::Data;
use crate::saved_state::{deploy, items, propose};
use crate::targets::shown;
use crate::volume::{failed, unanswered};

/// Imports a target's newest state and the newest backup of each of its volumes. Anything that already exists in the
/// cluster is left unchanged.
pub(super) async fn recover(
    server: &Data,
    target: &str,
    caller: &Caller,
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<Recovered, ErrorBody> {
    let (state, backups) = read(server, target, to).await?;
    let known = server.engine.ask(|engine| {
        let volumes = engine.volumes().into_iter();
        let volumes: BTreeSet<_> = volumes.map(|copy| copy.held.volume).collect();
        (engine.desired().clone(), volumes)
    });
    let (desired, volumes) = known.await.map_err(unanswered)?;
    let commands = items(&server.backups.vault, &desired, &state)?;
    let items = commands.len();
    propose(&server.engine, commands, caller).await?;
    let mut restored = Vec::new();
    for (volume, backup) in backups {
        if volumes.contains(&volume) {
            continue;
        }
        let text = format!("restoring volume {volume}");
        // The recovery continues even if the client has gone.
        let _gone = frames::note(to, text).await;
        let order = Restore {
            volume: volume.clone(),
            backup,
            path: None,
        };
        restored.push(restore(server, &order, &caller.author(), to).await?);
    }
    let mut new = state.services;
    new.retain(|saved| !desired.services.contains_key(&saved.service));
    let names = new.iter().map(|saved| saved.service.clone()).collect();
    let commands = new.into_iter().flat_map(deploy).collect();
    propose(&server.engine, commands, caller).await?;
    Ok(Recovered {
        services: names,
        volumes: restored,
        items,
    })
}

/// The newest state, and the newest backup of each volume.
async fn read(
    server: &Data,
    target: &str,
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<(SavedState, BTreeMap<VolumeId, Backup>), ErrorBody> {
    let opened = server.backups.target(target)?;
    let found = patiently(to, server.backups.list(&opened)).await?;
    let Some(newest) = found.iter().rev().find(|backup| backup.name == NAME) else {
        let text = format!("{target} has volumes, but no desired state");
        let hint =
            "`dunlin backup restore` brings back single volumes; then deploy their Compose files";
        return Err(ErrorBody::new(ErrorCode::NoSuchItem, text).with_hint(hint));
    };
    let id = newest.id.clone();
    let work = server.backups.with(&opened, move |open| open.text(&id));
    let text = patiently(to, work).await?;
    let state = serde_json::from_slice(&text);
    let state =
        state.map_err(|error| failed(&format!("its desired state cannot be read: {error}")))?;
    let backups = found.into_iter().filter_map(|backup| shown(backup, target));
    let backups = backups.map(|backup| (backup.volume.clone(), backup));
    Ok((state, backups.collect()))
}
