//! Serves a client that requests a volume move and waits until the volume's replicas run again.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dunlin_api::{ErrorBody, ErrorCode, ExecFrame, PING_EVERY, VolumeMoved};
use dunlin_base::Failure;
use dunlin_base::streams::{Stream, frames};
use dunlin_core::Together;
use dunlin_core::data::VolumeError;
use dunlin_core::data::moves::plan;
use dunlin_core::engine::Engine;
use dunlin_core::handover::{Change, Order, Round};
use dunlin_state::model::{NodeId, SlotId, VolumeId, VolumeKind};
use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{Progress, REPORTS, Waiting};
use crate::Data;
use crate::backup::patiently;
use crate::standby::{destination, folders};
use crate::volume::{failed, unanswered};

/// Time for the replicas to become ready on the destination, which already has their images.
const READY: Duration = Duration::from_secs(120);
/// How long a move waits for the other members of a quorum.
const QUORUM: Duration = Duration::from_secs(20);
const LOOK_AGAIN: Duration = Duration::from_millis(50);

/// A move request and its author.
pub struct Request {
    pub volume: VolumeId,
    pub to: NodeId,
    pub limit: Option<u64>,
    pub author: String,
}

impl Request {
    pub fn new((volume, to): (VolumeId, NodeId), limit: Option<u64>, author: String) -> Self {
        Self {
            volume,
            to,
            limit,
            author,
        }
    }
}

pub async fn serve(server: &Data, mut stream: Stream, request: Request, stop: CancellationToken) {
    let done = tokio::select! {
        done = carry_out(server, &request, &mut stream) => done,
        () = stop.cancelled() => {
            Err(ErrorBody::new(ErrorCode::Unavailable, "the daemon stops"))
        }
    };
    let last = match done {
        Ok(()) => ExecFrame::Exit(0),
        Err(body) => ExecFrame::Failed(body),
    };
    record_event(server, &request, &last);
    // The other side may have gone.
    let _gone = frames::write(&mut stream, &last).await;
    let _gone = stream.shutdown().await;
}

/// Cancels a move when its client has gone, unless replicas have already been stopped for it.
struct Guard<'a> {
    server: &'a Data,
    id: u64,
}

impl Drop for Guard<'_> {
    fn drop(&mut self) {
        self.server.moves.lock().remove(&self.id);
        // The engine ignores the cancellation of a move that has ended.
        let _unknown = self.server.engine.handover(Change::Cancel { id: self.id });
    }
}

/// A move id that is unique within this daemon.
pub(super) fn next_id() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

async fn carry_out(
    server: &Data,
    request: &Request,
    stream: &mut (impl AsyncWrite + Unpin),
) -> Result<(), ErrorBody> {
    patiently(stream, wait_for_quorum(server, request)).await?;
    let (volume, to) = (request.volume.clone(), request.to);
    let planned = server.engine.ask(move |engine| {
        let name = destination(engine, to).name;
        let plan = plan(engine, &volume, to).map_err(|error| Failure::from(error).0)?;
        let copied = folders::copied(engine, &plan.volumes);
        let paths = copied
            .iter()
            .filter_map(|files| folders::path(engine, files));
        let paths: Vec<String> = paths.map(str::to_owned).collect();
        Ok::<_, ErrorBody>((plan, name, paths))
    });
    let (plan, name, paths) = planned.await.map_err(unanswered)??;
    // The first ping signals that the request is accepted.
    write(stream, &ExecFrame::Ping).await?;
    let id = next_id();
    let (progress, mut heard) = mpsc::channel(REPORTS);
    let waiting = Waiting {
        progress,
        limit: request.limit,
        is_prepared: false,
    };
    server.moves.lock().insert(id, waiting);
    let _guard = Guard { server, id };
    let order = Order {
        id,
        volumes: plan.volumes.clone(),
        to,
    };
    server
        .engine
        .handover(Change::Begin(order))
        .map_err(unanswered)?;
    let mut stopped = Instant::now();
    loop {
        match timeout(PING_EVERY, heard.recv()).await {
            Ok(Some(Progress::Copied { text, round })) => {
                if round == Round::Live {
                    stopped = Instant::now();
                }
                frames::note(stream, text)
                    .await
                    .map_err(|error| failed(&error))?;
            }
            Ok(Some(Progress::Ended(Ok(())))) => break,
            Ok(Some(Progress::Ended(Err(why)))) => {
                return Err(failed(&format!(
                    "{} stays where it was: {why}",
                    shown(&request.volume)
                )));
            }
            Ok(None) => return Err(failed(&"the move was forgotten")),
            Err(_elapsed) => write(stream, &ExecFrame::Ping).await?,
        }
    }
    let is_ready = wait_until_ready(server, &plan, to, stream).await?;
    let moved = VolumeMoved {
        volumes: plan.volumes.into_iter().collect(),
        paths,
        services: services(&plan.slots),
        node_name: name,
        is_ready,
        paused_ms: u64::try_from(stopped.elapsed().as_millis()).unwrap_or(u64::MAX),
    };
    let text = serde_json::to_vec(&moved).map_err(|error| failed(&error))?;
    write(stream, &ExecFrame::Output(text.into())).await
}

