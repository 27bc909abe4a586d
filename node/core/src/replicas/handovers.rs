//! Moves this node's data, and the replicas that use it, to other nodes ([`crate::handover`]).

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::Now;
use dunlin_state::model::{Given, NodeId, VolumeId, VolumeKind};

use super::volumes::Volumes;
use crate::cluster::ClusterView;
use crate::cluster::volumes::continuity;
use crate::handover::{Action, Change, Event, FailedMove, Handover, Order, Round, Step, Task};
use crate::io::{Effect, Outbox};

/// Maximum concurrent handovers of one node: they all copy from the same disk.
const MAX_HANDOVERS: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct Handovers {
    all: BTreeMap<u64, Handover>,
    /// Whether handovers from before a restart have been resumed.
    resumed: bool,
    /// The last attempt to move each volume, if it has failed.
    failed: BTreeMap<VolumeId, FailedMove>,
}

/// The action that a handover step requires of replicas.
#[derive(Debug)]
#[must_use]
pub(super) enum ForReplicas {
    Nothing,
    /// The replicas that use the data have to stop.
    Stop(Order),
    /// The replicas that wait for a volume may start.
    Start,
}

impl Handovers {
    /// Ends the move of a volume whose data was replaced. The destination must not make its copy active any more.
    pub(super) fn abandon(&mut self, volume: &VolumeId, volumes: &mut Volumes, out: &mut Outbox) {
        for (id, handover) in self
            .all
            .extract_if(.., |_, handover| handover.order.volumes.contains(volume))
        {
            // No command promotes these, and the slot would wait for them.
            let mut unnamed = handover.order.volumes;
            unnamed.retain(|volume| {
                volume.kind() == VolumeKind::Anonymous || volume.kind() == VolumeKind::PlainBind
            });
            volumes.mark_given(&unnamed, None);
            let result = Err(format!(
                "the data of volume {volume} was replaced or removed meanwhile"
            ));
            out.effect(Effect::Handover(Task::End { id, result }));
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<u64> {
        self.all.values().filter_map(Handover::due).min()
    }

    pub(super) fn handle(
        &mut self,
        change: Change,
        volumes: &mut Volumes,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) -> ForReplicas {
        let id = change.id();
        let event = match change {
            Change::Begin(order) => {
                self.begin(order, view, out);
                return ForReplicas::Nothing;
            }
            Change::Copied { round, took_ms, .. } => Event::Copied { round, took_ms },
            Change::Failed { why, .. } => Event::Failed(why),
            Change::Taken { .. } => Event::Taken,
            Change::Refused { why, .. } => Event::Refused(why),
            Change::Unanswered { .. } => Event::Unanswered,
            Change::Cancel { .. } => Event::Cancelled,
        };
        self.step(id, event, volumes, now, out)
    }

    fn begin(&mut self, order: Order, view: &ClusterView, out: &mut Outbox) {
        let (me, atlas) = (view.me(), view.cluster.atlas());
        let is_here = |volume: &VolumeId| atlas.home(volume).is_some_and(|(home, _)| home == me);
        let reverted = |volume| continuity::obstacle(view, volume);
        let busy = |other: &Handover| !other.order.volumes.is_disjoint(&order.volumes);
        let why = if self.all.values().any(busy) {
            Some("the data is being moved already".to_owned())
        } else if self.all.len() >= MAX_HANDOVERS {
            Some(format!("{MAX_HANDOVERS} moves are under way; try again"))
        } else if let Some(why) = order.volumes.iter().find_map(reverted) {
            Some(why)
        } else {
            let away = order.volumes.iter().find(|volume| !is_here(volume));
            away.map(|volume| format!("the data of volume {volume} is not here"))
        };
        if let Some(why) = why {
            let (id, result) = (order.id, Err(why));
            return out.effect(Effect::Handover(Task::End { id, result }));
        }
        self.failed
            .retain(|volume, _| is_here(volume) && !order.volumes.contains(volume));
        let (copied, round) = (order.clone(), Round::Live);
        self.all.insert(order.id, Handover::new(order));
        let order = copied;
        out.effect(Effect::Handover(Task::Copy { order, round }));
    }

    fn step(
        &mut self,
        id: u64,
        event: Event,
        volumes: &mut Volumes,
        now: Now,
        out: &mut Outbox,
    ) -> ForReplicas {
        let Some(handover) = self.all.get_mut(&id) else {
            return ForReplicas::Nothing;
        };
        let action = handover.handle(event, now.mono);
        let order = handover.order.clone();
        match action {
            Action::Wait => {}
            Action::Copy(round) => out.effect(Effect::Handover(Task::Copy { order, round })),
            Action::Stop => {
                let (copied, round) = (order.clone(), Round::Stopping);
                let task = Task::Copy {
                    order: copied,
                    round,
                };
                out.effect(Effect::Handover(task));
                return ForReplicas::Stop(order);
            }
            Action::Give => {
                let (to, at) = (order.to, now.wall);
                volumes.mark_given(&order.volumes, Some(Given { to, at }));
            }
            Action::Hand => {
                let held = |volume: &VolumeId| Some((volume.clone(), volumes.generation(volume)?));
                let generations = order.volumes.iter().filter_map(held).collect();
                out.effect(Effect::Handover(Task::Hand { order, generations }));
            }
            Action::Done => {
                self.all.remove(&id);
                let result = Ok(());
                out.effect(Effect::Handover(Task::End { id, result }));
            }
            Action::Return(why) => {
                self.all.remove(&id);
                volumes.mark_given(&order.volumes, None);
                for volume in order.volumes {
                    let (to, why, at) = (order.to, why.clone(), now.wall);
                    self.failed.insert(volume, FailedMove { to, why, at });
                }
                let result = Err(why);
                out.effect(Effect::Handover(Task::End { id, result }));
                return ForReplicas::Start;
            }
        }
        ForReplicas::Nothing
    }

    /// Advances a handover that was waiting on this node, if any. `is_used` says whether a replica may be writing to a
    /// volume.
    pub(super) fn go_on(
        &mut self,
        volumes: &mut Volumes,
        is_used: impl Fn(&VolumeId) -> bool,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) -> Option<ForReplicas> {
        let atlas = view.cluster.atlas();
        let is_away = |volume| {
            atlas
                .home(volume)
                .is_some_and(|(home, _)| home != view.me())
        };
        let (id, event) = self.all.iter().find_map(|(id, handover)| {
            let mut moved = handover.order.volumes.iter();
            let event = match handover.step {
                Step::Stopping { .. } if !moved.any(&is_used) => Event::Stopped,
                Step::Giving if moved.all(|volume| volumes.is_saved(volume)) => Event::Saved,
                Step::Handing { .. } if moved.all(is_away) => Event::Taken,
                _ if handover.due().is_some_and(|due| due <= now.mono) => Event::Due,
                _ => return None,
            };
            Some((*id, event))
        })?;
        Some(self.step(id, event, volumes, now, out))
    }

    /// Resumes handovers that were recorded before this node restarted and that the target may not have completed. Runs
    /// only once.
    pub(super) fn resume(&mut self, volumes: &Volumes, view: &ClusterView) {
        if std::mem::replace(&mut self.resumed, true) {
            return;
        }
        let mut all: BTreeMap<NodeId, BTreeSet<VolumeId>> = BTreeMap::new();
        for held in volumes.held() {
            let home = view.cluster.atlas().home(&held.volume);
            if let Some(given) = held.given
                && home.is_none_or(|(home, _)| home == view.me())
            {
                all.entry(given.to).or_default().insert(held.volume.clone());
            }
        }
        for ((to, volumes), id) in all.into_iter().zip((0..=u64::MAX).rev()) {
            let order = Order { id, volumes, to };
            self.all.insert(id, Handover::resumed(order));
        }
    }

    /// Gives the replicas of a handover their stop grace period.
    pub(super) fn allow_grace(&mut self, id: u64, grace_ms: u64) {
        if let Some(handover) = self.all.get_mut(&id) {
            handover.allow_grace(grace_ms);
        }
    }

    /// Whether a volume is being handed over, so that no replica may start with it.
    pub(super) fn stops(&self, volume: &VolumeId) -> bool {
        let mut stopped = self.all.values().filter(|handover| !handover.lets_run());
        stopped.any(|handover| handover.order.volumes.contains(volume))
    }

    pub(crate) fn failed(&self, volume: &VolumeId) -> Option<&FailedMove> {
        self.failed.get(volume)
    }

    /// Whether any data is on its way to another node.
    pub(crate) fn any(&self) -> bool {
        !self.all.is_empty()
    }

    /// Whether data and its replicas are moving to `node`.
    pub(crate) fn any_to(&self, node: NodeId) -> bool {
        let mut all = self.all.values();
        all.any(|handover| handover.order.to == node)
    }

    /// Whether a volume is on its way to another node.
    pub(crate) fn concern(&self, volume: &VolumeId) -> bool {
        let mut all = self.all.values();
        all.any(|handover| handover.order.volumes.contains(volume))
    }
}
