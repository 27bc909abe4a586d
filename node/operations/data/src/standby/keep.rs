//! Keeps the standby copies of this node's volumes up to date.

use crate::pause::{SharedPause, unknown_set};
use crate::volume::{blocking, failed, unanswered};
use dunlin_api::ErrorBody;
use dunlin_base::Failure;
use dunlin_base::streams::{Destination, PauseWork};
use dunlin_state::model::{NodeId, VolumeId, VolumeKind};
use std::collections::{BTreeMap, BTreeSet};
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use dunlin_base::clock::{Clock, wall_millis};
use dunlin_base::handle::{EngineHandle, Unanswered};
use dunlin_base::host::night::is_night;
use dunlin_core::data::refresh::{
    self, AFTER_START_MS, CopyId, Refresh, RefreshSchedule, is_handed_over, wanted,
};
use dunlin_core::engine::Engine;
use dunlin_storage::transfer::{Copies, CopyState};
use futures::FutureExt as _;
use futures::future::join_all;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval_at};
use tokio_util::sync::CancellationToken;

use super::send::{Order, Pace, Sender, destination};
use crate::copies::names;
use crate::{Data, progress};

/// Interval between checks for due updates.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Volumes that are no longer copied are looked for at every thirtieth check.
const RELEASE_EVERY: u64 = 30;

/// Gets the result of each copy of a refresh.
type Results = mpsc::UnboundedSender<(CopyId, Result<(), String>)>;

/// Updates copies until `stop` is cancelled.
pub(crate) async fn run(server: Data, sender: Sender, stop: CancellationToken) {
    let (clock, mut schedule) = (Clock::start(), RefreshSchedule::default());
    // The schedule bounds the results: it starts no copy again before it has one.
    let (mut working, (results, mut ended)) = (
        JoinSet::new(),
        mpsc::unbounded_channel::<(CopyId, Result<(), String>)>(),
    );
    let earlier = progress::current(&server.engine).await;
    let is_first = earlier.is_ok_and(|earlier| earlier.position().is_none());
    let delay = Duration::from_millis(if is_first { 0 } else { AFTER_START_MS });
    let (mut looking, mut looks) = (interval_at(Instant::now() + delay, LOOK_EVERY), 0_u64);
    looking.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            Some(_ended) = working.join_next() => continue,
            Some((key, result)) = ended.recv() => {
                if schedule.finish(&key, result.is_ok(), clock.now().mono) {
                    record(&server, &names(&key.0), &result);
                }
                continue;
            }
            _ = looking.tick() => looks += 1,
        }
        if looks.is_multiple_of(RELEASE_EVERY)
            && let Ok(copied) = server.engine.ask(Engine::copied).await
        {
            sender.watch_only(&copied.into_iter().flat_map(|set| set.volumes).collect());
        }
        let failing = schedule.failing();
        let asked = server
            .engine
            .ask(move |engine| wanted(engine, &failing, || is_night(wall_millis())));
        let Ok(wanted) = asked.await else { continue };
        for refresh in schedule.start(&wanted, clock.now().mono) {
            working.spawn(bring(
                server.clone(),
                sender.clone(),
                refresh,
                results.clone(),
            ));
        }
    }
}

/// A transfer that never finished would keep its place in the schedule.
async fn caught<T>(work: impl Future<Output = Result<T, ErrorBody>>) -> Result<T, ErrorBody> {
    let result = AssertUnwindSafe(Box::pin(work)).catch_unwind().await;
    result.unwrap_or_else(|_panic| Err(failed("it has panicked")))
}

async fn bring(server: Data, sender: Sender, refresh: Refresh, results: Results) {
    let end = &|node: NodeId, name: &str, result: Result<u64, ErrorBody>| {
        let result = result.map(drop).map_err(|body| match body.hint {
            Some(hint) => format!("the transfer to {name} fails: {}; {hint}", body.message),
            None => format!("the transfer to {name} fails: {}", body.message),
        });
        let _stopping = results.send(((refresh.volumes.clone(), node), result));
    };
    let Refresh { volumes, nodes, .. } = refresh.clone();
    let found = server.engine.ask(move |engine| {
        let mut all = engine.copied().into_iter();
        let hosts = all
            .find(|copied| copied.volumes == volumes)
            .map(|copied| copied.hosts);
        let hosts = hosts.filter(|hosts| hosts.len() > 1);
        let pace = match hosts.is_none() && is_handed_over(engine, &volumes) {
            true => Pace::Still,
            false => Pace::Paused,
        };
        let to = nodes.into_iter().map(|node| destination(engine, node));
        (Vec::from_iter(to), pace, hosts)
    });
    let (to, pace, hosts) = match found.await {
        Ok(found) => found,
        Err(error) => {
            let body = unanswered(error);
            let fail = |node: &NodeId| end(*node, &node.short(), Err(body.clone()));
            return refresh.nodes.iter().for_each(fail);
        }
    };
    let volumes = &Vec::from_iter(refresh.volumes.iter().cloned());
    let order = Order::new(volumes, pace, Some(refresh.limit));
    let (server, sender, hosts) = (&server, &sender, hosts.as_ref());
    let is_ready = |to: &Destination| {
        hosts.is_none() && pace == Pace::Paused && sender.is_ready(to.node, volumes)
    };
    let (together, alone): (Vec<_>, _) = to.into_iter().partition(is_ready);
    let alone = alone.iter().map(|to| async move {
        let sent = match hosts {
            Some(hosts) => caught(lead(server, sender, hosts, to, order)).await,
            None => caught(sender.bring(to, volumes, pace, order.limit)).await,
        };
        end(to.node, &to.name, sent);
    });
    let together = async {
        match caught(sender.scan(&together, order)).await {
            Err(body) => together
                .iter()
                .for_each(|to| end(to.node, &to.name, Err(body.clone()))),
            Ok(deliveries) => {
                let each = deliveries.into_iter().map(|delivery| async move {
                    let to = delivery.to;
                    let sent = caught(sender.deliver(delivery, order)).await;
                    end(to.node, &to.name, sent);
                });
                join_all(each).await;
            }
        }
    };
    tokio::join!(join_all(alone), together);
}

/// Refreshes one copy of a project that has volumes on several hosts, of which this node is the first.
async fn lead(
    server: &Data,
    sender: &Sender,
    hosts: &BTreeMap<NodeId, BTreeSet<VolumeId>>,
    to: &Destination,
    order: Order<'_>,
) -> Result<u64, ErrorBody> {
    let all = Vec::from_iter(hosts.values().flatten().cloned());
    let mut pause = SharedPause::lead(server, &all);
    for other in hosts.keys().skip(1) {
        pause.invite(*other, PauseWork::Refresh(to.node)).await?;
    }
    sender.try_bring(to, order.sharing(&pause)).await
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
    let order = Order::new(&volumes, Pace::Paused, Some(own.standby.rate()));
    sender.try_bring(&to, order.sharing(pause)).await.map(drop)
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
