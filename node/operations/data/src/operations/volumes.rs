//! Volume routes: locating, creating, moving and deleting data. This node relays archives to and from the node that has
//! the data.

mod removal;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_api::{
    DrivenVolume, ErrorBody, ErrorCode, ExecFrame, SILENCE, Volume, VolumeAside, VolumeCopy,
    VolumeCreated, VolumeList, VolumeMove, VolumePromoted, VolumeProtection, VolumeTarget, op,
};
use dunlin_base::clock::wall_millis;
use dunlin_base::nodes::{self, place};
use dunlin_base::streams::frames::{Frames, write};
use dunlin_base::streams::relay::converse;
use dunlin_base::streams::{Destination, StreamRequest, VolumeAct};
use dunlin_base::views::standbys;
use dunlin_base::{Answer, ByteStream, Call, Caller, Failure, Upload};
use dunlin_core::data::create::{self, Creation};
use dunlin_core::data::promote::{self, Pick};
use dunlin_core::data::{VolumeError, basis, drivers, history, older, protection, remove};
use dunlin_core::engine::Engine;
use dunlin_core::liveness::NodeHealth;
use dunlin_state::model::{NodeId, VolumeId, VolumeKind};
use tokio::time::{Instant, sleep};

use super::series::Series;
use crate::Data;
use crate::targets::has_left;
pub use removal::remove;

/// Timeout for a node to create an empty volume or delete a volume's data. It sends pings in the meantime.
const REMOVE: Duration = Duration::from_secs(300);
/// Within this time a suspect node either answers again or is marked down.
const SETTLED: Duration = Duration::from_secs(10);
const LOOK_AGAIN: Duration = Duration::from_millis(20);

pub async fn list(context: &Data, call: Call<op::Volumes>) -> Answer<VolumeList> {
    let (caller, query) = (call.caller, call.query);
    if let Some(namespace) = &query.namespace {
        caller.may_read(namespace)?;
    }
    let (mut volumes, driven) = context
        .engine
        .ask(|engine| {
            let mut volumes: Vec<_> = all(engine)
                .into_iter()
                .map(|volume| with_details(engine, volume))
                .collect();
            volumes.extend(only_copied(engine, &volumes));
            volumes.sort_by(|a, b| a.volume.cmp(&b.volume));
            (volumes, drivers::all(engine.desired()))
        })
        .await?;
    let is_shown = |volume: &VolumeId| {
        let namespace = volume.namespace();
        caller.sees(namespace)
            && query.namespace.as_ref().is_none_or(|n| {
                n == namespace || n == dunlin_state::model::template_namespace(namespace)
            })
    };
    volumes.retain(|one| is_shown(&one.volume));
    let driven = driven.into_iter().filter(|(volume, _)| is_shown(volume));
    let driven = Vec::from_iter(driven.map(|(volume, found)| DrivenVolume {
        volume,
        driver: found.driver,
        used_by: found.users,
    }));
    Ok(VolumeList { volumes, driven })
}

pub async fn inspect(context: &Data, call: Call<op::Volume>) -> Answer<Volume> {
    let volume = call.target;
    let found = context
        .engine
        .ask(move |engine| Ok(with_details(engine, find(engine, &volume)?)));
    found.await?
}

/// Creates an empty volume, unless it already exists.
pub async fn create(context: &Data, call: Call<op::CreateVolume>) -> Answer<VolumeCreated> {
    let (caller, volume, target) = (call.caller, call.target, call.query);
    let asked = volume.clone();
    let planned = context.engine.ask(move |engine| {
        basis::check(engine, &asked, target.basis.as_deref())?;
        let plan = create::plan(engine, &asked, named_node(engine, &target)?, target.force)?;
        Answer::Ok(match plan {
            Creation::Exists(name) => (name, None, Vec::new()),
            Creation::Empty { on, superseded } => {
                let to = place(engine, on, target.node.as_deref().unwrap_or_default());
                (to.name.clone(), Some(to), superseded)
            }
        })
    });
    let (node_name, to, superseded) = planned.await??;
    if let Some(to) = &to {
        act_there(context, &caller, to, act_on(&volume, VolumeAct::Create)).await?;
    }
    Ok(VolumeCreated {
        volume,
        node_name,
        created: to.is_some(),
        superseded,
    })
}

pub(crate) async fn act_there(
    context: &Data,
    caller: &Caller,
    to: &Destination,
    opening: StreamRequest,
) -> Result<(), Failure> {
    let stream = context.streams.open_for(caller, to, opening).await?;
    Frames::new(stream).output(to, REMOVE).await.map(drop)
}

