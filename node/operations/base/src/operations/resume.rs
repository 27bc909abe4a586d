//! Finishes or undoes the operations that a restart of the daemon has interrupted.

use std::time::Duration;

use dunlin_core::engine::Engine;
use futures::future::{BoxFuture, join_all};
use tokio::time::{Instant, sleep};

use super::{Left, POLL, Procedure, left};
use crate::Context;
use crate::clock::wall_millis;

const RECENT_MS: u64 = 15 * 60_000;

/// How long a recent operation waits for another member.
const CONNECT: Duration = Duration::from_secs(10);

/// Time for the changes that this node has missed to arrive.
const CATCH_UP: Duration = Duration::from_secs(3);

/// What an operation must know about the time in which nothing performed it.
#[derive(Debug, Clone, Copy)]
pub struct Absence {
    /// Whether it lasted less than 15 minutes. After a longer one, users may rely on what the operation has left.
    pub is_short: bool,
    /// Whether the cluster has other nodes, which may have taken commands meanwhile.
    pub has_peers: bool,
}

/// What becomes of an interrupted operation. The texts end the event that reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resumed {
    Continues(&'static str),
    Abandoned(&'static str),
}

impl Resumed {
    pub const FINISHES: Self = Self::Continues("the node has now completed it");
    pub const TOO_OLD: Self =
        Self::Abandoned("it is too old to be finished; run the command again");
    pub const OVERTAKEN: Self = Self::Abandoned(
        "the node has cancelled it, because another command has changed its services",
    );
}

/// Registers the operations of one kind at once, so that no new request overtakes them, and returns the work.
pub fn resume<P: Procedure>(context: &P::Context) -> BoxFuture<'static, ()> {
    let all = left::<P>(context, |_| true).into_iter();
    let all = join_all(all.map(|one| finish(context.clone(), one)));
    Box::pin(async { drop(all.await) })
}

async fn finish<P: Procedure>(context: P::Context, left: Left<P>) {
    let Left {
        mut entry,
        mut work,
        caller,
        saved_at,
    } = left;
    let absence = Absence {
        is_short: wall_millis().abs_diff(saved_at) < RECENT_MS,
        has_peers: !context.info.asked.is_empty(),
    };
    catch_up(&context, absence.is_short).await;
    let caller = caller.restore(|key| context.authority.has_lost_access(key));
    let title = work.summary().unwrap_or_default().title;
    let resumed = context
        .engine
        .ask(move |engine| (work.resume(engine, absence), work));
    let result = match resumed.await {
        Ok((Resumed::Continues(text), mut work)) => {
            entry.run(&mut work, &context, &caller).await.map(|()| text)
        }
        Ok((Resumed::Abandoned(text), _)) => {
            entry.close().await;
            Ok(text)
        }
        Err(error) => Err(error.into()),
    };
    let result = result.map_or_else(|failure| failure.0.message, str::to_owned);
    let text = format!(
        "a restart interrupted {title} by {}: {result}",
        caller.author()
    );
    context.events.note(context.node, true, text);
}

/// Waits for the cluster's present state: another node may have deployed the same services meanwhile.
pub async fn catch_up(context: &Context, is_recent: bool) {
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
