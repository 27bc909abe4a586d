//! The controller's inputs.

use std::cell::OnceCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use dunlin_gossip::membership::MemberEvent;
use dunlin_state::Now;
use dunlin_state::desired::{Desired, PublishedPorts, Rules};
use dunlin_state::model::{
    BackupMark, ClosedPort, DiskFault, HostPort, KeptData, Lineage, Load, MAX_KEPT, NodeId,
    NodeRegister, NodeReport, PacketFacts, ServiceKey, ServiceSpec, SlotId, StandbyCopy,
    UncheckedTag, VolumeId, VolumeKind,
};
use dunlin_state::route::{ZONE_DETECTED_LABEL, ZONE_LABEL};

use super::Controller;
use crate::auction::Message;
use crate::cluster::liveness::Heard;
use crate::commitments::lease;
use crate::io::{Effect, Event, Outbox, ReportPart, RuntimeEvent};
use crate::placement::Reason;
use crate::queues::Dispatcher;
use crate::{handover, secrets};

/// Milliseconds before a failed write of the volume list is retried.
const WRITE_AGAIN_MS: u64 = 5_000;

impl Controller {
    pub fn lock_volumes(&mut self, volumes: BTreeSet<VolumeId>, now: Now) -> Outbox {
        let mut out = self.outbox();
        self.replicas
            .lock_volumes(volumes, &self.view, now, &mut out);
        self.settle(now, &mut out);
        out
    }

    pub fn switch_volumes(&mut self, lines: Vec<(VolumeId, Option<Lineage>)>, now: Now) -> Outbox {
        let mut out = self.outbox();
        for (volume, line) in lines {
            self.replicas
                .switch_volume(volume, line, &self.view, &mut out);
        }
        self.settle(now, &mut out);
        out
    }

    pub fn volume_written(&mut self, volume: &VolumeId, now: Now) -> Outbox {
        let mut out = self.outbox();
        let volumes = self.replicas.volumes_mut();
        volumes.mark_written(volume, self.view.me());
        self.settle(now, &mut out);
        out
    }

    pub fn kept_changed(&mut self, mut kept: Vec<KeptData>, now: Now) -> Outbox {
        let mut out = self.outbox();
        kept.sort_by_cached_key(|kept| {
            (
                !kept.is_aside(),
                kept.volume.kind() == VolumeKind::Anonymous,
                Reverse(kept.at),
                kept.volume.clone(),
            )
        });
        kept.truncate(MAX_KEPT);
        self.view.host.kept = kept;
        self.publish_own(now);
        self.settle(now, &mut out);
        out
    }

    /// Handles an auction message.
    pub fn message(&mut self, from: NodeId, message: Message, now: Now) -> Outbox {
        let mut out = self.outbox();
        self.deliver(from, message, now, &mut out);
        self.settle(now, &mut out);
        out
    }

    /// Routes an auction message, including one from this node itself, to the component that handles it.
    pub(super) fn deliver(&mut self, from: NodeId, message: Message, now: Now, out: &mut Outbox) {
        let Self {
            view,
            auctioneer,
            bidder,
            replicas,
            ..
        } = self;
        match message {
            Message::Call {
                ref service,
                moved_from,
                ..
            } => {
                if moved_from.is_none() {
                    auctioneer.heard_call(service, from, now.mono);
                }
                bidder.handle(from, message, replicas, view, now, out);
            }
            Message::Award { .. } => bidder.handle(from, message, replicas, view, now, out),
            Message::Bid { round, .. }
            | Message::Refusal { round, .. }
            | Message::AwardRefused { round, .. }
                if self.rebalancer.asked(round) =>
            {
                self.on_move_answer(from, &message, now, out);
            }
            _ if Dispatcher::has_asked(&message) => {
                self.dispatcher.handle(from, message, view, now, out)
            }
            Message::Bid { .. } | Message::Refusal { .. } | Message::AwardRefused { .. } => {
                auctioneer.handle(from, message, view, now, out);
            }
        }
    }

