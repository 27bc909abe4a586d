//! The operations that save, list, restore, verify and delete backups.

mod guard;
mod targets;
mod updates;

use dunlin_base::streams::BackupReason;
use dunlin_core::data::backups::ProjectSet;
use dunlin_core::data::{basis, is_per_node};
use futures::{StreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_api::{Backup, BackupList, ErrorBody, ErrorCode, RestoreOrder, VolumeTarget, op};
use dunlin_base::nodes::{self, place};
use dunlin_base::streams::relay::converse;
use dunlin_base::streams::{BackupRequest, Destination, Restore, StreamRequest, Verify};
use dunlin_base::{Answer, ByteStream, Call, Caller, Failure, Upload};
use dunlin_core::data::backups::is_removed;
use dunlin_core::data::backups::saved_with;
use dunlin_core::data::create::mounting;
use dunlin_core::data::moves::{check_new_home, new_home};
use dunlin_core::data::promote::check_no_newer_standby;
use dunlin_core::engine::Engine;
use dunlin_core::liveness::NodeHealth;
use dunlin_state::model::VolumeId;
use tokio::time::timeout;

pub use self::guard::{check_deploy, check_start};
pub(crate) use self::targets::keep_automatic;
pub use self::targets::{add, rekey, remove, replace, schedule, targets, update};
pub(crate) use self::updates::restore_on;
pub use self::updates::{
    Lines, before_undone_update, before_update, check_restores, restore_first,
};
use super::series::Series;
use super::volumes::source;
use crate::Data;
use crate::backup::restore::refuse_in_use;
use crate::backup::{Listing, state};

/// How long a request waits for the desired state to be saved.
const STATE: Duration = Duration::from_secs(30);

fn bad(error: impl std::fmt::Display) -> Failure {
    Failure::new(ErrorCode::BadRequest, error.to_string())
}

pub async fn list(context: &Data, call: Call<op::Backups>) -> Answer<BackupList> {
    let (caller, query) = (call.caller, call.query);
    let volume = query.volume.as_ref().map(|text| text.parse::<VolumeId>());
    let volume = volume
        .transpose()
        .map_err(|bad| Failure::new(ErrorCode::BadRequest, bad.to_string()))?;
    if let Some(volume) = &volume {
        caller.may_read(volume.namespace())?;
    }
    let mut list = find(context, query.target.as_deref()).await?;
    list.backups.retain(|backup| {
        caller.sees(backup.volume.namespace())
            && volume.as_ref().is_none_or(|v| *v == backup.volume)
    });
    let active = context
        .engine
        .ask(Engine::volumes)
        .await?
        .into_iter()
        .filter(|copy| copy.counts);
    let verified: BTreeMap<_, _> = active
        .filter_map(|copy| Some((copy.held.volume, *copy.held.backup?.verified?)))
        .collect();
    let mut gone = BTreeSet::from_iter(
        list.backups
            .iter()
            .flat_map(|backup| backup.with.iter().chain([&backup.volume]))
            .cloned(),
    );
    let gone = context.engine.ask(move |engine| {
        gone.retain(|volume| is_removed(engine, volume));
        gone
    });
    let gone = gone.await?;
    for backup in &mut list.backups {
        let mut set = backup.with.iter().chain([&backup.volume]);
        backup.removed =
            !backup.foreign && backup.cluster.is_some() && set.all(|volume| gone.contains(volume));
        backup.verified = verified
            .get(&backup.volume)
            .filter(|last| last.backup == backup.id)
            .cloned();
    }
    Ok(list)
}

/// The backups in all targets, or in one of them.
async fn find(context: &Data, target: Option<&str>) -> Result<BackupList, Failure> {
    let Listing {
        backups,
        faults,
        skipped,
        ..
    } = Listing::read(context, target).await.map_err(Failure)?;
    Ok(BackupList {
        backups,
        faults,
        skipped,
    })
}

pub async fn delete(context: &Data, call: Call<op::RemoveBackup>) -> Answer<BackupList> {
    let (id, target) = (call.query.id, call.query.target);
    let listing = Listing::read(context, target.as_deref())
        .await
        .map_err(Failure)?;
    let found = listing
        .backups
        .iter()
        .filter(|backup| id.len() >= 8 && backup.full_id.starts_with(&id));
    let named = match Vec::from_iter(found)[..] {
        [only] => only,
        [] => {
            let text = [vec![format!("there is no backup '{id}'")], listing.faults]
                .concat()
                .join("; ");
            return Err(Failure(
                ErrorBody::new(ErrorCode::NoSuchItem, text)
                    .with_hint("`dunlin backup ls` shows ids of 8 digits"),
            ));
        }
        _ => {
            return Err(bad(format!(
                "several backups begin with '{id}': give more digits, or name the target with --from"
            )));
        }
    };
    targets::may_store(context, &named.target).await?;
    let backups = listing.set_of(&named.volume, &named.full_id)?;
    let ids = backups
        .iter()
        .map(|backup| backup.full_id.clone())
        .collect();
    context
        .backups
        .remove(&named.target, ids)
        .await
        .map_err(Failure)?;
    for Backup {
        id, volume, target, ..
    } in &backups
    {
        let text = format!(
            "{} deletes backup {id} of volume {volume} from {target}",
            call.caller.author()
        );
        context.events.note(context.node, false, text);
    }
    Ok(BackupList {
        backups,
        ..BackupList::default()
    })
}

/// The volumes that have a backup in any target.
pub async fn saved_volumes(context: &Data) -> Answer<BTreeSet<VolumeId>> {
    Ok(find(context, None)
        .await?
        .backups
        .into_iter()
        .map(|backup| backup.volume)
        .collect())
}

/// Performs a request on this node.
async fn here(
    context: &Data,
    caller: &Caller,
    input: ByteStream,
    request: BackupRequest,
) -> Answer<ByteStream> {
    let to = context
        .engine
        .ask(|engine| place(engine, engine.me().node, "this node"))
        .await?;
    converse(context, caller, input, to, StreamRequest::Backup(request)).await
}

pub async fn check(context: &Data, call: Upload<op::CheckBackupTarget>) -> Answer<ByteStream> {
    let (target, all) = (call.target, call.query.all);
    let request = BackupRequest::Check { target, all };
    here(context, &call.caller, call.body, request).await
}

pub async fn recover(context: &Data, call: Upload<op::RecoverCluster>) -> Answer<ByteStream> {
    if !call.query.dry_run {
        return Ok(Series::of_recovery(call.query).begin(context, call.caller, call.body));
    }
    let request = BackupRequest::RecoverCluster(call.query);
    here(context, &call.caller, call.body, request).await
}

pub async fn recover_from(context: &Data, call: Upload<op::Recover>) -> Answer<ByteStream> {
    let request = BackupRequest::Recover {
        target: call.target,
    };
    here(context, &call.caller, call.body, request).await
}

/// Saves the desired state now. After a failure, the periodic save reports it and tries again.
async fn save_state(context: &Data, target: &str) -> Option<String> {
    if context.engine.is_leaf().await {
        return None;
    }
    // An automatic target ends with its cluster, so no recovery could read the state from it.
    let of_users = context.backups.names_of_users().await.ok()?;
    if !of_users.iter().any(|name| name == target) {
        return None;
    }
    match timeout(STATE, state::save(context, target)).await {
        Ok(saved) => saved.err().map(|body| body.message),
        Err(_elapsed) => Some(format!("they take more than {} s to save", STATE.as_secs())),
    }
}

/// Saves a volume with its set, on the node that has its data.
pub async fn save(context: &Data, call: Upload<op::BackUpVolume>) -> Answer<ByteStream> {
    let (volume, asked, node) = (call.target.clone(), call.target, call.query.node);
    let found = context.engine.ask(move |engine| {
        dunlin_core::data::drivers::check(engine.desired(), &asked)?;
        let to = source(
            engine,
            &asked,
            &VolumeTarget {
                node,
                ..VolumeTarget::default()
            },
        )?;
        let set = saved_with(engine, to.node, &asked)
            .into_iter()
            .chain(ProjectSet::of(engine, &asked).volumes());
        Ok::<_, Failure>((to, Vec::from_iter([asked].into_iter().chain(set))))
    });
    let (to, set) = found.await??;
    let target = match call.query.target {
        Some(named) => named,
        None => targets::default_for(context, &set).await?,
    };
    // The node with the data may lack the secrets.
    let warning = save_state(context, &target).await.map(|why| format!("warning: {target} does not have the settings and built images for a recovery yet ({why}); the nodes go on saving them\n"));
    let warning =
        stream::iter(warning.map(|text| Ok(dunlin_api::ExecFrame::Error(text.into()).encode())));
    let work = StreamRequest::Backup(BackupRequest::Save {
        volume,
        target,
        whole: call.query.whole,
        reason: BackupReason::Manual,
    });
    Ok(warning
        .chain(converse(context, &call.caller, call.body, to, work).await?)
        .boxed())
}

/// Restores a volume, its set or a part of it, on the node that has it or on another one.
pub async fn restore(context: &Data, call: Upload<op::RestoreVolume>) -> Answer<ByteStream> {
    let (caller, order) = (call.caller, call.query);
    let is_of_several = order.set || order.also.is_some() || order.then.is_some();
    if is_of_several && (order.to.is_some() || order.path.is_some()) {
        return Err(bad("a path or a new name is for one volume, not for a set"));
    }
    let orders = orders(call.target, &order)?;
    // Refuse an impossible restore before the slow read of a remote repository, and before any other is performed.
    let mut places = Vec::new();
    for (volume, order) in &orders {
        let into: VolumeId = order
            .to
            .as_deref()
            .map_or(Ok(volume.clone()), str::parse)
            .map_err(bad)?;
        caller
            .may_write(volume.namespace())
            .and_then(|()| caller.may_write(into.namespace()))?;
        let order = order.clone();
        let find = move |engine: &Engine| {
            destination(engine, &into, &order).map(|to| (to, is_per_node(engine, &into), into))
        };
        places.push(context.engine.ask(find).await??);
    }
    let listing = Listing::read(context, order.target.as_deref())
        .await
        .map_err(Failure)?;
    let mut parts: Vec<(Destination, Restore)> = Vec::new();
    for ((volume, order), (to, is_own, into)) in orders.into_iter().zip(places) {
        let has_it = |part: &Restore| {
            part.with
                .iter()
                .chain([&part.backup])
                .any(|backup| backup.volume == volume)
        };
        if !parts.iter().any(|(_, part)| has_it(part)) {
            let listing = narrowed(listing.clone(), &volume, &order, (&to.name, is_own))?;
            let (backup, with) = split(choose(context, &listing, &volume, &order).await?);
            parts.push((
                to,
                Restore {
                    volume: into,
                    backup,
                    path: order.path,
                    with,
                },
            ));
        }
    }
    if parts.len() > 1 {
        for (to, part) in &parts {
            for backup in part.with.iter().chain([&part.backup]) {
                crate::paths::check_restore(context, &caller, to.node, backup).await?;
            }
        }
        return Ok(Series::of_restores(context, parts)
            .await?
            .begin(context, caller, call.body));
    }
    let (to, restore) = parts.remove(0);
    let work = StreamRequest::Backup(BackupRequest::Restore(Box::new(restore)));
    converse(context, &caller, call.body, to, work).await
}

/// The order for `first`, and one for each volume that is restored after it.
fn orders(first: VolumeId, order: &RestoreOrder) -> Answer<Vec<(VolumeId, RestoreOrder)>> {
    let mut orders = vec![(first, order.clone())];
    for part in order.then.iter().flat_map(|parts| parts.split(',')) {
        let (volume, id) = part
            .split_once('=')
            .map_or((part, None), |(volume, id)| (volume, Some(id.to_owned())));
        orders.push((
            volume.parse().map_err(bad)?,
            RestoreOrder {
                id,
                also: None,
                then: None,
                ..order.clone()
            },
        ));
    }
    Ok(orders)
}

/// The backups that a node restores in one step.
async fn choose(
    context: &Data,
    listing: &Listing,
    volume: &VolumeId,
    order: &RestoreOrder,
) -> Answer<Vec<Backup>> {
    let mut set = listing.choose(context, volume, order).await?;
    for other in also_restored(volume, order)? {
        if set.iter().all(|backup| backup.volume != other) {
            set.extend(listing.choose(context, &other, order).await?);
        }
    }
    if order.id.is_none() && order.at.is_none() && order.to.is_none() {
        let set = set.clone();
        context
            .engine
            .ask(move |engine| {
                set.iter().try_for_each(|backup| {
                    check_no_newer_standby(engine, &backup.volume, &backup.as_copy())
                })
            })
            .await??;
    }
    Ok(set)
}

/// Verifies a set on the node that has its volume, or else on this one.
pub async fn verify(context: &Data, call: Upload<op::VerifyBackup>) -> Answer<ByteStream> {
    let (caller, volume, order) = (call.caller, call.target, call.query);
    let command = serde_json::from_str(order.command.as_deref().unwrap_or("[]"));
    let command: Vec<String> = command
        .map_err(|error| bad(format!("the command is not a JSON array of words: {error}")))?;
    let listing = Listing::read(context, order.target.as_deref())
        .await
        .map_err(Failure)?;
    // Of a volume that each node has for itself, the newest backup is meant.
    let owner = listing
        .backups
        .iter()
        .rfind(|backup| backup.volume == volume)
        .and_then(|backup| backup.node.clone());
    let listing = match owner.filter(|_| order.id.is_none()) {
        Some(owner) => listing.only_of_node(&owner),
        None => listing,
    };
    let wanted = RestoreOrder {
        id: order.id,
        at: order.at,
        set: true,
        ..RestoreOrder::default()
    };
    let (backup, with) = split(listing.choose(context, &volume, &wanted).await?);
    let to = context.engine.ask(move |engine| {
        let home = engine.volumes().into_iter().find(|copy| {
            copy.held.volume == volume && copy.counts && copy.health == NodeHealth::Alive
        });
        place(engine, home.map_or(engine.me().node, |home| home.node), "")
    });
    let to = to.await?;
    if !command.is_empty() {
        caller.require(dunlin_api::Verb::Exec)?;
    }
    let confined = context
        .authority
        .directory
        .view()
        .extent(&caller, backup.volume.namespace())
        < dunlin_state::desired::Extent::Host;
    let verify = Verify {
        backup,
        with,
        command,
        service: order.service,
        confined,
    };
    let work = StreamRequest::Backup(BackupRequest::Verify(Box::new(verify)));
    converse(context, &caller, call.body, to, work).await
}

/// Splits off the first backup. Only it names the set, so that a request does not grow with the square of its size.
fn split(mut set: Vec<Backup>) -> (Backup, Vec<Backup>) {
    let first = set.remove(0);
    for other in &mut set {
        (other.with, other.project, other.before_update) = Default::default();
    }
    (first, set)
}

/// The node that gets the data: the named node, else the node that has the volume, else this node.
fn destination(
    engine: &Engine,
    volume: &VolumeId,
    order: &RestoreOrder,
) -> Result<Destination, Failure> {
    dunlin_core::data::drivers::check(engine.desired(), volume)?;
    check_basis(engine, volume, order)?;
    let copies = engine
        .volumes()
        .into_iter()
        .filter(|copy| copy.held.volume == *volume);
    let home = copies.into_iter().find(|copy| copy.counts);
    if order.to.is_some()
        && let Some(home) = &home
    {
        let text = format!("{} has data of volume {volume}", home.name);
        let hint = "name a new volume with --as";
        return Err(Failure(
            ErrorBody::new(ErrorCode::Conflict, text).with_hint(hint),
        ));
    }
    if is_per_node(engine, volume) {
        return own_destination(engine, volume, order);
    }
    // Only the node with the data can tell whether a path is a single file.
    if order.path.is_none() {
        let users = Vec::from_iter(mounting(engine, volume).cloned());
        refuse_in_use(&users, volume).map_err(Failure)?;
    }
    let home = home.filter(|home| {
        home.health == NodeHealth::Alive
            && !engine
                .desired()
                .is_of_other_site(home.node, volume.namespace())
    });
    if home.is_none() && order.path.is_some() && order.to.is_none() {
        let text = format!(
            "no node that answers has volume {volume}, so the restored part would become the whole volume"
        );
        let hint = "restore the whole volume, or the part as a new one with --as";
        return Err(Failure(
            ErrorBody::new(ErrorCode::Refused, text).with_hint(hint),
        ));
    }
    let active = home.as_ref().map(|home| home.node);
    let (node, name) = match (&order.node, home) {
        (Some(text), _) => (nodes::resolve(engine, text)?, text.clone()),
        (None, Some(home)) => (home.node, home.name),
        (None, None) => (new_home(engine, volume), String::new()),
    };
    if order.to.is_none() && engine.desired().is_of_other_site(node, volume.namespace()) {
        let text =
            format!("volume {volume} can only be restored to a node of its site that answers");
        return Err(Failure(ErrorBody::new(ErrorCode::Refused, text).with_hint(
            "join a device with that zone, or restore a copy elsewhere with --as",
        )));
    }
    if order.to.is_none() && order.node.is_none() {
        dunlin_core::data::promote::check_not_survived(engine, volume, node)?;
        if active.is_none() {
            check_new_home(engine, volume, node)?;
        }
    }
    if order.path.is_some() && active.is_some_and(|active| active != node) {
        let text = format!(
            "{name} does not have volume {volume}, so the restored part would become the whole volume"
        );
        let hint = "leave out --node, or restore the part as a new volume with --as";
        return Err(Failure(
            ErrorBody::new(ErrorCode::Refused, text).with_hint(hint),
        ));
    }
    Ok(place(engine, node, &name))
}

fn check_basis(engine: &Engine, volume: &VolumeId, order: &RestoreOrder) -> Answer<()> {
    for volume in [vec![volume.clone()], also_restored(volume, order)?].concat() {
        basis::check(engine, &volume, order.basis.as_deref())?;
    }
    Ok(())
}

fn also_restored(volume: &VolumeId, order: &RestoreOrder) -> Answer<Vec<VolumeId>> {
    let names = order.also.iter().flat_map(|names| names.split(','));
    let others = names.map(|name| format!("{}/{name}", volume.namespace()).parse());
    others.map(|other| other.map_err(bad)).collect()
}

const NAME_THE_NODE: &str =
    "`dunlin drain --detach NODE`, restore with --node NODE, and `dunlin uncordon NODE`";

/// Each node has its own data in this volume, so only the named one has to stop.
fn own_destination(
    engine: &Engine,
    volume: &VolumeId,
    order: &RestoreOrder,
) -> Answer<Destination> {
    let text = format!("a global service uses volume {volume}, so each node has data of its own");
    let name = order.node.as_ref().ok_or_else(|| {
        Failure(ErrorBody::new(ErrorCode::Refused, text).with_hint(NAME_THE_NODE))
    })?;
    Ok(place(engine, nodes::resolve(engine, name)?, name))
}

/// A node gets only its own data back, unless the user names a backup.
fn narrowed(
    listing: Listing,
    volume: &VolumeId,
    order: &RestoreOrder,
    (node, is_own): (&str, bool),
) -> Answer<Listing> {
    let owners = BTreeSet::from_iter(
        listing
            .backups
            .iter()
            .filter(|backup| backup.volume == *volume)
            .filter_map(|backup| backup.node.as_deref()),
    );
    if order.id.is_some() || !is_own && owners.len() < 2 {
        return Ok(listing);
    }
    if !owners.contains(node) {
        let text = format!(
            "each node has data of its own in volume {volume}, and no backup has that of {node}"
        );
        return Err(Failure(
            ErrorBody::new(ErrorCode::NoSuchItem, text)
                .with_hint("`dunlin backup ls` shows whose data a backup has; name one by its id"),
        ));
    }
    Ok(listing.only_of_node(node))
}
