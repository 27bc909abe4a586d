//! Runs the hooks of a chart that must succeed before a deploy changes the rest of the project.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_api::{ErrorBody, ErrorCode, HaltedHook, SubmissionQuery};
use dunlin_base::turns::Turn;
use dunlin_base::{Answer, Caller, Failure, views};
use dunlin_core::engine::Engine;
use dunlin_deploy::EarlyHooks;
use dunlin_state::model::ServiceKey;
use tokio::time::{Instant, sleep};

use super::decide::Decided;
use super::write;
use crate::Services;

/// Maximum deploys that wait for their hooks. Each holds an archive in memory.
pub(crate) const AT_ONCE: usize = 16;

/// A hook may be a long migration.
const PATIENCE: Duration = Duration::from_secs(24 * 3_600);
const LOOK: Duration = Duration::from_millis(250);

pub(super) type Revisions = BTreeMap<ServiceKey, String>;

/// Writes the hooks, and waits until they have succeeded. Other deploys get the `turn` meanwhile.
pub(super) async fn run(
    context: &Services,
    caller: &Caller,
    (decided, hooks): (Decided, EarlyHooks),
    manner: &SubmissionQuery,
    turn: std::sync::Arc<Turn>,
) -> Answer<Result<Revisions, HaltedHook>> {
    let _place = context.hook_waits.try_acquire().map_err(|_full| {
        let text =
            format!("{AT_ONCE} deploys wait for their hooks on this node; nothing was changed");
        Failure::new(ErrorCode::Busy, text)
    })?;
    let patience = manner
        .timeout_ms
        .map_or(PATIENCE, Duration::from_millis)
        .min(PATIENCE);
    let (shared, caller, manner) = (context.clone(), caller.clone(), manner.clone());
    let writing = Box::pin(async move {
        let _turn = turn;
        write::hooks(&shared, &caller, decided, hooks, &manner).await
    });
    let (written, until) = (
        context.tasks.finish(writing).await?,
        Instant::now() + patience,
    );
    loop {
        let asked = written.clone();
        match context
            .engine
            .ask(move |engine| awaited(engine, &asked))
            .await?
        {
            Ok(None) => return Ok(Ok(written)),
            Ok(Some(hook)) if Instant::now() > until => {
                let why = format!("it has not ended within {} s", patience.as_secs());
                return Ok(Err(HaltedHook {
                    hook,
                    why,
                    is_late: true,
                }));
            }
            Ok(Some(_)) => sleep(LOOK).await,
            Err(halted) => return Ok(Err(halted)),
        }
    }
}

/// A hook that has not ended yet.
fn awaited(engine: &Engine, hooks: &Revisions) -> Result<Option<ServiceKey>, HaltedHook> {
    let halted = |hook: &ServiceKey, why: &str| HaltedHook {
        hook: hook.clone(),
        why: why.to_owned(),
        is_late: false,
    };
    for (key, revision) in hooks {
        let now = engine.desired().services.get(key);
        if now.is_none_or(|now| now.revision != *revision || !now.running) {
            return Err(halted(key, "another command has stopped or changed it"));
        }
    }
    let mut open = None;
    for one in views::progress(engine, |key| hooks.contains_key(key)) {
        if let Some(why) = &one.halted {
            return Err(halted(&one.service, why));
        }
        open = open.or((!one.converged).then_some(one.service));
    }
    Ok(open)
}

pub(super) fn failed(HaltedHook { hook, why, .. }: &HaltedHook) -> Failure {
    let text = format!("the deploy ends at the hook {hook}: {why}; nothing else was changed");
    Failure(
        ErrorBody::new(ErrorCode::Refused, text)
            .with_hint(format!("see `dunlin logs {hook}`, and deploy again")),
    )
}
