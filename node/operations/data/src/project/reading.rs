//! Leads the pause of a project's nodes, and then reads their volumes one after the other.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use dunlin_api::{ExecFrame, SILENCE, VolumeTarget};
use dunlin_base::clock::wall_millis;
use dunlin_base::streams::{ArchivePart, Destination, ProjectAct, StreamRequest};
use dunlin_base::{Answer, Caller, Failure};
use dunlin_core::data::project::Part;
use dunlin_core::engine::Engine;
use dunlin_state::model::{NodeId, VolumeId};
use dunlin_storage::wait_out_pause;

use crate::Data;
use crate::operations::volumes::source;
use crate::pause::{Peer, SharedPause};
use crate::volume::failed;

pub struct Reading {
    /// The time of the pause, in milliseconds since the Unix epoch.
    pub at: u64,
    note: Option<String>,
    senders: VecDeque<Sender>,
}

struct Sender {
    peer: Peer,
    left: VecDeque<VolumeId>,
    has_begun: bool,
}

pub enum Read {
    /// Entries of an archive without its end marker.
    Piece { volume: VolumeId, bytes: Bytes },
    /// A line for the user.
    Note(Bytes),
    /// A node is still at work.
    Alive,
}

struct Holder {
    node: Destination,
    parts: Vec<ArchivePart>,
}

fn holders(engine: &Engine, parts: Vec<Part>) -> Answer<Vec<Holder>> {
    let mut all = BTreeMap::<NodeId, Holder>::new();
    for part in parts {
        let node = source(engine, &part.volume, &VolumeTarget::default())?;
        let holder = all.entry(node.node).or_insert(Holder {
            node,
            parts: Vec::new(),
        });
        holder.parts.push(ArchivePart {
            directory: part.name,
            volume: part.volume,
        });
    }
    Ok(all.into_values().collect())
}

impl Reading {
    /// Fails if a node with some of the data does not answer.
    pub fn check(engine: &Engine, parts: Vec<Part>) -> Answer<()> {
        holders(engine, parts).map(drop)
    }

    /// Returns once every node has its volumes as they were at one moment. A node sends no pieces of the volumes that it
    /// also receives in the `copy` with this [number](super::Staging::number).
    pub async fn open(
        context: &Data,
        caller: &Caller,
        parts: &[Part],
        copy: Option<u64>,
    ) -> Answer<Self> {
        let namespace = parts.first().map_or("", |part| part.volume.namespace());
        let asked = parts.to_vec();
        let holders = context
            .engine
            .ask(|engine| holders(engine, asked))
            .await??;
        let is_shared = holders.len() > 1;
        let mut pause = SharedPause::lead(context, &[]);
        for holder in &holders {
            let request = StreamRequest::ProjectData {
                namespace: namespace.to_owned(),
                parts: holder.parts.clone(),
                act: ProjectAct::Send { is_shared, copy },
            };
            let opening = context.streams.open_for(caller, &holder.node, request);
            let stream = Box::pin(opening).await?;
            pause.add(Peer::new(holder.node.clone(), stream)).await?;
        }
        let waited = wait_out_pause(pause.barrier().filter(|_| is_shared)).await;
        waited.map_err(|error| Failure(failed(&error)))?;
        let paused = pause.step(&Duration::ZERO).await?.into_iter().max();
        let note = paused.filter(|paused| !paused.is_zero()).map(|paused| {
            let seconds = paused.as_secs_f32();
            format!(
                "the writers in {namespace} were paused for {seconds:.1} s, for a consistent copy\n"
            )
        });
        let peers = pause.into_peers().into_iter().zip(holders);
        let senders = peers.map(|(peer, holder)| Sender {
            peer,
            left: holder.parts.into_iter().map(|part| part.volume).collect(),
            has_begun: false,
        });
        Ok(Self {
            at: wall_millis(),
            note,
            senders: senders.collect(),
        })
    }

    /// `None` once all volumes are complete.
    pub async fn next(&mut self) -> Answer<Option<Read>> {
        if let Some(note) = self.note.take() {
            return Ok(Some(Read::Note(note.into())));
        }
        while let Some(sender) = self.senders.front_mut() {
            let Some(volume) = sender.left.front().cloned() else {
                self.senders.pop_front();
                continue;
            };
            if !std::mem::replace(&mut sender.has_begun, true) {
                sender.peer.send(&()).await?;
            }
            let Peer { node, frames, .. } = &mut sender.peer;
            match frames.reply(node, SILENCE).await? {
                ExecFrame::Output(bytes) => return Ok(Some(Read::Piece { volume, bytes })),
                ExecFrame::Error(text) => return Ok(Some(Read::Note(text))),
                ExecFrame::Exit(_) => drop(sender.left.pop_front()),
                _ => return Ok(Some(Read::Alive)),
            }
        }
        Ok(None)
    }
}
