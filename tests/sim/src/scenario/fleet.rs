//! Three fixed nodes and some devices. The seed draws the order of the episodes, the devices that each one hits, and
//! the days that pass between them.

mod absences;
mod hosts;
mod updates;

use std::collections::BTreeSet;

use dunlin_core::engine::Engine;
use dunlin_state::desired::{Command, RolloutChange, Service};
use dunlin_state::model::{Mode, ServiceKey, ServiceSpec};
use rand::RngExt;
use rand::seq::SliceRandom;

use crate::network::Weather;
use crate::report::Outcome;
use crate::runtime::Temper;
use crate::workload;
use crate::world::{SECOND, Simulation};

const HUBS: usize = 3;
const DAY: u64 = 86_400 * SECOND;
const STEP: u64 = SECOND / 4;

/// The error says what did not hold.
pub(super) type Checked<T = ()> = Result<T, String>;

struct Fleet {
    world: Simulation,
    /// Hosts without a link.
    offline: BTreeSet<usize>,
    /// Hosts whose links are cut at present, for any reason.
    cut: BTreeSet<usize>,
    /// The revision that breaks the uplink of a host for as long as it runs there.
    harmful: Option<String>,
    versions: u32,
}

pub(super) fn run(nodes: usize, seed: u64) -> Outcome {
    let mut world = Simulation::new(nodes.max(HUBS + 4), seed, Weather::FAIR, Temper::CALM);
    super::form(&mut world);
    let mut fleet = Fleet {
        world,
        offline: BTreeSet::new(),
        cut: BTreeSet::new(),
        harmful: None,
        versions: 0,
    };
    if let Err(wrong) = fleet.live() {
        fleet
            .world
            .violation(format!("fleet: it does not hold that {wrong}"));
    }
    fleet.world.finish()
}

pub(super) fn require(holds: bool, what: &str) -> Checked {
    holds.then_some(()).ok_or_else(|| what.to_owned())
}

pub(super) fn parse<T: std::str::FromStr>(text: &str) -> Checked<T> {
    text.parse().map_err(|_bad| format!("'{text}' is valid"))
}

impl Fleet {
    fn live(&mut self) -> Checked {
        for van in self.vans() {
            let labels = [
                ("roaming", "true".to_owned()),
                ("zone", format!("van{van}")),
                ("ring", (van % 3).to_string()),
            ];
            self.order(Command::SetLabels {
                node: self.world.hosts[van].id,
                labels: labels.map(|(key, value)| (key.to_owned(), value)).into(),
            });
        }
        self.update(|_| {})?;
        self.settle()?;
        let mut episodes: [fn(&mut Self) -> Checked; 9] = [
            Self::outing,
            Self::long_absence,
            Self::parked,
            Self::harmful_update,
            Self::rings,
            Self::window,
            Self::busy,
            Self::upgrade,
            Self::lost_hub,
        ];
        episodes.shuffle(&mut self.world.rng);
        for episode in episodes {
            episode(self)?;
            self.settle()?;
            if self.world.rng.random_bool(0.3) {
                let days = self.world.rng.random_range(1..9);
                self.sleep(days);
                self.settle()?;
            }
        }
        self.satellite()
    }

    fn vans(&self) -> std::ops::Range<usize> {
        HUBS..self.world.hosts.len()
    }

    fn any_van(&mut self) -> usize {
        let vans = self.vans();
        self.world.rng.random_range(vans)
    }

    fn engine(&self, host: usize) -> Checked<&Engine> {
        self.world.hosts[host]
            .engine
            .as_ref()
            .ok_or_else(|| format!("n{host} runs"))
    }

    fn service(&self, name: &str) -> Checked<&Service> {
        self.engine(0)?
            .desired()
            .services
            .get(&parse::<ServiceKey>(name)?)
            .ok_or_else(|| format!("{name} exists"))
    }

    fn order(&mut self, command: Command) {
        workload::propose(&mut self.world, 0, vec![command]);
    }

    fn steer(&mut self, change: RolloutChange) -> Checked {
        self.order(Command::Rollout {
            service: parse("agent")?,
            revision: None,
            change,
        });
        Ok(())
    }

