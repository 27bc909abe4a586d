//! A cluster of engines with the daemon's file operations on disks in memory. Every decision is the product's.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::model::{Cause, KeptData, NodeId, StandbyCopy, VolumeId};

use super::super::net::{Net, node_id};
use crate::data::drain::Drain;
use crate::data::promote::{self, Pick};
use crate::data::rollback::{self, Kept};
use crate::data::switch::{self, Content};
use crate::data::{VolumeError, history, leftovers, refresh, remove};
use crate::engine::Engine;
use crate::handover::{Change, Order, Round, Task};
use crate::io::{Input, VolumeEvent};

/// The content of a directory. Each number is written once.
pub(super) type Rows = Vec<u64>;
pub(super) type Done<T = ()> = Result<T, VolumeError>;

pub(super) fn volumes() -> [VolumeId; 2] {
    ["default/data", "default/log"].map(|name| name.parse().unwrap())
}

pub(super) fn index(node: NodeId) -> u8 {
    node.as_bytes()[0] - 1
}

#[derive(Default)]
pub(super) struct Disk {
    pub(super) data: BTreeMap<VolumeId, Rows>,
    pub(super) standbys: BTreeMap<VolumeId, (StandbyCopy, Rows)>,
    pub(super) kept: BTreeMap<KeptData, Rows>,
    drain: Drain,
}

pub(super) struct Site {
    pub(super) net: Net,
    pub(super) disks: BTreeMap<u8, Disk>,
    /// The host that is off or cut off.
    pub(super) away: Option<u8>,
}

impl Site {
    pub(super) fn new(hosts: u8, now: u64) -> Self {
        let mut net = Net::at(hosts, now, false);
        net.run(500);
        Self {
            net,
            disks: (0..hosts).map(|host| (host, Disk::default())).collect(),
            away: None,
        }
    }

    pub(super) fn engine(&self, host: u8) -> &Engine {
        self.net.hosts[&node_id(host)].engine.as_ref().unwrap()
    }

    pub(super) fn disk(&mut self, host: u8) -> &mut Disk {
        self.disks.get_mut(&host).unwrap()
    }

    pub(super) fn up(&self) -> Vec<u8> {
        self.net
            .engines()
            .map(|engine| index(engine.me().node))
            .collect()
    }

    pub(super) fn wall(&self) -> u64 {
        self.net.time().wall
    }

    /// The host with the active copy, as this one sees it.
    pub(super) fn home(&self, host: u8) -> Option<u8> {
        let (engine, [data, _]) = (self.engine(host), volumes());
        history::active(engine, &data)?;
        engine
            .cluster()
            .atlas()
            .home(&data)
            .filter(|(_, held)| held.used)
            .map(|(node, _)| index(node))
    }

    fn reaches(&self, from: u8, to: u8) -> bool {
        self.away.is_none_or(|away| away != from && away != to)
    }

    fn tell(&mut self, host: u8, event: VolumeEvent) {
        self.net.input(node_id(host), Input::Volume(event));
    }

    pub(super) fn report(&mut self, host: u8) {
        let disk = &self.disks[&host];
        let copies = disk
            .standbys
            .values()
            .map(|(copy, _)| copy.clone())
            .collect();
        self.tell(host, VolumeEvent::Kept(disk.kept.keys().cloned().collect()));
        self.net.input(node_id(host), Input::Copies(copies));
    }

    /// One step of the daemons' background work.
    pub(super) fn work(&mut self, refreshes: bool) {
        for (node, task) in std::mem::take(&mut self.net.tasks) {
            if self.up().contains(&index(node)) {
                self.perform(index(node), task);
            }
        }
        for host in self.up() {
            let found = leftovers::find(self.engine(host), self.wall());
            for volume in &found.standbys {
                self.disk(host).standbys.remove(volume);
                self.report(host);
            }
            for volume in found.moved {
                self.switch(host, vec![(volume, Content::Nothing, None)])
                    .unwrap();
            }
            let mut drain = std::mem::take(&mut self.disk(host).drain);
            if let Some((plan, to)) = drain.next_move(self.engine(host), self.net.now) {
                self.begin_move(host, plan.volumes, to);
            }
            self.disk(host).drain = drain;
            if refreshes {
                for (set, to) in
                    refresh::wanted(self.engine(host), &BTreeSet::new(), || true).into_keys()
                {
                    self.copy(host, &set, index(to));
                }
            }
        }
    }

    pub(super) fn begin_move(&mut self, host: u8, volumes: BTreeSet<VolumeId>, to: NodeId) {
        let order = Order {
            id: self.net.seq,
            volumes,
            to,
        };
        self.net
            .input(node_id(host), Input::Handover(Change::Begin(order)));
    }

