//! Simulates how the daemon updates and promotes standby copies of volumes.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_core::Together;
use dunlin_core::io::{Input, VolumeEvent};
use dunlin_state::model::{StandbyCopy, VolumeId};
use rand::RngExt as _;

use super::Simulation;
use crate::check;
use crate::runtime::Data;

/// A standby copy and its content.
#[derive(Debug, Clone)]
struct Copy {
    reported: StandbyCopy,
    data: Data,
}

#[derive(Debug, Default)]
pub(crate) struct Copies {
    /// Standby copies, by host and volume.
    kept: BTreeMap<(usize, VolumeId), Copy>,
    unanswered: Vec<Promotion>,
}

/// A user's command to promote copies, which is answered when the host has recorded all of them on disk.
#[derive(Debug)]
struct Promotion {
    host: usize,
    /// The volumes, each with the generation that its copy replaces.
    volumes: Vec<(VolumeId, u64)>,
}

impl Simulation {
    /// Updates the standby copies, skipping some at random.
    pub(crate) fn keep_copies(&mut self) {
        for promotion in std::mem::take(&mut self.standby.unanswered) {
            self.await_answer(promotion);
        }
        for host in 0..self.hosts.len() {
            let from = &self.hosts[host];
            let copied = from.engine.as_ref().map(|engine| engine.copied());
            for copied in copied.into_iter().flatten() {
                for node in copied.nodes {
                    if let Some(to) = self.host_of(node).filter(|to| self.reaches(host, *to))
                        && self.rng.random_bool(0.8)
                    {
                        self.copy(host, to, &copied.volume);
                    }
                }
            }
        }
        if self.standby.kept.is_empty() {
            return;
        }
        for host in 0..self.hosts.len() {
            self.report_copies(host);
        }
    }

    fn copy(&mut self, from: usize, to: usize, volume: &VolumeId) {
        let (sender, taker) = (&self.hosts[from], &self.hosts[to]);
        let own = |index: usize| {
            let host = &self.hosts[index];
            let copies = host.engine.iter().flat_map(|engine| engine.volumes());
            let mut own = copies.filter(|copy| copy.node == host.id);
            own.find(|copy| copy.held.volume == *volume)
        };
        // The destination refuses a copy that would overwrite its own data.
        let is_kept = own(to).is_some_and(|own| own.held.used && own.held.given.is_none());
        let (Some(original), Some(data)) = (own(from), sender.runtime.data(volume)) else {
            return;
        };
        if is_kept || !taker.is_up() {
            return;
        }
        let reported = StandbyCopy {
            volume: volume.clone(),
            from: sender.id,
            generation: original.held.generation,
            at: sender.now(self.now).wall,
        };
        let data = data.clone();
        let copy = Copy { reported, data };
        self.standby.kept.insert((to, volume.clone()), copy);
    }

    fn report_copies(&mut self, host: usize) {
        let own = self.standby.kept.iter().filter(|((at, _), _)| *at == host);
        let own: Vec<StandbyCopy> = own.map(|(_, copy)| copy.reported.clone()).collect();
        if self.hosts[host].is_up() {
            self.deliver(host, Input::Copies(own));
        }
    }

    /// A user promotes the newest copy of a volume on a lost host, with the volumes that belong with it, and learns how
    /// old the copy is.
    pub(crate) fn promote(&mut self) {
        let copies = self.standby.kept.iter();
        let lost = copies.filter_map(|((host, volume), copy)| {
            Some((
                copy.reported.at,
                *host,
                self.lost_with(*host, volume, copy)?,
            ))
        });
        let Some((_, host, volumes)) = lost.max() else {
            return;
        };
        let promoted = volumes.into_iter().filter_map(|volume| {
            let copy = self.standby.kept.remove(&(host, volume.clone()))?;
            self.hosts[host].runtime.put_data(volume.clone(), copy.data);
            Some((volume.clone(), self.promote_one(host, volume)))
        });
        let volumes = promoted.collect();
        self.standby.unanswered.push(Promotion { host, volumes });
        self.report_copies(host);
    }

