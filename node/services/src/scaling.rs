//! Refuses changes that would give a volume a second writer by mistake.

use dunlin_api::{ErrorBody, ErrorCode};
use dunlin_base::Failure;
use dunlin_core::engine::Engine;
use dunlin_deploy::both_write;
use dunlin_state::desired::{Aspect, Command, SharedData};
use dunlin_state::model::ServiceKey;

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

/// Refuses to start a service whose volume a rename has given to another.
pub(crate) async fn check_start(context: &Services, key: &ServiceKey) -> Result<(), Failure> {
    let asked = key.clone();
    let Some(new) = context
        .engine
        .ask(move |engine| successor(engine, &asked))
        .await?
    else {
        return Ok(());
    };
    let text =
        format!("'{new}' has continued with the volume of '{key}', and both would write to it");
    let hint = format!(
        "`dunlin rm {key}` removes the old service; to run it again, deploy a file that names it"
    );
    Err(Failure(
        ErrorBody::new(ErrorCode::Refused, text).with_hint(hint),
    ))
}

/// A running service of the same project that writes to the same volume, and was created after this one was stopped.
fn successor(engine: &Engine, key: &ServiceKey) -> Option<ServiceKey> {
    let services = &engine.desired().services;
    let old = &services.get(key).filter(|old| !old.running)?.spec;
    let project = old
        .policy
        .project
        .as_ref()
        .filter(|name| !name.is_empty())?;
    let edits = |key, aspect| {
        let all = engine.history(key).into_iter();
        all.filter(move |edit| edit.aspect == aspect)
            .map(|edit| edit.counter)
    };
    let shares = |mount| old.volumes.iter().any(|own| both_write(own, mount));
    let mut others = services.iter().filter(|(other, new)| {
        new.running
            && new.spec.job.is_none()
            && other.namespace() == key.namespace()
            && new.spec.policy.project.as_ref() == Some(project)
            && new.spec.volumes.iter().any(shares)
    });
    others.find_map(|(other, _)| {
        (edits(other, Aspect::Spec).min()? > edits(key, Aspect::Run).max()?).then(|| other.clone())
    })
}
