//! Keeps the roster up to date, answers echoes, and says which members are away.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::desired::TrustCommand;
use dunlin_state::desired::{Command, Rejection, RolloutChange};
use dunlin_state::model::{Canary, NodeId, ServiceKey};

use super::Engine;
use crate::cluster::contact::Echo;
use crate::cluster::liveness::NodeHealth;
use crate::cluster::roster::{Entry, Message};
use crate::io::Effect;
use crate::placement::{NodeView, matches_constraints};
use crate::services::rollout::stages;
use crate::wire::PeerMessage;

/// Milliseconds from a connection until the first question, so that desired state and the registers have arrived. The
/// time between questions grows from there to a day.
const FIRST_MS: u64 = 2_000;
const DAY_MS: u64 = 86_400_000;

/// This node's questions about absent members.
#[derive(Debug, Default)]
pub(super) struct Inquiry {
    pub(super) due: Option<u64>,
    pause: u64,
    asked: BTreeSet<NodeId>,
}

impl Engine {
    pub(super) fn inquire_soon(&mut self) {
        // A leaf gets its roster from its uplink.
        if !self.is_leaf() {
            self.inquiry.due.get_or_insert(self.now.mono + FIRST_MS);
        }
    }

    pub(super) fn inquire(&mut self, out: &mut Vec<Effect>) {
        let now = self.now;
        if self.inquiry.due.take_if(|due| *due <= now.mono).is_none() {
            return;
        }
        if self.inquiry.pause == DAY_MS {
            self.controller.roster_mut().refresh(now.wall);
        }
        let view = self.controller.view();
        let mut peers = self.connected();
        if peers.is_empty() {
            return;
        }
        peers.retain(|peer| self.register(*peer).is_some());
        // The node that has been up for the longest has seen the most.
        peers.sort_by_key(|peer| {
            (
                view.is_roaming(*peer),
                self.register(*peer).map(|of| of.report.started_at),
            )
        });
        let admitted = view
            .desired
            .trust
            .members()
            .into_iter()
            .map(|key| NodeId::from_bytes(key.0));
        let questions = view
            .roster
            .questions(admitted.filter(|node| *node != view.me()));
        let pause = (self.inquiry.pause.max(FIRST_MS) * 8).min(DAY_MS);
        self.inquiry = Inquiry {
            due: Some(now.mono + pause),
            pause,
            asked: questions.keys().copied().collect(),
        };
        if let Some(peer) = peers.first().filter(|_| !questions.is_empty()) {
            self.send(
                *peer,
                PeerMessage::Roster(Message::Ask(Vec::from_iter(questions))),
                out,
            );
        }
    }

    pub(super) fn on_roster(&mut self, from: NodeId, message: Message, out: &mut Vec<Effect>) {
        let roster = self.controller.roster_mut();
        match message {
            Message::Ask(asked) => {
                let answer = Message::Answer(roster.answer(asked));
                self.send(from, PeerMessage::Roster(answer), out);
            }
            Message::Answer(entries) => {
                for (node, entry) in entries {
                    if self.inquiry.asked.remove(&node) && !self.removed.contains(&node) {
                        roster.learn(node, &entry, self.now.wall);
                        self.changed.members = true;
                    }
                }
            }
        }
    }

    pub(super) fn on_echo(&mut self, from: NodeId, echo: Echo, out: &mut Vec<Effect>) {
        match echo {
            Echo::Ask(at) => self.send(from, PeerMessage::Echo(Echo::Answer(at)), out),
            Echo::Answer(at) => {
                let requests = self.controller.echoed(from, at, self.now);
                self.carry_out(requests, out);
            }
        }
    }

