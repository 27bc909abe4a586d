//! Connects the client at the other end of a stream to the program of an attended run on this node.

use std::time::Duration;

use dunlin_api::{ErrorBody, ErrorCode, ExecFrame, ExecStarted, PING_EVERY, SILENCE};
use dunlin_base::streams::frames::{self, Frames};
use dunlin_base::streams::{OneOffAct, Stream};
use dunlin_base::{Answer, Failure};
use dunlin_core::engine::Engine;
use dunlin_runtime::{AttendError, Attendance, ConsoleOrder};
use dunlin_state::desired::Extent;
use dunlin_state::model::SlotId;
use tokio::io::{AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::time::{interval, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::Services;
use crate::exec::stdio::converse;

/// Interval of the check whether a slot that has not started still can.
const LOOK_EVERY: Duration = Duration::from_millis(250);

pub struct Order {
    pub slot: SlotId,
    pub act: OneOffAct,
    /// How far the caller may reach.
    pub extent: Extent,
}

struct Client {
    from: Frames<ReadHalf<Stream>>,
    to: WriteHalf<Stream>,
}

pub async fn serve(server: &Services, stream: Stream, order: Order, stop: CancellationToken) {
    let (from, to) = tokio::io::split(stream);
    let mut client = Client {
        from: Frames::new(from),
        to,
    };
    let last = match begin(server, &order, &mut client, &stop).await {
        Ok(Some(attendance)) => {
            let run = |stdio| attendance.carry(stdio);
            converse(run, client.from, &mut client.to, &stop).await
        }
        Ok(None) => ExecFrame::Exit(0),
        Err(Failure(body)) => ExecFrame::Failed(body),
    };
    // The other side may have gone.
    let _gone = frames::write(&mut client.to, &last).await;
    let _gone = client.to.shutdown().await;
}

/// Returns the program once it runs, or `None` if the order is done.
async fn begin(
    server: &Services,
    order: &Order,
    client: &mut Client,
    stop: &CancellationToken,
) -> Answer<Option<Attendance>> {
    let slot = order.slot.clone();
    let extent = order.extent;
    let checked = server
        .engine
        .ask(move |engine| check(engine, &slot, extent));
    checked.await??;
    let console = match &order.act {
        OneOffAct::Attach { stdin, terminal } => ConsoleOrder {
            stdin: *stdin,
            terminal: terminal.map(|size| (size.rows, size.columns)),
        },
        OneOffAct::Signal(name) => {
            let sent = server.runtimes.signal_attended(&order.slot, name).await;
            return sent.map(|()| None).map_err(refused);
        }
    };
    let waiting = server.runtimes.attend(&order.slot, console);
    let waiting = waiting.map_err(refused)?;
    let mut started = std::pin::pin!(waiting.started());
    let attendance = tokio::select! {
        biased;
        attendance = &mut started => attendance.map_err(refused)?,
        failure = lost_slot(server, &order.slot) => return Err(failure),
        () = client.keep_alive() => return Err(refused(AttendError::Cut)),
        () = stop.cancelled() => {
            let text = format!("the daemon of {} is stopping", server.name);
            return Err(Failure::new(ErrorCode::Unavailable, text));
        }
    };
    let started = ExecFrame::Started(Box::new(ExecStarted {
        slot: order.slot.slot,
        node: server.node,
        node_name: server.name.clone(),
    }));
    // A client that has gone is noticed at the next frame.
    let _gone = frames::write(&mut client.to, &started).await;
    Ok(Some(attendance))
}

fn refused(error: AttendError) -> Failure {
    Failure::new(ErrorCode::Refused, error.to_string())
}

fn check(engine: &Engine, slot: &SlotId, extent: Extent) -> Answer<()> {
    let desired = engine.desired();
    let run = desired.services.get(&slot.service);
    let Some(run) = run.filter(|run| run.spec.is_attended()) else {
        let text = format!("{slot} is not an attended run");
        return Err(Failure::new(ErrorCode::Refused, text));
    };
    let enclosed = desired.check_enclosed(&slot.service, &run.spec, extent);
    enclosed.map_err(|why| {
        let text = format!("roles without access to hosts may not attach to {slot}: {why}");
        Failure::new(ErrorCode::Forbidden, text)
    })
}

/// Completes when the slot can no longer start here. The runtime does not hear of a slot that fails before its start.
async fn lost_slot(server: &Services, slot: &SlotId) -> Failure {
    loop {
        sleep(LOOK_EVERY).await;
        let asked = slot.clone();
        let claim = server.engine.ask(move |engine| {
            let mut claims = engine.report().claims.into_iter();
            claims.find(|claim| claim.slot == asked)
        });
        let reason = match claim.await {
            Ok(Some(claim)) if !claim.phase.has_ended() => continue,
            Ok(Some(claim)) => claim.message.unwrap_or_else(|| "has ended".to_owned()),
            Ok(None) => format!("has lost its place on {}", server.name),
            Err(error) => return error.into(),
        };
        let text = format!("the command {reason}");
        return Failure(ErrorBody::new(ErrorCode::Refused, text));
    }
}

impl Client {
    /// Exchanges pings until the client is gone. It sends nothing else before the program has started.
    async fn keep_alive(&mut self) {
        let hearing = async {
            while let Ok(Ok(Some(ExecFrame::Ping))) = timeout(SILENCE, self.from.next()).await {}
        };
        let pinging = async {
            let mut ping = interval(PING_EVERY);
            loop {
                ping.tick().await;
                if frames::write(&mut self.to, &ExecFrame::Ping).await.is_err() {
                    return;
                }
            }
        };
        tokio::select! {
            () = hearing => {}
            () = pinging => {}
        }
    }
}
