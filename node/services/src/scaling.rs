//! Replica counts: autoscaling status, and the check before scaling beyond one replica.

use dunlin_api::{ErrorBody, ErrorCode};
use dunlin_base::Failure;
use dunlin_core::engine::Engine;
use dunlin_state::desired::{Command, SharedData};

use crate::Services;

/// Refuses changes after which several replicas would write to data that only one has used so far.
pub(crate) async fn keep_apart(context: &Services, commands: &[Command]) -> Result<(), Failure> {
    let refusal = shared_data(context, commands).await?;
    refusal.map_or(Ok(()), |body| Err(Failure(body)))
}

pub(crate) async fn shared_data(
    context: &Services,
    commands: &[Command],
) -> Result<Option<ErrorBody>, Failure> {
    let commands = commands.to_vec();
    let shared = move |engine: &Engine| {
        let of = |command| SharedData::by(command, engine.desired(), |key| engine.history(key));
        commands.iter().find_map(of)
    };
    let shared = context.engine.ask(shared).await?;
    Ok(shared.map(|shared| {
        ErrorBody::new(ErrorCode::SharedData, shared.to_string()).with_hint(shared.fix())
    }))
}
