//! Paces an update across a fleet.
//!
//! The instance at a site rolls like any service, once the site has its turn. One site begins, and then as many at a time as
//! have proven the update. So a bad version reaches one site, and a good one reaches a thousand in eleven rounds. Every full
//! node computes the turns from the claims, and passes them on to its leaves.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::desired::{Desired, Fallback, Outcome, RolloutChange, Service};
use dunlin_state::model::{
    Availability, Claim, FailureAction, Mode, NodeId, Phase, Phrase, ServiceKey, Slot,
};

use super::{Rollout, companions, is_proven, obstacles};
use crate::cluster::ClusterView;
use crate::cluster::liveness::NodeHealth;
use crate::services::depend::Gate;

/// Where a site stands in the update of a template.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SiteStage {
    Away,
    /// It has no replica to update, or a staged update has not reached it.
    Idle,
    /// A user holds it at a version.
    Held,
    /// It cannot try the update until a user acts, so the other sites do not wait for it.
    Blocked(String),
    /// It is new or was stopped, and starts with the update when its turn comes.
    Vacant,
    /// Like `Vacant`, but none of its nodes has a place for a replica, so the next site does not wait for it.
    Unplaced,
    Waiting,
    /// Its application holds the update back, so the next site does not wait for it.
    Busy,
    Updating,
    Proven,
    Failed(String),
    /// The update has failed there, and it runs its previous version again.
    WentBack(String),
    /// It went silent while it tried the update.
    Stranded,
}

pub(crate) fn is_underway(service: &Service) -> bool {
    service.rollout.previous.is_some() && !service.rollout.done && !service.is_job()
}

/// Whether full nodes have turns to give for the service.
pub(crate) fn is_paced(key: &ServiceKey, service: &Service) -> bool {
    is_underway(service)
        && !key.is_instance()
        && (service.is_template() || service.spec.mode == Mode::Global)
}

fn has_turn(key: &ServiceKey, service: &Service, desired: &Desired, view: &ClusterView) -> bool {
    let needs_turn = is_underway(service)
        && !service.rollout.is_rollback
        && (key.is_instance() || view.is_leaf() && service.spec.mode == Mode::Global);
    let is_delivered = || {
        let delivery = desired.trust.settings.delivery(&view.site()?)?;
        Some(
            delivery
                .revisions
                .contains(&desired.services.get(&key.template())?.revision),
        )
    };
    // A site that has begun goes on without its uplink.
    let has_begun = || {
        let claims = view.cluster.all_claims(key);
        claims
            .iter()
            .any(|(_, claim)| claim.revision == service.revision)
    };
    !needs_turn
        || view.turns.get(key) == Some(&service.revision)
        || is_delivered() == Some(true)
        || key.is_instance() && has_begun()
}

/// Whether a site without replicas would wait in vain: it is offline, or only it knows that a client has woken the service.
fn cannot_get_turn(service: &Service, view: &ClusterView) -> bool {
    view.is_leaf() && view.uplink.is_none() || service.spec.autoscale.is_some()
}

/// Whether a site has to fill its vacant slots before its turn, and so should do that with the version that it has.
pub(super) fn keeps_version(
    key: &ServiceKey,
    service: &Service,
    desired: &Desired,
    view: &ClusterView,
) -> bool {
    !has_turn(key, service, desired, view)
        && (cannot_get_turn(service, view) || !view.cluster.all_claims(key).is_empty())
}

/// Whether the rest of the fleet lets this node begin the service's newest revision.
pub(crate) fn may_begin(key: &ServiceKey, service: &Service, view: &ClusterView) -> bool {
    has_turn(key, service, &view.desired, view)
        // An untried version is better than none.
        || key.is_instance()
            && cannot_get_turn(service, view)
            && !matches!(service.rollout.fallback, Some(Fallback::BeforeTurn(_)))
            && view.cluster.all_claims(key).is_empty()
}

/// Whether the slot stays vacant until its site's turn. It does not start the previous version meanwhile, since the site
/// may have been stopped because of that version, or have migrated its data already.
pub(crate) fn awaits_turn(
    key: &ServiceKey,
    service: &Service,
    slot: Slot,
    view: &ClusterView,
) -> bool {
    key.is_instance()
        && service.jobs.run.is_none()
        && !service.rollout.paused
        && service.target(slot).0 == service.revision
        && !may_begin(key, service, view)
        // A replica whose node has failed is replaced at once.
        && view.cluster.all_claims(key).is_empty()
}

