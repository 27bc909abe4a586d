//! Finds the version that a service had before its last update, if it has been restarted since.
//!
//! A restart is rolled out like an update, and so its `previous` is the same version. The earlier one is in the history.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{ServiceCells, Table};
use crate::desired::engine::Registers;
use crate::desired::in_place::{is_restart, is_same_version};
use crate::desired::keys::{Aspect, Key};
use crate::desired::register::{Stamp, newest};
use crate::desired::snapshot::{Previous, Rollout, Service};
use crate::desired::value::{Cell, Value};
use crate::model::ServiceKey;

impl Table {
    /// The value of [`Rollout::before_restarts`].
    pub(super) fn before_restarts(
        &self,
        all: &impl Registers,
        key: &ServiceKey,
        cells: &ServiceCells,
    ) -> Option<Arc<Rollout>> {
        let now = cells.service(key.namespace())?;
        if !is_restart(&now.rollout.previous.as_ref()?.spec, &now.spec) {
            return None;
        }
        let named = cells.rollout.as_ref()?.value.as_ref()?.earlier.as_ref();
        let is_target = |old: &Service| match named {
            Some(revision) => old.revision == *revision,
            // The stored restart does not name it.
            None => !is_same_version(&old.spec, &now.spec),
        };
        let aspects = [Aspect::Spec, Aspect::Image].into_iter();
        let stamps = BTreeSet::from_iter(aspects.flat_map(|aspect| self.revisions(key, aspect)));
        // The search ends at a removal, and at the end of the history.
        let mut past = stamps.into_iter().rev().map_while(|stamp| {
            let spec = self.version_at(all, key, Aspect::Spec, stamp)?;
            let image = self.version_at(all, key, Aspect::Image, stamp)?;
            ServiceCells::of(Some(spec), Some(image), None, None).service(key.namespace())
        });
        let found = past.find(is_target);
        Some(Arc::new(Rollout {
            previous: found.map(|Service { spec, revision, .. }| Previous { spec, revision }),
            ..Rollout::default()
        }))
    }

    fn version_at<T: Value>(
        &self,
        all: &impl Registers,
        service: &ServiceKey,
        aspect: Aspect,
        until: Stamp,
    ) -> Option<Cell<T>> {
        let key = Key::Service(service.clone(), aspect);
        let stamp = self.versions(&key).rfind(|stamp| *stamp <= until)?;
        let values = all.values(&key.revision(stamp)?.to_string());
        let (bytes, register) = newest(self.voids.sift(values))?;
        Cell::read(&bytes, self.keys.open(&key.to_string(), register.ok()?)).ok()
    }
}
