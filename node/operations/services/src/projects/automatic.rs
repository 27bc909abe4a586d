//! Writes the automatic rollbacks of services together with their configs, so that no replica starts with the wrong ones.

use std::time::Duration;

use dunlin_base::handle::Assumed;
use dunlin_base::{Answer, Caller, Failure};
use dunlin_core::engine::Engine;
use dunlin_core::services::rolled_back;
use dunlin_state::desired::Command;
use dunlin_state::model::ServiceKey;
use tokio::time::sleep;

use super::configs::{Note, Restoration};
use crate::Services;

const LOOK: Duration = Duration::from_secs(1);

/// Tries each rollback once. If that fails, the engine rolls the services back by itself.
pub async fn roll_back(context: &Services) {
    let mut tried = Vec::new();
    loop {
        sleep(LOOK).await;
        let due = context
            .engine
            .ask(Engine::due_rollbacks)
            .await
            .unwrap_or_default();
        for change in due.iter().filter(|change| !tried.contains(*change)) {
            if let Err(Failure(error)) = Box::pin(write(context, change)).await {
                tracing::warn!(%error, "this node does not restore the configs of an automatic rollback");
            }
        }
        tried = due;
    }
}

async fn write(context: &Services, commands: &[Command]) -> Answer<()> {
    let caller = &Caller::local(context.name.clone()).needing_no_consent();
    let revisions = commands.iter().filter_map(|command| match command {
        Command::Rollout {
            service, revision, ..
        } => Some((service.clone(), revision.clone())),
        _ => None,
    });
    // Another node may be faster, or a user may deploy again.
    let assumed = &Assumed {
        revisions: revisions.collect(),
        ..Assumed::default()
    };
    let propose = |puts: Vec<Command>| async move {
        let all = [&puts[..], commands].concat();
        let proposed = context.engine.propose_on(caller, all, assumed.clone());
        proposed.await.map_err(Failure::from)
    };
    let returning: Vec<&ServiceKey> = commands.iter().filter_map(rolled_back).collect();
    let restoration = Restoration::of_release(context, caller, &returning).await?;
    let (_, notes) = restoration.write_by(propose).await?;
    let names: Vec<String> = returning.iter().map(ToString::to_string).collect();
    for Note { is_warning, text } in notes {
        let text = format!("in the rollback of {}, {text}", names.join(", "));
        context.record(is_warning, text);
    }
    Ok(())
}
