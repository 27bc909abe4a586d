//! The rules by which the node with the data allows only intended writers, and only on the active copy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dunlin_state::model::{
    ImageRef, Impediment, Phase, ServiceKey, ServiceSpec, SlotId, VolumeId, YieldStage, both_write,
};

use crate::cluster::ClusterView;
use crate::cluster::volumes::awaited::AwaitedVolumes;
use crate::cluster::volumes::{continuity, needed};

/// The replicas with mounts that have run on this node, for as long as it holds their slots.
///
/// A deploy waits for the end of a service before it gives the data to another, but not for a node that is away. Such a
/// node gets both changes at once when it returns, and has to keep their order itself.
#[derive(Debug, Default)]
pub(super) struct Writers(BTreeMap<SlotId, Writer>);

#[derive(Debug)]
struct Writer {
    /// Desired state no longer has it once the service is removed.
    spec: Arc<ServiceSpec>,
    /// Services that have shared the data with it. They need not wait for its end, which may take long.
    beside: BTreeSet<ServiceKey>,
}

impl Writers {
    pub(super) fn note_start(&mut self, slot: &SlotId, spec: &Arc<ServiceSpec>) {
        let mut beside = self
            .0
            .remove(slot)
            .map(|own| own.beside)
            .unwrap_or_default();
        if spec.volumes.is_empty() {
            return;
        }
        for (other, writer) in &mut self.0 {
            if shared_source((slot, spec), (other, &writer.spec)).is_some() {
                writer.beside.insert(slot.service.clone());
                beside.insert(other.service.clone());
            }
        }
        let spec = Arc::clone(spec);
        self.0.insert(slot.clone(), Writer { spec, beside });
    }

    pub(super) fn forget(&mut self, slot: &SlotId) {
        self.0.remove(slot);
    }

    /// Why a replica may not start yet: a stopped or removed service still writes to its data.
    pub(super) fn predecessor(
        &self,
        slot: &SlotId,
        spec: &ServiceSpec,
        view: &ClusterView,
    ) -> Option<String> {
        if spec.volumes.is_empty() {
            return None;
        }
        let mut claims = view.cluster.register(view.me())?.report.claims.iter();
        claims.find_map(|claim| {
            let (key, writer) = (&claim.slot.service, self.0.get(&claim.slot)?);
            let service = view.desired.services.get(key);
            let is_ending = service.is_none_or(|service| !service.running)
                && matches!(claim.phase, Phase::Running | Phase::Stopping);
            let source = shared_source((slot, spec), (&claim.slot, &writer.spec))?;
            (is_ending && !writer.beside.contains(&slot.service))
                .then(|| format!("waits until {key} has ended, which still writes to {source}"))
        })
    }
}

/// Data to which the replicas of two services would both write. Jobs are meant to work beside a service.
fn shared_source<'s>(
    (slot, spec): (&SlotId, &'s ServiceSpec),
    (other, theirs): (&SlotId, &ServiceSpec),
) -> Option<&'s str> {
    let may_share = slot.service != other.service
        && slot.service.namespace() == other.service.namespace()
        && spec.job.is_none()
        && theirs.job.is_none();
    let mut mounts = spec.volumes.iter().filter(|_| may_share);
    let shared = mounts.find(|mount| theirs.volumes.iter().any(|its| both_write(mount, its)))?;
    Some(&shared.source)
}

/// Why a running replica has to stop: whatever it writes from now on is missing in the active copy.
pub(in crate::replicas) fn superseded(
    slot: &SlotId,
    spec: &ServiceSpec,
    view: &ClusterView,
) -> Option<String> {
    let mut pinning = needed(&view.cluster, spec, slot);
    let elsewhere = pinning.find_map(|volume| {
        let (home, held) = view.cluster.atlas().home(&volume)?;
        let name = view.cluster.atlas().name(home)?;
        // A node that has lost its list does not know the rank of its copy yet.
        (home != view.me() && held.used && !view.recalling)
            .then(|| format!("the active copy of volume {volume} is on {name} now"))
    });
    elsewhere.or_else(|| leftover(slot, spec, view).filter(|_| !view.recalling))
}

