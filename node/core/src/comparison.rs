//! Compares what users have asked of a service with what runs.
//!
//! The commands that wait, `plan`, `status` and the panel all read this one comparison. It counts replicas, so a wait
//! shows even if the code that decides it gives no reason.

mod gap;
pub(crate) mod ports;
mod sites;
mod tally;

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use dunlin_state::desired::{Outcome, RunResult, Service};
use dunlin_state::model::{
    Claim, Health, Mode, NodeId, NodeRegister, Phase, PortProblem, RunId, ServiceKey, Trial,
};

pub use self::gap::{Gap, Lack};
use self::gap::{Outlook, Reach};
use self::tally::Tally;
use crate::cluster::ClusterView;
use crate::cluster::liveness::NodeHealth;
use crate::placement::{NodeView, matches_constraints};
use crate::planning::explain::Explanation;
use crate::queues;
use crate::services::depend::Gate;
use crate::services::is_restarting;

const MAX_UNHEALTHY: usize = 3;

/// How far a service is from what was asked.
#[derive(Debug, Clone, Default)]
pub struct Comparison {
    pub wanted: u32,
    /// The replicas that get traffic, of any revision.
    pub ready: u32,
    /// Those of them that run their slot's revision.
    pub updated: u32,
    /// Whether all replicas have been ready for as long as the update policy requires.
    pub is_proven: bool,
    /// Whether it is started and wants no replica now.
    pub is_idle: bool,
    /// Whether a replica on trial is still within the time that its health check allows for its start.
    pub is_starting: bool,
    /// When an image for it last made progress, in milliseconds since the Unix epoch.
    pub fetched_at: Option<u64>,
    /// The most telling first.
    pub gaps: Vec<Gap>,
    pub closed_ports: Vec<PortProblem>,
    /// What a user should know although nothing is waited for.
    pub notes: Vec<String>,
}

impl Comparison {
    /// Whether the change is complete, apart from what a user holds back.
    pub fn is_converged(&self) -> bool {
        self.open().next().is_none()
    }

    /// Whether the replicas run as asked, whatever their hooks do.
    pub fn is_settled(&self) -> bool {
        self.gaps.iter().all(|gap| gap.reach() < Reach::Replicas)
    }

    /// What is being waited for, if more is known than the counts say.
    pub fn reason(&self) -> Option<&Gap> {
        let mut open = self.open();
        open.find(|gap| gap.outlook() != Outlook::Halted && !gap.is_vague())
    }

    /// What keeps the change from ending unless a user acts.
    pub fn halted(&self) -> Option<&Gap> {
        self.open().find(|gap| gap.outlook() >= Outlook::Halted)
    }

    /// What keeps replicas from starting unless a user acts.
    pub fn stuck(&self) -> Option<&Gap> {
        self.open().find(|gap| gap.outlook() == Outlook::Stuck)
    }

    /// The gap that says best why the service does not run as asked.
    pub fn obstacle(&self) -> Option<&Gap> {
        self.halted().or(self.reason()).or(self.open().next())
    }

    fn open(&self) -> impl Iterator<Item = &Gap> {
        let gaps = self.gaps.iter();
        gaps.filter(|gap| gap.reach() > Reach::Requested)
    }
}

/// What only the comparing node knows, or what costs too much to compute for every service.
pub(crate) trait Insight {
    fn explain(&self, key: &ServiceKey) -> Option<Rc<Explanation>>;

    /// Whether this node has lost the others while it tried an update of the service.
    fn lacks_witness(&self, _key: &ServiceKey) -> bool {
        false
    }
}

/// A claim, with the name of its node.
type Held<'a> = (&'a str, &'a Claim);

/// Compares services with the claims of the nodes that answer.
pub struct Comparer<'a> {
    view: &'a ClusterView,
    insight: &'a dyn Insight,
    claims: BTreeMap<&'a ServiceKey, Vec<Held<'a>>>,
}

impl<'a> Comparer<'a> {
    /// It knows only the services that `which` selects, and their instances.
    pub(crate) fn new(
        view: &'a ClusterView,
        insight: &'a dyn Insight,
        answering: impl Iterator<Item = &'a NodeRegister>,
        which: impl Fn(&ServiceKey) -> bool,
    ) -> Self {
        let mut claims: BTreeMap<_, Vec<Held<'a>>> = BTreeMap::new();
        for NodeRegister { report, .. } in answering {
            for claim in &report.claims {
                let key = &claim.slot.service;
                if which(key) || key.is_instance() && which(&key.template()) {
                    claims.entry(key).or_default().push((&report.name, claim));
                }
            }
        }
        for all in claims.values_mut() {
            all.sort_by_key(|(node, claim)| (claim.slot.slot, *node));
        }
        Self {
            view,
            insight,
            claims,
        }
    }

    pub fn compare(&self, key: &ServiceKey, service: &Service) -> Comparison {
        let mut found = match service {
            _ if service.is_template() => return sites::sum(self, key, service),
            _ if service.is_job() => self.of_job(key, service),
            _ => self.of_replicas(key, service),
        };
        sites::add_stage(self.view, key, service, &mut found);
        found
    }

