//! Copies per-replica data from a service to the service that replaces it.
//!
//! Per-replica volumes are named after their service, so the new service gets copies under its own name, on the same
//! nodes. The old volumes stay until a user removes them.

use dunlin_api::{Volume, VolumeInheritance};
use dunlin_state::model::{MountKind, ServiceKey, Slot, SlotId, VolumeMount, VolumeScope};

/// Whether the mount is a named per-replica volume.
pub(super) fn is_own(mount: &VolumeMount) -> bool {
    mount.scope == VolumeScope::Replica && mount.kind() == MountKind::Named
}

/// The copies for one mount: each slot's data.
pub(super) fn copies(
    old: &ServiceKey,
    mount: &VolumeMount,
    new: &ServiceKey,
    volumes: &[Volume],
) -> Vec<VolumeInheritance> {
    let of = |service: &ServiceKey, index| {
        mount.volume(&SlotId {
            service: service.clone(),
            slot: Slot::Replica(index),
        })
    };
    let found = volumes.iter().filter_map(|volume| {
        let (_, index) = volume.volume.replica()?;
        let to = of(new, index)?;

        let copy = volume.copies.iter().find(|copy| copy.counts && copy.used)?;
        (of(old, index)? == volume.volume).then(|| VolumeInheritance {
            from: volume.volume.clone(),
            to,
            node: copy.node_name.clone(),
        })
    });
    found.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::volume;

    #[test]
    fn each_slot_hands_on_its_own_data() {
        let mount = VolumeMount {
            source: "shop_data".to_owned(),
            target: "/data".to_owned(),
            scope: VolumeScope::Replica,
            ..VolumeMount::default()
        };
        assert!(is_own(&mount) && !is_own(&VolumeMount::anonymous("/data")));
        let volumes = [
            volume("shop/shop_data@old.0", "n1"),
            volume("shop/shop_data@new.1", "n2"),
            volume("shop/shop_data@other.0", "n1"),
            volume("shop/other@old.0", "n1"),
            volume("blog/shop_data@old.0", "n1"),
            volume("shop/shop_data", "n1"),
        ];
        let (old, new) = ("shop/old".parse().unwrap(), "shop/new".parse().unwrap());
        let expected = VolumeInheritance {
            from: "shop/shop_data@old.0".parse().unwrap(),
            to: "shop/shop_data@new.0".parse().unwrap(),
            node: "n1".to_owned(),
        };
        assert_eq!(copies(&old, &mount, &new, &volumes), [expected]);
    }
}
