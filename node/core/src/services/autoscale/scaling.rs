//! Coordinates autoscaling: this node's load reports, its decisions, and the decision that all nodes follow.
//!
//! No node owns a decision. It is published in the register of the node that made it, with a stamp in a total order,
//! and every node follows the greatest decision that it has seen. That decision replaces the replica count in desired
//! state before any other component reads it. The node that ranks first for the service decides. The next ones track
//! the same load continuously, so that they can take over. If all nodes that carry a decision are gone, the
//! highest-ranked live nodes republish it unchanged.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dunlin_state::Now;
use dunlin_state::desired::{Desired, Service};
use dunlin_state::model::{
    Autoscale, Claim, Load, MAX_SCALED, Mode, NodeId, NodeRegister, NodeReport, ScaleDecision,
    ScaleStamp, ServiceKey, Slot,
};

use super::{Decision, Meter, Scaler, Seen};
use crate::cluster::ClusterView;
use crate::cluster::liveness::NodeHealth;
use crate::io::{Effect, Event, Outbox};
use crate::services::depend::Gate;
use crate::services::rollout::Rollout;
use crate::services::turns::turn;

/// Milliseconds between two evaluations of the load.
const LOOK_MS: u64 = 5_000;

/// Milliseconds from a load report to the next evaluation, so that other nodes' reports are included.
const SOON_MS: u64 = 200;

/// Minimum milliseconds between two load reports of one node, which limits the messages for any load.
const REPORT_MS: u64 = 3_000;

/// Like `REPORT_MS`, when connections wait for a service that has no replicas.
const REPORT_WAITING_MS: u64 = 250;

/// One node's state for the autoscaled services.
#[derive(Debug, Default)]
pub(crate) struct Scaling {
    followed: BTreeSet<ServiceKey>,
    /// The greatest decision seen. It is kept even when no node carries it any more.
    chosen: BTreeMap<ServiceKey, ScaleDecision>,
    /// Decisions in this node's register.
    own: BTreeMap<ServiceKey, ScaleDecision>,
    /// The load that this node reports.
    loads: BTreeMap<ServiceKey, Load>,
    meters: BTreeMap<ServiceKey, Meter>,
    scalers: BTreeMap<ServiceKey, Scaler>,
    /// One more than the highest slot that this node held before its restart.
    recovered: BTreeMap<ServiceKey, u32>,
    /// Since when no live node carries the decision.
    orphaned: BTreeMap<ServiceKey, u64>,
    /// Whether decisions in this node's register differ from those that it has published.
    unpublished: bool,
    /// Whether the register still has entries for a service that is no longer autoscaled.
    forgotten: bool,
    due: Option<u64>,
    reported_at: Option<u64>,
}

impl Scaling {
    /// `claims` are from before the restart.
    pub(crate) fn new(claims: &[Claim]) -> Self {
        let mut recovered = BTreeMap::new();
        for claim in claims {
            if let Slot::Replica(index) = claim.slot.slot {
                let most = recovered.entry(claim.slot.service.clone()).or_insert(0);
                *most = index.saturating_add(1).max(*most);
            }
        }
        Self {
            recovered,
            ..Self::default()
        }
    }

    /// The autoscaled services, for which this node has to measure load.
    pub(crate) fn followed(&self) -> &BTreeSet<ServiceKey> {
        &self.followed
    }

    /// The scaling decision that this node follows for an autoscaled service.
    pub(crate) fn decision(&self, key: &ServiceKey) -> Option<&ScaleDecision> {
        self.chosen.get(key)
    }

    /// Adds the loads that this node reports, and its decisions.
    pub(crate) fn add_to(&self, report: &mut NodeReport) {
        report.loads = self.loads.clone();
        report.scales = self.own.clone();
    }

    /// Whether this node's register has to be published for its decisions. Resets the flag.
    pub(crate) fn take_unpublished(&mut self) -> bool {
        std::mem::take(&mut self.unpublished)
    }

    /// Whether the register has to be published because a load was dropped from it. Resets the flag.
    pub(crate) fn take_forgotten(&mut self) -> bool {
        std::mem::take(&mut self.forgotten)
    }

    pub(crate) fn poll_timeout(&self) -> Option<u64> {
        self.due
    }

    /// How many replicas there should be, as far as is known here.
    fn replicas(&self, key: &ServiceKey, service: &Service, policy: &Autoscale) -> u32 {
        let chosen = self.chosen.get(key).map(|decision| decision.replicas);
        // Until a decision has arrived, do not treat any local replica as surplus.
        let start = || {
            let held = self.recovered.get(key).copied().unwrap_or(0);
            service.replicas.max(held)
        };
        // An update of a sleeping service has to start once, or only its next client would find it broken.
        let mut least = u32::from(service.is_updating());
        // A canary that is the only replica would get all requests.
        if let Some(canary @ 1..) = service.rollout.canary {
            least = canary.saturating_add(1);
        }
        policy.clamp(chosen.unwrap_or_else(start).max(least))
    }

