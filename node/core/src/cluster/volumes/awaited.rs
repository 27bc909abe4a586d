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
    /// The moment that the recovery has gone back to, in milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    until: Option<u64>,
}

impl AwaitedVolumes {
    pub const NAME: &str = "awaited.volumes";

    /// The commands that record these volumes.
    pub fn record(volumes: &BTreeSet<VolumeId>, until: Option<u64>) -> Vec<Command> {
        let namespaces = BTreeSet::from_iter(volumes.iter().map(VolumeId::namespace));
        let records = namespaces.into_iter().filter_map(|namespace| {
            let own = volumes.iter().filter(|one| one.namespace() == namespace);
            let record = Self {
                volumes: own.cloned().collect(),
                until,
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
        records.filter_map(|(key, item)| Some((key, Self::open(key, item, cluster)?.volumes)))
    }

    pub(crate) fn has(desired: &Desired, cluster: &Cluster, volume: &VolumeId) -> bool {
        Self::with(desired, cluster, volume).is_some()
    }

    pub(crate) fn moment(desired: &Desired, cluster: &Cluster, volume: &VolumeId) -> Option<u64> {
        Self::with(desired, cluster, volume)?.until
    }

    fn with(desired: &Desired, cluster: &Cluster, volume: &VolumeId) -> Option<Self> {
        let key = ItemKey::new(volume.namespace(), Self::NAME).ok()?;
        Self::open(&key, desired.items.configs.get(&key)?, cluster)
            .filter(|open| open.volumes.contains(volume))
    }

    fn open(key: &ItemKey, item: &Item, cluster: &Cluster) -> Option<Self> {
        let Self { mut volumes, until } = serde_json::from_slice(&item.stored).ok()?;
        let has_data = |volume: &VolumeId| {
            cluster
                .atlas()
                .home(volume)
                .is_some_and(|(_, held)| held.used)
        };
        // Its writer may have no rights beyond this namespace.
        volumes.retain(|volume| volume.namespace() == key.namespace() && !has_data(volume));
        Some(Self { volumes, until })
    }
}
