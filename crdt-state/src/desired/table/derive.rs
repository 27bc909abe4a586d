//! Derives desired state and its change events from changed registers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Table;
use crate::desired::change::DesiredChange;
use crate::desired::engine::Registers;
use crate::desired::instances::instances_in;
use crate::desired::snapshot::{Desired, NodeIntent};
use crate::desired::vips::{Assigned, Numbers, settle};
use crate::model::{ItemKey, ItemKind, NodeId, Quota, ServiceKey};

impl Table {
    pub(super) fn derive_service(&mut self, key: ServiceKey, changes: &mut Vec<DesiredChange>) {
        if key.is_instance() {
            return self.derive_instance(key, changes);
        }
        for instance in
            Vec::from_iter(instances_in(&self.services, &key).map(|(key, _)| key.clone()))
        {
            self.derive_instance(instance, changes);
        }
        let mut new = self
            .services
            .get(&key)
            .and_then(|cells| cells.service(key.namespace()));
        if let Some(service) = &mut new {
            self.confine_joiner(&key, service);
        }
        let old = self.desired.services.get(&key);
        let before = changes.len();
        DesiredChange::of_service(&key, old, new.as_ref(), changes);
        if changes.len() == before {
            return;
        }
        let desired = Arc::make_mut(&mut self.desired);
        match new {
            Some(service) => desired.services.insert(key, service),
            None => desired.services.remove(&key),
        };
    }

    /// Updates the virtual addresses of services that were added, removed or renumbered. Other services are affected
    /// only by collisions.
    pub(super) fn derive_vips(
        &mut self,
        services: &BTreeSet<ServiceKey>,
        changes: &mut Vec<DesiredChange>,
    ) {
        let written = |service: &ServiceKey| {
            let cell = self.vips.get(service)?;
            Some((cell.stamp, cell.value?))
        };
        let Desired {
            services: all,
            vips,
            ..
        } = &*self.desired;
        let wanted = services.iter().map(|service| {
            let exists = all.contains_key(service);
            (
                service,
                exists.then(|| written(service).map(|(_, index)| index)),
            )
        });
        if let Some(moves) = self.numbers.follow(wanted, vips) {
            if moves.is_empty() {
                return;
            }
            let vips = &mut Arc::make_mut(&mut self.desired).vips;
            let vips = Arc::make_mut(vips);
            for (service, index) in moves {
                let old = match index {
                    Some(index) => vips.insert(service.clone(), Assigned::written(index)),
                    None => vips.remove(&service),
                };
                if old.is_some() && index.is_some() {
                    changes.push(DesiredChange::VipMoved(service));
                }
            }
            return;
        }
        let assigned = settle(all.keys().map(|s| (s, written(s))));
        self.numbers = Numbers::of(&assigned, all.len());
        if *self.desired.vips == assigned {
            return;
        }
        DesiredChange::of_vips(&self.desired.vips, &assigned, changes);
        Arc::make_mut(&mut self.desired).vips = Arc::new(assigned);
    }

    pub(super) fn derive_item(
        &mut self,
        all: &impl Registers,
        kind: ItemKind,
        key: ItemKey,
        changes: &mut Vec<DesiredChange>,
    ) {
        let cell = self.items.get(&(kind, key.clone()));
        let new = cell.and_then(|cell| cell.item(all, &self.voids, (kind, &key)));
        let others = Some(self.concurrent_items(all, kind, &key)).filter(|all| !all.is_empty());
        // A removal does not take objects that its writer has not seen.
        let new = new.or_else(|| others.as_ref()?.first().cloned());
        let known = &self.desired.items;
        let is_same = kind == ItemKind::Config || known.concurrent.get(&key) == others.as_ref();
        if is_same && known.of(kind).get(&key) == new.as_ref() {
            return;
        }
        let items = Arc::make_mut(&mut Arc::make_mut(&mut self.desired).items);
        if !is_same {
            items.concurrent.remove(&key);
            items
                .concurrent
                .extend(others.map(|others| (key.clone(), others)));
        }
        let items = items.of_mut(kind);
        match new {
            Some(item) => items.insert(key.clone(), item),
            None => items.remove(&key),
        };
        changes.push(DesiredChange::ItemChanged(kind, key));
    }

    pub(super) fn derive_quotas(&mut self, changes: &mut Vec<DesiredChange>) {
        let quotas = self.quotas.iter();
        let set = quotas.filter_map(|(name, cell)| Some((name.clone(), cell.value?)));
        let new: BTreeMap<String, Quota> = set.collect();
        let before = changes.len();
        DesiredChange::of_quotas(&self.desired.quotas, &new, changes);
        if changes.len() > before {
            Arc::make_mut(&mut self.desired).quotas = Arc::new(new);
        }
    }

    pub(super) fn derive_rebalancing(&mut self, changes: &mut Vec<DesiredChange>) {
        let new = self.rebalancing.as_ref().and_then(|cell| cell.value);
        let new = new.unwrap_or_default();
        if new != self.desired.rebalancing {
            Arc::make_mut(&mut self.desired).rebalancing = new;
            changes.push(DesiredChange::RebalancingChanged);
        }
    }

    pub(super) fn derive_node(&mut self, node: NodeId, changes: &mut Vec<DesiredChange>) {
        let new = self.nodes.get(&node).and_then(|cells| {
            let availability = cells.availability.as_ref().and_then(|c| c.value);
            let labels = cells.labels.as_ref().and_then(|c| c.value.clone());
            let windows = cells.windows.as_ref().and_then(|c| c.value.clone());
            let said = availability.is_some() || labels.is_some() || windows.is_some();
            said.then(|| NodeIntent {
                availability: availability.unwrap_or_default(),
                labels: labels.unwrap_or_default(),
                windows: windows.unwrap_or_default(),
                maintenance: None,
                next_maintenance: None,
            })
        });
        let old = self.desired.nodes.get(&node);
        if old == new.as_ref() {
            return;
        }
        DesiredChange::of_node(node, old, new.as_ref(), changes);
        let desired = Arc::make_mut(&mut self.desired);
        match new {
            Some(intent) => desired.nodes.insert(node, intent),
            None => desired.nodes.remove(&node),
        };
    }

    fn derive_instance(&mut self, key: ServiceKey, changes: &mut Vec<DesiredChange>) {
        let cells = self
            .services
            .get(&key)
            .zip(self.services.get(&key.template()));
        let mut new = cells.map(|(own, template)| own.instance_of(template));
        if let Some(state) = new.as_mut().filter(|_| self.joiners.contains(&key)) {
            state
                .hold
                .version
                .take_if(|held| self.check_partners(&key, &held.spec).is_err());
        }
        if self.desired.instances.get(&key) == new.as_ref() {
            return;
        }
        let instances = Arc::make_mut(&mut Arc::make_mut(&mut self.desired).instances);
        match new {
            Some(state) => instances.insert(key, state),
            None => instances.remove(&key),
        };
        changes.push(DesiredChange::InstancesChanged);
    }
}
