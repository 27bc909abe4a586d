//! The event loop: advances time, delivers messages and carries out effects.

use std::sync::Arc;

use dunlin_gossip::membership::MemberEvent;
use dunlin_state::desired::Command;
use dunlin_state::model::NodeId;

use super::{Delivery, LATENCY, RUNTIME, TestCluster};
use crate::auction::Message;
use crate::cluster::contact::Echo;
use crate::io::{Effect, Outbox, Request, Write};
use crate::wire::PeerMessage;

impl TestCluster {
    pub(super) fn step(&mut self, end: u64) -> bool {
        self.end_leases();
        let delivery = self.queue.first_key_value().map(|((at, _), _)| *at);
        let timer = self
            .nodes
            .iter()
            .filter_map(|(id, n)| Some((n.controller.as_ref()?.poll_timeout()?, *id)))
            .min();
        match (delivery, timer) {
            (Some(at), timer) if timer.is_none_or(|(t, _)| at <= t) && at <= end => {
                self.now = self.now.max(at);
                if let Some((_, (to, delivery))) = self.queue.pop_first() {
                    self.deliver(to, delivery);
                }
                true
            }
            (_, Some((at, id))) if at <= end => {
                self.now = self.now.max(at);
                let now = self.now();
                let controller = self
                    .nodes
                    .get_mut(&id)
                    .unwrap()
                    .controller
                    .as_mut()
                    .unwrap();
                let out = controller.handle_timeout(&|_| None, now);
                self.perform(id, out);
                true
            }
            _ => false,
        }
    }

    /// Runtimes kill replicas with an expired lease, whether or not the daemon is running.
    fn end_leases(&mut self) {
        let now = self.now;
        let mut over = Vec::new();
        self.leased.retain(|key, until| {
            if *until <= now {
                over.push(key.clone());
            }
            *until > now
        });
        for (id, workload) in over {
            if self.nodes[&id].running.contains(&workload) {
                self.exit(id, workload, 137);
            }
        }
    }

    fn deliver(&mut self, to: NodeId, delivery: Delivery) {
        let now = self.now();
        if let Delivery::Member(event) = &delivery
            && !self.is_believable(to, *event)
        {
            return;
        }
        let Some(controller) = self.nodes.get_mut(&to).and_then(|n| n.controller.as_mut()) else {
            return;
        };
        let out = match delivery {
            Delivery::Message(from, message) => controller.message(from, message, now),
            Delivery::Register(register) => {
                let known = controller.registers().find(|r| r.node == register.node);
                if known.is_some_and(|k| k.version >= register.version) {
                    return;
                }
                controller.registers_changed([&register], now)
            }
            Delivery::Runtime(event) => controller.runtime(event, now),
            Delivery::Member(event) => controller.member(event, &|_| None, now),
            Delivery::Probed(node, reachable) => controller.probed(node, reachable, &|_| None, now),
            Delivery::Desired(desired) => controller.desired_changed(desired, now),
            Delivery::Secrets(from, message) => controller.secret_message(from, message, now),
            Delivery::Echo(from, Echo::Ask(at)) => {
                return self.send(to, from, PeerMessage::Echo(Echo::Answer(at)));
            }
            Delivery::Echo(from, Echo::Answer(at)) => controller.echoed(from, at, now),
            Delivery::VolumesWritten => controller.volumes_written(true, now),
            Delivery::PartsWritten => controller.parts_written(true, now),
            Delivery::Vote(from, message) => controller.lease_message(from, message, now),
            Delivery::Answer(answer) => controller.secret_answer(answer, now),
            Delivery::Scheduled(answer) => controller.scheduled(&answer, now),
            Delivery::Notified(message, delivered) => controller.notified(message, delivered, now),
        };
        self.perform(to, out);
    }

    /// Whether the event still matches what the node can reach.
    fn is_believable(&self, to: NodeId, event: MemberEvent) -> bool {
        let reachable = self.reachable(to);
        match event {
            MemberEvent::Alive(id) => reachable.contains(&id.node),
            MemberEvent::Suspect(id) | MemberEvent::Down(id) | MemberEvent::Left(id) => {
                !reachable.contains(&id.node)
            }
        }
    }