    fn version(&mut self, name: &str, edit: impl FnOnce(&mut ServiceSpec)) -> Checked<Command> {
        self.versions += 1;
        let mut spec = ServiceSpec {
            image: format!("{name}:{}", self.versions),
            ..ServiceSpec::default()
        };
        if name == "agent" {
            (spec.mode, spec.placement.constraints) =
                (Mode::Global, vec![parse("node.labels.roaming==true")?]);
        }
        edit(&mut spec);
        Ok(Command::Deploy {
            service: parse(name)?,
            spec: Box::new(spec),
            replicas: None,
        })
    }

    fn deploy(&mut self, name: &str, edit: impl FnOnce(&mut ServiceSpec)) -> Checked {
        let command = self.version(name, edit)?;
        self.order(command);
        Ok(())
    }

    /// Updates the service that runs on every device.
    fn update(&mut self, edit: impl FnOnce(&mut ServiceSpec)) -> Checked {
        self.deploy("agent", edit)
    }

    fn remove(&mut self, name: &str) -> Checked {
        self.order(Command::Remove {
            service: parse(name)?,
        });
        Ok(())
    }

    fn running(&self, is_it: impl Fn(&str, &str) -> bool) -> Vec<usize> {
        let hosts = self.world.hosts.iter().filter(|host| {
            host.runtime
                .answering(self.world.now)
                .any(|(id, revision)| is_it(id.slot.service.name(), revision))
        });
        hosts.map(|host| host.index).collect()
    }

    /// The hosts that run a service, or a run of a job.
    fn hosts_of(&self, service: &str) -> Vec<usize> {
        self.running(|name, _| name.starts_with(service))
    }

    fn updated(&self) -> Vec<usize> {
        self.service("agent").map_or(Vec::new(), |agent| {
            self.running(|_, revision| revision == agent.revision)
        })
    }

    fn step(&mut self) {
        let harmed = self.running(|_, revision| self.harmful.as_deref() == Some(revision));
        let cut = BTreeSet::from_iter(harmed.into_iter().chain(self.offline.iter().copied()));
        if cut != self.cut {
            self.world.note(format!("cut off: {cut:?}"));
            self.world.network.heal();
            for host in &cut {
                for other in 0..self.world.hosts.len() {
                    self.world.network.cut(*host, other);
                    self.world.network.cut(other, *host);
                }
            }
            self.world.links_changed();
            self.cut = cut;
        }
        self.world.run_until(self.world.now + STEP);
    }

    fn until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) -> Checked {
        require(
            (0..180 * SECOND / STEP).any(|_| {
                self.step();
                holds(self)
            }),
            what,
        )
    }

    fn during(&mut self, seconds: u64, what: &str, holds: impl Fn(&Self) -> bool) -> Checked {
        require(
            (0..seconds * SECOND / STEP).all(|_| {
                self.step();
                holds(self)
            }),
            what,
        )
    }

    /// All hosts are switched off, so that the days cost no simulation.
    fn sleep(&mut self, days: u64) {
        (0..self.world.hosts.len()).for_each(|host| self.world.power_off(host));
        self.world.run_until(self.world.now + days * DAY);
        (0..self.world.hosts.len()).for_each(|host| self.world.start(host, None));
    }

    fn settle(&mut self) -> Checked {
        self.offline.clear();
        self.until(
            "all nodes meet, and all devices run the newest version",
            |fleet| {
                let all = &fleet.world.hosts;
                let is_settled = |engine: &Engine| {
                    engine.knows_cluster()
                        && engine.reachable().count() == all.len()
                        && fleet
                            .engine(0)
                            .is_ok_and(|hub| hub.fingerprint() == engine.fingerprint())
                };
                fleet.updated().len() == fleet.vans().len()
                    && all
                        .iter()
                        .all(|host| host.engine.as_ref().is_some_and(is_settled))
            },
        )?;
        self.during(10, "a settled fleet stays so", |fleet| {
            fleet.updated().len() == fleet.vans().len()
        })
    }
}
