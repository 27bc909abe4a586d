//! Replaces data on lost nodes with local copies. A takeover is announced first, so that voters know of it before
//! anything is written. Also reports local data that another node's takeover has superseded.

use dunlin_state::Now;
use dunlin_state::model::{
    Cause, HeldVolume, Impediment, Lineage, MAX_VOLUMES, NodeId, ServiceSpec, SlotId, StandbyCopy,
    Succession, VolumeId, VolumeKind, YieldStage,
};
use dunlin_state::windows::in_words;

use super::{Own, Volumes};
use crate::cluster::ClusterView;
use crate::cluster::volumes::{self, copies};
use crate::io::{Effect, Event, Outbox};

impl Volumes {
    /// Announces that local copies will replace the lost data of these generations. Returns whether that was already announced.
    pub(in crate::replicas) fn announce(
        &mut self,
        lost: impl Iterator<Item = (VolumeId, u64)>,
        now: Now,
    ) -> bool {
        let mut is_known = true;
        for (volume, generation) in lost {
            let known = self.own.get(&volume);
            let announced = known.and_then(|own| own.held.succeeds);
            let full = known.is_none() && self.own.len() >= MAX_VOLUMES;
            if full || announced.is_some_and(|lost| lost.generation == generation) {
                is_known &= !full;
                continue;
            }
            is_known = false;
            let at = now.wall;
            let own = self.own.entry(volume.clone()).or_insert_with(|| Own {
                held: HeldVolume {
                    volume,
                    generation,
                    used: false,
                    since: at,
                    backup: None,
                    given: None,
                    succeeds: None,
                    lineage: None,
                    impediment: None,
                    is_written: false,
                },
                settled_at: 0,
                written: false,
                confirmation: None,
            });
            own.held.succeeds = Some(Succession { generation, at });
            own.written = false;
            self.has_changed = true;
        }
        is_known
    }

    /// Sets what keeps this node from serving with each volume. Returns whether that has changed.
    pub(in crate::replicas) fn set_impediments(
        &mut self,
        of: impl Fn(&VolumeId) -> Option<Impediment>,
    ) -> bool {
        let mut has_changed = false;
        for (volume, own) in &mut self.own {
            let impediment = of(volume);
            has_changed |= std::mem::replace(&mut own.held.impediment, impediment) != impediment;
        }
        self.has_changed |= has_changed;
        has_changed
    }

