//! Waiting until services are up to date, and reporting how far they are.
//!
//! On a terminal each service has a line that moves; elsewhere a line is printed whenever something
//! changed. A service that takes long gets its reason beside it. Nothing that happens here changes
//! the cluster: whoever stops waiting leaves the work going on.

mod crashes;
mod display;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use dunlin_api::client::{Client, ClientError};
use dunlin_api::{ConvergenceQuery, Exit, ServiceProgress, Snapshot};
use dunlin_state::model::ServiceKey;
use serde::Serialize;
use tokio::time::Instant;

use self::crashes::Crashes;
use self::display::{Display, Line};
use crate::context::Context;
use crate::failure::Failure;
use crate::output::duration;
use crate::words;

/// Time between two questions at first: a person sees no shorter steps.
const ASK_EVERY: Duration = Duration::from_millis(100);

/// Time between two questions once it is slow: an hour of waiting must not load a small host.
const ASK_EVERY_SLOWLY: Duration = Duration::from_millis(500);

/// After so long a service that is not there gets its reason shown. Shorter waits are normal, and
/// their reasons would only flicker.
const SLOW_AFTER: Duration = Duration::from_secs(3);

/// A daemon that was there may be away for so long, as in a restart, before the waiting ends.
const AWAY_FOR: Duration = Duration::from_secs(10);

/// A service that was changed may be missing from answers for so long; later it has been removed.
const MISSING_FOR: Duration = Duration::from_secs(2);

/// What is up to date has to stay so for this long before it counts: a program that ends at once runs
/// for a moment too. Longer would only be felt; what fails later is shown by `dunlin ps`.
const SETTLE: Duration = Duration::from_secs(1);

/// A published port that no node can open is waited for so long: the listener of the service that had
/// it before may just be closing.
const PORT_PATIENCE: Duration = Duration::from_secs(3);

/// Words of commands that wait.
#[derive(Debug, Clone, Args)]
pub struct WaitArgs {
    /// Do not wait until the change is carried out
    #[arg(short, long)]
    pub detach: bool,
    /// Give up waiting after this time, with exit code 4; 0 waits for ever
    #[arg(long, default_value = "10m", value_parser = words::duration, value_name = "DURATION")]
    pub timeout: Duration,
}

#[derive(Debug, Clone)]
pub(crate) struct Target {
    service: ServiceKey,
    revision: Option<String>,
    wanted: Option<u32>,
    started: bool,
    is_new: bool,
}

impl Target {
    /// Waits for the service's current specification and scale.
    pub(crate) fn new(service: ServiceKey) -> Self {
        Self {
            service,
            revision: None,
            wanted: None,
            started: false,
            is_new: false,
        }
    }

    /// This specification, so that an answer from before the change does not count.
    #[must_use]
    pub(crate) fn of_revision(mut self, revision: String) -> Self {
        self.revision = Some(revision);
        self
    }

    /// Waits for this number of replicas, so that older answers do not count.
    #[must_use]
    pub(crate) fn of_scale(mut self, replicas: u32) -> Self {
        self.wanted = Some(replicas);
        self
    }

    /// Waits for at least one replica, so that older answers do not count.
    #[must_use]
    pub(crate) fn started(mut self) -> Self {
        self.started = true;
        self
    }

    /// Marks the service as new unless the cluster had it before the change.
    #[must_use]
    pub(crate) fn new_unless_in(mut self, before: &Snapshot) -> Self {
        let mut known = before.services.iter();
        self.is_new = !known.any(|known| known.service == self.service);
        self
    }

    /// Why what is waited for does not come. The fate of a rollout belongs to a deploy, and not to a start
    /// or a change of the scale. Who has undone a rollout waits for what was there before.
    fn why_in_vain<'p>(&self, progress: &'p ServiceProgress) -> Option<&'p String> {
        if self.revision.is_none() {
            return progress.stuck.as_ref().filter(|_| self.is_about(progress));
        }
        let undone = progress.undone.as_ref();
        let undone = undone.filter(|_| self.revision.as_ref() != Some(&progress.revision));
        progress.halted.as_ref().or(undone)
    }

    fn is_reached(&self, progress: &ServiceProgress) -> bool {
        // Hooks belong to a deploy, and not to a start or a change of the scale.
        let there = match self.revision {
            Some(_) => progress.converged && self.why_in_vain(progress).is_none(),
            None => progress.settled,
        };
        there && self.is_about(progress)
    }

    /// Whether all replicas are there, and a published port is what keeps callers away.
    fn lacks_port(&self, progress: &ServiceProgress) -> bool {
        let runs = progress.ready >= progress.wanted && progress.updated >= progress.wanted;
        runs && self.is_about(progress) && progress.closed_ports.iter().any(|p| p.everywhere)
    }

    /// Whether the answer is about the change that this command made.
    fn is_about(&self, progress: &ServiceProgress) -> bool {
        self.revision
            .as_ref()
            .is_none_or(|r| *r == progress.revision)
            && self.wanted.is_none_or(|w| w == progress.wanted)
            && (!self.started || progress.wanted > 0)
    }
}

