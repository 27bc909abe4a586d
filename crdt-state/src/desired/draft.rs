//! Turns commands into register writes.
//!
//! The commands of one proposal are applied in order to a working copy of the snapshot. The first refused command
//! aborts the proposal without any effect.

mod checks;
mod ended;
mod holds;
mod instances;
mod items;
mod jobs;
mod queues;
mod rollouts;
mod trust;
mod voters;
mod windows;

use std::borrow::Cow;
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use self::checks::check_replicas;
use super::command::{Command, RolloutChange};
use super::hosts::HostIndex;
use super::in_place;
use super::keys::{Aspect, Key, NodeAspect};
use super::published::PublishedPorts;
use super::quotas;
use super::rejection::{Rejection, similar};
use super::snapshot::{Desired, Service};
use super::validate::{check_labels, check_new_routes, check_spec};
use super::value::{PORTS, SpecValue, Value as _};
use super::vips::{MAX_SETTLED, free};
use crate::model::{
    Availability, Mode, NodeId, PortRange, Quota, ServiceKey, ServiceSpec, VipIndex, check_label,
};

/// Maximum number of services in a cluster: ten times the design size of 1,000 nodes with one service each.
pub const MAX_SERVICES: usize = 10_000;

/// Maximum number of commands in one proposal. A Compose file with more services needs several requests.
pub const MAX_COMMANDS: usize = 1_000;

/// The registers that a proposal writes; a null value is a tombstone.
pub(super) type Writes = BTreeMap<Key, serde_json::Value>;

/// Checks all commands and returns the writes, which are empty if the commands change nothing. `is_confined` says whether
/// this node's role is limited to namespaces.
pub(super) fn draft(
    current: &Desired,
    commands: &[Command],
    is_confined: bool,
) -> Result<Writes, Rejection> {
    let mut draft = Draft::of(current, commands, is_confined)?;
    // A service may depend on one that comes later in the same file.
    for command in commands {
        draft.check_dependencies(command)?;
    }
    if !draft.writes.is_empty() {
        draft.number_services();
    }
    Ok(draft.writes)
}

/// The desired state after these commands, except for the virtual addresses of new services.
///
/// # Errors
/// When a command would be refused.
pub fn preview(current: &Desired, commands: &[Command]) -> Result<Desired, Rejection> {
    let mut desired = Draft::of(current, commands, false)?.desired;
    desired.add_instances(Arc::clone(&current.fleet), current);
    let runs = current
        .services
        .iter()
        .filter(|(key, service)| key.is_instance() && service.jobs.run.is_some());
    desired
        .services
        .extend(runs.map(|(key, run)| (key.clone(), run.clone())));
    Ok(desired)
}

pub(super) struct Draft {
    pub(super) desired: Desired,
    pub(super) writes: Writes,
    is_confined: bool,
    /// Services for which the current revision counts as proven, for rollbacks.
    proven: BTreeSet<ServiceKey>,
    respecified: BTreeSet<ServiceKey>,
    /// Services whose last update was still on its way to all replicas when this proposal replaced it.
    overtaken: BTreeSet<ServiceKey>,
    /// Services whose last release had failed and could not go back when this proposal replaced it.
    after_failure: BTreeSet<ServiceKey>,
    /// Services that keep their running replicas regardless of the next specification.
    runs_on: BTreeSet<ServiceKey>,
    /// Built when the first route is checked.
    pub(super) hosts: OnceCell<HostIndex>,
    /// Built when the first port is checked.
    ports: OnceCell<PublishedPorts>,
}