/// Sends the data of a volume as an archive.
pub async fn export(context: &Data, call: Upload<op::ExportVolume>) -> Answer<ByteStream> {
    let (caller, volume, target, request) = (call.caller, call.target, call.query, call.body);
    let asked = volume.clone();
    let found = context.engine.ask(move |engine| {
        let aside = older::exported(engine, &asked, pick(engine, &target)?)?;
        Answer::Ok(match aside {
            Some(history::NodeCopy { copy, node, .. }) => (
                place(engine, node, &copy.place),
                VolumeAct::ExportAside { at: copy.at },
            ),
            None => (source(engine, &asked, &target)?, VolumeAct::Export),
        })
    });
    let (to, act) = found.await??;
    let opening = act_on(&volume, act);
    converse(context, &caller, request, to, opening).await
}

/// Replaces the data of a volume with an uploaded archive.
pub async fn import(context: &Data, call: Upload<op::ImportVolume>) -> Answer<ByteStream> {
    let (caller, volume, target, request) = (call.caller, call.target, call.query, call.body);
    let (asked, force) = (volume.clone(), target.force);
    let found = context
        .engine
        .ask(move |engine| destination(engine, &asked, &target));
    let to = found.await??;
    let act = VolumeAct::Import { force };
    let opening = act_on(&volume, act);
    converse(context, &caller, request, to, opening).await
}

/// Copies a volume's data into an empty volume on the same node.
pub async fn copy(
    context: &Data,
    caller: &Caller,
    (from, to): (&VolumeId, &VolumeId),
    node: &str,
) -> Result<(), Failure> {
    let target = VolumeTarget {
        node: Some(node.to_owned()),
        ..VolumeTarget::default()
    };
    let (asked, other) = (from.clone(), to.clone());
    let found = context.engine.ask(move |engine| {
        let source = source(engine, &asked, &target)?;
        Ok::<_, Failure>((source, destination(engine, &other, &target)?))
    });
    let (here, there) = found.await??;

    let sends = act_on(from, VolumeAct::Export);
    let takes = act_on(to, VolumeAct::Import { force: false });
    let (sending, taking) = (
        context.streams.open_for(caller, &here, sends).await?,
        context.streams.open_for(caller, &there, takes).await?,
    );
    let (answers, mut into) = tokio::io::split(taking);
    let mut archive = Frames::new(sending);
    // Signal the end only after the whole archive has arrived. Otherwise a partial archive could pass as complete.
    loop {
        let frame = match archive.reply(&here, SILENCE).await? {
            ExecFrame::Output(piece) => ExecFrame::Input(piece),
            ExecFrame::Exit(_) => ExecFrame::InputEnd,
            _ => ExecFrame::Ping,
        };
        // If the node has stopped reading, its answer says why.
        let sent = write(&mut into, &frame).await;
        if sent.is_err() || frame == ExecFrame::InputEnd {
            break;
        }
    }
    let mut answers = Frames::new(answers);
    while !matches!(answers.reply(&there, SILENCE).await?, ExecFrame::Exit(_)) {}
    Ok(())
}

