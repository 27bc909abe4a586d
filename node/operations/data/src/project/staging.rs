//! Leads the nodes that get new data of a project. None exchanges its volumes before all have their data on disk.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use dunlin_api::ExecFrame;
use dunlin_base::clock::wall_millis;
use dunlin_base::nodes::place;
use dunlin_base::streams::{
    ArchivePart, BackupRequest, Destination, ProjectAct, StreamRequest, VolumeAct, frames,
};
use dunlin_base::{Answer, Caller};
use dunlin_core::data::history;
use dunlin_core::data::project::Pair;
use dunlin_core::engine::Engine;
use dunlin_state::model::{Cause, CopyKind, KeptData, Lineage, NodeId, VolumeId};
use serde::{Deserialize, Serialize};

use super::receiver::Origin;
use crate::Data;
use crate::operations::kept;
use crate::operations::volumes::{act_there, heard};
use crate::pause::{Peer, lost};

/// A volume that gets the data of its partner, and the node for that.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Target {
    pub pair: Pair,
    pub node: NodeId,
}

impl Target {
    pub fn volume(&self) -> &VolumeId {
        &self.pair.to.volume
    }

    /// The line that the volume had when the copy was planned.
    pub fn line(&self) -> Option<u32> {
        Some(self.pair.to.lineage.as_ref()?.line)
    }

    /// Whether a copy or a restore has given the volume other data since.
    pub fn is_replaced(&self, engine: &Engine) -> bool {
        history::active(engine, self.volume())
            .is_some_and(|now| now.cause == Cause::Restore && Some(now.line) != self.line())
    }
}

pub struct Staging {
    /// Tells this copy from the others that this node leads.
    pub number: u64,
    context: Data,
    targets: Vec<Target>,
    peers: BTreeMap<NodeId, Peer>,
}

async fn locate(context: &Data, node: NodeId) -> Answer<Destination> {
    let found = move |engine: &Engine| place(engine, node, &node.short());
    Ok(context.engine.ask(found).await?)
}

impl Staging {
    pub async fn open(context: &Data, caller: &Caller, targets: &[Target]) -> Answer<Self> {
        static EARLIER: AtomicU64 = AtomicU64::new(0);
        // The time keeps it apart from the copies of an earlier daemon.
        let number = (wall_millis() << 16) + EARLIER.fetch_add(1, Ordering::Relaxed);
        let mut peers = BTreeMap::new();
        for first in targets {
            if peers.contains_key(&first.node) {
                continue;
            }
            let own = targets.iter().filter(|one| one.node == first.node);
            let parts = own.map(|one| ArchivePart {
                directory: one.pair.from.name.clone(),
                volume: one.volume().clone(),
            });
            let request = StreamRequest::ProjectData {
                namespace: first.volume().namespace().to_owned(),
                parts: parts.collect(),
                act: ProjectAct::Receive { copy: number },
            };
            let to = locate(context, first.node).await?;
            let stream = Box::pin(context.streams.open_for(caller, &to, request)).await?;
            let mut peer = Peer::new(to, stream);
            peer.receive::<()>(context).await?;
            peers.insert(first.node, peer);
        }
        Ok(Self {
            number,
            context: context.clone(),
            targets: targets.to_vec(),
            peers,
        })
    }

    /// Sends a piece of the archive to the node that gets the data of the volume `of`, or else to all.
    pub async fn write(&mut self, of: Option<&VolumeId>, bytes: Bytes) -> Answer<()> {
        let mut targets = self.targets.iter();
        let meant = targets.find(|one| Some(&one.pair.from.volume) == of);
        let meant = meant.map(|one| one.node);
        let frame = ExecFrame::Input(bytes);
        for (node, peer) in &mut self.peers {
            if meant.is_none_or(|meant| meant == *node) {
                write(&self.context, peer, &frame).await?;
            }
        }
        Ok(())
    }

    /// Ends the archive, and waits until every node has its volumes on disk.
    pub async fn finish(&mut self) -> Answer<()> {
        for peer in self.peers.values_mut() {
            write(&self.context, peer, &ExecFrame::InputEnd).await?;
        }
        for peer in self.peers.values_mut() {
            peer.receive::<()>(&self.context).await?;
        }
        Ok(())
    }

    /// Has one node after the other exchange its volumes, which no replica may use. `at` is the time of the new data.
    pub async fn activate(self, at: u64) -> Answer<()> {
        let lines = self.targets.iter().filter_map(|one| {
            // Generations count for one volume, and an archive may claim any.
            let line = Lineage {
                generation: 0,
                ..one.pair.from.lineage.clone()?
            };
            Some((one.volume().clone(), line))
        });
        let origin = Origin {
            at,
            lines: lines.collect(),
        };
        for mut peer in self.peers.into_values() {
            peer.send(&origin).await?;
            peer.receive::<()>(&self.context).await?;
        }
        let targets = self.targets;
        heard(&self.context, move |engine| {
            targets.iter().all(|one| one.is_replaced(engine))
        })
        .await
    }
}

async fn write(context: &Data, peer: &mut Peer, frame: &ExecFrame) -> Answer<()> {
    let node = peer.node.node;
    tokio::select! {
        biased;
        written = frames::write(&mut peer.into, frame) => {
            if written.is_ok() {
                return Ok(());
            }
        }
        () = lost(context, node) => return Err(peer.gone().into()),
    }
    // The node has stopped reading, and its answer says why.
    peer.receive::<()>(context).await?;
    Err(peer.gone().into())
}

/// Undoes an exchange that only some nodes have made. Fails if one of them cannot say whether it has.
pub async fn put_back(context: &Data, caller: &Caller, targets: &[Target]) -> Answer<()> {
    for target in targets {
        let to = locate(context, target.node).await?;
        let request = BackupRequest::Removed {
            namespace: target.volume().namespace().to_owned(),
        };
        let kept: Vec<KeptData> = kept::ask(context, caller, &to, request).await?;
        let earlier = kept.into_iter().find(|data| {
            data.volume == *target.volume()
                && data.kind == CopyKind::Replaced
                && Some(data.lineage.line) == target.line()
        });
        let asked = target.clone();
        let is_replaced = context.engine.ask(move |engine| asked.is_replaced(engine));
        let is_new = is_replaced.await? && target.line().is_none();
        if let Some(earlier) = earlier {
            kept::ask::<()>(context, caller, &to, BackupRequest::PutBack(earlier)).await?;
        } else if is_new {
            let request = StreamRequest::Volume {
                volume: target.volume().clone(),
                act: VolumeAct::Remove,
            };
            act_there(context, caller, &to, request).await?;
        }
    }
    let targets = targets.to_vec();
    heard(context, move |engine| {
        !targets.iter().any(|one| one.is_replaced(engine))
    })
    .await
}
