//! Simulates the daemon's I/O for volume moves ([`dunlin_core::handover`]), including its failures.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_core::data::moves;
use dunlin_core::handover::{Change, Order, Round, Task};
use dunlin_core::io::{Input, VolumeEvent};
use dunlin_state::model::{NodeId, SlotId, VolumeId};
use rand::RngExt as _;

use super::{Next, Simulation};
use crate::runtime::Data;

/// Microseconds for which a host waits for an unresponsive peer.
const SILENCE: u64 = 2_000_000;

/// A step of a move that happens outside the engines.
#[derive(Debug)]
pub(super) enum Step {
    /// An engine receives a change of the move's state.
    Change {
        host: usize,
        boot: u64,
        change: Change,
    },
    /// The destination takes over the copies, while the source waits for the response.
    Take {
        from: (usize, u64),
        to: usize,
        id: u64,
        generations: Vec<(VolumeId, u64)>,
    },
    /// A host promotes its copy of a volume to replace lost data.
    TakeOver {
        host: usize,
        boot: u64,
        volume: VolumeId,
        generation: u64,
    },
    /// The destination responds if it has saved the takeover to disk.
    Answer {
        from: (usize, u64),
        to: (usize, u64),
        id: u64,
        volumes: Vec<VolumeId>,
    },
}

#[derive(Debug, Default)]
pub(crate) struct Moves {
    next: u64,
    /// Complete copies, by destination host and volume.
    whole: BTreeMap<(usize, VolumeId), Data>,
    /// The volumes of moves in progress, for which replicas stop, by host and move.
    under_way: BTreeMap<(usize, u64), BTreeSet<VolumeId>>,
}

impl Simulation {
    /// A user moves a volume from its host to another one.
    pub(crate) fn move_data(&mut self) {
        let up = self.hosts.iter().filter(|host| host.is_up());
        let mut all: Vec<(usize, VolumeId)> = Vec::new();
        for host in up.clone() {
            let copies = host.engine.iter().flat_map(|engine| engine.volumes());
            let own = copies.filter(|copy| copy.node == host.id && copy.counts && copy.held.used);
            all.extend(own.map(|copy| (host.index, copy.held.volume)));
        }
        let hosts: Vec<usize> = up.map(|host| host.index).collect();
        if all.is_empty() {
            return;
        }
        let (host, volume) = all.swap_remove(self.rng.random_range(0..all.len()));
        let to = hosts[self.rng.random_range(0..hosts.len())];
        let (engine, to) = (self.hosts[host].engine.as_ref(), self.hosts[to].id);
        match engine.map(|engine| moves::plan(engine, &volume, to)) {
            Some(Ok(plan)) => self.begin_move(host, plan.volumes, to),
            Some(Err(error)) => self.note(format!("n{host} refuses a move: {error}")),
            None => {}
        }
    }

    pub(super) fn begin_move(&mut self, host: usize, volumes: BTreeSet<VolumeId>, to: NodeId) {
        self.moves.next += 1;
        let id = self.moves.next;
        if let Some(to) = self.host_of(to) {
            for volume in &volumes {
                self.note(format!("{volume} is to move from n{host} to n{to}"));
            }
        }
        self.moves.under_way.insert((host, id), volumes.clone());
        let order = Order { id, volumes, to };
        self.deliver(host, Input::Handover(Change::Begin(order)));
    }

    pub(super) fn reaches(&self, from: usize, to: usize) -> bool {
        self.hosts[to].is_up() && self.network.connects(from, to) && self.network.connects(to, from)
    }