/// Promotes a standby copy to replace data on a lost node, along with the other volumes that its services need.
pub async fn promote(context: &Data, call: Call<op::PromoteVolume>) -> Answer<VolumePromoted> {
    let (caller, volume, target) = (call.caller, call.target, call.query);
    let until = Instant::now() + SETTLED;
    let (to, plan, lost) = loop {
        let (volume, target) = (volume.clone(), target.clone());
        let is_last = until <= Instant::now();
        let planned = context.engine.ask(move |engine| {
            basis::check(engine, &volume, target.basis.as_deref())?;
            let pick = pick(engine, &target)?;
            older::check_promotion(engine, &volume, pick, target.force)?;
            let lost = match promote::lost_primary(engine, &volume, target.force) {
                Err(VolumeError::PrimarySuspect(..)) if !is_last => return Ok(None),
                Err(VolumeError::NoData(_)) => {
                    let plan = promote::orphan(engine, &volume, pick)?;
                    return Ok(Some((place(engine, plan.to, ""), plan, String::new())));
                }
                lost => lost?,
            };
            let plan = promote::plan(engine, &lost, pick)?;
            if plan.to == lost.node && lost.held.is_reverted() && !target.force {
                return Err(VolumeError::Reverted(volume).into());
            }
            Answer::Ok(Some((place(engine, plan.to, ""), plan, lost.name)))
        });
        match planned.await?? {
            Some(planned) => break planned,
            None => sleep(LOOK_AGAIN).await,
        }
    };

    let is_alone = target.only || target.copy.is_some();
    let (companions, mut plan) = context
        .engine
        .ask(move |engine| match is_alone {
            true => (Ok(Vec::new()), plan),
            false => (
                promote::companions(engine, &plan, target.force, wall_millis()),
                plan,
            ),
        })
        .await?;
    let (companions, mut superseded): (Vec<_>, BTreeSet<_>) = companions?.into_iter().unzip();
    superseded.remove(&lost);
    // Each request promotes all volumes of a service, but the companions may belong to several services.
    let all = Vec::from_iter(companions.iter().chain(&plan.volumes).cloned());
    Box::pin(Series::of_promotions(&all, plan.to).run(context, &caller)).await?;
    plan.volumes.extend(companions);
    let (volumes, node) = (plan.volumes.clone(), plan.to);
    heard(context, move |engine| {
        volumes
            .iter()
            .all(|volume| promote::is_done(engine, volume, node))
    })
    .await?;
    Ok(context
        .engine
        .ask(move |engine| VolumePromoted {
            left_out: promote::others(engine, &plan.volumes),
            volumes: Vec::from_iter(plan.volumes),
            superseded: Vec::from_iter(superseded),
            node_name: to.name,
            at: plan.at,
            lost,
        })
        .await?)
}

/// Moves a volume to another node, together with the replicas that use it.
pub async fn relocate(context: &Data, call: Upload<op::MoveVolume>) -> Answer<ByteStream> {
    let (caller, volume, VolumeMove { node, limit, then }) = (call.caller, call.target, call.query);
    let Some(then) = then else {
        let (from, to) = ends_of_move(context, volume.clone(), node).await?;
        return converse(
            context,
            &caller,
            call.body,
            from,
            StreamRequest::Move { volume, to, limit },
        )
        .await;
    };
    let mut volumes = vec![volume];
    for name in then.split(',') {
        volumes.push(
            name.parse()
                .map_err(|bad| Failure::new(ErrorCode::BadRequest, format!("{bad}")))?,
        );
    }
    for volume in &volumes {
        caller.may_write(volume.namespace())?;
        ends_of_move(context, volume.clone(), node.clone()).await?;
    }
    Ok(Series::of_moves(volumes, &node, limit).begin(context, caller, call.body))
}

/// The node that has the data, and the one that is to get it.
pub(super) async fn ends_of_move(
    context: &Data,
    volume: VolumeId,
    node: String,
) -> Answer<(Destination, NodeId)> {
    let found = context.engine.ask(move |engine| {
        let to = nodes::resolve(engine, &node)?;
        // A leaf does not know the nodes of other sites.
        promote::check_not_survived(engine, &volume, to)?;
        if engine.desired().is_of_other_site(to, volume.namespace()) {
            return Err(VolumeError::OtherSite(volume.namespace().to_owned(), node).into());
        }
        let from = match volume.kind() {
            VolumeKind::PlainBind => source_of_files(engine, &volume)?,
            VolumeKind::Named | VolumeKind::Anonymous | VolumeKind::Folder | VolumeKind::File => {
                source(engine, &volume, &VolumeTarget::default())?
            }
        };
        Ok((from, to))
    });
    found.await?
}

pub fn all(engine: &Engine) -> Vec<Volume> {
    let mut volumes: BTreeMap<VolumeId, Volume> = BTreeMap::new();
    for copy in engine.volumes() {
        let impediment = copy
            .held
            .impediment
            .filter(|_| promote::cannot_move(&copy.held));
        let is_watched = dunlin_core::data::defaults::is_watched(engine, &copy.held);
        let volume = copy.held.volume;
        let counts = copy.counts && history::active(engine, &volume).is_some();
        let entry = volumes.entry(volume.clone()).or_insert_with(|| Volume {
            name: short_name(engine, &volume),
            basis: None,
            is_written: false,
            is_watched: false,
            used_by: remove::users(engine, &volume),
            protection: None,
            standbys: standbys::of(engine, &volume),
            aside: aside(engine, &volume),
            volume,
            copies: Vec::new(),
        });
        entry.is_written |= counts && copy.held.is_written;
        entry.is_watched |= counts && is_watched;
        entry.copies.push(VolumeCopy {
            node: copy.node,
            node_name: copy.name.clone(),
            reachable: copy.health == NodeHealth::Alive,
            own: false,
            moved: copy.held.given.is_some(),
            counts,
            used: copy.held.used,
            generation: copy.held.generation,
            since: copy.held.since,
            backed_up: copy.held.backup.map(|backup| backup.at),
            impediment: impediment.map(|it| it.cause.describe(&copy.name)),
        });
    }
    for volume in volumes.values_mut() {
        let own = dunlin_core::data::is_per_node(engine, &volume.volume);
        volume.copies.iter_mut().for_each(|copy| copy.own = own);
        if volume.copies.iter().any(|copy| copy.counts) {
            volume
                .copies
                .retain(|copy| copy.counts || !has_left(engine, copy.node));
        }
        volume.copies.sort_by_key(|copy| (!copy.counts, copy.node));
    }
    volumes.into_values().collect()
}

