//! Waits until services are up to date, and reports their progress.
//!
//! On a terminal each service has a line that is updated in place; otherwise a line is printed for each change. A slow
//! service also shows the reason. Nothing here changes the cluster: if the user stops waiting, the rollout continues.

mod crashes;
mod display;
mod rules;
mod target;
#[cfg(test)]
mod tests;
pub(crate) mod verdicts;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::Args;
use dunlin_api::client::{Client, ClientError};
use dunlin_api::{ConvergenceQuery, Exit, ServiceProgress};
use dunlin_state::model::ServiceKey;
use serde::Serialize;
use tokio::time::Instant;

use self::crashes::{Crashes, Next};
use self::display::{Display, Line};
pub(crate) use self::target::{Target, project_way_back};
use crate::context::Context;
use crate::failure::Failure;
use crate::output::duration;
use crate::words;

/// The initial polling interval; a user would not notice a shorter one.
const ASK_EVERY: Duration = Duration::from_millis(100);

/// The polling interval of a long wait: an hour of waiting must not load a small host.
const ASK_EVERY_SLOWLY: Duration = Duration::from_millis(500);

/// After this time, a service that is not ready shows its reason. Shorter waits are normal, and their reasons would
/// only flicker.
const SLOW_AFTER: Duration = Duration::from_secs(3);

/// How long a daemon that answered before may be unreachable, as in a restart, before the wait fails.
const AWAY_FOR: Duration = Duration::from_secs(10);

/// How long a changed service may be missing from responses before it counts as removed.
const MISSING_FOR: Duration = Duration::from_secs(2);

/// How long services must stay up to date before the wait succeeds: a program that exits at once also runs for a
/// moment. A longer time would only delay the user; `dunlin ps` shows later failures.
const SETTLE: Duration = Duration::from_secs(1);

/// How long to wait for a published port that no node can open: the previous service's listener may just be closing.
const PORT_PATIENCE: Duration = Duration::from_secs(3);

const DEFAULT_TIMEOUT: Duration = Duration::from_mins(10);

/// Arguments of commands that wait.
#[derive(Debug, Clone, Default, Args)]
pub struct WaitArgs {
    /// Do not wait until the change has taken effect
    #[arg(short, long)]
    pub detach: bool,
    /// Give up waiting after this time, with exit code 4; 0 waits forever. Default: 10m, plus the time that health checks allow for starts
    #[arg(long, value_parser = words::duration, value_name = "DURATION")]
    pub timeout: Option<Duration>,
}

impl WaitArgs {
    pub(crate) fn timeout(&self) -> Duration {
        self.timeout.unwrap_or(DEFAULT_TIMEOUT)
    }
}

/// The result of the wait, for `--json`.
#[derive(Debug, Serialize)]
struct Summary {
    converged: bool,
    elapsed_ms: u64,
    services: Vec<ServiceProgress>,
}

/// What a command adds to its wait by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Own {
    Nothing,
    /// The last line, or the JSON.
    Result,
    /// The verdicts on its services.
    Verdicts,
}

pub(crate) async fn wait(
    targets: &[Target],
    args: &WaitArgs,
    context: &mut Context,
) -> Result<Exit, Failure> {
    wait_with(Own::Nothing, targets, args, context).await
}

