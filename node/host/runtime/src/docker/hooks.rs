//! Lifecycle hooks: commands that run in a container after it has started, and before it is asked to stop.
//!
//! If a `post_start` hook fails, the start fails. If a `pre_stop` hook fails, the replica is stopped anyway. The
//! `pre_stop` hooks are stored in a label, because the daemon also stops containers that an earlier run of it started.

use std::collections::HashMap;
use std::time::Duration;

use bollard::exec::CreateExecOptions;
use dunlin_state::model::{LifecycleHook, ServiceSpec};
use tokio::time::{Instant, timeout};
use tracing::warn;

use super::super::execute::{Beginning, Executed};
use super::super::probe::no_answer;
use super::super::{StartContext, StartError};
use super::execute::{INSPECT_LIMIT, SILENT, ended, follow, kill};
use super::start::cut;
use super::{Engine, Inner};

/// Total time limit for the `post_start` hooks.
const START_LIMIT: Duration = Duration::from_secs(600);

/// Minimum grace period left for the program itself, however long the `pre_stop` hooks take.
const MIN_GRACE: Duration = Duration::from_secs(2);

pub(super) const PRE_STOP: &str = "io.dunlin.pre_stop";

/// The label that stores the `pre_stop` hooks.
pub(super) fn labels(spec: &ServiceSpec) -> Option<(String, String)> {
    let hooks = spec.container.as_ref().map(|options| &options.pre_stop)?;
    let text = serde_json::to_string(hooks).ok()?;
    (!hooks.is_empty()).then(|| (PRE_STOP.to_owned(), text))
}

fn of_labels(labels: &HashMap<String, String>) -> Vec<LifecycleHook> {
    let text = labels.get(PRE_STOP);
    text.and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_default()
}

impl Inner {
    pub(super) async fn post_start(
        &self,
        engine: &Engine,
        container: &str,
        spec: &ServiceSpec,
        context: &StartContext<'_>,
    ) -> Result<(), StartError> {
        let hooks = spec
            .container
            .iter()
            .flat_map(|options| &options.post_start);
        let end = Instant::now() + START_LIMIT;
        for hook in hooks {
            let limit = end.saturating_duration_since(Instant::now());
            let ran = tokio::select! {
                ran = run(engine, container, hook, limit) => ran,
                () = context.cancel.cancelled() => return Err(StartError::Cancelled),
            };
            ran.map_err(|reason| {
                StartError::transient(format!("its command after the start has failed: {reason}"))
            })?;
        }
        Ok(())
    }

    /// Runs a container's `pre_stop` hooks. Returns the remaining grace period.
    pub(super) async fn pre_stop(
        &self,
        engine: &Engine,
        container: &str,
        labels: &HashMap<String, String>,
        grace: Duration,
    ) -> Duration {
        let begun = Instant::now();
        for hook in of_labels(labels) {
            let limit = grace.saturating_sub(begun.elapsed());
            if let Err(reason) = run(engine, container, &hook, limit).await {
                warn!(container, reason, "a command before the end has failed");
            }
        }
        let left = grace.saturating_sub(begun.elapsed());
        left.max(MIN_GRACE.min(grace))
    }
}

fn options(hook: &LifecycleHook) -> CreateExecOptions<String> {
    let variable = |(name, value): (&String, &String)| format!("{name}={value}");
    CreateExecOptions {
        attach_stdout: Some(true),
        attach_stderr: Some(true),
        cmd: Some(hook.command.clone()),
        env: Some(hook.environment.iter().map(variable).collect()),
        privileged: Some(hook.privileged),
        user: hook.user.clone(),
        working_dir: hook.working_dir.clone(),
        ..CreateExecOptions::default()
    }
}

pub(super) async fn run(
    engine: &Engine,
    container: &str,
    hook: &LifecycleHook,
    limit: Duration,
) -> Result<(), String> {
    let created = engine.client.create_exec(container, options(hook));
    let created = timeout(INSPECT_LIMIT, created).await;
    let command = created.map_err(|_elapsed| SILENT.to_owned())?;
    let command = command.map_err(|error| error.to_string())?.id;
    let mut output = Beginning::default();
    match timeout(limit, follow(engine, &command, &mut output)).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => return Err(error.to_string()),
        Err(_elapsed) => {
            kill(engine, &command).await;
            return Err(no_answer(limit));
        }
    }
    let Executed { code, output } = ended(engine, &command, output).await?;
    let said = cut(&String::from_utf8_lossy(&output));
    match code {
        0 => Ok(()),
        code if said.is_empty() => Err(format!("exit code {code}")),
        code => Err(format!("exit code {code}: {said}")),
    }
}

#[cfg(test)]
mod tests {
    use dunlin_state::model::ContainerOptions;

    use super::*;

    #[test]
    fn what_comes_before_the_end_is_known_to_later_daemons() {
        assert_eq!(labels(&ServiceSpec::default()), None);
        let hook = LifecycleHook {
            command: vec!["redis-cli".to_owned(), "save".to_owned()],
            user: Some("root".to_owned()),
            ..LifecycleHook::default()
        };
        let options = ContainerOptions {
            pre_stop: vec![hook.clone()],
            ..ContainerOptions::default()
        };
        let spec = ServiceSpec {
            container: Some(Box::new(options)),
            ..ServiceSpec::default()
        };
        let labels = HashMap::from_iter(labels(&spec));
        assert_eq!(of_labels(&labels), [hook]);
        assert_eq!(of_labels(&HashMap::new()), []);
    }
}