    /// Handles a node's answer to a call for a move.
    fn on_move_answer(&mut self, from: NodeId, message: &Message, now: Now, out: &mut Outbox) {
        let round = match message {
            Message::Bid { round, .. } => *round,
            Message::Refusal { round, reasons } => {
                let transient = reasons.iter().all(Reason::is_transient);
                return self.rebalancer.refused(from, *round, transient, now.mono);
            }
            Message::AwardRefused { round, reason, .. } => {
                let transient = reason.is_transient();
                return self.rebalancer.refused(from, *round, transient, now.mono);
            }
            // For the bidder.
            Message::Call { .. } | Message::Award { .. } => return,
        };
        let (slots, next) = self.rebalancer.bid(from, round, &self.view, now);
        if let (Some(next), Some((_, epoch))) = (next, slots.first()) {
            self.view.cluster.note_epoch(&next.slot, *epoch);
        }
        out.bid(from, Message::Award { round, slots });
    }

    /// Sets the draining replicas that still have connections. Call this before the timeout, which decides whether to
    /// stop them.
    pub fn set_in_use(&mut self, slots: BTreeSet<SlotId>) {
        self.replicas.set_in_use(slots);
    }

    pub fn desired_changed(&mut self, desired: Arc<Desired>, now: Now) -> Outbox {
        let mut out = self.outbox();
        // The first state that peers send may be partial and lack services.
        self.view.desired_known |= !self.view.recalling;
        self.take_desired(desired, now, &mut out);
        self.settle(now, &mut out);
        out
    }

