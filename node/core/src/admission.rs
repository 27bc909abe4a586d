//! Decides which changes of users need admission, and makes the checks that need no plugin.
//!
//! The engine's own changes, such as healing and automatic rollbacks, do not pass here.

use std::collections::BTreeMap;

use dunlin_state::desired::{Command, Desired, RolloutChange, Service, mounted_items};
use dunlin_state::model::{ImagePolicy, ImageRef, ItemKey, RegistryLogin, ServiceKey, ServiceSpec};

use crate::schedulers;

/// A service as a command would leave it.
pub struct Planned<'a> {
    pub service: &'a ServiceKey,
    pub spec: &'a ServiceSpec,
    /// The maximum, if it scales automatically.
    pub replicas: u32,
    pub before: Option<&'a Service>,
}

/// The commands that bring a specification or more replicas. Scaling down needs no admission.
pub fn planned<'a>(
    desired: &'a Desired,
    commands: &'a [Command],
) -> impl Iterator<Item = Planned<'a>> {
    commands.iter().filter_map(|command| {
        let (service, spec, replicas) = match command {
            Command::Deploy {
                service,
                spec,
                replicas,
            } => (service, &**spec, *replicas),
            Command::Hold { service, spec, .. } => (service, &**spec, None),
            Command::Scale { service, replicas } => {
                let known = desired
                    .services
                    .get(service)
                    .filter(|known| known.replicas < *replicas)?;
                (service, &*known.spec, Some(*replicas))
            }
            Command::Rollout {
                service, change, ..
            } => {
                let rollout = &*desired.services.get(service)?.rollout;
                let undone = match change {
                    RolloutChange::Rollback { .. } => rollout,
                    RolloutChange::Undo { .. } => rollout.last_update(),
                    _ => return None,
                };
                (service, &*undone.previous.as_ref()?.spec, None)
            }
            _ => return None,
        };
        let before = desired.services.get(service);
        Some(Planned {
            service,
            spec,
            replicas: spec
                .autoscale
                .as_ref()
                .map(|autoscale| autoscale.max)
                .or(replicas)
                .or(before.map(|known| known.replicas))
                .unwrap_or(1),
            before,
        })
    })
}

/// Why the commands are refused whatever the plugins say.
pub fn refusal(desired: &Desired, commands: &[Command]) -> Option<String> {
    let ends_plugin = commands.iter().find_map(|command| {
        let service = match command {
            Command::Remove { service } | Command::SetRunning { service, running: false } | Command::Scale { service, replicas: 0 } => service,
            Command::Deploy { service, spec, replicas } if spec.policy.plugin.is_none() || *replicas == Some(0) => service,
            _ => return None,
        };
        let name = service.name();
        (desired.trust.settings.plugin(name)?.service == *service).then(|| format!("{service} is an enabled plugin, and must keep running as one; run `dunlin plugin disable {name}` first"))
    });
    // The specification of a deploy replaces the present one of a service that it starts.
    let started = commands.iter().filter_map(|command| match command {
        Command::SetRunning {
            service,
            running: true,
        }
        | Command::AskRun { service, .. } => Some((service, &*desired.services.get(service)?.spec)),
        _ => None,
    });
    ends_plugin.or_else(|| {
        desired.trust.settings.images()?;
        let mut specs: BTreeMap<_, _> = started.collect();
        for one in planned(desired, commands) {
            specs.remove(one.service);
        }
        let mut all = planned(desired, commands)
            .map(|one| (one.service, one.spec))
            .chain(specs);
        all.find_map(|(service, spec)| {
            Some(format!("{service}: {}", image_refusal(desired, spec)?))
        })
    })
}

/// An enabled plugin whose code or files the command would change, possibly from another namespace.
pub fn touched_plugin<'a>(desired: &'a Desired, command: &Command) -> Option<&'a ServiceKey> {
    let (Command::PutItem { kind, item, .. } | Command::RemoveItem { kind, item }) = command else {
        return None;
    };
    let is_item = |used: ItemKey| used == *item;
    desired
        .trust
        .settings
        .plugins()
        .map(|one| &one.service)
        .find(|plugin| {
            desired.services.get(*plugin).is_some_and(|known| {
                let pushed = known.spec.containers().filter_map(|spec| {
                    ImageRef::pushed_key(RegistryLogin::EVERYWHERE, &spec.image).ok()
                });
                mounted_items(&known.spec, plugin.namespace(), *kind)
                    .chain(pushed)
                    .any(is_item)
            })
        })
}

/// Why no node starts a replica with this specification.
pub(crate) fn image_refusal(desired: &Desired, spec: &ServiceSpec) -> Option<String> {
    let why = desired.trust.settings.images()?.refusal(spec)?;
    Some(format!("{why}; `dunlin image permit` shows what is"))
}

/// The services that could not heal under this policy, each with the reason.
pub fn forbidden_by(
    policy: &ImagePolicy,
    desired: &Desired,
    sees: impl Fn(&str) -> bool,
) -> Vec<String> {
    let services = desired.services.iter().filter(|(key, service)| {
        sees(key.namespace()) && service.jobs.run.is_none() && !key.is_instance()
    });
    let refusals = services.filter_map(|(key, Service { spec, rollout, .. })| {
        let previous = rollout
            .previous
            .as_ref()
            .filter(|_| !rollout.done && !rollout.is_rollback && spec.job.is_none());
        let why = policy.refusal(spec).or_else(|| {
            Some(policy.refusal(&previous?.spec)? + ", and its unfinished rollout may return to it")
        })?;
        Some(format!("{key}: {why}"))
    });
    refusals.collect()
}

/// The parts of the commands that will have no effect yet.
pub fn warnings(desired: &Desired, commands: &[Command]) -> Vec<String> {
    let warnings = planned(desired, commands).filter_map(|Planned { service, spec, .. }| {
        if let Some(name) = spec
            .policy
            .scheduler
            .as_ref()
            .filter(|_| schedulers::scheduler_of(spec, desired).is_none())
        {
            return Some(format!(
                "{service}: no enabled scheduler is named '{name}', so the auction places it"
            ));
        }
        let (declared, name) = (spec.policy.plugin.as_deref()?, service.name());
        let state = match desired
            .trust
            .settings
            .plugin(name)
            .filter(|approval| approval.service == *service)
        {
            Some(approval) if approval.plugin == *declared => return None,
            Some(_) => "keeps its earlier declaration",
            None => "has no effect",
        };
        Some(format!(
            "the plugin {service} {state} until an admin runs `dunlin plugin enable {name}`"
        ))
    });
    warnings.collect()
}
