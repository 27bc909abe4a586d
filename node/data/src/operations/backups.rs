//! Backup targets, and the routes that save and restore volumes.

mod guard;

use std::collections::{BTreeMap, BTreeSet};

use dunlin_api::{
    Backup, BackupList, BackupTarget, BackupTargetAdded, BackupTargetList, ChangeResponse,
    ErrorBody, ErrorCode, RestoreOrder, VolumeTarget, op,
};
use dunlin_backup::{Access, Address, new_passphrase};
use dunlin_base::nodes::{self, place};
use dunlin_base::streams::relay::converse;
use dunlin_base::streams::{BackupRequest, Destination, Restore, StreamRequest};
use dunlin_base::{Answer, ByteStream, Call, Failure, Upload};
use dunlin_core::data::VolumeError;
use dunlin_core::data::create::check_unused;
use dunlin_core::engine::Engine;
use dunlin_core::liveness::NodeHealth;
use dunlin_state::desired::Command;
use dunlin_state::model::{BACKUP_TARGETS, ItemKind, NodeId, VolumeId};
use dunlin_state::windows::in_words;
use futures::future::join_all;

use super::volumes::source;
use crate::Data;
use crate::backup::unknown as no_such_target;
use crate::targets::{ADDRESS, Target, key, shown};

pub use self::guard::check_deploy;

pub async fn targets(context: &Data, _call: Call<op::BackupTargets>) -> Answer<BackupTargetList> {
    let targets = context.engine.ask(|engine| {
        let secrets = engine.desired().items.secrets.iter();
        let targets = secrets.filter(|(key, _)| key.namespace() == BACKUP_TARGETS);
        let targets = targets.map(|(key, item)| BackupTarget {
            name: key.name().to_owned(),
            address: item.labels.get(ADDRESS).cloned().unwrap_or_default(),
            opens_here: engine.opens(key),
        });
        targets.collect()
    });
    let targets = targets.await?;
    Ok(BackupTargetList { targets })
}

/// Adds a target, and creates its repository if none exists.
pub async fn add(context: &Data, call: Call<op::AddBackupTarget>) -> Answer<BackupTargetAdded> {
    let (caller, name, request) = (call.caller, call.target, call.body);
    let secret = key(&name).map_err(Failure)?;
    let (address, login) = Address::read(&request.address)
        .map_err(|bad| Failure::new(ErrorCode::BadRequest, bad.to_string()))?;
    let (node, recipients) = may_add(context, &name, &address).await?;
    let (user, password) = login.unwrap_or((request.user, request.password));
    let made = match &request.passphrase {
        Some(_) => None,
        None => Some(new_passphrase().map_err(|e| internal(&e))?),
    };
    let access = Access {
        passphrase: request
            .passphrase
            .or_else(|| made.clone())
            .unwrap_or_default(),
        user,
        password,
        region: request.region,
        session_token: request.session_token,
    };
    let target = Target::new(&name, &address, node, access);
    let created = context.backups.create(&target).await;
    let backups = created.map_err(|body| with_passphrase(body, made.is_some()))?;
    let value = serde_json::to_vec(&target).map_err(|e| internal(&e))?;
    let sealed = context.vault.seal(&secret, &value, &recipients);
    let mut new = sealed.map_err(|error| internal(&error))?;
    let address = address.to_string();
    new.labels = Some(BTreeMap::from([(ADDRESS.to_owned(), address.clone())]));
    new.existing = Some(false);
    let (kind, item) = (ItemKind::Secret, secret);
    context
        .change(&caller, Command::PutItem { kind, item, new })
        .await?;
    Ok(BackupTargetAdded {
        name,
        address,
        passphrase: made,
        backups: backups.len(),
    })
}

