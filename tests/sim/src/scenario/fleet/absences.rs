//! Episodes in which devices are away, or far away.

use dunlin_state::desired::{COMPACT_AT, Command};
use dunlin_state::model::{Availability, Job, Schedule};
use rand::RngExt;

use super::{Checked, Fleet, HUBS, parse, require};
use crate::network::Weather;

impl Fleet {
    /// Deploys a service that may run anywhere, but starts on a fixed node.
    fn deploy_on_hub(&mut self, name: &str, stops_after_ms: Option<u64>) -> Checked<usize> {
        let set = |fleet: &mut Self, availability| {
            for van in fleet.vans() {
                fleet.order(Command::SetAvailability {
                    node: fleet.world.hosts[van].id,
                    availability,
                });
            }
        };
        set(self, Availability::Cordoned);
        self.deploy(name, |spec| {
            spec.policy.stop_isolated_after_ms = stops_after_ms
        })?;
        self.until("a service starts", |fleet| fleet.hosts_of(name).len() == 1)?;
        set(self, Availability::Active);
        self.settle()?;
        Ok(self.hosts_of(name)[0])
    }

    pub(super) fn outing(&mut self) -> Checked {
        let (van, hub) = (self.any_van(), self.deploy_on_hub("web", None)?);
        for (name, constraints) in [
            ("shared", vec![]),
            ("own", vec![parse(&format!("node.labels.zone==van{van}"))?]),
        ] {
            let schedule = Some(Schedule {
                cron: "*/10 * * * * *".to_owned(),
                timezone: "UTC".to_owned(),
                ..Schedule::default()
            });
            self.deploy(name, |spec| {
                (spec.job, spec.placement.constraints) = (
                    Some(Box::new(Job {
                        schedule,
                        retries: 0,
                        ..Job::default()
                    })),
                    constraints,
                )
            })?;
        }
        self.offline.insert(van);
        self.until("a device serves itself", |fleet| {
            fleet.hosts_of("web").contains(&van)
        })?;
        if self.world.rng.random_bool(0.5) {
            self.world.power_off(van);
            self.world.start(van, None);
        }
        self.during(15, "the original stays", |fleet| {
            fleet.hosts_of("web").contains(&hub)
        })?;
        self.during(30, "a device leaves shared jobs alone", |fleet| {
            !fleet.hosts_of("shared").contains(&van)
        })?;
        self.until("a device runs its own job", |fleet| {
            fleet.hosts_of("own") == [van]
        })?;
        self.offline.clear();
        self.during(50, "the replica that never stopped stays", |fleet| {
            fleet.hosts_of("web").contains(&hub)
        })?;
        require(self.hosts_of("web") == [hub], "the device gives way")?;
        ["web", "shared", "own"]
            .into_iter()
            .try_for_each(|name| self.remove(name))
    }

    pub(super) fn long_absence(&mut self) -> Checked {
        let van = self.any_van();
        self.deploy_on_hub("old", None)?;
        self.offline.insert(van);
        self.until("the hub misses a device", |fleet| fleet.away() == Ok(1))?;
        self.remove("old")?;
        self.update(|_| {})?;
        self.until("an update passes over it", |fleet| {
            fleet.service("agent").is_ok_and(|agent| agent.rollout.done)
        })?;
        let weeks = self.world.rng.random_range(2..30);
        self.sleep(7 * weeks);
        let document = self.engine(0)?.document_id();
        for _ in 0..2 * COMPACT_AT {
            self.versions += 1;
            self.order(Command::SetLabels {
                node: self.world.hosts[0].id,
                labels: [("change".to_owned(), self.versions.to_string())].into(),
            });
        }
        self.until(
            "the state is compacted, and the device still counts",
            |fleet| {
                fleet
                    .engine(0)
                    .is_ok_and(|hub| hub.document_id() != document)
                    && fleet.away() == Ok(1)
            },
        )?;
        let entry = self
            .engine(0)?
            .roster()
            .get(&self.world.hosts[van].id)
            .ok_or("the device is listed")?;
        require(
            (self.world.hosts[0].now(self.world.now).wall - entry.seen) / (7 * 86_400_000) == weeks,
            "its last contact is known",
        )?;
        self.settle()?;
        require(
            self.service("old").is_err() && self.hosts_of("old").is_empty(),
            "a removed service stays removed",
        )
    }

    fn away(&self) -> Checked<usize> {
        Ok(self.engine(0)?.away(&parse("agent")?).len())
    }

    pub(super) fn parked(&mut self) -> Checked {
        let hub = self.deploy_on_hub("careful", Some(5_000))?;
        self.offline.extend(self.vans());
        self.during(30, "parked devices do not isolate the hub", |fleet| {
            fleet.hosts_of("careful") == [hub]
        })?;
        self.sleep(2);
        self.until("the hub starts without its devices", |fleet| {
            matches!(fleet.hosts_of("careful")[..], [0..HUBS])
        })?;
        require(
            self.engine(0)?.status(None, 0).nodes as usize == self.world.hosts.len(),
            "the status counts all members",
        )?;
        self.remove("careful")
    }

    pub(super) fn satellite(&mut self) -> Checked {
        let van = self.any_van();
        self.world.network.places.insert(van, 600_000);
        self.world.network.set_weather(Weather {
            loss: 0.05,
            ..Weather::FAIR
        });
        self.sleep(1);
        for name in ["far-a", "far-b", "far-c"] {
            let there = parse(&format!("node.hostname==n{van}"))?;
            self.deploy(name, |spec| spec.placement.constraints = vec![there])?;
            self.until("a replica is placed at 1,200 ms with 5 % loss", |fleet| {
                fleet.hosts_of(name) == [van]
            })?;
        }
        Ok(())
    }
}
