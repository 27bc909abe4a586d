//! Routes events from the runtimes, the voters and the disk to the affected replicas.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::Now;
use dunlin_state::desired::ProgramText;
use dunlin_state::model::{
    BadOutputs, Endpoint, ExitReport, Lineage, NodeId, Outputs, Phase, ServiceKey, SlotId, VolumeId,
};
use dunlin_state::observed::MAX_ENDPOINTS;

use super::handovers::ForReplicas;
use super::replica::{End, LocalReplica, cut_words, remove, stop_stray};
use super::{Reconciler, Shared, Surroundings, votes};
use crate::cluster::ClusterView;
use crate::commitments::lease::Message;
use crate::handover::Change;
use crate::io::{
    Effect, Event, Obstacle, Outbox, Request, RuntimeCommand, RuntimeEvent, WorkloadId, Write,
};
use crate::placement::Sample;
use crate::wire::PeerMessage;

/// Maximum endpoints in all claims of a node, including undeclared ones: a quarter of a register's size limit.
const MAX_NODE_ENDPOINTS: usize = 4_096;

/// Maximum bytes of outputs in a node's claims. Every node stores the register, and the same amount in desired state
/// would match all that a user writes.
const MAX_KEPT_BYTES: usize = 64 * 1024;

impl Reconciler {
    pub(crate) fn runtime(
        &mut self,
        event: RuntimeEvent,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) {
        match event {
            RuntimeEvent::Adopted(found) => self.on_adopted(found, view, now, out),
            RuntimeEvent::Preparing(ref id)
            | RuntimeEvent::Fetched(ref id, _)
            | RuntimeEvent::Detached(ref id)
            | RuntimeEvent::StoppedOutside(ref id)
            | RuntimeEvent::Initializing(ref id, _) => {
                if let Some((replica, mut around)) = self.find(&id.slot, view, now, out) {
                    replica.on_progress(id, &event, &mut around);
                }
            }
            RuntimeEvent::Prepared {
                id,
                revision,
                result,
            } => self.on_prepared(id, &revision, result, view, now, out),
            RuntimeEvent::Started(running) => {
                match self.current(&running.id, view, now, out) {
                    Some((replica, mut around)) => replica.on_started(running, &mut around),
                    // An attempt that was given up meanwhile.
                    None => out.runtime(stop_stray(running.id)),
                }
            }
            RuntimeEvent::StartFailed {
                id,
                reason: why,
                permanent,
                of_program,
            } => {
                let (random, why) = (self.shared.random(), public(&id, &why, view));
                if let Some((replica, mut around)) = self.current(&id, view, now, out) {
                    let next =
                        replica.on_start_failed(&why, permanent, of_program, random, &mut around);
                    self.go_on(&id.slot, next, view, now, out);
                }
            }
            RuntimeEvent::Exited {
                id,
                code,
                oom,
                last_words,
                outputs,
            } => {
                let exit = Some(exit_report(&id, (code, oom), &last_words, view, now));
                let outputs = self.take_outputs(outputs);
                self.on_ended(&id, End { exit, outputs }, view, now, out);
            }
            RuntimeEvent::Resized {
                id,
                revision,
                result,
            } => self.on_resized(&id, &revision, result, view, now, out),
            RuntimeEvent::Lost(id) => self.on_ended(&id, End::unknown(), view, now, out),
            RuntimeEvent::OutOfMemory(slot) => self.on_out_of_memory(&slot, view, now, out),
            RuntimeEvent::Listening {
                id,
                declared,
                learned,
            } => self.on_listening(&id, declared, learned, view, now, out),
            RuntimeEvent::Probed { id, result } => {
                let result = result.map_err(|why| public(&id.workload, &why, view));
                let random = self.shared.random();
                if let Some((replica, mut around)) = self.current(&id.workload, view, now, out) {
                    replica.on_probed(&id, &result, random, &mut around);
                }
            }
        }
    }

    fn on_prepared(
        &mut self,
        id: WorkloadId,
        revision: &str,
        result: Result<(), Obstacle>,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) {
        let random = self.shared.random();
        let Some((replica, mut around)) = self.find(&id.slot, view, now, out) else {
            return out.runtime(remove(id));
        };
        let next = replica.on_prepared(&id, revision, result, random, &mut around);
        self.go_on(&id.slot, next, view, now, out);
    }

