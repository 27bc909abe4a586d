//! Decides the fate of a claim from desired state and from other nodes' claims to the slot.

mod rivals;
mod wanted;

use dunlin_state::Now;
use dunlin_state::desired::{NodeIntent, Service};
use dunlin_state::model::{
    Availability, Claim, Phase, ServiceKey, Slot, SlotId, Trial, YieldStage,
};
use dunlin_state::windows::in_words;

use super::defer::Hold;
use super::waits::Bar;
use super::{LocalReplica, Stage, surge};
use crate::cluster::liveness::NodeHealth;
use crate::cluster::volumes::stacks;
use crate::cluster::{ClusterView, volumes};
use crate::commitments::Evicted;
use crate::placement::{NodeView, Reason, Verdict, judge, matches_constraints};
use crate::replicas::quorum::{self, Disruption};
use crate::replicas::volumes::writers;
use crate::replicas::votes::Votes;
use crate::services::depend::Gate;
use crate::services::is_restarting;
use crate::services::rollout::Rollout;
use rivals::{beaten_by, runs_elsewhere};
use wanted::{awaits_record, is_unrecorded};
pub(crate) use wanted::{done, unwanted};

/// The action to take for a claim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Decision {
    Keep,
    /// Stay as it is until its quorum can spare it.
    AwaitQuorum(String),
    /// Prepare its update, but stay as it is.
    Defer(Hold),
    /// Stay until another node has the slot.
    Leave(String),
    /// Stop it, and restart it when it may run again. The flag says whether the stop is urgent.
    Halt(String, bool),
    /// End it: the slot is not wanted, or another node has it.
    Stop(String),
    /// Change to the current specification.
    Replace,
    /// Change to it once open offers release the resources that it needs: check again soon.
    ReplaceSoon,
}

impl LocalReplica {
    /// Decides the action for this claim. `node` is this node without the claim.
    pub(crate) fn decide(
        &self,
        evicted: Option<&Evicted>,
        votes: &Votes,
        view: &ClusterView,
        now: Now,
        node: impl Fn() -> NodeView,
    ) -> Decision {
        if let Some(why) = self.cannot_end(view) {
            return Decision::Leave(why);
        }
        if let Some(spec) = self.spec.as_deref().filter(|_| self.may_run())
            && let Some(why) = writers::superseded(&self.claim.slot, spec, view)
        {
            return Decision::Halt(why, true);
        }
        let decision = match self
            .gives_up_move(view)
            .or_else(|| self.leaves_gang(view, now))
        {
            Some(why) => Decision::Stop(why),
            None => decide(self, evicted, view, now, node),
        };
        match (self.bar(votes, view, now), decision) {
            (
                Some(Bar { why, urgent }),
                Decision::AwaitQuorum(_)
                | Decision::Defer(_)
                | Decision::Keep
                | Decision::Leave(_)
                | Decision::Replace
                | Decision::ReplaceSoon,
            ) if self.may_run() => Decision::Halt(why, urgent),
            // An update that is not prepared yet would keep the replica, and so undo the halt again and again.
            (_, decision) if !matches!(decision, Decision::Stop(_)) && self.may_run() => self
                .address_conflict(view)
                .map_or(decision, |why| Decision::Halt(why.to_owned(), false)),
            (_, decision) => decision,
        }
    }

    /// Why it leaves its slot before its end is confirmed, which a hung disk or a dead engine prevents. The heir's
    /// votes prove that it writes no more. After a promotion, it writes only to an older copy.
    fn cannot_end(&self, view: &ClusterView) -> Option<String> {
        let slot = &self.claim.slot;
        let service = view.desired.services.get(&slot.service)?;
        let is_stuck = matches!(self.stage, Stage::Stopping { .. } | Stage::Recovering);
        if matches!(self.stage, Stage::Stopping { .. }) && !service.is_exclusive() {
            let spec = self.spec.as_deref().unwrap_or(&service.spec);
            if let Some(why) = writers::superseded(slot, spec, view) {
                return Some(why);
            }
        }
        let (volume, impediment) = writers::halted(slot, &service.spec, view)
            .filter(|(_, it)| is_stuck && it.stage == YieldStage::Yielded)?;
        let why = impediment.cause.describe(&view.host.name);
        Some(format!("it cannot use volume {volume}: {why}"))
    }
}

