//! Leaves this node's data to a standby copy when its host keeps the replicas from serving.
//!
//! The node reports an [`Impediment`] for the volume. If that lasts and an [heir](heir::find) is well, the node stops
//! the replicas, lets their votes expire, sends the last writes, and yields. Other nodes then treat the data as that of
//! a lost node, so the takeover and its safety are the same as after a power cut. The node goes back to serving if the
//! fault ends or the heir fails first.

mod heir;

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::Now;
use dunlin_state::model::{
    DiskCause, HeldVolume, HostFault, Impediment, ServiceKey, ServiceSpec, Slot, SlotId,
    StandbyCopy, VolumeId, VolumeMount, YieldStage,
};

use super::replica::LocalReplica;
use super::{Reconciler, Shared};
use crate::cluster::ClusterView;
use crate::cluster::volumes::continuity;
use crate::cluster::volumes::copied::{asked_setting, copied_sets};
use crate::commitments::lease::VOTE_MS;
use crate::io::{Effect, Event, Outbox};
use crate::placement::resolve_runtime;

/// Milliseconds between two looks while the host has a fault.
const LOOK_MS: u64 = 1_000;

/// Milliseconds after which a replica on reverted data has more to lose by a stop than the cluster has by its writes.
const ESTABLISHED_MS: u64 = 600_000;

/// Milliseconds for which a fault must last until the node halts. The probe of a hung disk has already waited.
fn patience(cause: HostFault) -> u64 {
    match cause {
        HostFault::DiskHangs | HostFault::Reverted => 0,
        HostFault::DiskFails => 5_000,
        HostFault::DiskFull | HostFault::Other => 15_000,
        // A restart or an upgrade of the engine takes less.
        HostFault::NoEngine => 35_000,
    }
}

/// Milliseconds that the last writes may take to reach the heir.
fn handover_time(cause: HostFault) -> u64 {
    match cause {
        HostFault::DiskHangs | HostFault::Reverted => 0,
        HostFault::DiskFails => 15_000,
        HostFault::DiskFull | HostFault::NoEngine | HostFault::Other => 60_000,
    }
}

#[derive(Debug, Default)]
pub(crate) struct Yielding {
    impeded: BTreeMap<VolumeId, Course>,
    look_at: Option<u64>,
}

#[derive(Debug, Clone, Copy)]
struct Course {
    reported: Impediment,
    /// When its stage began.
    entered: Now,
}

impl Course {
    fn new(cause: HostFault, now: Now) -> Self {
        let reported = Impediment {
            cause,
            since: now.wall,
            stage: YieldStage::Noticed,
        };
        Self {
            reported,
            entered: now,
        }
    }

    /// Takes the next step if it is due. `copied` is `None` if there is no heir.
    fn step(mut self, copied: Option<heir::Copies>, now: Now) -> Self {
        let Impediment { cause, stage, .. } = self.reported;
        let waited = now.mono.saturating_sub(self.entered.mono);
        let next = match (stage, copied) {
            (_, None) => YieldStage::Noticed,
            (YieldStage::Noticed, Some(_)) if waited >= patience(cause) => YieldStage::Halted,
            // By then the runtime has killed what did not stop, even without its engine.
            (YieldStage::Halted, Some(_)) if waited >= VOTE_MS => match handover_time(cause) {
                0 => YieldStage::Yielded,
                _ => YieldStage::HandsOver,
            },
            (YieldStage::HandsOver, Some(heir::Copies { at, are_fresh }))
                if at >= self.entered.wall || are_fresh && waited >= handover_time(cause) =>
            {
                YieldStage::Yielded
            }
            (_, Some(_)) => stage,
        };
        if next != stage {
            (self.reported.stage, self.entered) = (next, now);
        }
        self
    }
}

impl Yielding {
    pub(super) fn poll_timeout(&self) -> Option<u64> {
        self.look_at
    }
}

/// The faults of this host, as they concern its replicas.
struct Faults<'a> {
    view: &'a ClusterView,
    replicas: Vec<&'a LocalReplica>,
    vacant: Vec<(&'a ServiceKey, &'a ServiceSpec)>,
    /// The time of the newest standby copy or backup that is ahead of each volume.
    ahead: BTreeMap<VolumeId, u64>,
    now: Now,
}

