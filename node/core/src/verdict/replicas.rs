//! Judges a service by its replicas.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use dunlin_state::desired::Service;
use dunlin_state::model::{
    Amounts, Claim, FailedStart, Health, Level, Mode, NodeId, Phase, ServiceKey, Slot, Trial,
    advice,
};

use super::{Fault, LATER_MS, SOON_MS, rule};
use crate::cluster::liveness::NodeHealth;
use crate::cluster::{ClusterView, volumes};
use crate::comparison::Insight;
use crate::placement::{Reason, Shares, Verdict};
use crate::planning::explain::{
    Explanation, NodeExplanation, Sources, default_message, explain, ready_count,
};
use crate::queues;
use crate::services::depend::Gate;

/// Milliseconds that a replica may take to get a node, and to become ready.
const START_MS: u64 = 60_000;

/// Milliseconds for which a replica that has failed must run before it counts as ready.
const RETRY_MS: u64 = 10_000;

/// Services whose placement is explained in one evaluation. Each explanation reads all claims of all nodes.
pub(super) const MAX_EXPLAINED: usize = 64;

#[derive(Clone, Copy)]
pub(super) struct Replica<'a> {
    pub(super) node: NodeId,
    pub(super) node_name: &'a str,
    pub(super) health: NodeHealth,
    pub(super) claim: &'a Claim,
    /// Whether it has just been restarted and has never proven itself. It may be ready only until its next crash.
    is_retried: bool,
}

impl Replica<'_> {
    fn is_ready(&self) -> bool {
        self.claim.ready && !self.is_retried || self.claim.phase == Phase::Completed
    }

    /// Whether it was in this phase since it was last ready. A new revision begins without a past.
    fn has_been(&self, phase: Phase) -> bool {
        let mut unready = self
            .claim
            .history
            .iter()
            .rev()
            .take_while(|step| self.is_retried || !step.ready);
        self.claim.phase == phase
            || self.claim.trial != Trial::Pending && unready.any(|step| step.phase == phase)
    }

    /// Whether it has not been ready since a crash, perhaps of an earlier revision. A new deploy alone mends nothing.
    fn follows_crash(&self) -> bool {
        let mut unready = self
            .claim
            .history
            .iter()
            .rev()
            .take_while(|step| !step.ready);
        unready.any(|step| matches!(step.phase, Phase::BackOff | Phase::CrashLoop))
    }

    fn is_overdue(&self, wall: u64) -> bool {
        let unready = self
            .claim
            .history
            .iter()
            .rev()
            .take_while(|step| !step.ready);
        let since = unready.last().map_or(self.claim.since, |step| step.at);
        // A new revision may take its time while its image arrives. A replica that was serving elsewhere may not.
        let is_new = self.claim.trial == Trial::Pending;
        let since = since.max(self.claim.fetched_at.filter(|_| is_new).unwrap_or(0));
        // A clock that is far ahead must not hide the fault.
        wall.abs_diff(since) >= START_MS
    }

    fn fault(&self, key: &ServiceKey, level: Level, wall: u64) -> Fault {
        let (claim, node) = (self.claim, self.node_name);
        if self.health == NodeHealth::Suspect {
            let reason = format!("its node {node} misses its probes");
            return Fault::of_service(rule::UNREADY, key, Level::Unknown, reason);
        }
        let has_exited = [Phase::BackOff, Phase::CrashLoop, Phase::Failed]
            .into_iter()
            .any(|phase| self.has_been(phase));
        let exit = claim.last_exit.as_ref().filter(|_| has_exited);
        let has_run = claim.last_exit.is_some() || claim.started_at.is_some();
        let is_oom = exit.is_some_and(|exit| exit.oom);
        let how = is_oom.then(|| "it exceeds its memory limit".to_owned());
        let how = how.or_else(|| claim.message.clone());
        let how = how.or_else(|| Some(format!("exited with code {}", exit?.code)));
        let how = how.or_else(|| default_message(claim)).unwrap_or_default();
        let unready = |level| {
            let reason = format!("its replica on {node} is not ready ({how})");
            Fault::of_service(rule::UNREADY, key, level, reason)
        };
        let mut fault = if self.has_been(Phase::CrashLoop) {
            let what = if has_run {
                "crashes again and again"
            } else {
                "cannot be started"
            };
            let reason = format!("it {what} on node {node}: {how}");
            Fault::of_service(rule::CRASH_LOOP, key, level, reason).after(SOON_MS)
        } else if self.is_overdue(wall) {
            unready(level).after(0)
        } else if has_exited || self.follows_crash() || claim.health == Some(Health::Unhealthy) {
            unready(level).after(START_MS)
        } else {
            return unready(Level::Changing);
        };
        fault.finding.last_lines = exit.map(|exit| exit.last_words.clone()).unwrap_or_default();
        fault.next(match claim.phase {
            _ if is_oom => advice!("raise its memory limit and deploy again"),
            Phase::Failed => advice!(
                "its restart policy does not restart it: fix the cause, then {}",
                Restart(key)
            ),
            _ if !has_run => advice!("read {}", Explain(key)),
            _ => advice!("read {}", Logs(key)),
        })
    }
}

