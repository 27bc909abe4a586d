//! Exports the desired state of a cluster and imports it into another.

use std::collections::{BTreeMap, BTreeSet};

use data_encoding::BASE64;
use dunlin_api::{ErrorBody, ErrorCode, SavedItem, SavedService, SavedState};
use dunlin_base::Caller;
use dunlin_base::handle::EngineHandle;
use dunlin_core::admission::forbidden_by;
use dunlin_core::engine::Engine;
use dunlin_runtime::SecretVault;
use dunlin_state::desired::{
    Command, Desired, MAX_CHANGE_BYTES, MAX_COMMANDS, NewItem, Setting, TrustCommand,
};
use dunlin_state::model::{
    BACKUP_TARGETS, Failover, ImagePolicy, ItemKey, ItemKind, Plugin, Rebalancing, ServiceSpec,
    Standby,
};

use crate::targets::RECOVERY;
use crate::volume::unanswered;

/// Collects the desired state without the values of secrets. Leaves out job runs, which are over, and backup targets,
/// because a user who restores already has their credentials.
pub(crate) fn gather(engine: &Engine) -> SavedState {
    let desired = engine.desired();
    let services = desired.services.iter();
    let services =
        services.filter(|(key, service)| service.jobs.run.is_none() && !key.is_instance());
    let services = services.map(|(key, service)| SavedService {
        service: key.clone(),
        spec: ServiceSpec::clone(&service.spec),
        replicas: service.replicas,
        running: service.running,
    });
    let withheld = &desired.withheld_items();
    let items = ItemKind::ALL.into_iter().flat_map(|kind| {
        let items = desired.items.of(kind).iter();
        items.map(move |(name, item)| SavedItem {
            kind,
            name: name.clone(),
            value: match kind {
                ItemKind::Config => BASE64.encode(&item.stored),
                ItemKind::Secret => String::new(),
            },
            labels: item.labels.clone(),
            unchecked: withheld.contains(&(kind, name.clone())),
        })
    });
    let queues = desired.trust.settings.queues();
    SavedState {
        accept: String::new(),
        services: services.collect(),
        items: items
            .filter(|item| ![BACKUP_TARGETS, RECOVERY].contains(&item.name.namespace()))
            .collect(),
        images: desired.trust.settings.images().cloned(),
        plugin_options: desired
            .services
            .keys()
            .map(|key| (key.clone(), desired.trust.settings.plugin_options(key)))
            .filter(|(_, options)| !options.is_empty())
            .collect(),
        quotas: BTreeMap::clone(&desired.quotas),
        queues: queues
            .map(|(name, queue)| (name.to_owned(), queue.clone()))
            .collect(),
        rebalancing: Rebalancing {
            asked: None,
            ..desired.rebalancing
        },
    }
}

/// Fills in the values of secrets. Fails with the first secret that this node cannot decrypt.
pub(crate) fn fill<'a>(vault: &SecretVault, state: &'a mut SavedState) -> Result<(), &'a ItemKey> {
    let items = state.items.iter_mut();
    for secret in items.filter(|item| item.kind == ItemKind::Secret) {
        match vault.value(&secret.name) {
            Some(value) => secret.value = BASE64.encode(&value),
            None => return Err(&secret.name),
        }
    }
    Ok(())
}

/// The commands that create the missing secrets, configs and quotas.
pub(crate) fn items(
    vault: &SecretVault,
    desired: &Desired,
    state: &SavedState,
) -> Result<Vec<Command>, ErrorBody> {
    let mut commands = Vec::new();
    for item in &state.items {
        let item = &set_aside(item).unwrap_or_else(|| item.clone());
        if !desired.items.of(item.kind).contains_key(&item.name) {
            commands.push(put(vault, item)?);
        }
    }
    let quotas = state.quotas.iter();
    let new = quotas.filter(|(namespace, _)| !desired.quotas.contains_key(*namespace));
    commands.extend(new.map(|(namespace, quota)| Command::SetQuota {
        namespace: namespace.clone(),
        quota: *quota,
    }));
    for (name, queue) in &state.queues {
        if desired.trust.settings.queue(name).is_none() {
            commands.push(Command::Trust(TrustCommand::Set(Setting::Queue(
                name.clone(),
                Some(queue.clone()),
            ))));
        }
    }
    commands.extend(
        plugin_options(desired, state)?
            .into_iter()
            .map(|setting| Command::Trust(TrustCommand::Set(setting))),
    );
    if desired.rebalancing == Rebalancing::default() && state.rebalancing != desired.rebalancing {
        commands.push(Command::SetRebalancing(state.rebalancing));
    }
    Ok(commands)
}

/// The options of plugins, unless the cluster has its own.
/// Gives an unchecked file another name. Under its own, the admin's signature would approve it for the service that reads it.
fn set_aside(item: &SavedItem) -> Option<SavedItem> {
    let name = item
        .unchecked
        .then(|| format!("{:.54}.unchecked", item.name.name()))?;
    Some(SavedItem {
        name: ItemKey::new(item.name.namespace(), &name).ok()?,
        labels: BTreeMap::new(),
        ..item.clone()
    })
}

fn plugin_options(desired: &Desired, state: &SavedState) -> Result<Vec<Setting>, ErrorBody> {
    let (settings, mut all) = (&desired.trust.settings, Vec::new());
    let invalid = |why| ErrorBody::new(ErrorCode::Invalid, why);
    for (plugin, options) in state
        .plugin_options
        .iter()
        .filter(|(plugin, _)| settings.plugin_options(plugin).is_empty())
    {
        Plugin::check_options(options).map_err(invalid)?;
        all.push(Setting::PluginOptions(plugin.clone(), options.clone()));
    }
    Ok(all)
}

