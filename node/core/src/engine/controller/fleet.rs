//! The controller's part in remembering absent members, and in updates that reach only some nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use dunlin_state::Now;
use dunlin_state::desired::Desired;
use dunlin_state::model::{NodeId, NodeRegister, ServiceKey};
use dunlin_trust::PublicKey;

use super::Controller;
use crate::cluster::ClusterView;
use crate::cluster::liveness::NodeHealth;
use crate::cluster::roster::{Entry, Roster};
use crate::engine::FORGET_GONE_MS;
use crate::io::{KnownNodes, Outbox};
use crate::services::rollout::stages;

impl Controller {
    pub(crate) fn view(&self) -> &ClusterView {
        &self.view
    }

    pub(crate) fn roster_mut(&mut self) -> &mut Roster {
        &mut self.view.roster
    }

    pub(crate) fn enrol(&mut self, register: &NodeRegister, now: Now) {
        let ClusterView {
            roster, cluster, ..
        } = &mut self.view;
        if roster.note_report(register.node, &register.report) {
            roster.note_health(register.node, cluster.health(register.node), now.wall);
            if self.view.is_peer(register.node) || self.view.isolation.is_cut_off() {
                self.count_seen(now);
            }
        }
    }

    /// A peer has answered the echo that this node sent at `asked`.
    pub(crate) fn echoed(&mut self, from: NodeId, asked: u64, now: Now) -> Outbox {
        let mut out = self.outbox();
        let view = &self.view;
        // A leaf asks its neighbours about new volumes, and their answers say nothing about its uplink.
        let is_neighbour = view.is_leaf() && view.is_peer(from) && view.uplink != Some(from);
        if self.replicas.echoed((from, asked), view, now, &mut out) {
            self.settle(now, &mut out);
        }
        let is_witness = !is_neighbour && !self.view.is_roaming(from);
        if asked <= now.mono && Some(asked) > self.view.contact && is_witness {
            self.view.contact = Some(asked);
            self.replicas.contact_proven(&self.view, now, &mut out);
            self.settle(now, &mut out);
        }
        out
    }

    /// The global services whose update is limited to groups of nodes.
    pub(super) fn staged(&self) -> impl Iterator<Item = &ServiceKey> {
        self.globals.iter().filter(|key| {
            self.view
                .desired
                .services
                .get(*key)
                .is_some_and(|service| !service.rollout.groups.is_empty())
        })
    }

    pub(super) fn apply_stages(&self, desired: &mut Arc<Desired>) {
        let changed = desired
            .services
            .iter()
            .filter(|(_, service)| service.rollout.previous.is_some())
            .filter_map(|(key, service)| {
                Some((
                    key.clone(),
                    stages::derive(
                        key,
                        service,
                        &self.view.cluster,
                        desired,
                        &self.replicas.reverted(key, service),
                    )?,
                ))
            });
        for (key, rollout) in Vec::from_iter(changed) {
            Arc::make_mut(desired)
                .services
                .entry(key)
                .and_modify(|service| service.rollout = Arc::new(rollout));
        }
    }

    pub(super) fn review_stages(&mut self, key: &ServiceKey, now: Now, out: &mut Outbox) {
        let ClusterView {
            cluster, desired, ..
        } = &self.view;
        if let Some(service) = desired
            .services
            .get(key)
            .filter(|service| service.rollout.previous.is_some())
            && stages::derive(
                key,
                service,
                cluster,
                desired,
                &self.replicas.reverted(key, service),
            )
            .is_some()
        {
            self.derive_desired(now, out);
        }
    }

    pub(crate) fn recover_nodes(
        &mut self,
        nodes: KnownNodes,
        roster: BTreeMap<NodeId, Entry>,
        now: Now,
    ) {
        self.view.roster = Roster::of(roster, self.view.is_leaf());
        let nodes = nodes
            .into_iter()
            .map(|(node, since)| (node, since.unwrap_or(now.wall).min(now.wall)));
        self.view.isolation.absent = nodes.collect();
    }

    pub(crate) fn known_nodes(&self) -> KnownNodes {
        let cluster = &self.view.cluster;
        let absent = self
            .view
            .isolation
            .absent
            .iter()
            .map(|(node, since)| (*node, Some(*since)));
        let others = cluster
            .peers()
            .filter(|(id, node)| *id != cluster.me() && node.health != NodeHealth::Left);
        let others = others.map(|(id, node)| {
            (
                id,
                cluster
                    .silent_since(id)
                    .filter(|_| node.health == NodeHealth::Gone),
            )
        });
        absent.chain(others).collect()
    }

    pub(super) fn count_seen(&mut self, now: Now) {
        let cluster = &self.view.cluster;
        let removed = &self.view.desired.trust.revoked;
        self.view.isolation.absent.retain(|node, since| {
            now.wall.saturating_sub(*since) < FORGET_GONE_MS
                && !cluster.has(*node)
                && !removed.contains_key(&PublicKey(*node.as_bytes()))
        });
        let (counted, view) = (self.view.counted(), &mut self.view);
        let answers = |node: &&NodeId| {
            **node == view.me() || !self.liveness.is_alone() && view.is_alive(**node)
        };
        let seen = counted.iter().filter(answers).count();
        if view.is_leaf()
            || view
                .roster
                .members()
                .any(|(node, _)| view.is_roaming(node) || view.is_alive(node))
        {
            view.isolation.trust_count();
        }
        if view.isolation.observe(seen, counted.len(), now.mono) {
            self.review_isolated();
        }
    }
}
