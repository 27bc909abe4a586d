//! `dunlin attach`

use std::io::{IsTerminal, stdin};

use clap::Args;
use dunlin_api::Exit;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy, split, stderr, stdout};

use super::tunnel::{self, json, request};
use crate::context::Context;
use crate::failure::Failure;
use crate::keyboard::{Keyboard, Raw, SignalKind, signal, terminal_size};

/// Arguments of `dunlin attach`.
#[derive(Debug, Args)]
pub struct AttachArgs {
    /// Only show the output, even if the service has `stdin_open`
    #[arg(long)]
    pub no_stdin: bool,
    /// The service, with .SLOT for one of its replicas
    #[arg(value_name = "SERVICE[.SLOT]")]
    pub service: String,
}

/// Ends with the program's exit code, or with 0 if the program runs on.
pub async fn run(args: &AttachArgs, context: &mut Context) -> Result<Exit, Failure> {
    let (key, slot) = context.replica(&args.service).await?;
    let (slot, client) = (slot.as_deref(), &context.client);
    let workload = tunnel::replica(client, &key, slot).await?.workload;
    let id = workload
        .filter(|id| id.len() == 12)
        .ok_or_else(|| Failure::Refused {
            message: format!("{key} is a host process, which has no input to attach to"),
            hint: Some(format!("`dunlin logs -f {key}` follows its output")),
        })?;
    let inspect =
        async || json(request(client, "GET", &format!("/containers/{id}/json")).await?).await;
    let before = inspect().await?;
    let (has_terminal, types) = (
        before["Config"]["Tty"] == true,
        before["Config"]["OpenStdin"] == true && !args.no_stdin,
    );
    let (mut ended, mut resized) = (
        signal(SignalKind::terminate())?,
        signal(SignalKind::window_change())?,
    );
    let path = format!("/containers/{id}/wait?condition=next-exit");
    let exit = request(client, "POST", &path).await?;
    let path = format!("/containers/{id}/attach?stream=1&stdout=1&stderr=1&stdin={types}");
    let (output, input) = split(tunnel::upgrade(client, &path).await?);
    let is_raw = has_terminal && types && stdin().is_terminal();
    if is_raw {
        context
            .out
            .note("Ctrl-P Ctrl-Q detaches; Ctrl-C goes to the program")?;
    }
    let _raw = is_raw.then(Raw::begin).transpose()?;
    let resizing = async {
        while let Some(size) = terminal_size().filter(|_| is_raw) {
            let _ended = request(
                client,
                "POST",
                &format!("/containers/{id}/resize?h={}&w={}", size.rows, size.columns),
            )
            .await;
            resized.recv().await;
        }
    };
    let keyboard = types.then(Keyboard::open).transpose()?;
    tokio::select! {
        printed = print(output, has_terminal) => printed?,
        _ = async { tokio::join!(feed(keyboard, input), resizing, std::future::pending::<()>()) } => {}
        _ = ended.recv() => return Ok(Exit::Interrupted),
    }
    if inspect().await.is_ok_and(|now| {
        now["State"]["Running"] == true && now["State"]["StartedAt"] == before["State"]["StartedAt"]
    }) {
        return Ok(Exit::Ok);
    }
    Ok(
        match json(exit).await?["StatusCode"]
            .as_u64()
            .and_then(|code| u8::try_from(code).ok())
        {
            Some(0) => Exit::Ok,
            code => Exit::Command(code.unwrap_or(u8::MAX)),
        },
    )
}

/// The end of the input detaches.
async fn feed(
    keyboard: Option<Keyboard>,
    mut input: impl AsyncWrite + Unpin,
) -> std::io::Result<()> {
    let Some(mut keyboard) = keyboard else {
        return Ok(());
    };
    while let Some(typed) = keyboard.next().await {
        input.write_all(&typed).await?;
    }
    input.shutdown().await
}

/// Without a terminal, each piece has a head: its stream in the first byte, and its length in the last four.
async fn print(mut output: impl AsyncRead + Unpin, has_terminal: bool) -> std::io::Result<()> {
    if has_terminal {
        return copy(&mut output, &mut stdout()).await.map(drop);
    }
    while let Ok(head) = output.read_u64().await {
        let mut piece = (&mut output).take(head & u64::from(u32::MAX));
        match head >> 56 {
            1 => copy(&mut piece, &mut stdout()).await?,
            _ => copy(&mut piece, &mut stderr()).await?,
        };
    }
    Ok(())
}
