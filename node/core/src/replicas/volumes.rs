//! The volumes that this node has data of. They are created before a replica starts, and reported to the other nodes.
//!
//! A new volume is first only *reserved*. Two nodes may reserve it concurrently, so a reservation settles for a moment,
//! in which the lower-ranked of the two yields. The reservation is on disk before anything can be written to the
//! volume, so that no node ever has data without a record of it.
//!
//! Volumes that only an image declares arrive with the event that a replica is running. If the node crashes before
//! their record is on disk, the runtime reports them again when it finds the replica.

mod confirmation;
mod needed;
mod succession;
mod unnamed;
pub(super) mod writers;

use std::collections::{BTreeMap, BTreeSet};

pub(super) use self::needed::needed_files;
use dunlin_state::Now;
use dunlin_state::model::{
    BackupMark, Cause, Given, HeldVolume, Lineage, MAX_AHEAD_MS, MAX_VOLUMES, NodeId, ServiceKey,
    ServiceSpec, Slot, SlotId, VolumeId, VolumeKind,
};

use super::handovers::Handovers;
use super::replica::LocalReplica;
use crate::cluster::ClusterView;
use crate::cluster::volumes::awaited::AwaitedVolumes;
use crate::cluster::volumes::{self, continuity, copies, files};
use crate::io::{Effect, Event, Outbox};

/// Milliseconds between reserving a volume and starting a replica that writes to it: ten times the time for a register
/// to reach every node of a small cluster.
const SETTLE_MS: u64 = 500;

#[derive(Debug, Default)]
pub(crate) struct Volumes {
    own: BTreeMap<VolumeId, Own>,
    /// Slots that have started without data that is on another node, with the messages to report.
    left_behind: BTreeMap<SlotId, Vec<String>>,
    /// Volumes from before this run of the daemon, whose messages about lost writes went with the previous run.
    recovered: BTreeSet<VolumeId>,
    /// For each volume, the other node that was last reported to have written to the same generation.
    rivals: BTreeMap<VolumeId, (NodeId, u64)>,
    /// Volumes for which the local copy was authoritative.
    counted: BTreeSet<VolumeId>,
    /// Volumes that are listed only to be yielded, with their generations.
    absent: BTreeMap<VolumeId, u64>,
    /// The daemon is exchanging their directories.
    locked: BTreeSet<VolumeId>,
    writers: writers::Writers,
    /// Whether the list on disk may still have a volume that is gone.
    has_unsaved_removal: bool,
    has_changed: bool,
}

#[derive(Debug)]
struct Own {
    held: HeldVolume,
    /// The time after which no other node can have reserved the volume unnoticed.
    settled_at: u64,
    /// Whether the volume's record is on disk.
    written: bool,
    confirmation: Option<confirmation::Confirmation>,
}

/// Why a replica cannot be started yet.
pub(super) enum Lack {
    /// It has to wait, until the given time if that is known.
    Wait { why: String, until: Option<u64> },
    /// It cannot start here at all.
    Elsewhere(String),
    /// The data is on the given node, which is lost, and a local copy may replace it.
    Lost(VolumeId, NodeId),
}

impl Volumes {
    /// Loads the list that was found on disk.
    pub(crate) fn recover(&mut self, found: Vec<HeldVolume>) {
        // Drop announced takeovers: they did not happen, and their reasons may no longer apply.
        let found = found.into_iter().filter_map(|mut held| {
            held.impediment = None;
            let announced = held.succeeds.take().is_some();
            (held.used || !announced).then_some(held)
        });
        let own = found.map(|held| {
            let own = Own {
                settled_at: 0,
                written: true,
                confirmation: None,
                held,
            };
            (own.held.volume.clone(), own)
        });
        self.own = own.collect();
        let used = self.held().filter(|held| held.used);
        self.recovered = used.map(|held| held.volume.clone()).collect();
        // It is not in the state file yet.
        self.has_changed = !self.own.is_empty();
    }

