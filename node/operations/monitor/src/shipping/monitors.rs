//! Ships this node's events, logs and usage to the plugins that monitor the cluster.
//!
//! Reading goes on while a plugin is slow or away. Logs on disk would rotate unseen; a backlog counts what it drops.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dunlin_api::{EventRecord, LogStream, MonitorBatch, MonitorLine, MonitorLosses, MonitorUsage};
use dunlin_base::clock::wall_millis;
use dunlin_core::engine::Engine;
use dunlin_plugins::Workers;
use dunlin_state::model::{Plugin, PluginApproval, ServiceKey};
use serde::de::IgnoredAny;
use tokio::time::{Instant, sleep};

use super::backlog::Backlog;
use crate::Monitor;
use crate::follower::Follower;
use crate::operations::stats::{self, UsageQuery};

const POLL: Duration = Duration::from_millis(250);
const USAGE: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_secs(1);
/// A batch that a plugin cannot take must not block the later ones for ever.
const GIVE_UP: Duration = Duration::from_secs(30);
/// How often a batch is halved for a plugin that has failed to take one, down to a few records.
const MAX_HALVINGS: u32 = 9;

#[derive(Default)]
struct Backlogs {
    events: Backlog<EventRecord>,
    logs: Backlog<MonitorLine>,
    usage: Backlog<MonitorUsage>,
}

struct Shipper {
    context: Monitor,
    to: PluginApproval,
    backlogs: Mutex<Backlogs>,
}

/// Never returns.
pub(crate) async fn run(context: Monitor) {
    let (mut access, mut workers) = (context.authority.directory.subscribe(), Workers::default());
    loop {
        let receives =
            |one: &&PluginApproval| Plugin::STREAMS.iter().any(|stream| one.plugin.may(stream));
        let wanted = Vec::from_iter(
            access
                .borrow_and_update()
                .trust
                .settings
                .plugins()
                .filter(receives)
                .cloned(),
        );
        workers
            .keep(wanted, |to| {
                Shipper {
                    context: context.clone(),
                    to,
                    backlogs: Mutex::default(),
                }
                .run()
            })
            .await;
        // `context` keeps the sender.
        let _open = access.changed().await;
    }
}

impl Backlogs {
    fn lost(&self) -> MonitorLosses {
        MonitorLosses {
            events: self.events.lost,
            logs: self.logs.lost,
            usage: self.usage.lost,
        }
    }
}

impl Shipper {
    async fn run(self) {
        tokio::join!(
            self.read_events(),
            self.read_logs(),
            self.read_usage(),
            self.send_all()
        );
    }

    fn backlogs(&self) -> MutexGuard<'_, Backlogs> {
        self.backlogs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn add(&self, add: impl FnOnce(&mut Backlogs)) {
        let mut backlogs = self.backlogs();
        add(&mut backlogs);
        self.context
            .plugins
            .count(&self.to.service, |counts| counts.lost = backlogs.lost());
    }

    async fn read_events(&self) {
        let mut cursor = self.context.events.end();
        while self.to.plugin.may(Plugin::EVENTS) {
            sleep(POLL).await;
            let (events, lost) = self.context.events.take(&mut cursor);
            self.add(|all| {
                all.events.lost += lost;
                for event in events {
                    all.events.push(
                        event.text.len(),
                        EventRecord {
                            seen_by: self.context.name.clone(),
                            ..event
                        },
                    );
                }
            });
        }
    }

    async fn read_logs(&self) {
        let mut follower = Follower::from_now();
        while self.to.plugin.may(Plugin::LOGS) {
            let trust = self.context.authority.directory.view().trust;
            // A monitor that logs what it gets would feed itself, or another one.
            let wanted = |service: &ServiceKey| {
                !trust
                    .settings
                    .plugins()
                    .any(|one| one.service == *service && one.plugin.may(Plugin::LOGS))
            };
            let mut batch = follower.read(&self.context, wanted).await;
            self.add(|all| {
                for (replica, line) in std::mem::take(&mut batch.lines) {
                    let stream = match line.stream {
                        dunlin_runtime::LogStream::Out => LogStream::Stdout,
                        dunlin_runtime::LogStream::Err => LogStream::Stderr,
                    };
                    let text = String::from_utf8_lossy(&line.text).into_owned();
                    all.logs.push(
                        text.len(),
                        MonitorLine {
                            at: line.at,
                            replica,
                            stream,
                            text,
                        },
                    );
                }
            });
            follower.accept(batch).await;
            sleep(POLL).await;
        }
    }

    async fn read_usage(&self) {
        let (engine, runtimes) = (&self.context.engine, &self.context.runtimes);
        while self.to.plugin.may(Plugin::USAGE) {
            let own = |engine: &Engine| {
                Vec::from_iter(engine.report().claims.into_iter().map(|claim| claim.slot))
            };
            let used = stats::read_here(
                runtimes,
                engine,
                UsageQuery {
                    slots: engine.ask(own).await.unwrap_or_default(),
                },
            )
            .await;
            self.add(|all| {
                for (replica, used) in used
                    .into_iter()
                    .filter_map(|(replica, used)| Some((replica, used.ok()?)))
                {
                    let (received, sent) = used.network.unzip();
                    all.usage.push(
                        0,
                        MonitorUsage {
                            at: wall_millis(),
                            replica,
                            cpu_us: used.cpu_us,
                            memory: used.memory,
                            received,
                            sent,
                        },
                    );
                }
            });
            sleep(USAGE).await;
        }
    }

    async fn send_all(&self) {
        let (mut sequence, mut halvings, mut told) = (0, 0, MonitorLosses::default());
        loop {
            // From the clock, so that it also grows across restarts.
            sequence = wall_millis().max(sequence + 1);
            let Some((batch, lost)) = self.next_batch(sequence, halvings, &told) else {
                sleep(POLL).await;
                continue;
            };
            let began = Instant::now();
            if self.deliver(&batch).await {
                told = lost;
                if began.elapsed() * 4 < Duration::from_millis(self.to.plugin.timeout_ms) {
                    halvings = halvings.saturating_sub(1);
                }
                continue;
            }
            halvings = MAX_HALVINGS;
            self.add(|all| {
                all.events.lost += batch.events.len() as u64;
                all.logs.lost += batch.logs.len() as u64;
                all.usage.lost += batch.usage.len() as u64;
            });
        }
    }

    /// Also returns all losses so far.
    fn next_batch(
        &self,
        sequence: u64,
        halvings: u32,
        told: &MonitorLosses,
    ) -> Option<(MonitorBatch, MonitorLosses)> {
        let mut all = self.backlogs();
        let lost = all.lost();
        let batch = MonitorBatch {
            events: all.events.take(halvings),
            logs: all.logs.take(halvings),
            usage: all.usage.take(halvings),
            lost: MonitorLosses {
                events: lost.events - told.events,
                logs: lost.logs - told.logs,
                usage: lost.usage - told.usage,
            },
            ..MonitorBatch::default()
        };
        (batch != MonitorBatch::default()).then(|| {
            (
                MonitorBatch {
                    node: self.context.name.clone(),
                    sequence,
                    ..batch
                },
                lost,
            )
        })
    }

    async fn deliver(&self, batch: &MonitorBatch) -> bool {
        let began = Instant::now();
        while let Err(why) = self
            .context
            .plugins
            .call::<IgnoredAny>(&self.to, batch, |_| Ok(()))
            .await
        {
            if began.elapsed() >= GIVE_UP {
                tracing::warn!(plugin = %self.to.service, why, "a batch of records is dropped");
                return false;
            }
            sleep(RETRY).await;
        }
        true
    }
}
