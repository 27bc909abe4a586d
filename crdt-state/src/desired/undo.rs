//! The last state of removed objects, so that they can be restored.
//!
//! A tombstone leaves earlier versions in place: for seven days for services, and for [a day](REMOVED_ITEM_AGE_MS) for
//! secrets and configs. The tombstone itself names the operation that wrote it. So that record is written in the same
//! change as the removal, and ends when the object returns.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::command::Command;
use super::confined::ConfinedSigner;
use super::document::Document;
use super::items::{Item, ItemValue, NewItem};
use super::keys::{Aspect, Key};
use super::register::{Stamp, newest};
use super::table::ServiceCells;
use super::value::{Cell, Value};
use crate::model::{ItemKey, ItemKind, ServiceKey, ServiceSpec, VolumeId, template_namespace};

/// How long the content of a removed secret or config is kept, in milliseconds.
pub const REMOVED_ITEM_AGE_MS: u64 = 24 * 3_600_000;

/// One operation that removes services, secrets and configs, in one change or in several.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removal {
    pub id: u64,
    /// Whether it is a step of a deploy, and is undone with that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_of_deploy: bool,
    /// The volumes that it removes or leaves without a project, apart from those that its services mount.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<VolumeId>,
    /// Set if it is a step of a rollback: the time of the deploy that has added the services. A service that was removed
    /// before that deploy gets its earlier tombstone back, so that the next rollback can undo that removal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undoes: Option<u64>,
}

impl Removal {
    /// The tombstone of each service has the list, and must fit into a register.
    pub const MAX_VOLUMES: usize = 200;

    pub(super) fn among(commands: &[Command]) -> Option<&Self> {
        commands.iter().find_map(|command| match command {
            Command::PartOf(removal) => Some(removal),
            _ => None,
        })
    }

    /// The readers and writers of a tombstone may have no rights beyond its namespace.
    fn within(mut self, namespace: &str) -> Self {
        self.volumes
            .retain(|volume| template_namespace(volume.namespace()) == namespace);
        self.volumes.truncate(Self::MAX_VOLUMES);
        self
    }

    /// What the tombstone under this key keeps.
    pub(super) fn stored_at(&self, key: &Key) -> serde_json::Value {
        let stored = match key {
            Key::Service(service, Aspect::Spec) => self.clone().within(service.namespace()),
            Key::Item(..) => Self {
                id: self.id,
                ..Self::default()
            },
            _ => return serde_json::Value::Null,
        };
        serde_json::to_value(stored).unwrap_or_default()
    }
}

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
    /// Orders removals, whatever the clocks of their nodes say.
    pub stamp: Stamp,
    /// `None` if the tombstone has no record.
    pub removal: Option<Removal>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct RemovedItem {
    pub kind: ItemKind,
    pub item: ItemKey,
    pub new: NewItem,
    pub signer: Option<Arc<ConfinedSigner>>,
    /// The id of its [`Removal`].
    pub removal: Option<u64>,
}

struct Tombstone {
    stamp: Stamp,
    time: u64,
    removal: Option<Removal>,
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
        let newest = Tombstone {
            stamp: now.stamp,
            time: now.time,
            removal: self.removal(&aspect(Aspect::Spec)),
        };
        let tombstone = self.restored_by(&aspect(Aspect::Spec), newest);
        let until = (tombstone.stamp != now.stamp).then_some(tombstone.stamp);
        let before = ServiceCells::of(
            self.last(&aspect(Aspect::Spec), until),
            self.last(&aspect(Aspect::Image), until),
            self.last(&aspect(Aspect::Scale), until),
            self.last(&aspect(Aspect::Run), until),
        );
        let before = before.service(key.namespace())?;
        Some(RemovedService {
            service: key.clone(),
            at: tombstone.time,
            spec: before.spec,
            replicas: before.replicas,
            running: before.running,
            is_unfinished: cells.was_unfinished(),
            stamp: tombstone.stamp,
            removal: tombstone
                .removal
                .map(|removal| removal.within(key.namespace())),
        })
    }

    /// The earlier tombstone that a rollback has brought back by writing this one, or else this one.
    fn restored_by(&self, key: &Key, mut tombstone: Tombstone) -> Tombstone {
        let oldest = self.table.versions(key).next();
        for stamp in self.table.versions(key).rev() {
            let Some(deployed) = tombstone.removal.as_ref().and_then(|one| one.undoes) else {
                break;
            };
            // Without the version before a tombstone, nothing could come back.
            if stamp < tombstone.stamp
                && Some(stamp) != oldest
                && let Some(earlier) = self.tombstone(key, stamp)
                && earlier.time <= deployed
            {
                tombstone = earlier;
            }
        }
        tombstone
    }

    fn tombstone(&self, key: &Key, stamp: Stamp) -> Option<Tombstone> {
        let values = self.engine.values(&key.revision(stamp)?.to_string());
        let register = newest(self.table.voids().sift(values))?.1.ok()?;
        register.is_tombstone().then(|| Tombstone {
            stamp,
            time: register.time,
            removal: serde_json::from_value(register.past).ok(),
        })
    }

    fn removed_item(&self, kind: ItemKind, item: &ItemKey) -> Option<RemovedItem> {
        let key = Key::Item(kind, item.clone());
        let cell: Cell<ItemValue> = self.last(&key, None)?;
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
            removal: self.removal(&key).map(|removal| removal.id),
            new: NewItem {
                stored,
                boxes,
                labels: Some(labels),
                existing: Some(false),
            },
        })
    }

    fn removal(&self, key: &Key) -> Option<Removal> {
        let values = self.engine.values(&key.to_string());
        let tombstone = newest(self.table.voids().sift(values))?.1.ok()?;
        serde_json::from_value(tombstone.past).ok()
    }

    /// The newest kept version that is not a tombstone.
    fn last<T: Value>(&self, key: &Key, until: Option<Stamp>) -> Option<Cell<T>> {
        let stamps = self.table.versions(key).rev();
        let mut stamps = stamps.filter(|stamp| until.is_none_or(|until| *stamp <= until));
        stamps.find_map(|stamp| {
            let version = key.revision(stamp)?.to_string();
            let values = self.table.voids().sift(self.engine.values(&version));
            let (bytes, register) = newest(values)?;
            let cell = Cell::read(&bytes, self.table.keys.open(&version, register.ok()?)).ok()?;
            cell.value.is_some().then_some(cell)
        })
    }
}
