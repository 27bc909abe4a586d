//! Adds, lists, rekeys and removes backup targets.

use dunlin_base::clock::wall_millis;
use dunlin_state::desired::{Setting, TrustCommand};
use dunlin_state::model::BackupPolicy;
use dunlin_state::timetable::Timetable;
use std::collections::{BTreeMap, BTreeSet};

use dunlin_api::{
    BackupTarget, BackupTargetAdded, BackupTargetList, BackupTargetReplaced, ChangeResponse,
    ErrorBody, ErrorCode, op,
};
use dunlin_backup::{Access, Address, Fault, Repository, new_passphrase};
use dunlin_base::{Answer, Call, Caller, Failure, nodes};
use dunlin_core::data::defaults::{self, Shelter};
use dunlin_core::data::node_name;
use dunlin_core::engine::Engine;
use dunlin_core::services::backups::{ADDED_LABEL, REPLACED_LABEL, UNCONFIRMED_LABEL, automatic};
use dunlin_state::desired::{Command, Leftovers};
use dunlin_state::model::{BACKUP_TARGETS, ItemKind, NodeId, VolumeId};

use super::save_state;
use crate::Data;
use crate::backup::unknown;
use crate::targets::{
    ADDRESS, RecoveryKey, Target, addresses, explain, key, random, recovery_secret,
};

/// Begins the passphrase that `rekey` makes. It tells a recovery, beyond the reach of members, that only sealed states
/// count in an older repository.
const REKEYED: &str = "sealed-";

pub async fn targets(context: &Data, _call: Call<op::BackupTargets>) -> Answer<BackupTargetList> {
    let vault = context.vault.clone();
    let targets = context.engine.ask(move |engine| {
        let is_plain = !engine
            .desired()
            .trust
            .role_of(engine.me().node)
            .may_write_in(BACKUP_TARGETS);
        let targets = addresses(engine).into_iter().map(|(name, address)| {
            let target = Target::open(&vault, &name).ok();
            let (node, fault) = target
                .as_ref()
                .map_or((None, None), |target| (target.node, target.fault(engine)));
            let policy = engine
                .desired()
                .trust
                .settings
                .backups()
                .filter(|(policy, _)| policy.to.as_ref() == Some(&name));
            let is_automatic = automatic::is_automatic(engine.desired(), &name);
            BackupTarget {
                schedule: policy.map(|(policy, _)| {
                    format!("{} ({})", policy.schedule.cron, policy.schedule.timezone)
                }),
                name,
                address,
                opens_here: target.is_some(),
                is_relayed: target.is_none()
                    && is_plain
                    && (engine.is_leaf() || engine.desired().trust.settings.is_tight()),
                node,
                fault,
                is_automatic,
            }
        });
        targets.collect()
    });
    Ok(BackupTargetList {
        targets: targets.await?,
    })
}

/// Adds a target, and creates its repository if none exists.
pub async fn add(context: &Data, call: Call<op::AddBackupTarget>) -> Answer<BackupTargetAdded> {
    let (caller, name, request) = (call.caller, call.target, call.body);
    let (address, login) = Address::read(&request.address)
        .map_err(|bad| Failure::new(ErrorCode::BadRequest, bad.to_string()))?;
    let node = may_add(context, &name, &address).await?;
    let (user, password) = login.unwrap_or((request.user, request.password));
    let is_made = request.passphrase.is_none();
    let passphrase = request
        .passphrase
        .map_or_else(new_passphrase, Ok)
        .map_err(|error| internal(&error))?;
    let access = Access {
        passphrase: passphrase.clone(),
        user,
        password,
        region: request.region,
        session_token: request.session_token,
    };
    if access.is_member_key() {
        return Err(Failure::new(
            ErrorCode::BadRequest,
            "this is the key that every node has, not the repository's passphrase",
        ));
    }
    let mut target = Target::new(&name, &address, node, access);
    let opened = context.backups.try_run(
        &target,
        false,
        if request.existing {
            Repository::open
        } else {
            Repository::create
        },
        |open| {
            Ok((
                open.member_key()?,
                open.is_marked(),
                open.backups()?.len(),
                !open.round_trip()?,
            ))
        },
    );
    let (key, is_marked, backups, read_only) = opened
        .await
        .map_err(Failure)?
        .map_err(|fault| with_passphrase(&fault, is_made))?;
    target.access.passphrase = key;
    target.sealed_only = is_marked || passphrase.starts_with(REKEYED);
    store(context, &caller, &target, &passphrase, Storing::New).await?;
    Ok(BackupTargetAdded {
        name,
        address: target.address,
        passphrase: is_made.then_some(passphrase),
        read_only,
        backups,
    })
}

