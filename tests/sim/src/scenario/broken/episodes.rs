//! The faults of the scenario `broken`. The invariants are checked all the time; an episode adds what only it can know.

use dunlin_state::model::{DiskCause, Failover};
use rand::RngExt as _;

use super::Site;
use crate::check::{self, RETURNS_WITHIN};
use crate::faults::{Fault, strike};
use crate::scenario::fleet::{Checked, require};
use crate::world::{Ailment, SECOND, Symptom};

const FAILS: Ailment = Ailment::Disk(DiskCause::Fails);
const HANGS: Ailment = Ailment::Disk(DiskCause::Hangs);
const FULL: Ailment = Ailment::Disk(DiskCause::Full);

/// Seconds for which a fault lasts that must cause no failover: longer than any failover takes.
const LASTS: u64 = 100;

/// Seconds in which a daemon notices any fault of its disk.
const NOTICED_WITHIN: u64 = 60;

#[derive(Clone, Copy)]
pub(super) struct Episode {
    pub(super) name: &'static str,
    pub(super) failover: Failover,
    /// Gets the host that serves.
    pub(super) run: fn(&mut Site, usize) -> Checked,
}

const fn auto(name: &'static str, run: fn(&mut Site, usize) -> Checked) -> Episode {
    Episode {
        name,
        failover: Failover::Auto,
        run,
    }
}

pub(super) const EPISODES: [Episode; 16] = [
    auto("failing disk", Site::failing_disk),
    auto("hung disk", Site::hung_disk),
    auto("full disk", Site::full_disk),
    auto("dead engine", Site::dead_engine),
    auto("deaf host", Site::deaf_host),
    auto("reverted disk", Site::reverted_disk),
    auto("clone", Site::cloned_host),
    auto("broken voter", Site::broken_voter),
    auto("broken standby", Site::broken_standby),
    auto("slow host", Site::slow_host),
    auto("restart of the engine", Site::engine_restart),
    auto("shared fault", Site::shared_fault),
    auto("full disk beside a replica", |site, holder| {
        site.keeps_serving(holder, FULL)
    }),
    auto("dead engine beside a replica", |site, holder| {
        site.keeps_serving(holder, Ailment::Engine)
    }),
    auto("power cut without a standby", Site::power_cut),
    Episode {
        name: "reverted disk without failover",
        failover: Failover::Ask,
        run: Site::reverted_disk_waits,
    },
];

/// Faults that the database must get away from.
impl Site {
    fn failing_disk(&mut self, holder: usize) -> Checked {
        let symptom = self.draw(&[Symptom::Silent, Symptom::Unready, Symptom::Dies])?;
        self.world.afflict(holder, FAILS, symptom);
        self.returns()
    }

    fn hung_disk(&mut self, holder: usize) -> Checked {
        let symptom = self.draw(&[Symptom::Silent, Symptom::Unready])?;
        self.world.afflict(holder, HANGS, symptom);
        if self.world.rng.random_bool(0.3) {
            // The disk returns in the middle of the failover, and with it a replica that was not killed.
            self.wait_some(25..75)?;
            self.world.repair(holder);
        }
        self.returns()
    }

    fn full_disk(&mut self, holder: usize) -> Checked {
        // Without a check, nothing shows that a running replica does not serve.
        let spec = &self.database.spec;
        let symptom = match spec.health.is_some() || spec.readiness.is_some() {
            true => self.draw(&[Symptom::Unready, Symptom::Dies])?,
            false => Symptom::Dies,
        };
        self.world.afflict(holder, FULL, symptom);
        self.returns()
    }

    fn dead_engine(&mut self, holder: usize) -> Checked {
        self.world.afflict(holder, Ailment::Engine, Symptom::Dies);
        let runtime = &self.world.hosts[holder].runtime;
        let volumes = self.database.volumes.clone();
        let last = Vec::from_iter(volumes.iter().map(|volume| runtime.data(volume).cloned()));
        self.returns()?;
        let heir = &self.world.hosts[self.holder().unwrap_or(holder)].runtime;
        let has_all = volumes.iter().zip(&last).all(|(volume, last)| {
            let mut writes = last.iter().flat_map(|data| &data.writes);
            !writes.any(|write| check::lacks(heir.data(volume), write))
        });
        let what = "a holder with a working disk hands over its last writes";
        require(has_all || !self.world.standby.is_reliable, what)
    }