    /// Merges the volumes found on disk with those that peers remember for this node. A volume with a missing directory
    /// is kept, since a file system may not be mounted. Data that no peer remembers is treated as new, and ranks below
    /// every existing copy.
    pub(super) fn recall(&mut self, remembered: &[HeldVolume], now: Now) {
        for held in remembered {
            match self.own.get_mut(&held.volume) {
                Some(own) if own.held.generation <= held.generation => {
                    let used = own.held.used || held.used;
                    own.held = HeldVolume {
                        used,
                        succeeds: None,
                        impediment: None,
                        ..held.clone()
                    };
                }
                Some(_) => {}
                None if held.used => {
                    let own = Own {
                        held: HeldVolume {
                            succeeds: None,
                            impediment: None,
                            ..held.clone()
                        },
                        settled_at: 0,
                        written: false,
                        confirmation: None,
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

    /// The volumes that this node has data of, or is about to.
    pub(crate) fn held(&self) -> impl Iterator<Item = &HeldVolume> {
        self.own.values().map(|own| &own.held)
    }

    /// Whether the list has changed since the last call.
    pub(super) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    /// Marks all records as saved to disk.
    pub(super) fn set_written(&mut self) {
        self.has_unsaved_removal = false;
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
            let Some(volume) = mount
                .volume(slot)
                .filter(|_| !spec.is_left_to_driver(mount))
                .filter(|volume| !AwaitedVolumes::has(&view.desired, &view.cluster, volume))
            else {
                continue;
            };
            let pinned = mount.pinning(slot).is_some()
                || volumes::needed(&view.cluster, spec, slot).any(|other| other == volume);
            let is_new = || {
                view.cluster.atlas().home(&volume).is_none()
                    && continuity::orphan(&view.cluster, &volume).is_none()
            };
            if !pinned || is_new() {
                let settles = if pinned { SETTLE_MS } else { 0 };
                self.reserve(slot, volume, settles, view, now);
            }
        }
    }

    /// Reserves a volume that this node does not have, unless the volume limit is reached.
    fn reserve(
        &mut self,
        slot: &SlotId,
        volume: VolumeId,
        settles_ms: u64,
        view: &ClusterView,
        now: Now,
    ) {
        let full = self.own.len() >= MAX_VOLUMES;
        if full || self.own.contains_key(&volume) {
            return;
        }
        let generation = match slot.slot {
            Slot::Replica(_) => {
                let left = volumes::left_by(&view.cluster, &volume, view.me());
                if let Some(left) = left.filter(|_| volume.kind() == VolumeKind::Anonymous) {
                    let text = format!("begins with an empty volume: {left}");
                    self.left_behind.entry(slot.clone()).or_default().push(text);
                }
                let known = view.cluster.atlas().generation(&volume);
                known.saturating_add(1)
            }
            Slot::Node(_) => 1,
        };
        let settled_at = now.mono.saturating_add(settles_ms);
        let cause = if volume.kind() == VolumeKind::Anonymous {
            Cause::Unknown
        } else {
            Cause::Create
        };
        let line = Lineage::begin(&volume, view.me(), generation, now.wall, cause);
        self.insert(volume.clone(), (line, false), settled_at, view);
        if let Some(own) = self.own.get_mut(&volume).filter(|_| settles_ms > 0) {
            own.confirmation = confirmation::Confirmation::begin(view);
        }
    }

    /// Adds a volume. It inherits the newest known backup of the data that it continues.
    fn insert(
        &mut self,
        volume: VolumeId,
        (line, used): (Lineage, bool),
        settled_at: u64,
        view: &ClusterView,
    ) {
        let continues = copies::active(&view.cluster, &volume)
            .is_some_and(|active| active.identity == line.identity);
        let is_written = match line.cause {
            _ if volume.kind() != VolumeKind::Anonymous => false,
            Cause::Unknown | Cause::Create => false,
            Cause::Move => {
                (view.cluster.atlas().home(&volume)).is_some_and(|(_, old)| old.is_written)
            }
            _ => true,
        };
        let held = HeldVolume {
            backup: view
                .cluster
                .atlas()
                .newest_backup(&volume)
                .filter(|_| continues),
            volume: volume.clone(),
            generation: line.generation,
            used,
            since: line.since,
            given: None,
            succeeds: None,
            lineage: (line.cause != Cause::Unknown).then_some(line),
            impediment: None,
            is_written,
        };
        let own = Own {
            held,
            settled_at,
            written: false,
            confirmation: None,
        };
        self.own.insert(volume, own);
        self.has_changed = true;
    }

    /// Takes the messages about data that a newly started slot is running without.
    pub(super) fn take_left_behind(&mut self, slot: &SlotId) -> Vec<String> {
        self.left_behind.remove(slot).unwrap_or_default()
    }

    /// The volume problem that keeps a slot's replica from starting, if any.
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
        let is_mounted = |volume: &&VolumeId| {
            volumes::is_unnamed_of(volume, slot) || volume.is_used_by(service, &spec.volumes)
        };
        if let Some(volume) = self.locked.iter().find(is_mounted) {
            return wait(format!("its volume {volume} is being replaced"), None);
        }
        let obstacle = writers::obstacle(slot, spec, view)
            .or_else(|| self.writers.predecessor(slot, spec, view));
        if let Some(why) = obstacle.or_else(|| self.goes_away(slot, spec, handovers, view)) {
            return wait(why, None);
        }
        for volume in spec.recorded_volumes(slot) {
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

    /// Why the slot may not start with its local data, if that data is moving to another node.
    fn goes_away(
        &self,
        slot: &SlotId,
        spec: &ServiceSpec,
        handovers: &Handovers,
        view: &ClusterView,
    ) -> Option<String> {
        let named: BTreeSet<VolumeId> = spec.recorded_volumes(slot).collect();
        let mut own = self.held().filter(|held| {
            // Once another node has taken files, `lacks` decides whether the old ones may be used.
            let home = || {
                view.cluster
                    .atlas()
                    .home(&held.volume)
                    .map(|(home, _)| home)
            };
            named.contains(&held.volume)
                || volumes::is_unnamed_of(&held.volume, slot)
                    && !held.volume.is_displaced_by(&spec.volumes)
                || files::are_written_by(&held.volume, spec, slot) && home() == Some(view.me())
        });
        own.find_map(|held| match held.given {
            Some(_) if held.volume.kind() == VolumeKind::PlainBind => {
                Some("its files are being moved".to_owned())
            }
            Some(_) if unnamed::may_resume(held, slot, spec, view) => None,
            Some(given) => Some(given_away(&held.volume, given.to, view)),
            None if handovers.stops(&held.volume) => {
                Some(match held.volume.kind() == VolumeKind::PlainBind {
                    true => "its files are being moved".to_owned(),
                    false => format!("its volume {} is being moved", held.volume),
                })
            }
            None => None,
        })
    }

    /// Marks a replica's volumes as holding data, because it runs or may have run.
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
        self.resume_unnamed(replica, view, now);
        self.fill_files(slot, view, now);
        if let Some(spec) = &replica.spec {
            self.writers.note_start(slot, spec);
        }
    }

    /// Records that the files of the slot's bind mounts are here. If another node had them before, the current
    /// specification implies that a user has moved them.
    fn fill_files(&mut self, slot: &SlotId, view: &ClusterView, now: Now) {
        let Some(service) = view.desired.services.get(&slot.service) else {
            return;
        };
        for (volume, _) in
            files::of_slot(&service.spec, slot).chain(files::of_bound_volumes(&service.spec, slot))
        {
            let left = volumes::left_by(&view.cluster, &volume, view.me());
            let stays = left.is_some_and(|left| {
                !files::is_named_instead(&view.cluster, &service.spec, view.me(), left.node)
            });
            let home = view.cluster.atlas().home(&volume).map(|(home, _)| home);
            let is_new = !self.own.contains_key(&volume);
            if stays || home == Some(view.me()) || (is_new && self.own.len() >= MAX_VOLUMES) {
                continue;
            }
            let known = view.cluster.atlas().generation(&volume);
            let line = Lineage::begin(
                &volume,
                view.me(),
                known.saturating_add(1),
                now.wall,
                Cause::Unknown,
            );
            self.insert(volume, (line, true), 0, view);
        }
    }

    /// Forgets the bind-mounted files of removed services. They are ordinary host files from then on.
    pub(super) fn forget_files(&mut self, view: &ClusterView) {
        if !view.desired_known {
            return;
        }
        let before = self.own.len();
        self.own.retain(|volume, _| {
            let (service, _) = volume
                .replica()
                .filter(|_| volume.kind() == VolumeKind::PlainBind)
                .unzip();
            let key = service.map(|name| ServiceKey::new(volume.namespace(), name));
            !matches!(key, Some(Ok(key)) if !view.desired.services.contains_key(&key))
        });
        if self.own.len() < before {
            self.has_changed = true;
        }
    }

    /// Drops the unused volume reservations of a released slot. `others` are the remaining replicas.
    pub(super) fn unreserve<'r>(
        &mut self,
        gone: &LocalReplica,
        others: impl Iterator<Item = &'r LocalReplica>,
    ) {
        self.writers.forget(&gone.claim.slot);
        let mut unused: BTreeSet<VolumeId> = gone.volumes().collect();
        // Another slot may wait for an announced takeover.
        let is_reserved = |own: &Own| !own.held.used && own.held.succeeds.is_none();
        unused.retain(|volume| self.own.get(volume).is_some_and(is_reserved));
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
        let named = spec.recorded_volumes(slot);
        let named: BTreeSet<VolumeId> = named.chain(replica.of_image().iter().cloned()).collect();
        // Anonymous volumes belong to the slot, whether the specification or the image declares them.
        used.filter(|volume| named.contains(volume) || volumes::is_unnamed_of(volume, slot))
            .cloned()
            .collect()
    }

    /// Records data that a move has brought. It supersedes all known copies and
    /// any copy of this `generation`. Beyond the volume limit it is not reported, since no node accepts a longer list.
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
        let mut line = Lineage::begin(
            &volume,
            view.me(),
            known.saturating_add(1),
            now.wall,
            Cause::Move,
        );
        if let Some((from, held)) = view.cluster.atlas().home(&volume) {
            line = line.after(&held.lineage_on(from), None);
        }
        self.insert(volume, (line, true), 0, view);
    }

    pub(super) fn lock(&mut self, volumes: BTreeSet<VolumeId>) {
        self.locked = volumes;
    }

    /// Records the line that is in a volume's directory now, or that none is.
    pub(super) fn switch(&mut self, volume: VolumeId, line: Option<Lineage>, view: &ClusterView) {
        self.counted.remove(&volume);
        match line {
            Some(line) => self.insert(volume, (line, true), 0, view),
            None => self.has_unsaved_removal |= self.remove(&volume),
        }
    }

    pub(crate) fn are_saved(&self) -> bool {
        !self.has_unsaved_removal && self.own.values().all(|own| own.written)
    }

    /// Records which node the data is handed over to, or that it stays.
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

    /// Whether the record of a volume is fully saved to disk.
    pub(crate) fn is_saved(&self, volume: &VolumeId) -> bool {
        let own = self.own.get(volume);
        own.is_some_and(|own| own.written && own.held.succeeds.is_none())
    }

    pub(super) fn generation(&self, volume: &VolumeId) -> Option<u64> {
        Some(self.own.get(volume)?.held.generation)
    }

    /// Notes that an anonymous volume holds data.
    pub(crate) fn mark_written(&mut self, volume: &VolumeId, me: NodeId) {
        let Some(Own { held, .. }) = self.own.get_mut(volume) else {
            return;
        };
        // Its copies must not be taken for those of a later volume with its name. Earlier backups name the derived line.
        if held.lineage.is_none() && held.backup.is_none() {
            let line = Lineage::begin(volume, me, held.generation, held.since, Cause::Create);
            held.lineage = Some(line);
        }
        self.has_changed |= !std::mem::replace(&mut held.is_written, true);
    }

    /// Notes the newest backup of a volume that is here.
    pub(crate) fn mark_saved(
        &mut self,
        volume: &VolumeId,
        mark: BackupMark,
        view: &ClusterView,
        wall: u64,
    ) {
        let Some(own) = self.own.get_mut(volume) else {
            return;
        };
        let is_past = |known: &&BackupMark| known.at <= wall.saturating_add(MAX_AHEAD_MS);
        let known = own.held.backup.as_ref().filter(is_past);
        let line = own.held.lineage_on(view.me()).line;
        let marks = own.held.backup.iter().chain([&mark]);
        let checkpoints = marks.filter_map(|one| one.checkpoint.clone());
        // A later backup of reverted data must not hide the revert.
        let checkpoint = checkpoints
            .filter(|one| one.line == line)
            .max_by_key(|one| (!view.progress.contains(one.position), one.at));
        let due = mark.due.max(known.and_then(|known| known.due));
        let verified = mark.verified.clone().or_else(|| known?.verified.clone());
        let newest = known
            .filter(|known| known.at > mark.at)
            .cloned()
            .unwrap_or(mark);
        let backup = Some(BackupMark {
            due,
            verified,
            checkpoint,
            ..newest
        });
        self.has_changed |= own.held.backup != backup;
        own.held.backup = backup;
    }

    /// Forgets a volume after its data was deleted; returns whether it was known.
    pub(crate) fn remove(&mut self, volume: &VolumeId) -> bool {
        self.rivals.remove(volume);
        let had = self.own.remove(volume).is_some();
        if had {
            self.has_changed = true;
        }
        had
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
