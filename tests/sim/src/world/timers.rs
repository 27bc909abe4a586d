//! The daemon's periodic work outside the engine: drains, and refreshes of standby copies.

use dunlin_core::data::drain::Drain;
use dunlin_core::data::refresh::{self, CopyId, RefreshSchedule};
use rand::RngExt as _;

use super::Simulation;
use crate::check;

/// The state of that work, which a restart loses.
#[derive(Debug, Default)]
pub(crate) struct Timers {
    drain: Drain,
    refreshes: RefreshSchedule,
    transfers: Vec<CopyId>,
}

impl Simulation {
    /// Called once a second, as in the daemon.
    pub(crate) fn tick(&mut self) {
        for host in 0..self.hosts.len() {
            self.probe_host(host);
            let there = &mut self.hosts[host];
            let now = there.now(self.now).mono;
            let engine = there.engine.as_ref();
            let Some(engine) = engine.filter(|_| there.stalled_until <= self.now) else {
                continue;
            };
            let timers = &mut there.timers;
            if self.standby.is_scheduled {
                let due = timers.refreshes.start(
                    refresh::wanted(engine, &timers.refreshes.failing(), || true),
                    now,
                );
                timers.transfers.extend(due.into_iter().map(|(id, _)| id));
            }
            if let Some((plan, to)) = timers.drain.next_move(engine, now) {
                check::drain_is_allowed(self, host, &plan.volumes, to);
                self.begin_move(host, plan.volumes, to);
            }
            self.advance_transfers(host);
        }
    }

    fn advance_transfers(&mut self, host: usize) {
        let mut transfers = std::mem::take(&mut self.hosts[host].timers.transfers);
        let ended = transfers.extract_if(.., |(_, to)| {
            let mut ends = self.host_of(*to).into_iter().chain([host]);
            !ends.any(|end| self.hosts[end].condition.hangs_unnoticed())
                && self.rng.random_bool(0.6)
        });
        let ended = Vec::from_iter(ended);
        self.hosts[host].timers.transfers = transfers;
        for id in ended {
            let is_ok = self.refresh(host, &id.0, id.1);
            self.hosts[host].timers.refreshes.finish(&id, is_ok);
        }
    }
}
