//! Commands about secrets and configs.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Draft, json};
use crate::desired::InstanceState;
use crate::desired::items::{
    Item, MAX_ITEMS, MAX_SECRET_BOXES, NewItem, StoredItem, is_large, mounted_items,
};
use crate::desired::keys::Key;
use crate::desired::pieces::{MAX_TOTAL_BYTES, is_piece};
use crate::desired::rejection::Rejection;
use crate::desired::snapshot::Service;
use crate::desired::validate::check_labels;
use crate::desired::variables::VariableKeys;
use crate::model::INSTANCE_MARK;
use crate::model::{ContentId, ItemKey, ItemKind, MAX_LARGE_ITEM_BYTES, ServiceKey};

/// Secrets, and configs, that sites have for themselves: a few for each of a thousand sites.
const MAX_SITE_ITEMS: usize = 4_000;

impl Draft {
    pub(super) fn put_item(
        &mut self,
        kind: ItemKind,
        key: &ItemKey,
        new: &NewItem,
    ) -> Result<(), Rejection> {
        let items = self.desired.items.of(kind);
        let old = items.get(key).cloned();
        let item = || key.clone();

        match (&old, new.existing) {
            (Some(_), Some(false)) => return Err(Rejection::ItemExists { kind, item: item() }),
            (Some(_), _) if kind == ItemKind::Secret && VariableKeys::is_key(key) => {
                return Err(Rejection::ItemExists { kind, item: item() });
            }
            (None, Some(true)) => return Err(Rejection::NoSuchItem { kind, item: item() }),
            (None, _) => check_room(kind, key, items)?,
            (Some(_), _) => {}
        }
        // The user-visible size excludes the overhead of sealing a secret.
        let bytes = new.stored.len().saturating_sub(seal_bytes(kind));
        let max = MAX_LARGE_ITEM_BYTES;
        if bytes > max {
            let item = item();
            return Err(Rejection::ItemTooLarge {
                kind,
                item,
                bytes,
                max,
            });
        }
        if let Some(labels) = &new.labels {
            check_labels(labels.iter()).map_err(|fault| {
                let item = item();
                Rejection::InvalidItemLabels { kind, item, fault }
            })?;
        }
        let known = old.as_ref().map(|old| old.labels.clone());
        let labels = new.labels.clone().or(known).unwrap_or_default();
        let content = ContentId::of(&new.stored);
        // Only a write records that its author has seen the concurrent versions.
        let is_alone = kind == ItemKind::Config || !self.desired.items.concurrent.contains_key(key);
        let approves = !self.is_confined && old.as_ref().is_some_and(|old| old.signer.is_some());
        let version = match &old {
            Some(old)
                if is_alone && !approves && old.content == content && old.labels == labels =>
            {
                return Ok(());
            }
            Some(old) if old.content == content => old.version,
            Some(old) => old.version.saturating_add(1),
            None => 1,
        };
        let boxes: BTreeMap<_, _> = new
            .boxes
            .clone()
            .into_iter()
            .take(MAX_SECRET_BOXES)
            .collect();
        let stored = StoredItem::new(version, &new.stored, &boxes, labels.clone());
        self.put_pieces((kind, key), &stored, &new.stored)?;
        self.writes.insert(Key::Item(kind, item()), json(&stored));
        let item = Item {
            version,
            content,
            stored: new.stored.clone(),
            boxes,
            labels,
            updated: 0,
            signer: None,
        };
        let items = Arc::make_mut(&mut self.desired.items).of_mut(kind);
        items.insert(key.clone(), Arc::new(item));
        Ok(())
    }

    fn put_pieces(
        &mut self,
        (kind, key): (ItemKind, &ItemKey),
        register: &StoredItem,
        stored: &[u8],
    ) -> Result<(), Rejection> {
        if is_piece(key) {
            return Err(Rejection::Forbidden(format!(
                "the name of {kind} '{key}' is reserved; choose another"
            )));
        }
        let Some(pieces) = register.pieces else {
            return Ok(());
        };
        let all = ItemKind::ALL.into_iter().flat_map(|of| {
            let items = self.desired.items.of(of).iter();
            items.filter(move |(other, item)| (of, *other) != (kind, key) && is_large(&item.stored))
        });
        if all.map(|(_, item)| item.stored.len()).sum::<usize>() + stored.len() > MAX_TOTAL_BYTES {
            return Err(Rejection::NoRoomForItem {
                kind,
                item: key.clone(),
                max: MAX_TOTAL_BYTES,
            });
        }
        for (key, piece) in pieces.cut(kind, key, stored) {
            self.writes.insert(key, json(&piece));
        }
        Ok(())
    }

    pub(super) fn remove_item(&mut self, kind: ItemKind, key: &ItemKey) -> Result<(), Rejection> {
        let item = key.clone();
        if !self.desired.items.of(kind).contains_key(key) {
            return Err(Rejection::NoSuchItem { kind, item });
        }
        let uses = |(service, s): &(&ServiceKey, &Service)| {
            // The previous revision of a staged update may run for weeks.
            let previous = s.rollout.previous.iter().filter(|_| {
                !s.rollout.done && (s.rollout.canary.is_some() || s.spec.policy.defers_updates())
            });
            let mut specs = previous.map(|previous| &previous.spec).chain([&s.spec]);
            specs
                .any(|spec| mounted_items(spec, service.namespace(), kind).any(|used| used == *key))
                || kind == ItemKind::Secret
                    && VariableKeys::is_key(key)
                    && service.namespace() == key.namespace()
        };
        let holds = |(instance, state): &(&ServiceKey, &InstanceState)| {
            let mut specs = state.hold.version.iter().map(|version| &version.spec);
            let template = instance.template();
            specs.any(|spec| {
                mounted_items(spec, template.namespace(), kind).any(|used| used == *key)
            })
        };
        let user = self
            .desired
            .services
            .iter()
            .find(uses)
            .map(|(service, _)| service);
        let held = || {
            self.desired
                .instances
                .iter()
                .find(holds)
                .map(|(instance, _)| instance)
        };
        if let Some(service) = user.or_else(held) {
            let service = service.clone();
            return Err(Rejection::ItemInUse {
                kind,
                item,
                service,
            });
        }
        Arc::make_mut(&mut self.desired.items)
            .of_mut(kind)
            .remove(key);
        self.writes
            .insert(Key::Item(kind, item), serde_json::Value::Null);
        Ok(())
    }
}

/// The overhead of a value's stored form, in bytes.
fn seal_bytes(kind: ItemKind) -> usize {
    match kind {
        ItemKind::Secret => dunlin_trust::SECRET_OVERHEAD,
        ItemKind::Config => 0,
    }
}

fn check_room(
    kind: ItemKind,
    key: &ItemKey,
    items: &BTreeMap<ItemKey, Arc<Item>>,
) -> Result<(), Rejection> {
    let is_of_site = |key: &ItemKey| key.namespace().contains(INSTANCE_MARK);
    let max = if is_of_site(key) {
        MAX_SITE_ITEMS
    } else {
        MAX_ITEMS
    };
    match items.len() >= max
        && items
            .keys()
            .filter(|other| is_of_site(other) == is_of_site(key))
            .count()
            >= max
    {
        true => Err(Rejection::TooManyItems { kind, max }),
        false => Ok(()),
    }
}
