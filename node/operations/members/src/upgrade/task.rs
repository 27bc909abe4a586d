//! Takes this node through an upgrade, up to the moment at which the daemon stops for the trial.

use std::path::Path;
use std::time::{Duration, Instant};

use dunlin_api::{Upgrade, UpgradePhase as Phase, VersionInfo};
use dunlin_base::clock::wall_millis;
use dunlin_base::streams::Destination;
use dunlin_core::engine::Engine;
use dunlin_core::hosts::upgrade::{ANNOUNCE_MS, Turn, turn};
use dunlin_core::io::ReportPart;
use dunlin_state::model::{UpgradeReport, alert_text};
use tokio::time::sleep;

use super::{Mode, Record, candidate, files, installation};
use crate::Members;

const LOOK: Duration = Duration::from_millis(250);
/// One interruption may be a power cut. A second one may be the new program taking the host down.
const MAX_ATTEMPTS: u32 = 2;

/// The phase in which an upgrade ends on this node without a trial, and why.
type End = (Phase, String);

pub(crate) async fn run(context: &Members) {
    let (directory, dir, mut previous) =
        (&context.authority.directory, &context.info.data_dir, None);
    if context.host.upgrades == Mode::OnTrial {
        let report = UpgradeReport {
            id: Record::read(dir).id,
            phase: Phase::Trying,
            ..UpgradeReport::default()
        };
        return report_to(context, Some(report)).await;
    }
    // The view is empty until the engine runs.
    while context.engine.ask(|_| ()).await.is_err() {
        sleep(LOOK).await;
    }
    loop {
        let present = context.access().trust.settings.upgrade().cloned();
        let _none = std::fs::remove_file(candidate(dir));
        files::tidy(context, present.as_ref(), previous.as_ref());
        let work = async {
            match &present {
                Some(upgrade) => {
                    Task {
                        context,
                        upgrade,
                        reported: None,
                    }
                    .run()
                    .await
                }
                None if previous.is_some() => report_to(context, None).await,
                None => {}
            }
            context.upgrading.cancelled().await;
        };
        tokio::select! {
            () = work => return,
            () = directory.until(|view| view.trust.settings.upgrade() != present.as_ref()) => {}
        }
        previous = present;
    }
}

async fn report_to(context: &Members, report: Option<UpgradeReport>) {
    while context
        .engine
        .report(ReportPart::Upgrade(report.clone()))
        .is_err()
    {
        sleep(LOOK).await;
    }
}

struct Task<'a> {
    context: &'a Members,
    upgrade: &'a Upgrade,
    reported: Option<UpgradeReport>,
}

