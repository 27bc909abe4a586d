//! Runs a command in a local replica for the client at the other end of a stream.

use dunlin_api as api;
use dunlin_api::{ErrorBody, ErrorCode, EventRecord, ExecFrame, ExecStart, ExecStarted};
use dunlin_base::clock::wall_millis;
use dunlin_base::streams::Stream;
use dunlin_base::streams::frames::{self, Frames};
use dunlin_core::io::WorkloadId;
use dunlin_data::files;
use dunlin_runtime::{ExecOrder, FileAct};
use dunlin_state::desired::Extent;
use dunlin_state::model::{CompanionRole, SlotId};
use tokio_util::sync::CancellationToken;

use super::stdio::converse;
use crate::Services;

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
        None => {
            let order = self::order(order.start);
            let run = |stdio| server.runtimes.exec(&id, &order, stdio);
            converse(run, Frames::new(from), &mut to, &stop).await
        }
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
