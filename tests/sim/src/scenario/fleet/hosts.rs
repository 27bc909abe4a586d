//! Episodes with the decisions that the daemon takes beside its engine: turns to upgrade, floating addresses, and the
//! majority for git.

use std::net::IpAddr;

use dunlin_core::hosts::floating::{Holder, Peers, Step};
use dunlin_core::hosts::upgrade::{ANNOUNCE_MS, Turn, turn};
use dunlin_core::io::{Input, ReportPart};
use dunlin_state::model::UpgradePhase::{Done, Fetching, Next, Ready, Trying};
use dunlin_state::model::{FloatingAddress, FloatingReport, UpgradeReport};
use rand::RngExt;

use super::{Checked, Fleet, HUBS, STEP, require};
use crate::world::SECOND;

impl Fleet {
    pub(super) fn upgrade(&mut self) -> Checked {
        let (id, late, mut widest) = (self.world.now, self.any_van(), 0);
        let mut hosts = vec![(Fetching, 0); self.world.hosts.len()];
        self.offline.insert(late);
        self.until("a device notices that it is cut off", |fleet| {
            fleet
                .engine(late)
                .is_ok_and(|engine| !engine.knows_cluster())
        })?;
        for _ in 0..60 * hosts.len() {
            let count = |phase, hosts: &[(_, u64)]| {
                hosts.iter().filter(|(known, _)| *known == phase).count()
            };
            let (done, trying, now) = (count(Done, &hosts), count(Trying, &hosts), self.world.now);
            require(
                trying <= done.max(1) && (trying <= 1 || count(Trying, &hosts[..HUBS]) == 0),
                "the first node and the fixed ones upgrade alone",
            )?;
            widest = widest.max(trying);
            if done == hosts.len() {
                return require(widest > 1, "sites upgrade side by side");
            }
            if done + 1 == hosts.len() {
                require(hosts[late].0 != Done, "a cut-off device waits")?;
                self.offline.clear();
            }
            for (host, (phase, since)) in hosts.iter_mut().enumerate() {
                let next = match (*phase, turn(self.engine(host)?, id, *phase)) {
                    // Devices take longer to get their files.
                    (Fetching, _)
                        if (host < HUBS || done >= 2) && self.world.rng.random_bool(0.5) =>
                    {
                        Ready
                    }
                    (Next, Turn::Wait(_)) => Ready,
                    (Ready, Turn::Go) => Next,
                    (Next, Turn::Go) if now >= *since + ANNOUNCE_MS * 1_000 => Trying,
                    (Trying, _) if now >= *since + 4 * SECOND => Done,
                    _ => continue,
                };
                (*phase, *since) = (next, now);
                self.world.deliver(
                    host,
                    Input::Report(ReportPart::Upgrade(Some(UpgradeReport {
                        id,
                        phase: next,
                        ..UpgradeReport::default()
                    }))),
                );
            }
            self.step();
        }
        Err(format!("all nodes upgrade: {hosts:?}"))
    }

    pub(super) fn lost_hub(&mut self) -> Checked {
        let mut hubs = <[(Holder, bool); HUBS]>::default();
        let [first] = self.float(&mut hubs)?[..] else {
            return Err("one node takes a floating address".to_owned());
        };
        self.offline.insert(first);
        for van in self.vans() {
            if self.world.rng.random_bool(0.7) {
                self.offline.insert(van);
            }
        }
        let mut successors = self.float(&mut hubs)?;
        successors.retain(|hub| *hub != first);
        require(
            successors.len() == 1,
            "one other node takes the address over",
        )?;
        for host in 0..self.world.hosts.len() {
            require(
                self.engine(host)?.git_majority().is_alive() != self.offline.contains(&host),
                "only the side with most fixed nodes deploys from git",
            )?;
        }
        self.offline.clear();
        require(
            self.float(&mut hubs)? == successors,
            "the address stays when its first holder returns",
        )
    }

    /// Lets the fixed nodes follow one address for a while. Returns its holders.
    fn float(&mut self, hubs: &mut [(Holder, bool); HUBS]) -> Checked<Vec<usize>> {
        let (address, beside) = (IpAddr::from([10, 1, 255, 1]), self.world.hosts[0].id);
        for _ in 0..40 * SECOND / STEP {
            self.step();
            for hub in 0..HUBS {
                let is_answered = (0..HUBS).any(|other| {
                    other != hub && hubs[other].1 && self.world.network.connects(hub, other)
                });
                let mut peers = Peers::of(self.engine(hub)?, address, FloatingAddress { beside })
                    .ok_or("the address is at this site")?;
                let (holder, holds) = &mut hubs[hub];
                *holds = match holder.step(&mut peers, *holds, self.world.now / 1_000) {
                    Step::Release => false,
                    Step::Probe => !is_answered,
                    Step::Hold { .. } => true,
                };
                let report = FloatingReport {
                    address,
                    holds: *holds,
                    yields: peers.yields,
                    cut_off: peers.cut_off,
                    conflict: None,
                    hears: None,
                };
                self.world
                    .deliver(hub, Input::Report(ReportPart::Floating(vec![report])));
            }
        }
        Ok((0..HUBS).filter(|hub| hubs[*hub].1).collect())
    }
}