/// A member that has just moved needs a moment to prove itself.
async fn wait_for_quorum(server: &Data, request: &Request) -> Result<(), ErrorBody> {
    let until = Instant::now() + QUORUM;
    loop {
        let (volume, to) = (request.volume.clone(), request.to);
        let waits =
            move |engine: &Engine| matches!(plan(engine, &volume, to), Err(VolumeError::Quorum(_)));
        if !server.engine.ask(waits).await.map_err(unanswered)? || until <= Instant::now() {
            return Ok(());
        }
        sleep(LOOK_AGAIN).await;
    }
}

/// The name of the data in messages.
fn shown(volume: &VolumeId) -> String {
    match volume
        .replica()
        .filter(|_| volume.kind() == VolumeKind::PlainBind)
    {
        Some((service, _)) => format!("{}/{service}", volume.namespace()),
        None => volume.to_string(),
    }
}

async fn write(stream: &mut (impl AsyncWrite + Unpin), frame: &ExecFrame) -> Result<(), ErrorBody> {
    frames::write(stream, frame)
        .await
        .map_err(|error| failed(&error))
}

fn services(slots: &BTreeSet<SlotId>) -> Vec<dunlin_state::model::ServiceKey> {
    let services: BTreeSet<_> = slots.iter().map(|slot| slot.service.clone()).collect();
    services.into_iter().collect()
}

async fn wait_until_ready(
    server: &Data,
    plan: &Together,
    to: NodeId,
    stream: &mut (impl AsyncWrite + Unpin),
) -> Result<bool, ErrorBody> {
    let (begun, mut pinged) = (Instant::now(), Instant::now());
    while begun.elapsed() < READY {
        let slots = plan.slots.clone();
        let ready = server
            .engine
            .ask(move |engine| are_ready(engine, &slots, to));
        if ready.await.map_err(unanswered)? {
            return Ok(true);
        }
        if pinged.elapsed() >= PING_EVERY {
            pinged = Instant::now();
            write(stream, &ExecFrame::Ping).await?;
        }
        sleep(LOOK_AGAIN).await;
    }
    Ok(false)
}

fn are_ready(engine: &Engine, slots: &BTreeSet<SlotId>, node: NodeId) -> bool {
    let register = engine.register(node);
    let claims = register.map(|register| &register.report.claims);
    slots.iter().all(|slot| {
        let service = engine.desired().services.get(&slot.service);
        // A run may end before it is seen to be ready.
        let is_wanted = service.is_some_and(|service| {
            service.running && !service.is_job() && service.jobs.run.is_none()
        });
        let pinned = service.and_then(|service| service.spec.files_node());
        let mut claims = claims.into_iter().flatten();
        pinned.is_none_or(|pinned| pinned == node)
            && (!is_wanted || claims.any(|claim| claim.slot == *slot && claim.ready))
    })
}

fn record_event(server: &Data, request: &Request, last: &ExecFrame) {
    let Request { volume, author, .. } = request;
    let how = match last {
        ExecFrame::Failed(body) => format!(", which failed: {}", body.message),
        _ => String::new(),
    };
    let kind = if volume.kind() == VolumeKind::PlainBind {
        "the files of"
    } else {
        "volume"
    };
    let text = format!("{author} moves {kind} {}{how}", shown(volume));
    server.events.note(server.node, !how.is_empty(), text);
}
