//! `dunlin port-forward`

use std::net::IpAddr;
use std::task::Poll;

use clap::Args;
use dunlin_api::Exit;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use super::tunnel;
use crate::context::Context;
use crate::failure::Failure;

/// As many as a node takes from one address.
const MAX_CONNECTIONS: usize = 64;

/// Arguments of `dunlin port-forward`.
#[derive(Debug, Args)]
pub struct PortForwardArgs {
    /// Listen on this address; every user who can connect to it reaches the replica
    #[arg(long, value_name = "IP", default_value = "127.0.0.1")]
    pub address: IpAddr,
    /// The service, with .SLOT for one of its replicas
    #[arg(value_name = "SERVICE[.SLOT]")]
    pub service: String,
    /// A TCP port of the replica, after the local port if that differs; :PORT chooses a free one
    #[arg(value_name = "[LOCAL:]PORT", required = true, value_parser = ports)]
    pub ports: Vec<(u16, u16)>,
}

fn ports(text: &str) -> Result<(u16, u16), String> {
    let (local, remote) = text.split_once(':').unwrap_or((text, text));
    match (format!("0{local}").parse(), remote.parse()) {
        (Ok(local), Ok(remote @ 1..)) => Ok((local, remote)),
        _ => Err("write PORT or LOCAL:PORT, with ports from 1 to 65535".to_owned()),
    }
}

pub async fn run(args: &PortForwardArgs, context: &mut Context) -> Result<Exit, Failure> {
    let (key, slot) = context.replica(&args.service).await?;
    let slot = slot.as_deref();
    tunnel::replica(&context.client, &key, slot).await?;
    let mut listeners = Vec::new();
    for &(local, port) in &args.ports {
        let listener = TcpListener::bind((args.address, local)).await;
        listeners.push((
            listener.map_err(|source| Failure::System {
                message: format!("cannot listen on port {local} of {}", args.address),
                source,
            })?,
            port,
        ));
    }
    for (listener, port) in &listeners {
        context.out.line(format!(
            "{} -> {}:{port}",
            listener.local_addr()?,
            args.service
        ))?;
    }
    context.out.flush()?;
    let mut connections: JoinSet<Result<(), Failure>> = JoinSet::new();
    loop {
        let accept = std::future::poll_fn(|task| {
            let mut all = listeners.iter().map(|(listener, port)| {
                listener
                    .poll_accept(task)
                    .map_ok(|(stream, _)| (stream, *port))
            });
            all.find(Poll::is_ready).unwrap_or(Poll::Pending)
        });
        let (mut local, port) = tokio::select! {
            accepted = accept, if connections.len() < MAX_CONNECTIONS => accepted.map_err(tunnel::broken)?,
            Some(ended) = connections.join_next() => {
                match ended {
                    Ok(Err(failure)) if failure.exit() == Exit::Forbidden => return Err(failure),
                    Ok(Err(failure)) => context.out.note(format!("warning: {failure}"))?,
                    _ => {}
                }
                continue;
            }
        };
        let (client, key, slot) = (context.client.clone(), key.clone(), slot.map(str::to_owned));
        // Each connection chooses anew, so that forwarding outlasts updates and moves.
        connections.spawn(async move {
            let slot = tunnel::replica(&client, &key, slot.as_deref()).await?.slot;
            let mut remote =
                tunnel::upgrade(&client, &format!("/dunlin/forward/{key}/{slot}/{port}")).await?;
            let _unset = local.set_nodelay(true);
            let _reset = tokio::io::copy_bidirectional(&mut local, &mut remote).await;
            Ok(())
        });
    }
}
