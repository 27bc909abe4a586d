//! Handles services that have left their project's file: they stop before other services take over their data, and are
//! removed last.

use std::time::Duration;

use dunlin_api::Replica;
use dunlin_api::client::{Client, ClientError};
use dunlin_deploy::VolumeCopy;
use dunlin_state::model::ServiceKey;

use super::transfer;
use crate::commands::end;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::size;
use crate::progress::{self, Target, WaitArgs};

/// How long orphaned services keep running while the file's services are not up to date.
const REPLACED_WITHIN: Duration = Duration::from_secs(20);

/// Stops services and waits until their replicas are gone. On a timeout it starts them again.
pub(super) async fn stop(
    services: &[ServiceKey],
    timeout: Duration,
    context: &Context,
) -> Result<(), Failure> {
    for key in services {
        context.client.stop(key).await?;
    }
    let ended = ended(services, timeout, context).await;
    if ended.is_err() {
        start(services, context).await?;
    }
    ended
}

/// Restarts services that were stopped for a deploy that failed.
pub(super) async fn start(services: &[ServiceKey], context: &Context) -> Result<(), Failure> {
    for key in services {
        context.client.start(key).await?;
    }
    Ok(())
}

/// Waits until no replica of these services is left; a timeout of 0 waits forever.
pub(in crate::commands) async fn ended(
    services: &[ServiceKey],
    timeout: Duration,
    context: &Context,
) -> Result<(), Failure> {
    let left = end::still_running(services, timeout, &context.client).await?;
    let Some(replica) = left.first() else {
        return Ok(());
    };
    let key = &replica.service;
    Err(Failure::Refused {
        message: format!("'{key}' still runs after {} s", timeout.as_secs()),
        hint: Some(format!(
            "`dunlin ps {key}` says where; --timeout waits longer"
        )),
    })
}

/// Copies the volumes that new services take over. The services that write to them have stopped.
pub(super) async fn hand_on(copies: &[VolumeCopy], context: &mut Context) -> Result<(), Failure> {
    for VolumeCopy { from, to, node } in copies {
        let bytes = transfer::copy(from, to, node, &context.client).await?;
        let text = format!("copied {from} to {to} on {node}: {}", size(bytes));
        context.out.note(text)?;
    }
    Ok(())
}

/// Removes orphaned services once the file's services are up to date or [`REPLACED_WITHIN`] has passed. Before that,
/// the file's services may still depend on the orphans; after it, they may need the orphans' capacity. Returns the
/// replicas that still run.
pub(super) async fn remove(
    orphans: &[ServiceKey],
    targets: &[Target],
    wait: &WaitArgs,
    client: &Client,
) -> Result<Vec<Replica>, ClientError> {
    if orphans.is_empty() {
        return Ok(Vec::new());
    }
    if !wait.detach {
        progress::reached(targets, REPLACED_WITHIN, client).await;
    }
    end::remove(orphans, wait, client).await.1
}

pub(super) fn report_removed(orphans: &[ServiceKey], context: &mut Context) -> Result<(), Failure> {
    if orphans.is_empty() {
        return Ok(());
    }
    let names: Vec<&str> = orphans.iter().map(ServiceKey::name).collect();
    let names = names.join(", ");
    let text = format!("removed, since the file does not name them: {names}");
    Ok(context.out.note(text)?)
}