/// The result of the wait, for `--json`.
#[derive(Debug, Serialize)]
struct Summary {
    converged: bool,
    elapsed_ms: u64,
    services: Vec<ServiceProgress>,
}

pub(crate) async fn wait(
    targets: &[Target],
    args: &WaitArgs,
    context: &mut Context,
) -> Result<Exit, Failure> {
    if args.detach {
        return detached(targets, context);
    }
    let mut watch = Watch::new(targets, context);
    let waited = tokio::select! {
        waited = watch.run(args.timeout, context) => Some(waited?),
        _ = tokio::signal::ctrl_c() => None,
    };
    watch.display.clear();
    match waited {
        Some(exit) => {
            watch.report_end(exit, context)?;
            Ok(exit)
        }
        None => {
            let note = "Not waiting any longer; the cluster keeps working on it. See `dunlin ls`.";
            context.out.note(note)?;
            Ok(Exit::Interrupted)
        }
    }
}

/// Waits without a word until all is up to date, but not for longer than this. A daemon that does not answer
/// is reported elsewhere.
pub(crate) async fn reached(targets: &[Target], timeout: Duration, client: &Client) {
    let (began, query) = (Instant::now(), query(targets));
    while began.elapsed() < timeout {
        let services = client.convergence(&query).await.unwrap_or_default();
        let is_there = |target: &Target| {
            let mut known = services.iter();
            known.any(|p| p.service == target.service && target.is_reached(p))
        };
        if targets.iter().all(is_there) {
            return;
        }
        tokio::time::sleep(ASK_EVERY_SLOWLY).await;
    }
}

fn detached(targets: &[Target], context: &mut Context) -> Result<Exit, Failure> {
    let names: Vec<String> = targets
        .iter()
        .map(|t| context.display(&t.service))
        .collect();
    if context.json {
        context
            .out
            .json(&serde_json::json!({ "detached": true, "services": names }))?;
    } else {
        for name in names {
            context.out.line(name)?;
        }
    }
    Ok(Exit::Ok)
}

struct Watch<'t> {
    targets: &'t [Target],
    query: ConvergenceQuery,
    started: Instant,
    newest: BTreeMap<ServiceKey, ServiceProgress>,
    display: Display,
    away_since: Option<Instant>,
    /// Since when everything has been up to date, if it is.
    reached: Option<Instant>,
    /// Since when only published ports are in the way, if they are.
    closed: Option<Instant>,
    crashes: Crashes,
}

impl<'t> Watch<'t> {
    fn new(targets: &'t [Target], context: &Context) -> Self {
        let names = targets.iter().map(|t| context.display(&t.service));
        Self {
            targets,
            query: query(targets),
            started: Instant::now(),
            newest: BTreeMap::new(),
            display: Display::new(names.collect(), context.out.look().live && !context.json),
            away_since: None,
            reached: None,
            closed: None,
            crashes: Crashes::default(),
        }
    }

    async fn run(&mut self, timeout: Duration, context: &mut Context) -> Result<Exit, Failure> {
        let client = context.client.clone();
        loop {
            self.ask(&client).await?;
            let slow = self.started.elapsed() >= SLOW_AFTER;
            self.show(slow, context)?;
            let late = !timeout.is_zero() && self.started.elapsed() >= timeout;
            if self.targets.iter().all(|t| self.is_reached(t)) {
                let reached = *self.reached.get_or_insert_with(Instant::now);
                let settled = reached.elapsed() >= SETTLE && (late || self.is_proven());
                if settled || !self.could_fail() {
                    return Ok(Exit::Ok);
                }
            } else {
                self.reached = None;
                if self.check_halted(context)?
                    || self.check_ports(context)?
                    || (slow && self.check_crashes(context).await?)
                {
                    return Ok(Exit::Failed);
                }
                self.check_missing(context)?;
                if late {
                    return Ok(Exit::TimedOut);
                }
            }
            let settling = self.reached.is_some();
            tokio::time::sleep(if slow && !settling {
                ASK_EVERY_SLOWLY
            } else {
                ASK_EVERY
            })
            .await;
        }
    }

