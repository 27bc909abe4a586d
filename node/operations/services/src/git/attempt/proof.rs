//! Follows a commit's rollout until its services have proven to work, and takes the project back if one fails.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_api::{Cause, ErrorCode};
use dunlin_base::{Answer, Failure, enforcement, views};
use dunlin_core::engine::Engine;
use dunlin_core::git::{self, Trial};
use dunlin_core::hosts::loose_rules;
use dunlin_state::model::{GitPhase, GitState, ServiceKey, alert_text};
use tokio::time::{Instant, sleep, timeout};

use super::{Attempt, deployer, previews, reason, records};
use crate::projects::rollback;

const LOOK: Duration = Duration::from_millis(250);
/// How long a rollout may make no progress. A job or hook may be a long migration, which must not be cut short.
const PATIENCE: Duration = Duration::from_secs(600);
const JOB_PATIENCE: Duration = Duration::from_secs(24 * 3_600);
/// How long no node may be able to start a service. Images and keys take a moment to spread.
const STUCK: Duration = Duration::from_secs(20);

const CANCELLED: &str = "a person has cancelled the deploy";
const NEWER: &str = "a newer commit or request came";

pub(super) enum Interruption {
    Cancelled,
    Newer,
}

impl From<Interruption> for Failure {
    fn from(interruption: Interruption) -> Self {
        match interruption {
            Interruption::Cancelled => Self(
                Self::new(ErrorCode::Refused, CANCELLED)
                    .0
                    .because(Cause::Cancelled),
            ),
            Interruption::Newer => Self(
                Self::new(ErrorCode::Busy, NEWER)
                    .0
                    .because(Cause::NewerCommit),
            ),
        }
    }
}

enum End {
    Proven,
    Overtaken(ServiceKey),
    Failed(ServiceKey, String),
    Interrupted(Interruption),
}

/// A service whose rollout is under way.
struct Pending {
    service: ServiceKey,
    counts: String,
    fetched_at: Option<u64>,
    why: String,
    patience: Duration,
}

fn look(engine: &Engine, written: &BTreeMap<ServiceKey, String>) -> Result<Vec<Pending>, End> {
    let mut open = Vec::new();
    for (key, revision) in written {
        match git::trial(engine, key, revision) {
            Trial::Open => open.push(key),
            Trial::Excused => {}
            Trial::Overtaken => return Err(End::Overtaken(key.clone())),
            Trial::Failed(why) => return Err(End::Failed(key.clone(), why)),
        }
    }
    let has_run = engine.desired().services.iter().any(|(key, service)| {
        service.jobs.run.is_some()
            && service.running
            && open.iter().any(|own| own.namespace() == key.namespace())
    });
    let comparer = engine.comparer(|key| open.contains(&key));
    let pending = views::progress(engine, |key| open.contains(&key))
        .into_iter()
        .filter(|one| !(one.converged && one.proven));
    let pending: Vec<_> = pending.collect();
    // The health check sets its own limit, also for the services that wait for this one.
    let is_starting = pending.iter().any(|one| one.starting);
    let pending = Vec::from_iter(pending.into_iter().map(|one| {
        let service = &engine.desired().services[&one.service];
        Pending {
            fetched_at: comparer.compare(&one.service, service).fetched_at,
            patience: match (one.halted.is_some(), one.stuck.is_some()) {
                (true, _) => 4 * LOOK,
                (_, true) => STUCK,
                _ if has_run || is_starting => JOB_PATIENCE,
                _ => PATIENCE + Duration::from_millis(service.monitor_ms()),
            },
            counts: format!(
                "{}: {} of {} replicas are updated",
                one.service,
                one.updated.min(one.wanted),
                one.wanted
            ),
            why: one
                .halted
                .or(one.stuck)
                .or(one.reason)
                .unwrap_or_else(|| "it has not become ready".to_owned()),
            service: one.service,
        }
    }));
    if pending.is_empty() {
        Err(End::Proven)
    } else {
        Ok(pending)
    }
}

