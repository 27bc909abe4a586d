//! Detects crash loops, permanent failures and blocked updates, so that the wait ends early instead of timing out.

use std::time::Duration;

use dunlin_api::{JobQuery, LogQuery, LogRecord, Replica, ReplicaQuery};
use dunlin_state::desired::Outcome;
use dunlin_state::model::{Health, Phase, Phrase, RunId, ServiceKey};
use tokio::time::Instant;

use super::{Target, printable};
use crate::context::Context;
use crate::failure::Failure;

/// The interval of polling replicas; progress is polled more often.
const LOOK_EVERY: Duration = Duration::from_secs(2);

/// How long the failures must last: a program may just be waiting for its database, or a registry may be busy.
const PATIENCE: Duration = Duration::from_secs(8);

/// How long a health check must go on failing after it has used up its retries. Many files allow a first start too
/// little time, and their programs come up a moment later.
const CHECK_PATIENCE: Duration = Duration::from_secs(30);

/// How many lines of an unhealthy program's log are shown: enough for the end of a traceback.
const LOG_LINES: u32 = 10;

/// How long a node may take to send them.
const LOG_WITHIN: Duration = Duration::from_secs(5);

/// How many lines of a failed program's last output are shown.
const LINES: usize = 2;

#[derive(Debug, Default)]
pub(super) struct Crashes {
    looked: Option<Instant>,
    /// Since when all remaining targets have been failing.
    since: Option<Instant>,
}

/// Why a service will not become up to date by itself.
#[derive(Debug, PartialEq)]
pub(super) struct Crash {
    pub(super) why: String,
    pub(super) next: Next,
}

/// The cluster's next step after the failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    /// The program is restarted anyway.
    Restart,
    /// The restart policy does not restart the program.
    Leave,
    /// The old version keeps running, and the new one starts once its requirements are available.
    Update,
    /// The program runs on without traffic, and the services that depend on it wait for its health check.
    Check,
}

impl Next {
    /// `back` is the command that ends the change.
    pub(super) fn hint(self, name: &str, back: &str) -> String {
        match self {
            Self::Restart => {
                format!("it keeps being restarted; `dunlin logs {name}` shows all that it wrote")
            }
            Self::Leave => format!(
                "its restart policy does not restart it; `dunlin logs {name}` shows all that it wrote"
            ),
            Self::Check => format!(
                "it keeps running, and becomes ready once its check passes; see `dunlin logs {name}`"
            ),
            Self::Update => {
                format!("{name} was not stopped; {back} ends the attempts")
            }
        }
    }
}

impl Crashes {
    /// Why these services will not become up to date by themselves. Empty while any of them still may.
    pub(super) async fn look(
        &mut self,
        targets: &[&Target],
        context: &Context,
    ) -> Vec<(ServiceKey, Crash)> {
        if self.looked.is_some_and(|at| at.elapsed() < LOOK_EVERY) {
            return Vec::new();
        }
        self.looked = Some(Instant::now());
        let (client, mut found, mut awaited) = (&context.client, Vec::new(), Vec::new());
        let services: Vec<&ServiceKey> = targets.iter().map(|target| &target.service).collect();
        for service in &services {
            let query = ReplicaQuery {
                service: Some((*service).clone()),
                ..ReplicaQuery::default()
            };
            // The progress poll handles an unreachable daemon.
            let Ok(list) = client.replicas(&query).await else {
                return Vec::new();
            };
            if let Some(crash) = crash(&list.replicas).or_else(|| unhealthy(&list.replicas)) {
                found.push(((*service).clone(), crash));
                continue;
            }
            // A service that waits for one of the others fails with it.
            let known = client
                .inspect(service)
                .await
                .map(|detail| detail.spec.depends_on)
                .unwrap_or_default();
            let before = awaited.len();
            awaited.extend(
                known
                    .into_iter()
                    .filter(|needs| needs.required && services.contains(&&needs.service))
                    .map(|needs| needs.service),
            );
            if awaited.len() == before {
                self.since = None;
                return Vec::new();
            }
        }
        // Docker Compose gives up on an unhealthy dependency at once.
        let slow_checks: Vec<&ServiceKey> = found
            .iter()
            .filter(|(_, crash)| crash.next == Next::Check)
            .map(|(service, _)| service)
            .filter(|service| !(context.is_compose && awaited.contains(service)))
            .collect();
        let is_on_trial =
            |target: &&Target| target.is_update() && slow_checks.contains(&&target.service);
        if found.is_empty() || targets.iter().any(is_on_trial) {
            self.since = None;
            return Vec::new();
        }
        if found.iter().all(|(_, crash)| crash.next == Next::Leave) {
            return found;
        }
        let since = *self.since.get_or_insert_with(Instant::now);
        let patience = if slow_checks.is_empty() {
            PATIENCE
        } else {
            CHECK_PATIENCE
        };
        if since.elapsed() >= patience {
            found
        } else {
            Vec::new()
        }
    }
}

/// Prints the end of the log of each job whose last run has failed: a migration's exit code does not say what is wrong.
pub(super) async fn show_failed_runs(
    targets: &[Target],
    context: &mut Context,
) -> Result<(), Failure> {
    for target in targets {
        let Some(replicas) = failed_run(&target.service, context).await else {
            continue;
        };
        let name = context.display(&target.service);
        for line in last_lines(&replicas, context).await {
            context.out.note(format!("{name} | {}", printable(&line)))?;
        }
    }
    Ok(())
}