/// Whether a site should have replicas, or a job's run.
fn is_wanted(service: &Service) -> bool {
    service.running
        && match service.spec.mode {
            _ if service.is_job() => service.own_run().is_some(),
            Mode::Replicated => service.wanted_replicas() as usize > service.closed_slots().len(),
            Mode::Global => true,
        }
}

/// The stage of a site without replicas.
fn vacancy(key: &ServiceKey, service: &Service, view: &ClusterView) -> SiteStage {
    if !is_underway(service) || !is_wanted(service) || Gate::of(view).dependency(service).is_some()
    {
        SiteStage::Idle
    } else if obstacles::has_place(key, service, view) {
        SiteStage::Vacant
    } else {
        SiteStage::Unplaced
    }
}

/// How the present update has failed at the replica's site, if that has gone back by itself.
pub(crate) fn went_back<'a>(service: &Service, claim: &'a Claim) -> Option<&'a String> {
    let failed = claim.failed_update.as_ref()?;
    let is_present = failed.revision == service.revision && failed.round == service.rollout.round;
    failed
        .went_back
        .as_ref()
        .filter(|_| is_present && service.running)
}

pub(crate) fn stage(key: &ServiceKey, service: &Service, view: &ClusterView) -> SiteStage {
    let (cluster, rollout) = (&view.cluster, Rollout::of(key, service, &view.cluster));
    let mut claims = cluster.all_claims(key);
    let is_new = |claim: &Claim| claim.revision == service.revision;
    if service.rollout.is_held {
        return SiteStage::Held;
    }
    if view.is_out_of_sight(key, service) {
        let was_cut = |node| {
            cluster.health(node) == NodeHealth::Gone
                && cluster.register(node).is_some_and(|of| !of.report.stopping)
        };
        let was_trying = is_underway(service)
            && claims
                .iter()
                .any(|(node, claim)| is_new(claim) && !is_proven(claim) && was_cut(*node));
        return if was_trying {
            SiteStage::Stranded
        } else {
            SiteStage::Away
        };
    }
    claims.retain(|(node, _)| cluster.health(*node).holds_claims());
    if let Some(why) = claims
        .iter()
        .find_map(|(_, claim)| went_back(service, claim))
    {
        return SiteStage::WentBack(why.clone());
    }
    let begun = Vec::from_iter(claims.iter().filter(|(_, claim)| is_new(claim)));
    let has_tried = begun.iter().any(|(_, claim)| claim.phase != Phase::Claimed);
    if is_wanted(service)
        && !has_tried
        && let Some(why) = obstacles::lasting(key, service, !begun.is_empty(), view)
    {
        return SiteStage::Blocked(why);
    }
    let (tally, hook) = (
        rollout.tally(),
        service.pre_hook().and_then(|run| service.jobs.result(&run)),
    );
    let mut outdated = claims
        .iter()
        .filter(|(_, claim)| !service.allows(claim.slot.slot, &claim.revision) && !claim.leaving)
        .peekable();
    match outdated.peek() {
        _ if !service.running || service.rollout.previous.is_none() => SiteStage::Idle,
        _ if tally.failed > 0 => SiteStage::Failed(rollout.describe_failure(tally, true)),
        _ if hook.is_some_and(|result| result.outcome != Outcome::Succeeded) => {
            SiteStage::Failed("its pre_deploy hook failed".to_owned())
        }
        _ if claims
            .iter()
            .any(|(_, claim)| is_new(claim) && !is_proven(claim)) =>
        {
            SiteStage::Updating
        }
        None if claims.iter().any(|(_, claim)| is_new(claim)) => SiteStage::Proven,
        None if claims.is_empty() => vacancy(key, service, view),
        None => SiteStage::Idle,
        Some(_) => match outdated.all(|(_, claim)| claim.busy) {
            true => SiteStage::Busy,
            false if claims.iter().any(|(_, claim)| is_new(claim)) => SiteStage::Updating,
            false => SiteStage::Waiting,
        },
    }
}

type Site<'a> = (&'a ServiceKey, &'a Service, SiteStage);

