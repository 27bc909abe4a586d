//! I11: a service with automatic failover returns while a fault lasts, if a majority of its voters and a fresh copy are
//! well. Only the specification comes from an engine.

use dunlin_state::model::{DiskCause, Failover, ServiceSpec, SlotId, VolumeId};

use super::writes::lacks;
use crate::node::Host;
use crate::world::{SECOND, Simulation};

/// The longest outage, counted from when the daemon's probes can have noticed the fault.
pub(crate) const RETURNS_WITHIN: u64 = 75 * SECOND;

/// A replica has returned once it has served for this long. A shorter run does not end an outage.
const STEADY: u64 = 5 * SECOND;

/// One slot's service to its clients.
#[derive(Debug)]
pub(crate) struct Uptime {
    pub(crate) slot: SlotId,
    pub(crate) volumes: Vec<VolumeId>,
    pub(crate) spec: ServiceSpec,
    /// The host that serves, and since when.
    serving: Option<(usize, u64)>,
    /// When the present outage began.
    down_since: Option<u64>,
    /// Since when the present outage could have been ended.
    owed_since: Option<u64>,
}

impl Uptime {
    pub(crate) fn new(slot: SlotId, spec: ServiceSpec) -> Self {
        let mounts = spec.volumes.iter();
        Self {
            volumes: mounts.filter_map(|mount| mount.pinning(&slot)).collect(),
            slot,
            spec,
            serving: None,
            down_since: None,
            owed_since: None,
        }
    }

    /// The host that serves, and since when.
    pub(crate) fn serving(&self) -> Option<(usize, u64)> {
        self.serving
    }

    pub(crate) fn is_steady(&self) -> bool {
        self.serving.is_some() && self.down_since.is_none()
    }

    /// Call this several times a second.
    pub(crate) fn observe(&mut self, world: &mut Simulation) {
        let now = world.now;
        let server = world.hosts.iter().find(|host| self.serves(world, host));
        self.serving = server.map(|host| match self.serving {
            Some((before, since)) if before == host.index => (before, since),
            Some(_) | None => (host.index, now),
        });
        match self.serving {
            Some((_, since)) if since + STEADY <= now => {
                let down = self.down_since.take().filter(|_| self.owed_since.is_some());
                (world.outcome.replacement).extend(down.map(|down| since.saturating_sub(down)));
                self.owed_since = None;
            }
            Some(_) => {}
            None => self.observe_outage(world),
        }
    }

    fn observe_outage(&mut self, world: &mut Simulation) {
        let now = world.now;
        self.down_since.get_or_insert(now);
        let Some(heir) = self.heir(world) else {
            self.owed_since = None;
            return;
        };
        let noticed = world.hosts.iter().map(|host| host.condition.noticed_at);
        let since = noticed.fold(*self.owed_since.get_or_insert(now), u64::max);
        if since + RETURNS_WITHIN < now {
            self.owed_since = None;
            let own = world.hosts.iter().filter_map(|host| {
                let claims = &host.engine.as_ref()?.register(host.id)?.report.claims;
                let claim = claims.iter().find(|claim| claim.slot == self.slot)?;
                Some(format!("; n{}: {}", host.index, claim.message.as_ref()?))
            });
            let (slot, waits) = (&self.slot, String::from_iter(own));
            world.violation(format!(
                "I11: {slot} stays down, although n{heir} and a majority are well{waits}"
            ));
        }
    }

    /// Whether clients reach a replica here that stores their writes, and has not forgotten earlier ones.
    fn serves(&self, world: &Simulation, host: &Host) -> bool {
        let runtime = &host.runtime;
        let mut volumes = self.volumes.iter();
        runtime.answering_since(&self.slot, world.now).is_some()
            && !runtime.is_unwritable
            && hears(world, host)
            && !volumes.any(|volume| is_behind(world, host.index, volume))
    }

    /// A host that could run the slot with fresh copies, if it may do so without a user.
    fn heir(&self, world: &Simulation) -> Option<usize> {
        let policy = &self.spec.policy;
        let standby = policy.standby.values().next()?;
        let votes = |host: &&Host| {
            // A full disk may be repaired with the old votes on it, so its node has to store each new one.
            let is_full = host.condition.disk() == Some(DiskCause::Full);
            policy.voters.contains(&host.id) && host.is_up() && hears(world, host) && !is_full
        };
        let mut voters = Vec::from_iter(world.hosts.iter().filter(votes).map(|host| host.id));
        voters.sort_unstable();
        voters.dedup();
        if standby.failover != Failover::Auto || voters.len() * 2 <= policy.voters.len() {
            return None;
        }
        let is_fresh = |host: &Host, volume: &VolumeId| {
            let made = world.standby.made_at(host.index, volume);
            made.is_some_and(|made| world.now - made < standby.max_age() * 1_000)
        };
        let mut well = world.hosts.iter().filter(|host| is_well(world, host));
        let heir = well.find(|host| self.volumes.iter().all(|volume| is_fresh(host, volume)));
        heir.map(|host| host.index)
    }
}

/// Whether packets of some other running host arrive.
fn hears(world: &Simulation, host: &Host) -> bool {
    let mut others = world.hosts.iter();
    others.any(|other| {
        other.index != host.index && other.is_up() && world.network.carries(other.index, host.index)
    })
}

pub(crate) fn is_well(world: &Simulation, host: &Host) -> bool {
    host.is_up() && host.condition.ailment().is_none() && hears(world, host)
}

/// Whether a running host's standby copy has writes that this node once made, and no longer has.
pub(crate) fn is_behind(world: &Simulation, host: usize, volume: &VolumeId) -> bool {
    let own = &world.hosts[host];
    let data = own.runtime.data(volume);
    let others = world.hosts.iter().filter(|other| other.is_up());
    let mut copies = others.filter_map(|other| world.standby.data(other.index, volume));
    copies.any(|copy| {
        let mut writes = copy.writes.iter();
        writes.any(|write| world.hosts[write.0.0].id == own.id && lacks(data, write))
    })
}
