//! Ships the logs of this node's replicas to syslog, Loki or OpenTelemetry.
//!
//! Each node ships its own logs. Lines count as sent once the target has accepted them. Until then the node retries,
//! and the logs on disk are the buffer ([`crate::follower`]).

mod backlog;
mod formats;
pub(crate) mod monitors;
mod syslog;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use dunlin_api::{LogAddress, LogService};
use dunlin_base::events::record_event;
use dunlin_core::engine::Engine;
use dunlin_core::io::Event;
use dunlin_outbound::Reach;
use dunlin_runtime::LogLine;
use dunlin_state::model::{ContentId, ItemKey, LogTarget, Protocol, SlotId};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::Monitor;
use crate::follower::Follower;
use crate::post::{self, Undelivered};

/// Poll intervals for the desired state and for the logs.
const LOOK: Duration = Duration::from_secs(5);
const READ: Duration = Duration::from_secs(1);

/// Timeout for sending a batch.
const PATIENCE: Duration = Duration::from_secs(20);

/// Minimum and maximum backoff after a failed batch.
const PAUSES: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(60)];

/// The targets to which this node cannot deliver, each with the time of the first failure and the reason.
#[derive(Debug, Clone, Default)]
pub(crate) struct Unshipped(Arc<Mutex<BTreeMap<ItemKey, (Instant, String)>>>);

impl Unshipped {
    /// The targets that have been failing for at least `time`, with the reason.
    pub(crate) fn for_long(&self, time: Duration) -> Vec<(ItemKey, String)> {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let long = all.iter().filter(|(_, (since, _))| since.elapsed() >= time);
        long.map(|(target, (_, reason))| (target.clone(), reason.clone()))
            .collect()
    }

    /// Records a target's status. Returns whether it changed between failing and working.
    fn note(&self, target: &ItemKey, problem: Option<&str>) -> bool {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match problem {
            None => all.remove(target).is_some(),
            Some(problem) => {
                let known = all.get(target).map(|(since, _)| *since);
                let since = known.unwrap_or_else(Instant::now);
                all.insert(target.clone(), (since, problem.to_owned()));
                known.is_none()
            }
        }
    }
}

/// Sends to all targets until `stop` is cancelled.
pub(crate) async fn run(context: Monitor, stop: CancellationToken) {
    let mut running: BTreeMap<ItemKey, (ContentId, CancellationToken)> = BTreeMap::new();
    let mut tasks = JoinSet::new();
    let following = async {
        loop {
            let wanted = context.engine.ask(targets).await.unwrap_or_default();
            running.retain(|target, (content, stop)| {
                let stays = wanted.get(target) == Some(content);
                if !stays {
                    stop.cancel();
                }
                stays
            });
            for (target, content) in wanted {
                if !running.contains_key(&target) {
                    let stop = CancellationToken::new();
                    running.insert(target.clone(), (content, stop.clone()));
                    tasks.spawn(ship(context.clone(), target, stop));
                }
            }
            sleep(LOOK).await;
            while tasks.try_join_next().is_some() {}
        }
    };
    stop.run_until_cancelled(following).await;
    running.values().for_each(|(_, stop)| stop.cancel());
    while tasks.join_next().await.is_some() {}
}

fn targets(engine: &Engine) -> BTreeMap<ItemKey, ContentId> {
    let secrets = engine.desired().items.secrets.iter();
    let targets = secrets.filter(|(key, item)| LogTarget::is(key, &item.labels));
    targets
        .map(|(key, item)| (key.clone(), item.content))
        .collect()
}

async fn ship(context: Monitor, target: ItemKey, stop: CancellationToken) {
    let name = format!("{}.{}.json", target.namespace(), target.name());
    let mut follower = Follower::open(&context.info.data_dir, &name);
    let shipping = async {
        loop {
            let wanted = |service: &_| takes(&target, service);
            let batch = follower.read(&context, wanted).await;
            if batch.lines.is_empty() {
                follower.accept(batch).await;
                sleep(READ).await;
                continue;
            }
            deliver(&context, &target, &batch.lines).await;
            follower.accept(batch).await;
        }
    };
    stop.run_until_cancelled(shipping).await;
    context.unshipped.note(&target, None);
    let wanted = context.engine.ask(targets).await;
    match wanted.is_ok_and(|wanted| !wanted.contains_key(&target)) {
        true => follower.end(),
        false => follower.save().await,
    }
}

