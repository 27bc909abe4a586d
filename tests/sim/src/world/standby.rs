//! Simulates the daemon's I/O for refreshing and promoting standby copies, and the users who promote them.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_core::data::promote::{self, Pick};
use dunlin_core::data::switch::{self, Content, Switch};
use dunlin_core::data::{VolumeError, leftovers, refresh};
use dunlin_core::engine::Engine;
use dunlin_core::io::{Input, VolumeEvent};
use dunlin_state::model::{DiskCause, HeldVolume, NodeId, StandbyCopy, VolumeId};
use rand::RngExt as _;

use super::Simulation;
use crate::check;
use crate::runtime::Data;

/// A standby copy and its content.
#[derive(Debug, Clone)]
pub(super) struct Copy {
    reported: StandbyCopy,
    /// The true time of the refresh.
    made_at: u64,
    data: Data,
}

#[derive(Debug, Default)]
pub(crate) struct Copies {
    /// Standby copies, by host and volume.
    kept: BTreeMap<(usize, VolumeId), Copy>,

    /// Whether refreshes follow the daemon's schedule. Otherwise they happen as often as any setting allows, so that
    /// more of them meet a fault.
    pub(crate) is_scheduled: bool,

    /// Whether transfers between well hosts always succeed.
    pub(crate) is_reliable: bool,

    /// The promotions that engines have ordered, and their hosts have not yet performed.
    pub(super) promoting: BTreeSet<(usize, VolumeId)>,

    /// Whether the next host that has promoted only one of a replica's volumes dies.
    pub(crate) interrupts: bool,
}

impl Copies {
    pub(crate) fn copy_time(&self, host: usize, volume: &VolumeId) -> Option<u64> {
        Some(self.kept.get(&(host, volume.clone()))?.reported.at)
    }

    pub(crate) fn made_at(&self, host: usize, volume: &VolumeId) -> Option<u64> {
        Some(self.kept.get(&(host, volume.clone()))?.made_at)
    }

    pub(crate) fn data(&self, host: usize, volume: &VolumeId) -> Option<&Data> {
        Some(&self.kept.get(&(host, volume.clone()))?.data)
    }

    pub(super) fn on(&self, host: usize) -> BTreeMap<VolumeId, Copy> {
        let own = self.kept.iter().filter(|((at, _), _)| *at == host);
        own.map(|((_, volume), copy)| (volume.clone(), copy.clone()))
            .collect()
    }

    /// Replaces all copies of a host.
    pub(super) fn put(&mut self, host: usize, copies: BTreeMap<VolumeId, Copy>) {
        self.kept.retain(|(at, _), _| *at != host);
        let copies = copies.into_iter();
        self.kept
            .extend(copies.map(|(volume, copy)| ((host, volume), copy)));
    }

    pub(super) fn remove(&mut self, host: usize, volume: &VolumeId) -> Option<Data> {
        Some(self.kept.remove(&(host, volume.clone()))?.data)
    }
}

