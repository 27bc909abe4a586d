//! Hosts stay up while they are broken, or return with other data. A database with two volumes and a standby copy meets
//! one such fault after another, and each lasts until the cluster has had to deal with it.

mod episodes;

use dunlin_state::desired::Command;
use dunlin_state::model::{
    Failover, HealthCheck, HealthTest, HttpTest, PortSpec, ServiceSpec, Slot, SlotId, Standby,
    VolumeMount,
};
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;

use self::episodes::{EPISODES, Episode};
use super::fleet::{Checked, parse, require};
use super::{MAX_DRIFT, OBSERVE_EVERY};
use crate::check::{self, Uptime};
use crate::network::Weather;
use crate::report::Outcome;
use crate::runtime::Temper;
use crate::workload::{self, Variety};
use crate::world::{Image, SECOND, Simulation};

const DATABASE: &str = "shop/db";

/// Episodes in one run. With three hosts, the later ones need the copies that former holders have made room for.
const IN_A_ROW: usize = 3;

/// Seconds within which a repaired cluster serves and has a fresh copy. Refreshes and restarts back off for minutes.
const PROTECTED_WITHIN: u64 = 420;

struct Site {
    world: Simulation,
    database: Uptime,
    /// The host that is no member. A clone boots on it.
    spare: usize,
    /// Each member's disk before the deploy.
    blank: Vec<Image>,
}

/// The seed determines the first episode, so that consecutive seeds cover all of them.
pub(super) fn run(nodes: usize, seed: u64) -> Outcome {
    let spare = nodes.max(Standby::LEAST_VOTERS);
    let mut world = Simulation::new(spare + 1, seed, Weather::FAIR, Temper::CALM);
    let first = EPISODES[(seed % EPISODES.len() as u64) as usize];
    let blank = form(&mut world, spare);
    let wrong = match deploy(&mut world, first.failover) {
        Ok(database) => {
            let mut site = Site {
                world,
                database,
                spare,
                blank,
            };
            let lived = site.live(first);
            world = site.world;
            lived.err()
        }
        Err(wrong) => Some(wrong),
    };
    if let Some(wrong) = wrong.filter(|_| world.outcome.violations.is_empty()) {
        world.violation(format!("broken: it does not hold that {wrong}"));
    }
    world.finish()
}

fn form(world: &mut Simulation, members: usize) -> Vec<Image> {
    world.ops.variety = Variety::Standby;
    world.standby.is_scheduled = true;
    world.standby.is_reliable = world.rng.random_bool(0.5);
    for host in &mut world.hosts {
        host.set_drift(world.rng.random_range(-MAX_DRIFT..=MAX_DRIFT));
    }
    for host in 0..members {
        world.start(host, (host > 0).then_some(0));
    }
    world.run_until(5 * SECOND);
    (0..members).map(|host| world.take_image(host)).collect()
}

fn deploy(world: &mut Simulation, failover: Failover) -> Checked<Uptime> {
    let mut spec = ServiceSpec {
        image: "registry/db:1".to_owned(),
        ports: vec![PortSpec {
            target: 80,
            ..PortSpec::default()
        }],
        ..ServiceSpec::default()
    };
    let check = HealthCheck {
        test: HealthTest::Http(HttpTest {
            port: Some(80),
            ..HttpTest::default()
        }),
        interval_ms: 2_000,
        timeout_ms: 1_000,
        ..HealthCheck::default()
    };
    match world.rng.random_range(0..3) {
        0 => {}
        1 => spec.health = Some(check),
        _ => spec.readiness = Some(check),
    }
    let standby = Standby {
        copies: world.rng.random_range(1..=2),
        every_ms: world.rng.random_range(5..=15) * 1_000,
        failover,
        ..Standby::default()
    };
    for source in ["data", "log"] {
        spec.policy.standby.insert(source.to_owned(), standby);
        spec.volumes.push(VolumeMount {
            source: source.to_owned(),
            target: format!("/{source}"),
            ..VolumeMount::default()
        });
    }
    spec.prepare_failover();
    let slot = SlotId {
        service: parse(DATABASE)?,
        slot: Slot::Replica(0),
    };
    let deploy = Command::Deploy {
        service: slot.service.clone(),
        spec: Box::new(spec),
        replicas: Some(1),
    };
    workload::propose(world, 0, vec![deploy]);
    world.run_until(6 * SECOND);
    // The cluster has chosen the voters.
    let engine = world.hosts[0].engine.as_ref();
    let service = engine.and_then(|engine| engine.desired().services.get(&slot.service));
    let service = service.ok_or("the database is deployed")?;
    Ok(Uptime::new(slot, ServiceSpec::clone(&service.spec)))
}

