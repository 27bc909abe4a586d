//! Keeps the standby copies of this node's volumes up to date.

use crate::pause::{SharedPause, unknown_set};
use crate::volume::unanswered;
use dunlin_api::ErrorBody;
use dunlin_base::streams::PauseWork;
use dunlin_state::model::{NodeId, VolumeKind};
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use dunlin_base::clock::{Clock, wall_millis};
use dunlin_base::handle::{EngineHandle, Unanswered};
use dunlin_base::host::night::is_night;
use dunlin_core::data::refresh::{CopyId, RefreshSchedule, wanted};
use dunlin_state::model::StandbyCopy;
use dunlin_storage::transfer::Copies;
use futures::FutureExt as _;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use super::send::{Pace, Sender, destination};
use crate::Data;
use crate::copies::names;

/// Interval between checks for due updates.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Updates copies until `stop` is cancelled.
pub(crate) async fn run(server: Data, sender: Sender, stop: CancellationToken) {
    let (clock, mut schedule) = (Clock::start(), RefreshSchedule::default());
    let mut working: JoinSet<(CopyId, Result<(), String>)> = JoinSet::new();
    let mut looking = interval(LOOK_EVERY);
    looking.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            Some(Ok((key, result))) = working.join_next() => {
                if schedule.finish(&key, result.is_ok()) {
                    record(&server, &names(&key.0), &result);
                }
                continue;
            }
            _ = looking.tick() => {}
        }
        let failing = schedule.failing();
        let asked = server
            .engine
            .ask(move |engine| wanted(engine, &failing, || is_night(wall_millis())));
        let Ok(wanted) = asked.await else { continue };
        for (key, limit) in schedule.start(wanted, clock.now().mono) {
            let (server, sender) = (server.clone(), sender.clone());
            working.spawn(async move {
                // A transfer that never finished would keep its place in the schedule.
                let transfer = AssertUnwindSafe(bring(&server, &sender, &key, limit));
                let result = transfer.catch_unwind().await;
                (key, result.unwrap_or(Err("the transfer panicked".into())))
            });
        }
    }
}

async fn bring(server: &Data, sender: &Sender, key: &CopyId, limit: u64) -> Result<(), String> {
    let (volumes, node) = (Vec::from_iter(key.0.iter().cloned()), key.1);
    let asked = key.0.clone();
    let found = server.engine.ask(move |engine| {
        (
            destination(engine, node),
            engine
                .copied()
                .into_iter()
                .find(|copied| copied.volumes == asked),
        )
    });
    let (to, copied) = found.await.map_err(|error| error.to_string())?;
    let hosts = copied.map(|copied| copied.hosts).unwrap_or_default();
    let sent = async {
        if hosts.len() <= 1 {
            return sender.bring(&to, &volumes, Pace::Paused, Some(limit)).await;
        }
        let all = Vec::from_iter(hosts.values().flatten().cloned());
        let mut pause = SharedPause::lead(server, &all);
        for other in hosts.keys().skip(1) {
            pause.invite(*other, PauseWork::Refresh(node)).await?;
        }
        sender
            .try_bring(&to, &volumes, Pace::Paused, Some(limit), Some(&pause))
            .await
    };
    let sent = Box::pin(sent).await;
    let name = &to.name;
    sent.map(drop).map_err(|body| match body.hint {
        Some(hint) => format!("{name}: {}; {hint}", body.message),
        None => format!("{name}: {}", body.message),
    })
}

/// Refreshes this node's part of a project, if its own plan has the same volumes, leader and receiver.
pub(crate) async fn join(
    server: &Data,
    pause: &SharedPause<'_>,
    leader: NodeId,
    to: NodeId,
) -> Result<(), ErrorBody> {
    let (to, plans) = server
        .engine
        .ask(move |engine| (destination(engine, to), engine.copied()))
        .await
        .map_err(unanswered)?;
    let own = plans
        .into_iter()
        .find(|own| {
            own.hosts.keys().next() == Some(&leader)
                && own.nodes.contains(&to.node)
                && own.hosts.values().flatten().eq(pause.volumes)
        })
        .ok_or_else(unknown_set)?;
    pause.accept().await?;
    let (sender, volumes) = (
        Sender::new(server, server.streams.clone()),
        Vec::from_iter(own.volumes),
    );
    sender
        .try_bring(
            &to,
            &volumes,
            Pace::Paused,
            Some(own.standby.rate()),
            Some(pause),
        )
        .await
        .map(drop)
}

fn record(server: &Data, volume: &str, result: &Result<(), String>) {
    let text = match result {
        Err(why) => format!("the copy of volume {volume} grows old: {why}"),
        Ok(()) => format!("the copy of volume {volume} is up to date again"),
    };
    server.events.note(server.node, result.is_err(), text);
}

/// Reports this node's consistent copies to the engine.
pub(crate) async fn report(engine: &EngineHandle, copies: &Copies) -> Result<(), Unanswered> {
    let copies = copies.clone();
    let all = tokio::task::spawn_blocking(move || copies.all()).await;
    let all = all.unwrap_or_default().into_iter();
    let all = all.filter(|(volume, _)| volume.kind() != VolumeKind::PlainBind);
    let whole = all.filter_map(|(volume, state)| {
        Some(StandbyCopy {
            volume,
            from: state.from,
            generation: state.generation,
            at: state.at?,
            lineage: state.lineage,
        })
    });
    engine.copies(whole.take(dunlin_state::model::MAX_VOLUMES).collect())
}