fn decide(
    held: &LocalReplica,
    evicted: Option<&Evicted>,
    view: &ClusterView,
    now: Now,
    node: impl Fn() -> NodeView,
) -> Decision {
    let claim = &held.claim;
    if view.leaving {
        return match is_unrecorded(held, view) {
            // Dropping the claim would lose the record of its end, and other nodes would repeat the work.
            true => Decision::Keep,
            false => Decision::Stop("the node leaves the cluster".to_owned()),
        };
    }
    let Some(service) = view.desired.services.get(&claim.slot.service) else {
        return if view.desired_known && !awaits_record(held, view) {
            Decision::Stop("the service was removed".to_owned())
        } else {
            Decision::Keep
        };
    };
    if let Some(why) = unwanted(claim.slot.slot, service, view.me())
        && !surge::is_needed(held, service, view)
    {
        return retire(held, service, view, why);
    }
    if let Some(why) = done(claim.slot.slot, service).filter(|_| held.stage != Stage::Ended) {
        return Decision::Stop(why.to_owned());
    }
    let strict = service.is_exclusive();
    if strict && let Some(other) = runs_elsewhere(held, view) {
        return Decision::Stop(format!("{} runs it", other.short()));
    }
    if let Some(winner) = beaten_by(held, service, view) {
        return Decision::Stop(format!("{} holds the slot", view.name(winner)));
    }
    if let Some(why) =
        lacks_data(held, service, view).or_else(|| parted_from_stack(claim, service, view))
    {
        return Decision::Stop(why);
    }
    let outdated = !service.allows(claim.slot.slot, &claim.revision);
    if held.stage == Stage::Ended && !outdated {
        return Decision::Keep;
    }
    if let Some(evicted) = evicted {
        return make_way(held, evicted, service, view);
    }
    let intent = view.desired.nodes.get(&view.me());
    if let Some(intent) = intent.filter(|i| i.availability == Availability::Drained) {
        let wait = (!claim.leaving).then(|| quorum::waits(&claim.slot, Disruption::Drain, view));
        return match wait.flatten() {
            Some(why) => Decision::AwaitQuorum(why),
            None => go(held, service, view, why_drained(intent)),
        };
    }
    if let Some(why) = held.is_lost(view) {
        return go(held, service, view, why);
    }
    if !outdated {
        let constrained = !service.spec.placement.constraints.is_empty()
            || view.desired.trust.settings.is_tight();
        return if constrained && !matches_constraints(&service.spec, &claim.slot.service, &node()) {
            go(
                held,
                service,
                view,
                "the node does not match the placement constraints any more".to_owned(),
            )
        } else {
            Decision::Keep
        };
    }
    update(held, service, view, now, node)
}

/// Why a replica that has yet to start cannot do so here.
fn lacks_data(held: &LocalReplica, service: &Service, view: &ClusterView) -> Option<String> {
    if held.may_run() || held.stage == Stage::Ended {
        return None;
    }
    let SlotId { service: key, slot } = &held.claim.slot;
    let (_, target) = service.target(*slot);
    let lacks = volumes::lacks(&view.cluster, key, target, *slot, view.me());
    lacks.first().map(ToString::to_string)
}

/// Why a replica is useless here, because the services that share its network stack are on another node.
fn parted_from_stack(claim: &Claim, service: &Service, view: &ClusterView) -> Option<String> {
    let (cluster, key, me) = (&view.cluster, &claim.slot.service, view.me());
    if !stacks::is_member(service) || claim.phase == Phase::Completed {
        return None;
    }
    let is_alive = |node| cluster.health(node) == NodeHealth::Alive;
    let data = cluster.stacks.lacks(cluster, key, &service.spec, me);
    if let Some(data) = data.filter(|data| is_alive(data.node)) {
        return Some(format!(
            "it follows the services that share its network to {}",
            data.name
        ));
    }
    let spec = service.spec_of(&claim.revision)?;
    stacks::joined(key, spec).find_map(|owner| {
        let claims = cluster.all_claims(&owner);
        let (node, _) = claims.iter().find(|(node, _)| is_alive(*node))?;
        let is_here = claims.iter().any(|(node, _)| *node == me);
        (!is_here).then(|| format!("it follows {} to {}", owner.name(), view.name(*node)))
    })
}

/// The decision for a slot that is not wanted any more.
fn retire(held: &LocalReplica, service: &Service, view: &ClusterView, why: &str) -> Decision {
    match held.awaits_higher_slots(service, view) {
        true => Decision::Keep,
        false => Decision::Stop(why.to_owned()),
    }
}

fn has_dependents_here(key: &ServiceKey, view: &ClusterView) -> bool {
    let claims = view
        .cluster
        .register(view.me())
        .into_iter()
        .flat_map(|own| &own.report.claims);
    let services = claims
        .filter(|claim| !claim.phase.has_ended())
        .filter_map(|claim| view.desired.services.get(&claim.slot.service));
    services
        .flat_map(|service| &service.spec.depends_on)
        .any(|on| on.service == *key)
}

