//! Images of a host's disk, as a hypervisor takes them: for a revert, or for a clone that boots beside its original.

use std::collections::BTreeMap;

use dunlin_core::engine::Engine;
use dunlin_state::model::{NodeId, VolumeId};
use rand::RngExt as _;

use super::standby::Copy;
use super::{Next, SECOND, Simulation};
use crate::disk::Disk;
use crate::faults::Fault;
use crate::runtime::Data;

/// A first daemon that is superseded within this time takes its host for the clone.
const YOUNG: u64 = 30 * SECOND;

#[derive(Debug, Clone)]
pub(crate) struct Image {
    node: NodeId,
    of: usize,
    disk: Disk,
    volumes: BTreeMap<VolumeId, Data>,
    copies: BTreeMap<VolumeId, Copy>,
}

impl Simulation {
    pub(crate) fn take_image(&mut self, host: usize) -> Image {
        self.note(format!("a user takes an image of n{host}"));
        let there = &self.hosts[host];
        let mut disk = there.disk.clone();
        disk.crash(0);
        Image {
            node: there.id,
            of: host,
            disk,
            volumes: there.runtime.volumes.clone(),
            copies: self.standby.on(host),
        }
    }

    /// Cuts a host's power and replaces its disk. With another host's image it becomes that host's clone.
    pub(crate) fn put_image(&mut self, host: usize, image: Image) {
        self.outcome.faults += 1;
        self.power_off(host);
        self.note(format!("n{host} gets the image of n{}", image.of));
        if image.of != host {
            self.hosts[image.of].twin = Some(host);
            self.hosts[host].twin = Some(image.of);
        }
        let there = &mut self.hosts[host];
        (there.id, there.name) = (image.node, format!("n{}", image.of));
        let later = std::mem::replace(&mut there.disk, image.disk);
        there.disk.boot_after(&later);
        there.runtime.volumes = image.volumes;
        self.standby.put(host, image.copies);
    }

    /// Deletes a clone with its disk.
    pub(crate) fn delete_clone(&mut self, host: usize) {
        self.power_off(host);
        self.note(format!("a user deletes n{host}"));
        let there = &mut self.hosts[host];
        there.is_absent = true;
        there.runtime.volumes.clear();
        there.disk.kept.clear();
        self.standby.put(host, BTreeMap::new());
        if let Some(original) = there.twin {
            self.follow_twin(original);
            (self.hosts[host].twin, self.hosts[original].twin) = (None, None);
        }
    }

    /// Called before a daemon starts. Its boot epoch follows the clock, so it is later than any of its twin, and its
    /// connections replace the twin's.
    pub(super) fn follow_twin(&mut self, host: usize) {
        if let Some(twin) = self.hosts[host].twin {
            let other = self.hosts[twin].disk.clone();
            self.hosts[host].disk.boot_after(&other);
            self.by_id.insert(self.hosts[host].id, host);
        }
    }

    /// The daemon has seen a later start of its node and exits. Its service manager starts it again, which fails
    /// on a host that has just booted and has no lease.
    pub(super) fn exit_superseded(&mut self, host: usize) {
        let there = &mut self.hosts[host];
        let has_lease = there.engine.as_ref().is_some_and(Engine::holds_lease);
        let is_young = there.first_start == Some(there.boot) && self.now < there.started_at + YOUNG;
        there.is_absent = is_young && !has_lease;
        let stays_out = there.is_absent;
        self.note(format!("n{host} is superseded, stays out: {stays_out}"));
        self.kill(host);
        if let Some(twin) = self.hosts[host].twin {
            self.by_id.insert(self.hosts[host].id, twin);
        }
        let at = self.now + self.rng.random_range(SECOND..5 * SECOND);
        self.queue.push(at, Next::Plan(Fault::Start(host)));
    }
}