impl Task<'_> {
    async fn run(mut self) {
        let (context, id) = (self.context, self.upgrade.id);
        let mut record = Some(Record::read(&context.info.data_dir))
            .filter(|record| record.id == id)
            .unwrap_or(Record {
                id,
                ..Record::default()
            });
        if !record.phase.is_over() {
            let Err(end) = self.begin_trial(&mut record).await else {
                context.record(false, format!("{} tries the new program", context.name));
                return context.upgrading.cancel();
            };
            (record.phase, record.reason) = end;
            // The owner may change what has made the host stand aside, so the next daemon looks again.
            if !matches!(record.phase, Phase::Declined | Phase::Skipped)
                && let Err(error) = record.write(&context.info.data_dir)
            {
                tracing::warn!(%error, "the result of the upgrade cannot be saved");
            }
        }
        self.report(record.phase, &record.reason).await;
    }

    async fn report(&mut self, phase: Phase, reason: &str) {
        let all = self
            .upgrade
            .files
            .iter()
            .take(Upgrade::MAX_FILES)
            .enumerate();
        let files = all
            .map(|(at, file)| u16::from(files::has(self.context, file)) << at)
            .sum();
        let report = Some(UpgradeReport {
            id: self.upgrade.id,
            phase,
            reason: alert_text(reason),
            files,
        });
        if self.reported != report {
            report_to(self.context, report.clone()).await;
            self.reported = report;
        }
    }

    async fn begin_trial(&mut self, record: &mut Record) -> Result<(), End> {
        let Mode::Accept(program) = &self.context.host.upgrades else {
            return Err((
                Phase::Declined,
                "its daemon runs with --no-upgrades".to_owned(),
            ));
        };
        if record.attempts >= MAX_ATTEMPTS {
            return Err((
                Phase::Failed,
                "the host or its daemon stopped during both trials of the new program".to_owned(),
            ));
        }
        // After an interruption the node keeps its turn, so that a harmful program reaches no second host.
        let is_first = record.attempts == 0;
        self.report(
            if is_first {
                Phase::Fetching
            } else {
                Phase::Trying
            },
            "",
        )
        .await;
        self.prepare(record, program).await?;
        if is_first {
            self.wait_for_turn().await?;
        }
        let works = |engine: &Engine| {
            (engine.knows_cluster() && engine.is_leaf() == engine.uplink().is_some())
                .then(|| (engine.reachable().count() > 1, engine.report()))
        };
        let (had_peers, report) = loop {
            if let Ok(Some(works)) = self.context.engine.ask(works).await {
                break works;
            }
            sleep(LOOK).await;
        };
        *record = Record {
            phase: Phase::Trying,
            attempts: record.attempts + 1,
            program: program.clone(),
            monitor_ms: self.upgrade.monitor_ms,
            had_peers,
            runtimes: report.runtimes,
            ready: report
                .claims
                .into_iter()
                .filter(|claim| claim.ready)
                .map(|claim| claim.slot)
                .collect(),
            ..record.clone()
        };
        self.report(Phase::Trying, "").await;
        record
            .write(&self.context.info.data_dir)
            .map_err(|error| (Phase::Failed, error.to_string()))
    }

    /// Gets the candidate, and checks all that needs no restart.
    async fn prepare(&mut self, record: &mut Record, program: &Path) -> Result<(), End> {
        let (context, dir) = (self.context, &self.context.info.data_dir);
        let failed = |what| move |error| (Phase::Failed, format!("{what}: {error}"));
        let own = VersionInfo::of_this_host(&context.info.version);
        let (at, by_dpkg) = installation::choose(self.upgrade, program, &own.arch)
            .await
            .map_err(|why| (Phase::Skipped, why))?;
        let wanted = &self.upgrade.files[at];
        let running = files::digest(Path::new("/proc/self/exe")).await.ok();
        if running.as_ref() == Some(&wanted.digest) {
            return Err((Phase::Done, String::new()));
        }
        let file = files::path(context, &wanted.digest).map_err(failed("the digest is invalid"))?;
        self.fetch(at).await?;
        installation::unpack(dir, &file, wanted.package)
            .await
            .map_err(failed("the file cannot be unpacked"))?;
        let version = installation::version(dir)
            .await
            .map_err(failed("the new program cannot run here"))?;
        if !self.upgrade.downgrade && own.version.parse().is_ok_and(|own| version < own) {
            return Err((
                Phase::Skipped,
                format!("it runs a later version than {version}; --downgrade goes back"),
            ));
        }
        if by_dpkg && record.attempts == 0 {
            installation::check_dependencies(dir, &file)
                .await
                .map_err(failed("the package cannot be installed"))?;
        }
        record.package = by_dpkg.then_some(file);
        Ok(())
    }

    async fn fetch(&mut self, at: usize) -> Result<(), End> {
        let (context, id, wanted) = (self.context, self.upgrade.id, &self.upgrade.files[at]);
        let mut failures: u32 = 0;
        while !files::has(context, wanted) {
            let sources = context.engine.ask(move |engine| {
                (
                    turn(engine, id, Phase::Fetching),
                    source(engine, id, at, failures < 3),
                )
            });
            let trouble = match sources.await {
                Ok((Turn::Stop(why), _)) => return Err((Phase::Stopped, why)),
                Ok((_, Some(from))) => {
                    self.report(Phase::Fetching, "").await;
                    let Err(error) = files::fetch(context, wanted, &from).await else {
                        break;
                    };
                    format!("cannot fetch the file from {}: {error}", from.name)
                }
                _ => "no live node has its file".to_owned(),
            };
            failures = failures.saturating_add(1);
            // The first reports, and nodes that restart, take a moment.
            if failures > 5 {
                self.report(Phase::Fetching, &trouble).await;
            }
            sleep(LOOK * (1 << failures.min(7))).await;
        }
        Ok(())
    }

    async fn wait_for_turn(&mut self) -> Result<(), End> {
        let (id, mut announced) = (self.upgrade.id, None);
        loop {
            let phase = announced.map_or(Phase::Ready, |_| Phase::Next);
            match self
                .context
                .engine
                .ask(move |engine| turn(engine, id, phase))
                .await
            {
                Ok(Turn::Stop(why)) => return Err((Phase::Stopped, why)),
                Ok(Turn::Wait(why)) => {
                    announced = None;
                    self.report(Phase::Ready, &why).await;
                }
                Ok(Turn::Go) => {
                    self.report(Phase::Next, "").await;
                    if announced.get_or_insert_with(Instant::now).elapsed()
                        >= Duration::from_millis(ANNOUNCE_MS)
                    {
                        return Ok(());
                    }
                }
                Err(_busy) => {}
            }
            sleep(LOOK).await;
        }
    }
}

/// Any live node that has the file; at first one of this site, if there is one.
fn source(engine: &Engine, id: u64, at: usize, prefers_near: bool) -> Option<Destination> {
    let has = |report: &UpgradeReport| {
        report.id == id && at < Upgrade::MAX_FILES && report.files & (1 << at) != 0
    };
    let sources = engine
        .reachable()
        .filter(|other| other.report.upgrade.as_ref().is_some_and(has))
        .filter(|other| !other.report.is_leaf() || engine.is_peer(other.node));
    let salt = wall_millis().to_le_bytes();
    let chosen = sources.min_by_key(|other| {
        let lot = blake3::keyed_hash(other.node.as_bytes(), &salt);
        (
            prefers_near && engine.distance(other.node).is_some(),
            *lot.as_bytes(),
        )
    });
    chosen.map(|register| Destination::of(register))
}
