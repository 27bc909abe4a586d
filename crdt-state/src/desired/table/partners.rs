//! Prevents a service that a confined host has signed from joining a container with more access.
//!
//! The result depends on the joined service too. So when a service changes, the joiners in its namespace are checked again.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{ServiceCells, Table};
use crate::desired::confined::{Escape, check_partners};
use crate::desired::keys::{Aspect, Key};
use crate::desired::snapshot::Service;
use crate::model::{ServiceKey, ServiceSpec, template_namespace};

impl Table {
    /// Returns `changed` and the services that may join one of them, and updates the index of joiners.
    pub(super) fn with_joiners(
        &mut self,
        mut changed: BTreeSet<ServiceKey>,
    ) -> BTreeSet<ServiceKey> {
        for key in &changed {
            match self
                .services
                .get(key)
                .is_some_and(ServiceCells::has_confined_joiner)
            {
                true => self.joiners.insert(key.clone()),
                false => self.joiners.remove(key),
            };
        }
        let namespaces = BTreeSet::from_iter(changed.iter().map(|key| key.namespace().to_owned()));
        let near = self
            .joiners
            .iter()
            .filter(|key| namespaces.contains(template_namespace(key.namespace())));
        changed.extend(near.cloned());
        self.stopped_joiners.retain(|key, _| !changed.contains(key));
        changed
    }

    pub(super) fn check_partners(
        &self,
        key: &ServiceKey,
        spec: &ServiceSpec,
    ) -> Result<(), Escape> {
        check_partners(&key.template(), spec, |other| {
            self.services
                .get(other)
                .map_or_else(Vec::new, |cells| cells.specs_in_use(other.namespace()))
        })
    }

    /// Stops the service if it joins a container with more access, and drops earlier versions that would.
    pub(super) fn confine_joiner(&mut self, key: &ServiceKey, service: &mut Service) {
        let Some(cells) = self
            .services
            .get(key)
            .filter(|_| self.joiners.contains(key))
        else {
            return;
        };
        if cells
            .rollout
            .as_ref()
            .is_some_and(|cell| cell.signer.is_some())
        {
            let rollout = Arc::make_mut(&mut service.rollout);
            for version in [&mut rollout.previous, &mut rollout.proven] {
                version.take_if(|version| self.check_partners(key, &version.spec).is_err());
            }
        }
        if let Some(previous) = &service.rollout.last_update().previous
            && service.rollout.is_restart()
            && self.check_partners(key, &previous.spec).is_err()
        {
            Arc::make_mut(&mut service.rollout).before_restarts = Some(Arc::default());
        }
        if cells.spec.as_ref().is_none_or(|cell| cell.signer.is_none()) {
            return;
        }
        if let Err(escape) = self.check_partners(key, &service.spec) {
            service.running = false;
            self.stopped_joiners.insert(key.clone(), escape);
        }
    }

    /// The registers of the services that this check has stopped, with the reason.
    pub(super) fn escaping(&self) -> impl Iterator<Item = (String, String)> {
        self.stopped_joiners.iter().map(|(key, escape)| {
            let register = Key::Service(key.clone(), Aspect::Spec).to_string();
            (
                register,
                format!(
                    "it was deployed from a host whose role is limited to namespaces: {escape}"
                ),
            )
        })
    }
}