    /// Refuses a command that this node cannot judge or a node cannot follow, and a stage that has no node.
    pub(super) fn check_stage(&self, command: &Command) -> Option<Rejection> {
        if !self.oversees(command) {
            return Some(Rejection::OnLeaf);
        }
        if let Command::Trust(TrustCommand::Role { key, role, .. }) = command
            && role == "admin"
            && key.parse().is_ok_and(|node| !self.is_peer(node))
        {
            return Some(Rejection::LeafAsAdmin);
        }
        if let Some(refusal) = self.check_rules(command) {
            return Some(refusal);
        }
        match command {
            Command::Rollout {
                service,
                change: RolloutChange::Group(_),
                ..
            } if !self.desired().services.contains_key(service) => {
                let why = "it is new, and would start on all of its nodes; limit it by a constraint of its own, and deploy it first with --only".to_owned();
                Some(Rejection::BadGroup {
                    service: service.clone(),
                    why,
                })
            }
            Command::Rollout {
                service,
                change: RolloutChange::Group(text) | RolloutChange::Widen(text),
                ..
            } => {
                let (view, group) = (self.controller.view(), [Canary::group(text).ok()?]);
                let mut hosts = view
                    .roster
                    .members()
                    .map(|(node, entry)| (node, &entry.host))
                    .chain([(view.me(), &view.host)]);
                let is_met =
                    hosts.any(|(node, host)| stages::is_in(&group, node, host, &view.desired));
                (!is_met).then(|| Rejection::BadGroup {
                    service: service.clone(),
                    why: format!("no node meets '{text}'; `dunlin nodes` lists the labels"),
                })
            }
            _ => None,
        }
    }

    /// Refuses rules that would stop a running replica.
    fn check_rules(&self, command: &Command) -> Option<Rejection> {
        let services = crate::risks::rules::restricted(self.desired(), command)?;
        self.controller.registers().find_map(|register| {
            let report = &register.report;
            let why = match &report.facts.packets {
                Some(packets) => packets.no_rules.as_deref()?,
                None if report.runtimes == ["process"] => "it has no container engine",
                None => return None,
            };
            let mut held = report.claims.iter().map(|claim| &claim.slot.service);
            let service = held.find(|service| services.contains(service))?;
            Some(Rejection::Rules(format!(
                "{} runs {service} and cannot enforce rules for callers, egress or bandwidth: {why}",
                report.name
            )))
        })
    }

    /// All other nodes that have not been removed, also those that have left.
    pub fn roster(&self) -> &BTreeMap<NodeId, Entry> {
        self.controller.view().roster.entries()
    }

    /// Members that have been away for so long that only the roster has them.
    pub fn remembered(&self) -> impl Iterator<Item = (NodeId, &Entry)> {
        self.controller.view().remembered()
    }

    /// Whether a member's host meets the constraints of a service, as far as the roster describes it.
    pub(crate) fn could_run(&self, node: NodeId, entry: &Entry, key: &ServiceKey) -> bool {
        let desired = &self.controller.view().desired;
        desired.services.get(key).is_some_and(|service| {
            let host = NodeView::conditions(node, &entry.host, NodeHealth::Gone, desired);
            (!entry.host.is_leaf() || service.spec.suits_leaves())
                && matches_constraints(&service.spec, key, &host)
        })
    }

    pub(crate) fn is_roaming(&self, node: NodeId) -> bool {
        self.controller.view().is_roaming(node)
    }

    /// The change that passes over the schedules and the shared storage of nodes that a person knows to be off.
    pub fn release(
        &self,
        nodes: &[NodeId],
        wall: u64,
    ) -> Result<Option<Command>, crate::services::NotReleased> {
        crate::services::electorate::release(self.controller.view(), nodes, wall)
    }

    /// Whether the schedules would wait for this node if it went away now, since they are changing hands.
    pub fn is_handing_over(&self, node: NodeId, wall: u64) -> bool {
        crate::services::electorate::is_handing_over(self.controller.view(), node, wall)
    }

    /// The members that would run a global service if they were not away.
    pub fn away(&self, key: &ServiceKey) -> Vec<NodeId> {
        let view = self.controller.view();
        let service = view.desired.services.get(key);
        let away = service.map(|service| crate::comparison::away(view, key, service));
        Vec::from_iter(away.unwrap_or_default())
    }

    /// Whether this node and the other may restart their daemons at the same time: both are at the edge, at two sites,
    /// and no service depends on their votes.
    pub(crate) fn is_independent_of(&self, other: NodeId) -> bool {
        let view = self.controller.view();
        let is_edge = |node| {
            (view.is_roaming(node)
                || self.distance(other).is_some()
                    && !view.desired.is_manager(node)
                    && !view.desired.trust.roles.is_empty())
                && !view
                    .desired
                    .services
                    .values()
                    .any(|service| service.spec.policy.voters.contains(&node))
        };
        !view.shares_site(other) && is_edge(view.me()) && is_edge(other)
    }
}