    /// Returns whether the receiver has taken the copies.
    fn copy(&mut self, from: u8, set: &BTreeSet<VolumeId>, to: u8) -> bool {
        let accepts = |volume| {
            let atlas = self.engine(to).cluster().atlas();
            atlas
                .home(volume)
                .is_some_and(|(home, _)| home == node_id(from))
                && atlas.kept_on(volume).all(|node| node != node_id(to))
                && self.disks[&from].data.contains_key(volume)
        };
        if !self.reaches(from, to) || !set.iter().all(accepts) {
            return false;
        }
        for volume in set {
            let line = self
                .engine(from)
                .cluster()
                .atlas()
                .held_by(volume, node_id(from))
                .unwrap()
                .lineage_on(node_id(from));
            let copy = StandbyCopy {
                volume: volume.clone(),
                from: node_id(from),
                generation: line.generation,
                at: self.wall(),
                lineage: Some(line),
                position: None,
            };
            let rows = self.disks[&from].data[volume].clone();
            self.disk(to).standbys.insert(volume.clone(), (copy, rows));
            if self.disk(to).data.remove(volume).is_some() {
                self.tell(to, VolumeEvent::Dropped(volume.clone()));
            }
        }
        self.report(to);
        true
    }

    fn perform(&mut self, host: u8, task: Task) {
        let change = match task {
            Task::Copy {
                order: Order { id, volumes, to },
                round,
            } => match round == Round::Stopping || self.copy(host, &volumes, index(to)) {
                true => Change::Copied {
                    id,
                    round,
                    took_ms: 1,
                },
                false => Change::Failed {
                    id,
                    why: "refused".into(),
                },
            },
            Task::Hand {
                order: Order { id, to, .. },
                ..
            } if !self.reaches(host, index(to)) || self.home(index(to)) != Some(host) => {
                Change::Unanswered { id }
            }
            Task::Hand {
                order: Order { id, to, .. },
                generations,
            } => {
                for (volume, generation) in generations {
                    self.take(
                        index(to),
                        &volume,
                        VolumeEvent::Taken(volume.clone(), generation),
                    );
                }
                self.report(index(to));
                Change::Taken { id }
            }
            Task::TakeOver { volume, generation } => {
                self.take(
                    host,
                    &volume,
                    VolumeEvent::TakenOver(volume.clone(), generation),
                );
                if self.home(host) == Some(host) {
                    self.report(host);
                }
                return;
            }
            Task::End { .. } | Task::Move { .. } => return,
        };
        self.net.input(node_id(host), Input::Handover(change));
    }

    fn take(&mut self, host: u8, volume: &VolumeId, event: VolumeEvent) {
        if let Some((_, rows)) = self.disk(host).standbys.remove(volume) {
            self.disk(host).data.insert(volume.clone(), rows);
            self.tell(host, event);
        }
    }

    pub(super) fn switch(
        &mut self,
        host: u8,
        changes: Vec<(VolumeId, Content, Option<Rows>)>,
    ) -> Done {
        let asked: Vec<_> = changes
            .iter()
            .map(|(volume, content, _)| (volume.clone(), content.clone()))
            .collect();
        let switches = switch::plan(self.engine(host), &asked, self.wall())?;
        let (disk, mut lines) = (self.disk(host), Vec::new());
        for (switch, (volume, content, rows)) in switches.into_iter().zip(changes) {
            if let Some(kept) = switch.keep {
                disk.kept
                    .insert(kept, disk.data.remove(&volume).unwrap_or_default());
            }
            if matches!(content, Content::Active(Cause::Promote, _)) {
                disk.standbys.remove(&volume);
            }
            disk.data.extend(rows.map(|rows| (volume.clone(), rows)));
            lines.push((volume, switch.line));
        }
        self.report(host);
        self.tell(host, VolumeEvent::Switched(lines));
        Ok(())
    }

    /// Returns the host of the promoted copies.
    pub(super) fn promote(&mut self, on: u8, pick: Pick<'_>, force: bool) -> Done<u8> {
        let [data, _] = volumes();
        let lost = promote::lost_primary(self.engine(on), &data, force)?;
        let to = index(promote::plan(self.engine(on), &lost, pick)?.to);
        let changes =
            promote::locally(self.engine(to), &data)?
                .into_iter()
                .map(|(volume, content)| {
                    let rows = (content != Content::Same)
                        .then(|| self.disks[&to].standbys[&volume].1.clone());
                    (volume, content, rows)
                });
        self.switch(to, changes.collect())?;
        Ok(to)
    }

    /// It leaves standby copies to the background work, as if the command had ended early.
    pub(super) fn remove(&mut self, on: u8, only: Option<u8>) -> Done {
        for volume in volumes() {
            for node in remove::plan(self.engine(on), &volume, only.map(node_id), false)?.holders {
                if self.reaches(on, index(node)) {
                    self.switch(index(node), vec![(volume.clone(), Content::Nothing, None)])?;
                }
            }
        }
        Ok(())
    }

    pub(super) fn kept(&self, on: u8) -> Vec<Kept> {
        history::kept(self.engine(on))
            .map(|(node, kept)| (node, kept.clone()))
            .collect()
    }

    pub(super) fn put_back(&mut self, (node, asked): &Kept) -> Done {
        let (host, own) = (index(*node), self.disks[&index(*node)].kept.clone());
        let set = rollback::locally(asked, &Vec::from_iter(own.keys().cloned()));
        self.switch(
            host,
            set.iter()
                .map(|(kept, content)| {
                    (
                        kept.volume.clone(),
                        content.clone(),
                        Some(own[kept].clone()),
                    )
                })
                .collect(),
        )?;
        for (kept, _) in &set {
            self.disk(host).kept.remove(kept);
        }
        self.report(host);
        Ok(())
    }
}