    async fn ask(&mut self, client: &Client) -> Result<(), ClientError> {
        match client.convergence(&self.query).await {
            Ok(services) => {
                self.away_since = None;
                self.newest = services
                    .into_iter()
                    .map(|p| (p.service.clone(), p))
                    .collect();
                Ok(())
            }
            Err(error) if error.exit() == Exit::Unreachable => {
                let since = *self.away_since.get_or_insert_with(Instant::now);
                if since.elapsed() < AWAY_FOR {
                    Ok(())
                } else {
                    Err(error)
                }
            }
            Err(error) => Err(error),
        }
    }

    fn is_reached(&self, target: &Target) -> bool {
        let progress = self.newest.get(&target.service);
        progress.is_some_and(|p| target.is_reached(p))
    }

    /// Whether any service should have replicas, which could still fail.
    fn could_fail(&self) -> bool {
        let mut known = self.targets.iter();
        known.any(|t| self.newest.get(&t.service).is_some_and(|p| p.wanted > 0))
    }

    /// Whether all replicas have been ready for as long as their update policies want to see.
    fn is_proven(&self) -> bool {
        let mut known = self.targets.iter();
        known.all(|t| self.newest.get(&t.service).is_none_or(|p| p.proven))
    }

    /// What will not come unless a person changes something is not waited for. Returns whether there is
    /// any, and says why.
    fn check_halted(&self, context: &mut Context) -> Result<bool, Failure> {
        for target in self.targets {
            let progress = self.newest.get(&target.service);
            if let Some(progress) = progress
                && let Some(why) = target.why_in_vain(progress)
            {
                let name = context.display(&target.service);
                context.out.note(format!("{name}: {}", printable(why)))?;
                let paused = progress.stuck.is_none() && progress.undone.is_none();
                context.out.note(match paused && target.is_about(progress) {
                    true => format!(
                        "fix and deploy again, or `dunlin rollback {name}`; see `dunlin explain {name}`"
                    ),
                    false => format!("see `dunlin explain {name}`"),
                })?;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The same of a service that runs and that nobody can reach: its port belongs to another program.
    fn check_ports(&mut self, context: &mut Context) -> Result<bool, Failure> {
        let lacking: Vec<(&Target, &ServiceProgress)> = self
            .targets
            .iter()
            .filter_map(|t| Some((t, self.newest.get(&t.service)?)))
            .filter(|(t, progress)| t.lacks_port(progress))
            .collect();
        if lacking.is_empty() {
            self.closed = None;
            return Ok(false);
        }
        let since = *self.closed.get_or_insert_with(Instant::now);
        if since.elapsed() < PORT_PATIENCE {
            return Ok(false);
        }
        for (target, progress) in lacking {
            let name = context.display(&target.service);
            for problem in progress.closed_ports.iter().filter(|p| p.everywhere) {
                let (what, fix) = (problem.to_string(), problem.fix());
                let text = format!("{name} runs, but cannot be reached: {what}");
                context.out.note(printable(&text))?;
                context.out.note(fix)?;
            }
        }
        Ok(true)
    }

    /// The same of programs that end as soon as they have started, and of updates that cannot begin.
    async fn check_crashes(&mut self, context: &mut Context) -> Result<bool, Failure> {
        if self.away_since.is_some() {
            return Ok(false);
        }
        let missing = self.targets.iter().filter(|t| !self.is_reached(t));
        let missing: Vec<&ServiceKey> = missing.map(|target| &target.service).collect();
        let crashes = self.crashes.look(&missing, &context.client).await;
        for (service, crash) in &crashes {
            let name = context.display(service);
            context
                .out
                .note(format!("{name}: {}", printable(&crash.why)))?;
            context.out.note(crash.next.hint(&name))?;
        }
        Ok(!crashes.is_empty())
    }

    fn check_missing(&self, context: &Context) -> Result<(), Failure> {
        if self.away_since.is_some() || self.started.elapsed() < MISSING_FOR {
            return Ok(());
        }
        let missing = self
            .targets
            .iter()
            .find(|t| !self.newest.contains_key(&t.service));
        match missing {
            None => Ok(()),
            Some(target) => Err(Failure::Refused {
                message: format!(
                    "{} has been removed meanwhile",
                    context.display(&target.service)
                ),
                hint: None,
            }),
        }
    }

    fn show(&mut self, slow: bool, context: &mut Context) -> Result<(), Failure> {
        for (index, target) in self.targets.iter().enumerate() {
            let line = match self.newest.get(&target.service) {
                Some(progress) => line(target, progress, slow),
                None => Line::waiting(),
            };
            let changed = self.display.set(index, line);
            if let Some(text) = changed
                && !context.json
            {
                context.out.note(text)?;
            }
        }
        Ok(())
    }

    fn report_end(&self, exit: Exit, context: &mut Context) -> Result<(), Failure> {
        let until = self.reached.unwrap_or_else(Instant::now);
        let elapsed = until.duration_since(self.started).as_millis();
        let elapsed = u64::try_from(elapsed).unwrap_or(u64::MAX);
        if context.json {
            let all = self
                .targets
                .iter()
                .filter_map(|t| self.newest.get(&t.service));
            context.out.json(&Summary {
                converged: exit == Exit::Ok,
                elapsed_ms: elapsed,
                services: all.cloned().collect(),
            })?;
            return Ok(());
        }
        if exit == Exit::Ok {
            let names: Vec<String> = self
                .targets
                .iter()
                .map(|t| context.display(&t.service))
                .collect();
            self.report_notes(context)?;
            let (one, names) = (names.len() == 1, names.join(", "));
            let all = || {
                self.targets
                    .iter()
                    .filter_map(|t| self.newest.get(&t.service))
            };
            let (ready, wanted): (u32, u32) =
                (all().map(|p| p.ready).sum(), all().map(|p| p.wanted).sum());
            let state = match (ready > 0 && self.targets.iter().all(|t| t.is_new), one) {
                (true, true) => format!("runs, {ready} of {wanted} ready"),
                (true, false) => format!("run, {ready} of {wanted} ready"),
                (false, true) => "is up to date".to_owned(),
                (false, false) => "are up to date".to_owned(),
            };
            let text = format!("{names} {state} ({})", duration(elapsed));
            context.out.line(text)?;
            return Ok(());
        }
        if exit != Exit::TimedOut {
            // Why was said when it was found.
            return Ok(());
        }
        let after = duration(elapsed);
        context
            .out
            .note(format!("timed out after {after}; not ready:"))?;
        for target in self.targets.iter().filter(|t| !self.is_reached(t)) {
            let name = context.display(&target.service);
            let state = match self.newest.get(&target.service) {
                Some(progress) => line(target, progress, true).text(),
                None => "nothing is known of it".to_owned(),
            };
            context.out.note(format!("  {name}: {state}"))?;
            context.out.note(format!("  see `dunlin explain {name}`"))?;
        }
        context.out.note("the cluster keeps working on it")?;
        Ok(())
    }

    /// What a person should know of services that are up to date.
    fn report_notes(&self, context: &mut Context) -> Result<(), Failure> {
        for target in self.targets {
            let progress = self.newest.get(&target.service);
            for note in progress.into_iter().flat_map(|p| &p.notes) {
                let name = context.display(&target.service);
                context.out.note(format!("{name}: {}", printable(note)))?;
            }
        }
        Ok(())
    }
}

/// Replaces control characters, since nodes may send any text.
fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}

fn line(target: &Target, progress: &ServiceProgress, slow: bool) -> Line {
    let reason = match (slow, target.is_about(progress)) {
        (false, _) => None,
        (true, true) => progress.reason.clone(),
        (true, false) => Some("another change has replaced this one".to_owned()),
    };
    Line {
        ready: progress.ready,
        updated: progress.updated,
        wanted: progress.wanted,
        done: target.is_reached(progress),
        reason: if progress.converged && target.is_about(progress) {
            None
        } else {
            reason
        },
    }
}

/// The narrowest question that covers all targets.
fn query(targets: &[Target]) -> ConvergenceQuery {
    if let [one] = targets {
        return ConvergenceQuery {
            service: Some(one.service.clone()),
            ..ConvergenceQuery::default()
        };
    }
    let mut namespaces = targets.iter().map(|t| t.service.namespace());
    let first = namespaces.next();
    let same = namespaces.all(|n| Some(n) == first);
    ConvergenceQuery {
        namespace: first.filter(|_| same).map(str::to_owned),
        ..ConvergenceQuery::default()
    }
}