/// The update of one template.
struct Update<'a> {
    template: &'a Service,
    sites: Vec<Site<'a>>,
    /// Why it halts, if it does.
    failure: Option<String>,
}

impl<'a> Update<'a> {
    fn of(key: &ServiceKey, template: &'a Service, view: &'a ClusterView) -> Self {
        let instances = view.desired.instances_of(key);
        let sites = Vec::from_iter(
            instances.map(|(key, service)| (key, service, stage(key, service, view))),
        );
        let failure = failure(template, &sites, view);
        Self {
            template,
            sites,
            failure,
        }
    }

    /// The failure action.
    fn halt(&self, reason: String, view: &ClusterView) -> Option<RolloutChange> {
        let goes_back = match self.template.update().failure_action {
            FailureAction::Continue => return None,
            FailureAction::Rollback => true,
            FailureAction::Pause => {
                let mut reached = self
                    .sites
                    .iter()
                    .filter(|(_, service, _)| is_underway(service));
                self.template.rollout.unattended
                    && reached.all(|(key, service, _)| {
                        Rollout::of(key, service, &view.cluster).goes_back_by_default()
                    })
            }
        };
        let reason = Some(reason);
        Some(if goes_back && !self.template.rollout.is_rollback {
            RolloutChange::Rollback { reason }
        } else {
            RolloutChange::Pause { reason }
        })
    }
}

/// The namespaces of the sites at which one of these updates is in one of these stages.
fn sites_in<'a>(updates: &[&Update<'a>], stages: &[SiteStage]) -> BTreeSet<&'a str> {
    let sites = updates.iter().flat_map(|update| &update.sites);
    sites
        .filter(|(.., stage)| stages.contains(stage))
        .map(|(key, ..)| key.namespace())
        .collect()
}

/// The state of all paced updates.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Pace {
    /// The revision that each node may begin, by service.
    pub(crate) turns: BTreeMap<NodeId, BTreeMap<ServiceKey, String>>,
    /// What is to be written for a template, with the revision and round that it is about.
    pub(crate) outcomes: BTreeMap<ServiceKey, ((String, u32), RolloutChange)>,
}

impl Pace {
    /// `has_heard_all` is false while the leaves may not have found this daemon yet.
    pub(crate) fn of(view: &ClusterView, has_heard_all: bool) -> Self {
        let (mut pace, mut updates) = (Self::default(), BTreeMap::new());
        for (key, service) in view
            .desired
            .services
            .iter()
            .filter(|(key, service)| is_paced(key, service) && !service.rollout.paused)
        {
            match service.is_template() {
                true => updates.extend([(key, Update::of(key, service, view))]),
                false => pace.add_global(key, service, view),
            }
        }
        for (key, update) in &updates {
            let (template, mut failure, mut others) =
                (update.template, update.failure.clone(), Vec::new());
            for companion in companions::of(key, template, &view.desired) {
                let other = updates.get(companion.key);
                if companion.has_halted || other.is_some_and(|other| other.failure.is_some()) {
                    failure.get_or_insert_with(|| companion.describe_failure());
                } else {
                    others.extend(other);
                }
            }
            let change = failure
                .and_then(|reason| update.halt(reason, view))
                .or_else(|| pace.add_template(update, &others, view, has_heard_all));
            let about = (template.revision.clone(), template.rollout.round);
            pace.outcomes
                .extend(change.map(|change| ((*key).clone(), (about, change))));
        }
        pace
    }

    fn give(&mut self, node: NodeId, key: &ServiceKey, service: &Service) {
        self.turns
            .entry(node)
            .or_default()
            .insert(key.clone(), service.revision.clone());
    }

    /// Follows the order of [`Rollout::may_change`], by which the full nodes take their own turns.
    fn add_global(&mut self, key: &ServiceKey, service: &Service, view: &ClusterView) {
        let (cluster, rollout) = (&view.cluster, Rollout::of(key, service, &view.cluster));
        let mut room = rollout.room().unwrap_or(0);
        let mut outdated = cluster.all_claims(key);
        outdated.retain(|(node, claim)| {
            cluster.health(*node).holds_claims()
                && cluster.is_trusted(*node)
                && view
                    .desired
                    .nodes
                    .get(node)
                    .is_none_or(|intent| intent.availability != Availability::Drained)
                && !service.allows(claim.slot.slot, &claim.revision)
                && !rollout.has_failed_to_change(claim)
        });
        outdated.sort_by_key(|(node, claim)| (claim.ready || claim.leaving, *node));
        for (node, claim) in outdated {
            if room > 0 {
                self.give(node, key, service);
                room -= usize::from(!claim.busy);
            }
        }
    }