/// The service that has the replicas of a job's last run, if that has failed.
async fn failed_run(job: &ServiceKey, context: &Context) -> Option<ServiceKey> {
    let mut jobs = context.client.jobs(&JobQuery::of(job)).await.ok()?;
    let last = jobs.pop()?.runs.pop()?;
    let run: RunId = last.run.parse().ok()?;
    run.service(job)
        .filter(|_| last.outcome == Some(Outcome::Failed))
}

/// The end of a running program's log. It is empty if the user may not read logs, or the node does not answer.
pub(super) async fn last_lines(service: &ServiceKey, context: &Context) -> Vec<String> {
    let query = LogQuery {
        tail: Some(LOG_LINES),
        ..LogQuery::default()
    };
    let mut lines = Vec::new();
    let read = async {
        let mut records = context.client.logs(service, &query).await.ok()?;
        while let Some(record) = records.next().await.ok()? {
            if let LogRecord::Line { text, .. } = record {
                lines.push(text);
            }
        }
        Some(())
    };
    let _partial = tokio::time::timeout(LOG_WITHIN, read).await;
    // Each replica has sent its own.
    lines.split_off(lines.len().saturating_sub(LOG_LINES as usize))
}

/// Whether the health check of each replica has used up its retries.
fn unhealthy(replicas: &[Replica]) -> Option<Crash> {
    let is_unhealthy =
        |replica: &Replica| !replica.ready && replica.health == Some(Health::Unhealthy);
    let why = match &replicas.first()?.message {
        Some(message) => format!("it is unhealthy: {message}"),
        None => "it is unhealthy".to_owned(),
    };
    replicas.iter().all(is_unhealthy).then_some(Crash {
        why,
        next: Next::Check,
    })
}

/// A replica's last failure, if all unready replicas are in a crash loop or will not be restarted; or, if all are
/// ready, the reason that an update is blocked.
fn crash(replicas: &[Replica]) -> Option<Crash> {
    let missing = replicas.iter().filter(|r| !r.ready && !r.superseded);
    let missing: Vec<&Replica> = missing.collect();
    let Some(first) = missing.first() else {
        let mut messages = replicas.iter().filter_map(|r| r.message.as_ref());
        let why = messages.find(|text| Phrase::RetriedUpdate.is_in(text))?;
        return Some(Crash {
            why: why.clone(),
            next: Next::Update,
        });
    };
    let are = |phases: &[Phase]| missing.iter().all(|r| phases.contains(&r.phase));
    if !are(&[Phase::CrashLoop, Phase::Failed]) {
        return None;
    }
    let (kind, next) = match are(&[Phase::Failed]) {
        true => ("failed", Next::Leave),
        false => ("crash loop", Next::Restart),
    };
    let exit = first.last_exit.as_ref();
    let code = exit.map_or("it cannot be started".to_owned(), |exit| {
        format!("exited with code {}", exit.code)
    });
    let words = exit.map_or(&[][..], |exit| &exit.last_words[..]);
    let words = words.iter().rev().take(LINES).rev();
    let words: Vec<&str> = words.map(String::as_str).collect();
    let words = match words.is_empty() {
        true => first.message.clone().unwrap_or_default(),
        false => words.join(" / "),
    };
    let separator = if words.is_empty() { "" } else { ": " };
    Some(Crash {
        why: format!("{kind}, {code}{separator}{words}"),
        next,
    })
}

#[cfg(test)]
mod tests {
    use dunlin_state::model::ExitReport;

    use super::*;
    use crate::testing::{node, replica};

    #[test]
    fn what_comes_back_by_itself_is_not_given_up_on() {
        let node = node("n1", 1);
        let crashing = |slot| {
            let mut replica = replica(slot, &node);
            (replica.ready, replica.phase) = (false, Phase::CrashLoop);
            replica.last_exit = Some(ExitReport {
                code: 127,
                oom: false,
                at: 0,
                last_words: vec!["sh: 1: exec: nosuch: not found".to_owned()],
            });
            replica
        };
        let words = "exited with code 127: sh: 1: exec: nosuch: not found";
        let expected = |kind: &str, next| {
            let why = format!("{kind}, {words}");
            Some(Crash { why, next })
        };
        let ready = replica(0, &node);
        let all = [ready.clone(), crashing(1), crashing(2)];
        assert_eq!(crash(&all), expected("crash loop", Next::Restart));
        let mut failed = crashing(1);
        failed.phase = Phase::Failed;
        assert_eq!(
            crash(&[ready.clone(), failed.clone()]),
            expected("failed", Next::Leave)
        );
        assert_eq!(
            crash(&[failed, crashing(2)]),
            expected("crash loop", Next::Restart)
        );
        let mut starting = replica(1, &node);
        (starting.ready, starting.phase) = (false, Phase::Starting);
        assert_eq!(crash(&[crashing(0), starting]), None);
        assert_eq!(crash(&[ready]), None);
    }

    #[test]
    fn an_update_that_lacks_its_image_is_not_waited_for() {
        let node = node("n1", 1);
        let mut serving = replica(0, &node);
        serving.message = Some(format!("{}: no such host", Phrase::RetriedUpdate));
        let crash_of = |replicas: &[Replica]| crash(replicas).map(|crash| crash.next);
        assert_eq!(
            crash_of(&[replica(1, &node), serving.clone()]),
            Some(Next::Update)
        );
        let mut starting = replica(1, &node);
        (starting.ready, starting.phase) = (false, Phase::Starting);
        assert_eq!(
            crash_of(&[starting, serving]),
            None,
            "another one may come up"
        );
    }
}
