//! `dunlin delete pod` for the pod of a workload, which restarts that one replica.

use std::time::Duration;

use dunlin_api::{Exit, Replica};
use tokio::time::{Instant, sleep};

use crate::commands::tunnel;
use crate::context::Context;
use crate::failure::Failure;
use crate::progress::{self, Target, WaitArgs};

/// How long the replica's node may take to report that the container has stopped.
const REPORTED_WITHIN: Duration = Duration::from_secs(10);

async fn find(name: &str, context: &mut Context) -> Result<Replica, Failure> {
    match context.replica(name).await? {
        (service, Some(slot)) => tunnel::replica(&context.client, &service, Some(&slot)).await,
        (service, None) => Err(Failure::Usage {
            message: format!("'{name}' is a workload, not one of its pods; nothing was changed"),
            hint: Some(format!(
                "name a pod, such as `{name}-0`; `dunlin restart --no-pull {service}` replaces them all"
            )),
        }),
    }
}

/// Until then the service still looks ready.
async fn until_reported(old: &Replica, context: &Context) -> Result<(), Failure> {
    let until = Instant::now() + REPORTED_WITHIN;
    let is_old =
        |now: &Replica| now.ready && (now.slot, now.started_at) == (old.slot, old.started_at);
    while Instant::now() < until
        && context
            .client
            .inspect(&old.service)
            .await?
            .replicas
            .iter()
            .any(is_old)
    {
        sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}

pub(super) async fn restart(
    names: &[String],
    wait: &WaitArgs,
    context: &mut Context,
) -> Result<Exit, Failure> {
    let mut replicas = Vec::new();
    for name in names {
        replicas.push(find(name, context).await?);
    }
    for (name, replica) in names.iter().zip(&replicas) {
        let container = replica.workload.as_deref().unwrap_or_default();
        tunnel::request(
            &context.client,
            "POST",
            &format!("/containers/{container}/restart"),
        )
        .await?;
        until_reported(replica, context).await?;
        context
            .out
            .note(format!("restarting pod {name} on {}", replica.node_name))?;
    }
    let services =
        std::collections::BTreeSet::from_iter(replicas.into_iter().map(|replica| replica.service));
    progress::wait(
        &Vec::from_iter(services.into_iter().map(Target::new)),
        wait,
        context,
    )
    .await
}