/// Creates an automatic target on a host. Returns its name, which no earlier repository there has had.
pub(crate) async fn add_automatic(context: &Data, host: NodeId) -> Answer<String> {
    let of_host = context
        .engine
        .ask(move |engine| node_name(engine, host))
        .await?;
    let plain = of_host
        .chars()
        .filter(|c| c.is_ascii_alphanumeric() || *c == '-');
    let plain: String = plain.take(32).collect();
    let unique = data_encoding::HEXLOWER.encode(&random::<2>()?);
    let name = format!("on-{}-{unique}", plain.to_lowercase());
    may_store(context, &name).await?;
    let passphrase = new_passphrase().map_err(|error| internal(&error))?;
    let access = Access {
        passphrase: passphrase.clone(),
        ..Access::default()
    };
    let mut target = Target::new(&name, &Address::Node(of_host), Some(host), access);
    target.access.passphrase = create_new(context, &target).await?;
    target.sealed_only = true;
    let storing = Storing::Automatic(host);
    store(context, &daemon(context), &target, &passphrase, storing).await?;
    Ok(name)
}

/// The target for a backup of these volumes that names none. A protected volume gets an automatic one if it has no other.
pub(super) async fn default_for(context: &Data, volumes: &[VolumeId]) -> Answer<String> {
    let lack = match context.backups.target_of(volumes).await {
        Ok(name) => return Ok(name),
        Err(lack) => lack,
    };
    let asked = volumes.to_vec();
    let found = context.engine.ask(move |engine| {
        let mut shelters = asked.iter().map(|volume| defaults::shelter(engine, volume));
        shelters.find_map(Result::ok)
    });
    match found.await? {
        Some(Shelter::Target(name)) => Ok(name),
        Some(Shelter::Host(host)) => add_automatic(context, host).await,
        None => Err(Failure(lack)),
    }
}

fn daemon(context: &Data) -> Caller {
    Caller::local(format!("dunlin on {}", context.name))
}

/// Creates the automatic target that this host lacks, and removes those whose hosts are gone.
pub(crate) async fn keep_automatic(context: &Data) -> Answer<()> {
    let due = context.engine.ask(|engine| {
        let abandoned = defaults::abandoned_targets(engine);
        (defaults::lacks_target(engine, wall_millis()), abandoned)
    });
    let (is_lacking, abandoned) = due.await?;
    for name in abandoned {
        forget(context, &daemon(context), &name).await?;
    }
    if is_lacking {
        add_automatic(context, context.node).await?;
    }
    Ok(())
}

/// Replaces the credentials of a target. It never creates a repository, and the stored key opens no other.
pub async fn update(
    context: &Data,
    call: Call<op::UpdateBackupTarget>,
) -> Answer<BackupTargetAdded> {
    let (mut target, request) = (context.backups.target(&call.target)?, call.body);
    may_store(context, &target.name).await?;
    let passphrase = target
        .recovery_key(&context.vault)?
        .map_or_else(|| target.access.passphrase.clone(), |key| key.passphrase);
    if request
        .passphrase
        .as_ref()
        .is_some_and(|given| *given != passphrase)
    {
        return Err(super::bad(format!(
            "{0} has another passphrase; give it in DUNLIN_PASSPHRASE, or get a new one from `dunlin backup target rekey {0}`",
            target.name
        )));
    }
    let storing = if request.passphrase.is_some() {
        Storing::Confirmed
    } else {
        Storing::SameRepository
    };
    let (address, login) = Address::read(if request.address.is_empty() {
        &target.address
    } else {
        &request.address
    })
    .map_err(super::bad)?;
    let (user, password) = login.unwrap_or((request.user, request.password));
    if !address.is_written_as(&target.address) {
        if target.node.is_some() || matches!(address, Address::Node(_)) {
            return Err(super::bad(
                "a target on a node keeps its address: add another target",
            ));
        }
        // Credentials go only to the server for which they were given.
        target.access = Access {
            passphrase: target.access.passphrase,
            ..Access::default()
        };
        target.address = address.to_string();
    }
    if !user.is_empty() || !password.is_empty() {
        (
            target.access.user,
            target.access.password,
            target.access.session_token,
        ) = (user, password, request.session_token);
    }
    if !request.region.is_empty() {
        target.access.region = request.region;
    }
    let opened = context
        .backups
        .run(&target, false, Repository::open, |open| {
            Ok((open.backups()?.len(), !open.round_trip()?))
        });
    let (backups, read_only) = opened
        .await
        .map_err(|body| body.with_hint("the target keeps its address and credentials; to begin anew at another address, first run `dunlin backup target rm`"))?;
    store(context, &call.caller, &target, &passphrase, storing).await?;
    Ok(BackupTargetAdded {
        name: target.name,
        address: target.address,
        passphrase: None,
        backups,
        read_only,
    })
}