/// Why a replica may not start on the data here.
pub(super) fn obstacle(slot: &SlotId, spec: &ServiceSpec, view: &ClusterView) -> Option<String> {
    let mut pinning = needed(&view.cluster, spec, slot);
    let mut mounted = spec.volumes.iter().filter_map(|mount| mount.volume(slot));
    mounted
        .find(|volume| AwaitedVolumes::has(&view.desired, &view.cluster, volume))
        .map(|volume| format!("volume {volume} waits for `dunlin backup restore {volume}`"))
        .or_else(|| leftover(slot, spec, view))
        .or_else(|| rival(slot, spec, view))
        .or_else(|| pinning.find_map(|volume| continuity::obstacle(view, &volume)))
}

/// The impediment for which this node has halted the users of a slot's data, with a volume that it concerns.
pub(in crate::replicas) fn halted(
    slot: &SlotId,
    spec: &ServiceSpec,
    view: &ClusterView,
) -> Option<(VolumeId, Impediment)> {
    let mut pinning = needed(&view.cluster, spec, slot);
    pinning.find_map(|volume| {
        let held = view.cluster.atlas().held_by(&volume, view.me())?;
        Some((volume, held.reached(YieldStage::Halted)?))
    })
}

fn leftover(slot: &SlotId, spec: &ServiceSpec, view: &ClusterView) -> Option<String> {
    let (atlas, me) = (view.cluster.atlas(), view.me());
    let mut pinning = needed(&view.cluster, spec, slot);
    let volume = pinning.find(|volume| {
        let held = atlas.held_by(volume, me);
        held.is_some_and(|held| held.used && atlas.has_ended(volume, &held.lineage_on(me)))
    })?;
    Some(format!(
        "volume {volume} was removed, and {} has only an older copy: `dunlin volume rm {volume}` lets it start empty, and \
         `dunlin volume history {volume}` lists other choices",
        view.name(me)
    ))
}

/// Two files may have renamed one service differently at the same time.
fn rival(slot: &SlotId, spec: &ServiceSpec, view: &ClusterView) -> Option<String> {
    let ours = spec.policy.co_writers.as_ref();
    if spec.volumes.is_empty() || (ours.is_none() && !spec.is_of_swarm()) {
        return None;
    }
    let names = |all: &[String], slot: &SlotId| all.iter().any(|name| name == slot.service.name());
    let written = |spec: &ServiceSpec, slot| -> Vec<_> {
        let mounts = spec
            .volumes
            .iter()
            .filter(|mount| !mount.read_only && spec.job.is_none());
        mounts.filter_map(|mount| mount.pinning(slot)).collect()
    };
    let own = written(spec, slot);
    let mut claims = view.cluster.register(view.me())?.report.claims.iter();
    claims.find_map(|claim| {
        let key = &claim.slot.service;
        let other = &view.desired.services.get(key)?.spec;
        // Docker's client does not say which services its file has.
        let is_twin = |one: &ServiceSpec| {
            one.is_of_swarm()
                && !one.mentions("dunlin.share-data")
                && ImageRef::new(&spec.image).name == ImageRef::new(&other.image).name
                && (&spec.command, &spec.environment) == (&other.command, &other.environment)
        };
        let is_known = match (ours, &other.policy.co_writers) {
            (Some(ours), Some(theirs)) => names(ours, &claim.slot) || names(theirs, slot),
            (Some(ours), None) => names(ours, &claim.slot) || !is_twin(other),
            (None, Some(theirs)) => names(theirs, slot) || !is_twin(spec),
            (None, None) => return None,
        };
        let is_first = match claim.phase {
            Phase::Preparing | Phase::Starting | Phase::Running | Phase::Stopping => true,
            Phase::Claimed | Phase::BackOff | Phase::CrashLoop => claim.slot < *slot,
            Phase::Completed | Phase::Failed => false,
        };
        let volume = written(other, &claim.slot).into_iter().find(|volume| own.contains(volume))?;
        (is_first && !is_known && *key != slot.service && other.policy.project == spec.policy.project).then(|| {
            format!("{key} writes to volume {volume}, and no file names both services: deploy the right file again")
        })
    })
}
