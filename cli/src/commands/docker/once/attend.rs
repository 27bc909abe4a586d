//! Attaches to the job of a one-off run, and removes the job at the end.

use std::io::ErrorKind;
use std::pin::pin;

use dunlin_api::client::{Client, ClientError};
use dunlin_api::{ErrorCode, ExecFrame, ExecStart, Exit, JobQuery, OneOffSignal};
use dunlin_state::model::ServiceKey;
use tokio::time::Instant;

use crate::commands::end;
use crate::commands::exec::streams::{self, Streams, system};
use crate::context::Context;
use crate::failure::Failure;
use crate::keyboard::{Signal, SignalKind, signal};
use crate::progress::WaitArgs;

/// 128 + SIGPIPE, as for any program whose reader has left.
const UNREAD: Exit = Exit::Command(141);

pub(super) async fn run(
    job: &ServiceKey,
    start: ExecStart,
    context: &mut Context,
) -> Result<Exit, Failure> {
    let ended = match attend(job, start, context).await {
        Ok(Exit::Interrupted) => return stop(job, context).await,
        Err(Failure::Output(error)) if error.kind() == ErrorKind::BrokenPipe => Ok(UNREAD),
        ended => ended,
    };
    // A failure must not hide the command's result, and the cluster removes the job in the end.
    let _left = context.client.remove(job).await;
    ended
}

async fn stop(job: &ServiceKey, context: &mut Context) -> Result<Exit, Failure> {
    let grace = dunlin_deploy::stop_limit(&context.client.inspect(job).await?.spec);
    context.client.remove(job).await?;
    let keys = std::slice::from_ref(job);
    tokio::select! {
        left = end::remaining(keys, grace, &context.client) => drop(end::report(&left?, context)?),
        _ = tokio::signal::ctrl_c() => {}
    }
    Ok(Exit::Interrupted)
}

/// The first signal goes to the command. A second one, or one before the start, ends the run.
async fn attend(
    job: &ServiceKey,
    start: ExecStart,
    context: &mut Context,
) -> Result<Exit, Failure> {
    let mut signals = Signals {
        interrupt: signal(SignalKind::interrupt()).map_err(system)?,
        terminate: signal(SignalKind::terminate()).map_err(system)?,
    };
    let streams = tokio::select! {
        streams = started(job, start, context) => streams?,
        _ = signals.next() => return Ok(Exit::Interrupted),
    };
    let Some(streams) = streams else {
        return Ok(Exit::TimedOut);
    };
    let mut carrying = pin!(streams.carry());
    tokio::select! {
        exit = &mut carrying => exit,
        () = signals.forward(job, &context.client) => Ok(Exit::Interrupted),
    }
}

struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.interrupt.recv() => "SIGINT",
            _ = self.terminate.recv() => "SIGTERM",
        }
    }

    /// Completes when the run has to be stopped instead.
    async fn forward(&mut self, job: &ServiceKey, client: &Client) {
        let signal = self.next().await.to_owned();
        let sending = async {
            if client
                .signal_one_off(job, &OneOffSignal { signal })
                .await
                .is_ok()
            {
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            () = sending => {}
            _ = self.next() => {}
        }
    }
}

/// Waits for a node and for the start of the program. `None` if no node takes the job in time.
async fn started(
    job: &ServiceKey,
    start: ExecStart,
    context: &mut Context,
) -> Result<Option<Streams>, Failure> {
    let resized = signal(SignalKind::window_change()).map_err(system)?;
    let began = Instant::now();
    let mut noted = None;
    let (mut input, mut output) = loop {
        match context.client.attach_one_off(job, start.clone()).await {
            Err(ClientError::Answered(body)) if body.code == ErrorCode::NoSuchSlot => {}
            attached => break attached?,
        }
        let why = obstacle(job, &context.client).await?;
        if began.elapsed() > WaitArgs::default().timeout() {
            context
                .out
                .note(format!("the command has not started: {why}"))?;
            return Ok(None);
        }
        if noted.as_ref() != Some(&why) {
            context.out.note(format!("the command waits: {why}"))?;
            noted = Some(why);
        }
    };
    let mut ping = streams::ping();
    loop {
        tokio::select! {
            frame = output.next() => match frame? {
                Some(ExecFrame::Started(_)) => break,
                Some(ExecFrame::Ping) => {}
                Some(ExecFrame::Failed(body)) => return Err(ClientError::Answered(body).into()),
                _ => return Err(Failure::Ended("the node closed the connection before the start".to_owned())),
            },
            _ = ping.tick() => drop(input.send(&ExecFrame::Ping).await),
        }
    }
    Ok(Some(Streams {
        input,
        output,
        stdin: start.stdin,
        resized: start.terminal.map(|_| resized),
    }))
}

async fn obstacle(job: &ServiceKey, client: &Client) -> Result<String, ClientError> {
    let mut jobs = client.jobs(&JobQuery::of(job)).await?;
    let reason = jobs.pop().and_then(|mut job| job.runs.pop()?.reason);
    let reason = reason.as_deref().unwrap_or("no node takes it");
    Ok(format!("{reason}; `dunlin explain {job}` asks each node"))
}
