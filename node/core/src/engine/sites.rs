//! Passes what is known about sites on to membership, replication and this node's report.

use std::collections::BTreeSet;
use std::sync::Arc;

use dunlin_gossip::membership::{self, Distance};
use dunlin_gossip::replication;
use dunlin_state::desired::Service;
use dunlin_state::model::NodeId;
use dunlin_state::model::ServiceKey;

use super::Engine;
use crate::cluster::sites::is_metered;
use crate::io::Effect;
use crate::services::jobs;
use crate::services::rollout::sites::{SiteStage, stage};

impl Engine {
    pub(super) fn on_remote(&mut self, nodes: BTreeSet<NodeId>, out: &mut Vec<Effect>) {
        self.sites.set_remote(
            nodes
                .into_iter()
                .filter(|node| self.is_peer(*node))
                .collect(),
        );
        self.review_sites(out);
    }

    pub(super) fn review_sites(&mut self, out: &mut Vec<Effect>) {
        let table = self.replication.observed();
        let me = table.get(self.config.member.node);
        let Some(me) = me.filter(|_| self.sites.matters()) else {
            return;
        };
        let before = (self.sites.distances.clone(), self.sites.zone.clone());
        self.sites.review(
            (me, &self.replication.desired()),
            |node| {
                table
                    .get(node)
                    .filter(|other| other.report.is_leaf() == me.report.is_leaf())
                    .map(|register| &**register)
            },
            |node| self.controller.health(node).holds_claims(),
        );
        if self.sites.distances != before.0 {
            let distances = self.sites.distances.clone();
            self.replication_input(replication::Input::Distances(distances.of.clone()), out);
            self.membership_input(membership::Input::Distances(distances), out);
        }
        if self.sites.zone != before.1 {
            let requests = self
                .controller
                .zone_detected(self.sites.zone.clone(), self.now);
            self.carry_out(requests, out);
        }
    }

    /// The link to a member at another site; `None` for a member at this one.
    pub fn distance(&self, node: NodeId) -> Option<Distance> {
        if self.is_peer(node) || self.controller.view().shares_site(node) {
            return self.sites.distances.of.get(&node).copied();
        }
        let pays = self.is_metered()
            || self
                .register(node)
                .is_some_and(|other| is_metered(self.desired(), other));
        Some(if pays {
            Distance::Metered
        } else {
            Distance::Far
        })
    }

    /// Whether a router with NAT lies between this node and the member.
    pub fn is_remote(&self, node: NodeId) -> bool {
        self.sites.is_remote(node)
    }

    /// Whether this node pays for its traffic to other sites.
    pub fn is_metered(&self) -> bool {
        let own = self.replication.observed().get(self.config.member.node);
        own.is_some_and(|own| is_metered(&self.replication.desired(), own))
    }

    /// Whether only one site can run the service, and none of its nodes answers.
    pub fn is_out_of_sight(&self, key: &ServiceKey, service: &Service) -> bool {
        self.controller.view().is_out_of_sight(key, service)
    }

    /// The job with the results of the scheduled runs that its site has ended and that are not recorded yet.
    pub fn with_unrecorded_runs(&self, key: &ServiceKey, job: &Service) -> Service {
        let mut job = job.clone();
        let record = jobs::unrecorded(key, &job, self.controller.view(), self.now.wall);
        if !record.runs.is_empty() {
            Arc::make_mut(&mut job.jobs).record(&record);
        }
        job
    }

    pub fn site_stage(&self, instance: &ServiceKey, service: &Service) -> SiteStage {
        stage(instance, service, self.controller.view())
    }
}