    pub(super) fn perform(&mut self, id: NodeId, out: Outbox) {
        for request in out {
            match request {
                Request::Send { to, message } => self.send(id, to, message),
                Request::Effect(effect) => self.carry_out(id, effect),
                Request::Report(_) => {
                    self.nodes.get_mut(&id).unwrap().seq += 1;
                    let register = self.own_register(id);
                    let delay = self.late_registers.get(&id).copied().unwrap_or(LATENCY);
                    for to in self.reachable(id) {
                        if let Some(register) = &register {
                            self.push(delay, to, Delivery::Register(Arc::clone(register)));
                        }
                    }
                    self.lowest = self.lowest.min(self.served().len());
                }
                Request::Propose(command) => self.take_proposal(id, vec![command]),
                Request::ProposeTogether(commands) => self.take_proposal(id, commands),
                Request::Save(write) => self.save(id, write),
                Request::RoutesChanged | Request::FleetChanged | Request::NodeHealth { .. } => {}
            }
        }
    }

    fn take_proposal(&mut self, id: NodeId, commands: Vec<Command>) {
        self.proposers.insert(id);
        for command in commands {
            if !self.unheard.contains(&id) {
                self.write(&command);
            }
            self.proposed.push(command);
        }
    }

    fn send(&mut self, from: NodeId, to: NodeId, message: PeerMessage) {
        if let PeerMessage::Bidding(Message::Call { .. }) = message {
            self.calls += 1;
        }
        if !self.reachable(from).contains(&to) {
            return;
        }
        let delivery = match message {
            PeerMessage::Bidding(message) => Delivery::Message(from, message),
            PeerMessage::Secrets(message) => Delivery::Secrets(from, message),
            PeerMessage::Lease(message) => Delivery::Vote(from, message),
            PeerMessage::Echo(echo) => Delivery::Echo(from, echo),
            other => panic!("not a controller's: {other:?}"),
        };
        self.push(LATENCY, to, delivery);
    }

    fn carry_out(&mut self, id: NodeId, effect: Effect) {
        match effect {
            Effect::Probe { node, .. } => {
                let reachable = self.reachable(id).contains(&node);
                let delay = if reachable { LATENCY } else { 1_000 };
                self.push(delay, id, Delivery::Probed(node, reachable));
            }
            Effect::Secret(order) => self.keep_keys(id, order),
            Effect::Runtime(command) => self.run_command(id, command),
            Effect::Event(event) => self.reported.push(event.text),
            Effect::Offer(number, offer) => {
                if let Some(scheduler) = self.scheduler {
                    let answer = crate::schedulers::Answer {
                        id: number,
                        accepted: scheduler(&offer),
                        service: offer.service,
                    };
                    self.push(RUNTIME, id, Delivery::Scheduled(answer));
                }
            }
            Effect::Notify(message) => {
                let delivered = !self.offline.contains(&id);
                self.push(RUNTIME, id, Delivery::Notified(message.id, delivered));
                if delivered {
                    self.notified.push((self.now, id, *message));
                }
            }
            other => panic!("not a controller's: {other:?}"),
        }
    }

    fn save(&mut self, id: NodeId, write: Write) {
        let node = self.nodes.get_mut(&id).unwrap();
        match write {
            Write::Claims(claims) => node.saved = claims,
            Write::Volumes(volumes) => {
                node.saved_volumes = volumes;
                self.push(LATENCY, id, Delivery::VolumesWritten);
            }
            Write::Parts(parts) => {
                node.saved_parts = parts;
                self.push(LATENCY, id, Delivery::PartsWritten);
            }
            Write::Notices(notices) => node.saved_notices = notices,
            Write::Sites(sites) => node.saved_sites = sites,
            other => panic!("not a controller's: {other:?}"),
        }
    }

    fn write(&mut self, command: &Command) {
        let (Command::RecordRuns { service, .. } | Command::RecordEnds { service, .. }) = command
        else {
            return;
        };
        self.edit(|d| {
            let Some(service) = d.services.get_mut(service) else {
                return;
            };
            let jobs = Arc::make_mut(&mut service.jobs);
            match command {
                Command::RecordRuns { record, .. } => jobs.record(record),
                Command::RecordEnds { ended, .. } => jobs.ended.clone_from(ended),
                _ => {}
            }
        });
    }
}