    /// Follows a decision in the register of `carrier` if it is the greatest. Returns whether the replica count has
    /// changed.
    fn choose(&mut self, key: &ServiceKey, decision: &ScaleDecision, carrier: NodeId) -> bool {
        let known = self.chosen.get(key);
        // A node that restarts while it is cut off may use a stamp again. Its own register has the later decision.
        let is_later = |known: &ScaleDecision| match decision.stamp.cmp(&known.stamp) {
            Ordering::Equal => carrier == decision.stamp.author && decision != known,
            order => order.is_gt(),
        };
        if !known.is_none_or(is_later) {
            return false;
        }
        let own = self.own.get_mut(key);
        if let Some(own) = own.filter(|own| own.stamp == decision.stamp) {
            own.clone_from(decision);
            self.unpublished = true;
        }
        if let (Some(scaler), Some(season)) = (self.scalers.get_mut(key), &decision.season) {
            scaler.adopt(season);
        }
        let changes = known.is_none_or(|known| known.replicas != decision.replicas);
        self.chosen.insert(key.clone(), decision.clone());
        changes
    }

    /// Puts the autoscaled replica counts into desired state.
    pub(crate) fn apply(
        &mut self,
        mut desired: Arc<Desired>,
        view: &ClusterView,
        now: Now,
    ) -> Arc<Desired> {
        self.follow(&desired, view, now);
        let differs = |key: &ServiceKey| {
            let service = desired.services.get(key)?;
            let replicas = self.replicas(key, service, policy_of(service)?);
            (replicas != service.replicas).then(|| (key.clone(), replicas))
        };
        let changed: Vec<_> = self.followed.iter().filter_map(differs).collect();
        if changed.is_empty() {
            return desired;
        }
        let all = Arc::make_mut(&mut desired);
        for (key, replicas) in changed {
            if let Some(service) = all.services.get_mut(&key) {
                service.replicas = replicas;
            }
        }
        desired
    }

    fn follow(&mut self, desired: &Desired, view: &ClusterView, now: Now) {
        let services = desired.services.iter();
        let followed = services.filter(|(_, service)| policy_of(service).is_some());
        let followed: BTreeSet<ServiceKey> = followed.map(|(key, _)| key.clone()).collect();
        let new: Vec<ServiceKey> = followed.difference(&self.followed).cloned().collect();
        for key in new {
            // Decisions may have come before the specification.
            for register in view.cluster.registers() {
                if let Some(decision) = register.report.scales.get(&key) {
                    self.choose(&key, decision, register.node);
                }
            }
        }
        let before = self.own.len() + self.loads.len();
        let known = |key: &ServiceKey| followed.contains(key);
        self.chosen.retain(|key, _| known(key));
        self.own.retain(|key, _| known(key));
        self.loads.retain(|key, _| known(key));
        self.meters.retain(|key, _| known(key));
        self.scalers.retain(|key, _| known(key));
        self.recovered.retain(|key, _| known(key));
        self.orphaned.retain(|key, _| known(key));
        self.due = match followed.is_empty() {
            true => None,
            false => Some(self.due.unwrap_or(now.mono + SOON_MS)),
        };
        self.followed = followed;
        // If a service of that name is created again, it must not inherit any of this state.
        self.forgotten = self.own.len() + self.loads.len() < before;
    }

    /// Handles another node's changed register. Returns whether a replica count has changed.
    pub(crate) fn note_register(
        &mut self,
        new: &NodeRegister,
        view: &ClusterView,
        now: Now,
    ) -> bool {
        if self.followed.is_empty() {
            return false;
        }
        let old = view.cluster.register(new.node);
        let mut changed = false;
        for (key, decision) in &new.report.scales {
            let known = old.and_then(|old| old.report.scales.get(key));
            if known != Some(decision) && self.followed.contains(key) {
                changed |= self.choose(key, decision, new.node);
            }
        }
        // A service that has woken may wait for another one that sleeps.
        if changed || old.is_none_or(|old| old.report.loads != new.report.loads) {
            self.look_soon(now);
        }
        changed
    }

    fn look_soon(&mut self, now: Now) {
        let soon = now.mono + SOON_MS;
        if let Some(due) = &mut self.due {
            *due = soon.min(*due);
        }
    }