/// Restores the list of permitted images, after the services, unless the cluster has its own. Returns a note.
pub(crate) async fn restore_images(
    engine: &EngineHandle,
    policy: Option<ImagePolicy>,
    caller: &Caller,
) -> Result<Option<String>, ErrorBody> {
    let desired = engine
        .ask(|engine| engine.desired().clone())
        .await
        .map_err(unanswered)?;
    let Some(policy) = policy.filter(|_| desired.trust.settings.images().is_none()) else {
        return Ok(None);
    };
    let list = Vec::from_iter(policy.in_words()).join(", ");
    if let Some(why) = policy
        .check()
        .err()
        .or_else(|| forbidden_by(&policy, &desired, |_| true).pop())
    {
        return Ok(Some(format!(
            "all images are permitted until you run `dunlin image permit`: the saved list ({list}) does not fit: {why}"
        )));
    }
    propose(
        engine,
        vec![Command::Trust(TrustCommand::Set(Setting::Images(Some(
            policy,
        ))))],
        caller,
    )
    .await?;
    Ok(Some(format!(
        "the saved list of permitted images is in force: {list}"
    )))
}

fn put(vault: &SecretVault, item: &SavedItem) -> Result<Command, ErrorBody> {
    let bad = |why: &dyn std::fmt::Display| {
        let text = format!("{} {} cannot be taken over: {why}", item.kind, item.name);
        ErrorBody::new(ErrorCode::Invalid, text)
    };
    let value = BASE64.decode(item.value.as_bytes()).map_err(|e| bad(&e))?;
    let new = match item.kind {
        ItemKind::Secret => vault
            .seal(&item.name, &value, &BTreeSet::new())
            .map_err(|error| bad(&error))?,
        ItemKind::Config => NewItem {
            stored: value.into(),
            boxes: BTreeMap::new(),
            labels: None,
            existing: None,
        },
    };
    Ok(Command::PutItem {
        kind: item.kind,
        item: item.name.clone(),
        new: NewItem {
            labels: Some(item.labels.clone()),
            ..new
        },
    })
}

/// Replaces the voters of a strict singleton, which may be lost. Returns a note if this cluster has too few nodes.
pub(crate) async fn adapt(
    engine: &EngineHandle,
    saved: &mut SavedService,
) -> Result<Option<String>, ErrorBody> {
    let (service, policy) = (&saved.service, &mut saved.spec.policy);
    if std::mem::take(&mut policy.voters).is_empty() {
        return Ok(None);
    }
    let nodes = engine
        .ask(|engine| engine.reachable().count())
        .await
        .map_err(unanswered)?;
    policy.chooses_voters = nodes >= Standby::LEAST_VOTERS;
    if policy.chooses_voters {
        return Ok(None);
    }
    let mut change = "is not a strict singleton";
    for standby in policy
        .standby
        .values_mut()
        .filter(|standby| standby.failover == Failover::Auto)
    {
        standby.failover = Failover::Ask;
        change = "has 'failover: ask' and is not a strict singleton";
    }
    Ok(Some(format!(
        "{service} {change} now, because voters need three nodes; add them and deploy its file again"
    )))
}

/// The commands that deploy a service without its references to particular nodes, which may be lost.
pub(crate) fn deploy(saved: SavedService) -> [Command; 2] {
    let SavedService {
        service,
        mut spec,
        replicas,
        running,
    } = saved;
    spec.original = None;
    // The restored data has seen it already.
    spec.skip_hook();
    [
        Command::Deploy {
            service: service.clone(),
            spec: Box::new(without_nodes(spec)),
            replicas: Some(replicas),
        },
        Command::SetRunning { service, running },
    ]
}

pub(crate) fn without_nodes(mut spec: ServiceSpec) -> ServiceSpec {
    let constraints = &mut spec.placement.constraints;
    constraints.retain(|constraint| !constraint.is_about_names());
    spec
}

/// Proposes the commands in as many batches as needed.
pub(crate) async fn propose(
    engine: &EngineHandle,
    mut commands: Vec<Command>,
    caller: &Caller,
) -> Result<(), ErrorBody> {
    while !commands.is_empty() {
        // A small item is written twice, and a large one fills a change.
        let mut bytes = 0;
        let fitting = commands.iter().take(MAX_COMMANDS).take_while(|command| {
            if let Command::PutItem { new, .. } = command {
                bytes += new.stored.len();
            }
            bytes <= MAX_CHANGE_BYTES / 8
        });
        let rest = commands.split_off(fitting.count().max(1));
        let proposed = engine.propose(caller, commands).await;
        proposed.map_err(|error| dunlin_base::Failure::from(error).0)?;
        commands = rest;
    }
    Ok(())
}

/// Says how a service comes back differently.
pub(crate) fn differences(
    SavedService { service, spec, .. }: &SavedService,
) -> impl Iterator<Item = String> {
    // Until a plugin runs, it would refuse the rest of the recovery.
    let plugin = spec.policy.plugin.as_ref().map(|_| {
        format!(
            "the plugin {service} is disabled until an admin runs `dunlin plugin enable {service}`"
        )
    });
    // Deploys add constraints on ids by themselves.
    let constraints = spec.placement.constraints.iter();
    let named =
        constraints.filter(|constraint| constraint.key().eq_ignore_ascii_case("node.hostname"));
    let dropped = named.map(move |constraint| {
        format!("{service} no longer has the constraint '{constraint}'; deploy its file again once the nodes are back")
    });
    plugin.into_iter().chain(dropped)
}