pub(super) struct Replicas<'a> {
    view: &'a ClusterView,
    wall: u64,
    /// With the last claims of lost nodes.
    all: BTreeMap<&'a ServiceKey, Vec<Replica<'a>>>,
    /// At most [`MAX_EXPLAINED`].
    explained: RefCell<BTreeMap<ServiceKey, Rc<Explanation>>>,
}

impl<'a> Replicas<'a> {
    pub(super) fn new(view: &'a ClusterView, wall: u64) -> Self {
        let mut all: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for register in view.cluster.registers() {
            let (node, node_name) = (register.node, register.report.name.as_str());
            let health = view.cluster.health(node);
            for claim in &register.report.claims {
                all.entry(&claim.slot.service).or_default().push(Replica {
                    node,
                    node_name,
                    health,
                    claim,
                    is_retried: matches!(claim.trial, Trial::Failed(_))
                        && claim
                            .started_at
                            .is_some_and(|at| at.abs_diff(wall) < RETRY_MS),
                });
            }
        }
        Self {
            view,
            wall,
            all,
            explained: RefCell::default(),
        }
    }

    /// The replicas on nodes that are not lost.
    pub(super) fn of(&self, key: &ServiceKey) -> impl Iterator<Item = Replica<'a>> {
        let all = self.all.get(key).into_iter().flatten().copied();
        all.filter(|replica| replica.health.holds_claims())
    }

    pub(super) fn serves(&self, key: &ServiceKey) -> bool {
        self.of(key)
            .any(|replica| replica.health == NodeHealth::Alive && replica.is_ready())
    }

    /// Finds what keeps the service from serving its clients in full. `requests` is what the proxies report.
    pub(super) fn outage(
        &self,
        key: &ServiceKey,
        service: &Service,
        requests: Option<Fault>,
    ) -> Option<Fault> {
        let lacking = self.lacking(key, service);
        // A failing replica explains failing requests.
        let is_explained = lacking
            .as_ref()
            .is_some_and(|fault| fault.finding.level <= Level::Degraded);
        let is_worse = |fault: &Fault| !is_explained || fault.finding.level == Level::Down;
        requests
            .filter(|fault| self.serves(key) && is_worse(fault))
            .or(lacking)
    }

    fn lacking(&self, key: &ServiceKey, service: &Service) -> Option<Fault> {
        let wanted = match service.spec.mode {
            _ if service.is_job() || service.is_template() => return None,
            Mode::Replicated => service.wanted_replicas() as usize,
            Mode::Global => self
                .explain(key)
                .map_or(self.of(key).count(), |found| found.wanted as usize),
        };
        let ready = self
            .of(key)
            .filter(|replica| replica.health == NodeHealth::Alive && replica.is_ready());
        let mut slots: BTreeSet<Slot> = service
            .closed_slots()
            .into_iter()
            .map(Slot::Replica)
            .collect();
        slots.extend(ready.map(|replica| replica.claim.slot.slot));
        let ready = slots.len();
        if ready >= wanted {
            return None;
        }
        let level = if ready == 0 {
            Level::Down
        } else {
            Level::Degraded
        };
        let unready = self
            .of(key)
            .filter(|replica| !slots.contains(&replica.claim.slot.slot));
        let mut faults: Vec<Fault> = unready
            .map(|replica| replica.fault(key, level, self.wall))
            .collect();
        slots.extend(self.of(key).map(|replica| replica.claim.slot.slot));
        if slots.len() < wanted && (ready == 0 || !self.has_its_share(key, service)) {
            faults.push(self.vacancy(key, service, &slots, level));
        }
        faults.extend(self.without_majority(key, service, level));
        let mut worst = faults
            .into_iter()
            .min_by_key(|fault| (fault.finding.level, fault.after.is_none(), fault.after))?;
        // The user may have deployed a mend, and has to know why that does not come.
        if let Some(wait) = Gate::of(self.view)
            .wait(key, service)
            .filter(|_| slots.len() >= wanted)
        {
            worst.finding.reason += &format!("; its update {}", wait.text);
        }
        if wanted > 1 {
            worst.finding.reason =
                format!("{}; {}", ready_count(ready, wanted), worst.finding.reason);
        }
        Some(worst)
    }

    /// A replica that waits for votes looks like one that starts, but it cannot start while most voters are lost.
    fn without_majority(&self, key: &ServiceKey, service: &Service, level: Level) -> Option<Fault> {
        let voters = &service.spec.policy.voters;
        let lost = Vec::from_iter(
            voters
                .iter()
                .copied()
                .filter(|voter| self.view.cluster.health(*voter) == NodeHealth::Gone),
        );
        let first = lost.first().filter(|_| {
            lost.len() * 2 >= voters.len()
                && self.of(key).any(|one| one.claim.phase == Phase::Claimed)
        })?;
        let reason = format!(
            "it needs most of its {} voters, and {} of them do not answer",
            voters.len(),
            lost.len()
        );
        let names = Vec::from_iter(lost.iter().map(|voter| self.view.name(*voter)));
        let mut fault = Fault::of_service(rule::UNREADY, key, level, reason)
            .after(START_MS)
            .next(format!("start {}", names.join(" or ")));
        fault.finding.cause = Some(format!("{}/{first}", rule::NODE_LOST));
        Some(fault)
    }

    /// Whether the service lacks only room that it would have to borrow.
    fn has_its_share(&self, key: &ServiceKey, service: &Service) -> bool {
        if !borrows(service) {
            return false;
        }
        let (shares, each) = (Shares::of(self.view), Amounts::of(&service.spec));
        let queue = service.queue(key, &self.view.desired);
        if shares
            .used(queue)
            .plus(each)
            .exceeds(shares.settings(queue).max)
            .is_some()
        {
            return true;
        }
        let is_full = |verdict: &Verdict| matches!(verdict, Verdict::Refused(reasons) if reasons.iter().all(Reason::is_about_shares));
        shares.is_served(queue, each)
            && self
                .explain(key)
                .is_some_and(|found| found.nodes.iter().any(|node| is_full(&node.verdict)))
    }

    fn vacancy(
        &self,
        key: &ServiceKey,
        service: &Service,
        held: &BTreeSet<Slot>,
        level: Level,
    ) -> Fault {
        let fault =
            |level, reason| Fault::of_service(rule::UNREADY, key, level, reason).after(START_MS);
        let found = self.explain(key);
        let mut reason = found.as_ref().and_then(|found| found.cause.clone());
        let nodes = found.as_ref().map_or(&[][..], |found| &found.nodes);
        if let Some(wait) = Gate::of(self.view).wait(key, service) {
            // Its hook needs the data too, so that wait would not end by itself.
            let Some(lack) = lack_of_data(nodes) else {
                let mut needed = service
                    .spec
                    .depends_on
                    .iter()
                    .filter_map(|one| self.view.desired.services.get(&one.service));
                let needs_person = wait.in_vain || needed.any(|other| !other.running);
                let level = if needs_person { level } else { Level::Changing };
                let fault = fault(level, format!("it {}", wait.text));
                let mut jobs = service.spec.depends_on.iter().map(|one| &one.service);
                let services = &self.view.desired.services;
                return match jobs.find(|job| services.get(job).is_some_and(Service::has_failed)) {
                    Some(job) => fault.next(advice!("read {}, then {}", Logs(job), RunJob(job))),
                    None => fault,
                };
            };
            reason = Some(lack.to_string());
        }
        let reason = reason.unwrap_or_else(|| "a replica has no node".to_owned());
        let mut refusals = Vec::new();
        for node in nodes {
            match &node.verdict {
                Verdict::Fit { .. } if held.contains(&Slot::Node(node.node)) => {}
                Verdict::Fit { .. } => return fault(Level::Changing, reason),
                Verdict::Refused(reasons) => refusals.extend(reasons),
            }
        }
        let lost = self.lost_node(key, service, held);
        let of_data = refusals.iter().find(|reason| {
            (lost.is_some() || key.is_instance()) && matches!(reason, Reason::DataElsewhere(_))
        });
        let next = of_data.map_or_else(
            || advice!("{} says what each node lacks", Explain(key)),
            |reason| reason.fix().into(),
        );
        let mut fault = fault(level, reason).next(next);
        fault.recovers_data = of_data.is_some();
        fault.finding.cause = lost.map(|node| format!("{}/{node}", rule::NODE_LOST));
        fault
    }

    /// The lost node that ran a vacant slot, or has its data.
    fn lost_node(
        &self,
        key: &ServiceKey,
        service: &Service,
        held: &BTreeSet<Slot>,
    ) -> Option<NodeId> {
        let cluster = &self.view.cluster;
        let slot = (0..service.wanted_replicas())
            .map(Slot::Replica)
            .find(|slot| !held.contains(slot))?;
        let homes = volumes::lacks(cluster, key, &service.spec, slot, cluster.me());
        let ran = self.all.get(key).into_iter().flatten();
        let ran = ran.filter(|replica| {
            replica.claim.slot.slot == slot && replica.claim.revision == service.revision
        });
        let mut nodes = homes
            .iter()
            .map(|home| home.node)
            .chain(ran.map(|replica| replica.node));
        nodes.find(|node| cluster.health(*node) == NodeHealth::Gone)
    }

    /// Finds a replica that gets traffic although the health check of its image fails.
    pub(super) fn unhealthy(&self, key: &ServiceKey) -> Option<Fault> {
        let replica = self
            .of(key)
            .find(|r| r.claim.ready && r.claim.health == Some(Health::Unhealthy))?;
        let why = replica
            .claim
            .message
            .as_deref()
            .unwrap_or("its health check fails");
        let reason = format!("its replica on {} is unhealthy: {why}", replica.node_name);
        let fault = Fault::of_service(rule::UNHEALTHY, key, Level::Warning, reason);
        Some(
            fault
                .after(LATER_MS)
                .next(advice!("read {}, or correct its `healthcheck`", Logs(key))),
        )
    }
}