    /// Takes this node's load measurements of the autoscaled services. Called about every three seconds, and when
    /// connections begin to wait for a service without replicas. Returns whether there is something to report.
    pub(crate) fn measured(
        &mut self,
        samples: BTreeMap<ServiceKey, Load>,
        view: &ClusterView,
        now: Now,
    ) -> bool {
        let mut fresh = BTreeMap::new();
        for (key, sample) in samples {
            let Some(service) = view.desired.services.get(&key) else {
                continue;
            };
            let Some(policy) = policy_of(service) else {
                continue;
            };
            let reported = self.loads.get(&key);
            let meter = self.meters.entry(key.clone()).or_default();
            let load = meter.take(sample, reported, policy, service.spec.reservation);
            if !load.is_nothing() && fresh.len() < MAX_SCALED {
                fresh.insert(key, load);
            }
        }
        let waits = |loads: &BTreeMap<ServiceKey, Load>| loads.values().any(|load| load.waits);
        let urgent = waits(&fresh) && !waits(&self.loads);
        let pause = if urgent { REPORT_WAITING_MS } else { REPORT_MS };
        let reported_at = self.reported_at;
        let early = reported_at.is_some_and(|at| now.mono < at.saturating_add(pause));
        let is_new = fresh != self.loads && !early;
        if is_new {
            self.loads = fresh;
            self.reported_at = Some(now.mono);
            self.look_soon(now);
        }
        is_new
    }

    /// Evaluates the load when that is due. Returns whether a replica count has changed.
    pub(crate) fn handle_timeout(
        &mut self,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) -> bool {
        if self.due.is_none_or(|due| due > now.mono) {
            return false;
        }
        self.due = Some(now.mono + LOOK_MS);
        let followed: Vec<ServiceKey> = self.followed.iter().cloned().collect();
        let mut changed = false;
        for key in followed {
            if view.cluster.my_rank(&key).is_none() {
                self.scalers.remove(&key);
                self.orphaned.remove(&key);
                self.drop_superseded(&key, view);
                continue;
            }
            changed |= self.decide(&key, view, now, out);
            self.carry_on(&key, view, now);
            self.drop_superseded(&key, view);
        }
        if changed {
            self.look_soon(now);
        }
        changed
    }

    /// Follows the load of one service, and decides if this node ranks first for it. Returns
    /// whether the number of replicas has changed.
    fn decide(&mut self, key: &ServiceKey, view: &ClusterView, now: Now, out: &mut Outbox) -> bool {
        let Some(service) = view.desired.services.get(key).filter(|s| s.running) else {
            self.scalers.remove(key);
            return false;
        };
        let Some(policy) = policy_of(service) else {
            return false;
        };
        let seen = seen(key, service, policy, view);
        let chosen = self.chosen.get(key);
        let current = match chosen {
            Some(_) => service.replicas,
            None => policy.clamp(service.replicas.max(highest_slot(key, view))),
        };
        let season = chosen.and_then(|chosen| chosen.season.clone());
        let scaler = self.scalers.entry(key.clone()).or_default();
        if let Some(season) = season.as_deref().filter(|_| scaler.is_new()) {
            scaler.adopt(season);
        }
        let target = scaler.step(policy, service.spec.reservation, &seen, current, now);
        let learned = scaler.season().map(|season| (season.basis, season.step));
        let published = season.as_deref().map(|season| (season.basis, season.step));
        let first = view.cluster.ahead_of_me(key) == Some(0);
        if !first || !view.allows_auctions(now) {
            return false;
        }
        let decided = chosen.map(|chosen| chosen.replicas);
        if (decided == Some(target.replicas) && learned == published) || !self.may_carry(key) {
            return false;
        }
        self.announce((key, service), current, target, view, now, out);
        true
    }

    fn announce(
        &mut self,
        (key, service): (&ServiceKey, &Service),
        current: u32,
        target: Decision,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) {
        let chosen = self.chosen.get(key);
        let counter = chosen.map_or(0, |chosen| chosen.stamp.counter);
        // Other nodes would reject a register with a higher counter.
        let counter = counter.saturating_add(1).min(ScaleStamp::MAX_COUNTER);
        let Decision { replicas, reason } = target;
        if replicas != current {
            let text = format!("{key} goes from {current} to {replicas} replicas: {reason}");
            out.effect(Effect::Event(Event::general(false, text)));
        }
        let (since, reason) = match chosen {
            Some(before) if replicas == current => (before.since, before.reason.clone()),
            Some(_) | None => (now.wall, reason),
        };
        let scaler = self.scalers.get(key);
        let decision = ScaleDecision {
            stamp: ScaleStamp {
                counter,
                author: view.me(),
            },
            replicas,
            revision: service.revision.clone(),
            since,
            reason,
            season: scaler.and_then(|s| s.season().cloned().map(Box::new)),
        };
        self.choose(key, &decision, view.me());
        self.own.insert(key.clone(), decision);
        self.unpublished = true;
    }

    /// Whether there is room in this node's register for the decision.
    fn may_carry(&self, key: &ServiceKey) -> bool {
        self.own.contains_key(key) || self.own.len() < MAX_SCALED
    }