pub async fn schedule(context: &Data, call: Call<op::ScheduleBackups>) -> Answer<ChangeResponse> {
    let mut policy = call.body.policy;
    if let Some(policy) = &mut policy {
        if !(policy.before.is_empty()
            && policy.after.is_empty()
            && policy.verify.command.is_empty())
        {
            return Err(super::bad(
                "commands belong into the 'backup' key of a volume",
            ));
        }
        Timetable::of(&policy.schedule).map_err(super::bad)?;
        let target = policy
            .to
            .insert(context.backups.choose(policy.to.as_deref()).await?);
        if !context.backups.names().await?.contains(target) {
            return Err(Failure(unknown(target)));
        }
    }
    // Even without an earlier schedule, `off` has to end the default backups.
    let is_off = |engine: &Engine| engine.desired().trust.settings.refuses_backups();
    let is_said = policy.is_some() || context.engine.ask(is_off).await?;
    if is_said && default_policy(context).await? == policy {
        return Ok(ChangeResponse { changed: false });
    }
    let setting = Setting::Backups(policy.map(Box::new), wall_millis());
    Ok(ChangeResponse {
        changed: context
            .engine
            .propose(
                &call.caller,
                vec![Command::Trust(TrustCommand::Set(setting))],
            )
            .await?,
    })
}

async fn default_policy(context: &Data) -> Answer<Option<BackupPolicy>> {
    Ok(context
        .engine
        .ask(|engine| Some(engine.desired().trust.settings.backups()?.0.clone()))
        .await?)
}

/// Gives a target a new passphrase, which plain nodes do not get.
pub async fn rekey(context: &Data, call: Call<op::RekeyBackupTarget>) -> Answer<BackupTargetAdded> {
    let mut target = context.backups.target(&call.target).map_err(Failure)?;
    may_store(context, &target.name).await?;
    let passphrase = format!(
        "{REKEYED}{}",
        new_passphrase().map_err(|error| internal(&error))?
    );
    let added = passphrase.clone();
    let opened = context
        .backups
        .run(&target, false, Repository::open, move |open| {
            open.add_passphrase(&added)?;
            Ok((open.member_key()?, open.backups()?.len()))
        });
    let (key, backups) = opened.await.map_err(Failure)?;
    (target.access.passphrase, target.sealed_only) = (key, true);
    store(
        context,
        &call.caller,
        &target,
        &passphrase,
        Storing::SameRepository,
    )
    .await?;
    save_state(context, &target.name).await;
    Ok(BackupTargetAdded {
        name: target.name,
        address: target.address,
        passphrase: Some(passphrase),
        read_only: false,
        backups,
    })
}

