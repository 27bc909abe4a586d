//! Derives the instances of templates, one for each site or node.
//!
//! An instance has no specification in the document. Its keys hold only what differs at its site: a scale, a stop, its
//! restarts, the runs of a job, and the version of its template at which a user holds it.

use std::ops::Bound;
use std::sync::Arc;

use super::{Desired, Fleet, Jobs, Previous, Rollout, Service};
use crate::model::NodeId;
use crate::model::{
    INSTANCE_MARK, ItemKey, ItemKind, Per, Preferred, ServiceKey, ServiceSpec, instance_namespace,
    template_namespace,
};

/// A replica follows each restart of its instance, unless its site is away.
const MISSED_RESTARTS: usize = 8;

/// What was written for one instance after the same was last written for its template.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct InstanceState {
    pub replicas: Option<u32>,
    pub running: Option<bool>,
    pub restarts: u32,
    pub hold: Hold,
    pub(super) jobs: Arc<Jobs>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Hold {
    /// `None` while the site follows its template.
    pub version: Option<Previous>,
    pub reason: Option<String>,
    /// Each release begins a new round at the site, so that it tries a failed update again.
    pub releases: u32,
}

/// The entries of an ordered map of services that are instances of this template.
pub(super) fn instances_in<'a, T>(
    all: &'a std::collections::BTreeMap<ServiceKey, T>,
    template: &ServiceKey,
) -> impl Iterator<Item = (&'a ServiceKey, &'a T)> + use<'a, T> {
    let (template, start) = (
        template.clone(),
        format!("{}{INSTANCE_MARK}", template.namespace()),
    );
    let before = ServiceKey::new(start.trim_end_matches('-'), "0")
        .unwrap_or_else(|_too_long| template.clone());
    let end = format!("{start}~");
    let near = all
        .range((Bound::Included(before), Bound::Unbounded))
        .take_while(move |(key, _)| key.namespace() < end.as_str());
    near.filter(move |(key, _)| {
        key.name() == template.name() && key.namespace().starts_with(&start)
    })
}

impl Hold {
    fn apply(&self, instance: &mut Service) {
        let round = instance.rollout.round.saturating_add(self.releases);
        let Some(version) = &self.version else {
            Arc::make_mut(&mut instance.rollout).round = round;
            return;
        };
        (instance.spec, instance.revision) = (Arc::clone(&version.spec), version.revision.clone());
        // As in a rollback, the version needs no turn, window or hook.
        instance.rollout = Arc::new(Rollout {
            is_held: true,
            is_rollback: true,
            done: true,
            reason: self.reason.clone(),
            round,
            ..Rollout::default()
        });
    }
}

impl Service {
    pub fn is_template(&self) -> bool {
        self.spec.policy.per.is_some()
    }
}