fn why_drained(intent: &NodeIntent) -> String {
    match intent.maintenance {
        Some(until) => format!("the node is in maintenance until {}", in_words(until)),
        None => "the node is drained".to_owned(),
    }
}

/// Decides how the slot is handed to another node.
fn go(held: &LocalReplica, service: &Service, view: &ClusterView, why: String) -> Decision {
    let strict = service.is_exclusive() && held.may_run();
    let SlotId { service: key, slot } = &held.claim.slot;
    let (_, spec) = service.target(*slot);
    if service.is_once() && held.may_run() || service.begins_once() && held.claim.may_have_run() {
        // No other node may run this part, so it finishes here.
        return Decision::Keep;
    }
    let me = view.me();
    let volume = || volumes::keeps(&view.cluster, key, spec, *slot, me);
    if let Some(volume) = held.may_run().then(volume).flatten() {
        let intent = view.desired.nodes.get(&me);
        let how = match intent.is_some_and(|own| {
            own.availability == Availability::Drained && own.maintenance.is_none()
        }) {
            true => "the drain will move both, if another node can take them".to_owned(),
            false => format!("`dunlin volume move {volume} --node NODE` moves both"),
        };
        return Decision::Leave(format!(
            "{why}; the replica keeps running here until volume {volume} has moved; {how}"
        ));
    }
    match held.claim.slot.slot {
        // A shutdown stops these after their dependents.
        Slot::Replica(_)
            if strict
                && view.pausing
                && (view.halting || !has_another_place(&held.claim.slot, service, view)) =>
        {
            Decision::Keep
        }
        Slot::Node(_) if view.pausing && has_dependents_here(key, view) => Decision::Keep,
        // Two replicas must never run at once, so the old one stops first.
        Slot::Replica(_) if strict => Decision::Stop(why),
        Slot::Replica(_) => Decision::Leave(why),
        // No other node can hold this slot.
        Slot::Node(_) => Decision::Stop(why),
    }
}

fn update(
    held: &LocalReplica,
    service: &Service,
    view: &ClusterView,
    now: Now,
    node: impl Fn() -> NodeView,
) -> Decision {
    let claim = &held.claim;
    if service.rollout.is_reverted(claim.slot.slot) {
        return Decision::Replace;
    }
    let gate = Gate::of(view);
    if gate
        .bars(&claim.slot.service, service, claim.slot.slot)
        .is_some()
    {
        // The update waits, and the current replica keeps running.
        return Decision::Keep;
    }
    if let Some(hold) = held.hold(service, view, now) {
        return Decision::Defer(hold);
    }
    let rollout = Rollout::of(&claim.slot.service, service, &view.cluster);
    let waits = if is_restarting(service, claim, &view.desired) {
        !rollout.may_restart(claim, &view.desired)
    } else if held.is_up() {
        let turn = claim.leaving
            || held.has_turn(service, view) && rollout.may_change(claim.slot.slot, &view.desired);
        !turn || rollout.is_halted()
    } else {
        // A halted rollout replaces no more replicas, not even one that is restarting anyway. Nor does a power cut give a
        // site its turn.
        held.spec.is_some() && (rollout.is_halted() || held.awaits_site_turn(service, view))
    };
    if waits && !is_stranded(claim, service) {
        return Decision::Keep;
    }
    if !claim.leaving
        && let Some(why) = quorum::waits(&claim.slot, Disruption::Update, view)
    {
        return Decision::AwaitQuorum(why);
    }
    if held.needs_consent(service, view) {
        return Decision::Defer(Hold::Application);
    }
    let resizes = held.may_resize(service);
    if !resizes && let Some(decision) = surge::step(held, service, view, &node) {
        return decision;
    }
    let (_, spec) = service.target(claim.slot.slot);
    match judge(spec, &claim.slot.service, &node()) {
        Verdict::Fit { .. } if !resizes && goes_elsewhere(held, service, view) => go(
            held,
            service,
            view,
            "its successor is started first, on another node".to_owned(),
        ),
        Verdict::Fit { .. } => Decision::Replace,
        Verdict::Refused(reasons) => match reasons.iter().find(|r| forbids_update(r)) {
            Some(reason) => go(
                held,
                service,
                view,
                format!("the new specification cannot run here: {reason}"),
            ),
            None if reasons.contains(&Reason::Busy) => Decision::ReplaceSoon,
            None => Decision::Replace,
        },
    }
}

/// Whether a replica has failed with a specification that was abandoned since, while the rollout holds its slot at the
/// previous one. It takes no requests, so it is replaced with the previous specification despite the pause.
fn is_stranded(claim: &Claim, service: &Service) -> bool {
    let (target, _) = service.target(claim.slot.slot);
    !claim.ready && matches!(claim.trial, Trial::Failed(_)) && target != service.revision
}