fn short_name(engine: &Engine, volume: &VolumeId) -> Option<String> {
    volume
        .kind()
        .is_host_volume()
        .then(|| dunlin_core::data::shown(engine, volume))
}

fn find(engine: &Engine, volume: &VolumeId) -> Result<Volume, Failure> {
    let found = all(engine).into_iter().find(|v| v.volume == *volume);
    if found.is_none() {
        drivers::check(engine.desired(), volume)?;
    }
    found.ok_or_else(|| {
        let text = format!("no node has data of a volume '{volume}'");
        let hint = "`dunlin volume ls` lists the volumes of all namespaces";
        Failure(ErrorBody::new(ErrorCode::NoSuchItem, text).with_hint(hint))
    })
}

/// Whether no service uses the volume any more, and several nodes have begun it independently.
fn was_per_node(engine: &Engine, found: &Volume) -> bool {
    let newest = found.copies.iter().map(|copy| copy.generation).max();
    let held = engine.volumes().into_iter().map(|copy| copy.held);
    let origins = held
        .filter(|held| held.volume == found.volume && held.used && held.given.is_none())
        .filter(|held| Some(held.generation) == newest)
        .filter_map(|held| Some(held.lineage?.identity));
    found.used_by.is_empty() && BTreeSet::from_iter(origins).len() > 1
}

/// The node that sends the data: the named node, or the node with the active copy.
pub(crate) fn source(
    engine: &Engine,
    volume: &VolumeId,
    target: &VolumeTarget,
) -> Result<Destination, Failure> {
    let found = find(engine, volume)?;
    let node = named_node(engine, target)?;
    // The node's folder is from the time before the driver, and must not pass for the present data.
    if let (None, Err(driven)) = (node, drivers::check(engine.desired(), volume)) {
        let hint = "`dunlin volume export --node NODE` saves what a node had before the driver";
        return Err(match remove::users(engine, volume).is_empty() {
            true => Failure(Failure::from(driven).0.with_hint(hint)),
            false => driven.into(),
        });
    }
    if node.is_none() && (found.copies.iter().any(|copy| copy.own) || was_per_node(engine, &found))
    {
        let text = format!(
            "each node has data of its own in volume {volume}, as a global service writes it"
        );
        let hint = "`dunlin volume export --node NODE` saves the data of one node";
        return Err(Failure(
            ErrorBody::new(ErrorCode::Refused, text).with_hint(hint),
        ));
    }
    let mut copies = found.copies.iter();
    let copy = copies.find(|copy| node.map_or(copy.counts, |node| node == copy.node));
    let Some(copy) = copy else {
        let text = format!("that node has no data of volume {volume}");
        return Err(Failure::new(ErrorCode::NoSuchItem, text));
    };
    if !copy.reachable {
        let text = format!(
            "the data of volume {volume} is on {}, which does not answer",
            copy.node_name
        );
        return Err(Failure::new(ErrorCode::PeerUnreachable, text));
    }
    let to = place(engine, copy.node, &copy.node_name);
    Ok(to)
}

/// The node that has the files of a bind mount.
fn source_of_files(engine: &Engine, files: &VolumeId) -> Result<Destination, Failure> {
    let mut copies = engine.data().into_iter();
    let Some(home) = copies.find(|copy| copy.counts && copy.held.volume == *files) else {
        let text = format!("no node reports {files}: its service has not run yet");
        return Err(Failure::new(ErrorCode::NoSuchItem, text));
    };
    if home.health != NodeHealth::Alive {
        let text = format!("the files are on {}, which does not answer", home.name);
        return Err(Failure::new(ErrorCode::PeerUnreachable, text));
    }
    let from = place(engine, home.node, &home.name);
    Ok(from)
}