impl Simulation {
    /// Reports the standby copies, after refreshing them unless a schedule does that.
    pub(crate) fn keep_copies(&mut self) {
        for host in 0..self.hosts.len() {
            let engine = self.hosts[host].engine.as_ref();
            let copied = engine
                .filter(|_| !self.standby.is_scheduled)
                .map(Engine::copied);
            for copied in copied.into_iter().flatten() {
                for node in copied
                    .nodes
                    .into_iter()
                    .take(copied.standby.copies as usize)
                {
                    self.refresh(host, &copied.volumes, node);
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

    /// Refreshes the copies of a set, and returns whether that worked. Some transfers fail at random.
    pub(super) fn refresh(
        &mut self,
        from: usize,
        volumes: &BTreeSet<VolumeId>,
        to: NodeId,
    ) -> bool {
        let to = self.host_of(to).filter(|to| self.reaches(from, *to));
        let to = to.filter(|_| self.standby.is_reliable || self.rng.random_bool(0.8));
        let sender = &self.hosts[from];
        let is_still = |engine| refresh::is_handed_over(engine, volumes);
        let can_read = match sender.condition.disk() {
            Some(DiskCause::Hangs) => false,
            // A reading beside running replicas needs room on the disk.
            Some(_) if sender.disk.full => sender.engine.as_ref().is_some_and(is_still),
            Some(_) | None => true,
        };
        let Some(to) = to.filter(|to| can_read && self.hosts[*to].condition.disk().is_none())
        else {
            return false;
        };
        // The receiver checks the sender's progress before the reading, and again after it.
        if !volumes.iter().all(|volume| self.admits(from, volume, to)) {
            return false;
        }
        self.keep_last_copies(to);
        self.count_reading(from);
        let mut volumes = volumes.iter();
        let is_ok = volumes
            .all(|volume| self.admits(from, volume, to) && self.refresh_one(from, volume, to));
        self.report_copies(to);
        is_ok
    }

    /// Whether a receiver lets this sender overwrite its copy.
    fn admits(&self, from: usize, volume: &VolumeId, to: usize) -> bool {
        let sender = &self.hosts[from];
        let (Some(engine), Some(held)) = (&self.hosts[to].engine, self.held(from, volume)) else {
            return false;
        };
        let mut known = engine.data().into_iter();
        let home = known.find(|copy| copy.counts && copy.held.volume == *volume);
        let (line, progress) = (held.lineage_on(sender.id), Some(&sender.disk.progress));
        let continues = |own: &Copy| {
            refresh::check_continues(engine, &own.reported, (sender.id, &line), progress).is_ok()
        };
        let own = self.standby.kept.get(&(to, volume.clone()));
        home.is_some_and(|home| home.node == sender.id) && own.is_none_or(continues)
    }

    /// Advances a host's progress. The record is overwritten in place, so only a failing disk keeps its last count.
    fn count_reading(&mut self, host: usize) {
        let there = &mut self.hosts[host];
        if there.condition.disk() == Some(DiskCause::Fails) {
            return;
        }
        let wall = there.now(self.now).wall;
        match std::mem::replace(&mut there.timers.has_counted, true) {
            true => there.disk.progress.advance(),
            false => there.disk.progress.begin_run(wall),
        }
        let event = VolumeEvent::Progressed(there.disk.progress.clone());
        self.deliver(host, Input::Volume(event));
    }

    /// A receiver keeps the copies that are the last of their data, before a refresh overwrites them.
    fn keep_last_copies(&mut self, host: usize) {
        let there = &self.hosts[host];
        let wall = there.now(self.now).wall;
        let engine = there.engine.as_ref();
        let last = engine.map(|engine| leftovers::last_copies(engine, wall));
        for record in last.into_iter().flatten() {
            let copy = self.standby.kept.get(&(host, record.volume.clone()));
            if copy.is_some_and(|copy| copy.reported.lineage.as_ref() == Some(&record.lineage))
                && let Some(data) = self.standby.remove(host, &record.volume)
            {
                self.note(format!("n{host} keeps its copy of {}", record.volume));
                self.hosts[host].disk.kept.push((record, data));
                self.report_stored(host);
            }
        }
    }

    /// Reports the kept data and the standby copies on a host's disk, if it has any.
    pub(super) fn report_stored(&mut self, host: usize) {
        let kept = self.hosts[host].disk.kept.iter();
        let kept = Vec::from_iter(kept.map(|(record, _)| record.clone()));
        let has_copies = !self.standby.on(host).is_empty();
        if has_copies || !kept.is_empty() {
            self.deliver(host, Input::Volume(VolumeEvent::Kept(kept)));
            self.report_copies(host);
        }
    }

    /// Moves the data that the switches replace out of its volumes.
    fn keep_replaced(&mut self, host: usize, switches: &[Switch]) {
        let there = &mut self.hosts[host];
        for record in switches.iter().filter_map(|switch| switch.keep.clone()) {
            let data = there.runtime.volumes.remove(&record.volume);
            there.disk.kept.extend(data.map(|data| (record, data)));
        }
    }

    fn refresh_one(&mut self, from: usize, volume: &VolumeId, to: usize) -> bool {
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
            lineage: Some(original.lineage_on(sender.id)),
            position: sender.disk.progress.position(),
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
        check::refresh_loses_nothing(self, (from, to), volume);
        let made_at = self.now;
        let copy = Copy {
            reported,
            made_at,
            data,
        };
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
            let plan = promote::plan(engine, &lost, Pick::On(engine.me().node)).ok()?;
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
            Some((
                volume.clone(),
                promote::plan(engine, &lost, Pick::Newest).ok()?,
            ))
        });
        if let Some((volume, plan)) = accepted
            && let Some(to) = self.host_of(plan.to).filter(|to| self.reaches(host, *to))
        {
            check::promotion_loses_least(self, &volume, to);
            self.promote_on(to, plan.volumes);
        }
    }

    /// A user runs `volume promote` on this host without options, also for a volume of which only a copy is left.
    pub(crate) fn promote_newest(&mut self, host: usize, volume: &VolumeId) {
        let plan = self.responsive_engine(host).map(|engine| {
            match promote::lost_primary(engine, volume, false) {
                Err(VolumeError::NoData(_)) => promote::orphan(engine, volume, Pick::Newest),
                lost => promote::plan(engine, &lost?, Pick::Newest),
            }
        });
        match plan {
            Some(Ok(plan)) => {
                if let Some(to) = self.host_of(plan.to) {
                    self.promote_on(to, plan.volumes);
                }
            }
            Some(Err(error)) => self.note(format!("n{host} refuses a promotion: {error}")),
            None => {}
        }
    }

    /// Moves older copies out of the way of standby copies.
    pub(super) fn set_aside(&mut self, host: usize, set: BTreeSet<VolumeId>) {
        let changes = Vec::from_iter(set.into_iter().map(|volume| (volume, Content::Aside)));
        let wall = self.hosts[host].now(self.now).wall;
        let engine = self.responsive_engine(host);
        let Some(Ok(switches)) = engine.map(|engine| switch::plan(engine, &changes, wall)) else {
            return;
        };
        self.note(format!("n{host} sets its older copies aside"));
        self.keep_replaced(host, &switches);
        self.report_switches(host, switches);
    }

    pub(crate) fn promote_on(&mut self, host: usize, volumes: BTreeSet<VolumeId>) {
        let planned = self.responsive_engine(host).and_then(|engine| {
            let changes = promote::locally(engine, volumes.first()?).ok()?;
            Some((
                switch::plan(engine, &changes, self.hosts[host].now(self.now).wall).ok()?,
                changes,
            ))
        });
        // The daemon writes a journal before it changes anything.
        let Some((switches, changes)) = planned.filter(|_| !self.hosts[host].disk.full) else {
            return;
        };
        self.keep_replaced(host, &switches);
        for (volume, content) in changes {
            if content != Content::Same
                && let Some(data) = self.standby.remove(host, &volume)
            {
                self.hosts[host].runtime.put_data(volume.clone(), data);
            }
            self.outcome.promoted += 1;
            self.note(format!("a user promotes {volume} on n{host}"));
            check::accept_loss(self, host, &volume);
        }
        self.report_switches(host, switches);
    }

    fn report_switches(&mut self, host: usize, switches: Vec<Switch>) {
        let lines = switches
            .into_iter()
            .map(|switch| (switch.volume, switch.line));
        self.deliver(host, Input::Volume(VolumeEvent::Switched(lines.collect())));
        self.report_stored(host);
        self.report_copies(host);
    }

    /// Whether this host takes its own data of the volume for the current one.
    fn is_home(&self, host: usize, volume: &VolumeId) -> bool {
        let host = &self.hosts[host];
        let mut copies = host.engine.iter().flat_map(|engine| engine.volumes());
        copies.any(|copy| {
            copy.node == host.id && copy.held.volume == *volume && copy.counts && copy.held.used
        })
    }

    /// Whether this host has yet to promote another volume of the replica that mounts this one.
    fn is_halfway(&self, host: usize, volume: &VolumeId) -> bool {
        let engine = self.hosts[host].engine.iter();
        let mut services = engine.flat_map(|engine| engine.desired().services.values());
        services.any(|service| {
            let mounts = &service.spec.volumes;
            let has = |volume: &VolumeId| mounts.iter().any(|mount| mount.source == volume.name());
            let is_sibling = |other: &VolumeId| has(other) && other.replica() == volume.replica();
            let mut promoting = self.standby.promoting.iter();
            has(volume) && promoting.any(|(at, other)| *at == host && is_sibling(other))
        })
    }

    pub(super) fn take_over(&mut self, host: usize, boot: u64, volume: VolumeId, generation: u64) {
        let key = (host, volume.clone());
        self.standby.promoting.remove(&key);
        if self.hosts[host].boot != boot || !self.hosts[host].is_up() {
            return;
        }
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
        if self.standby.interrupts && self.is_halfway(host, &volume) {
            self.standby.interrupts = false;
            crate::worst::interrupt_takeover(self, host);
        }
    }
}
