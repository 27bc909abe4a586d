//! The volumes of which this node has data: made before a replica starts, and reported to the others.
//!
//! A volume that nobody has is first only *reserved*. Two nodes may do that at once, each unaware of
//! the other, so a reservation settles for a moment, in which the worse of two gives way; and it is
//! on disk before anything can be written to the volume, so that no node ever has data without
//! knowing it.
//!
//! Volumes that only an image asks for come with the news that a replica runs: what was written until the
//! disk knows of them is reported again by the runtime that finds the replica after a crash.

mod succession;

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::Now;
use dunlin_state::model::{
    BackupMark, ContainerOptions, Given, HeldVolume, MAX_VOLUMES, NodeId, NodeReport, ServiceKey,
    ServiceSpec, Slot, SlotId, VolumeId,
};

use super::handovers::Handovers;
use super::replica::LocalReplica;
use crate::cluster::volumes::files;
use crate::cluster::{ClusterView, volumes};
use crate::io::{Effect, Event, NeededFiles, Outbox};

/// Milliseconds between reserving a volume and starting what writes to it: ten times what a
/// register takes to every node of a small cluster.
const SETTLE_MS: u64 = 500;

/// Volumes of a node that earlier releases take for possible. They believe nothing of a register that lists more,
/// and would start its replicas a second time.
const MAX_VOLUMES_BEFORE: usize = 512;

#[derive(Debug, Default)]
pub(crate) struct Volumes {
    own: BTreeMap<VolumeId, Own>,
    /// Slots that have begun anew without data that is elsewhere, and what there is to say.
    left_behind: BTreeMap<SlotId, Vec<String>>,
    /// Those whose data here was the one that counts.
    counted: BTreeSet<VolumeId>,
    has_changed: bool,
}

#[derive(Debug)]
struct Own {
    held: HeldVolume,
    /// From when on no other node can have reserved the volume unnoticed.
    settled_at: u64,
    /// Whether the volume's record is on disk.
    written: bool,
}

/// Why a replica cannot be started yet.
pub(super) enum Lack {
    /// It has to wait, until then if that is known.
    Wait { why: String, until: Option<u64> },
    /// It cannot start here at all.
    Elsewhere(String),
    /// The data is on this node, which is lost, and a copy here may take its place.
    Lost(VolumeId, NodeId),
}

impl Volumes {
    /// Takes over the list that was found on disk.
    pub(crate) fn recover(&mut self, found: Vec<HeldVolume>) {
        // What was announced was not done, and its reasons may have gone.
        let found = found.into_iter().filter_map(|mut held| {
            let announced = held.succeeds.take().is_some();
            (held.used || !announced).then_some(held)
        });
        let own = found.map(|held| {
            let own = Own {
                settled_at: 0,
                written: true,
                held,
            };
            (own.held.volume.clone(), own)
        });
        self.own = own.collect();
        // It is not in the state file yet.
        self.has_changed = !self.own.is_empty();
    }

    /// Completes what was found on disk by what others remember that this node had. A volume whose
    /// directory is missing is still its: a file system may not be mounted. Data that is remembered by
    /// none counts as if it came now, behind every copy that there is.
    pub(super) fn recall(&mut self, remembered: &[HeldVolume], now: Now) {
        for held in remembered {
            match self.own.get_mut(&held.volume) {
                Some(own) if own.held.generation <= held.generation => {
                    let used = own.held.used || held.used;
                    own.held = HeldVolume {
                        used,
                        succeeds: None,
                        ..held.clone()
                    };
                }
                Some(_) => {}
                None if held.used => {
                    let own = Own {
                        held: HeldVolume {
                            succeeds: None,
                            ..held.clone()
                        },
                        settled_at: 0,
                        written: false,
                    };
                    self.own.insert(held.volume.clone(), own);
                }
                // Only its name was reserved.
                None => {}
            }
        }
        let all = self.own.values();
        let known = all.filter(|own| own.held.generation > 0).count();
        let mut room = MAX_VOLUMES.saturating_sub(known);
        self.own.retain(|_, own| {
            if own.held.generation > 0 {
                return true;
            }
            own.held.generation = 1;
            own.held.since = now.wall;
            let has_room = room > 0;
            room = room.saturating_sub(1);
            has_room
        });
        self.has_changed = true;
    }