/// Moves a target to a new repository. A repository's key cannot be changed, so nothing less locks out who has had it.
pub async fn replace(
    context: &Data,
    call: Call<op::ReplaceBackupTarget>,
) -> Answer<BackupTargetReplaced> {
    let (old, request) = (context.backups.target(&call.target)?, call.body);
    may_store(context, &old.name).await?;
    let (address, login) = Address::read(&request.address).map_err(super::bad)?;
    let earlier_passphrase = match old.recovery_key(&context.vault)? {
        // The first answer may have been lost, and with it both passphrases.
        Some(RecoveryKey {
            passphrase,
            earlier: Some((earlier_address, earlier_passphrase)),
            ..
        }) if address.is_written_as(&old.address) => {
            return Ok(BackupTargetReplaced {
                name: old.name,
                address: old.address,
                passphrase,
                earlier_address,
                earlier_passphrase,
            });
        }
        Some(key) => key.passphrase,
        None => old.access.passphrase.clone(),
    };
    let (user, password) = login.unwrap_or((request.user, request.password));
    if !password.is_empty() && password == old.access.password {
        return Err(super::bad(
            "these are the present credentials, with which a removed host could delete the new repository; make new ones at the storage",
        ));
    }
    let passphrase = format!(
        "{REKEYED}{}",
        new_passphrase().map_err(|error| internal(&error))?
    );
    let access = Access {
        passphrase: passphrase.clone(),
        user,
        password,
        region: request.region,
        session_token: request.session_token,
    };
    let mut target = Target::new(
        &old.name,
        &address,
        host_of(context, &address).await?,
        access,
    );
    let key = create_new(context, &target).await?;
    (target.access.passphrase, target.sealed_only) = (key, true);
    let storing = Storing::OtherRepository(&old.address, &earlier_passphrase);
    store(context, &call.caller, &target, &passphrase, storing).await?;
    save_state(context, &target.name).await;
    Ok(BackupTargetReplaced {
        name: target.name,
        address: target.address,
        passphrase,
        earlier_address: old.address,
        earlier_passphrase,
    })
}

/// Creates a target's repository, which must not exist yet. Returns its key.
async fn create_new(context: &Data, target: &Target) -> Answer<String> {
    let address = &target.address;
    let create = |open: Repository| Ok((open.member_key()?, open.round_trip()?));
    let (key, is_writable) = match context
        .backups
        .try_run(target, false, Repository::create, create)
        .await?
    {
        Err(Fault::Passphrase(_)) => {
            return Err(super::bad(format!(
                "{address} has a repository already; name an empty folder or bucket"
            )));
        }
        created => created.map_err(|fault| explain(&fault))?,
    };
    if !is_writable {
        return Err(super::bad(format!(
            "{address} has refused a test file; the target stays as it was"
        )));
    }
    Ok(key)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Storing<'a> {
    New,
    /// New, and on this host without a user's command.
    Automatic(NodeId),
    SameRepository,
    /// The same repository, and the caller has shown its passphrase.
    Confirmed,
    /// With the address and passphrase of the earlier one.
    OtherRepository(&'a str, &'a str),
}

/// Stores the target for every member, and its passphrase for the nodes that may read all secrets.
async fn store(
    context: &Data,
    caller: &Caller,
    target: &Target,
    passphrase: &str,
    storing: Storing<'_>,
) -> Answer<()> {
    let (shared, own) = (
        key(&target.name).map_err(Failure)?,
        recovery_secret(&target.name).map_err(Failure)?,
    );
    let asked = shared.clone();
    let known = context.engine.ask(move |engine| {
        let known = engine.desired().items.secrets.get(&asked);
        let labels = known.map(|known| known.labels.clone());
        (engine.secret_recipients(&asked), labels)
    });
    let (members, labels) = known.await?;
    let mut labels = labels
        .unwrap_or_else(|| BTreeMap::from([(ADDED_LABEL.to_owned(), wall_millis().to_string())]));
    labels.insert(ADDRESS.to_owned(), target.address.clone());
    let mut earlier = target
        .recovery_key(&context.vault)
        .ok()
        .flatten()
        .and_then(|key| key.earlier);
    match storing {
        Storing::New => earlier = None,
        Storing::Automatic(host) => {
            labels.insert(automatic::LABEL.to_owned(), host.to_string());
        }
        Storing::SameRepository => {}
        Storing::Confirmed => drop(labels.remove(UNCONFIRMED_LABEL)),
        Storing::OtherRepository(address, passphrase) => {
            earlier = Some((address.to_owned(), passphrase.to_owned()));
            labels.extend(
                [REPLACED_LABEL, UNCONFIRMED_LABEL]
                    .map(|name| (name.to_owned(), wall_millis().to_string())),
            );
        }
    }
    if matches!(storing, Storing::New | Storing::OtherRepository(..)) {
        labels.insert(Leftovers::REPOSITORY_LABEL.to_owned(), target.repository());
    }
    let recovery = RecoveryKey {
        passphrase: passphrase.to_owned(),
        salt: random().map_err(Failure)?,
        earlier,
    };
    let secrets = [
        (
            shared,
            serde_json::to_vec(target),
            members,
            Some(!matches!(storing, Storing::New | Storing::Automatic(_))),
        ),
        (own, serde_json::to_vec(&recovery), BTreeSet::new(), None),
    ];
    let mut commands = Vec::new();
    for (item, value, nodes, existing) in secrets {
        let sealed = context
            .vault
            .seal(&item, &value.map_err(|error| internal(&error))?, &nodes);
        let mut new = sealed.map_err(|error| internal(&error))?;
        new.labels = Some(labels.clone());
        new.existing = existing;
        commands.push(Command::PutItem {
            kind: ItemKind::Secret,
            item,
            new,
        });
    }
    context.engine.propose(caller, commands).await?;
    Ok(())
}

