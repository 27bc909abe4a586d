//! The controller's part in a fleet: it follows the members of sites, and paces updates across them.

use std::collections::BTreeMap;
use std::sync::Arc;

use dunlin_state::Now;
use dunlin_state::desired::{Desired, RunRecord};
use dunlin_state::model::{NodeId, ServiceKey};

use super::Controller;
use crate::cluster::liveness::NodeHealth;
use crate::io::{Outbox, Request};
use crate::services::instances::is_fleet;
use crate::services::rollout::sites::{Pace, is_paced};

/// Milliseconds after its start in which all leaves that can reach a daemon have done so.
const GATHERING_MS: u64 = 150_000;

/// When the controller next looks at the whole fleet, in milliseconds of the monotonic clock.
#[derive(Debug, Default)]
pub(super) struct Survey {
    pub(super) due: Option<u64>,
    pub(super) gathered_at: Option<u64>,
    has_paced_update: bool,
    /// Desired state without the instances of other places.
    pub(super) routed: Arc<Desired>,
}

impl Survey {
    pub(super) fn new(now: u64) -> Self {
        Self {
            gathered_at: Some(now + GATHERING_MS),
            ..Self::default()
        }
    }
}

impl Controller {
    /// The cost of a survey grows with the fleet, and so does the time for which changes are gathered.
    fn survey_soon(&mut self, now: Now) {
        self.survey
            .due
            .get_or_insert(now.mono + 10 + self.view.roster.entries().len() as u64 / 2);
    }

    pub(super) fn claims_changed(&mut self, now: Now) {
        if self.survey.has_paced_update || !self.services.steering.pace.outcomes.is_empty() {
            self.survey_soon(now);
        }
    }

    pub(crate) fn follow_roster(&mut self, now: Now) {
        if self.view.roster.has_changed && self.survey.due.is_none() {
            self.services.instances.members_changed();
            match is_fleet(&self.services.written(), &self.view) {
                true => self.survey_soon(now),
                false => self.view.roster.has_changed = false,
            }
        }
    }

    pub(super) fn fleet_derived(&mut self, now: Now) {
        let (view, survey) = (&self.view, &mut self.survey);
        survey.routed = Arc::clone(&view.desired);
        if view.desired.fleet.host(view.me()).is_none() {
            survey.has_paced_update = false;
            return;
        }
        survey.has_paced_update = !view.is_leaf()
            && view
                .desired
                .services
                .iter()
                .any(|(key, service)| is_paced(key, service));
        // No name, address or port leads to another site.
        Arc::make_mut(&mut survey.routed)
            .services
            .retain(|key, service| {
                !service.is_template() && (!key.is_instance() || view.is_own_instance(key, service))
            });
        self.claims_changed(now);
    }

    pub(super) fn survey_fleet(&mut self, now: Now, out: &mut Outbox) {
        let has_gathered = self
            .survey
            .gathered_at
            .take_if(|at| *at <= now.mono)
            .is_some()
            && self.survey.has_paced_update;
        if self.survey.due.is_none_or(|due| due > now.mono) && !has_gathered {
            return;
        }
        if std::mem::take(&mut self.view.roster.has_changed) {
            self.services.instances.members_changed();
            self.derive_desired(now, out);
            self.review_all_own();
        }
        self.survey.due = None;
        if !self.view.is_leaf() {
            let pace = Pace::of(&self.view, self.survey.gathered_at.is_none());
            self.dirty.extend(
                pace.outcomes
                    .keys()
                    .chain(self.services.steering.pace.outcomes.keys())
                    .cloned(),
            );
            self.take_turns(
                pace.turns.get(&self.view.me()).cloned().unwrap_or_default(),
                now,
            );
            self.services.steering.pace = pace;
        }
        out.push(Request::FleetChanged);
    }

    fn take_turns(&mut self, turns: BTreeMap<ServiceKey, String>, now: Now) {
        if turns != self.view.turns {
            self.dirty
                .extend(turns.keys().chain(self.view.turns.keys()).cloned());
            self.view.turns = turns;
            self.auctioneer.retry_now(now.mono);
        }
    }

    pub(crate) fn turns_of(&self, node: NodeId) -> BTreeMap<ServiceKey, String> {
        self.services
            .steering
            .pace
            .turns
            .get(&node)
            .cloned()
            .unwrap_or_default()
    }

    pub(crate) fn uplink_changed(
        &mut self,
        uplink: Option<NodeId>,
        turns: BTreeMap<ServiceKey, String>,
        now: Now,
    ) -> Outbox {
        let mut out = self.outbox();
        if std::mem::replace(&mut self.view.uplink, uplink).is_some() != uplink.is_some() {
            // A site without replicas waits for its turn only while it has a link.
            let instances = self
                .view
                .desired
                .services
                .keys()
                .filter(|key| key.is_instance());
            self.dirty.extend(instances.cloned());
        }
        self.take_turns(turns, now);
        self.settle(now, &mut out);
        out
    }

    pub(crate) fn set_outsiders(
        &mut self,
        health: impl IntoIterator<Item = (NodeId, NodeHealth)>,
        now: Now,
    ) -> Outbox {
        let mut out = self.outbox();
        for (node, health) in health {
            if self.view.cluster.register(node).is_some()
                && self.view.cluster.health(node) != health
            {
                self.set_health(node, health, now, &mut out);
            }
        }
        self.settle(now, &mut out);
        out
    }

    pub(crate) fn set_leaves(&mut self, leaves: Vec<NodeId>, now: Now) -> Outbox {
        let mut out = self.outbox();
        if self.view.host.leaves != leaves {
            self.view.host.leaves = leaves;
            self.publish_own(now);
            self.settle(now, &mut out);
        }
        out
    }

    pub(crate) fn keep_unrecorded(&mut self, key: &ServiceKey, record: RunRecord, now: Now) {
        if self
            .services
            .instances
            .note_results(key, record, &self.view)
        {
            self.services.derive_again(now);
        }
    }
}