    /// Performs an engine's task for a move.
    pub(super) fn hand_over(&mut self, host: usize, task: Task) {
        let boot = self.hosts[host].boot;
        match task {
            Task::Copy { order, round } => {
                let id = order.id;
                let to = self.host_of(order.to).filter(|to| self.reaches(host, *to));
                let took = self.rng.random_range(5_000..3_000_000);
                let (after, change) = match to {
                    Some(to) => {
                        for volume in order.volumes.iter().filter(|_| round == Round::Last) {
                            if let Some(data) = self.hosts[host].runtime.data(volume) {
                                let data = data.clone();
                                self.moves.whole.insert((to, volume.clone()), data);
                            }
                        }
                        let took_ms = took / 1_000;
                        (took, Change::Copied { id, round, took_ms })
                    }
                    None => {
                        let why = "no answer".to_owned();
                        (SILENCE, Change::Failed { id, why })
                    }
                };
                self.later(after, Step::Change { host, boot, change });
            }
            Task::Hand { order, generations } => {
                let (id, from) = (order.id, (host, boot));
                match self.host_of(order.to).filter(|to| self.reaches(host, *to)) {
                    Some(to) => {
                        let step = Step::Take {
                            from,
                            to,
                            id,
                            generations,
                        };
                        let after = self.rng.random_range(500..50_000);
                        self.later(after, step);
                    }
                    None => {
                        let change = Change::Unanswered { id };
                        self.later(SILENCE, Step::Change { host, boot, change });
                    }
                }
            }
            // Only services that opt in move with their data, and none does here.
            Task::Move { .. } => {}
            Task::TakeOver { volume, generation } => {
                crate::worst::taken_over(self, host, &volume);
                self.standby.promoting.insert((host, volume.clone()));
                let take = Step::TakeOver {
                    host,
                    boot,
                    volume,
                    generation,
                };
                let after = self.rng.random_range(500..200_000);
                self.later(after, take);
            }
            Task::End { id, result } => {
                self.note(format!("n{host}: the move {id} ends: {result:?}"));
                self.outcome.moved_volumes += u64::from(result.is_ok());
                self.moves.under_way.remove(&(host, id));
            }
        }
    }

    fn later(&mut self, after: u64, step: Step) {
        self.queue.push(self.now + after, Next::Moves(step));
    }

    pub(super) fn step_of_move(&mut self, step: Step) {
        match step {
            Step::Change { host, boot, change } => {
                if self.hosts[host].boot == boot {
                    self.deliver(host, Input::Handover(change));
                }
            }
            Step::TakeOver {
                host,
                boot,
                volume,
                generation,
            } => self.take_over(host, boot, volume, generation),
            Step::Take {
                from,
                to,
                id,
                generations,
            } => self.take_copies(from, to, id, generations),
            Step::Answer {
                from: (host, boot),
                to: (to, its_boot),
                id,
                volumes,
            } => {
                let taker = &self.hosts[to];
                let engine = taker.engine.as_ref().filter(|_| taker.boot == its_boot);
                let saved = engine.is_some_and(|engine| {
                    volumes.iter().all(|volume| engine.is_volume_saved(volume))
                });
                let heard = saved && self.reaches(host, to) && self.rng.random_bool(0.8);
                let change = match heard {
                    true => Change::Taken { id },
                    false => Change::Unanswered { id },
                };
                self.later(1_000, Step::Change { host, boot, change });
            }
        }
    }

    fn take_copies(
        &mut self,
        from: (usize, u64),
        to: usize,
        id: u64,
        generations: Vec<(VolumeId, u64)>,
    ) {
        let mut volumes = Vec::new();
        for (volume, generation) in generations {
            volumes.push(volume.clone());
            let taker = &self.hosts[to];
            let copies = taker.engine.iter().flat_map(|engine| engine.volumes());
            let mut own = copies.filter(|copy| copy.node == taker.id);
            if own.any(|own| own.held.volume == volume && own.held.generation > generation) {
                continue;
            }
            let Some(data) = self.moves.whole.get(&(to, volume.clone())).cloned() else {
                self.violation(format!(
                    "n{to} is to take {volume}, of which it has no copy"
                ));
                continue;
            };
            self.hosts[to].runtime.put_data(volume.clone(), data);
            self.standby.remove(to, &volume);
            let change = VolumeEvent::Taken(volume, generation);
            self.deliver(to, Input::Volume(change));
        }
        let answer = Step::Answer {
            from,
            to: (to, self.hosts[to].boot),
            id,
            volumes,
        };
        self.later(20_000, answer);
    }

    /// Whether a host may stop a slot because its data moves.
    pub(crate) fn moves_data(&self, host: usize, slot: &SlotId) -> bool {
        let engine = self.hosts[host].engine.as_ref();
        let service = engine.and_then(|engine| engine.desired().services.get(&slot.service));
        let mounts = service.iter().flat_map(|service| &service.spec.volumes);
        let mut volumes = mounts.filter_map(|mount| mount.pinning(slot));
        volumes.any(|volume| {
            let mut all = self.moves.under_way.iter();
            all.any(|((at, _), moving)| *at == host && moving.contains(&volume))
        })
    }
}