impl Draft {
    /// A copy of the current state with all commands applied.
    fn of(current: &Desired, commands: &[Command], is_confined: bool) -> Result<Self, Rejection> {
        let asked = commands.iter();
        let count = asked
            .filter(|c| {
                !matches!(
                    c,
                    Command::Proven { .. }
                        | Command::RunsOn { .. }
                        | Command::Restores
                        | Command::PartOf(_)
                        | Command::Rollout {
                            change: RolloutChange::Join(_) | RolloutChange::Accept,
                            ..
                        }
                )
            })
            .count();
        if count > MAX_COMMANDS {
            return Err(Rejection::TooManyCommands {
                count,
                max: MAX_COMMANDS,
            });
        }
        let mut draft = Self {
            desired: instances::working_copy(current, commands),
            writes: Writes::new(),
            is_confined,
            proven: BTreeSet::new(),
            respecified: BTreeSet::new(),
            overtaken: BTreeSet::new(),
            after_failure: BTreeSet::new(),
            runs_on: BTreeSet::new(),
            hosts: OnceCell::new(),
            ports: OnceCell::new(),
        };
        let before = commands
            .iter()
            .filter_map(Command::service)
            .any(ServiceKey::is_instance)
            .then(|| draft.desired.clone());
        for command in commands {
            draft.check_instance(command)?;
            draft.run(command)?;
            draft.overrule_sites(command, commands);
        }
        quotas::check(before.as_ref().unwrap_or(current), &draft.desired, commands)?;
        draft.fold_instances();
        Ok(draft)
    }

    fn run(&mut self, command: &Command) -> Result<(), Rejection> {
        match command {
            Command::Deploy {
                service,
                spec,
                replicas,
            } => {
                if spec.policy.sealed.is_some() {
                    return Err(Rejection::Sealed(service.clone()));
                }
                jobs::check_name(service, spec)?;
                self.check_queue_of(service, spec)?;
                check_new_routes(&spec.traffic.http).map_err(|fault| Rejection::InvalidSpec {
                    service: service.clone(),
                    fault,
                })?;
                let spec = self.with_restarts(service, spec);
                let spec = self.without_taken_hosts(service, spec);
                let spec = self.revise(service, spec);
                self.specify(service, &spec, *replicas)
            }
            Command::Restores | Command::PartOf(_) => Ok(()),
            Command::RunsOn { service } => {
                self.runs_on.insert(service.clone());
                Ok(())
            }
            Command::Scale { service, replicas } => self.scale(service, *replicas),
            Command::Rollout {
                service,
                revision,
                change,
            } => self.rollout(service, revision.as_deref(), change),
            Command::Proven { service } => {
                self.proven.insert(service.clone());
                Ok(())
            }
            Command::AskRun { service, run, ask } => self.ask_run(service, run, ask),
            Command::CancelRun { service, run } => self.cancel_run(service, run),
            Command::RecordRuns { service, record } => self.record_runs(service, record),
            Command::RecordEnds { service, ended } => self.record_ends(service, ended),
            Command::SetRunning { service, running } => self.set_running(service, *running),
            Command::Remove { service } => self.remove(service),
            Command::RestartInstance { service } => self.restart_instance(service),
            Command::Hold {
                service,
                spec,
                reason,
            } => self.hold(service, spec, reason),
            Command::Release { service } => self.release(service),
            Command::SetAvailability { node, availability } => {
                self.set_availability(*node, *availability);
                Ok(())
            }
            Command::SetLabels { node, labels } => self.set_labels(*node, labels),
            Command::SetWindows { node, windows } => self.set_windows(*node, windows),
            Command::SetQuota { namespace, quota } => self.set_quota(namespace, quota),
            Command::SetRebalancing(new) => {
                self.set_rebalancing(*new);
                Ok(())
            }
            Command::PutItem { kind, item, new } => self.put_item(*kind, item, new),
            Command::RemoveItem { kind, item } => self.remove_item(*kind, item),
            Command::Trust(command) => self.trust(command),
        }
    }