    fn deaf_host(&mut self, holder: usize) -> Checked {
        self.world.outcome.faults += 1;
        for from in 0..self.world.hosts.len() {
            self.world.network.cut(from, holder);
        }
        self.world.links_changed();
        self.returns()
    }

    fn reverted_disk(&mut self, holder: usize) -> Checked {
        self.revert(holder)?;
        self.returns()
    }

    fn cloned_host(&mut self, holder: usize) -> Checked {
        let image = self.world.take_image(holder);
        // After the next refresh, the standby copy gives the clone away. Before it, only the votes stop the clone.
        let age = self.draw(&[0, 0, 3, 30])?;
        self.wait(age)?;
        self.world.put_image(self.spare, image);
        self.world.hosts[self.spare].is_absent = false;
        self.world.start(self.spare, None);
        self.wait(45)?;
        self.returns()?;
        let serving = self.database.serving();
        self.throughout(30, "one replica goes on beside a clone", |site| {
            site.database.serving() == serving
        })?;
        let what = "a clone does not displace its original";
        let is_up = self.world.hosts[holder].is_up();
        require(is_up && self.holder() != Some(self.spare), what)?;
        self.world.delete_clone(self.spare);
        Ok(())
    }

    /// The disk of a voter breaks, and later the holder is lost.
    fn broken_voter(&mut self, holder: usize) -> Checked {
        let standbys = self.standbys(0);
        let heir = self.draw(&standbys)?;
        let voters = &self.database.spec.policy.voters;
        let others = (0..self.spare).filter(|host| ![holder, heir].contains(host));
        let voters = others.filter(|host| voters.contains(&self.world.hosts[*host].id));
        let voter = self.draw(&Vec::from_iter(voters))?;
        let ailment = self.draw(&[FAILS, HANGS])?;
        self.world.afflict(voter, ailment, Symptom::Silent);
        self.wait_some(0..NOTICED_WITHIN)?;
        strike(&mut self.world, Fault::PowerOff(holder));
        self.returns()
    }

    /// Another host must get the copy, and take over when the holder is lost.
    fn broken_standby(&mut self, holder: usize) -> Checked {
        let standbys = self.standbys(0);
        let standby = self.draw(&standbys)?;
        let ailment = self.draw(&[FAILS, HANGS])?;
        self.world.afflict(standby, ailment, Symptom::Silent);
        let since = self.world.now;
        self.until(NOTICED_WITHIN + 45, "another host has a copy", |site| {
            !site.standbys(since).is_empty()
        })?;
        self.wait_some(2..20)?;
        strike(&mut self.world, Fault::PowerOff(holder));
        self.returns()
    }

    /// Waits for the end of an outage. I11 sets the deadline; this one only ends a run in which I11 does not apply.
    fn returns(&mut self) -> Checked {
        let seconds = NOTICED_WITHIN + RETURNS_WITHIN / SECOND + 30;
        self.until(seconds, "the database returns", |site| {
            site.database.is_steady()
        })
    }

    /// Boots the holder from an image that lacks writes which a standby copy has.
    fn revert(&mut self, holder: usize) -> Checked {
        let image = match self.world.rng.random_bool(0.3) {
            true => self.blank[holder].clone(),
            false => self.world.take_image(holder),
        };
        self.wait_some(1..10)?;
        if self.world.rng.random_bool(0.3) {
            // The image then lacks a whole run of the daemon.
            strike(&mut self.world, Fault::Kill(holder));
            strike(&mut self.world, Fault::Start(holder));
        }
        let since = self.world.now;
        self.until(120, "a copy is newer than the image", |site| {
            !site.standbys(since).is_empty()
        })?;
        self.wait_some(0..4)?;
        self.world.put_image(holder, image);
        // Mostly it is back before its votes expire.
        self.wait_some(0..16)?;
        self.world.start(holder, None);
        Ok(())
    }
}

