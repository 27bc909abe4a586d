//! Reads or replaces all volumes of a project at once, on whichever nodes have them.
//!
//! The node that the client asks leads. It has a stream to each node with data, and passes on one archive with a directory
//! for each volume. An export sends that archive to the client, an import gets it from there, and a copy joins both halves.

mod inbox;
mod reading;
mod receiver;
mod sender;
mod staging;

use dunlin_api::{ErrorBody, ErrorCode, ExecFrame, op};
use dunlin_base::streams::{ArchivePart, ProjectAct, Stream, frames};
use dunlin_base::{Answer, ByteStream, Caller, Failure, Upload};
use dunlin_core::data::project::{Part, ProjectData};
use dunlin_core::engine::Engine;
use dunlin_state::model::{NodeId, ProjectKey};
use dunlin_storage::archive::{PIECE, project};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWrite;

use self::inbox::CopyKey;
pub(crate) use self::inbox::Inboxes;
pub use self::reading::{Read, Reading};
pub use self::staging::{Staging, Target, put_back};
use crate::Data;
use crate::backup::patiently;
use crate::bundle::respond;
use crate::pause::{Peer, locate};
use crate::volume::failed;

/// The first entry of a project's archive.
#[derive(Debug, Serialize, Deserialize)]
pub struct Manifest {
    pub project: ProjectKey,
    /// When the volumes had this content, in milliseconds since the Unix epoch.
    pub at: u64,
    pub volumes: Vec<Part>,
}

/// A leader's request to this node.
pub struct Order {
    pub from: NodeId,
    pub namespace: String,
    pub parts: Vec<ArchivePart>,
    pub act: ProjectAct,
}

pub async fn serve(server: &Data, stream: Stream, order: Order) {
    let Ok(leader) = locate(server, order.from).await else {
        return;
    };
    let mut leader = Peer::new(leader, stream);
    // The leader has proven a right only for this namespace.
    let is_valid = |part: &ArchivePart| {
        let name = std::path::Path::new(&part.directory).file_name();
        part.volume.namespace() == order.namespace
            && name.is_some_and(|name| *name == *part.directory)
    };
    if !order.parts.iter().all(is_valid) {
        let text = "a volume is of another namespace, or has an invalid name in the archive";
        return leader.end(server, &Err(failed(text))).await;
    }
    let key = |number| CopyKey {
        leader: order.from,
        number,
    };
    match order.act {
        ProjectAct::Send { is_shared, copy } => {
            let inbox = copy.and_then(|number| server.inboxes.find(key(number)));
            sender::serve(server, leader, &order.parts, is_shared, inbox).await;
        }
        ProjectAct::Receive { copy } => {
            let wanted = order.parts.iter().map(|part| part.directory.clone());
            let inbox = server.inboxes.open(key(copy), wanted.collect());
            let done = receiver::serve(server, &mut leader, &order.parts, inbox).await;
            leader.end(server, &done).await;
        }
    }
}

/// The places of a deployed project.
pub fn find(engine: &Engine, project: &ProjectKey) -> Answer<ProjectData> {
    ProjectData::of(engine, project).ok_or_else(|| {
        let text = format!("there is no project '{project}'");
        let hint = "deploy it first; `dunlin project ls` lists the projects";
        Failure(ErrorBody::new(ErrorCode::NoSuchService, text).with_hint(hint))
    })
}

/// Like [`find`], but only the volumes that have data, and at least one.
pub fn find_filled(engine: &Engine, project: &ProjectKey) -> Answer<ProjectData> {
    let mut found = find(engine, project)?;
    found.keep_filled();
    if !found.parts.is_empty() {
        return Ok(found);
    }
    let first = format!("project {project} has no volume with data");
    let all: Vec<String> = [first].into_iter().chain(found.left_out).collect();
    Err(Failure::new(ErrorCode::NoSuchItem, all.join("; ")))
}

/// Sends the data of a project as one archive.
pub async fn export(context: &Data, call: Upload<op::ExportData>) -> Answer<ByteStream> {
    let asked = call.target.clone();
    let found = context
        .engine
        .ask(move |engine| find_filled(engine, &asked));
    let found = found.await??;
    let context = context.clone();
    Ok(respond(async move |mut to| {
        let written = write(&context, &call.caller, &call.target, found, &mut to).await;
        let what = format!("exports the data of {}", call.target);
        record(&context, &call.caller, &what, &written);
        (written, to)
    }))
}

async fn write(
    context: &Data,
    caller: &Caller,
    project: &ProjectKey,
    found: ProjectData,
    to: &mut (impl AsyncWrite + Unpin),
) -> Answer<()> {
    let broken = |error: std::io::Error| Failure(failed(&error));
    for text in found.left_out {
        frames::note(to, text).await.map_err(broken)?;
    }
    let mut reading = patiently(to, Reading::open(context, caller, &found.parts, None)).await?;
    let manifest = Manifest {
        project: project.clone(),
        at: reading.at,
        volumes: found.parts,
    };
    let text = serde_json::to_vec_pretty(&manifest).map_err(|error| broken(error.into()))?;
    let start = project::begin(&text, manifest.at / 1_000).map_err(broken)?;
    for piece in start.chunks(PIECE) {
        let frame = ExecFrame::Output(piece.to_vec().into());
        frames::write(to, &frame).await.map_err(broken)?;
    }
    while let Some(read) = reading.next().await? {
        let frame = match read {
            Read::Piece { bytes, .. } => ExecFrame::Output(bytes),
            Read::Note(text) => ExecFrame::Error(text),
            Read::Alive => ExecFrame::Ping,
        };
        frames::write(to, &frame).await.map_err(broken)?;
    }
    let end = ExecFrame::Output(project::END.as_slice().into());
    frames::write(to, &end).await.map_err(broken)
}

/// Adds an event that says who did what.
pub fn record(context: &Data, caller: &Caller, what: &str, result: &Answer<()>) {
    let how = match result {
        Ok(()) => String::new(),
        Err(failure) => format!(", which failed: {}", failure.0.message),
    };
    let text = format!("{} {what}{how}", caller.author());
    context.events.note(context.node, result.is_err(), text);
}
