//! Reads the [concurrent versions](crate::desired::concurrent) of registers.

use std::sync::Arc;

use bytes::Bytes;

use super::Table;
use crate::desired::concurrent;
use crate::desired::engine::Registers;
use crate::desired::items::{Item, ItemValue};
use crate::desired::keys::{Aspect, Key};
use crate::desired::register::{Register, Stamp, newest};
use crate::desired::value::{Cell, SpecValue, Value};
use crate::model::{ItemKey, ItemKind, ProjectFiles, ServiceKey, ServiceSpec};

impl Table {
    /// The current register of a key, and the concurrent versions with their bytes.
    fn heads(&self, all: &impl Registers, key: &Key) -> Option<(Register, Vec<(Bytes, Register)>)> {
        let stamps = self.revisions.get(key)?;
        let current = self.candidates(all, key, all.values(&key.to_string()));
        let current = newest(current)?.1.ok()?;
        let read = |stamp: Stamp| {
            let values = all.values(&key.revision(stamp)?.to_string());
            let (bytes, register) = newest(self.voids.sift(values))?;
            Some((bytes, register.ok()?))
        };
        let others = concurrent::versions(key, &current, stamps, read);
        Some((current, others))
    }

    /// What a new register of this key lists as seen.
    pub(in crate::desired) fn seen(&self, all: &impl Registers, key: &Key) -> Option<Vec<Stamp>> {
        if !concurrent::is_tracked(key) {
            return None;
        }
        let mut known = Vec::from_iter(self.revisions.get(key).into_iter().flatten().copied());
        if let Some((current, others)) = self.heads(all, key) {
            let heads = others.into_iter().map(|(_, other)| other).chain([current]);
            // A list that names the future would hide later concurrent writes.
            known.extend(heads.flat_map(|head| {
                let seen = head.seen.into_iter().flatten();
                seen.filter(move |stamp| stamp.counter < head.stamp.counter)
            }));
        }
        concurrent::seen(key, known.into_iter())
    }

    fn concurrent_cells<T: Value>(&self, all: &impl Registers, key: &Key) -> Vec<Cell<T>> {
        // Most registers have one writer, and need not be read again.
        let mut writers = self
            .revisions
            .get(key)
            .into_iter()
            .flatten()
            .map(|stamp| stamp.actor);
        let first = writers.next();
        if !concurrent::is_tracked(key) || writers.all(|other| Some(other) == first) {
            return Vec::new();
        }
        let (text, others) = (key.to_string(), self.heads(all, key));
        let others = others.into_iter().flat_map(|(_, others)| others);
        others
            .filter_map(|(bytes, other)| Cell::read(&bytes, self.keys.open(&text, other)).ok())
            .collect()
    }

    pub(super) fn concurrent_specs(
        &self,
        all: &impl Registers,
        service: &ServiceKey,
    ) -> Vec<Arc<ServiceSpec>> {
        let key = Key::Service(service.clone(), Aspect::Spec);
        let cells = self.concurrent_cells::<SpecValue>(all, &key).into_iter();
        cells.filter_map(|cell| Some(cell.value?.spec)).collect()
    }

    /// Of a project's files, only the objects of manifests can be merged. A Compose file is the whole project, and
    /// replaces the others.
    pub(super) fn concurrent_items(
        &self,
        all: &impl Registers,
        kind: ItemKind,
        item: &ItemKey,
    ) -> Vec<Arc<Item>> {
        let has_objects = |item: &Arc<Item>| item.labels.contains_key(ProjectFiles::OBJECTS_LABEL);
        let current = self
            .items
            .get(&(kind, item.clone()))
            .and_then(|cell| cell.value.as_ref());
        let is_files = ProjectFiles::project(item).is_some();
        if is_files && current.is_some_and(|current| !has_objects(&current.item)) {
            return Vec::new();
        }
        let cells = self.concurrent_cells::<ItemValue>(all, &Key::Item(kind, item.clone()));
        let items = cells
            .into_iter()
            .filter_map(|cell| cell.item(all, &self.voids, (kind, item)));
        let differs =
            |other: &Arc<Item>| current.is_some_and(|own| own.item.content != other.content);
        match is_files {
            true => items.filter(has_objects).collect(),
            false => items.filter(differs).collect(),
        }
    }
}