/// Faults that must cause no failover.
impl Site {
    fn slow_host(&mut self, holder: usize) -> Checked {
        strike(&mut self.world, Fault::SlowDisk(holder, LASTS * SECOND));
        let serving = self.database.serving();
        for _ in 0..LASTS / 4 {
            let micros = self.world.rng.random_range(SECOND / 2..2 * SECOND);
            strike(&mut self.world, Fault::Stall(holder, micros));
            self.wait(4)?;
            let holds = self.database.serving() == serving;
            require(holds, "a slow host keeps its replica")?;
        }
        Ok(())
    }

    fn engine_restart(&mut self, holder: usize) -> Checked {
        let failovers = self.world.outcome.inherited;
        let symptom = self.draw(&[Symptom::Serves, Symptom::Dies])?;
        self.world.afflict(holder, Ailment::Engine, symptom);
        self.wait_some(2..30)?;
        self.world.repair(holder);
        self.stays(holder, failovers)
    }

    fn shared_fault(&mut self, holder: usize) -> Checked {
        let failovers = self.world.outcome.inherited;
        let (ailment, symptom) = self.draw(&[
            (FAILS, Symptom::Silent),
            (FAILS, Symptom::Dies),
            (HANGS, Symptom::Silent),
            (FULL, Symptom::Dies),
            (Ailment::Engine, Symptom::Dies),
        ])?;
        (0..self.spare).for_each(|host| self.world.afflict(host, ailment, symptom));
        self.wait(LASTS)?;
        self.repair();
        self.stays(holder, failovers)
    }

    fn keeps_serving(&mut self, holder: usize, ailment: Ailment) -> Checked {
        let serving = self.database.serving();
        self.world.afflict(holder, ailment, Symptom::Serves);
        self.throughout(LASTS, "a replica that serves goes on", |site| {
            site.database.serving() == serving
        })
    }

    /// Nothing shows newer data, so nothing may bar the start.
    fn power_cut(&mut self, holder: usize) -> Checked {
        let failovers = self.world.outcome.inherited;
        let standbys = self.standbys(0);
        let voters = self.database.spec.policy.voters.clone();
        for host in 0..self.spare {
            strike(&mut self.world, Fault::PowerOff(host));
        }
        self.wait_some(1..20)?;
        // A majority of the voters returns, with as few standbys as that allows.
        let mut others = Vec::from_iter((0..self.spare).filter(|host| *host != holder));
        others.sort_by_key(|host| standbys.contains(host));
        let mut missing = voters.len() / 2 + 1;
        for host in std::iter::once(holder).chain(others) {
            let votes = voters.contains(&self.world.hosts[host].id);
            if host == holder || (votes && missing > 0) {
                missing -= usize::from(votes);
                self.world.start(host, None);
            }
        }
        self.stays(holder, failovers)
    }

    /// Waits until the database serves on the host that it had before this number of failovers was exceeded.
    fn stays(&mut self, holder: usize, failovers: u64) -> Checked {
        self.returns()?;
        self.wait(20)?;
        let stays = self.holder() == Some(holder) && self.world.outcome.inherited == failovers;
        require(stays, "there is no failover")
    }

    /// With `failover: ask` the service waits, until a user chooses the copy or the reverted data.
    fn reverted_disk_waits(&mut self, holder: usize) -> Checked {
        let failovers = self.world.outcome.inherited;
        self.revert(holder)?;
        self.wait(20)?;
        self.throughout(LASTS / 2, "the database waits for a user", |site| {
            let mut volumes = site.database.volumes.iter();
            let runtime = &site.world.hosts[holder].runtime;
            !volumes.any(|volume| runtime.uses(volume)) && site.world.outcome.inherited == failovers
        })?;
        let volumes = self.database.volumes.clone();
        let runtime = &self.world.hosts[holder].runtime;
        let has_data = volumes.iter().all(|volume| runtime.data(volume).is_some());
        if has_data && self.world.rng.random_bool(0.5) {
            // `volume promote --node HOLDER --force`. I12 then shows whether the newer copy is kept.
            self.world.promote_on(holder, volumes.into_iter().collect());
            return self.returns();
        }
        for volume in &volumes {
            self.world.promote_newest(holder, volume);
            self.wait(2)?;
        }
        self.returns()
    }
}