/// Checks that a target can be added. Returns the node that would store the repository, and the nodes that get its key
/// at once.
async fn may_add(
    context: &Data,
    name: &str,
    address: &Address,
) -> Result<(Option<NodeId>, BTreeSet<NodeId>), Failure> {
    let secret = key(name).map_err(Failure)?;
    let member = match address {
        Address::Node(node) => Some(node.clone()),
        _ => None,
    };
    let asked = secret.clone();
    let found = context.engine.ask(move |engine| {
        let known = engine.desired().items.secrets.contains_key(&asked);
        let mut roles = engine
            .credentials()
            .iter()
            .filter_map(|own| own.verified().role());
        let may = roles.any(|role| role.may_write_in(BACKUP_TARGETS));
        let node = member.map(|text| nodes::resolve(engine, &text)).transpose();
        (known, may, node, engine.secret_recipients(&asked))
    });
    let (known, may, node, recipients) = found.await?;
    if known {
        let text = format!("there is a backup target '{name}' already");
        let hint = format!("`dunlin backup target rm {name}` removes it; its backups stay");
        return Err(Failure(
            ErrorBody::new(ErrorCode::Conflict, text).with_hint(hint),
        ));
    }
    if !may {
        let key = format!("{}/{secret}", ItemKind::Secret);
        return Err(context.engine.not_allowed(key).await.into());
    }
    Ok((node?, recipients))
}

fn internal(error: &dyn std::fmt::Display) -> Failure {
    Failure::new(ErrorCode::Internal, error.to_string())
}

/// Adds a hint if the repository already exists and the caller did not give its passphrase.
fn with_passphrase(body: ErrorBody, is_new: bool) -> Failure {
    match is_new && body.message.contains("passphrase") {
        true => Failure(body.with_hint(
            "give the passphrase of the repository that is there with --passphrase-file",
        )),
        false => Failure(body),
    }
}

pub async fn remove(context: &Data, call: Call<op::RemoveBackupTarget>) -> Answer<ChangeResponse> {
    let (caller, name) = (call.caller, call.target);
    let (kind, item) = (ItemKind::Secret, key(&name).map_err(Failure)?);
    let asked = item.clone();
    let known = context
        .engine
        .ask(move |engine| engine.desired().items.secrets.contains_key(&asked));
    if !known.await? {
        return Err(Failure(no_such_target(&name)));
    }
    context
        .change(&caller, Command::RemoveItem { kind, item })
        .await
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
    Ok(list)
}

/// The backups in all targets, or in one of them.
async fn find(context: &Data, target: Option<&str>) -> Result<BackupList, Failure> {
    let backups = &context.backups;
    let names = match target {
        Some(name) => vec![name.to_owned()],
        None => backups.names().await.map_err(Failure)?,
    };
    let read = names.iter().map(|name| async move {
        let opened = backups.target(name)?;
        let found = backups.list(&opened).await?;
        let found = found.into_iter().filter_map(|backup| shown(backup, name));
        Ok::<Vec<Backup>, ErrorBody>(found.collect())
    });
    let mut list = BackupList::default();
    for (name, read) in names.iter().zip(join_all(read).await) {
        match read {
            Ok(found) => list.backups.extend(found),
            Err(body) if target.is_some() => return Err(Failure(body)),
            Err(body) => list.faults.push(format!("{name}: {}", body.message)),
        }
    }
    list.backups.sort_by_key(|backup| backup.at);
    Ok(list)
}

pub async fn check(context: &Data, call: Upload<op::CheckBackupTarget>) -> Answer<ByteStream> {
    let (caller, target, check, request) = (call.caller, call.target, call.query, call.body);
    let to = context
        .engine
        .ask(|engine| place(engine, engine.me().node, "this node"))
        .await?;
    let purpose = BackupRequest::Check {
        target,
        all: check.all,
    };
    let work = StreamRequest::Backup(purpose);
    converse(context, &caller, request, to, work).await
}

/// Recovers a lost cluster from a backup target, on this node.
pub async fn recover(context: &Data, call: Upload<op::Recover>) -> Answer<ByteStream> {
    let (caller, target, request) = (call.caller, call.target, call.body);
    let to = context
        .engine
        .ask(|engine| place(engine, engine.me().node, "this node"))
        .await?;
    let work = StreamRequest::Backup(BackupRequest::Recover { target });
    converse(context, &caller, request, to, work).await
}

/// Saves a volume, on the node that has its data.
pub async fn save(context: &Data, call: Upload<op::BackUpVolume>) -> Answer<ByteStream> {
    let (caller, volume, order, request) = (call.caller, call.target, call.query, call.body);
    let target = context
        .backups
        .choose(order.target.as_deref())
        .await
        .map_err(Failure)?;
    let asked = volume.clone();
    let found = context
        .engine
        .ask(move |engine| source(engine, &asked, &VolumeTarget::default()));
    let to = found.await??;
    let work = StreamRequest::Backup(BackupRequest::Save { volume, target });
    converse(context, &caller, request, to, work).await
}

