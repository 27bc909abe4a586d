//! Commands about templates and their instances.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Draft, json};
use crate::desired::instances::instances_in;
use crate::desired::keys::Key;
use crate::desired::{Aspect, Command, Desired, Rejection, Service};
use crate::model::{
    INSTANCE_MARK, MAX_TEMPLATE_NAMESPACE, Mode, Per, ServiceKey, ServiceSpec, template_namespace,
};

pub(super) fn refused(service: &ServiceKey, why: impl Into<String>) -> Result<(), Rejection> {
    Err(Rejection::PerSite {
        service: service.clone(),
        why: why.into(),
    })
}

impl Draft {
    /// Refuses what only the other of template and instance can do.
    pub(super) fn check_instance(&self, command: &Command) -> Result<(), Rejection> {
        match command {
            Command::Deploy { service, .. }
            | Command::Rollout { service, .. }
            | Command::Remove { service }
                if service.is_instance() =>
            {
                refused(
                    service,
                    format!(
                        "'{INSTANCE_MARK}' marks the instance at a site, which follows {}. Change that service; an instance takes only `dunlin stop`, `start`, `scale`, `restart`, `rollback`, `rollout pause` and `rollout resume`",
                        service.template()
                    ),
                )
            }
            Command::AskRun { service, .. }
                if self
                    .desired
                    .services
                    .get(service)
                    .is_some_and(Service::is_template) =>
            {
                refused(
                    service,
                    format!(
                        "each site runs it by itself. Name the site: {}{INSTANCE_MARK}SITE/{}",
                        service.namespace(),
                        service.name()
                    ),
                )
            }
            Command::Deploy { service, spec, .. } => self.check_template(service, spec),
            _ => Ok(()),
        }
    }

    pub(super) fn check_template(
        &self,
        key: &ServiceKey,
        spec: &ServiceSpec,
    ) -> Result<(), Rejection> {
        let known = self.desired.services.get(key).map(|known| &known.spec);
        let accepted = known
            .map(|known| known.unknown_templates(key))
            .unwrap_or_default();
        if let Some(template) = spec
            .unknown_templates(key)
            .into_iter()
            .find(|one| !accepted.contains(one))
        {
            return Err(Rejection::UnknownTemplate {
                service: key.clone(),
                template: template.chars().take(80).collect(),
            });
        }
        if known.is_some_and(|known| known.policy.per != spec.policy.per) {
            return refused(
                key,
                "'x-dunlin.per' cannot change, since the new replicas would not have the data of the old ones. Deploy the project under another name, or remove it first",
            );
        }
        if spec.policy.per.is_none() {
            return Ok(());
        }
        if key.namespace().len() > MAX_TEMPLATE_NAMESPACE
            || key
                .namespace()
                .ends_with(INSTANCE_MARK.trim_end_matches('-'))
        {
            return refused(
                key,
                format!(
                    "a project for each site needs a name of at most {MAX_TEMPLATE_NAMESPACE} characters that does not end with '--at'"
                ),
            );
        }
        if spec.policy.is_strict() || spec.policy.chooses_voters {
            return refused(
                key,
                "a site has no voters of its own, so it can have neither 'failover: auto' nor a strict singleton. Use 'failover: ask', and `dunlin volume promote` at the site",
            );
        }
        if spec.policy.plugin.is_some()
            || spec.policy.scheduler.is_some()
            || spec.policy.backup_before_update
        {
            return refused(
                key,
                "a project for each site can have no plugin, scheduler or backup before updates, since a site updates while others are away",
            );
        }
        Self::check_data(key, spec)
    }

    fn check_data(key: &ServiceKey, spec: &ServiceSpec) -> Result<(), Rejection> {
        let may_move = spec.policy.per == Some(Per::Site) && spec.mode != Mode::Global;
        let mut files = spec.containers().flat_map(ServiceSpec::host_files);
        if let Some(mount) = files.find(|mount| may_move && !mount.read_only) {
            return refused(
                key,
                format!(
                    "another host of the site would start it without the files in {}. Use a volume, 'mode: global' or 'per: node'",
                    mount.source
                ),
            );
        }
        match spec
            .containers()
            .flat_map(|one| &one.volumes)
            .find(|mount| !mount.kind().is_bind() && mount.source.contains('/'))
        {
            Some(mount) => refused(
                key,
                format!(
                    "all sites would share the external volume {}. Declare it without 'external' and 'name'",
                    mount.source
                ),
            ),
            None => Ok(()),
        }
    }

    pub(super) fn restart_instance(&mut self, key: &ServiceKey) -> Result<(), Rejection> {
        self.existing(key)?;
        if !key.is_instance() {
            return refused(key, "it is not the instance at a site");
        }
        let state = Arc::make_mut(&mut self.desired.instances)
            .entry(key.clone())
            .or_default();
        state.restarts = state.restarts.wrapping_add(1);
        self.writes.insert(
            Key::Service(key.clone(), Aspect::Restarts),
            json(&state.restarts),
        );
        Ok(())
    }

    /// A stop, start or scale of the template applies to all sites, so it is written also where it changes nothing here: an
    /// offline site may have said otherwise. The start that comes with a deploy does not apply to them, since a site may
    /// have stopped its instance to restore its data.
    pub(super) fn overrule_sites(&mut self, command: &Command, all: &[Command]) {
        let known = command
            .service()
            .and_then(|key| self.desired.services.get_key_value(key));
        let Some((key, _)) = known.filter(|(_, service)| service.is_template()) else {
            return;
        };
        let states = || instances_in(&self.desired.instances, key).map(|(_, state)| state);
        let is_deployed = || {
            all.iter()
                .any(|other| matches!(other, Command::Deploy { service, .. } if service == key))
        };
        let (aspect, value) = match command {
            Command::Scale { replicas, .. } => (Aspect::Scale, json(replicas)),
            Command::SetRunning { running, .. } => {
                let differs = states().any(|state| state.running == Some(!running));
                // The write would cancel requested runs, and repeat the slots that have done their work.
                let is_idle = states()
                    .all(|state| state.jobs.asks.is_empty() && state.jobs.ended.slots.is_empty());
                let applies = match is_deployed() {
                    true => differs && !running,
                    false => differs || is_idle,
                };
                if !applies {
                    return;
                }
                (Aspect::Run, json(running))
            }
            _ => return,
        };
        self.writes.insert(Key::Service(key.clone(), aspect), value);
    }

    /// Takes the instances out of the services again, and keeps what the commands have changed in them.
    pub(super) fn fold_instances(&mut self) {
        for (key, service) in self
            .desired
            .services
            .extract_if(.., |key, _| key.is_instance())
        {
            let state = Arc::make_mut(&mut self.desired.instances)
                .entry(key)
                .or_default();
            (state.replicas, state.running, state.jobs) =
                (Some(service.replicas), Some(service.running), service.jobs);
        }
    }
}

/// The written services of `current`, and the instances in the namespaces that the commands name.
pub(super) fn working_copy(current: &Desired, commands: &[Command]) -> Desired {
    let mut desired = current.clone();
    desired.services.retain(|key, _| !key.is_instance());
    let named = commands
        .iter()
        .filter_map(Command::service)
        .filter(|key| key.is_instance());
    for namespace in BTreeSet::from_iter(named.map(ServiceKey::namespace)) {
        let template = template_namespace(namespace);
        let keys = current
            .services
            .keys()
            .filter(|key| key.namespace() == template)
            .filter_map(|key| ServiceKey::new(namespace, key.name()).ok());
        desired
            .services
            .extend(keys.filter_map(|key| Some((key.clone(), current.bare_instance(&key)?))));
    }
    desired
}
