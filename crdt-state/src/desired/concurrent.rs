//! Versions that have lost against a concurrent write, for the registers whose loss could open a door or lock data away.
//!
//! A specification, and each secret, lists the versions that its writer had seen. A stored
//! version that no such list covers is concurrent. Compaction keeps it until a later write has seen it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::items::{Item, Items, mounted_items};
use super::keys::{Aspect, Key};
use super::register::{Actor, Register, Stamp};
use super::snapshot::{Desired, Service};
use super::variables::VariableKeys;
use crate::model::rules::{CallerRule, Ports};
use crate::model::{
    ContentId, HttpRoute, ItemKey, ItemKind, Keys, ProjectFiles, RuntimeKind, ServiceSpec,
};

/// The most writers that a register of this key lists, and the most concurrent versions that it keeps. `None` if it
/// lists none.
fn most_writers(key: &Key) -> Option<usize> {
    match key {
        Key::Service(_, Aspect::Spec) => Some(8),
        Key::Item(_, item) if super::pieces::is_piece(item) => None,
        Key::Item(ItemKind::Secret, item) if ProjectFiles::project(item).is_some() => Some(64),
        Key::Item(ItemKind::Secret, item) if !VariableKeys::is_key(item) => Some(8),
        _ => None,
    }
}

pub(super) fn is_tracked(key: &Key) -> bool {
    most_writers(key).is_some()
}

/// The list for a new register: the newest stamp of each writer.
pub(super) fn seen(key: &Key, known: impl Iterator<Item = Stamp>) -> Option<Vec<Stamp>> {
    let mut newest = BTreeMap::<Actor, Stamp>::new();
    for stamp in known {
        let entry = newest.entry(stamp.actor).or_insert(stamp);
        *entry = stamp.max(*entry);
    }
    let ordered = BTreeSet::from_iter(newest.into_values());
    Some(ordered.into_iter().rev().take(most_writers(key)?).collect())
}

/// A full list stands for all older writers too.
fn has_seen(register: &Register, stamp: Stamp, most: usize) -> bool {
    let seen = register.seen.as_deref().unwrap_or_default();
    let covers = |own: &Stamp| own.actor == stamp.actor && own.counter >= stamp.counter;
    seen.iter().chain([&register.stamp]).any(covers)
        || seen.len() >= most && seen.iter().all(|own| *own > stamp)
}

/// The versions that are concurrent with `current` and with each other, newest first. A register without a list
/// replaces all others.
pub(super) fn versions<T>(
    key: &Key,
    current: &Register,
    stamps: &BTreeSet<Stamp>,
    read: impl Fn(Stamp) -> Option<(T, Register)>,
) -> Vec<(T, Register)> {
    let mut found: Vec<(T, Register)> = Vec::new();
    let Some(most) = most_writers(key).filter(|_| current.seen.is_some()) else {
        return found;
    };
    for stamp in stamps.range(..current.stamp).rev() {
        let is_seen = has_seen(current, *stamp, most)
            || found.iter().any(|(_, later)| has_seen(later, *stamp, most));
        if found.len() < most && !is_seen {
            found.extend(read(*stamp));
        }
    }
    found
}

/// Whether `one` allows a call that `other` drops. An absent list allows all calls.
fn allows_more<T: PartialEq>(one: Option<&Vec<T>>, other: Option<&Vec<T>>) -> bool {
    other.is_some_and(|other| one.is_none_or(|one| one.iter().any(|rule| !other.contains(rule))))
}

/// Takes the other list if it is a part of this one. Returns whether this one allowed more.
fn narrow<T: PartialEq + Clone>(own: &mut Option<Vec<T>>, other: Option<&Vec<T>>) -> bool {
    let is_wider = allows_more(own.as_ref(), other);
    if is_wider && !allows_more(other, own.as_ref()) {
        *own = other.cloned();
    }
    is_wider
}

/// The callers that a list and a service without a list both admit. Such a service is closed to other namespaces.
fn within(namespace: &str, callers: &[CallerRule]) -> Option<Vec<CallerRule>> {
    let own = callers
        .iter()
        .filter(|rule| rule.reaches_into(namespace, namespace));
    let own = Vec::from_iter(own.map(|rule| CallerRule {
        namespace: rule.namespace.clone().filter(|name| name != "*"),
        ..rule.clone()
    }));
    let admits_all = |rule: &CallerRule| {
        rule.name.is_none() && rule.labels.is_empty() && rule.ports == Ports::ALL
    };
    (own == callers || !own.iter().any(admits_all)).then_some(own)
}