    pub fn registers_changed<'a>(
        &mut self,
        registers: impl IntoIterator<Item = &'a Arc<NodeRegister>>,
        now: Now,
    ) -> Outbox {
        let mut out = self.outbox();
        let mut rescaled = false;
        for register in registers {
            if register.node == self.view.me() {
                continue;
            }
            let scaling = &mut self.services.scaling;
            rescaled |= scaling.note_register(register, &self.view, now);
            let is_first = self.take_register(register, now);
            if register.report.is_leaf() != self.view.is_leaf() {
                self.liveness.forget(register.node);
                continue;
            }
            if is_first {
                let address = register.report.address;
                let effects = self.liveness.registered(register.node, address, now.mono);
                self.on_liveness(effects, now, &mut out);
            }
            let effects =
                self.liveness
                    .expect_departure(register.node, register.report.left, now.mono);
            self.on_liveness(effects, now, &mut out);
            let upgrade = register.report.upgrade.as_ref();
            self.liveness.expect_restart(
                register.node,
                upgrade.is_some_and(|upgrade| upgrade.phase.has_turn()),
            );
            self.view.startup.heard_register(now.mono);
        }
        if rescaled {
            self.derive_desired(now, &mut out);
        }
        self.try_open(now, &mut out);
        self.settle(now, &mut out);
        out
    }

    pub fn member(&mut self, event: MemberEvent, heard: Heard<'_>, now: Now) -> Outbox {
        let mut out = self.outbox();
        if let MemberEvent::Alive(id) = event {
            self.view.cluster.set_boot(id.node, id.boot);
        }
        let effects = self.liveness.member(event, heard, now.mono);
        self.on_liveness(effects, now, &mut out);
        self.try_open(now, &mut out);
        self.settle(now, &mut out);
        out
    }

    /// The node sent an authenticated message outside the membership protocol.
    pub fn heard(&mut self, node: NodeId, now: Now) -> Outbox {
        let mut out = self.outbox();
        let effects = self.liveness.heard(node, now.mono);
        if !effects.is_empty() {
            self.on_liveness(effects, now, &mut out);
            self.settle(now, &mut out);
        }
        out
    }

    pub fn probed(&mut self, node: NodeId, reachable: bool, heard: Heard<'_>, now: Now) -> Outbox {
        let mut out = self.outbox();
        let effects = self.liveness.probed(node, reachable, heard, now.mono);
        self.on_liveness(effects, now, &mut out);
        self.settle(now, &mut out);
        out
    }

    /// This process was suspended for a while.
    pub fn stalled(&mut self, now: Now) -> Outbox {
        let mut out = self.outbox();
        let effects = self.liveness.stalled(now.mono);
        self.on_liveness(effects, now, &mut out);
        self.settle(now, &mut out);
        out
    }

    pub fn runtime(&mut self, event: RuntimeEvent, now: Now) -> Outbox {
        let mut out = self.outbox();
        let adopted = self.replicas.is_adopted();
        self.replicas.runtime(event, &self.view, now, &mut out);
        if !adopted && self.replicas.is_adopted() {
            let committed = self.replicas.commitments.committed();
            self.view.startup.allow_excess(committed);
            self.addresses_changed = true;
            self.review_all_own();
        }
        self.settle(now, &mut out);
        out
    }

    /// Records the local load of autoscaled services.
    pub fn measured(&mut self, samples: BTreeMap<ServiceKey, Load>, now: Now) -> Outbox {
        let mut out = self.outbox();
        if self.services.scaling.measured(samples, &self.view, now) {
            self.publish_own(now);
        }
        self.settle(now, &mut out);
        out
    }

    /// The runtimes on offer, the disk's health or the engine's version have changed.
    pub fn host_changed(
        &mut self,
        runtimes: Vec<String>,
        disk_ok: bool,
        engine: Option<String>,
        now: Now,
    ) -> Outbox {
        let mut out = self.outbox();
        let host = &mut self.view.host;
        let other_runtimes = host.runtimes != runtimes;
        host.runtimes = runtimes;
        host.disk_ok = disk_ok;
        host.facts.engine = engine;
        self.publish_own(now);
        self.dirty.extend(self.globals.iter().cloned());
        if other_runtimes {
            self.review_all_own();
            let mut runtimes = self.view.host.runtimes.iter();
            if runtimes.any(|name| name == "docker") {
                self.replicas.engine_came(&self.view, now, &mut out);
            }
        }
        self.settle(now, &mut out);
        out
    }

    pub fn packets_changed(&mut self, facts: Arc<PacketFacts>, now: Now) -> Outbox {
        let mut out = self.outbox();
        if self.view.host.facts.packets.as_ref() == Some(&facts) {
            return out;
        }
        self.view.host.facts.packets = Some(facts);
        self.publish_own(now);
        self.settle(now, &mut out);
        out
    }

    /// A device was added to this host or removed from it.
    pub fn devices_changed(&mut self, devices: BTreeMap<String, u32>, now: Now) -> Outbox {
        let mut out = self.outbox();
        if self.view.host.facts.devices != devices {
            self.view.host.facts.devices = devices;
            self.publish_own(now);
            self.dirty.extend(self.globals.iter().cloned());
            self.settle(now, &mut out);
        }
        out
    }

    /// This node's membership address has changed.
    pub fn moved(&mut self, address: SocketAddr, now: Now) -> Outbox {
        let mut out = self.outbox();
        self.view.host.address = Some(address);
        self.publish_own(now);
        self.settle(now, &mut out);
        out
    }

    /// Sets or removes the zone that this node reports where no user has set one.
    pub(crate) fn zone_detected(&mut self, zone: Option<String>, now: Now) -> Outbox {
        let mut out = self.outbox();
        let labels = &mut self.view.host.labels;
        if labels.remove(ZONE_DETECTED_LABEL).is_some() {
            labels.remove(ZONE_LABEL);
        }
        if let Some(zone) = zone {
            labels.insert(ZONE_LABEL.to_owned(), zone);
            labels.insert(ZONE_DETECTED_LABEL.to_owned(), "true".to_owned());
        }
        self.publish_own(now);
        self.settle(now, &mut out);
        out
    }

    pub fn report_part(&mut self, part: ReportPart, now: Now) -> Outbox {
        let mut out = self.outbox();
        let host = &mut self.view.host;
        match part {
            ReportPart::UncheckedTags(mut tags) => {
                tags.truncate(UncheckedTag::MAX);
                host.unchecked_tags = tags;
            }
            ReportPart::Operations(operations) => host.operations = operations,
            ReportPart::Room(room) => host.room = room,
            ReportPart::Relayed(nodes) => self.view.cluster.relayed = nodes,
            ReportPart::Waiting(hosts) => host.waiting = hosts,
            ReportPart::Floating(addresses) => host.floating = addresses,
            ReportPart::Private(private) => host.private = private,
            ReportPart::Rules(digests) => self.rules = digests,
            ReportPart::Upgrade(upgrade) => host.upgrade = upgrade,
            ReportPart::Disks(faults) => {
                let is_over = |old: &DiskFault| faults.iter().all(|new| new.path != old.path);
                let is_repaired = host.disk_faults.iter().any(is_over);
                host.disk_faults = faults;
                if is_repaired {
                    self.replicas.disk_repaired(&self.view, now, &mut out);
                }
            }
            ReportPart::Identities(states) => self
                .replicas
                .identities_changed(states, &self.view, now, &mut out),
            ReportPart::Used(samples) => self.replicas.used(samples, &self.view, now, &mut out),
        }
        self.publish_own(now);
        self.settle(now, &mut out);
        out
    }

    pub fn ports_closed(&mut self, ports: Vec<ClosedPort>, now: Now) -> Outbox {
        let mut out = self.outbox();
        if self.view.host.closed_ports != ports {
            self.view.host.closed_ports = ports;
            self.publish_own(now);
            self.settle(now, &mut out);
        }
        out
    }

    /// Hands over this node's replicas and takes no more until it restarts: its daemon is about to be stopped.
    pub fn pause(&mut self, now: Now) -> Outbox {
        let mut out = self.outbox();
        self.view.pausing = true;
        self.view.host.stopping = true;
        self.publish_own(now);
        self.derive_desired(now, &mut out);
        self.settle(now, &mut out);
        out
    }

    /// Like [`Self::pause`], but the replicas that are still here stop.
    pub fn halt(&mut self, now: Now) -> Outbox {
        self.view.halting = true;
        self.pause(now)
    }

    /// Prepares to leave: this node takes no more slots and stops its replicas. Other nodes restart them once they
    /// learn of the leave.
    pub fn leave(&mut self, now: Now) -> Outbox {
        let mut out = self.outbox();
        self.view.leaving = true;
        self.view.host.left = true;
        self.publish_own(now);
        let held = self.replicas.commitments.claims();
        self.dirty.extend(held.map(|c| c.slot.service.clone()));
        self.replicas.let_go(&mut out);
        self.settle(now, &mut out);
        out
    }

    pub fn forget(&mut self, node: NodeId, now: Now) -> Outbox {
        let mut out = self.outbox();
        self.liveness.forget(node);
        let touched = self.view.cluster.forget(node, &self.view.desired);
        self.dirty.extend(touched);
        self.settle(now, &mut out);
        out
    }

    /// Handles a vote request or answer.
    pub fn lease_message(&mut self, from: NodeId, message: lease::Message, now: Now) -> Outbox {
        let mut out = self.outbox();
        self.replicas
            .lease_message(from, message, &self.view, now, &mut out);
        self.settle(now, &mut out);
        out
    }

    /// Updates the trust rules and this node's own credentials.
    pub fn set_authority(&mut self, rules: &Rules, now: Now) -> Outbox {
        let mut out = self.outbox();
        self.replicas.set_authority(rules);
        self.settle(now, &mut out);
        out
    }

    pub fn secret_message(&mut self, from: NodeId, message: secrets::Message, now: Now) -> Outbox {
        let mut out = self.outbox();
        self.replicas
            .secret_message(from, message, &self.view, now, &mut out);
        out
    }

    pub fn secret_answer(&mut self, answer: secrets::Answer, now: Now) -> Outbox {
        let mut out = self.outbox();
        let replicas = &mut self.replicas;
        if replicas.secret_answer(answer, &self.view, now, &mut out) {
            self.settle(now, &mut out);
        }
        out
    }

    /// Schedules a retry at `at` after a failed write of the claims.
    pub fn claims_not_written(&mut self, at: u64) {
        self.saves.claims_at.get_or_insert(at);
    }

    /// Handles the success or failure of writing this node's grants as a voter.
    pub fn parts_written(&mut self, written: bool, now: Now) -> Outbox {
        let mut out = self.outbox();
        self.replicas
            .parts_written(written, &self.view, now, &mut out);
        self.settle(now, &mut out);
        out
    }

    /// Handles the success or failure of the last write of the volume list.
    pub fn volumes_written(&mut self, written: bool, now: Now) -> Outbox {
        let mut out = self.outbox();
        if written {
            let volumes = &self.view.host.volumes;
            self.view.cluster.note_saved(self.view.me(), volumes);
            self.replicas.volumes_written(&self.view, now, &mut out);
        } else {
            let again = now.mono.saturating_add(WRITE_AGAIN_MS);
            self.saves.volumes_at.get_or_insert(again);
        }
        self.settle(now, &mut out);
        out
    }

    /// Updates the standby copies that this node reports.
    pub fn copies_changed(&mut self, copies: Vec<StandbyCopy>, now: Now) -> Outbox {
        let mut out = self.outbox();
        if self.view.host.copies != copies {
            self.view.host.copies = copies;
            self.publish_own(now);
            self.settle(now, &mut out);
        }
        out
    }

    /// Handles the progress of a data transfer to another node.
    pub fn handover(&mut self, change: handover::Change, now: Now) -> Outbox {
        let mut out = self.outbox();
        self.replicas.handover(change, &self.view, now, &mut out);
        self.settle(now, &mut out);
        out
    }

    /// A volume's data has arrived on this node. It replaces data of this generation or a later one.
    pub fn put_volume(&mut self, volume: VolumeId, generation: u64, now: Now) -> Outbox {
        let mut out = self.outbox();
        let volumes = self.replicas.volumes_mut();
        volumes.put(volume, generation, &self.view, now, &mut out);
        self.settle(now, &mut out);
        out
    }

    /// A copy on this node has replaced lost data of this generation.
    pub fn take_over(&mut self, volume: VolumeId, generation: u64, now: Now) -> Outbox {
        let mut out = self.outbox();
        self.replicas
            .take_over(volume, generation, &self.view, now, &mut out);
        self.settle(now, &mut out);
        out
    }

    pub fn mark_saved(&mut self, volume: &VolumeId, mark: BackupMark, now: Now) -> Outbox {
        let mut out = self.outbox();
        self.replicas
            .volumes_mut()
            .mark_saved(volume, mark, &self.view, now.wall);
        self.settle(now, &mut out);
        out
    }

    pub fn progressed(&mut self, progress: dunlin_state::model::Progress) -> Outbox {
        self.view.progress = progress;
        self.outbox()
    }

    /// Sets whether this node is asking peers for its lost state. False if there are no peers.
    pub fn set_recalling(&mut self, recalling: bool) {
        self.view.recalling = recalling;
    }

    /// Ends the recall: peers have had time to send the report that this node has lost.
    pub fn recall(&mut self, previous: Option<&NodeReport>, now: Now) -> Outbox {
        let mut out = self.outbox();
        self.view.recalling = false;
        self.view.desired_known |= *self.view.desired != Desired::default();
        self.replicas.recall(previous, &self.view, now);
        self.review_all_own();
        self.settle(now, &mut out);
        out
    }

    /// Data of a volume was deleted on this node.
    pub fn drop_volume(&mut self, volume: &VolumeId, now: Now) -> Outbox {
        let mut out = self.outbox();
        self.replicas.volumes_mut().remove(volume);
        self.settle(now, &mut out);
        out
    }

    /// Learns a node's volumes from a source other than its current register.
    pub fn learn_volumes(&mut self, register: &NodeRegister, now: Now) -> Outbox {
        let mut out = self.outbox();
        let is_own = register.node == self.view.me();
        if !is_own && self.volumes_within_pool(register) {
            self.volumes_changed(now);
            self.settle(now, &mut out);
        }
        out
    }

    /// Records that a node's volume report is saved on the local disk.
    pub fn note_saved(&mut self, register: &NodeRegister) {
        let part = self.trimmed(register);
        let register = part.as_ref().unwrap_or(register);
        let NodeRegister { node, report, .. } = register;
        self.view.cluster.note_saved(*node, &report.volumes);
    }

    /// Records that all state from before the restart has been loaded.
    pub fn set_recovered(&mut self) {
        self.homes_changed = Some(true);
    }

    /// Forgets a node's volume report.
    pub fn forget_volumes(&mut self, node: NodeId, now: Now) -> Outbox {
        let mut out = self.outbox();
        self.overstepping.remove(&node);
        if self.view.cluster.forget_volumes(node) {
            self.volumes_changed(now);
            self.settle(now, &mut out);
        }
        out
    }
}

/// The two sides of a partition may have given one port to two services. A user has to resolve that.
pub(super) fn report_port_clash(
    (desired, ports): (&Desired, &OnceCell<PublishedPorts>),
    service: &ServiceKey,
    spec: &ServiceSpec,
    out: &mut Outbox,
) {
    if !spec.ports.iter().any(|port| port.published.is_some()) {
        return;
    }
    let ports = ports.get_or_init(|| PublishedPorts::of(desired));
    if let Some((HostPort { port, .. }, other)) = ports.clash(desired, (service, spec)) {
        let text = format!(
            "{service} and {other} publish the same port {port}, which was given to both while \
             the cluster was divided; give one of them another port, or remove it"
        );
        out.effect(Effect::Event(Event::general(true, text)));
    }
}
