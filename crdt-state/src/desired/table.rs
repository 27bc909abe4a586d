//! The decoded values of the document's registers, kept up to date key by key.
//!
//! The table is a pure function of the document. After a change only the touched keys are read again, so the cost of a
//! write does not grow with the number of services.

mod asks;
mod cells;
mod concurrent;
mod derive;
mod partners;
mod restarts;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::change::DesiredChange;
use super::confined::Escape;
use super::document::MAX_REVISIONS;
use super::engine::Registers;
use super::items::ItemValue;
use super::keys::{Aspect, FORMAT_KEY, Key, NodeAspect};
use super::pieces::is_piece;
use super::rebase::differences;
use super::register::{Register, Stamp, newest};
use super::rules::Voids;
use super::snapshot::Desired;
use super::trust::TrustRecords;
use super::value::{Cell, Value};
use super::variables::VariableKeys;
use super::vips::Numbers;
use crate::model::{ItemKey, ItemKind, NodeId, Quota, Rebalancing, ServiceKey, VipIndex};
use cells::NodeCells;
pub(super) use cells::ServiceCells;

/// From this many keys on, one pass over the document is quicker than looking each up.
const MANY_KEYS: usize = 256;

/// All registers that this version understands.
#[derive(Debug, Clone, Default)]
pub(super) struct Table {
    services: BTreeMap<ServiceKey, ServiceCells>,
    nodes: BTreeMap<NodeId, NodeCells>,
    vips: BTreeMap<ServiceKey, Cell<VipIndex>>,
    numbers: Numbers,
    items: BTreeMap<(ItemKind, ItemKey), Cell<ItemValue>>,
    quotas: BTreeMap<String, Cell<Quota>>,
    rebalancing: Option<Cell<Rebalancing>>,
    /// The kept versions of every aspect, by the key of its newest register.
    revisions: BTreeMap<Key, BTreeSet<Stamp>>,
    /// Authors that were removed.
    voids: Voids,
    /// Number of void trust records that are still in the document.
    void_records: usize,
    /// Pieces of large items that have been written since the document was read.
    written_pieces: usize,
    /// Whether a service, secret or config was removed since then.
    has_new_removal: bool,
    /// Registers that are not used, with the reason.
    invalid: BTreeMap<String, String>,
    /// Services and instances with a confined signer's specification that joins another container.
    joiners: BTreeSet<ServiceKey>,
    stopped_joiners: BTreeMap<ServiceKey, Escape>,
    /// The greatest stamp counter anywhere in the document, losers and revisions included.
    max_counter: u64,
    pub(super) keys: VariableKeys,
    desired: Arc<Desired>,
}

impl Table {
    pub(super) fn read(all: &impl Registers, keys: &VariableKeys) -> Self {
        let mut table = Self {
            keys: keys.clone(),
            voids: Voids::read(all),
            ..Self::default()
        };
        table.refresh_keys(all, all.keys());
        table.written_pieces = 0;
        let (trust, void) = TrustRecords::read(all, &table.voids);
        table.void_records = void;
        Arc::make_mut(&mut table.desired).trust = Arc::new(trust);
        table
    }

    pub(super) fn desired(&self) -> &Arc<Desired> {
        &self.desired
    }

    /// The registers of a service, even a removed one.
    pub(super) fn service(&self, service: &ServiceKey) -> Option<&ServiceCells> {
        self.services.get(service)
    }

    /// All services with registers, including removed ones.
    pub(super) fn service_keys(&self) -> impl Iterator<Item = &ServiceKey> {
        self.services.keys()
    }

    /// The kept versions of an aspect, oldest first.
    pub(super) fn revisions(
        &self,
        service: &ServiceKey,
        aspect: Aspect,
    ) -> impl DoubleEndedIterator<Item = Stamp> + use<> {
        self.versions(&Key::Service(service.clone(), aspect))
    }

    /// The kept versions of a register, oldest first.
    pub(super) fn versions(&self, key: &Key) -> impl DoubleEndedIterator<Item = Stamp> + use<> {
        let stamps = self.revisions.get(key);
        let stamps = stamps.into_iter().flatten().copied().rev();
        stamps
            .take(MAX_REVISIONS)
            .collect::<Vec<_>>()
            .into_iter()
            .rev()
    }