    /// Those of which this node has data, or is about to.
    pub(crate) fn held(&self) -> impl Iterator<Item = &HeldVolume> {
        self.own.values().map(|own| &own.held)
    }

    /// Whether the list has changed since this was asked last.
    pub(super) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    /// All records are on disk.
    pub(super) fn set_written(&mut self) {
        for own in self.own.values_mut() {
            own.written = true;
        }
    }

    /// Reserves the slot's volumes that no node has yet.
    pub(super) fn reserve_all(
        &mut self,
        slot: &SlotId,
        spec: &ServiceSpec,
        view: &ClusterView,
        now: Now,
    ) {
        for mount in &spec.volumes {
            let Some(volume) = mount.volume(slot) else {
                continue;
            };
            let pinned = mount.pinning(slot).is_some();
            if !pinned || view.cluster.atlas().home(&volume).is_none() {
                let settles = if pinned { SETTLE_MS } else { 0 };
                self.reserve(slot, volume, settles, view, now);
            }
        }
    }

    /// Reserves a volume that this node does not have, if there is room for it.
    fn reserve(
        &mut self,
        slot: &SlotId,
        volume: VolumeId,
        settles_ms: u64,
        view: &ClusterView,
        now: Now,
    ) {
        let full = self.own.len() >= most(view);
        if full || self.own.contains_key(&volume) {
            return;
        }
        let generation = match slot.slot {
            Slot::Replica(_) => {
                let left = volumes::left_by(&view.cluster, &volume, view.me());
                if let Some(left) = left.filter(|_| volume.is_anonymous()) {
                    let text = format!("begins with an empty volume: {left}");
                    self.left_behind.entry(slot.clone()).or_default().push(text);
                }
                let known = view.cluster.atlas().generation(&volume);
                known.saturating_add(1)
            }
            Slot::Node(_) => 1,
        };
        let settled_at = now.mono.saturating_add(settles_ms);
        self.insert(volume, (generation, false), settled_at, view, now);
    }

    /// Backups of data that was elsewhere are known with what takes its place.
    fn insert(
        &mut self,
        volume: VolumeId,
        (generation, used): (u64, bool),
        settled_at: u64,
        view: &ClusterView,
        now: Now,
    ) {
        let held = HeldVolume {
            backup: view.cluster.atlas().newest_backup(&volume),
            volume: volume.clone(),
            generation,
            used,
            since: now.wall,
            given: None,
            succeeds: None,
        };
        let own = Own {
            held,
            settled_at,
            written: false,
        };
        self.own.insert(volume, own);
        self.has_changed = true;
    }

    /// What a slot that has just started has begun without, once.
    pub(super) fn take_left_behind(&mut self, slot: &SlotId) -> Vec<String> {
        self.left_behind.remove(slot).unwrap_or_default()
    }

    /// What a slot lacks of its volumes before its replica can be started.
    pub(super) fn lack(
        &self,
        slot: &SlotId,
        spec: &ServiceSpec,
        handovers: &Handovers,
        view: &ClusterView,
        now: Now,
    ) -> Option<Lack> {
        let SlotId { service, slot: at } = slot;
        let lacks = volumes::lacks(&view.cluster, service, spec, *at, view.me());
        if let Some(reason) = lacks.first() {
            return Some(Lack::Elsewhere(reason.to_string()));
        }
        if let Some((volume, home)) = volumes::inherited(&view.cluster, spec, slot, view.me()) {
            return Some(Lack::Lost(volume, home));
        }
        let wait = |why, until| Some(Lack::Wait { why, until });
        if let Some(why) = self.goes_away(slot, spec, handovers, view) {
            return wait(why, None);
        }
        for volume in spec.volumes.iter().filter_map(|mount| mount.volume(slot)) {
            let Some(own) = self.own.get(&volume) else {
                return wait(too_many(), None);
            };
            if own.settled_at > now.mono {
                let why = format!("its volume {volume} is being made");
                return wait(why, Some(own.settled_at));
            }
            if !own.written {
                let why = format!("its volume {volume} is not recorded on disk yet");
                return wait(why, None);
            }
        }
        None
    }