impl Insight for Replicas<'_> {
    /// Explains from the registers alone, so that every node gets the same answer.
    fn explain(&self, key: &ServiceKey) -> Option<Rc<Explanation>> {
        let mut known = self.explained.borrow_mut();
        if known.contains_key(key) || known.len() >= MAX_EXPLAINED {
            return known.get(key).cloned();
        }
        let cluster = &self.view.cluster;
        let own_refusal = |revision: &str| {
            let mut failed = cluster.register(cluster.me())?.report.failed_starts.iter();
            let failed =
                failed.find(|start| start.service == *key && start.revision == revision)?;
            Some(Reason::FailedHere {
                reason: failed.reason.clone(),
                retry_s: FailedStart::RETRY_MS / 1_000,
            })
        };
        let sources = Sources {
            cluster,
            desired: &self.view.desired,
            last_round: None,
            pending: Vec::new(),
            queued: (self.view.desired.services.get(key))
                .and_then(|service| service.jobs.run.as_ref())
                .and_then(|_| queues::explain(key, self.view)),
            own_refusal: &own_refusal,
        };
        let found = Rc::new(explain(key, &sources)?);
        known.insert(key.clone(), Rc::clone(&found));
        Some(found)
    }
}

pub(super) fn borrows(service: &Service) -> bool {
    service.is_queued() && service.spec.policy.preemptible
}