    /// Keeps the number of restarts that were requested since the last deploy: a file does not contain it. A job
    /// that has failed gets one more, so that it runs again.
    fn with_restarts<'a>(&self, key: &ServiceKey, spec: &'a ServiceSpec) -> Cow<'a, ServiceSpec> {
        let known = self.desired.services.get(key);
        let asked = known.map_or(0, |service| {
            let again = u32::from(service.has_failed());
            service.spec.restarts.saturating_add(again)
        });
        if spec.restarts >= asked {
            return Cow::Borrowed(spec);
        }
        Cow::Owned(ServiceSpec {
            restarts: asked,
            ..spec.clone()
        })
    }

    /// Keeps the service's revision if its replicas do not have to be replaced.
    fn revise<'a>(&self, key: &ServiceKey, spec: Cow<'a, ServiceSpec>) -> Cow<'a, ServiceSpec> {
        match self.desired.services.get(key) {
            Some(known) if *known.spec != *spec => {
                let runs_on = self.runs_on.contains(key);
                Cow::Owned(in_place::revise(&known.spec, spec.into_owned(), runs_on))
            }
            Some(_) | None => spec,
        }
    }

    /// Sets the service's specification. User input gets further checks before this call; they are not made here,
    /// because a rollback must not fail on a rule that was added later.
    fn specify(
        &mut self,
        key: &ServiceKey,
        spec: &ServiceSpec,
        replicas: Option<u32>,
    ) -> Result<(), Rejection> {
        check_spec(spec)
            .and_then(|()| voters::check_chosen(spec))
            .map_err(|fault| Rejection::InvalidSpec {
                service: key.clone(),
                fault,
            })?;
        check_replicas(key, replicas.unwrap_or(1))?;
        self.check_published(key, spec)?;
        self.check_hosts(key, spec)?;
        self.note_hosts(key, spec);
        if let Some(ports) = self.ports.get_mut() {
            ports.add(key, spec);
        }
        let Some(service) = self.desired.services.get_mut(key) else {
            return self.create(key, spec, replicas.unwrap_or(1));
        };
        voters::check(key, service, spec)?;
        if !same_but_image(&service.spec, spec) || service.rollout.has_concurrent_rules {
            let value = spec_json(spec);
            self.writes
                .insert(Key::Service(key.clone(), Aspect::Spec), value);
        }
        if service.spec.image != spec.image {
            let value = json(&spec.image);
            self.writes
                .insert(Key::Service(key.clone(), Aspect::Image), value);
        }
        // An autoscaled service keeps its replica count across deploys.
        let followed = service.spec.autoscale.is_some() && spec.autoscale.is_some();
        let replicas = replicas.filter(|_| !followed);
        let revision = revision_of(spec);
        if *service.spec == *spec || revision == service.revision {
            self.respecify(key, spec);
        } else {
            self.begin_rollout(key, spec, revision);
        }
        match replicas {
            Some(replicas) => self.scale_to(key, replicas),
            None => Ok(()),
        }
    }

    /// A new service writes every aspect, so that it inherits no leftover registers from an earlier service of the same
    /// name.
    fn create(
        &mut self,
        key: &ServiceKey,
        spec: &ServiceSpec,
        replicas: u32,
    ) -> Result<(), Rejection> {
        if self.desired.services.len() >= MAX_SERVICES {
            return Err(Rejection::TooManyServices { max: MAX_SERVICES });
        }
        let values = [
            (Aspect::Spec, spec_json(spec)),
            (Aspect::Image, json(&spec.image)),
            (Aspect::Scale, json(&replicas)),
            (Aspect::Run, json(&true)),
        ];
        for (aspect, value) in values {
            self.writes.insert(Key::Service(key.clone(), aspect), value);
        }
        if spec.policy.per.is_some() {
            // Its stamp voids the runs that instances of an earlier template have recorded.
            self.writes.insert(
                Key::Service(key.clone(), Aspect::Jobs),
                serde_json::json!({}),
            );
        }
        let service = Service {
            spec: Arc::new(spec.clone()),
            revision: revision_of(spec),
            replicas,
            running: true,
            rollout: Arc::default(),
            jobs: Arc::default(),
        };
        self.respecified.insert(key.clone());
        self.desired.services.insert(key.clone(), service);
        Ok(())
    }

    fn scale(&mut self, key: &ServiceKey, replicas: u32) -> Result<(), Rejection> {
        if self.existing(key)?.spec.mode == Mode::Global {
            return Err(Rejection::GlobalHasNoScale(key.clone()));
        }
        if self.existing(key)?.spec.job.is_some() {
            return Err(Rejection::JobHasNoScale(key.clone()));
        }
        if let Some(autoscale) = self.existing(key)?.spec.autoscale.as_deref() {
            return Err(Rejection::FollowsLoad {
                service: key.clone(),
                min: autoscale.min,
                max: autoscale.max,
            });
        }
        self.scale_to(key, replicas)
    }

    fn scale_to(&mut self, key: &ServiceKey, replicas: u32) -> Result<(), Rejection> {
        check_replicas(key, replicas)?;
        let service = self.existing(key)?;
        if service.replicas != replicas {
            service.replicas = replicas;
            let value = json(&replicas);
            self.writes
                .insert(Key::Service(key.clone(), Aspect::Scale), value);
            self.forget_ends(key, replicas);
        }
        Ok(())
    }

    fn set_running(&mut self, key: &ServiceKey, running: bool) -> Result<(), Rejection> {
        let service = self.existing(key)?;
        let has_changed = std::mem::replace(&mut service.running, running) != running;
        // A start repeats a failed hook, also that of a service that runs.
        let hooks = service.next_tries(&service.spec);
        if running && hooks != service.rollout.hooks && !key.is_instance() {
            Arc::make_mut(&mut service.rollout).hooks = hooks;
            self.write_rollout(key);
        }
        if has_changed {
            let value = json(&running);
            self.writes
                .insert(Key::Service(key.clone(), Aspect::Run), value);
            self.forget_ends(key, 0);
        }
        Ok(())
    }

    fn remove(&mut self, key: &ServiceKey) -> Result<(), Rejection> {
        let old = self.existing(key)?;
        let is_unfinished =
            old.is_job() && !old.is_template() && !old.jobs.has_succeeded(&old.revision);
        self.drop_asks(key);
        self.drop_holds(key);
        self.desired.services.remove(key);
        for aspect in Aspect::ALL
            .into_iter()
            .filter(|aspect| !matches!(aspect, Aspect::Restarts | Aspect::Hold))
        {
            let key = Key::Service(key.clone(), aspect);
            self.writes.insert(key, serde_json::Value::Null);
        }
        if is_unfinished {
            let record = serde_json::json!({ "unfinished": true });
            self.writes
                .insert(Key::Service(key.clone(), Aspect::Jobs), record);
        }
        Ok(())
    }

    /// Writes the virtual addresses of new services, and of those that had to move because of a
    /// concurrent change.
    fn number_services(&mut self) {
        let Desired { services, vips, .. } = &self.desired;
        // Both maps are sorted, so one pass finds their differences.
        let mut numbered = vips.iter().peekable();
        let (mut new, mut gone) = (Vec::new(), Vec::new());
        for service in services.keys() {
            while let Some((old, _)) = numbered.next_if(|(old, _)| *old < service) {
                gone.push(old);
            }
            if numbered.next_if(|(old, _)| *old == service).is_none() {
                new.push(service);
            }
        }
        gone.extend(numbered.map(|(old, _)| old));
        let moved = vips.iter().filter(|(_, assigned)| !assigned.written);
        let moved = moved.filter(|(service, _)| services.contains_key(*service));
        for (service, assigned) in moved.take(MAX_SETTLED) {
            let index = json(&assigned.index);
            self.writes.insert(Key::Vip(service.clone()), index);
        }
        if !new.is_empty() {
            let gone: BTreeSet<&ServiceKey> = gone.iter().copied().collect();
            let kept = vips.iter().filter(|(service, _)| !gone.contains(service));
            let mut taken: BTreeSet<VipIndex> = kept.map(|(_, assigned)| assigned.index).collect();
            for service in new {
                if let Some(index) = free(service, &taken) {
                    taken.insert(index);
                    self.writes.insert(Key::Vip(service.clone()), json(&index));
                }
            }
        }
        for service in gone {
            self.writes
                .insert(Key::Vip(service.clone()), serde_json::Value::Null);
        }
    }

    fn set_availability(&mut self, node: NodeId, availability: Availability) {
        let intent = self.desired.nodes.entry(node).or_default();
        if intent.availability == availability {
            return;
        }
        intent.availability = availability;
        // Store the default as a tombstone, which is eventually purged.
        let value = match availability {
            Availability::Active => serde_json::Value::Null,
            Availability::Cordoned | Availability::Drained => json(&availability),
        };
        self.writes
            .insert(Key::Node(node, NodeAspect::Availability), value);
    }

    fn set_labels(
        &mut self,
        node: NodeId,
        labels: &BTreeMap<String, String>,
    ) -> Result<(), Rejection> {
        check_labels(labels.iter()).map_err(|fault| Rejection::InvalidLabels { node, fault })?;
        let intent = self.desired.nodes.entry(node).or_default();
        if intent.labels == *labels {
            return Ok(());
        }
        intent.labels.clone_from(labels);
        let value = if labels.is_empty() {
            serde_json::Value::Null
        } else {
            json(labels)
        };
        self.writes
            .insert(Key::Node(node, NodeAspect::Labels), value);
        Ok(())
    }

    fn set_quota(&mut self, namespace: &str, quota: &Quota) -> Result<(), Rejection> {
        if let Err(fault) = check_label("namespace", namespace) {
            return Err(Rejection::BadNamespace(fault.to_string()));
        }
        if namespace.contains(crate::model::INSTANCE_MARK) {
            return Err(Rejection::BadNamespace(
                "each site has its project's quota; set it there".to_owned(),
            ));
        }
        let known = self
            .desired
            .quotas
            .get(namespace)
            .copied()
            .unwrap_or_default();
        if known == *quota {
            return Ok(());
        }
        let quotas = Arc::make_mut(&mut self.desired.quotas);
        let value = match quota.is_none() {
            true => {
                quotas.remove(namespace);
                serde_json::Value::Null
            }
            false => {
                quotas.insert(namespace.to_owned(), *quota);
                json(quota)
            }
        };
        self.writes.insert(Key::Quota(namespace.to_owned()), value);
        Ok(())
    }

    fn existing(&mut self, key: &ServiceKey) -> Result<&mut Service, Rejection> {
        let Desired { services, .. } = &mut self.desired;
        // Search for similar names first: the mutable borrow below would prevent it.
        let near = match services.contains_key(key) {
            true => Vec::new(),
            false => similar(key, services.keys()),
        };
        services
            .get_mut(key)
            .ok_or_else(|| Rejection::NoSuchService {
                service: key.clone(),
                similar: near,
            })
    }
}