    /// Secrets and configs that were removed.
    pub(super) fn removed_items(&self) -> impl Iterator<Item = &(ItemKind, ItemKey)> {
        let gone = self.items.iter().filter(|(_, cell)| cell.value.is_none());
        gone.map(|(key, _)| key)
    }

    pub(super) fn voids(&self) -> &Voids {
        &self.voids
    }

    /// Number of membership records that are ignored.
    pub(super) fn void_records(&self) -> usize {
        self.void_records
    }

    pub(super) fn written_pieces(&self) -> usize {
        self.written_pieces
    }

    pub(super) fn has_new_removal(&self) -> bool {
        self.has_new_removal
    }

    pub(super) fn next_counter(&self) -> u64 {
        self.max_counter.saturating_add(1)
    }

    pub(super) fn max_counter(&self) -> u64 {
        self.max_counter
    }

    pub(super) fn invalid(&self) -> BTreeMap<String, String> {
        self.invalid
            .clone()
            .into_iter()
            .chain(self.escaping())
            .collect()
    }

    /// Reads these keys again and returns the resulting changes of desired state.
    pub(super) fn refresh(
        &mut self,
        engine: &super::engine::Engine,
        keys: impl IntoIterator<Item = String>,
    ) -> Vec<DesiredChange> {
        let keys: Vec<String> = keys.into_iter().collect();
        let trust = keys
            .iter()
            .any(|key| key.starts_with("trust/"))
            .then(|| engine.trust());
        let voids = trust
            .as_ref()
            .map(Voids::read)
            .filter(|voids| *voids != self.voids);
        let whole = (voids.is_some() || keys.len() > MANY_KEYS).then(|| engine.whole());
        if let Some((voids, all)) = voids.zip(whole.as_ref()) {
            // A member was removed, and it may have written any register. Most have written none.
            let mut values = all.keys().into_iter().flat_map(|key| all.values(&key));
            if values.any(|value| voids.covers(&value) != self.voids.covers(&value)) {
                let before = Arc::clone(&self.desired);
                *self = Self::read(all, &self.keys);
                return differences(&before, &self.desired);
            }
            self.voids = voids;
        }
        let mut changes = match &whole {
            Some(all) => self.refresh_keys(all, keys),
            None => self.refresh_keys(engine, keys),
        };
        self.has_new_removal |= changes.iter().any(|change| match change {
            DesiredChange::ItemChanged(kind, item) => {
                !self.desired.items.of(*kind).contains_key(item)
            }
            other => matches!(other, DesiredChange::ServiceRemoved(_)),
        });
        if let Some(all) = &trust {
            let (records, void) = TrustRecords::read(all, &self.voids);
            self.void_records = void;
            if records != *self.desired.trust {
                Arc::make_mut(&mut self.desired).trust = Arc::new(records);
                changes.push(DesiredChange::TrustChanged);
            }
        }
        changes
    }

