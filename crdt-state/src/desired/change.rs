//! Events that describe a change of the document to the components that act on desired state.

use std::collections::{BTreeMap, BTreeSet};

use super::draft::same_but_image;
use super::items::Items;
use super::snapshot::{NodeIntent, Service};
use super::vips::Assigned;
use crate::model::{Availability, ItemKey, ItemKind, NodeId, Quota, ServiceKey};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DesiredChange {
    ServiceCreated(ServiceKey),
    ServiceRemoved(ServiceKey),
    /// The specification changed, or only its image.
    SpecChanged {
        service: ServiceKey,
        /// The revision that the service's replicas should have now.
        revision: String,
        image_only: bool,
    },
    /// The rollout's state changed, but not the revision.
    RolloutChanged(ServiceKey),
    /// The requests or records for a job's runs changed.
    JobsChanged(ServiceKey),
    ScaleChanged {
        service: ServiceKey,
        replicas: u32,
    },
    RunningChanged {
        service: ServiceKey,
        running: bool,
    },
    /// The service's virtual address changed, because another service had it first.
    VipMoved(ServiceKey),
    AvailabilityChanged {
        node: NodeId,
        availability: Availability,
    },
    LabelsChanged {
        node: NodeId,
        /// All labels of the node after the change.
        labels: BTreeMap<String, String>,
    },
    WindowsChanged(NodeId),
    /// A secret or config was created, removed or updated.
    ItemChanged(ItemKind, ItemKey),
    QuotaChanged(String),
    RebalancingChanged,
    InstancesChanged,
    /// The cluster's keys, tickets or roles changed.
    TrustChanged,
}

impl DesiredChange {
    pub(super) fn of_service(
        key: &ServiceKey,
        old: Option<&Service>,
        new: Option<&Service>,
        changes: &mut Vec<Self>,
    ) {
        let (old, new) = match (old, new) {
            (None, None) => return,
            (None, Some(_)) => return changes.push(Self::ServiceCreated(key.clone())),
            (Some(_), None) => return changes.push(Self::ServiceRemoved(key.clone())),
            (Some(old), Some(new)) => (old, new),
        };
        if old.revision != new.revision || old.spec != new.spec {
            let image_only =
                old.spec.image != new.spec.image && same_but_image(&old.spec, &new.spec);
            changes.push(Self::SpecChanged {
                service: key.clone(),
                revision: new.revision.clone(),
                image_only,
            });
        }
        if old.rollout != new.rollout && old.revision == new.revision {
            changes.push(Self::RolloutChanged(key.clone()));
        }
        if old.jobs != new.jobs {
            changes.push(Self::JobsChanged(key.clone()));
        }
        if old.replicas != new.replicas {
            changes.push(Self::ScaleChanged {
                service: key.clone(),
                replicas: new.replicas,
            });
        }
        if old.running != new.running {
            changes.push(Self::RunningChanged {
                service: key.clone(),
                running: new.running,
            });
        }
    }

    /// Skips services that are in only one of the maps: their creation or removal event is enough.
    pub(super) fn of_vips(
        old: &BTreeMap<ServiceKey, Assigned>,
        new: &BTreeMap<ServiceKey, Assigned>,
        changes: &mut Vec<Self>,
    ) {
        for (service, assigned) in new {
            if old.get(service).is_some_and(|o| o.index != assigned.index) {
                changes.push(Self::VipMoved(service.clone()));
            }
        }
    }

    /// Compares all items; used when the whole document was replaced.
    pub(super) fn of_items(old: &Items, new: &Items, changes: &mut Vec<Self>) {
        let is_new = |key: &ItemKey| old.concurrent.get(key) != new.concurrent.get(key);
        for kind in ItemKind::ALL {
            let (old, new) = (old.of(kind), new.of(kind));
            let keys: BTreeSet<&ItemKey> = old.keys().chain(new.keys()).collect();
            let differ = keys.into_iter().filter(|key| {
                old.get(key) != new.get(key) || kind == ItemKind::Secret && is_new(key)
            });
            changes.extend(differ.map(|key| Self::ItemChanged(kind, key.clone())));
        }
    }

    /// Compares all quotas; there are few.
    pub(super) fn of_quotas(
        old: &BTreeMap<String, Quota>,
        new: &BTreeMap<String, Quota>,
        changes: &mut Vec<Self>,
    ) {
        let names: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
        let differ = names
            .into_iter()
            .filter(|name| old.get(*name) != new.get(*name));
        changes.extend(differ.map(|name| Self::QuotaChanged(name.clone())));
    }

    pub(super) fn of_node(
        node: NodeId,
        old: Option<&NodeIntent>,
        new: Option<&NodeIntent>,
        changes: &mut Vec<Self>,
    ) {
        let nothing = NodeIntent::default();
        let (old, new) = (old.unwrap_or(&nothing), new.unwrap_or(&nothing));
        if old.availability != new.availability {
            changes.push(Self::AvailabilityChanged {
                node,
                availability: new.availability,
            });
        }
        if old.windows != new.windows {
            changes.push(Self::WindowsChanged(node));
        }
        if old.labels != new.labels {
            changes.push(Self::LabelsChanged {
                node,
                labels: new.labels.clone(),
            });
        }
    }
}