/// Lets an evicted replica look for another node first, if start-first can avoid a gap.
fn make_way(
    held: &LocalReplica,
    evicted: &Evicted,
    service: &Service,
    view: &ClusterView,
) -> Decision {
    let why = format!("preempted by {}", evicted.by);
    let alone = view.cluster.alive().len() <= 1 || service.is_exclusive();
    if !held.serves() || alone || service.jobs.run.is_some() {
        return Decision::Stop(why);
    }
    let me = view.me();
    let slot = &held.claim.slot;
    let mut others = view.cluster.claims_of(&slot.service, slot.slot);
    let succeeded = others.any(|(node, _)| {
        node != me
            && view.cluster.health(node) == NodeHealth::Alive
            && view.cluster.is_trusted(node)
    });
    if evicted.early || (evicted.patient && succeeded) {
        Decision::Leave(why)
    } else {
        Decision::Stop(why)
    }
}

/// Whether the new replica is started before this one stops. That needs another node, since a node holds a slot only
/// once. A lone node has to stop first.
fn goes_elsewhere(held: &LocalReplica, service: &Service, view: &ClusterView) -> bool {
    let moves = match held.claim.slot.slot {
        Slot::Replica(_) => true,
        Slot::Node(_) => false,
    };
    moves
        && held.serves()
        && service.rollout.groups.is_empty()
        && service.starts_first()
        && volumes::keeps(
            &view.cluster,
            &held.claim.slot.service,
            &service.spec,
            held.claim.slot.slot,
            view.me(),
        )
        .is_none()
        && !service.is_exclusive()
        && has_another_place(&held.claim.slot, service, view)
}

/// Whether another node has the slot's successor, or its rules allow one. Otherwise a start-first update would never end.
fn has_another_place(slot: &SlotId, service: &Service, view: &ClusterView) -> bool {
    let mut others = view
        .cluster
        .nodes()
        .filter(|(node, known)| *node != view.me() && known.health == NodeHealth::Alive);
    others.any(|(node, known)| {
        let Some(register) = &known.register else {
            return true;
        };
        let mut claims = register
            .report
            .claims
            .iter()
            .filter(|claim| claim.slot.service == slot.service);
        // A predecessor that is stopping there is about to make room.
        claims.any(|claim| claim.slot == *slot || (claim.leaving && !claim.ready))
            || !is_closed(&judge(
                &service.spec,
                &slot.service,
                &NodeView::of_report(node, &register.report, known.health, &view.desired),
            ))
    })
}

/// Whether a node refuses one more replica for a reason that waiting does not remove.
pub(crate) fn is_closed(verdict: &Verdict) -> bool {
    let lasts = |reason: &Reason| {
        matches!(
            reason,
            Reason::Constraint { .. }
                | Reason::Runtime(_)
                | Reason::Unavailable(_)
                | Reason::MaxPerNode(_)
                | Reason::Pool
                | Reason::Leaf
                | Reason::HostPort(_)
                | Reason::Affinity(_)
                | Reason::AntiAffinity(_)
        )
    };
    matches!(verdict, Verdict::Refused(reasons) if reasons.iter().any(lasts))
}

/// Whether a refusal rules out an update in place. Reasons that only bar new replicas do not.
pub(crate) fn forbids_update(reason: &Reason) -> bool {
    match reason {
        // The replica has its GPUs already, even if they are overcommitted.
        Reason::Constraint { constraint, .. } => !constraint.is_about_free_gpus(),
        Reason::Cpu { .. }
        | Reason::Memory { .. }
        | Reason::Disk { .. }
        | Reason::HostPort(_)
        | Reason::MaxPerNode(_)
        | Reason::AntiAffinity(_)
        | Reason::Runtime(_)
        | Reason::Pool
        | Reason::Leaf
        | Reason::NoCommand => true,
        // The target of an affinity may come and go. The replica stays, as it does after its first start.
        Reason::Affinity(_) | Reason::Skew { .. } => false,
        Reason::Unavailable(_)
        | Reason::Maintenance { .. }
        | Reason::DiskFailing
        | Reason::Suspect
        | Reason::Gone
        | Reason::Busy
        | Reason::MakingRoom
        | Reason::Cooling
        | Reason::CutOff
        | Reason::DataElsewhere(_)
        | Reason::SharedData(_)
        | Reason::StaleSpec
        | Reason::FailedHere { .. }
        | Reason::Lapsed
        | Reason::HoldsSlot => false,
    }
}