/// A rollback writes the routes that its own side knows, and no merge of objects follows it. So a route of manifests
/// serves only if all versions agree on it. Returns whether their routes or Services differ.
fn keep_common_routes(spec: &mut ServiceSpec, others: &[Arc<ServiceSpec>]) -> bool {
    if !spec.is_of_kubernetes() {
        return false;
    }
    let plain = HttpRoute::as_clients_see_it;
    let mut differ = false;
    for other in others {
        let (theirs, before) = (
            Vec::from_iter(other.traffic.http.iter().map(plain)),
            spec.traffic.http.len(),
        );
        differ |= spec.disputed_endpoint(other).is_some()
            || !spec
                .traffic
                .endpoints
                .keys()
                .eq(other.traffic.endpoints.keys());
        spec.traffic
            .http
            .retain(|route| theirs.contains(&plain(route)));
        differ |= before != theirs.len() || before != spec.traffic.http.len();
    }
    differ
}

/// Gives the service the tighter `callers` and `egress` of concurrent specifications. They are not part of its revision.
pub(super) fn keep_rules(service: &mut Service, namespace: &str, others: &[Arc<ServiceSpec>]) {
    if others.is_empty() {
        return;
    }
    let lacks_list = |one: &Arc<ServiceSpec>| one.traffic.callers.is_none();
    let has_no_list = lacks_list(&service.spec) || others.iter().any(lacks_list);
    let callers = |one: &ServiceSpec| match &one.traffic.callers {
        Some(list) if has_no_list => within(namespace, list),
        list => list.clone(),
    };
    let mut spec = ServiceSpec::clone(&service.spec);
    spec.traffic.callers = callers(&service.spec);
    let mut is_wider = spec.traffic.callers != service.spec.traffic.callers;
    for other in others {
        is_wider |= narrow(&mut spec.traffic.callers, callers(other).as_ref());
        is_wider |= narrow(&mut spec.traffic.egress, other.traffic.egress.as_ref());
    }
    is_wider |= keep_common_routes(&mut spec, others);
    if !is_wider {
        return;
    }
    Arc::make_mut(&mut service.rollout).has_concurrent_rules = true;
    // Rules hold only in a container's own network.
    let mode = spec
        .container
        .as_ref()
        .and_then(|options| options.network_mode.as_ref());
    if mode.is_none() && spec.runtime != RuntimeKind::Process && !spec.image.is_empty() {
        service.spec = Arc::new(spec);
    }
}

impl Desired {
    /// The secrets that several nodes have written at the same time, and that a service or a claim uses. The value that has
    /// lost may be the password of a database, or the replacement for a leaked key.
    pub fn disputed_secrets(&self) -> impl Iterator<Item = &ItemKey> {
        let is_used = |secret: &&ItemKey| {
            let item = self.items.secrets.get(*secret);
            item.is_some_and(|item| item.labels.contains_key(Keys::VOLUMES_LABEL))
                || self.services.iter().any(|(key, service)| {
                    mounted_items(&service.spec, key.namespace(), ItemKind::Secret)
                        .any(|used| used == **secret)
                })
        };
        let all = self.items.concurrent.keys();
        all.filter(|secret| ProjectFiles::project(secret).is_none())
            .filter(is_used)
    }
}

impl Items {
    /// The version of a secret that is in force, and then the concurrent ones.
    pub fn versions(&self, secret: &ItemKey) -> Vec<&Arc<Item>> {
        let current = self.secrets.get(secret);
        let others = self.concurrent.get(secret).into_iter().flatten();
        let others = others.filter(|other| Some(*other) != current);
        current.into_iter().chain(others).collect()
    }

    /// Changes with every write of a secret, and when a concurrent write arrives. Empty if there is no such secret.
    pub fn basis(&self, files: &ItemKey) -> String {
        let versions = self.versions(files).into_iter();
        match &Vec::from_iter(versions.map(|item| item.content.to_string()))[..] {
            [] => String::new(),
            [only] => only.clone(),
            all => ContentId::of(all.concat().as_bytes()).to_string(),
        }
    }

    /// The secrets with the objects of projects that several nodes have written at the same time.
    pub fn unmerged(&self) -> impl Iterator<Item = &ItemKey> {
        let is_first = |item: &Arc<Item>| {
            let label = item.labels.get(ProjectFiles::OBJECTS_LABEL);
            label.is_some_and(|label| label == ProjectFiles::FIRST_PART)
        };
        let all = self.concurrent.iter();
        all.filter_map(move |(key, others)| others.iter().any(is_first).then_some(key))
    }
}
