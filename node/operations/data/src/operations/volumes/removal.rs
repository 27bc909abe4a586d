//! The route that removes the copies of a volume.

use dunlin_api::{ErrorCode, VolumeRemoval, op};
use dunlin_base::streams::VolumeAct;
use dunlin_base::{Answer, Call};
use dunlin_core::data::{VolumeError, basis, older, remove};
use dunlin_core::engine::Engine;
use dunlin_state::model::{NodeId, VolumeId};

use super::{act_on, act_there, heard, named_node};
use crate::Data;
use crate::operations::kept;

/// Deletes a volume that no service uses, on all reachable nodes or on one.
pub async fn remove(context: &Data, call: Call<op::RemoveVolume>) -> Answer<VolumeRemoval> {
    let (caller, volume, target) = (call.caller, call.target, call.query);
    let (asked, now) = (volume.clone(), target.now);
    let planned = context.engine.ask(move |engine| {
        basis::check(engine, &asked, target.basis.as_deref())?;
        let only = named_node(engine, &target)?;
        let places = |nodes: Vec<NodeId>| -> Vec<_> {
            nodes
                .into_iter()
                .map(|node| kept::destination(engine, node))
                .collect()
        };
        let plan = match target.older {
            true => older::removal(engine, &asked, only),
            false => remove::plan(engine, &asked, only, now),
        };
        Answer::Ok((
            only,
            plan.map(|plan| [plan.aside, plan.holders, plan.standbys].map(places)),
        ))
    });
    let (only, plan) = planned.await??;
    let [aside, holders, standbys] = match plan.clone() {
        // The volume may have been removed earlier, with its data still kept for an undo.
        Err(VolumeError::NoData(_) | VolumeError::NoDataOn(..) | VolumeError::OfDriver(..))
            if now =>
        {
            Default::default()
        }
        plan => plan?,
    };
    let mut removal = VolumeRemoval::default();
    let aside = aside.into_iter().map(|at| (at, VolumeAct::RemoveAside));
    let holders = holders.into_iter().map(|at| (at, VolumeAct::Remove));
    for ((to, is_alive), act) in aside.chain(holders) {
        let removed = match is_alive {
            true => act_there(context, &caller, &to, act_on(&volume, act)).await,
            false => Err(VolumeError::CopyAway(volume.clone(), to.name.clone()).into()),
        };
        match removed {
            Err(failure) if failure.0.code == ErrorCode::PeerUnreachable => {
                removal.are_removed = is_removed(context, to.node)
                    && (removal.are_removed || removal.unreachable.is_empty());
                add(&mut removal.unreachable, to.name);
            }
            removed => {
                removed?;
                let (gone, node) = (volume.clone(), to.node);
                heard(context, move |engine| is_done(engine, &gone, node, act)).await?;
                add(&mut removal.removed, to.name);
            }
        }
    }
    for (to, _) in standbys {
        // A node that misses this deletes its copy when it learns of the removal.
        if removal.unreachable.is_empty()
            && act_there(context, &caller, &to, act_on(&volume, VolumeAct::Remove))
                .await
                .is_ok()
        {
            add(&mut removal.removed, to.name);
        }
    }
    if now {
        kept::forget(context, (&volume, only), &caller, &mut removal).await?;
    }
    match plan {
        Err(nothing) if removal == VolumeRemoval::default() => Err(nothing.into()),
        _ => Ok(removal),
    }
}

fn is_removed(context: &Data, node: NodeId) -> bool {
    let trust = context.authority.directory.view().trust;
    trust.revoked.keys().any(|key| key.0 == *node.as_bytes())
}

fn is_done(engine: &Engine, volume: &VolumeId, node: NodeId, act: VolumeAct) -> bool {
    match act {
        VolumeAct::RemoveAside => older::aside(engine, volume)
            .iter()
            .all(|known| known.node != node),
        _ => remove::is_done(engine, volume, node),
    }
}

fn add(names: &mut Vec<String>, name: String) {
    if !names.contains(&name) {
        names.push(name);
    }
}
