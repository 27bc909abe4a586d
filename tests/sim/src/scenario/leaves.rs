//! Three hubs and many sites of leaves, of which a third is away at any time. Each site runs an instance of `till`, and each
//! leaf a replica of the global service `agent`.

mod crashes;
mod episodes;
mod versions;

use std::collections::BTreeSet;
use std::ops::Range;

use dunlin_core::cluster::liveness::NodeHealth;
use dunlin_core::engine::Engine;
use dunlin_state::desired::{Command, Service};
use dunlin_state::model::{FailureAction, LEAF_LABEL, Mode, Per, ServiceKey, ServiceSpec};
use rand::seq::SliceRandom;

use super::fleet::{Checked, parse, require};
use crate::network::Weather;
use crate::report::Outcome;
use crate::runtime::Temper;
use crate::workload;
use crate::world::{SECOND, Simulation};

const HUBS: usize = 3;

/// The first sites have two leaves, and the others one.
const PAIRS: usize = 2;

const TILL: &str = "shop/till";
const AGENT: &str = "watch/agent";

struct Fleet {
    world: Simulation,
    /// Sites that reach no hub.
    away: BTreeSet<usize>,
    /// The hub at which people work.
    hub: usize,
    versions: u32,
}

pub(super) fn run(nodes: usize, seed: u64) -> Outcome {
    let world = Simulation::new(
        nodes.max(HUBS + 2 * PAIRS + 5),
        seed,
        Weather::FAIR,
        Temper::CALM,
    );
    let mut fleet = Fleet {
        world,
        away: BTreeSet::new(),
        hub: 0,
        versions: 0,
    };
    if let Err(wrong) = fleet.live() {
        fleet
            .world
            .violation(format!("leaves: it does not hold that {wrong}"));
    }
    fleet.world.finish()
}

fn hosts_of(site: usize) -> Range<usize> {
    let first = |site: usize| HUBS + site + site.min(PAIRS);
    first(site)..first(site + 1)
}

impl Fleet {
    fn live(&mut self) -> Checked {
        self.form()?;
        let mut episodes: [fn(&mut Self) -> Checked; 16] = [
            Self::split_site,
            Self::rest,
            Self::staged_update,
            Self::bad_update,
            Self::stopped_sites,
            Self::blocked_site,
            Self::harmful_update,
            Self::lost_hub,
            Self::offline_site,
            Self::removal,
            Self::outage,
            Self::crash_loop,
            Self::shared_config,
            Self::interrupted_sites,
            Self::power_cut_before_turn,
            Self::held_site,
        ];
        episodes.shuffle(&mut self.world.rng);
        for episode in episodes {
            let mut sites = Vec::from_iter(self.sites());
            sites.shuffle(&mut self.world.rng);
            self.set_away(sites[..sites.len() / 3].iter().copied().collect());
            self.settle()?;
            episode(self)?;
        }
        self.set_away(BTreeSet::new());
        self.settle()
    }

    /// Half of the sites join after the deploy.
    fn form(&mut self) -> Checked {
        (0..HUBS).for_each(|hub| self.world.start(hub, (hub > 0).then_some(0)));
        self.wait(5);
        self.order(vec![crate::alerts::receiver()]);
        for site in self.sites() {
            if site == self.sites().len() / 2 {
                self.update(TILL, "till")?;
                self.update(AGENT, "agent")?;
            }
            for host in hosts_of(site) {
                let labels = [
                    (LEAF_LABEL, "true".to_owned()),
                    ("zone", format!("s{site}")),
                    ("ring", (site % 2).to_string()),
                ];
                self.world.hosts[host].labels =
                    labels.map(|(key, value)| (key.to_owned(), value)).into();
                self.world.start(host, None);
                // The daemon calls the addresses in its ticket.
                self.world.dial(host, 0);
                self.world.run_until(self.world.now + SECOND / 20);
            }
        }
        self.settle()
    }

    fn sites(&self) -> Range<usize> {
        0..self.world.hosts.len() - HUBS - PAIRS
    }

