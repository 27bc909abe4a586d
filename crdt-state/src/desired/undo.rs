//! The last state of removed objects, so that they can be restored.
//!
//! A tombstone leaves earlier versions in place: for seven days for services, and for [a day](REMOVED_ITEM_AGE_MS) for
//! secrets and configs.

use std::sync::Arc;

use super::confined::ConfinedSigner;
use super::document::Document;
use super::items::{Item, ItemValue, NewItem};
use super::keys::{Aspect, Key};
use super::register::newest;
use super::table::ServiceCells;
use super::value::{Cell, Value};
use crate::model::{ItemKey, ItemKind, ServiceKey, ServiceSpec};

/// How long the content of a removed secret or config is kept, in milliseconds.
pub const REMOVED_ITEM_AGE_MS: u64 = 24 * 3_600_000;

#[derive(Debug, Clone, PartialEq, Default)]
pub struct Removed {
    pub services: Vec<RemovedService>,
    pub items: Vec<RemovedItem>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct RemovedService {
    pub service: ServiceKey,
    /// The time of the removal, in milliseconds since the Unix epoch by the accepting node's clock.
    pub at: u64,
    pub spec: Arc<ServiceSpec>,
    pub replicas: u32,
    pub running: bool,
    /// It is a job that had not succeeded.
    pub is_unfinished: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub struct RemovedItem {
    pub kind: ItemKind,
    pub item: ItemKey,
    pub new: NewItem,
    pub signer: Option<Arc<ConfinedSigner>>,
}

impl Document {
    /// Services, secrets and configs that do not exist any more.
    pub fn removed(&self) -> Removed {
        let services = self.table.service_keys();
        let items = self.table.removed_items();
        Removed {
            services: services
                .filter_map(|key| self.removed_service(key))
                .collect(),
            items: items
                .filter_map(|(kind, item)| self.removed_item(*kind, item))
                .collect(),
        }
    }

    fn removed_service(&self, key: &ServiceKey) -> Option<RemovedService> {
        let cells = self.table.service(key)?;
        let now = cells.spec.as_ref()?;
        if now.value.is_some() {
            return None;
        }
        let aspect = |aspect| Key::Service(key.clone(), aspect);
        let before = ServiceCells::of(
            self.last(&aspect(Aspect::Spec)),
            self.last(&aspect(Aspect::Image)),
            self.last(&aspect(Aspect::Scale)),
            self.last(&aspect(Aspect::Run)),
        );
        let before = before.service(key.namespace())?;
        Some(RemovedService {
            service: key.clone(),
            at: now.time,
            spec: before.spec,
            replicas: before.replicas,
            running: before.running,
            is_unfinished: cells.was_unfinished(),
        })
    }

    fn removed_item(&self, kind: ItemKind, item: &ItemKey) -> Option<RemovedItem> {
        let cell: Cell<ItemValue> = self.last(&Key::Item(kind, item.clone()))?;
        let whole = cell.item(&self.engine, self.table.voids(), (kind, item))?;
        let Item {
            stored,
            boxes,
            labels,
            signer,
            ..
        } = Item::clone(&whole);
        Some(RemovedItem {
            kind,
            item: item.clone(),
            signer,
            new: NewItem {
                stored,
                boxes,
                labels: Some(labels),
                existing: Some(false),
            },
        })
    }

    /// The newest kept version that is not a tombstone.
    fn last<T: Value>(&self, key: &Key) -> Option<Cell<T>> {
        self.table.versions(key).rev().find_map(|stamp| {
            let version = key.revision(stamp)?.to_string();
            let values = self.table.voids().sift(self.engine.values(&version));
            let (bytes, register) = newest(values)?;
            let cell = Cell::read(&bytes, self.table.keys.open(&version, register.ok()?)).ok()?;
            cell.value.is_some().then_some(cell)
        })
    }
}
