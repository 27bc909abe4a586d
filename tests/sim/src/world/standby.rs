//! Simulates the daemon's I/O for refreshing and promoting standby copies, and the users who promote them.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_core::data::promote;
use dunlin_core::engine::Engine;
use dunlin_core::io::{Input, VolumeEvent};
use dunlin_state::model::{HeldVolume, NodeId, StandbyCopy, VolumeId};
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
    /// Whether refreshes follow the daemon's schedule. Otherwise they happen as often as any setting allows, so that
    /// more of them meet a fault.
    pub(crate) is_scheduled: bool,
}

impl Copies {
    pub(crate) fn copy_time(&self, host: usize, volume: &VolumeId) -> Option<u64> {
        Some(self.kept.get(&(host, volume.clone()))?.reported.at)
    }

    pub(super) fn remove(&mut self, host: usize, volume: &VolumeId) -> Option<Data> {
        Some(self.kept.remove(&(host, volume.clone()))?.data)
    }
}

/// A user's command to promote copies, which is answered when the host has recorded all of them on disk.
#[derive(Debug)]
struct Promotion {
    host: usize,
    /// The volumes, each with the generation that its copy replaces.
    volumes: Vec<(VolumeId, u64)>,
}

impl Simulation {
    /// Reports the standby copies, after refreshing them unless a schedule does that.
    pub(crate) fn keep_copies(&mut self) {
        for promotion in std::mem::take(&mut self.standby.unanswered) {
            self.await_answer(promotion);
        }
        for host in 0..self.hosts.len() {
            let engine = self.hosts[host].engine.as_ref();
            let copied = engine
                .filter(|_| !self.standby.is_scheduled)
                .map(Engine::copied);
            for copied in copied.into_iter().flatten() {
                for node in copied.nodes {
                    self.refresh(host, &copied.volume, node);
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

    /// A host's record of its own data of a volume.
    pub(crate) fn held(&self, host: usize, volume: &VolumeId) -> Option<HeldVolume> {
        let host = &self.hosts[host];
        let mut copies = host.engine.as_ref()?.volumes().into_iter();
        let own = copies.find(|copy| copy.node == host.id && copy.held.volume == *volume);
        own.map(|copy| copy.held)
    }

    /// Refreshes a copy, and returns whether that worked. Some transfers fail at random.
    pub(super) fn refresh(&mut self, from: usize, volume: &VolumeId, to: NodeId) -> bool {
        let to = self.host_of(to).filter(|to| self.reaches(from, *to));
        let Some(to) = to.filter(|_| self.rng.random_bool(0.8)) else {
            return false;
        };
        let sender = &self.hosts[from];
        let (Some(original), Some(data)) = (self.held(from, volume), sender.runtime.data(volume))
        else {
            return false;
        };
        let reported = StandbyCopy {
            volume: volume.clone(),
            from: sender.id,
            generation: original.generation,
            at: sender.now(self.now).wall,
        };
        let data = data.clone();
        match self.held(to, volume) {
            // The data that a move has left becomes the copy.
            Some(own) if own.given.is_some() && !self.is_home(to, volume) => {
                self.deliver(to, Input::Volume(VolumeEvent::Dropped(volume.clone())));
            }
            // The destination refuses a copy that would overwrite its own data.
            Some(own) if own.used => return false,
            Some(_) | None => {}
        }
        let copy = Copy { reported, data };
        self.standby.kept.insert((to, volume.clone()), copy);
        true
    }

    fn report_copies(&mut self, host: usize) {
        let own = self.standby.kept.iter().filter(|((at, _), _)| *at == host);
        let own: Vec<StandbyCopy> = own.map(|(_, copy)| copy.reported.clone()).collect();
        if self.hosts[host].is_up() {
            self.deliver(host, Input::Copies(own));
        }
    }

    fn responsive_engine(&self, host: usize) -> Option<&Engine> {
        let host = &self.hosts[host];
        host.engine
            .as_ref()
            .filter(|_| host.stalled_until <= self.now)
    }

    /// A user looks for the latest copy that came from a lost host, and runs `volume promote --node` where it is.
    pub(crate) fn promote_named(&mut self) {
        let copies = self.standby.kept.iter();
        let plans = copies.filter_map(|((host, volume), copy)| {
            let engine = self.responsive_engine(*host)?;
            let lost = promote::lost_primary(engine, volume, false).ok()?;
            let plan = promote::plan(engine, &lost, Some(engine.me().node)).ok()?;
            (lost.node == copy.reported.from).then_some((copy.reported.at, *host, plan.volumes))
        });
        if let Some((_, host, volumes)) = plans.max() {
            self.promote_on(host, volumes);
        }
    }

    /// A user runs `volume promote` on this host for one volume after the other, until it accepts one.
    pub(crate) fn promote_any(&mut self, host: usize) {
        let accepted = self.standby.kept.keys().find_map(|(_, volume)| {
            let engine = self.responsive_engine(host)?;
            let lost = promote::lost_primary(engine, volume, false).ok()?;
            Some((volume.clone(), promote::plan(engine, &lost, None).ok()?))
        });
        if let Some((volume, plan)) = accepted
            && let Some(to) = self.host_of(plan.to).filter(|to| self.reaches(host, *to))
        {
            check::promotion_loses_least(self, &volume, to);
            self.promote_on(to, plan.volumes);
        }
    }

    fn promote_on(&mut self, host: usize, volumes: BTreeSet<VolumeId>) {
        let promoted = volumes.into_iter().map_while(|volume| {
            let (is_here, _) = promote::local_source(self.responsive_engine(host)?, &volume);
            if !is_here {
                let data = self.standby.remove(host, &volume)?;
                self.hosts[host].runtime.put_data(volume.clone(), data);
            }
            self.outcome.promoted += 1;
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

    /// Makes the data that is in place active. Returns the generation that it replaces.
    fn promote_one(&mut self, host: usize, volume: VolumeId) -> u64 {
        self.note(format!("a user promotes {volume} on n{host}"));
        check::accept_loss(self, host, &volume);
        let engine = self.hosts[host].engine.as_ref();
        let generation = engine.map_or(0, |engine| promote::local_source(engine, &volume).1);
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