    fn present(&self) -> impl Iterator<Item = usize> + '_ {
        self.sites().filter(|site| !self.away.contains(site))
    }

    fn set_away(&mut self, away: BTreeSet<usize>) {
        self.world.note(format!("sites away: {away:?}"));
        self.world.network.heal();
        for (host, hub) in away
            .iter()
            .flat_map(|site| hosts_of(*site))
            .flat_map(|host| (0..HUBS).map(move |hub| (host, hub)))
        {
            self.world.network.cut(host, hub);
            self.world.network.cut(hub, host);
        }
        self.world.links_changed();
        self.away = away;
    }

    fn engine(&self, host: usize) -> Option<&Engine> {
        self.world.hosts[host].engine.as_ref()
    }

    fn service(&self, name: &str) -> Option<&Service> {
        self.engine(self.hub)?
            .desired()
            .services
            .get(&name.parse::<ServiceKey>().ok()?)
    }

    fn revision(&self, name: &str) -> String {
        self.service(name)
            .map(|service| service.revision.clone())
            .unwrap_or_default()
    }

    fn order(&mut self, commands: Vec<Command>) {
        workload::propose(&mut self.world, self.hub, commands);
        self.world.run_until(self.world.now + SECOND / 50);
    }

    /// The nodes that the update of the global service takes at a time.
    fn batch(&self) -> usize {
        self.sites().len().div_ceil(10)
    }

    fn version(&mut self, name: &str, image: &str) -> Checked<Command> {
        self.versions += 1;
        let mut spec = ServiceSpec {
            image: format!("{image}:{}", self.versions),
            ..ServiceSpec::default()
        };
        spec.placement.constraints = vec![parse(&format!("node.labels.{LEAF_LABEL}==true"))?];
        (spec.update.failure_action, spec.update.monitor_ms) = (FailureAction::Rollback, 3_000);
        match name {
            AGENT => (spec.mode, spec.update.parallelism) = (Mode::Global, self.batch() as u32),
            _ => spec.policy.per = Some(Per::Site),
        }
        Ok(Command::Deploy {
            service: parse(name)?,
            spec: Box::new(spec),
            replicas: None,
        })
    }

    fn update(&mut self, name: &str, image: &str) -> Checked {
        let command = self.version(name, image)?;
        self.order(vec![command]);
        Ok(())
    }

    /// The hosts of a site on which the service answers, with its revision.
    fn running(&self, site: usize, name: &str) -> Vec<(usize, String)> {
        let all = hosts_of(site).flat_map(|host| {
            self.world.hosts[host]
                .runtime
                .answering(self.world.now)
                .map(move |(id, revision)| (host, id, revision))
        });
        all.filter(|(_, id, _)| id.slot.service.template().as_str() == name)
            .map(|(host, _, revision)| (host, revision.to_owned()))
            .collect()
    }

    fn is_updated(&self, site: usize, name: &str) -> bool {
        let (running, newest) = (self.running(site, name), self.revision(name));
        running.len()
            == if name == AGENT {
                hosts_of(site).len()
            } else {
                1
            }
            && running.iter().all(|(_, revision)| *revision == newest)
    }

    fn wait(&mut self, seconds: u64) {
        self.world.run_until(self.world.now + seconds * SECOND);
    }

    fn until(&mut self, what: &str, mut holds: impl FnMut(&mut Self) -> bool) -> Checked {
        self.world.note(format!("until {what}"));
        require(
            (0..900).any(|_| {
                self.wait(1);
                holds(self) || !self.world.outcome.violations.is_empty()
            }),
            what,
        )
    }

    fn settle(&mut self) -> Checked {
        self.until(
            "the hubs know which sites are present, and those run the newest versions",
            |fleet| {
                let knows = |hub: &Engine| {
                    fleet.sites().all(|site| {
                        hosts_of(site).all(|host| {
                            let id = fleet.world.hosts[host].id;
                            match fleet.away.contains(&site) {
                                true => {
                                    hub.register(id).is_none() || !hub.health(id).holds_claims()
                                }
                                false => {
                                    hub.health(id) == NodeHealth::Alive
                                        && fleet
                                            .engine(host)
                                            .is_some_and(|leaf| leaf.uplink().is_some())
                                }
                            }
                        })
                    })
                };
                let is_over = |name| {
                    fleet.service(name).is_some_and(|service| {
                        service.rollout.done || service.rollout.previous.is_none()
                    }) && fleet.present().all(|site| fleet.is_updated(site, name))
                };
                (0..HUBS).filter_map(|hub| fleet.engine(hub)).all(knows)
                    && is_over(TILL)
                    && is_over(AGENT)
            },
        )?;
        self.wait(10);
        let is_modest = |leaf: &Engine| {
            leaf.observed().count() <= HUBS + 2 && leaf.desired().services.len() <= 5
        };
        require(
            (HUBS..self.world.hosts.len())
                .filter_map(|host| self.engine(host))
                .all(is_modest),
            "a leaf knows only its own site",
        )
    }
}
