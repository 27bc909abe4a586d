//! Volumes that a recovery could not restore yet. No replica starts on an empty one in their place.

use std::collections::BTreeSet;

use dunlin_state::desired::{Command, Desired, Item, NewItem};
use dunlin_state::model::{ItemKey, ItemKind, VolumeId};
use serde::{Deserialize, Serialize};

use crate::cluster::Cluster;

/// A config in the namespace of its volumes, so that a leaf gets that of its site.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AwaitedVolumes {
    volumes: BTreeSet<VolumeId>,
}

impl AwaitedVolumes {
    pub const NAME: &str = "awaited.volumes";

    /// The commands that record these volumes.
    pub fn record(volumes: &BTreeSet<VolumeId>) -> Vec<Command> {
        let namespaces = BTreeSet::from_iter(volumes.iter().map(VolumeId::namespace));
        let records = namespaces.into_iter().filter_map(|namespace| {
            let own = volumes.iter().filter(|one| one.namespace() == namespace);
            let record = Self {
                volumes: own.cloned().collect(),
            };
            Some(Command::PutItem {
                kind: ItemKind::Config,
                item: ItemKey::new(namespace, Self::NAME).ok()?,
                new: NewItem {
                    stored: serde_json::to_vec(&record).ok()?.into(),
                    boxes: Default::default(),
                    labels: None,
                    existing: None,
                },
            })
        });
        records.collect()
    }

    /// Each record, with those of its volumes that no node has yet.
    pub(crate) fn all<'a>(
        desired: &'a Desired,
        cluster: &'a Cluster,
    ) -> impl Iterator<Item = (&'a ItemKey, BTreeSet<VolumeId>)> {
        let records = desired
            .items
            .configs
            .iter()
            .filter(|(key, _)| key.name() == Self::NAME);
        records.filter_map(|(key, item)| Some((key, Self::open(key, item, cluster)?)))
    }

    pub(crate) fn has(desired: &Desired, cluster: &Cluster, volume: &VolumeId) -> bool {
        let open = ItemKey::new(volume.namespace(), Self::NAME)
            .ok()
            .and_then(|key| Self::open(&key, desired.items.configs.get(&key)?, cluster));
        open.is_some_and(|open| open.contains(volume))
    }

    fn open(key: &ItemKey, item: &Item, cluster: &Cluster) -> Option<BTreeSet<VolumeId>> {
        let Self { mut volumes } = serde_json::from_slice(&item.stored).ok()?;
        let has_data = |volume: &VolumeId| {
            cluster
                .atlas()
                .home(volume)
                .is_some_and(|(_, held)| held.used)
        };
        // Its writer may have no rights beyond this namespace.
        volumes.retain(|volume| volume.namespace() == key.namespace() && !has_data(volume));
        Some(volumes)
    }
}
