//! Runs a command in a local replica for the client at the other end of a stream.

use dunlin_api as api;
use dunlin_api::{
    ErrorBody, ErrorCode, EventRecord, ExecFrame, ExecStart, ExecStarted, PING_EVERY, SILENCE,
};
use dunlin_base::clock::wall_millis;
use dunlin_base::streams::Stream;
use dunlin_base::streams::frames::{self, Frames};
use dunlin_core::io::WorkloadId;
use dunlin_data::files;
use dunlin_runtime::{ExecInput, ExecOrder, ExecOutput, ExecStdio, FileAct};
use dunlin_state::desired::Extent;
use dunlin_state::model::{CompanionRole, SlotId};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::Services;

/// Capacity of the input and output queues. With chunks of 16 KiB, each holds 128 KiB.
const PIECES: usize = 8;
/// Maximum characters of a command shown in events.
const MAX_SHOWN: usize = 200;

pub struct Order {
    pub slot: SlotId,
    pub start: ExecStart,
    /// How far the caller may reach.
    pub extent: Extent,
    pub author: String,
}

/// Runs the command until it exits, the client disconnects or the daemon stops.
pub async fn serve(server: &Services, stream: Stream, order: Order, stop: CancellationToken) {
    let (from, mut to) = tokio::io::split(stream);
    let begun = find(server, &order).await;
    let id = match begun {
        Ok(id) => id,
        Err(body) => {
            // The other side may have gone.
            let _gone = frames::write(&mut to, &ExecFrame::Failed(body)).await;
            return;
        }
    };
    let started = ExecStarted {
        slot: order.slot.slot,
        node: server.node,
        node_name: server.name.clone(),
    };
    let started = ExecFrame::Started(Box::new(started));
    if frames::write(&mut to, &started).await.is_err() {
        return;
    }
    remember(server, &order).await;
    let command = describe(&order);
    record_event(
        server,
        &order.slot,
        format!("{} runs {command}", order.author),
    );
    let last = match files::read(
        &server.data,
        &id,
        order.start.files.as_ref(),
        &mut to,
        &stop,
    )
    .await
    {
        Some(last) => last,
        None => converse(server, &id, order.start, (from, &mut to), &stop).await,
    };
    let how = match &last {
        ExecFrame::Exit(code) => format!("exit code {code}"),
        ExecFrame::Failed(body) => body.message.clone(),
        _ => String::new(),
    };
    record_event(server, &order.slot, format!("{command} has ended: {how}"));
    // The other side may have gone.
    let _gone = frames::write(&mut to, &last).await;
    let _gone = tokio::io::AsyncWriteExt::shutdown(&mut to).await;
}

async fn find(server: &Services, order: &Order) -> Result<WorkloadId, ErrorBody> {
    if order.start.command.is_empty() {
        return Err(ErrorBody::new(ErrorCode::BadRequest, "no command is named"));
    }
    let (slot, extent) = (order.slot.clone(), order.extent);
    let running = server.engine.ask(move |engine| {
        let id = engine.running(&slot)?;
        Some((
            id,
            engine.running_spec(&slot),
            engine.escape_from(&slot, extent),
        ))
    });
    match running.await {
        Ok(Some((id, spec, escape))) => {
            if let Some(why) = escape {
                let text = format!(
                    "operators of single namespaces, and other roles without access to hosts, run no commands beside {}: {why}",
                    order.slot
                );
                return Err(ErrorBody::new(ErrorCode::Forbidden, text));
            }
            let Some(name) = &order.start.container else {
                return Ok(id);
            };
            let spec = spec.unwrap_or_default();
            match spec
                .companion(&id.slot.service, name)
                .map_err(|text| ErrorBody::new(ErrorCode::BadRequest, text))?
            {
                None => Ok(id),
                Some(one) if one.role == CompanionRole::Init => Err(ErrorBody::new(
                    ErrorCode::Refused,
                    format!("init container '{name}' has ended"),
                )),
                Some(_) => Ok(id.of_companion(name)),
            }
        }
        Ok(None) => Err(ErrorBody::new(
            ErrorCode::NoSuchSlot,
            format!("{} does not run on {} any more", order.slot, server.name),
        )),
        Err(error) => Err(ErrorBody::new(ErrorCode::Unavailable, error.to_string())),
    }
}

/// Writes the whole command into this node's log, and notes its author for the time of their removal.
async fn remember(server: &Services, order: &Order) {
    if order.start.files.is_some() {
        return;
    }
    let (author, slot) = (order.author.clone(), order.slot.clone());
    tracing::info!(author, %slot, command = ?order.start.command, "exec");
    let own = server
        .engine
        .ask(|engine| engine.report().claims)
        .await
        .unwrap_or_default();
    let started = own
        .iter()
        .find(|claim| claim.slot == slot)
        .and_then(|claim| claim.started_at);
    let (folder, now) = (server.info.data_dir.clone(), wall_millis());
    let note = move || {
        dunlin_base::commands::note(
            &folder,
            &author,
            &slot.service,
            (started.unwrap_or(now), now),
        )
    };
    let _panicked = tokio::task::spawn_blocking(note).await;
}