/// The node that gets the data: the named node, else the node with the active copy, else this node.
fn destination(
    engine: &Engine,
    volume: &VolumeId,
    target: &VolumeTarget,
) -> Result<Destination, Failure> {
    drivers::check(engine.desired(), volume)?;
    basis::check(engine, volume, target.basis.as_deref())?;
    let known = find(engine, volume).ok();
    let home = known.as_ref().and_then(|known| known.copies.first());
    if let Some(copy) = home.filter(|_| !target.force) {
        let text = format!("{} has the data of volume {volume}", copy.node_name);
        let hint = "--force uses the archive from now on; other nodes keep their old data, unused";
        return Err(Failure(
            ErrorBody::new(ErrorCode::Conflict, text).with_hint(hint),
        ));
    }
    create::check_unused(engine, volume)?;
    let (node, name) = match (&target.node, home) {
        (Some(text), _) => (nodes::resolve(engine, text)?, text.as_str()),
        (None, Some(copy)) => (copy.node, copy.node_name.as_str()),
        (None, None) => (engine.me().node, ""),
    };
    Ok(place(engine, node, name))
}

fn named_node(engine: &Engine, target: &VolumeTarget) -> Answer<Option<NodeId>> {
    let name = target.node.as_ref();
    name.map(|name| nodes::resolve(engine, name)).transpose()
}

fn pick<'a>(engine: &Engine, target: &'a VolumeTarget) -> Answer<Pick<'a>> {
    Ok(match (&target.copy, named_node(engine, target)?) {
        (Some(id), _) => Pick::Id(id),
        (None, Some(node)) => Pick::On(node),
        (None, None) => Pick::Newest,
    })
}

fn aside(engine: &Engine, volume: &VolumeId) -> Vec<VolumeAside> {
    let all = older::aside(engine, volume).into_iter();
    Vec::from_iter(all.map(|known| VolumeAside {
        id: known.copy.id,
        node_name: known.copy.place,
        at: known.copy.at,
    }))
}

fn act_on(volume: &VolumeId, act: VolumeAct) -> StreamRequest {
    let volume = volume.clone();
    StreamRequest::Volume { volume, act }
}

fn with_details(engine: &Engine, mut volume: Volume) -> Volume {
    volume.basis = Some(basis::of(engine, &volume.volume));
    volume.protection =
        protection::of(engine, &volume.volume, wall_millis()).map(|found| VolumeProtection {
            safe_at: found.safe_at,
            loss: found.loss,
            lapses: found.lapses,
            is_copying: found.is_copying,
            pause_ms: found.pace.map(|(pause, _)| pause),
            every_ms: found.pace.map(|(_, every)| every),
            backups: engine.backup_policy(&volume.volume),
        });
    volume
}

/// The volumes of which reachable nodes have a standby copy or one that is aside, and that are not among the sorted ones with data.
pub fn only_copied(engine: &Engine, held: &[Volume]) -> Vec<Volume> {
    let copied = engine
        .reachable()
        .flat_map(|register| &register.report.copies)
        .map(|copy| &copy.volume);
    let kept = engine
        .reachable()
        .flat_map(|register| &register.report.kept);
    let copied: BTreeSet<_> = copied
        .chain(kept.filter(|kept| kept.is_aside()).map(|kept| &kept.volume))
        .filter(|volume| {
            held.binary_search_by(|known| known.volume.cmp(volume))
                .is_err()
        })
        .collect();
    copied
        .into_iter()
        .map(|volume| Volume {
            name: None,
            is_written: volume.kind() == VolumeKind::Anonymous,
            is_watched: false,
            basis: Some(basis::of(engine, volume)),
            volume: volume.clone(),
            used_by: remove::users(engine, volume),
            copies: Vec::new(),
            standbys: standbys::of(engine, volume),
            aside: aside(engine, volume),
            protection: None,
        })
        .collect()
}

/// Waits until this node's view shows what another node has done. Commands that follow decide on that view.
pub(crate) async fn heard(
    context: &Data,
    is_known: impl Fn(&Engine) -> bool + Clone + Send + 'static,
) -> Answer<()> {
    let until = Instant::now() + SETTLED;
    while !context.engine.ask(is_known.clone()).await? {
        if until <= Instant::now() {
            let body = ErrorBody::new(
                ErrorCode::Unavailable,
                "the node has made the change, but the cluster does not show it",
            );
            return Err(Failure(
                body.with_hint("`dunlin volume history` shows which copy is active"),
            ));
        }
        sleep(LOOK_AGAIN).await;
    }
    Ok(())
}
