//! Episodes in which the devices' service is updated.

use dunlin_state::desired::{Command, RolloutChange};
use dunlin_state::model::{FailureAction, Opens, Window};
use rand::RngExt;

use super::{Checked, Fleet, parse, require};
use crate::workload;

impl Fleet {
    pub(super) fn harmful_update(&mut self) -> Checked {
        let rolls_back = self.world.rng.random_bool(0.5);
        self.update(|spec| {
            if rolls_back {
                spec.update.failure_action = FailureAction::Rollback;
            }
        })?;
        self.harmful = Some(self.service("agent")?.revision.clone());
        self.until("the update reaches a device", |fleet| !fleet.cut.is_empty())?;
        let first = Vec::from_iter(self.cut.clone())[0];
        // This one has heard of the update, but not of its failure.
        let other = self.vans().find(|van| *van != first).unwrap_or(first);
        self.offline.insert(other);
        let is_contained = |fleet: &Self| {
            fleet
                .running(|_, revision| fleet.harmful.as_deref() == Some(revision))
                .iter()
                .all(|van| *van == first)
        };
        self.during(20, "the update stops at the first device", is_contained)?;
        if self.world.rng.random_bool(0.5) {
            self.world.kill(first);
            self.world.start(first, None);
        }
        self.during(70, "the update stays stopped", is_contained)?;
        self.offline.clear();
        self.during(30, "the device has gone back by itself", |fleet| {
            fleet.cut.is_empty() && fleet.hosts_of("agent").len() == fleet.vans().len()
        })?;
        let rollout = &self.service("agent")?.rollout;
        require(
            (rollout.is_rollback, rollout.paused) == (rolls_back, !rolls_back),
            "the failure action follows",
        )?;
        self.update(|_| {})
    }

    pub(super) fn rings(&mut self) -> Checked {
        let group = Command::Rollout {
            service: parse("agent")?,
            revision: None,
            change: RolloutChange::Group("node.labels.ring==0".to_owned()),
        };
        let commands = vec![self.version("agent", |_| {})?, group];
        workload::propose(&mut self.world, 0, commands);
        // As a restart does it.
        if self.world.rng.random_bool(0.5) {
            self.update(|_| {})?;
        }
        for ring in 0..2 {
            self.steer(RolloutChange::Widen(format!("node.labels.ring=={ring}")))?;
            let expected = Vec::from_iter(self.vans().filter(|van| van % 3 <= ring));
            self.until("a ring is updated", |fleet| fleet.updated() == expected)?;
            self.during(5, "the next ring waits", |fleet| {
                fleet.updated() == expected
            })?;
            self.sleep(1);
            self.during(20, "a reboot updates no other ring", |fleet| {
                fleet.updated().iter().all(|van| expected.contains(van))
            })?;
            require(self.updated() == expected, "a ring keeps its version")?;
        }
        self.steer(RolloutChange::Promote)
    }

    pub(super) fn window(&mut self) -> Checked {
        let opens = Opens::At(self.world.hosts[0].now(self.world.now).wall + 40_000);
        self.update(|spec| {
            spec.policy.update_window = Some(Box::new(Window {
                opens,
                lasts_ms: 60_000,
            }))
        })?;
        self.during(10, "an update waits for its window", |fleet| {
            fleet.updated().is_empty()
        })?;
        let revision = &self.service("agent")?.revision;
        let mut runtimes = self.vans().map(|van| &self.world.hosts[van].runtime);
        require(
            runtimes.all(|runtime| {
                runtime
                    .running()
                    .any(|slot| runtime.is_prepared(slot, revision))
            }),
            "images are fetched meanwhile",
        )?;
        self.sleep(0);
        self.during(29, "a reboot does not open the window", |fleet| {
            fleet.updated().is_empty()
        })?;
        require(
            self.hosts_of("agent").len() == self.vans().len(),
            "the old version runs meanwhile",
        )
    }

    pub(super) fn busy(&mut self) -> Checked {
        let van = self.any_van();
        self.world.hosts[van].runtime.is_busy = true;
        self.update(|spec| spec.policy.update_when = vec!["idle".to_owned()])?;
        self.during(
            20 + 3 * self.vans().len() as u64,
            "a busy replica stays",
            |fleet| !fleet.updated().contains(&van) && fleet.hosts_of("agent").contains(&van),
        )?;
        self.world.hosts[van].runtime.is_busy = false;
        require(
            self.updated().len() + 1 == self.vans().len(),
            "the others pass it",
        )
    }
}