    /// How many replicas are wanted, and how many are ready. This skips the search for reasons.
    pub fn count(&self, key: &ServiceKey, service: &Service) -> (u32, u32) {
        if service.is_template() {
            let each = sites::present(self.view, key).map(|(key, one)| self.count(key, one));
            return each.fold((0, 0), |sum, site| (sum.0 + site.0, sum.1 + site.1));
        }
        if service.is_job() {
            return completions(service);
        }
        let ready = Tally::of(service, self.living(key)).ready;
        (
            self.wanted(key, service, || self.insight.explain(key)),
            ready,
        )
    }

    pub(crate) fn living(&self, key: &ServiceKey) -> &[Held<'a>] {
        self.claims.get(key).map_or(&[], Vec::as_slice)
    }

    fn wanted(
        &self,
        key: &ServiceKey,
        service: &Service,
        explained: impl FnOnce() -> Option<Rc<Explanation>>,
    ) -> u32 {
        match service.spec.mode {
            Mode::Global if service.running => {
                explained().map_or(count(self.living(key).len()), |found| found.wanted)
            }
            Mode::Global => 0,
            // No slot of it starts again, so a claim that is gone is not missing.
            Mode::Replicated if is_ended_run(service) => {
                service.wanted_replicas().min(count(self.living(key).len()))
            }
            Mode::Replicated => service.wanted_replicas(),
        }
    }

    fn of_replicas(&self, key: &ServiceKey, service: &Service) -> Comparison {
        let (view, living) = (self.view, self.living(key));
        // Lazy, because it evaluates every node.
        let explained = LazyCell::new(|| self.insight.explain(key));
        let wanted = self.wanted(key, service, || (*explained).clone());
        let (tally, away) = (Tally::of(service, living), away(view, key, service).len());
        let closed_ports = match wanted {
            0 => Vec::new(),
            _ => ports::problems(&view.cluster, key, service),
        };
        let [after, before] = hooks(service);
        // It runs only once all replicas have the revision.
        let after = after.filter(|_| service.rollout.canary.is_none());
        let is_paused = is_concerned_by_pause(view, key, service, living);
        let pause = Gap::of_pause(service).filter(|_| is_paused);
        let mut gaps = Vec::from_iter(untried(service, wanted, away, living));
        gaps.extend(self.insight.lacks_witness(key).then_some(Gap::NoWitness));
        let lack = tally.lack(wanted);
        let runs = gaps.is_empty() && lack.is_none();
        let cause = || explained.as_ref()?.cause.clone();
        gaps.extend(lack.map(|lack| Gap::Replicas(lack, cause())));
        gaps.extend([after, pause, before].into_iter().flatten());
        if runs {
            let unreachable = closed_ports.iter().find(|problem| problem.everywhere);
            gaps.extend(unreachable.cloned().map(Gap::Port));
        } else if let Some(wait) = Gate::of(view).wait(key, service) {
            gaps.extend(wait.in_vain.then_some(Gap::Dependency(wait.text)));
        } else {
            let why = explained.as_ref().and_then(|one| one.unstartable.clone());
            gaps.extend(why.map(Gap::Unstartable));
        }
        gaps.extend(service.rollout.canary.map(|_| Gap::Canary));
        Comparison {
            wanted,
            ready: tally.ready,
            updated: tally.updated,
            is_proven: tally.proven >= wanted,
            is_idle: service.running && wanted == 0 && service.spec.mode == Mode::Replicated,
            is_starting: living.iter().any(|(_, claim)| is_starting(claim)),
            fetched_at: living.iter().filter_map(|(_, one)| one.fetched_at).max(),
            gaps,
            notes: notes(service, living, &closed_ports, away),
            closed_ports,
        }
    }

    fn of_job(&self, key: &ServiceKey, service: &Service) -> Comparison {
        let (wanted, done) = completions(service);
        let mut gaps = Vec::new();
        if done < wanted {
            let run = RunId::Revision(service.revision.clone());
            let end = service
                .jobs
                .runs
                .get(&run)
                .and_then(|run| failure(run.result.as_ref()?));
            gaps.extend(end.map(Gap::RunFailed));
            gaps.extend(queues::impossible_gang(key, self.view).map(Gap::Gang));
            let cause = self.insight.explain(key).and_then(|one| one.cause.clone());
            gaps.push(Gap::Run(cause));
        }
        Comparison {
            wanted,
            ready: done,
            updated: done,
            is_proven: done >= wanted,
            is_idle: service.running && wanted == 0,
            gaps,
            ..Comparison::default()
        }
    }
}

/// A crash fails the trial, so a program cannot prolong this by starting again and again.
fn is_starting(claim: &Claim) -> bool {
    claim.phase == Phase::Running
        && claim.health == Some(Health::Starting)
        && claim.trial == Trial::Pending
}

fn is_ended_run(service: &Service) -> bool {
    let run = service.jobs.run.as_ref();
    run.is_some_and(|run| run.result.is_some())
}

fn count(n: usize) -> u32 {
    u32::try_from(n).unwrap_or(u32::MAX)
}

