//! Writes the automatic rollbacks of services together with their configs, so that no replica starts with the wrong ones.

use std::time::Duration;

use dunlin_base::handle::Assumed;
use dunlin_base::{Answer, Caller, Failure};
use dunlin_core::engine::Engine;
use dunlin_state::desired::Command;
use dunlin_state::model::ServiceKey;
use tokio::time::sleep;

use super::configs::{Note, Restoration};
use crate::Services;

const LOOK: Duration = Duration::from_secs(1);

/// Tries each rollback once. If that fails, the engine rolls the service back by itself.
pub async fn roll_back(context: &Services) {
    let mut tried = Vec::new();
    loop {
        sleep(LOOK).await;
        let due = context
            .engine
            .ask(Engine::due_rollbacks)
            .await
            .unwrap_or_default();
        for command in due.iter().filter(|command| !tried.contains(*command)) {
            if let Err(Failure(error)) = Box::pin(write(context, command)).await {
                tracing::warn!(%error, "this node does not restore the configs of an automatic rollback");
            }
        }
        tried = due;
    }
}

async fn write(context: &Services, command: &Command) -> Answer<()> {
    let Command::Rollout {
        service, revision, ..
    } = command
    else {
        return Ok(());
    };
    let caller = &Caller::local(context.name.clone());
    let propose = |mut commands: Vec<Command>| async move {
        commands.push(command.clone());
        // Another node may be faster, or a user may deploy again.
        let assumed = Assumed {
            revisions: [(service.clone(), revision.clone())].into(),
            ..Assumed::default()
        };
        context
            .engine
            .propose_on(caller, commands, assumed)
            .await
            .map_err(Failure::from)
    };
    let last_good = |engine: &Engine, key: &ServiceKey| {
        Some(
            engine
                .desired()
                .services
                .get(key)?
                .rollout
                .last_good()
                .cloned(),
        )
    };
    let earlier = context.about(service.clone(), last_good).await?;
    let earlier = earlier.as_ref().map(|version| &*version.spec);
    let restoration = Restoration::plan(context, caller, service, earlier).await?;
    let (_, notes) = restoration.write_by(propose).await?;
    for Note { is_warning, text } in notes {
        context.record(is_warning, format!("in the rollback of {service}, {text}"));
    }
    Ok(())
}
