//! Keeps the standby copies of this node's volumes up to date.

use crate::pause::{SharedPause, unknown_set};
use crate::volume::{blocking, unanswered};
use dunlin_api::ErrorBody;
use dunlin_base::Failure;
use dunlin_base::streams::PauseWork;
use dunlin_state::model::{NodeId, VolumeId, VolumeKind};
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use dunlin_base::clock::{Clock, wall_millis};
use dunlin_base::handle::{EngineHandle, Unanswered};
use dunlin_base::host::night::is_night;
use dunlin_core::data::refresh::{
    self, AFTER_START_MS, CopyId, RefreshSchedule, is_handed_over, wanted,
};
use dunlin_storage::transfer::{Copies, CopyState};
use futures::FutureExt as _;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval_at};
use tokio_util::sync::CancellationToken;

use super::send::{Pace, Sender, destination};
use crate::copies::names;
use crate::{Data, progress};

/// Interval between checks for due updates.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Updates copies until `stop` is cancelled.
pub(crate) async fn run(server: Data, sender: Sender, stop: CancellationToken) {
    let (clock, mut schedule) = (Clock::start(), RefreshSchedule::default());
    let mut working: JoinSet<(CopyId, Result<(), String>)> = JoinSet::new();
    let earlier = progress::current(&server.engine).await;
    let is_first = earlier.is_ok_and(|earlier| earlier.position().is_none());
    let delay = Duration::from_millis(if is_first { 0 } else { AFTER_START_MS });
    let mut looking = interval_at(Instant::now() + delay, LOOK_EVERY);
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
            match is_handed_over(engine, &asked) {
                true => Pace::Still,
                false => Pace::Paused,
            },
            engine
                .copied()
                .into_iter()
                .find(|copied| copied.volumes == asked),
        )
    });
    let (to, pace, copied) = found.await.map_err(|error| error.to_string())?;
    let hosts = copied.map(|copied| copied.hosts).unwrap_or_default();
    let sent = async {
        if hosts.len() <= 1 {
            return sender.bring(&to, &volumes, pace, Some(limit)).await;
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
        Some(hint) => format!("the transfer to {name} fails: {}; {hint}", body.message),
        None => format!("the transfer to {name} fails: {}", body.message),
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

/// Refuses data that would overwrite writes which its sender has never had.
pub(super) async fn check_continues(
    server: &Data,
    volume: &VolumeId,
    next: &CopyState,
) -> Result<(), ErrorBody> {
    let (copies, volume, next) = (server.copies.clone(), volume.clone(), next.clone());
    let read = move || Ok(copies.state(&volume).and_then(|own| own.reported(volume)));
    let own = blocking("the standby copy cannot be read", read).await?;
    let (Some(own), Some(line)) = (own, next.lineage) else {
        return Ok(());
    };
    let checked = server.engine.ask(move |engine| {
        refresh::check_continues(engine, &own, (next.from, &line), next.progress.as_ref())
    });
    let checked = checked.await.map_err(unanswered)?;
    checked.map_err(|error| Failure::from(error).0)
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
    let whole = all.filter_map(|(volume, state)| state.reported(volume));
    engine.copies(whole.take(dunlin_state::model::MAX_VOLUMES).collect())
}