    fn refresh_keys(&mut self, all: &impl Registers, keys: Vec<String>) -> Vec<DesiredChange> {
        let mut services = BTreeSet::new();
        let mut nodes = BTreeSet::new();
        let mut items = BTreeSet::new();
        let mut aspects = BTreeMap::new();
        let mut numbered = BTreeSet::new();
        let mut quotas = false;
        let mut rebalancing = false;
        for text in keys {
            match Key::parse(&text) {
                Some(Key::Trust(_)) | None => self.refresh_foreign(all, text),
                Some(Key::Item(_, item) | Key::ItemRevision(_, item, _)) if is_piece(&item) => {
                    items.extend(self.refresh_piece(all, text, &item));
                }
                Some(key) => {
                    // A stored version may be newer than the current register, or replace an invalid one.
                    if let Some(stamp) = key.stamp() {
                        self.refresh_revision(all, &text, key.current(), stamp);
                    }
                    match &key {
                        Key::Service(service, _)
                        | Key::Revision(service, ..)
                        | Key::Ask(service, _) => {
                            services.insert(service.clone());
                        }
                        Key::Node(node, _) | Key::NodeRevision(node, ..) => {
                            nodes.insert(*node);
                        }
                        Key::Vip(service) => {
                            numbered.insert(service.clone());
                        }
                        Key::Item(kind, item) | Key::ItemRevision(kind, item, _) => {
                            items.insert((*kind, item.clone()));
                        }
                        Key::Quota(_) | Key::QuotaRevision(..) => quotas = true,
                        Key::Rebalancing | Key::RebalancingRevision(_) => rebalancing = true,
                        Key::Trust(_) => {}
                    }
                    let current = key.current();
                    aspects.insert(current.to_string(), current);
                }
            }
        }
        for (text, key) in aspects {
            self.refresh_aspect(all, &text, key);
        }
        let mut changes = Vec::new();
        for service in self.with_joiners(services) {
            self.derive_service(service, &mut changes);
        }
        for node in nodes {
            self.derive_node(node, &mut changes);
        }
        for (kind, item) in items {
            self.derive_item(all, kind, item, &mut changes);
        }
        if quotas {
            self.derive_quotas(&mut changes);
        }
        if rebalancing {
            self.derive_rebalancing(&mut changes);
        }
        numbered.extend(changes.iter().filter_map(|change| match change {
            DesiredChange::ServiceCreated(service) | DesiredChange::ServiceRemoved(service) => {
                Some(service.clone())
            }
            _ => None,
        }));
        if !numbered.is_empty() {
            self.derive_vips(&numbered, &mut changes);
        }
        changes
    }

    /// Returns the items that may have waited for the piece: a leaf gets its registers one by one.
    fn refresh_piece(
        &mut self,
        all: &impl Registers,
        text: String,
        piece: &ItemKey,
    ) -> Vec<(ItemKind, ItemKey)> {
        self.refresh_foreign(all, text);
        self.written_pieces += 1;
        let waiting = self.items.iter().filter(|((_, item), cell)| {
            item.namespace() == piece.namespace()
                && cell.value.as_ref().is_some_and(ItemValue::is_large)
        });
        waiting.map(|(key, _)| key.clone()).collect()
    }

    /// Reads only the stamps of keys from newer releases, so that local stamps stay greater.
    fn refresh_foreign(&mut self, all: &impl Registers, key: String) {
        if key == FORMAT_KEY {
            return;
        }
        for value in all.values(&key) {
            if let Ok(register) = Register::decode(&value) {
                self.max_counter = self.max_counter.max(register.stamp.counter);
            }
        }
    }

    fn refresh_revision(&mut self, all: &impl Registers, text: &str, aspect: Key, stamp: Stamp) {
        if all.values(text).is_empty() {
            if let Some(stamps) = self.revisions.get_mut(&aspect) {
                stamps.remove(&stamp);
                if stamps.is_empty() {
                    self.revisions.remove(&aspect);
                }
            }
        } else {
            self.max_counter = self.max_counter.max(stamp.counter);
            self.revisions.entry(aspect).or_default().insert(stamp);
        }
    }

    fn refresh_aspect(&mut self, all: &impl Registers, text: &str, key: Key) {
        let values = all.values(text);
        for value in &values {
            if let Ok(register) = Register::decode(value) {
                self.max_counter = self.max_counter.max(register.stamp.counter);
            }
        }
        let values = self.candidates(all, &key, values);
        self.invalid.remove(text);
        match key {
            Key::Service(service, aspect) => {
                self.refresh_service(all, text, service, aspect, values);
            }
            Key::Node(node, aspect) => {
                let mut cells = self.nodes.remove(&node).unwrap_or_default();
                match aspect {
                    NodeAspect::Availability => cells.availability = self.decode(text, values),
                    NodeAspect::Labels => cells.labels = self.decode(text, values),
                    NodeAspect::Windows => cells.windows = self.decode(text, values),
                }
                let said = cells.availability.is_some() || cells.labels.is_some();
                if said || cells.windows.is_some() {
                    self.nodes.insert(node, cells);
                }
            }
            Key::Ask(service, run) => self.refresh_ask(text, service, run, values),
            Key::Vip(service) => {
                match self.decode(text, values) {
                    Some(cell) => self.vips.insert(service, cell),
                    None => self.vips.remove(&service),
                };
            }
            Key::Item(kind, item) => {
                match self.decode(text, values) {
                    Some(cell) => self.items.insert((kind, item), cell),
                    None => self.items.remove(&(kind, item)),
                };
            }
            Key::Quota(namespace) => {
                match self.decode(text, values) {
                    Some(cell) => self.quotas.insert(namespace, cell),
                    None => self.quotas.remove(&namespace),
                };
            }
            Key::Rebalancing => self.rebalancing = self.decode(text, values),
            Key::Revision(..)
            | Key::NodeRevision(..)
            | Key::ItemRevision(..)
            | Key::QuotaRevision(..)
            | Key::RebalancingRevision(_)
            | Key::Trust(_) => {}
        }
    }