    /// Republishes a decision that no live node carries, when it is this node's turn.
    fn carry_on(&mut self, key: &ServiceKey, view: &ClusterView, now: Now) {
        let Some(chosen) = self.chosen.get(key) else {
            return;
        };
        let own = self.own.get(key);
        let is_carried = own.is_some_and(|own| own.stamp >= chosen.stamp)
            || is_carried_by_others(key, chosen.stamp, view);
        if is_carried || !self.may_carry(key) {
            self.orphaned.remove(key);
            return;
        }
        let since = *self.orphaned.entry(key.clone()).or_insert(now.mono);
        if now.mono >= since.saturating_add(turn(key, &view.cluster)) {
            self.orphaned.remove(key);
            self.own.insert(key.clone(), chosen.clone());
            self.unpublished = true;
        }
    }

    /// Drops this node's decision once other nodes carry a later one.
    fn drop_superseded(&mut self, key: &ServiceKey, view: &ClusterView) {
        let Some(own) = self.own.get(key) else {
            return;
        };
        let chosen = self.chosen.get(key);
        let later = chosen.filter(|chosen| chosen.stamp > own.stamp);
        if later.is_some_and(|later| is_carried_by_others(key, later.stamp, view)) {
            self.own.remove(key);
            self.unpublished = true;
        }
    }
}

fn policy_of(service: &Service) -> Option<&Autoscale> {
    let policy = service.spec.autoscale.as_deref();
    policy.filter(|_| service.jobs.run.is_none())
}

/// Whether another live node carries this decision or a later one.
fn is_carried_by_others(key: &ServiceKey, stamp: ScaleStamp, view: &ClusterView) -> bool {
    let mut nodes = view.cluster.nodes();
    nodes.any(|(node, known)| {
        let carried = || known.register.as_ref()?.report.scales.get(key);
        node != view.me()
            && known.health == NodeHealth::Alive
            && carried().is_some_and(|carried| carried.stamp >= stamp)
    })
}

/// One more than the highest slot that any node holds.
fn highest_slot(key: &ServiceKey, view: &ClusterView) -> u32 {
    let claims = view.cluster.all_claims(key);
    let held = claims
        .iter()
        .filter(|(node, claim)| !claim.leaving && view.cluster.health(*node).holds_claims());
    let slots = held.filter_map(|(_, claim)| match claim.slot.slot {
        Slot::Replica(index) => Some(index.saturating_add(1)),
        Slot::Node(_) => None,
    });
    slots.max().unwrap_or(0)
}

/// Whether a service or run that should start waits for its dependencies, and this service is one of them.
fn is_awaited(key: &ServiceKey, view: &ClusterView) -> bool {
    view.desired.services.iter().any(|(other, service)| {
        let should_start = || match &service.jobs.run {
            Some(run) => run.result.is_none(),
            None => {
                !service.is_job() && (service.replicas > 0 || service.spec.mode == Mode::Global)
            }
        };
        service.spec.depends_on.iter().any(|on| on.service == *key)
            && service.running
            && should_start()
            && Gate::of(view)
                .wait(other, service)
                .is_some_and(|wait| !wait.in_vain)
    })
}

/// The load of a service by the reports of all nodes.
fn seen(key: &ServiceKey, service: &Service, policy: &Autoscale, view: &ClusterView) -> Seen {
    let cluster = &view.cluster;
    let of_replicas = policy.measured().any(|metric| !metric.is_of_proxies());
    let rollout = Rollout::of(key, service, cluster);
    let settled = !rollout.is_underway() && rollout.tally().pending == 0;
    let mut seen = Seen {
        missing: !cluster.is_complete(),
        may_shrink: settled,
        is_needed: policy.zero_after_ms().is_some()
            && (service.is_updating() || is_awaited(key, view)),
        ..Seen::default()
    };
    let mut unmeasured = BTreeMap::new();
    if of_replicas {
        let claims = cluster.all_claims(key);
        for (node, _) in claims.into_iter().filter(|(_, claim)| claim.ready) {
            *unmeasured.entry(node).or_insert(0_u32) += 1;
        }
    }
    for (node, known) in cluster.nodes() {
        match known.health {
            NodeHealth::Alive => seen.missing |= !known.trusted,
            NodeHealth::Suspect => seen.missing = true,
            NodeHealth::Gone | NodeHealth::Left => continue,
        }
        let report = known.register.as_ref().map(|r| &r.report);
        let load = report.and_then(|report| report.loads.get(key));
        let measured = load.map_or(0, |load| load.replicas);
        seen.missing |= unmeasured.get(&node).is_some_and(|ready| *ready > measured);
        let Some(load) = load else { continue };
        seen.waits |= load.waits;
        for (metric, amount) in &load.amounts {
            let sum = seen.amounts.entry(*metric).or_default();
            *sum = sum.saturating_add(*amount);
        }
    }
    seen
}
