//! Keeps services that share a network stack where their data is.
//!
//! A *guest* joins the namespaces of its *owner*, as with `network_mode: service:vpn`, and follows it by an affinity.
//! So an owner without data of its own must follow the data of its guests. That concerns only owners with one replica:
//! the guests of a larger service find one of its replicas, or wait.

use std::collections::BTreeMap;

use dunlin_state::desired::{Desired, Service};
use dunlin_state::model::{Mode, NodeId, ServiceKey, ServiceSpec, Slot, VolumeKind, VolumeMount};

use super::{Elsewhere, binding, slot_id};
use crate::cluster::Cluster;

/// The longest chain of services that join each other. It also ends a cycle.
const MAX_DEPTH: usize = 8;

/// The guests of each owner, also those that join it through another guest.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Stacks(BTreeMap<ServiceKey, BTreeMap<ServiceKey, Service>>);

impl Stacks {
    pub(crate) fn of(desired: &Desired) -> Self {
        let mut stacks = Self::default();
        for (key, guest) in desired.services.iter() {
            let step = |(key, service): &(ServiceKey, &Service)| {
                let owner = joined(key, &service.spec).next()?;
                let known = desired.services.get(&owner)?;
                Some((owner, known))
            };
            if !is_member(guest) || joined(key, &guest.spec).next().is_none() {
                continue;
            }
            let chain = std::iter::successors(Some((key.clone(), guest)), step);
            if let Some((owner, known)) = chain.take(MAX_DEPTH).skip(1).last()
                && is_member(known)
                && known.most_replicas().max(known.replicas) == 1
            {
                stacks
                    .0
                    .entry(owner)
                    .or_default()
                    .insert(key.clone(), guest.clone());
            }
        }
        stacks
    }

    pub(crate) fn owners(&self) -> impl Iterator<Item = &ServiceKey> {
        self.0.keys()
    }

    pub(super) fn has_guests(&self, service: &ServiceKey) -> bool {
        self.0.contains_key(service)
    }

    /// The owner and the guests of the stack that a service is in.
    pub(crate) fn members(&self, service: &ServiceKey) -> impl Iterator<Item = &ServiceKey> {
        let stack = (self.0.iter())
            .find(|(owner, guests)| *owner == service || guests.contains_key(service));
        stack
            .into_iter()
            .flat_map(|(owner, guests)| guests.keys().chain([owner]))
    }

    /// The guests' data that places an owner. If it is on several nodes, the owner may run on any of them.
    pub(super) fn anchors(
        &self,
        cluster: &Cluster,
        owner: &ServiceKey,
        spec: &ServiceSpec,
    ) -> Vec<Elsewhere> {
        let guests = self
            .0
            .get(owner)
            .filter(|_| data(cluster, owner, spec).next().is_none());
        let mut ranked: BTreeMap<_, Vec<Elsewhere>> = BTreeMap::new();
        for (key, guest) in guests.into_iter().flatten() {
            for found in data(cluster, key, &guest.spec) {
                let is_idle = guest.wanted_replicas() == 0;
                let is_lost = !cluster.health(found.node).holds_claims();
                // Many images declare a volume that their users do not need.
                let is_anonymous = found.volume.kind() == VolumeKind::Anonymous;
                if !(is_idle && is_lost) {
                    ranked
                        .entry((is_idle, is_anonymous, is_lost))
                        .or_default()
                        .push(found);
                }
            }
        }
        ranked.into_values().next().unwrap_or_default()
    }

    /// The guests' data that keeps an owner off this node.
    pub(crate) fn lacks(
        &self,
        cluster: &Cluster,
        owner: &ServiceKey,
        spec: &ServiceSpec,
        node: NodeId,
    ) -> Option<Elsewhere> {
        let anchors = self.anchors(cluster, owner, spec);
        let is_here = anchors.iter().any(|anchor| anchor.node == node);
        anchors.into_iter().next().filter(|_| !is_here)
    }
}

/// The services whose namespaces this one joins.
pub(crate) fn joined<'a>(
    key: &'a ServiceKey,
    spec: &'a ServiceSpec,
) -> impl Iterator<Item = ServiceKey> + 'a {
    let names = spec.container.iter().flat_map(|options| options.joined());
    names.filter_map(|name| ServiceKey::new(key.namespace(), name).ok())
}

/// Jobs come and go, and a global service is on every node anyway.
pub(crate) fn is_member(service: &Service) -> bool {
    service.spec.mode == Mode::Replicated && !service.is_job() && service.jobs.run.is_none()
}

/// What ties a service's first replica to a node: its volumes, and the files of its bind mounts.
fn data(
    cluster: &Cluster,
    key: &ServiceKey,
    spec: &ServiceSpec,
) -> impl Iterator<Item = Elsewhere> {
    let slot = slot_id(key, Slot::Replica(0));
    let volumes = binding(cluster, spec, &slot)
        .map(|(volume, home)| Elsewhere::of(cluster, volume, home).of_service(cluster, key, spec));
    let files = spec.host_files().find_map(|mount| {
        // Files that are only read have no name of their own.
        let written = VolumeMount {
            read_only: false,
            ..mount.clone()
        };
        Some(Elsewhere {
            path: Some(mount.source.clone()),
            ..Elsewhere::of(cluster, written.files(&slot)?, spec.files_node()?)
        })
    });
    Vec::from_iter(volumes.chain(files)).into_iter()
}