    fn on_resized(
        &mut self,
        id: &WorkloadId,
        revision: &str,
        result: Result<(), String>,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) {
        if let Some((replica, mut around)) = self.current(id, view, now, out) {
            let next = replica.on_resized(revision, result, &mut around);
            self.go_on(&id.slot, next, view, now, out);
        }
    }

    fn on_out_of_memory(&mut self, slot: &SlotId, view: &ClusterView, now: Now, out: &mut Outbox) {
        if let Some((replica, mut around)) = self.find(slot, view, now, out) {
            replica.on_out_of_memory(&mut around);
        }
    }

    /// Takes what replicas have used in the last minute.
    pub(crate) fn used(
        &mut self,
        samples: Vec<(WorkloadId, Sample)>,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) {
        let mut free = self.commitments.node_view(view, None).free();
        for (id, sample) in samples {
            if let Some((replica, mut around)) = self.current(&id, view, now, out) {
                replica.on_used(sample, &mut free, &mut around);
            }
        }
    }

    /// The replica that has `id` as its current attempt.
    fn current<'a>(
        &'a mut self,
        id: &WorkloadId,
        view: &'a ClusterView,
        now: Now,
        out: &'a mut Outbox,
    ) -> Option<(&'a mut LocalReplica, Surroundings<'a>)> {
        let found = self.find(&id.slot, view, now, out);
        found.filter(|(replica, _)| replica.id() == *id)
    }

    fn on_ended(
        &mut self,
        id: &WorkloadId,
        end: End,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) {
        match self.current(id, view, now, out) {
            Some((replica, mut around)) => {
                let next = replica.on_ended(end, &mut around);
                self.go_on(&id.slot, next, view, now, out);
            }
            None => self.clear_stray(id, out),
        }
    }

    /// A replica has opened or closed ports.
    fn on_listening(
        &mut self,
        id: &WorkloadId,
        declared: Vec<Endpoint>,
        learned: Vec<Endpoint>,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) {
        let claims = self.commitments.claims();
        let others = claims.filter(|claim| claim.slot != id.slot);
        let reported: usize = others.map(|claim| claim.endpoints.len()).sum();
        let room = MAX_NODE_ENDPOINTS.saturating_sub(reported);
        if let Some((replica, mut around)) = self.current(id, view, now, out) {
            replica.on_listening(declared, learned, room.min(MAX_ENDPOINTS), &mut around);
        }
    }

    /// Makes space for the outputs of a part of a run, if necessary by dropping outputs that are already recorded.
    pub(super) fn take_outputs(
        &mut self,
        new: Result<Outputs, BadOutputs>,
    ) -> Result<Outputs, BadOutputs> {
        let new = new?;
        let claims = &mut self.commitments.claims;
        let fits = |claims: &BTreeMap<SlotId, LocalReplica>| {
            let kept = claims.values().map(|replica| replica.claim.outputs.bytes());
            kept.sum::<usize>() + new.bytes() <= MAX_KEPT_BYTES
        };
        if !fits(claims) {
            claims.values_mut().for_each(LocalReplica::forget_recorded);
            if !fits(claims) {
                let text = "this node has no room for them: it holds too many outputs that are not recorded yet";
                return Err(BadOutputs::Unreadable(text.to_owned()));
            }
        }
        Ok(new)
    }

    /// All volume records are on disk; starts the replicas that waited for that.
    pub(crate) fn volumes_written(&mut self, view: &ClusterView, now: Now, out: &mut Outbox) {
        self.shared.volumes.set_written();
        self.start_waiting(view, now, out);
    }

    pub(crate) fn echoed(
        &mut self,
        (from, asked): (NodeId, u64),
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) -> bool {
        let was_awaited = self.shared.volumes.note_echo(from, asked);
        if was_awaited {
            self.start_waiting(view, now, out);
        }
        was_awaited
    }

    pub(crate) fn lock_volumes(
        &mut self,
        volumes: BTreeSet<VolumeId>,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) {
        self.shared.volumes.lock(volumes);
        self.start_waiting(view, now, out);
    }

    pub(crate) fn switch_volume(
        &mut self,
        volume: VolumeId,
        line: Option<Lineage>,
        view: &ClusterView,
        out: &mut Outbox,
    ) {
        let Shared {
            handovers, volumes, ..
        } = &mut self.shared;
        handovers.abandon(&volume, volumes, out);
        volumes.switch(volume, line, view);
    }

    pub(crate) fn nominees(&self) -> &BTreeMap<ServiceKey, (NodeId, NodeId)> {
        &self.shared.votes.nominees
    }

    pub(crate) fn acknowledgement(&self) -> Option<dunlin_state::model::Acknowledgement> {
        self.shared.votes.writers.acknowledgement
    }

    /// Restarts failed replicas at once. The disk may have been their cause, and their backoff can be minutes by now.
    pub(crate) fn disk_repaired(&mut self, view: &ClusterView, now: Now, out: &mut Outbox) {
        let backs_off = |replica: &LocalReplica| {
            matches!(replica.claim.phase, Phase::BackOff | Phase::CrashLoop)
        };
        self.wake_all(self.slots_with(backs_off), view, now, out);
    }

    /// Starts the replicas that waited for a volume, if they may start.
    fn start_waiting(&mut self, view: &ClusterView, now: Now, out: &mut Outbox) {
        self.wake_all(self.slots_with(LocalReplica::awaits_volume), view, now, out);
    }

    fn wake_all(&mut self, slots: Vec<SlotId>, view: &ClusterView, now: Now, out: &mut Outbox) {
        for slot in slots {
            if let Some((replica, mut around)) = self.find(&slot, view, now, out) {
                replica.wake(&mut around);
            }
        }
    }

    /// Handles the progress of a data transfer to another node.
    pub(crate) fn handover(
        &mut self,
        change: Change,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) {
        let Shared {
            handovers, volumes, ..
        } = &mut self.shared;
        let step = handovers.handle(change, volumes, view, now, out);
        self.on_handover(step, view, now, out);
    }

    /// Advances handovers that were waiting on this node. Returns whether there were any.
    pub(crate) fn pursue_handovers(
        &mut self,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) -> bool {
        let is_adopted = self.is_adopted();
        let Shared {
            handovers, volumes, ..
        } = &mut self.shared;
        if is_adopted {
            handovers.resume(volumes, view);
        }
        let claims = &self.commitments.claims;
        let is_used = |volume: &VolumeId| claims.values().any(|replica| replica.may_use(volume));
        let step = handovers.go_on(volumes, is_used, view, now, out);
        let goes_on = step.is_some();
        if let Some(step) = step {
            self.on_handover(step, view, now, out);
        }
        goes_on
    }

    /// A copy has replaced the data of a volume on a lost node. It becomes authoritative only if the votes for the
    /// takeover are still valid.
    pub(crate) fn take_over(
        &mut self,
        volume: VolumeId,
        generation: u64,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) {
        let Shared {
            takeovers,
            volumes: own,
            votes,
            ..
        } = &mut self.shared;
        takeovers.answered(&volume, generation);
        let mut groups = takeovers.groups().iter();
        let group = groups.find(|(slot, group)| {
            let replica = self.commitments.claims.get(slot);
            group
                .lost
                .get(&volume)
                .is_some_and(|(lost, _)| *lost == generation)
                && replica.is_some_and(|replica| replica.may_inherit(votes, view, now))
        });
        let counts = group.map(|(_, group)| group.clone()).is_some_and(|group| {
            let is_allowed = group.is_lost(view)
                && group.unleased(votes, now).is_none()
                && group.is_recorded(votes, view, now);
            if !is_allowed || !takeovers.has_all(&group) {
                return is_allowed;
            }
            takeovers.finish(&group);
            let mut all = group.lost.iter();
            all.all(|(volume, (generation, slot))| own.inherit(slot, (volume, *generation), view))
        });
        if !counts {
            takeovers.forget(&volume);
            let text = format!(
                "the copy of volume {volume} is not used: its node is back, or votes are missing"
            );
            out.effect(Effect::Event(Event::general(true, text)));
        }
    }

    fn on_handover(&mut self, step: ForReplicas, view: &ClusterView, now: Now, out: &mut Outbox) {
        match step {
            ForReplicas::Nothing => {}
            ForReplicas::Start => self.start_waiting(view, now, out),
            ForReplicas::Stop(order) => {
                let uses = |replica: &LocalReplica| {
                    let mut volumes = order.volumes.iter();
                    volumes.any(|volume| replica.may_use(volume))
                };
                let mut grace_ms = 0;
                for slot in self.slots_with(uses) {
                    if let Some((replica, mut around)) = self.find(&slot, view, now, out) {
                        grace_ms = grace_ms.max(replica.stop_grace_ms());
                        replica.follow_data(order.to, &mut around);
                    }
                }
                self.shared.handovers.allow_grace(order.id, grace_ms);
            }
        }
    }

    /// Handles a container engine becoming available: asks for its containers, and starts the replicas that waited for
    /// it.
    pub(crate) fn engine_came(&mut self, view: &ClusterView, now: Now, out: &mut Outbox) {
        let waiting = self.slots_with(LocalReplica::awaits_engine);
        if !waiting.is_empty() {
            out.runtime(RuntimeCommand::Adopt);
        }
        for slot in waiting {
            if let Some((replica, mut around)) = self.find(&slot, view, now, out) {
                replica.wake(&mut around);
            }
        }
    }

    pub(crate) fn lease_message(
        &mut self,
        from: NodeId,
        message: Message,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) {
        let effects = self.shared.votes.handle(from, message, view, now);
        self.on_votes(effects, view, now, out);
    }

    pub(crate) fn votes_due(&mut self, view: &ClusterView, now: Now, out: &mut Outbox) {
        let effects = self.shared.votes.handle_timeout(view, now);
        self.on_votes(effects, view, now, out);
    }

    /// Requests votes for the slots that this node holds, and releases those for slots that it no longer holds.
    pub(crate) fn review_votes(&mut self, view: &ClusterView, now: Now, out: &mut Outbox) {
        let votes = &mut self.shared.votes;
        let claims = || self.commitments.claims();
        let effects = votes.review(claims, &self.shared.takeovers, view, now);
        self.shared.changes.report |= votes.nominate(view, now);
        self.shared.changes.report |= votes.acknowledge(claims(), view, now);
        self.on_votes(effects, view, now, out);
        if let Some(memory) = self.shared.votes.parts.take_unwritten(now.mono) {
            out.push(Request::Save(Write::Parts(memory)));
        }
    }

    /// Handles the success or failure of writing this node's grants as a voter.
    pub(crate) fn parts_written(
        &mut self,
        written: bool,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) {
        let effects = self.shared.votes.written(written, view, now);
        self.on_votes(effects, view, now, out);
    }

    fn on_votes(
        &mut self,
        effects: Vec<votes::Effect>,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) {
        for effect in effects {
            let (slots, is_lease) = match effect {
                votes::Effect::Send { to, message } => {
                    out.send(to, PeerMessage::Lease(message));
                    continue;
                }
                votes::Effect::Leased(slot) => (self.shared.votes.users_of(&slot), true),
                votes::Effect::Unleased(slot) => (BTreeSet::from([slot]), true),
                votes::Effect::Granted(slot) => (BTreeSet::from([slot]), false),
            };
            for slot in slots {
                if let Some((replica, mut around)) = self.find(&slot, view, now, out) {
                    if is_lease {
                        replica.extend(&mut around);
                    }
                    replica.on_votes(&mut around);
                }
                self.shared.changes.voted.insert(slot.service);
            }
        }
    }
}

fn exit_report(
    of: &WorkloadId,
    (code, oom): (i32, bool),
    lines: &[ProgramText],
    view: &ClusterView,
    now: Now,
) -> ExitReport {
    ExitReport {
        code,
        oom,
        at: now.wall,
        last_words: cut_words(lines.iter().map(|line| public(of, line, view)).collect()),
    }
}

fn public(of: &WorkloadId, text: &ProgramText, view: &ClusterView) -> String {
    text.for_all_nodes(&view.desired.trust, of.slot.service.namespace())
}
