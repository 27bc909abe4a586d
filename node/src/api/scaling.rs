//! Replica counts: autoscaling status, and the check before scaling beyond one replica.

use dunlin_api::{AutoscaleStatus, ErrorBody, ErrorCode};
use dunlin_core::engine::Engine;
use dunlin_state::desired::{Command, SharedData};
use dunlin_state::model::ServiceKey;

use super::Context;
use super::failure::Failure;

/// Refuses changes after which several replicas would write to data that only one has used so far.
pub(super) async fn keep_apart(context: &Context, commands: &[Command]) -> Result<(), Failure> {
    let refusal = shared_data(context, commands).await?;
    refusal.map_or(Ok(()), |body| Err(Failure(body)))
}

pub(super) async fn shared_data(
    context: &Context,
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

/// A service's autoscaling status, if it is autoscaled.
pub(super) fn autoscale(engine: &Engine, key: &ServiceKey) -> Option<AutoscaleStatus> {
    let service = engine.desired().services.get(key)?;
    let policy = service.spec.autoscale.as_deref()?;
    let decision = engine.scale_decision(key);
    let author = decision.map(|decision| decision.stamp.author);
    Some(AutoscaleStatus {
        min: policy.min,
        max: policy.max,
        reason: decision.map(|decision| decision.reason.clone()),
        since: decision.map(|decision| decision.since),
        decided_by: author.map(|node| {
            let register = engine.register(node);
            register.map_or_else(|| node.short(), |r| r.report.name.clone())
        }),
    })
}