    /// Why nothing may be started with data of the slot that is here, if it goes to another node.
    fn goes_away(
        &self,
        slot: &SlotId,
        spec: &ServiceSpec,
        handovers: &Handovers,
        view: &ClusterView,
    ) -> Option<String> {
        let named = spec.volumes.iter().filter_map(|mount| mount.volume(slot));
        let named: BTreeSet<VolumeId> = named.collect();
        let mut own = self.held().filter(|held| {
            named.contains(&held.volume) || volumes::is_unnamed_of(&held.volume, slot)
        });
        own.find_map(|held| match held.given {
            Some(given) => Some(given_away(&held.volume, given.to, view)),
            None if handovers.stops(&held.volume) => {
                Some(format!("its volume {} is being moved", held.volume))
            }
            None => None,
        })
    }

    /// A replica runs, or may have run: from now on its volumes hold data.
    pub(super) fn fill(&mut self, replica: &LocalReplica, view: &ClusterView, now: Now) {
        let slot = &replica.claim.slot;
        for volume in replica.of_image() {
            self.reserve(slot, volume.clone(), 0, view, now);
        }
        for volume in replica.volumes() {
            if let Some(own) = self.own.get_mut(&volume) {
                self.has_changed |= !std::mem::replace(&mut own.held.used, true);
            }
        }
        self.fill_files(slot, view, now);
    }

    /// Notes that the files of the slot's bind mounts are here. Where another node has had them, people have
    /// brought them: the present specification says so.
    fn fill_files(&mut self, slot: &SlotId, view: &ClusterView, now: Now) {
        let Some(service) = view.desired.services.get(&slot.service) else {
            return;
        };
        for (volume, _) in files::of_slot(&service.spec, slot) {
            let left = volumes::left_by(&view.cluster, &volume, view.me());
            let stays = left.is_some_and(|left| {
                !files::is_named_instead(&view.cluster, &service.spec, view.me(), left.node)
            });
            let home = view.cluster.atlas().home(&volume).map(|(home, _)| home);
            let is_new = !self.own.contains_key(&volume);
            if stays || home == Some(view.me()) || (is_new && self.own.len() >= most(view)) {
                continue;
            }
            let known = view.cluster.atlas().generation(&volume);
            self.insert(volume, (known.saturating_add(1), true), 0, view, now);
        }
    }

    /// Files belong to their services: of one that was removed they are the host's alone.
    pub(super) fn forget_files(&mut self, view: &ClusterView) {
        if !view.desired_known {
            return;
        }
        let before = self.own.len();
        self.own.retain(|volume, _| {
            let (service, _) = volume.replica().filter(|_| volume.is_files()).unzip();
            let key = service.map(|name| ServiceKey::new(volume.namespace(), name));
            !matches!(key, Some(Ok(key)) if !view.desired.services.contains_key(&key))
        });
        if self.own.len() < before {
            self.has_changed = true;
        }
    }