    fn refresh_service(
        &mut self,
        all: &impl Registers,
        text: &str,
        service: ServiceKey,
        aspect: Aspect,
        values: Vec<Bytes>,
    ) {
        let mut cells = self.services.remove(&service).unwrap_or_default();
        match aspect {
            Aspect::Spec => {
                cells.spec = self.cell(all, text, &service, aspect, values);
                cells.concurrent = self.concurrent_specs(all, &service);
            }
            Aspect::Image => cells.image = self.cell(all, text, &service, aspect, values),
            Aspect::Scale => cells.scale = self.cell(all, text, &service, aspect, values),
            Aspect::Run => {
                cells.run = self.cell(all, text, &service, aspect, values);
                cells.asks.cancel_before(cells.stamp(aspect));
            }
            Aspect::Rollout => cells.rollout = self.cell(all, text, &service, aspect, values),
            Aspect::Done => cells.done = self.cell(all, text, &service, aspect, values),
            Aspect::Jobs => cells.jobs = self.cell(all, text, &service, aspect, values),
            Aspect::Restarts => cells.restarts = self.cell(all, text, &service, aspect, values),
            Aspect::Hold => cells.hold = self.cell(all, text, &service, aspect, values),
            Aspect::Ended => cells.ended = self.cell(all, text, &service, aspect, values),
        }
        if matches!(aspect, Aspect::Spec | Aspect::Image | Aspect::Rollout) {
            cells.before_restarts = self.before_restarts(all, &service, &cells);
        }
        if !cells.is_empty() {
            self.services.insert(service, cells);
        }
    }

    /// The candidates for a key's newest register: its current values, plus the newest stored version in case a peer
    /// has replayed an older value.
    fn candidates(&self, all: &impl Registers, key: &Key, mut values: Vec<Bytes>) -> Vec<Bytes> {
        if values.is_empty() {
            return values;
        }
        values = self.voids.sift(values);
        for stamp in self.versions(key).rev() {
            let revision = key.revision(stamp).map(|key| key.to_string());
            let kept = revision.map_or_else(Vec::new, |text| all.values(&text));
            let kept = self.voids.sift(kept);
            if !kept.is_empty() {
                values.extend(kept);
                break;
            }
        }
        values
    }

    /// The newest register if it is valid; otherwise records it as invalid, with the reason.
    fn decode<T: Value>(&mut self, text: &str, values: Vec<Bytes>) -> Option<Cell<T>> {
        let (bytes, register) = newest(values)?;
        let cell = register
            .map_err(|e| format!("it is no register: {e}"))
            .and_then(|register| Cell::read(&bytes, self.keys.open(text, register)));
        cell.map_err(|reason| self.invalid.insert(text.to_owned(), reason))
            .ok()
    }

    /// Like [`Self::decode`] for an aspect of a service, but falls back to the newest valid revision. A service must
    /// not vanish because a newer release of Dunlin wrote a value that this one cannot read.
    fn cell<T: Value>(
        &mut self,
        all: &impl Registers,
        text: &str,
        service: &ServiceKey,
        aspect: Aspect,
        values: Vec<Bytes>,
    ) -> Option<Cell<T>> {
        if values.is_empty() {
            return None;
        }
        let cell = self.decode(text, values);
        if cell.is_some() {
            return cell;
        }
        self.revisions(service, aspect).rev().find_map(|stamp| {
            let key = Key::Revision(service.clone(), aspect, stamp).to_string();
            let (bytes, register) = newest(self.voids.sift(all.values(&key)))?;
            Cell::read(&bytes, self.keys.open(text, register.ok()?)).ok()
        })
    }
}