/// The level and summary of a running service without findings.
pub(super) fn when_well(service: &Service) -> (Level, String) {
    let text = match service.wanted_replicas() as usize {
        _ if service.is_job() => "a job, which runs and ends".to_owned(),
        _ if service.spec.mode == Mode::Global => {
            "it is ready on every node that can run it".to_owned()
        }
        0 if service.wakes() => "it sleeps until a client connects".to_owned(),
        0 => return (Level::Stopped, "it has no replicas".to_owned()),
        wanted if service.closed_slots().len() == wanted => "it has done its work".to_owned(),
        wanted @ 2.. if borrows(service) => {
            format!("as many of its {wanted} replicas are ready as its queue has room for")
        }
        wanted => ready_count(wanted, wanted),
    };
    (Level::Ok, text)
}

/// The reason, if no node can run the service and its data is why.
fn lack_of_data(nodes: &[NodeExplanation]) -> Option<&Reason> {
    let refusals = nodes.iter().map(|node| match &node.verdict {
        Verdict::Refused(reasons) => Some(reasons),
        Verdict::Fit { .. } => None,
    });
    let mut reasons = refusals.collect::<Option<Vec<_>>>()?.into_iter().flatten();
    reasons.find(|reason| matches!(reason, Reason::DataElsewhere(_)))
}