impl Desired {
    /// The instances whose run as a job, or whose hook, has failed for the present revision.
    pub fn failed_instances(
        &self,
        template: &ServiceKey,
    ) -> impl Iterator<Item = &ServiceKey> + use<'_> {
        let has_failed = |instance: &Service| {
            instance.has_failed() || instance.next_tries(&instance.spec) != instance.rollout.hooks
        };
        self.instances_of(template)
            .filter(move |(_, instance)| has_failed(instance))
            .map(|(key, _)| key)
    }

    pub fn instances_of(
        &self,
        template: &ServiceKey,
    ) -> impl Iterator<Item = (&ServiceKey, &Service)> + use<'_> {
        instances_in(&self.services, template)
    }

    /// The instances that this node may run.
    pub fn instances_on(&self, node: NodeId) -> impl Iterator<Item = (&ServiceKey, &Service)> {
        self.fleet.host(node).into_iter().flat_map(move |host| {
            self.services.iter().filter_map(move |(key, template)| {
                let place = match template.spec.policy.per? {
                    Per::Site => host.site.as_ref()?,
                    Per::Node => self.fleet.has_its_name(host).then_some(&host.name)?,
                };
                let found = self.services.get_key_value(
                    &ServiceKey::new(&instance_namespace(key.namespace(), place), key.name())
                        .ok()?,
                )?;
                (self.trust.may_run(node, key.namespace()) && host.is_meant_for(&found.1.spec))
                    .then_some(found)
            })
        })
    }

    pub fn has_templates(&self) -> bool {
        self.services.values().any(Service::is_template)
    }

    /// Adds the instances. They share their specifications with those of `earlier` where nothing has changed.
    pub fn add_instances(&mut self, fleet: Arc<Fleet>, earlier: &Self) {
        self.fleet = fleet;
        let mut added = Vec::new();
        for (key, template) in &self.services {
            let Some(per) = template.spec.policy.per else {
                continue;
            };
            let is_same = Arc::ptr_eq(&self.items, &earlier.items)
                && earlier.services.get(key).is_some_and(|known| {
                    (&known.spec, &known.rollout) == (&template.spec, &template.rollout)
                });
            added.extend(self.fleet.places(per).filter_map(|place| {
                let key = ServiceKey::new(&instance_namespace(key.namespace(), place), key.name())
                    .ok()?;
                let known = earlier.services.get(&key);
                let known = known.filter(|_| is_same && self.hold(&key) == earlier.hold(&key));
                Some((
                    key.clone(),
                    self.instance_at(&key, template, (per, place), known)?,
                ))
            }));
        }
        self.services.extend(added);
    }

    fn instance_at(
        &self,
        key: &ServiceKey,
        template: &Service,
        (per, place): (Per, &str),
        known: Option<&Service>,
    ) -> Option<Service> {
        let mut hosts = self
            .fleet
            .at(per, place)
            .filter(|host| self.trust.may_run(host.id, key.namespace()));
        let rollout = &template.rollout;
        let is_reached = rollout.groups.is_empty()
            || hosts
                .clone()
                .any(|host| rollout.groups.iter().any(|group| host.meets(group)));
        let mut instance = self.with_state(key, template);
        // A site outside the groups of a staged update knows nothing of it, so it runs no hook either.
        if let Some(previous) = rollout.previous.clone().filter(|_| !is_reached) {
            (instance.spec, instance.revision, instance.rollout) =
                (previous.spec, previous.revision, Arc::default());
        }
        if let Some(hold) = self.hold(key) {
            hold.apply(&mut instance);
        }
        hosts.find(|host| host.is_meant_for(&instance.spec))?;
        instance.revision = self.revision_at(key, &instance.spec, &instance.revision);
        if let Some(known) = known.filter(|known| {
            known.revision == instance.revision
                && known.rollout.reverted.is_empty()
                && known.rollout.fallback.is_none()
        }) {
            (instance.spec, instance.rollout) =
                (Arc::clone(&known.spec), Arc::clone(&known.rollout));
            return Some(instance);
        }
        let local = |spec: &ServiceSpec| Arc::new(self.spec_at(key, spec, (per, place)));
        let rollout = &instance.rollout;
        instance.spec = local(&instance.spec);
        instance.rollout = Arc::new(Rollout {
            previous: rollout.previous.as_ref().map(|old| Previous {
                spec: local(&old.spec),
                revision: self.revision_at(key, &old.spec, &old.revision),
            }),
            canary: rollout.canary.filter(|_| rollout.groups.is_empty()),
            groups: Vec::new(),
            proven: None,
            before_restarts: rollout.is_restart().then(Arc::default),
            ..Rollout::clone(rollout)
        });
        Some(instance)
    }

    /// A specification of the template, as the instance at this place runs it.
    pub(super) fn spec_at(
        &self,
        key: &ServiceKey,
        spec: &ServiceSpec,
        (per, place): (Per, &str),
    ) -> ServiceSpec {
        let mut spec = self.localised(spec, key.namespace());
        spec.placement
            .constraints
            .splice(0..0, per.constraints(place));
        spec
    }

    /// `None` for a site that was never held or released.
    pub fn hold(&self, instance: &ServiceKey) -> Option<&Hold> {
        let hold = &self.instances.get(instance)?.hold;
        (*hold != Hold::default()).then_some(hold)
    }

    /// The versions of its template that an instance may run: the held one, the newest, and those that it replaces.
    pub fn versions_for(&self, instance: &ServiceKey) -> Vec<Previous> {
        let held = self.hold(instance).and_then(|hold| hold.version.clone());
        let template = self.services.get(&instance.template());
        let known = template.into_iter().flat_map(|template| {
            let newest = Previous {
                spec: Arc::clone(&template.spec),
                revision: template.revision.clone(),
            };
            let Rollout {
                previous, proven, ..
            } = &*template.rollout;
            [Some(newest), proven.clone(), previous.clone()]
        });
        held.into_iter().chain(known.flatten()).collect()
    }

    /// Whether `claimed` names this version of the template, now or before the instance's last restarts.
    pub fn is_version(&self, instance: &ServiceKey, version: &Previous, claimed: &str) -> bool {
        let mut counts = (0..=self.restarts(instance))
            .rev()
            .take(MISSED_RESTARTS + 1);
        counts.any(|count| {
            self.revision_with(count, instance, &version.spec, &version.revision) == claimed
        })
    }

    /// An instance as far as commands need it, which is without its place.
    pub(super) fn bare_instance(&self, key: &ServiceKey) -> Option<Service> {
        let template = self
            .services
            .get(&key.template())
            .filter(|known| known.is_template())?;
        let mut instance = self.with_state(key, template);
        instance.revision = self.revision_at(key, &template.spec, &template.revision);
        Arc::make_mut(&mut instance.spec).policy.per = None;
        Some(instance)
    }

    fn with_state(&self, key: &ServiceKey, template: &Service) -> Service {
        let Some(state) = self.instances.get(key) else {
            return template.clone();
        };
        Service {
            replicas: state.replicas.unwrap_or(template.replicas),
            running: state.running.unwrap_or(template.running),
            jobs: Arc::clone(&state.jobs),
            ..template.clone()
        }
    }

    fn has_item(&self, kind: ItemKind, namespace: &str, name: &str) -> bool {
        ItemKey::new(namespace, name).is_ok_and(|key| self.items.of(kind).contains_key(&key))
    }

    /// A revision of the template, as the claims of this instance name it. A restart replaces the site's replicas, and so
    /// does a secret or config that the site gets for itself. A job does not run again for those.
    pub fn revision_at(&self, instance: &ServiceKey, spec: &ServiceSpec, revision: &str) -> String {
        self.revision_with(self.restarts(instance), instance, spec, revision)
    }

    fn restarts(&self, instance: &ServiceKey) -> u32 {
        self.instances
            .get(instance)
            .map_or(0, |state| state.restarts)
    }

    /// The present name of a known version, if `claimed` was its name before the instance's last restarts.
    pub fn after_restart(&self, instance: &ServiceKey, claimed: &str) -> Option<String> {
        if self.restarts(instance) == 0 {
            return None;
        }
        let mut known = self.versions_for(instance).into_iter();
        let version = known.find(|version| self.is_version(instance, version, claimed))?;
        Some(self.revision_at(instance, &version.spec, &version.revision))
            .filter(|now| now != claimed)
    }

    fn revision_with(
        &self,
        restarts: u32,
        instance: &ServiceKey,
        spec: &ServiceSpec,
        revision: &str,
    ) -> String {
        let own = spec.item_sources().filter(|(kind, name)| {
            spec.job.is_none()
                && self.has_item(
                    *kind,
                    instance.namespace(),
                    ServiceKey::place_of("", name).1,
                )
        });
        let own = Vec::from_iter(own.map(|(kind, name)| format!("{kind}/{name}")));
        if restarts == 0 && own.is_empty() {
            return revision.to_owned();
        }
        blake3::hash(format!("{revision} {restarts} {}", own.join(" ")).as_bytes())
            .to_hex()
            .chars()
            .take(revision.len())
            .collect()
    }

    pub(super) fn localised(&self, spec: &ServiceSpec, namespace: &str) -> ServiceSpec {
        let mut spec = spec.clone();
        self.localise(&mut spec, namespace);
        spec
    }

    /// Points all references of a template's specification to the instance in this namespace.
    fn localise(&self, spec: &mut ServiceSpec, namespace: &str) {
        let template = template_namespace(namespace);
        // The template follows the tag.
        (spec.policy.per, spec.policy.follow_ms) = (None, None);
        let placement = &mut spec.placement;
        let preferred = placement
            .preferences
            .iter_mut()
            .filter_map(|one| match &mut one.of {
                Preferred::Service(other) => Some(other),
                Preferred::Constraint(_) => None,
            });
        let others = preferred
            .chain(&mut placement.affinity)
            .chain(&mut placement.anti_affinity)
            .chain(spec.depends_on.iter_mut().map(|one| &mut one.service))
            .chain(spec.traffic.links.values_mut())
            .chain(spec.traffic.split.iter_mut().map(|one| &mut one.service));
        for other in others.filter(|other| other.namespace() == template) {
            if self.services.get(other).is_none_or(Service::is_template)
                && let Ok(local) = ServiceKey::new(namespace, other.name())
            {
                *other = local;
            }
        }
        for (kind, mounts) in [
            (ItemKind::Secret, &mut spec.secrets),
            (ItemKind::Config, &mut spec.configs),
        ] {
            for mount in mounts {
                let (common, name) = ServiceKey::place_of(template, &mount.source);
                let source = match self.has_item(kind, namespace, name) {
                    true => name.to_owned(),
                    false => format!("{common}/{name}"),
                };
                (mount.target, mount.source) = (mount.target().to_owned(), source);
            }
        }
        for companion in spec.pod.iter_mut().flat_map(|pod| &mut pod.companions) {
            self.localise(&mut companion.spec, namespace);
        }
    }

    /// The secret that a service of this namespace means by a name: the site's own, or else the template's.
    pub fn secret_for(&self, namespace: &str, name: &str) -> Option<ItemKey> {
        let namespace = if self.has_item(ItemKind::Secret, namespace, name) {
            namespace
        } else {
            template_namespace(namespace)
        };
        ItemKey::new(namespace, name).ok()
    }
}