impl Site {
    fn live(&mut self, first: Episode) -> Checked {
        let fitting = EPISODES.iter().filter(|one| one.failover == first.failover);
        let fitting = Vec::from_iter(fitting.copied());
        let mut episode = first;
        for _ in 0..IN_A_ROW {
            let holder = self.protected()?;
            self.world.note(format!("episode: {}", episode.name));
            (episode.run)(self, holder).map_err(|wrong| format!("{wrong} ({})", episode.name))?;
            self.repair();
            episode = *fitting.choose(&mut self.world.rng).unwrap_or(&first);
        }
        self.protected().map(drop)
    }

    fn repair(&mut self) {
        self.world.network.heal();
        for host in 0..self.spare {
            self.world.repair(host);
            if !self.world.hosts[host].is_up() {
                self.world.start(host, None);
            }
        }
    }

    /// Waits until the database serves and has all its copies, and returns its host.
    fn protected(&mut self) -> Checked<usize> {
        let settings = self.database.spec.policy.standby.values();
        let copies = settings.map(|standby| standby.copies as usize).max();
        // By then every daemon has noticed its repair, and may vote again after a start.
        self.wait(15)?;
        let since = self.world.now;
        let what = "the repaired cluster serves and has fresh copies";
        self.until(PROTECTED_WITHIN, what, |site| {
            site.database.is_steady() && Some(site.standbys(since).len()) >= copies
        })?;
        // The other nodes hear of the copies.
        self.wait(2)?;
        self.holder().ok_or_else(|| what.to_owned())
    }

    fn holder(&self) -> Option<usize> {
        self.database.serving().map(|(host, _)| host)
    }

    /// The well hosts whose copies were all made after that time.
    fn standbys(&self, since: u64) -> Vec<usize> {
        let world = &self.world;
        let has_copies = |host: &usize| {
            let mut volumes = self.database.volumes.iter();
            volumes.all(|volume| world.standby.made_at(*host, volume) > Some(since))
                && check::is_well(world, &world.hosts[*host])
        };
        (0..self.spare).filter(has_copies).collect()
    }

    /// Lets a second pass. Fails once an invariant is violated.
    fn second(&mut self) -> Checked {
        for _ in 0..SECOND / OBSERVE_EVERY {
            self.world.run_until(self.world.now + OBSERVE_EVERY);
            check::single_writers(&mut self.world);
            self.database.observe(&mut self.world);
        }
        self.world.tick();
        let holds = self.world.outcome.violations.is_empty();
        require(holds, "the invariants hold")
    }

    fn wait(&mut self, seconds: u64) -> Checked {
        (0..seconds).try_for_each(|_| self.second())
    }

    /// Waits for a drawn number of seconds.
    fn wait_some(&mut self, seconds: std::ops::Range<u64>) -> Checked {
        let seconds = self.world.rng.random_range(seconds);
        self.wait(seconds)
    }

    fn until(&mut self, seconds: u64, what: &str, holds: impl Fn(&Self) -> bool) -> Checked {
        self.world.note(format!("until {what}"));
        for _ in 0..seconds {
            self.second()?;
            if holds(self) {
                return Ok(());
            }
        }
        Err(what.to_owned())
    }

    fn throughout(&mut self, seconds: u64, what: &str, holds: impl Fn(&Self) -> bool) -> Checked {
        self.world.note(format!("for {seconds} s: {what}"));
        (0..seconds).try_for_each(|_| {
            self.second()?;
            require(holds(self), what)
        })
    }

    fn draw<T: Copy>(&mut self, choices: &[T]) -> Checked<T> {
        let drawn = choices.choose(&mut self.world.rng).copied();
        drawn.ok_or_else(|| "there is a host for the fault".to_owned())
    }
}