    /// Gives the turns. Returns the change to write if the update is complete.
    fn add_template(
        &mut self,
        Update {
            template, sites, ..
        }: &Update<'_>,
        companions: &[&Update<'_>],
        view: &ClusterView,
        has_heard_all: bool,
    ) -> Option<RolloutChange> {
        let count = |wanted: SiteStage| sites.iter().filter(|(.., stage)| *stage == wanted).count();
        let untried = sites_in(
            companions,
            &[SiteStage::Vacant, SiteStage::Waiting, SiteStage::Updating],
        );
        let held = sites
            .iter()
            .filter(|(key, _, stage)| {
                *stage == SiteStage::Proven && untried.contains(key.namespace())
            })
            .count();
        let (proven, updating) = (
            count(SiteStage::Proven) - held,
            count(SiteStage::Updating) + held,
        );
        let mut room = proven.max(1).saturating_sub(updating);
        // Companions that have begun at different sites would wait for each other, so one site may always catch up.
        let ahead = sites_in(companions, &[SiteStage::Proven]);
        let awaited = sites.iter().find(|(key, _, stage)| {
            matches!(stage, SiteStage::Waiting | SiteStage::Vacant)
                && ahead.contains(key.namespace())
        });
        let awaited = awaited
            .filter(|_| count(SiteStage::Updating) == 0)
            .map(|(key, ..)| *key);
        // Sites without replicas go first: they are down already, and an update elsewhere would take down a second.
        let down = sites
            .iter()
            .filter(|(.., stage)| matches!(stage, SiteStage::Vacant | SiteStage::Unplaced));
        let serving = sites
            .iter()
            .filter(|(.., stage)| matches!(stage, SiteStage::Waiting | SiteStage::Busy));
        for (key, service, stage) in down.chain(serving) {
            if room > 0 || awaited == Some(*key) {
                view.desired
                    .fleet
                    .tied(&service.spec)
                    .iter()
                    .for_each(|host| self.give(host.id, key, service));
                room = room.saturating_sub(usize::from(matches!(
                    stage,
                    SiteStage::Waiting | SiteStage::Vacant
                )));
            }
        }
        let is_open = updating
            + count(SiteStage::Vacant)
            + count(SiteStage::Waiting)
            + count(SiteStage::Busy)
            > 0
            || template.rollout.canary.is_some();
        (proven > 0
            && !is_open
            && (has_heard_all || count(SiteStage::Away) == 0)
            && view.isolation.is_over())
        .then_some(RolloutChange::Finish)
    }
}

/// The reason to halt, if more sites have failed than the ratio allows. Each resume passes over one more silent site.
fn failure(template: &Service, sites: &[Site<'_>], view: &ClusterView) -> Option<String> {
    let (policy, rollout) = (template.update(), &template.rollout);
    if policy.failure_action == FailureAction::Continue {
        return None;
    }
    let failed = sites.iter().filter_map(|(key, _, stage)| match stage {
        SiteStage::Failed(why) | SiteStage::WentBack(why) => Some((*key, why.as_str())),
        _ => None,
    });
    // A node that is cut off itself cannot blame the others.
    let silent = sites.iter().filter(|(.., stage)| {
        *stage == SiteStage::Stranded && !rollout.is_rollback && view.isolation.is_over()
    });
    let silent = silent
        .skip(rollout.round as usize)
        .map(|(key, ..)| (*key, "it stopped answering while trying the update"));
    let all = Vec::from_iter(failed.chain(silent));
    let (key, why) = all
        .first()
        .filter(|_| all.len() * 1_000 > policy.max_failure_permille as usize * sites.len())?;
    // All sites get this reason, and must not read each other's logs.
    let why = match Phrase::LogEnds.around(why) {
        Some((cause, _)) => format!("{cause}; see `dunlin logs --previous {key}`"),
        None => (*why).to_owned(),
    };
    Some(format!(
        "{} of {} sites failed; at {}: {why}",
        all.len(),
        sites.len(),
        key.site()?
    ))
}