pub(crate) async fn wait_with(
    own: Own,
    targets: &[Target],
    args: &WaitArgs,
    context: &mut Context,
) -> Result<Exit, Failure> {
    if args.detach {
        return detached(targets, context);
    }
    let mut watch = Watch::new(targets, context);
    let mut waited = tokio::select! {
        waited = watch.run(args.timeout, context) => Some(waited?),
        _ = tokio::signal::ctrl_c() => None,
    };
    watch.display.clear();
    if waited == Some(Exit::Ok) && own != Own::Verdicts && watch.could_fail() {
        let keys = Vec::from_iter(targets.iter().map(|target| &target.service));
        waited = Some(verdicts::check_requests(&keys, context).await?);
    }
    match waited {
        Some(exit) if own == Own::Result && (context.json || exit == Exit::Ok) => Ok(exit),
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
    /// When a target was last seen within the time that its health check allows, or else `started`.
    last_starting: Instant,
    newest: BTreeMap<ServiceKey, ServiceProgress>,
    /// The targets whose revision the cluster has had.
    seen: BTreeSet<ServiceKey>,
    display: Display,
    away_since: Option<Instant>,
    /// Since when all targets have been up to date, if they are.
    reached: Option<Instant>,
    /// Since when published ports have been the only obstacle, if they are.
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
            last_starting: Instant::now(),
            newest: BTreeMap::new(),
            seen: BTreeSet::new(),
            display: Display::new(names.collect(), context.out.look().live && !context.json),
            away_since: None,
            reached: None,
            closed: None,
            crashes: Crashes::default(),
        }
    }

    async fn run(
        &mut self,
        timeout: Option<Duration>,
        context: &mut Context,
    ) -> Result<Exit, Failure> {
        let client = context.client.clone();
        loop {
            self.ask(&client).await?;
            let slow = self.started.elapsed() >= SLOW_AFTER;
            self.show(slow, context)?;
            let late = self.is_late(timeout);
            if self.targets.iter().all(|t| self.is_reached(t)) {
                let reached = *self.reached.get_or_insert_with(Instant::now);
                let settled = reached.elapsed() >= SETTLE && (late || self.is_proven());
                if settled || !self.could_fail() {
                    if self.unconfirmed(context).is_empty() {
                        return Ok(Exit::Ok);
                    }
                    if late || reached.elapsed() >= rules::PATIENCE {
                        return Ok(Exit::TimedOut);
                    }
                }
            } else {
                self.reached = None;
                if self.check_halted(context).await? {
                    crashes::show_failed_runs(self.targets, context).await?;
                    return Ok(Exit::Failed);
                }
                if self.check_ports(context)? || (slow && self.check_crashes(context).await?) {
                    return Ok(Exit::Failed);
                }
                self.check_missing(context)?;
                self.check_overtaken(context)?;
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

    /// The default must not be shorter than a health check allows, so its clock starts again while a replica is starting.
    fn is_late(&mut self, timeout: Option<Duration>) -> bool {
        if let Some(timeout) = timeout {
            return !timeout.is_zero() && self.started.elapsed() >= timeout;
        }
        let mut known = self.targets.iter();
        if known.any(|t| self.newest.get(&t.service).is_some_and(|p| p.starting)) {
            self.last_starting = Instant::now();
        }
        self.last_starting.elapsed() >= DEFAULT_TIMEOUT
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

    /// Whether all replicas have been ready for as long as their update policies require.
    fn is_proven(&self) -> bool {
        let mut known = self.targets.iter();
        known.all(|t| self.newest.get(&t.service).is_none_or(|p| p.proven))
    }

    /// Reports a service that will not become ready unless the user acts. Returns whether there is one, which ends the
    /// wait.
    async fn check_halted(&self, context: &mut Context) -> Result<bool, Failure> {
        let halted = self.targets.iter().filter_map(|target| {
            let progress = self.newest.get(&target.service)?;
            Some((target, progress, target.why_in_vain(progress)?))
        });
        // A service that has only gone back with another one does not know the cause.
        let Some((target, progress, why)) = halted.min_by_key(|(_, one, _)| one.follows) else {
            return Ok(false);
        };
        let name = context.display(&target.service);
        context.out.note(format!("{name}: {}", printable(why)))?;
        let paused = progress.stuck.is_none() && progress.undone.is_none();
        let hint = if paused && target.is_about(progress) {
            let back = target.way_back(context).await;
            format!("fix and deploy again, or {back}; see `dunlin explain {name}`")
        } else {
            format!("see `dunlin explain {name}`")
        };
        context.out.note(hint)?;
        Ok(true)
    }

    /// Like `check_halted`, for a running service that is unreachable because another program holds its port.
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

    /// Like `check_halted`, for programs that exit right after starting or never pass their health checks, and for updates
    /// that cannot start.
    async fn check_crashes(&mut self, context: &mut Context) -> Result<bool, Failure> {
        if self.away_since.is_some() {
            return Ok(false);
        }
        let missing = self.targets.iter().filter(|t| !self.is_reached(t));
        let missing: Vec<&Target> = missing.collect();
        let crashes = self.crashes.look(&missing, context).await;
        for (service, crash) in &crashes {
            let name = context.display(service);
            context
                .out
                .note(format!("{name}: {}", printable(&crash.why)))?;
            if crash.next == Next::Check {
                for line in crashes::last_lines(service, context).await {
                    context.out.note(format!("  | {}", printable(&line)))?;
                }
            }
            let target = self.targets.iter().find(|t| t.service == *service);
            let back = match target {
                Some(target) if crash.next == Next::Update => target.way_back(context).await,
                Some(_) | None => String::new(),
            };
            context.out.note(crash.next.hint(&name, &back))?;
        }
        Ok(!crashes.is_empty())
    }

    /// Fails once another command has replaced an awaited revision, since that wait could only time out.
    fn check_overtaken(&mut self, context: &Context) -> Result<(), Failure> {
        for target in self.targets {
            let now = self.newest.get(&target.service);
            let Some((own, now)) = target.revision.as_ref().zip(now) else {
                continue;
            };
            if *own == now.revision {
                self.seen.insert(target.service.clone());
            } else if self.seen.contains(&target.service) {
                let name = context.display(&target.service);
                return Err(Failure::Refused {
                    message: format!("another change of {name} has replaced this one"),
                    hint: Some("`dunlin history` shows who made it".to_owned()),
                });
            }
        }
        Ok(())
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
        if exit == Exit::Ok && !self.targets.is_empty() {
            self.report_notes(context)?;
            let text = format!("{} ({})", self.result(context), duration(elapsed));
            context.out.line(text)?;
            return Ok(());
        }
        if exit != Exit::TimedOut {
            // The check that ended the wait has already printed the reason.
            return Ok(());
        }
        if self.reached.is_some() {
            return self.report_unconfirmed(context);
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

    /// The last line of a wait that has succeeded.
    fn result(&self, context: &Context) -> String {
        let all = || {
            self.targets
                .iter()
                .filter_map(|t| self.newest.get(&t.service))
        };
        let canaries = all().filter(|p| p.is_canary);
        let canaries = Vec::from_iter(canaries.map(|p| context.display(&p.service)));
        if !canaries.is_empty() {
            return format!(
                "only the canary of {} is up to date",
                canaries.join(" and ")
            );
        }
        let names = Vec::from_iter(self.targets.iter().map(|t| context.display(&t.service)));
        let (ready, wanted): (u32, u32) =
            (all().map(|p| p.ready).sum(), all().map(|p| p.wanted).sum());
        let is_new = ready > 0 && self.targets.iter().all(|t| t.is_new);
        let state = match (is_new, names.len() == 1) {
            (_, true) if self.targets[0].is_rollback => "is rolled back".to_owned(),
            (true, true) => format!("runs, {ready} of {wanted} ready"),
            (true, false) => format!("run, {ready} of {wanted} ready"),
            (false, true) => "is up to date".to_owned(),
            (false, false) => "are up to date".to_owned(),
        };
        format!("{} {state}", names.join(", "))
    }

    /// Prints the notes about services that are up to date.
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
pub(crate) fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}

fn line(target: &Target, progress: &ServiceProgress, slow: bool) -> Line {
    let reason = match (slow, target.is_about(progress)) {
        (false, _) => None,
        (true, true) => progress.reason.clone(),
        (true, false) if progress.undone.is_some() => Some("it is being rolled back".to_owned()),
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

/// The narrowest query that covers all targets.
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