impl Faults<'_> {
    fn users<'s>(&'s self, volume: &'s VolumeId) -> impl Iterator<Item = &'s LocalReplica> {
        let all = self.replicas.iter().copied();
        all.filter(move |replica| replica.volumes().any(|other| other == *volume))
    }

    /// The fault that keeps a volume's replicas from serving. A halt keeps them from showing that they could.
    fn of(&self, volume: &VolumeId, halted: Option<HostFault>) -> Option<HostFault> {
        if self.ahead.contains_key(volume) {
            return Some(HostFault::Reverted);
        }
        let host = &self.view.host;
        let disk = host.disk_fault(volume).map(|fault| {
            let cause = match fault.cause {
                DiskCause::Full => HostFault::DiskFull,
                DiskCause::Hangs => HostFault::DiskHangs,
                DiskCause::Fails => HostFault::DiskFails,
            };
            (cause, fault.is_broken())
        });
        let vacant = || {
            let all = self.vacant.iter();
            all.filter(|(key, spec)| volume.is_used_by(key, &spec.volumes))
        };
        let disk = disk.filter(|(cause, is_certain)| {
            let is_failing = |replica: &LocalReplica| replica.is_failing(self.now.mono);
            *is_certain
                || halted == Some(*cause)
                || self.users(volume).any(is_failing)
                || vacant().next().is_some()
        });
        let is_engineless =
            |replica: &LocalReplica| replica.is_down() && replica.lacks_engine(self.view);
        disk.map(|(cause, _)| cause).or_else(|| {
            let stays = halted == Some(HostFault::NoEngine)
                && !host.runtimes.iter().any(|name| name == "docker");
            let lacks_runtime =
                vacant().any(|(_, spec)| resolve_runtime(spec, &host.runtimes).is_err());
            (stays || lacks_runtime || self.users(volume).any(is_engineless))
                .then_some(HostFault::NoEngine)
        })
    }

    /// Whether replicas have long worked with reverted data, as when the standby was away at their start.
    fn is_established(&self, volume: &VolumeId) -> bool {
        let is_old = |at: u64| self.now.wall.saturating_sub(at) >= ESTABLISHED_MS;
        let has_run = |replica: &LocalReplica| {
            replica.may_run() && replica.claim.started_at.is_some_and(is_old)
        };
        self.ahead.get(volume).is_some_and(|at| is_old(*at)) && self.users(volume).any(has_run)
    }

    /// The course of a set of volumes after this look, with the volumes that it concerns.
    fn pursue(
        &self,
        set: &BTreeSet<VolumeId>,
        before: &BTreeMap<VolumeId, Course>,
    ) -> Vec<(VolumeId, Course)> {
        let known = set.iter().filter_map(|volume| before.get(volume));
        let known = known.max_by_key(|course| course.reported.stage).copied();
        let halted = known.filter(|course| course.reported.stage >= YieldStage::Halted);
        let halted = halted.map(|course| course.reported.cause);
        let mut causes = set.iter().filter_map(|volume| self.of(volume, halted));
        let reverted = set.iter().any(|volume| self.ahead.contains_key(volume));
        let Some(cause) = reverted.then_some(HostFault::Reverted).or(causes.next()) else {
            return Vec::new();
        };
        let mut course = known.unwrap_or_else(|| Course::new(cause, self.now));
        course.reported.cause = cause;
        let is_established = set.iter().any(|volume| self.is_established(volume));
        let copied = heir::find(self.view, set, course.reported).filter(|_| !is_established);
        // Without an heir, replicas still must not write to reverted data.
        let is_barred = reverted && !is_established;
        if is_barred && copied.is_none() {
            if course.reported.stage != YieldStage::Halted {
                (course.reported.stage, course.entered) = (YieldStage::Halted, self.now);
            }
        } else {
            course = course.step(copied, self.now);
        }
        let concerned = set.iter().filter(|volume| {
            copied.is_some() && course.reported.stage >= YieldStage::Halted
                || self.of(volume, None) == Some(cause)
        });
        Vec::from_iter(concerned.map(|volume| (volume.clone(), course)))
    }
}

/// The services with standby copies that should run with this node's data, and have lost their slots. A node gives up a
/// slot that fails to start, and bids for none while its disk is full.
fn vacant<'a>(
    view: &'a ClusterView,
    replicas: &[&LocalReplica],
) -> Vec<(&'a ServiceKey, &'a ServiceSpec)> {
    let atlas = view.cluster.atlas();
    let all = view.desired.services.iter().filter(|(key, service)| {
        if service.spec.policy.standby.is_empty() {
            return false;
        }
        let slot = SlotId {
            service: (*key).clone(),
            slot: Slot::Replica(0),
        };
        let is_here = |mount: &VolumeMount| {
            let home = mount.pinning(&slot).and_then(|volume| atlas.home(&volume));
            home.is_some_and(|(home, _)| home == view.me())
        };
        service.running
            && service.replicas > 0
            && service.spec.job.is_none()
            && service.spec.volumes.iter().any(is_here)
            && replicas.iter().all(|one| one.claim.slot.service != **key)
    });
    all.map(|(key, service)| (key, &*service.spec)).collect()
}

