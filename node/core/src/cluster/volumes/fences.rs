//! Finds the lease without which a replica does not write to data that fails over.
//!
//! A takeover holds the leases of all users of the data, so none of them can still run on the old node.

use dunlin_state::desired::{Desired, Service};
use dunlin_state::model::{Mode, ServiceKey, Slot, SlotId, VolumeId};

use super::slot_id;

/// Whether the service is a job, or a run of one. The voters of a job grant single starts, and no leases.
fn is_job(service: &Service) -> bool {
    service.is_job() || service.spec.job.is_some() && !service.is_single()
}

/// The slot whose lease a replica needs: its own for a strict singleton. A job takes that of a service which shares its
/// data, and therefore its node. So the old node also starts no run that the other nodes have not heard of.
pub(crate) fn lease_of(desired: &Desired, slot: &SlotId) -> Option<SlotId> {
    let service = desired.services.get(&slot.service)?;
    if !is_job(service) {
        return service.is_single().then(|| slot.clone());
    }
    if !service.spec.has_automatic_failover() {
        return None;
    }
    let mounts = service.spec.volumes.iter();
    let own = Vec::from_iter(mounts.filter_map(|mount| mount.pinning(slot)));
    let lenders = desired.services.iter().filter(|(_, other)| {
        other.is_single() && other.spec.job.is_none() && other.spec.has_automatic_failover()
    });
    lenders
        .map(|(key, other)| (slot_id(key, Slot::Replica(0)), other))
        .find_map(|(first, other)| {
            let mut theirs = other.spec.volumes.iter().filter_map(|m| m.pinning(&first));
            let shares = theirs.any(|volume| own.contains(&volume));
            shares.then_some(first)
        })
}

/// The slots of a service that mount the volume. The first slot of a job stands for all.
pub(crate) fn slots_with(volume: &VolumeId, key: &ServiceKey, service: &Service) -> Vec<SlotId> {
    if service.is_template() || !volume.is_used_by(key, &service.spec.volumes) {
        return Vec::new();
    }
    let indexes = match volume.replica() {
        Some((owner, index)) if owner == key.name() => index..=index,
        _ if is_job(service) => 0..=0,
        _ => 0..=service.replicas.saturating_sub(1),
    };
    Vec::from_iter(indexes.map(|index| slot_id(key, Slot::Replica(index))))
}

/// A service that mounts the volume and that no takeover could stop, so that a failover waits for a person.
pub(crate) fn unfenced_user<'a>(desired: &'a Desired, volume: &VolumeId) -> Option<&'a ServiceKey> {
    let mut services = desired.services.iter();
    let found = services.find(|(key, service)| {
        let is_unfenced = |slot: &SlotId| {
            service.spec.mode == Mode::Global
                || !service.spec.has_automatic_failover()
                || lease_of(desired, slot).is_none()
        };
        service.jobs.run.is_none() && slots_with(volume, key, service).iter().any(is_unfenced)
    });
    found.map(|(key, _)| key)
}
