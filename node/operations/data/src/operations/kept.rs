//! Asks the nodes about the data that they keep of removed volumes.

use std::collections::BTreeSet;
use std::time::Duration;

use dunlin_api::{SILENCE, VolumeRemoval};
use dunlin_base::nodes::place;
use dunlin_base::streams::frames::Frames;
use dunlin_base::streams::{BackupRequest, Destination, StreamRequest, unreachable};
use dunlin_base::{Caller, Failure};
use dunlin_core::data::rollback::Kept;
use dunlin_core::data::{history, node_name};
use dunlin_core::engine::Engine;
use dunlin_core::liveness::NodeHealth;
use dunlin_state::model::{INSTANCE_MARK, KeptData, NodeId, VolumeId};
use serde::de::DeserializeOwned;

use crate::Data;

/// Time to delete a volume with millions of files.
const DELETION: Duration = Duration::from_secs(3_600);

pub(super) fn alive(engine: &Engine) -> impl Iterator<Item = Destination> {
    let alive = engine.observed().filter(|register| {
        let health = engine.health(register.node);
        register.node == engine.me().node || health == NodeHealth::Alive
    });
    alive.map(|register| place(engine, register.node, &register.report.name))
}

/// A node, and whether it answers.
pub(super) fn destination(engine: &Engine, node: NodeId) -> (Destination, bool) {
    (
        place(engine, node, &node_name(engine, node)),
        engine.health(node) == NodeHealth::Alive,
    )
}

/// What all nodes keep of these namespaces. Those that answer are asked, since their registers may lag or be cut short.
pub(super) async fn list(
    context: &Data,
    namespaces: &BTreeSet<String>,
    caller: &Caller,
) -> Result<Vec<Kept>, Failure> {
    let known = context.engine.ask(|engine| {
        (
            alive(engine)
                .map(|to| (engine.is_peer(to.node), to))
                .collect(),
            history::kept(engine)
                .map(|(node, kept)| (node, kept.clone()))
                .collect(),
        )
    });
    let (nodes, mut all): (Vec<(bool, Destination)>, Vec<Kept>) = known.await?;
    let held = context.engine.ask(Engine::volumes).await?;
    let reported = all
        .iter()
        .map(|(node, kept)| (*node, &kept.volume))
        .chain(held.iter().map(|copy| (copy.node, &copy.held.volume)));
    let reported =
        BTreeSet::from_iter(reported.map(|(node, volume)| (node, volume.namespace().to_owned())));
    for (is_peer, to) in &nodes {
        // A fleet has too many nodes and instances to ask each about each.
        let may_keep = |namespace: &&String| {
            *is_peer && !namespace.contains(INSTANCE_MARK)
                || reported.contains(&(to.node, (*namespace).clone()))
        };
        for namespace in Vec::from_iter(namespaces.iter().filter(may_keep)) {
            let request = BackupRequest::Removed {
                namespace: namespace.clone(),
            };
            if let Ok(listed) = ask::<Vec<KeptData>>(context, caller, to, request).await {
                all.retain(|(node, kept)| {
                    *node != to.node || kept.deleted || kept.volume.namespace() != namespace
                });
                all.extend(listed.into_iter().map(|kept| (to.node, kept)));
            }
        }
    }
    all.retain(|(_, kept)| namespaces.contains(kept.volume.namespace()));
    Ok(all)
}

/// Deletes the data that all nodes, or one, keep of a volume, and adds them to `removal`.
pub(super) async fn forget(
    context: &Data,
    (volume, only): (&VolumeId, Option<NodeId>),
    caller: &Caller,
    removal: &mut VolumeRemoval,
) -> Result<(), Failure> {
    let mut kept = list(
        context,
        &BTreeSet::from([volume.namespace().to_owned()]),
        caller,
    )
    .await?;
    kept.retain(|(node, kept)| {
        kept.volume == *volume && !kept.deleted && only.is_none_or(|only| only == *node)
    });
    for node in kept.iter().map(|(node, _)| *node).collect::<BTreeSet<_>>() {
        let (to, is_alive) = context
            .engine
            .ask(move |engine| destination(engine, node))
            .await?;
        let names = match is_alive {
            true => {
                ask::<bool>(context, caller, &to, BackupRequest::Forget(volume.clone())).await?;
                &mut removal.removed
            }
            false => &mut removal.unreachable,
        };
        if !names.contains(&to.name) {
            names.push(to.name);
        }
    }
    Ok(())
}

/// Sends a request to a node and reads the whole response.
pub(crate) async fn ask<T: DeserializeOwned>(
    context: &Data,
    caller: &Caller,
    to: &Destination,
    request: BackupRequest,
) -> Result<T, Failure> {
    let request = StreamRequest::Backup(request);
    let mut frames = Frames::new(context.streams.open_for(caller, to, request).await?);
    // A node that does not even ping must not hold up the others.
    frames.reply(to, SILENCE).await?;
    let answer = frames.output(to, DELETION).await?;
    serde_json::from_slice(&answer).map_err(|error| unreachable(to, &error))
}