/// The revision of a specification, as the table will derive it once it is written.
pub fn revision_of(spec: &ServiceSpec) -> String {
    let value = SpecValue::read(spec_json(spec));
    value.map_or_else(|_| String::new(), |v| v.service(None, 1, true).revision)
}

pub(super) fn same_but_image(a: &ServiceSpec, b: &ServiceSpec) -> bool {
    if a.image == b.image {
        return a == b;
    }
    let mut with_image = a.clone();
    b.image.clone_into(&mut with_image.image);
    with_image == *b
}

/// A specification as it is stored.
pub(super) fn spec_json(spec: &ServiceSpec) -> serde_json::Value {
    let mut fields = plain_fields(spec);
    if let Some(original) = &spec.original {
        in_place::store(&mut fields, original);
    }
    fields.into()
}

/// The fields of a specification that differ from their defaults. This keeps registers small, and a field added by a
/// newer release does not change the text, and thus the revision, of specifications that do not use it.
pub(super) fn plain_fields(spec: &ServiceSpec) -> serde_json::Map<String, serde_json::Value> {
    let mut fields = match json(spec) {
        serde_json::Value::Object(fields) => fields,
        _ => serde_json::Map::new(),
    };
    let default = json(&ServiceSpec::default());
    fields.retain(|name, value| default.get(name) != Some(value));
    if spec.has_many_ports() {
        fields.insert(PORTS.to_owned(), json(&PortRange::fold(&spec.ports)));
    }
    fields
}

/// Our own values are structs, strings, numbers and maps with text keys, which always serialize.
pub(super) fn json(value: &impl serde::Serialize) -> serde_json::Value {
    serde_json::to_value(value).unwrap_or_default()
}
