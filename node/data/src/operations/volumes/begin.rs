//! Decides whether and where an empty volume may be created.
//!
//! Dunlin never recreates a volume by itself while its data may come back. A user can, knowing which node has the data:
//! if that node has left or was removed, or with `force`. The empty volume has a later generation, so it permanently
//! supersedes the old data on all nodes, even if that node returns.

use dunlin_api::{ErrorBody, ErrorCode, VolumeCreated, VolumeTarget};
use dunlin_base::Failure;
use dunlin_base::nodes::{self, place};
use dunlin_base::streams::Destination;
use dunlin_core::engine::{Engine, VolumeCopy};
use dunlin_core::liveness::NodeHealth;
use dunlin_state::model::{NodeId, VolumeId};
use dunlin_trust::PublicKey;

use super::running;

/// The action needed to make a volume exist.
pub(super) enum Beginning {
    /// The volume already exists, so nothing is done.
    There(VolumeCreated),
    /// Node `to` creates an empty volume.
    At {
        to: Destination,
        /// Names of the nodes that have a copy which this supersedes.
        superseded: Vec<String>,
    },
}

/// Chooses the node on which to create a volume. Fails if that could silently lose data.
pub(super) fn plan(
    engine: &Engine,
    volume: &VolumeId,
    target: &VolumeTarget,
) -> Result<Beginning, Failure> {
    let named = match &target.node {
        Some(text) => Some(nodes::resolve(engine, text)?),
        None => None,
    };
    let copies = engine.volumes().into_iter();
    let copies: Vec<VolumeCopy> = copies.filter(|c| c.held.volume == *volume).collect();
    let home = copies.iter().find(|copy| copy.counts);
    if let Some(home) = home.filter(|home| named.is_none_or(|node| node == home.node))
        && home.health == NodeHealth::Alive
    {
        return Ok(Beginning::There(VolumeCreated {
            volume: volume.clone(),
            node_name: home.name.clone(),
            created: false,
            superseded: Vec::new(),
        }));
    }
    for copy in copies.iter().filter(|_| !target.force) {
        may_be_passed_over(engine, copy)?;
    }
    if let Some(slot) = running(engine, volume) {
        let text = format!("{slot} runs with volume {volume}");
        let hint = format!("stop it first: `dunlin stop {}`", slot.service);
        return Err(refused(ErrorCode::Refused, text, hint));
    }
    let node = named.unwrap_or(engine.me().node);
    let name = target.node.as_deref().unwrap_or_default();
    Ok(Beginning::At {
        to: place(engine, node, name),
        superseded: copies.into_iter().map(|copy| copy.name).collect(),
    })
}

/// Allows superseding a copy only if its node has left or was removed.
fn may_be_passed_over(engine: &Engine, copy: &VolumeCopy) -> Result<(), Failure> {
    let VolumeCopy { held, name, .. } = copy;
    let volume = &held.volume;
    let (text, hint) = match copy.health {
        NodeHealth::Left => return Ok(()),
        NodeHealth::Suspect | NodeHealth::Gone if was_removed(engine, copy.node) => return Ok(()),
        NodeHealth::Alive => (
            format!("{name} has data of volume {volume}"),
            format!(
                "`dunlin volume export {volume}` and `import --node` bring it elsewhere; with \
                 --force an empty volume is used, and what {name} has stays there unused"
            ),
        ),
        NodeHealth::Suspect | NodeHealth::Gone => (
            format!("{name} has data of volume {volume}, does not answer, and may come back"),
            format!(
                "wait for it; remove it for good with `dunlin remove {name}`; or use --force: \
                 then an empty volume is used, even when {name} is back"
            ),
        ),
    };
    Err(refused(ErrorCode::Conflict, text, hint))
}

fn was_removed(engine: &Engine, node: NodeId) -> bool {
    let removed = &engine.desired().trust.revoked;
    removed.contains_key(&PublicKey(*node.as_bytes()))
}

fn refused(code: ErrorCode, text: String, hint: String) -> Failure {
    Failure(ErrorBody::new(code, text).with_hint(hint))
}