impl Attempt<'_> {
    /// Returns the branch's newest commit, and lets the previews follow theirs.
    pub(super) async fn look_at_server(&self) -> Option<String> {
        let mut heads = self.copy.heads().await.ok()?;
        let (source, _) = records::read(self.context, &self.source.project)
            .await
            .ok()?;
        if let Err(Failure(error)) = previews::follow(self.context, &source, &heads).await {
            tracing::warn!(%error, "previews wait for the next poll");
        }
        heads.commits.remove(&heads.own)
    }

    pub(super) async fn interruption(&self) -> Interruption {
        let by_person = async {
            loop {
                match records::read(self.context, &self.source.project).await {
                    Ok((now, _)) if now.cancelled == self.number => return Interruption::Cancelled,
                    Ok((now, _))
                        if now.request != self.source.request
                            && now.commit != self.source.commit =>
                    {
                        return Interruption::Newer;
                    }
                    _ => sleep(LOOK).await,
                }
            }
        };
        let by_push = async {
            loop {
                let _elapsed = timeout(
                    Duration::from_millis(self.source.every_ms),
                    self.wake.notified(),
                )
                .await;
                if self
                    .look_at_server()
                    .await
                    .is_some_and(|newest| newest != self.newest)
                    && self.source.commit.is_empty()
                {
                    return Interruption::Newer;
                }
                sleep(LOOK).await;
            }
        };
        tokio::select! { first = by_person => first, first = by_push => first }
    }

    async fn watch(&self, written: &BTreeMap<ServiceKey, String>) -> Answer<End> {
        let (mut shown, mut limits, mut since) = (BTreeSet::new(), Vec::new(), Instant::now());
        loop {
            let written = written.clone();
            let pending = match self
                .context
                .engine
                .ask(move |engine| look(engine, &written))
                .await?
            {
                Ok(pending) => pending,
                Err(end) => return Ok(end),
            };
            // A replica that is ready only now and then makes no progress.
            for one in pending
                .iter()
                .filter(|one| shown.insert(one.counts.clone()))
            {
                self.log.line(&one.counts);
                since = Instant::now();
            }
            let now = Vec::from_iter(pending.iter().map(|one| (one.patience, one.fetched_at)));
            if now != limits {
                (limits, since) = (now, Instant::now());
            }
            if let Some(late) = pending
                .into_iter()
                .find(|one| since.elapsed() > one.patience)
            {
                return Ok(End::Failed(late.service, late.why));
            }
            sleep(LOOK).await;
        }
    }

    /// Gives the run its result.
    pub(super) async fn prove(&self, state: &mut GitState) -> Answer<()> {
        let mut written = state.revisions.clone();
        written.retain(|key, _| state.on_trial.contains(key));
        let end = tokio::select! {
            biased;
            interruption = self.interruption() => End::Interrupted(interruption),
            end = self.watch(&written) => end?,
        };
        let (phase, text) = match end {
            End::Proven => {
                state.on_trial.clear();
                state.runs[0].phase = GitPhase::Deployed;
                self.log.line("the commit is deployed");
                return Ok(());
            }
            End::Overtaken(key) => {
                state.on_trial.clear();
                let text = format!("{key} was changed during its rollout");
                (GitPhase::Superseded, text)
            }
            End::Interrupted(Interruption::Newer) => {
                (GitPhase::Superseded, format!("{NEWER} during its rollout"))
            }
            End::Interrupted(Interruption::Cancelled) => {
                let sequel = self.return_to_files(state).await?;
                (GitPhase::Cancelled, format!("{CANCELLED}; {sequel}"))
            }
            End::Failed(key, why) => {
                self.explain(key.clone(), &why).await?;
                let sequel = match self.hindrance(key.clone(), written).await? {
                    Some(text) => text,
                    None => self.return_to_files(state).await?,
                };
                let text = format!("the rollout of {key} has failed; {sequel}");
                (GitPhase::Failed, text)
            }
        };
        self.log.line(&text);
        (state.runs[0].phase, state.runs[0].reason) = (phase, alert_text(&text));
        Ok(())
    }

    /// Names the nodes that are down with looser rules than the deployed commit's. A rollback would not help there.
    pub(super) async fn warn_of_rules(&self, state: &mut GitState) -> Answer<()> {
        if state.runs[0].phase != GitPhase::Deployed {
            return Ok(());
        }
        let services = state.revisions.clone();
        let find =
            move |engine: &Engine| loose_rules::find(engine, |key| services.contains_key(key));
        for (service, loose) in self.context.engine.ask(find).await? {
            if let Some(found) = enforcement::unconfirmed(&loose) {
                let (text, run) = (format!("{service}: {found}"), &mut state.runs[0]);
                self.log.line(&text);
                run.reason = alert_text(format!("{text}; {}", run.reason).trim_end_matches("; "));
            }
        }
        Ok(())
    }

    /// Logs why a service has failed, before a rollback hides it.
    async fn explain(&self, key: ServiceKey, why: &str) -> Answer<()> {
        self.log.line(format!("{key}: {why}"));
        let last_lines = move |engine: &Engine| {
            let scope = [key.namespace().to_owned()].into();
            let status = engine.status(Some(&scope), dunlin_base::clock::wall_millis());
            let verdicts = status.services.into_iter();
            verdicts
                .filter(|verdict| verdict.service == key)
                .flat_map(|verdict| verdict.findings)
                .map(|finding| finding.last_lines)
                .find(|lines| !lines.is_empty())
        };
        for line in self
            .context
            .engine
            .ask(last_lines)
            .await?
            .unwrap_or_default()
        {
            self.log.line(format!("  | {line}"));
        }
        Ok(())
    }

    /// Says why the project does not return to its earlier files, if a service has to stay.
    async fn hindrance(
        &self,
        failed: ServiceKey,
        written: BTreeMap<ServiceKey, String>,
    ) -> Answer<Option<String>> {
        let project = self.source.project.clone();
        let describe = move |engine: &Engine| {
            let changed = written.into_keys().collect();
            let (key, why) = git::hindrance(engine, &failed, &changed)?;
            let desired = engine.desired();
            let state = if desired.services.get(&failed)?.rollout.is_rollback {
                format!("it is rolled back, but {key} is not")
            } else if *key == failed {
                "it is not rolled back".to_owned()
            } else {
                format!("it is not rolled back, because {key} has to stay")
            };
            let back = desired.project_way_back(&project);
            Some(format!("{state}: {why}; push a fix, or run {back}"))
        };
        Ok(self.context.engine.ask(describe).await?)
    }

    /// Completes the rollback of a release: the earlier files also bring back secrets and removed services.
    async fn return_to_files(&self, state: &mut GitState) -> Answer<String> {
        Ok(match self.go_back(state).await {
            Ok(()) => format!("the project is rolled back{}", self.advise_on_data().await?),
            Err(Failure(error)) => format!("the project is not rolled back: {}", reason(&error)),
        })
    }

    async fn go_back(&self, state: &mut GitState) -> Answer<()> {
        let (context, project) = (self.context, &self.source.project);
        let caller =
            deployer(context, self.source, None)?.named(format!("git on {}", context.name));
        let caller = caller.needing_no_consent();
        let work = Box::pin(rollback::Rollback::plan(
            context,
            &caller,
            project.clone(),
            None,
            String::new(),
        ))
        .await?;
        crate::git::majority::confirm(context, project).await?;
        let report = work.run(context, &caller).await?;
        report.notes.iter().for_each(|note| self.log.line(note));
        state.on_trial.clear();
        state.deployed = state.proven.take();
        state.revisions = report
            .services
            .into_iter()
            .take(super::MAX_WATCHED)
            .map(|one| (one.service, one.revision))
            .collect();
        Ok(())
    }

    /// The failed commit may have changed the data, which a rollback leaves as it is.
    async fn advise_on_data(&self) -> Answer<String> {
        let (project, asked) = (&self.source.project, self.source.project.clone());
        let has_backup = self.context.engine.ask(move |engine| {
            let mut services = engine.desired().services.iter();
            services
                .any(|(key, one)| one.spec.policy.backup_before_update && asked.has(key, &one.spec))
        });
        Ok(match has_backup.await? {
            true => format!(
                ", but not its data: `dunlin project rollback {project} --data` restores that"
            ),
            false => String::new(),
        })
    }
}