/// The required and the finished completions of a job that runs once for each revision. Other jobs require none.
fn completions(service: &Service) -> (u32, u32) {
    let job = service.spec.job.as_deref().filter(|job| {
        let is_replicated = service.spec.mode == Mode::Replicated;
        service.running && job.schedule.is_none() && !job.manual && is_replicated
    });
    let run = RunId::Revision(service.revision.clone());
    let run = service.jobs.runs.get(&run);
    job.map_or((0, 0), |job| match run {
        Some(run) if run.result.is_some() && service.is_made_up_for() => {
            (job.completions, job.completions)
        }
        run => (job.completions, count(run.map_or(0, |run| run.done.len()))),
    })
}

fn failure(end: &RunResult) -> Option<String> {
    let why = end.reason.as_deref().unwrap_or("no reason was recorded");
    (end.outcome != Outcome::Succeeded).then(|| why.to_owned())
}

/// The post-deploy and the pre-deploy hook, unless they have succeeded. Those of a stopped service do not run.
pub fn hooks(service: &Service) -> [Option<Gap>; 2] {
    let all = [
        ("post-deploy", service.post_hook()),
        ("pre-deploy", service.pre_hook()),
    ];
    all.map(|(which, run)| {
        let state = service.jobs.runs.get(&run.filter(|_| service.running)?);
        match state.and_then(|state| state.result.as_ref()) {
            None => Some(Gap::Hook(which)),
            Some(end) => failure(end).map(|why| Gap::HookFailed(which, why)),
        }
    })
}

/// A pause concerns a site only if it has failed itself, or the pause keeps one of its replicas from changing.
fn is_concerned_by_pause(
    view: &ClusterView,
    key: &ServiceKey,
    service: &Service,
    living: &[Held<'_>],
) -> bool {
    let is_concerned = |claim: &Claim| match service.allows(claim.slot.slot, &claim.revision) {
        true => matches!(claim.trial, Trial::Failed(_)),
        false => claim.ready && !is_restarting(service, claim, &view.desired),
    };
    !key.is_instance() || living.iter().any(|(_, claim)| is_concerned(claim))
}

/// The members that would run a global service if they were not away.
pub(crate) fn away(view: &ClusterView, key: &ServiceKey, service: &Service) -> BTreeSet<NodeId> {
    if service.spec.mode != Mode::Global || !service.running {
        return BTreeSet::new();
    }
    let members = view.roster.members();
    let gone = members.filter(|(node, _)| view.cluster.health(*node) == NodeHealth::Gone);
    let matching = gone.chain(view.remembered()).filter(|(node, entry)| {
        let host = NodeView::conditions(*node, &entry.host, NodeHealth::Gone, &view.desired);
        matches_constraints(&service.spec, key, &host)
    });
    matching.map(|(node, _)| node).collect()
}

/// Why nothing shows that the change works, although no replica is waited for.
fn untried(service: &Service, wanted: u32, away: usize, living: &[Held<'_>]) -> Option<Gap> {
    if wanted == 0 {
        return (away > 0).then_some(Gap::NodesAway);
    }
    let rollout = &service.rollout;
    let is_reached = |(_, claim): &Held<'_>| rollout.reached.contains(&claim.slot.slot);
    let is_tried = rollout.groups.is_empty() || living.iter().any(is_reached);
    (!is_tried).then_some(Gap::CanaryUnplaced)
}

fn notes(
    service: &Service,
    living: &[Held<'_>],
    closed: &[PortProblem],
    away: usize,
) -> Vec<String> {
    let none = service.replicas == 0 && service.spec.mode == Mode::Replicated && !service.wakes();
    let none = none.then(|| "it has no replicas; `dunlin scale` gives it some".to_owned());
    let unwell = living.iter().filter(|(_, claim)| {
        claim.ready && claim.phase == Phase::Running && claim.health == Some(Health::Unhealthy)
    });
    let unwell = unwell.take(MAX_UNHEALTHY).map(|(node, claim)| {
        let why = claim.message.as_deref().unwrap_or("its health check fails");
        format!("slot {} on {node} is unhealthy: {why}", claim.slot.slot)
    });
    let is_updated = |(_, claim): &&Held<'_>| claim.revision == service.revision;
    let (all, updated) = (living.len(), living.iter().filter(is_updated).count());
    let left = all - updated;
    let reach = match (away, service.rollout.canary.is_none()) {
        (0, true) => None,
        (_, true) => Some(format!("{updated} updated, {away} away")),
        (0, false) if service.rollout.groups.is_empty() && left == 0 => {
            Some("its canary has all replicas, and so gets all traffic".to_owned())
        }
        (0, false) if service.rollout.groups.is_empty() => Some(format!(
            "{}; {left} of {all} replicas wait for `dunlin rollout promote`",
            Gap::Canary
        )),
        (_, false) => Some(format!(
            "{updated} updated, {left} wait for `dunlin rollout promote`, {away} away"
        )),
    };
    let notes = none.into_iter().chain(reach).chain(unwell);
    notes.chain(closed.iter().map(PortProblem::line)).collect()
}