fn takes(target: &ItemKey, service: &dunlin_state::model::ServiceKey) -> bool {
    LogTarget::takes(target, service.namespace())
}

/// Retries until the lines are accepted, since a wrong token or address can be corrected. Only lines that are refused
/// themselves are dropped, so that they do not block later ones.
async fn deliver(context: &Monitor, target: &ItemKey, lines: &[(SlotId, LogLine)]) {
    let name = LogTarget::name(target).unwrap_or_default();
    let report = |warning, text: String| {
        let event = Event {
            warning,
            text,
            slot: None,
            node: None,
        };
        record_event(&context.events, event);
    };
    let [mut pause, longest] = PAUSES;
    loop {
        let problem = match send(context, target, lines).await {
            Ok(()) => {
                if context.unshipped.note(target, None) {
                    report(false, format!("logs reach {name} again"));
                }
                return;
            }
            Err(problem) => problem,
        };
        let wanted = context.engine.ask(targets).await;
        if wanted.is_ok_and(|wanted| !wanted.contains_key(target)) {
            // The target was removed in the meantime.
            return;
        }
        let status = problem.status.map(|status| status.as_u16());
        if status == Some(413) && lines.len() > 1 {
            for half in lines.chunks(lines.len().div_ceil(2)) {
                Box::pin(deliver(context, target, half)).await;
            }
            return;
        }
        let is_new = context.unshipped.note(target, Some(&problem.reason));
        if matches!(status, Some(400 | 413 | 422)) {
            let count = lines.len();
            report(
                true,
                format!("{name} refuses {count} lines of logs: {}", problem.reason),
            );
            return;
        }
        if is_new {
            report(
                true,
                format!("logs do not reach {name}: {}", problem.reason),
            );
        }
        sleep(pause).await;
        pause = (pause * 2).min(longest);
    }
}

/// Sends lines once, without retries.
pub(crate) async fn send(
    context: &Monitor,
    target: &ItemKey,
    lines: &[(SlotId, LogLine)],
) -> Result<(), Undelivered> {
    // The key of the target's secret may not have arrived yet.
    let value = context.vault.value(target);
    let value =
        value.ok_or_else(|| Undelivered::transient("this node has no key of its address"))?;
    let address = String::from_utf8_lossy(&value).parse::<LogAddress>();
    let address = address.map_err(|error| Undelivered::transient(error.to_string()))?;
    let node = context.engine.ask(|engine| engine.report().name).await;
    let node = node.map_err(|error| Undelivered::transient(error.to_string()))?;
    let protocol = match address.url.scheme.as_str() {
        "udp" => Protocol::Udp,
        _ => Protocol::Tcp,
    };
    let reach = context
        .reach(target, LogTarget::EVERYTHING, protocol)
        .await?;
    let sending = send_to(&reach, &address, &node, lines);
    let sent = timeout(PATIENCE, sending).await;
    sent.unwrap_or_else(|_elapsed| {
        let text = format!("{} does not answer", address.url.authority());
        Err(Undelivered::transient(text))
    })
}

async fn send_to(
    reach: &Reach,
    address: &LogAddress,
    node: &str,
    lines: &[(SlotId, LogLine)],
) -> Result<(), Undelivered> {
    let url = &address.url;
    match address.service {
        LogService::Syslog => syslog::send(reach, url, &formats::syslog(node, lines)).await,
        LogService::Loki => {
            let tenant = url.query("tenant").map(|tenant| ("x-scope-orgid", tenant));
            let headers: Vec<_> = tenant.into_iter().collect();
            post::json(
                reach,
                url,
                url.path(),
                &headers,
                &formats::loki(node, lines),
            )
            .await
        }
        LogService::OpenTelemetry => {
            post::json(
                reach,
                url,
                url.path_and_query(),
                &[],
                &formats::opentelemetry(node, lines),
            )
            .await
        }
    }
}