fn newest_ahead<'a>(
    view: &ClusterView,
    own: impl Iterator<Item = &'a HeldVolume>,
) -> BTreeMap<VolumeId, u64> {
    let copies = continuity::ahead(view).map(|(_, copy)| (copy.volume.clone(), copy.at));
    let saved = own.filter(|held| held.backup.is_some());
    let backups = saved.filter_map(|held| {
        let backup = continuity::backup_ahead(view, &held.volume)?;
        Some((held.volume.clone(), backup.at))
    });
    let mut all: Vec<_> = copies.chain(backups).collect();
    all.sort();
    all.into_iter().collect()
}

fn is_automatic(view: &ClusterView, volume: &VolumeId) -> bool {
    let asked = asked_setting(&view.cluster, &view.desired, volume);
    asked.is_some_and(|(_, standby)| standby.is_automatic())
}

/// This node's active volumes, grouped into those that fail over together. Any other volume stands alone.
fn sets(view: &ClusterView, mut own: BTreeSet<VolumeId>) -> Vec<BTreeSet<VolumeId>> {
    let automatic = BTreeSet::from_iter(own.extract_if(.., |volume| is_automatic(view, volume)));
    let together = copied_sets(&view.cluster, &view.desired, &automatic).into_iter();
    let alone = own.into_iter().map(|volume| BTreeSet::from([volume]));
    together.map(|set| &set & &automatic).chain(alone).collect()
}

impl Reconciler {
    /// Schedules a look at this node's data, after a change of its host, its replicas or any standby copy.
    pub(crate) fn look_at_data(&mut self, now: Now) {
        self.shared.yielding.look_at = Some(now.mono);
    }

    /// Updates the impediments of this node's volumes. Returns whether any has changed.
    pub(crate) fn pursue_yields(&mut self, view: &ClusterView, now: Now, out: &mut Outbox) -> bool {
        let Shared {
            yielding, volumes, ..
        } = &mut self.shared;
        let is_due = yielding.look_at.take_if(|at| *at <= now.mono).is_some();
        if !is_due {
            return false;
        }
        let fails_over = |copy: &&StandbyCopy| is_automatic(view, &copy.volume);
        if volumes.stand_in(continuity::forgotten(view).filter(fails_over), view) {
            // The report of the new records brings the next look.
            return true;
        }
        if volumes.held().next().is_none() {
            return false;
        }
        let replicas = Vec::from_iter(self.commitments.claims.values());
        let faults = Faults {
            view,
            vacant: vacant(view, &replicas),
            replicas,
            ahead: newest_ahead(view, volumes.held()),
            now,
        };
        let has_fault = !faults.ahead.is_empty()
            || !faults.vacant.is_empty()
            || !view.host.disk_faults.is_empty()
            || faults.replicas.iter().any(|one| one.lacks_engine(view));
        if !has_fault && yielding.impeded.is_empty() {
            return false;
        }
        let is_active = |held: &&HeldVolume| {
            let home = view.cluster.atlas().home(&held.volume);
            held.used && held.given.is_none() && home.is_some_and(|(home, _)| home == view.me())
        };
        let own = volumes.held().filter(is_active);
        let own = BTreeSet::from_iter(own.map(|held| held.volume.clone()));
        yielding.look_at = (!own.is_empty()).then_some(now.mono + LOOK_MS);
        let before = std::mem::take(&mut yielding.impeded);
        for set in sets(view, own) {
            let courses = faults.pursue(&set, &before);
            if let Some((volume, course)) = courses.first() {
                report(view, (volume, course), before.get(volume), out);
            }
            yielding.impeded.extend(courses);
        }
        volumes.set_impediments(|volume| Some(yielding.impeded.get(volume)?.reported))
    }
}

fn report(
    view: &ClusterView,
    (volume, course): (&VolumeId, &Course),
    before: Option<&Course>,
    out: &mut Outbox,
) {
    let Impediment { cause, stage, .. } = course.reported;
    if stage == YieldStage::Yielded && before.is_none_or(|before| before.reported.stage != stage) {
        let why = cause.describe(&view.host.name);
        let text = format!("a standby copy is to take over volume {volume}: {why}");
        out.effect(Effect::Event(Event::general(true, text)));
    }
}