    /// If the host failed after it had recorded only some of the volumes, the user promotes the others again.
    fn await_answer(&mut self, promotion: Promotion) {
        let there = &self.hosts[promotion.host];
        let engine = there.engine.as_ref();
        let Some(engine) = engine.filter(|_| there.stalled_until <= self.now) else {
            return self.standby.unanswered.push(promotion);
        };
        let mut own = engine.volumes();
        own.retain(|copy| copy.node == there.id);
        let is_lost = |(volume, replaced): &&(VolumeId, u64)| {
            let mut held = own.iter().map(|copy| &copy.held);
            !held.any(|held| held.volume == *volume && held.generation > *replaced)
        };
        let lost: Vec<_> = promotion.volumes.iter().filter(is_lost).cloned().collect();
        let is_saved = |(volume, _): &(VolumeId, u64)| engine.is_volume_saved(volume);
        if lost.len() == promotion.volumes.len()
            || promotion.volumes.iter().all(is_saved) && lost.is_empty()
        {
            return;
        }
        for (volume, _) in lost {
            self.promote_one(promotion.host, volume);
        }
        self.standby.unanswered.push(promotion);
    }

    /// The volumes that must be promoted with a volume of a lost host, if this host has copies of them all.
    fn lost_with(&self, host: usize, volume: &VolumeId, copy: &Copy) -> Option<BTreeSet<VolumeId>> {
        let there = &self.hosts[host];
        let engine = there.engine.as_ref();
        let engine = engine.filter(|_| there.stalled_until <= self.now)?;
        let known = engine.volumes();
        let mut counting = known.iter().filter(|copy| copy.counts);
        let home = counting.find(|copy| copy.held.volume == *volume)?.node;
        if home == there.id || home != copy.reported.from || engine.health(home).holds_claims() {
            return None;
        }
        let lost = known.iter().filter(|copy| copy.counts && copy.node == home);
        let lost = lost.map(|copy| copy.held.volume.clone()).collect();
        let mut volumes = Together::find(engine.desired(), volume, &lost).volumes;
        volumes.retain(|volume| !volume.is_anonymous());
        let has = |volume: &VolumeId| self.standby.kept.contains_key(&(host, volume.clone()));
        volumes.iter().all(has).then_some(volumes)
    }

    /// Makes the data that is in place active. Returns the generation that it replaces.
    fn promote_one(&mut self, host: usize, volume: VolumeId) -> u64 {
        self.note(format!("a user promotes {volume} on n{host}"));
        check::accept_loss(self, host, &volume);
        let engine = self.hosts[host].engine.iter();
        let known = engine.flat_map(|engine| engine.volumes());
        let generations = known.filter(|copy| copy.held.volume == volume);
        let generation = generations
            .map(|copy| copy.held.generation)
            .max()
            .unwrap_or(0);
        self.deliver(host, Input::Volume(VolumeEvent::Taken(volume, generation)));
        generation
    }

    /// Whether this host takes its own data of the volume for the current one.
    fn is_home(&self, host: usize, volume: &VolumeId) -> bool {
        let host = &self.hosts[host];
        let mut copies = host.engine.iter().flat_map(|engine| engine.volumes());
        copies.any(|copy| {
            copy.node == host.id && copy.held.volume == *volume && copy.counts && copy.held.used
        })
    }

    pub(super) fn take_over(&mut self, host: usize, boot: u64, volume: VolumeId, generation: u64) {
        if self.hosts[host].boot != boot || !self.hosts[host].is_up() {
            return;
        }
        let key = (host, volume.clone());
        let Some(copy) = self.standby.kept.get(&key) else {
            // A user may have promoted the copy meanwhile.
            if self.is_home(host, &volume) {
                return;
            }
            let text = format!("n{host} is to go on with {volume}, of which it has no copy");
            return self.violation(text);
        };
        let data = copy.data.clone();
        self.hosts[host].runtime.put_data(volume.clone(), data);
        let event = VolumeEvent::TakenOver(volume.clone(), generation);
        self.deliver(host, Input::Volume(event));
        // A copy becomes active once the copies of all the slot's volumes are in place.
        let copies = self.standby.kept.keys();
        let counting = copies.filter(|(at, volume)| *at == host && self.is_home(host, volume));
        let counting: Vec<VolumeId> = counting.map(|(_, volume)| volume.clone()).collect();
        for volume in counting {
            self.note(format!("n{host} goes on with its copy of {volume}"));
            self.outcome.inherited += 1;
            self.standby.kept.remove(&(host, volume));
        }
        self.report_copies(host);
    }
}