    /// Forgets what was reserved for a slot that is given up and that nothing was written to. `others` are the
    /// replicas that stay.
    pub(super) fn unreserve<'r>(
        &mut self,
        gone: &LocalReplica,
        others: impl Iterator<Item = &'r LocalReplica>,
    ) {
        self.withdraw(gone.volumes());
        let mut unused: BTreeSet<VolumeId> = gone.volumes().collect();
        unused.retain(|volume| self.own.get(volume).is_some_and(|o| !o.held.used));
        if unused.is_empty() {
            return;
        }
        for volume in others.flat_map(LocalReplica::volumes) {
            unused.remove(&volume);
        }
        for volume in &unused {
            self.own.remove(volume);
            self.has_changed = true;
        }
    }

    /// The volumes of a slot that have data here, which a runtime has to find for this specification.
    pub(super) fn expected(
        &self,
        replica: &LocalReplica,
        spec: &ServiceSpec,
    ) -> BTreeSet<VolumeId> {
        let slot = &replica.claim.slot;
        let used = self.own.values().filter(|own| own.held.used);
        let used = used.map(|own| &own.held.volume);
        let named = spec.volumes.iter().filter_map(|mount| mount.volume(slot));
        let named: BTreeSet<VolumeId> = named.chain(replica.of_image().iter().cloned()).collect();
        // Those without a name are the slot's, whoever asks for them.
        used.filter(|volume| named.contains(volume) || volumes::is_unnamed_of(volume, slot))
            .cloned()
            .collect()
    }

    /// Data has come from elsewhere, or been begun anew by a person: it takes the place of all
    /// copies that are known, and of one of this `generation`. Beyond the bound it is not reported, since no node
    /// takes a longer list.
    pub(crate) fn put(
        &mut self,
        volume: VolumeId,
        generation: u64,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) {
        let full = self.own.len() >= MAX_VOLUMES;
        if full && !self.own.contains_key(&volume) {
            let text = format!("volume {volume} is here and cannot be used: {}", too_many());
            let (warning, slot, node) = (true, None, Some(view.me()));
            return out.effect(Effect::Event(Event {
                warning,
                text,
                slot,
                node,
            }));
        }
        let known = view.cluster.atlas().generation(&volume);
        let known = known.max(generation);
        self.insert(volume, (known.saturating_add(1), true), 0, view, now);
    }

    /// Notes which node the data is given to, or that it stays.
    pub(super) fn mark_given(&mut self, volumes: &BTreeSet<VolumeId>, given: Option<Given>) {
        for volume in volumes {
            if let Some(own) = self.own.get_mut(volume)
                && own.held.given != given
            {
                own.held.given = given;
                own.written = false;
                self.has_changed = true;
            }
        }
    }

    /// Whether the disk has taken note of all that is known of a volume.
    pub(crate) fn is_saved(&self, volume: &VolumeId) -> bool {
        let own = self.own.get(volume);
        own.is_some_and(|own| own.written && own.held.succeeds.is_none())
    }

    pub(super) fn generation(&self, volume: &VolumeId) -> Option<u64> {
        Some(self.own.get(volume)?.held.generation)
    }

    /// Notes the newest backup of a volume that is here.
    pub(crate) fn mark_saved(&mut self, volume: &VolumeId, mark: BackupMark) {
        let Some(own) = self.own.get_mut(volume) else {
            return;
        };
        let known = own.held.backup.as_ref();
        let due = mark.due.max(known.and_then(|known| known.due));
        if known.is_none_or(|known| known.at <= mark.at) {
            own.held.backup = Some(BackupMark { due, ..mark });
            self.has_changed = true;
        }
    }

    /// Forgets a volume whose data was deleted; returns whether it was known.
    pub(crate) fn remove(&mut self, volume: &VolumeId) -> bool {
        let had = self.own.remove(volume).is_some();
        if had {
            self.has_changed = true;
        }
        had
    }
}

/// Files of bind mounts without which the slot must not start here.
pub(super) fn needed_files(
    slot: &SlotId,
    spec: &ServiceSpec,
    view: &ClusterView,
) -> Vec<NeededFiles> {
    let cluster = &view.cluster;
    let restored = files::elsewhere(cluster, spec, slot, view.me()).map(|files| NeededFiles {
        elsewhere: Some(format!("{files}: {}", files.fix())),
        path: files.path.unwrap_or_default(),
    });
    let home = |volume: &VolumeId| cluster.atlas().home(volume).map(|(home, _)| home);
    let own = files::of_slot(spec, slot).filter(|(volume, _)| home(volume) == Some(view.me()));
    let own = own.map(|(_, path)| NeededFiles {
        path: path.to_owned(),
        elsewhere: None,
    });
    restored.chain(own).collect()
}

/// Most volumes that this node may report: all others have to believe it.
fn most(view: &ClusterView) -> usize {
    let members = view
        .cluster
        .nodes()
        .filter(|(_, known)| known.health.holds_claims());
    let mut reports = members.filter_map(|(_, known)| Some(&known.register.as_ref()?.report));
    let is_earlier =
        |report: &NodeReport| !report.facts.devices.contains_key(ContainerOptions::FACT);
    match reports.any(is_earlier) {
        true => MAX_VOLUMES_BEFORE,
        false => MAX_VOLUMES,
    }
}

fn given_away(volume: &VolumeId, to: NodeId, view: &ClusterView) -> String {
    let name = view.name(to);
    format!("its volume {volume} was given to {name}, which has not said yet that it has the data")
}

fn too_many() -> String {
    format!(
        "this node has the data of {MAX_VOLUMES} volumes, and takes no further one: remove some \
         with `dunlin volume rm`"
    )
}
