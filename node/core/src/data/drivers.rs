//! Finds the volumes whose data a volume driver of the container engine keeps, such as a share of NFS.
//!
//! Dunlin cannot read that data, and never deletes it. A node may still have a folder of the same name, from the time
//! before the volume had a driver. No replica uses that folder.

use std::collections::BTreeMap;
use std::slice::from_ref;

use dunlin_state::desired::Desired;
use dunlin_state::model::{ServiceKey, ServiceSpec, VolumeId, VolumeKind, VolumeMount};

use super::VolumeError;

/// A volume that services mount through a driver.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Driven {
    pub driver: String,
    pub users: Vec<ServiceKey>,
    /// Whether a service asks for backups or standby copies of it. Only a stored specification can.
    pub asks_for_copies: bool,
}

pub fn all(desired: &Desired) -> BTreeMap<VolumeId, Driven> {
    let mut all = BTreeMap::<VolumeId, Driven>::new();
    let services = desired.services.iter();
    for (key, service) in services.filter(|(_, one)| one.jobs.run.is_none() && !one.is_template()) {
        let spec = &service.spec;
        for mount in spec
            .volumes
            .iter()
            .filter(|one| spec.is_left_to_driver(one))
        {
            let (namespace, name) = ServiceKey::place_of(key.namespace(), &mount.source);
            let (Ok(volume), Some(driver)) =
                (VolumeId::new(namespace, name, None), spec.driver_of(mount))
            else {
                continue;
            };
            let known = all.entry(volume).or_default();
            driver.shown().clone_into(&mut known.driver);
            known.asks_for_copies |= spec.policy.backups.contains_key(&mount.source)
                || spec.policy.standby.contains_key(&mount.source);
            if known.users.last() != Some(key) {
                known.users.push(key.clone());
            }
        }
    }
    all
}

/// The mounts of a service that name a volume.
fn mounts_of<'a>(
    volume: &'a VolumeId,
    key: &'a ServiceKey,
    spec: &'a ServiceSpec,
) -> impl Iterator<Item = &'a VolumeMount> {
    let mounts = spec.volumes.iter();
    mounts.filter(move |mount| {
        volume.kind() != VolumeKind::Anonymous && volume.is_used_by(key, from_ref(*mount))
    })
}

/// Whether a service gets a driver's data for this name, and not a node's.
pub(super) fn is_replaced(volume: &VolumeId, key: &ServiceKey, spec: &ServiceSpec) -> bool {
    mounts_of(volume, key, spec).any(|mount| spec.is_left_to_driver(mount))
}

/// Fails if all services that name the volume mount it through a driver.
pub fn check(desired: &Desired, volume: &VolumeId) -> Result<(), VolumeError> {
    let mut found = None;
    for (key, service) in &desired.services {
        for mount in mounts_of(volume, key, &service.spec) {
            match service.spec.driver_of(mount) {
                Some(driver) => found = Some(driver),
                None => return Ok(()),
            }
        }
    }
    found.map_or(Ok(()), |driver| {
        Err(VolumeError::OfDriver(
            volume.clone(),
            driver.shown().to_owned(),
        ))
    })
}