/// Restores a volume, or a part of it, on the node that has it or on another one.
pub async fn restore(context: &Data, call: Upload<op::RestoreVolume>) -> Answer<ByteStream> {
    let (caller, volume, order, request) = (call.caller, call.target, call.query, call.body);
    let to = match &order.to {
        Some(text) => text
            .parse()
            .map_err(|bad: dunlin_state::model::BadVolumeName| {
                Failure::new(ErrorCode::BadRequest, bad.to_string())
            })?,
        None => volume.clone(),
    };
    caller.may_write(to.namespace())?;
    let (asked, wanted) = (to.clone(), order.clone());
    // Refuse an impossible restore before the slow read of a remote repository.
    let found = context
        .engine
        .ask(move |engine| destination(engine, &asked, &wanted));
    let found = found.await??;
    let backup = choose(context, &volume, &order).await?;
    let restore = Restore {
        volume: to,
        backup,
        path: order.path,
    };
    let work = StreamRequest::Backup(BackupRequest::Restore(Box::new(restore)));
    converse(context, &caller, request, found, work).await
}

async fn choose(
    context: &Data,
    volume: &VolumeId,
    order: &RestoreOrder,
) -> Result<Backup, Failure> {
    let list = find(context, order.target.as_deref()).await?;
    let id = order.id.as_deref().unwrap_or_default();
    let fits = |backup: &&Backup| {
        backup.volume == *volume
            && backup.id.starts_with(id)
            && order.at.is_none_or(|at| backup.at <= at)
    };
    let mut found = list.backups.iter().filter(fits);
    let mut ids: Vec<&str> = found.clone().map(|backup| backup.id.as_str()).collect();
    ids.dedup();
    if !id.is_empty() && ids.len() > 1 {
        let text = format!("several backups begin with '{id}': {}", ids.join(", "));
        return Err(Failure::new(ErrorCode::BadRequest, text));
    }
    let newest = found.next_back();
    if let (Some(newest), Some(fault), "") = (newest, list.faults.first(), id) {
        let text = format!(
            "a target that cannot be read may have a newer backup of volume {volume}: {fault}"
        );
        let hint = format!(
            "`--from {}` restores the backup of {}",
            newest.target,
            in_words(newest.at)
        );
        return Err(Failure(
            ErrorBody::new(ErrorCode::Refused, text).with_hint(hint),
        ));
    }
    newest.cloned().ok_or_else(|| {
        let mut text = format!("there is no such backup of volume {volume}");
        for fault in &list.faults {
            text.push_str(&format!("; {fault}"));
        }
        let hint = "`dunlin backup ls` lists the backups";
        Failure(ErrorBody::new(ErrorCode::NoSuchItem, text).with_hint(hint))
    })
}

/// The node that gets the data: the named node, else the node that has the volume, else this node.
fn destination(
    engine: &Engine,
    volume: &VolumeId,
    order: &RestoreOrder,
) -> Result<Destination, Failure> {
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
    if let Err(VolumeError::InUse(slot, _)) = check_unused(engine, volume) {
        let text = format!("{slot} runs with volume {volume}");
        let service = &slot.service;
        let hint = format!(
            "`dunlin stop {service}`, restore, and `dunlin start {service}`; or restore it beside this one with --as"
        );
        return Err(Failure(
            ErrorBody::new(ErrorCode::Refused, text).with_hint(hint),
        ));
    }
    let home = home.filter(|home| home.health == NodeHealth::Alive);
    if home.is_none() && order.path.is_some() && order.to.is_none() {
        let text = format!(
            "no node that answers has volume {volume}, so the restored part would become the whole volume"
        );
        let hint = "restore the whole volume, or the part as a new one with --as";
        return Err(Failure(
            ErrorBody::new(ErrorCode::Refused, text).with_hint(hint),
        ));
    }
    let (node, name) = match (&order.node, home) {
        (Some(text), _) => (nodes::resolve(engine, text)?, text.clone()),
        (None, Some(home)) => (home.node, home.name),
        (None, None) => (engine.me().node, String::new()),
    };
    Ok(place(engine, node, &name))
}