/// Fails, before a repository is changed, if this node could not sign the target.
pub(super) async fn may_store(context: &Data, name: &str) -> Answer<()> {
    let secret = key(name).map_err(Failure)?;
    let may = context.engine.ask(|engine| {
        let mut roles = engine
            .credentials()
            .iter()
            .filter_map(|own| own.verified().role());
        roles.any(|role| role.may_write_in(BACKUP_TARGETS))
    });
    match may.await? {
        true => Ok(()),
        false => Err(context
            .engine
            .not_allowed(format!("{}/{secret}", ItemKind::Secret))
            .await
            .into()),
    }
}

/// Checks that a target can be added. Returns the node that would store the repository.
async fn may_add(context: &Data, name: &str, address: &Address) -> Answer<Option<NodeId>> {
    if context.engine.ask(addresses).await?.contains_key(name) {
        let text = format!("there is a backup target '{name}' already");
        let hint = format!(
            "`dunlin backup target update {name}` renews its credentials; `dunlin backup target rm {name}` removes it; its backups stay"
        );
        return Err(Failure(
            ErrorBody::new(ErrorCode::Conflict, text).with_hint(hint),
        ));
    }
    may_store(context, name).await?;
    host_of(context, address).await
}

async fn host_of(context: &Data, address: &Address) -> Answer<Option<NodeId>> {
    let Address::Node(member) = address.clone() else {
        return Ok(None);
    };
    context
        .engine
        .ask(move |engine| nodes::resolve(engine, &member).map(Some))
        .await?
}

fn internal(error: &dyn std::fmt::Display) -> Failure {
    Failure::new(ErrorCode::Internal, error.to_string())
}

/// Adds a hint if the repository already exists and the caller did not give its passphrase.
fn with_passphrase(fault: &Fault, is_new: bool) -> Failure {
    let body = explain(fault);
    match is_new && matches!(fault, Fault::Passphrase(_)) {
        true => Failure(body.with_hint(
            "give the passphrase of the repository that is there with --passphrase-file",
        )),
        false => Failure(body),
    }
}

pub async fn remove(context: &Data, call: Call<op::RemoveBackupTarget>) -> Answer<ChangeResponse> {
    forget(context, &call.caller, &call.target).await
}

async fn forget(context: &Data, caller: &Caller, name: &str) -> Answer<ChangeResponse> {
    let secrets = [
        key(name).map_err(Failure)?,
        recovery_secret(name).map_err(Failure)?,
    ];
    let commands = context.engine.ask(move |engine| {
        let known = secrets
            .into_iter()
            .filter(|item| engine.desired().items.secrets.contains_key(item));
        Vec::from_iter(known.map(|item| Command::RemoveItem {
            kind: ItemKind::Secret,
            item,
        }))
    });
    let commands = commands.await?;
    if commands.is_empty() {
        return Err(Failure(unknown(name)));
    }
    Ok(ChangeResponse {
        changed: context.engine.propose(caller, commands).await?,
    })
}