fn describe(order: &Order) -> String {
    let words = match &order.start.files {
        // Arguments often hold passwords, and viewers read events.
        None => match &order.start.command[..] {
            [program, _, ..] => format!("{program} …"),
            words => words.concat(),
        },
        Some(api::FileAct::Look(path)) => format!("ls {path}"),
        Some(api::FileAct::Read(path)) => format!("cp {path} -"),
        Some(api::FileAct::Write(path)) => format!("cp - {path}"),
    };
    let cut: String = words.chars().take(MAX_SHOWN).collect();
    let more = if cut.len() < words.len() { "…" } else { "" };
    format!("'{}{more}' in {}", cut.escape_debug(), order.slot)
}

fn record_event(server: &Services, slot: &SlotId, text: String) {
    tracing::info!("{text}");
    server.events.push(EventRecord {
        at: wall_millis(),
        warning: false,
        text,
        service: Some(slot.service.clone()),
        slot: Some(slot.slot),
        node: Some(server.node),
        ..EventRecord::default()
    });
}

/// Runs the command. Returns the last frame.
async fn converse(
    server: &Services,
    id: &WorkloadId,
    start: ExecStart,
    (from, to): (impl AsyncRead + Unpin, &mut (impl AsyncWrite + Unpin)),
    stop: &CancellationToken,
) -> ExecFrame {
    let (sender, input) = mpsc::channel(PIECES);
    let (output, mut printed) = mpsc::channel(PIECES);
    let cut = CancellationToken::new();
    let stdio = ExecStdio {
        input,
        output,
        cut: cut.clone(),
    };
    let order = order(start);
    let mut running = std::pin::pin!(server.runtimes.exec(id, &order, stdio));
    let mut listening = std::pin::pin!(listen(from, &sender));
    let mut writing = std::pin::pin!(print(&mut printed, to));
    let (mut listens, mut writes) = (true, true);
    let ended = loop {
        tokio::select! {
            ended = &mut running => break ended,
            () = &mut listening, if listens => {
                listens = false;
                cut.cancel();
            }
            // While the command runs, the writer ends only if the client has stopped reading.
            () = &mut writing, if writes => {
                writes = false;
                cut.cancel();
            }
            () = stop.cancelled(), if !cut.is_cancelled() => cut.cancel(),
        }
    };
    if writes {
        // Flush the remaining output, unless the client has gone.
        tokio::select! {
            () = &mut writing => {}
            () = &mut listening, if listens => {}
            () = stop.cancelled() => {}
        }
    }
    match ended {
        Ok(code) => ExecFrame::Exit(code),
        Err(reason) => ExecFrame::Failed(ErrorBody::new(ErrorCode::Refused, reason)),
    }
}

fn order(start: ExecStart) -> ExecOrder {
    ExecOrder {
        command: start.command,
        stdin: start.stdin,
        terminal: start.terminal.map(|size| (size.rows, size.columns)),
        environment: start.environment,
        user: start.user,
        working_dir: start.working_dir,
        files: start.files.map(|act| match act {
            api::FileAct::Look(path) => FileAct::Look(path),
            api::FileAct::Read(path) => FileAct::Read(path),
            api::FileAct::Write(path) => FileAct::Write(path),
        }),
    }
}

/// Forwards client input until the client disconnects.
async fn listen(from: impl AsyncRead + Unpin, to: &mpsc::Sender<ExecInput>) {
    let mut frames = Frames::new(from);
    loop {
        let input = match timeout(SILENCE, frames.next()).await {
            Ok(Ok(Some(ExecFrame::Input(bytes)))) => ExecInput::Bytes(bytes),
            Ok(Ok(Some(ExecFrame::InputEnd))) => ExecInput::End,
            Ok(Ok(Some(ExecFrame::Resize(size)))) => ExecInput::Resize(size.rows, size.columns),
            Ok(Ok(Some(ExecFrame::Ping))) => continue,
            // The client has disconnected, timed out or violated the protocol.
            Ok(Ok(_) | Err(_)) | Err(_) => return,
        };
        if to.send(input).await.is_err() {
            // The command no longer reads input. A failed write or ping detects the end of the connection.
            std::future::pending::<()>().await;
        }
    }
}

/// Forwards the command's output, and sends pings while there is none.
async fn print(from: &mut mpsc::Receiver<ExecOutput>, to: &mut (impl AsyncWrite + Unpin)) {
    loop {
        let frame = match timeout(PING_EVERY, from.recv()).await {
            Ok(Some(ExecOutput::Out(bytes))) => ExecFrame::Output(bytes),
            Ok(Some(ExecOutput::Err(bytes))) => ExecFrame::Error(bytes),
            Ok(None) => return,
            Err(_elapsed) => ExecFrame::Ping,
        };
        if frames::write(to, &frame).await.is_err() {
            return;
        }
    }
}