    /// Records the volumes of these copies as this node's, although it has nothing of them. It can then yield them like
    /// any reverted data, and drops the records once they are taken over. Returns whether the list has changed.
    pub(in crate::replicas) fn stand_in<'a>(
        &mut self,
        forgotten: impl Iterator<Item = &'a StandbyCopy>,
        view: &ClusterView,
    ) -> bool {
        let mut has_changed = false;
        for copy in forgotten {
            let is_free = !self.own.contains_key(&copy.volume) && self.own.len() < MAX_VOLUMES;
            if let Some(line) = copy.lineage.clone().filter(|_| is_free) {
                self.absent.insert(copy.volume.clone(), line.generation);
                self.insert(copy.volume.clone(), (line, true), 0, view);
                has_changed = true;
            }
        }
        let (me, atlas) = (view.me(), view.cluster.atlas());
        let is_replaced =
            |volume: &VolumeId, _: &mut u64| atlas.kept_on(volume).any(|node| node != me);
        for (volume, generation) in self.absent.extract_if(.., is_replaced) {
            if self
                .own
                .get(&volume)
                .is_some_and(|own| own.held.generation == generation)
            {
                has_changed |= self.own.remove(&volume).is_some();
            }
        }
        self.has_changed |= has_changed;
        has_changed
    }

    /// Withdraws the announced takeover of these volumes.
    pub(in crate::replicas) fn withdraw(&mut self, volumes: Vec<VolumeId>) {
        for volume in volumes {
            let Some(own) = self.own.get_mut(&volume) else {
                continue;
            };
            if own.held.succeeds.take().is_some() {
                self.has_changed = true;
                if !own.held.used {
                    self.own.remove(&volume);
                }
            }
        }
    }

    /// A copy has replaced lost data of this generation. Makes it authoritative if the takeover was announced.
    pub(in crate::replicas) fn inherit(
        &mut self,
        slot: &SlotId,
        (volume, generation): (&VolumeId, u64),
        view: &ClusterView,
    ) -> bool {
        let own = self.own.get_mut(volume);
        let announced = own.and_then(|own| own.held.succeeds.map(|lost| (own, lost)));
        let Some((own, lost)) = announced.filter(|(_, lost)| lost.generation == generation) else {
            return false;
        };
        own.held.generation = lost.generation.saturating_add(1);
        own.held.since = lost.at;
        let line = Lineage::begin(
            volume,
            view.me(),
            own.held.generation,
            lost.at,
            Cause::Failover,
        );
        let copy = copies::standby_on(&view.cluster, view.me(), volume);
        own.held.lineage =
            copy.map(|copy| line.after(&copies::line_of(&view.cluster, copy), Some(copy.at)));
        own.held.used = true;
        own.held.is_written = volume.kind() == VolumeKind::Anonymous;
        own.held.given = None;
        own.held.succeeds = None;
        own.held.backup = view.cluster.atlas().newest_backup(volume);
        own.written = false;
        self.has_changed = true;
        self.recovered.remove(volume);
        if let Some(text) = left_behind(volume, view) {
            self.left_behind.entry(slot.clone()).or_default().push(text);
        }
        true
    }

    /// Reports that the slot runs with a copy while another node has newer writes: again after a restart, and when it
    /// turns out that another node has replaced the same data.
    pub(in crate::replicas) fn recall_losses(
        &mut self,
        slot: &SlotId,
        spec: &ServiceSpec,
        view: &ClusterView,
    ) {
        if spec.policy.standby.is_empty() {
            return;
        }
        let (me, atlas) = (view.me(), view.cluster.atlas());
        for volume in volumes::needed(&view.cluster, spec, slot) {
            let Some((_, held)) = atlas.home(&volume).filter(|(home, _)| *home == me) else {
                continue;
            };
            let name = |node| atlas.name(node).unwrap_or_default();
            let mut texts = Vec::new();
            let replaced = atlas.kept_on(&volume).find(|node| *node != me);
            if let Some(name) = replaced
                .filter(|_| self.recovered.remove(&volume))
                .map(name)
            {
                texts.push(format!(
                    "continues with a copy of volume {volume} from {name}, which keeps what was written since"
                ));
            }
            if let Some(rival) = atlas.rival(&volume, me).map(|node| (node, held.generation))
                && self.rivals.insert(volume.clone(), rival) != Some(rival)
            {
                let name = name(rival.0);
                texts.push(format!(
                    "continues with a copy of volume {volume} that lacks what was written on {name}; {name} keeps that"
                ));
            }
            if !texts.is_empty() {
                self.left_behind
                    .entry(slot.clone())
                    .or_default()
                    .extend(texts);
            }
        }
    }

    /// Reports local data that is no longer authoritative because another node has taken over.
    pub(crate) fn report_outdated(&mut self, view: &ClusterView, out: &mut Outbox) {
        let held = self.own.values().map(|own| &own.held);
        for held in held.filter(|held| held.used) {
            let volume = &held.volume;
            let home = view.cluster.atlas().home(volume).map(|(home, _)| home);
            match home {
                Some(home) if home == view.me() => {
                    self.counted.insert(volume.clone());
                }
                Some(home) if self.counted.remove(volume) && held.given.is_none() => {
                    out.effect(Effect::Event(outdated(volume, home, view)));
                }
                Some(_) | None => {}
            }
        }
    }
}

fn left_behind(volume: &VolumeId, view: &ClusterView) -> Option<String> {
    let (home, held) = view.cluster.atlas().home(volume)?;
    let mut copies = view.host.copies.iter();
    let copy = copies.find(|copy| copy.volume == *volume)?;
    let name = view.name(home);
    if let Some(impediment) = held.reached(YieldStage::Yielded) {
        let (at, why) = (in_words(copy.at), impediment.cause.describe(&name));
        return Some(format!(
            "continues with a copy of volume {volume} of {at}, since {why}; {name} keeps its data"
        ));
    }
    let silent = view.cluster.silent_since(home)?;
    let age = volumes::age(silent.saturating_sub(copy.at));
    Some(format!(
        "continues with a copy of volume {volume} that was {age} old when {name} stopped answering; {name} keeps what was \
         written since"
    ))
}

fn outdated(volume: &VolumeId, home: NodeId, view: &ClusterView) -> Event {
    // That node's register may not have arrived yet.
    let name = view.cluster.atlas().name(home).unwrap_or_default();
    let text = format!(
        "the data of volume {volume} on {name} is the current copy now. What was written here since it was copied is kept: save what \
         you need of it, then `dunlin volume rm {volume} --older --node {}`",
        view.name(view.me())
    );
    Event::general(true, text)
}
