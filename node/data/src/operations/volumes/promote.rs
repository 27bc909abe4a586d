//! Chooses the standby copies that replace data on a lost node.

use std::collections::BTreeSet;

use dunlin_api::{ErrorBody, ErrorCode, VolumeTarget};
use dunlin_base::Failure;
use dunlin_base::nodes::{self, place};
use dunlin_base::streams::Destination;
use dunlin_core::Together;
use dunlin_core::engine::Engine;
use dunlin_core::liveness::NodeHealth;
use dunlin_state::model::{NodeId, VolumeId};

pub(super) struct Promotion {
    /// The volume, and all others on the lost node that its services need.
    pub(super) volumes: BTreeSet<VolumeId>,
    pub(super) to: Destination,
    /// The time of the oldest copy's snapshot; unknown for data that existed earlier.
    pub(super) at: Option<u64>,
    /// The name of the lost node. Its data is superseded from now on.
    pub(super) lost: String,
}

/// Whether the node with the data is suspect and may still come back.
pub(super) fn is_in_doubt(engine: &Engine, volume: &VolumeId) -> bool {
    let mut copies = engine.volumes().into_iter();
    copies.any(|c| c.held.volume == *volume && c.counts && c.health == NodeHealth::Suspect)
}

pub(super) fn plan(
    engine: &Engine,
    volume: &VolumeId,
    target: &VolumeTarget,
) -> Result<Promotion, Failure> {
    let copies = engine.volumes();
    let home = copies.iter().find(|c| c.held.volume == *volume && c.counts);
    let home = home.ok_or_else(|| {
        let text = format!("no node has data of a volume '{volume}'");
        Failure::new(ErrorCode::NoSuchItem, text)
    })?;
    let refuse = |text: String, hint: String| {
        Err(Failure(
            ErrorBody::new(ErrorCode::Conflict, text).with_hint(hint),
        ))
    };
    if home.health == NodeHealth::Alive && !target.force && home.held.given.is_none() {
        let text = format!(
            "the data of volume {volume} is on {}, which answers",
            home.name
        );
        let hint = format!(
            "`dunlin volume move {volume} --node NODE` brings it to another node with nothing lost"
        );
        return refuse(text, hint);
    }
    if home.health == NodeHealth::Suspect && !target.force {
        let text = format!(
            "{} has the data of volume {volume}, and may answer again",
            home.name
        );
        let hint = "try again in a few seconds, when it is known to be lost";
        return refuse(text, hint.to_owned());
    }
    let lost = copies.iter().filter(|c| c.counts && c.node == home.node);
    let lost: BTreeSet<VolumeId> = lost.map(|copy| copy.held.volume.clone()).collect();
    let mut volumes = Together::find(engine.desired(), volume, &lost).volumes;
    // The slot recreates anonymous volumes.
    volumes.retain(|volume| !volume.is_anonymous());
    let node = match &target.node {
        Some(text) => nodes::resolve(engine, text)?,
        None => match newest(engine, volume) {
            Some(node) => node,
            None => {
                let text = format!("no node that answers has a copy of volume {volume}");
                let hint = format!(
                    "wait for {}, or bring the data with `dunlin volume import --force`",
                    home.name
                );
                return refuse(text, hint);
            }
        },
    };
    let to = place(engine, node, "");
    let mut at = None;
    for volume in &volumes {
        let older = copies
            .iter()
            .any(|c| c.node == node && c.held.volume == *volume);
        match (age(engine, node, volume), older) {
            (Some(age), _) => at = Some(at.map_or(age, |at: u64| at.min(age))),
            (None, true) => {}
            (None, false) => {
                let text = format!("{} has no copy of volume {volume}", to.name);
                let hint = "`dunlin volume ls` shows which nodes have one";
                return refuse(text, hint.to_owned());
            }
        }
    }
    Ok(Promotion {
        lost: home.name.clone(),
        volumes,
        to,
        at,
    })
}

fn age(engine: &Engine, node: NodeId, volume: &VolumeId) -> Option<u64> {
    let copies = &engine.register(node)?.report.copies;
    let copy = copies.iter().find(|copy| copy.volume == *volume)?;
    Some(copy.at)
}

/// The reachable node with the newest copy.
fn newest(engine: &Engine, volume: &VolumeId) -> Option<NodeId> {
    let me = engine.me().node;
    let answers = |node: NodeId| node == me || engine.health(node) == NodeHealth::Alive;
    let copies = engine.observed().filter(|register| answers(register.node));
    let copies = copies.filter_map(|register| {
        let copy = register
            .report
            .copies
            .iter()
            .find(|c| c.volume == *volume)?;
        Some((copy.generation, copy.at, register.node))
    });
    copies.max().map(|(.., node)| node)
}
