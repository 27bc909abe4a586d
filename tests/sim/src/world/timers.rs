//! The daemon's periodic work outside the engine: drains, refreshes of standby copies, and older copies.

use dunlin_core::data::drain::Drain;
use dunlin_core::data::older;
use dunlin_core::data::refresh::{self, AFTER_START_MS, CopyId, RefreshSchedule};
use rand::RngExt as _;

use super::{SECOND, Simulation};
use crate::check;

/// An older copy goes aside once it has been in the way for this long.
const STEADY: u64 = 3 * SECOND;

/// The state of that work, which a restart loses.
#[derive(Debug, Default)]
pub(crate) struct Timers {
    drain: Drain,
    refreshes: RefreshSchedule,
    transfers: Vec<CopyId>,
    /// Whether this run of the daemon has advanced the disk's progress.
    pub(super) has_counted: bool,
    /// Since when older copies have kept this node from being a standby.
    in_the_way: Option<u64>,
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
            let may_refresh = timers.has_counted
                || there.disk.progress.position().is_none()
                || there.started_at + AFTER_START_MS * 1_000 <= self.now;
            if self.standby.is_scheduled && may_refresh {
                let due = timers.refreshes.start(
                    &refresh::wanted(engine, &timers.refreshes.failing(), || true),
                    now,
                );
                for due in due {
                    let copies = due.nodes.iter().map(|node| (due.volumes.clone(), *node));
                    timers.transfers.extend(copies);
                }
            }
            if let Some((plan, to)) = timers.drain.next_move(engine, now) {
                check::drain_is_allowed(self, host, &plan.volumes, to);
                self.begin_move(host, plan.volumes, to);
            }
            self.advance_transfers(host);
            self.look_at_older_copies(host);
        }
    }

    fn look_at_older_copies(&mut self, host: usize) {
        let there = &mut self.hosts[host];
        let engine = there.engine.as_ref();
        let engine = engine.filter(|_| there.condition.disk().is_none() && !there.disk.full);
        let Some(set) = engine.and_then(|engine| older::in_the_way(engine).pop()) else {
            there.timers.in_the_way = None;
            return;
        };
        if *there.timers.in_the_way.get_or_insert(self.now) + STEADY <= self.now {
            there.timers.in_the_way = None;
            self.set_aside(host, set);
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
            let now = self.hosts[host].now(self.now).mono;
            self.hosts[host].timers.refreshes.finish(&id, is_ok, now);
        }
    }
}
