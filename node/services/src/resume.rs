//! Finishes or undoes the operations that a restart of the daemon interrupted.

use std::time::Duration;

use dunlin_base::clock::wall_millis;
use dunlin_core::engine::Engine;
use dunlin_state::model::ServiceKey;
use serde::Deserialize;
use tokio::time::{Instant, sleep};

use crate::Services;
use crate::pending::{Entry, Kind, POLL, Record};
use crate::replace::Pause;
use crate::teardown::Teardown;

/// After a longer absence, users may rely on what the operation has left, and nothing more is removed.
const RECENT_MS: u64 = 15 * 60_000;

/// How long a recent operation waits for another member.
const CONNECT: Duration = Duration::from_secs(10);

/// Time for the changes that this node has missed to arrive.
const CATCH_UP: Duration = Duration::from_secs(3);

#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum Work {
    Teardown(Box<Teardown>),
    Pause(Pause),
}

/// Registers the operations at once, so that no new request overtakes them, and returns the work.
pub fn resume(context: Services) -> impl Future<Output = ()> {
    let left = context
        .pending
        .left::<Work>()
        .into_iter()
        .map(|(file, record)| {
            let entry = match &record.work {
                Work::Teardown(work) => {
                    context.pending.adopt(file, Kind::Teardown, work.services())
                }
                Work::Pause(work) => context.pending.adopt(file, Kind::Replacement, &work.stops),
            };
            finish(context.clone(), entry, record)
        });
    let all = futures::future::join_all(left);
    async { drop(all.await) }
}

async fn finish(context: Services, entry: Entry, record: Record<Work>) {
    let is_recent = wall_millis().abs_diff(record.saved_at) < RECENT_MS;
    catch_up(&context, is_recent).await;
    let caller = record
        .caller
        .restore(|key| context.authority.has_lost_access(key));
    let names = |keys: &[ServiceKey]| {
        keys.iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join(", ")
    };
    let (what, result) = match record.work {
        Work::Pause(pause) => (
            format!("replacement of {}", names(&pause.stops)),
            pause
                .undo(&context, &caller, entry)
                .await
                .map(|()| "it is undone; deploy again"),
        ),
        Work::Teardown(mut work) => {
            let what = format!("teardown of {}", names(work.services()));
            if is_recent {
                // Another node may have deployed the project, written to the volumes, and removed the services again.
                let done = match !context.info.asked.is_empty() && work.keep_volumes() {
                    true => {
                        "it is finished, but the volumes are kept; run the command again to remove them"
                    }
                    false => "it is finished now",
                };
                (
                    what,
                    work.run(&context, &caller, entry).await.map(|_report| done),
                )
            } else {
                entry.close().await;
                (
                    what,
                    Ok("it is too old to be finished; run the command again"),
                )
            }
        }
    };
    let result = result.map_or_else(|failure| failure.0.message, str::to_owned);
    let text = format!(
        "a restart interrupted the {what} by {}: {result}",
        caller.author()
    );
    context.events.note(context.node, true, text);
}

/// Waits for the cluster's present state: another node may have deployed the same services meanwhile.
pub(crate) async fn catch_up(context: &Services, is_recent: bool) {
    if context.info.asked.is_empty() {
        return;
    }
    let until = Instant::now() + CONNECT;
    let is_alone = |engine: &Engine| engine.connected().is_empty();
    while context.engine.ask(is_alone).await.unwrap_or(true) {
        if is_recent && Instant::now() > until {
            return;
        }
        sleep(POLL).await;
    }
    sleep(CATCH_UP).await;
}
