//! The prerequisites that can delay the start of a held slot: votes, files, job outputs, volumes, a responsive
//! container engine, and after a boot its dependencies.
//!
//! The claim stays, reports what it waits for, and is rechecked periodically and whenever an event reports a change. If
//! another node has taken the slot meanwhile, the order of claims decides as usual.

use dunlin_state::Now;
use dunlin_state::desired::Service;
use dunlin_state::model::{NodeId, Phase, RuntimeKind, SlotId};
use dunlin_state::timetable::Timetable;

use super::{LocalReplica, Stage, Surroundings};
use crate::admission::image_refusal;
use crate::cluster::liveness::NodeHealth;
use crate::cluster::{ClusterView, volumes};
use crate::commitments::lease::parts::Fate;
use crate::placement::resolve_runtime;
use crate::replicas::outputs::awaited_jobs;
use crate::replicas::surroundings::Shared;
use crate::replicas::volumes::{Lack, writers};
use crate::replicas::votes::Votes;
use crate::services::depend::awaited_run;
use crate::services::depend::{Gate, State};
use crate::services::electorate::{self, Ballot, Jury};

/// Milliseconds until a slot that may not run is rechecked.
const VOTES_MS: u64 = 500;

/// Milliseconds that a slot waits for its voters to record which data is authoritative.
const CONFIRMATION_PATIENCE_MS: u64 = 10_000;

/// Milliseconds until the message about missing files is refreshed.
const FILES_MS: u64 = 2_000;

/// Milliseconds until a replica rechecks for a job record that other nodes have already acted on. It usually arrives
/// sooner.
const OUTPUTS_MS: u64 = 200;

/// Milliseconds that a replica waits for such a record if it can start without it, because the job's earlier outputs or
/// its failure are known. Desired state is synchronised several times in this period.
const OUTPUTS_PATIENCE_MS: u64 = 5_000;

/// Milliseconds until a replica that waits for a volume is rechecked.
const VOLUMES_MS: u64 = 2_000;

/// Milliseconds until a replica that waits for an engine is rechecked.
const ENGINE_MS: u64 = 5_000;

/// Milliseconds after which another attempt counts as over if it has a part's grant and its node reports no claim to
/// the part. Abandoned attempts are withdrawn sooner than that.
const SILENT_MS: u64 = 15_000;

/// Milliseconds for which a scheduled run waits for the result of a lost node: longer than a reboot takes.
const RESULT_PATIENCE_MS: u64 = 600_000;

const NO_ENGINE: &str =
    "waits for the container engine: neither Docker nor Podman answers on this node";

impl LocalReplica {
    /// Whether the replica cannot start yet. If so, makes it wait and reports why.
    pub(super) fn has_to_wait(&mut self, around: &mut Surroundings<'_>) -> bool {
        self.review_succession(around);
        self.is_barred(around)
            || self.is_forbidden(around)
            || self.awaits_gang(around)
            || self.lacks_files(around)
            || self.lacks_outputs(around.view, around.now)
            || self.lacks_volumes(around)
            || self.lacks_confirmation(around)
            || self.awaits_turn(around)
            || self.awaits_earlier_revision(around)
            || self.waits_for_engine(around)
            || self.awaits_boot_order(around)
    }

    pub(super) fn wait(&mut self, why: &str, at: u64) {
        self.say(why);
        self.stage = Stage::Waiting { at };
    }

    fn is_barred(&mut self, around: &Surroundings<'_>) -> bool {
        let Some(Bar { why, urgent }) = self.bar(&around.shared.votes, around.view, around.now)
        else {
            return false;
        };
        self.waits_for_votes = urgent;
        let why = self
            .succeeded(around.view)
            .filter(|_| urgent)
            .unwrap_or(why);
        self.wait(&why, around.now.mono.saturating_add(VOTES_MS));
        true
    }

    /// Why voters refuse the local data, if another node was about to take over with a copy of it.
    fn succeeded(&self, view: &ClusterView) -> Option<String> {
        let (volume, node) =
            volumes::successor(&view.cluster, self.spec.as_deref()?, &self.claim.slot)?;
        let (other, own) = (view.name(node), view.name(view.me()));
        Some(format!(
            "{other} may have switched to a copy of volume {volume}: wait for it, or use the data here with \
             `dunlin volume promote {volume} --node {own} --force`"
        ))
    }

    /// The node that accepted the deploy may not have known the list of permitted images, or may have ignored it.
    fn is_forbidden(&mut self, around: &Surroundings<'_>) -> bool {
        let why = self
            .spec
            .as_deref()
            .and_then(|spec| image_refusal(&around.view.desired, spec));
        why.inspect(|why| self.wait(why, around.now.mono.saturating_add(FILES_MS)))
            .is_some()
    }

    fn lacks_files(&mut self, around: &Surroundings<'_>) -> bool {
        // A run keeps its revision when its site gets a secret of its own, so it has to look for the new source.
        let may_be_stale = self.waits_for_files && self.claim.slot.service.is_instance();
        if let Some(known) = self
            .spec
            .take_if(|spec| may_be_stale || spec.policy.sealed.is_some())
        {
            self.find_spec(around.view);
            self.spec.get_or_insert(known);
        }
        let Some(spec) = self.spec.clone() else {
            return false;
        };
        let lack = around.lacks_files(&spec, &self.claim.slot.service);
        self.waits_for_files = lack.is_some();
        if let Some(lack) = lack {
            self.wait(&lack, around.now.mono.saturating_add(FILES_MS));
        }
        self.waits_for_files
    }

    /// Whether the first start with this revision must wait for the record of a job's end to arrive. The auctioneer had
    /// that record when it awarded the slot. Later starts never wait.
    fn lacks_outputs(&mut self, view: &ClusterView, now: Now) -> bool {
        if self.given_to.as_ref() == Some(&self.claim.revision) {
            return false;
        }
        let until = *self
            .outputs_until
            .get_or_insert(now.mono.saturating_add(OUTPUTS_PATIENCE_MS));
        let spec = self.spec.clone();
        let lack = spec.as_deref().and_then(|spec| {
            let gate = Gate::of(view);
            awaited_jobs(spec).find_map(|job| {
                let known = view.desired.services.get(&job.service)?;
                let own = view.desired.services.get(&self.claim.slot.service)?;
                // The outputs of another run are no substitute for those of the run that it names.
                let has_outputs = (known.jobs.last_outputs.is_some() || !known.is_job())
                    && awaited_run(&view.desired, own, job).is_none();
                match gate.state_for(own, job) {
                    State::Met => None,
                    State::Waiting(why) => (!has_outputs || now.mono < until).then_some((job, why)),
                    State::Failed(_) if !job.required => None,
                    State::Failed(why) => (now.mono < until).then_some((job, why)),
                }
            })
        });
        let Some((job, why)) = lack else {
            self.given_to = Some(self.claim.revision.clone());
            self.outputs_until = None;
            return false;
        };
        let text = format!("waits for {} {}: {why}", job.service, job.condition);
        self.wait(&text, now.mono.saturating_add(OUTPUTS_MS));
        true
    }

    /// Whether the replica lacks a volume. If it has to leave this node for that, it is re-evaluated at once.
    fn lacks_volumes(&mut self, around: &mut Surroundings<'_>) -> bool {
        let Some(spec) = self.spec.clone() else {
            return false;
        };
        self.reserve_volumes(around);
        let slot = &self.claim.slot;
        let Shared {
            volumes, handovers, ..
        } = &*around.shared;
        let lack = volumes.lack(slot, &spec, handovers, around.view, around.now);
        let lack = lack.or_else(|| {
            let volumes = &mut around.shared.volumes;
            volumes.confirm((slot, &spec), around.view, around.now, around.out)
        });
        self.waits_for_volume = lack.is_some();
        let again = around.now.mono.saturating_add(VOLUMES_MS);
        let (why, at) = match lack {
            None => return false,
            Some(Lack::Wait { why, until }) => (why, until.unwrap_or(again)),
            Some(Lack::Elsewhere(why)) => {
                around.revisit(slot, around.now.mono);
                (why, again)
            }
            Some(Lack::Lost(volume, from)) => {
                // Each vote carries the stamp that its voter has recorded.
                self.waits_for_votes = true;
                (around.take_over(slot, (&volume, from)), again)
            }
        };
        self.wait(&why, at);
        true
    }

    /// Withdraws a takeover with local copies as soon as this node is no longer the one chosen for it.
    fn review_succession(&self, around: &mut Surroundings<'_>) {
        let Some(spec) = self.spec.as_deref().filter(|_| self.waits_for_volume) else {
            return;
        };
        let (slot, view) = (&self.claim.slot, around.view);
        if volumes::inherited(&view.cluster, spec, slot, view.me()).is_none() {
            around.shared.follow_takeover(slot, None);
        }
    }

    /// Whether the slot's data is new or has several versions, and the voters have yet to record which is authoritative.
    /// A voter with a full disk never confirms that, so the wait has a timeout.
    fn lacks_confirmation(&mut self, around: &mut Surroundings<'_>) -> bool {
        let (slot, view, now) = (&self.claim.slot, around.view, around.now);
        let service = view.desired.services.get(&slot.service);
        let Some(spec) = self.spec.clone().filter(|spec| {
            service.is_some_and(Service::is_single)
                && volumes::needs_confirmation(&view.cluster, spec, slot, view.me())
        }) else {
            return false;
        };
        let until = self
            .confirmation_until
            .get_or_insert(now.mono.saturating_add(CONFIRMATION_PATIENCE_MS));
        if *until <= now.mono || around.shared.votes.know_data(slot, &spec, view, now) {
            self.confirmation_until = None;
            return false;
        }
        self.waits_for_votes = true;
        let why = "waits until a majority of its voters has recorded that the data here is current";
        self.wait(why, now.mono.saturating_add(VOTES_MS));
        true
    }

    /// Whether it still waits for local copies to replace its lost data, and may run with them.
    pub(crate) fn may_inherit(&self, votes: &Votes, view: &ClusterView, now: Now) -> bool {
        let SlotId { service, slot } = &self.claim.slot;
        let lacks = |spec| volumes::lacks(&view.cluster, service, spec, *slot, view.me());
        self.spec
            .as_deref()
            .is_some_and(|spec| lacks(spec).is_empty())
            && self.awaits_volume()
            && self.bar(votes, view, now).is_none()
    }

    fn waits_for_engine(&mut self, around: &mut Surroundings<'_>) -> bool {
        if !self.lacks_engine(around.view) {
            self.engineless_since = None;
            return false;
        }
        self.wait_for_engine(around.now);
        let at = around.now.mono.saturating_add(ENGINE_MS);
        self.stage = Stage::Waiting { at };
        around.look(&self.claim.slot, at);
        true
    }

    /// Wakes a replica that waits for votes.
    pub(crate) fn on_votes(&mut self, around: &mut Surroundings<'_>) {
        if self.waits_for_votes && matches!(self.stage, Stage::Waiting { .. }) {
            self.waits_for_votes = false;
            self.wake(around);
        }
    }

    /// A secret or config that it names has just become available or has changed.
    pub(crate) fn on_files(&mut self, around: &mut Surroundings<'_>) {
        self.retry_successor(around);
        // A failed start may have lacked the registry login for its image.
        let lacked = self.waits_for_files || self.permanent_failures > 0;
        if !lacked || !self.wake(around) {
            self.refresh(around.out);
        }
    }

    pub(crate) fn awaits_volume(&self) -> bool {
        self.waits_for_volume && matches!(self.stage, Stage::Waiting { .. })
    }

    /// Whether it needs a container engine, and none answers here.
    pub(crate) fn lacks_engine(&self, view: &ClusterView) -> bool {
        let offered = &view.host.runtimes;
        let docker = "docker".to_owned();
        !offered.contains(&docker)
            && self.spec.as_ref().is_some_and(|spec| {
                resolve_runtime(spec, &[docker, "process".to_owned()]) == Ok(RuntimeKind::Docker)
            })
    }

    pub(super) fn wait_for_engine(&mut self, now: Now) {
        self.engineless_since.get_or_insert(now.mono);
        self.set_dead();
        self.claim.phase = Phase::Claimed;
        self.say(NO_ENGINE);
    }

    /// The reason why it may not run now, if any: its node has halted its data or is cut off, it needs a lease and lacks the votes,
    /// or it is an at-most-once part of a job without a grant.
    pub(super) fn bar(&self, votes: &Votes, view: &ClusterView, now: Now) -> Option<Bar> {
        let slot = &self.claim.slot;
        let service = view.desired.services.get(&slot.service)?;
        let (policy, runs) = (&service.spec.policy, self.may_run());
        let spec = self.spec.as_deref().unwrap_or(&service.spec);
        if let Some((volume, impediment)) = writers::halted(slot, spec, view) {
            let why = impediment.cause.describe(&view.host.name);
            let why = format!("it cannot use volume {volume}: {why}");
            return Some(Bar { why, urgent: true });
        }
        let lease = volumes::fences::lease_of(&view.desired, slot);
        let why = lease.and_then(|lease| {
            let why = votes.leases.bars(&lease, runs, now.mono)?;
            Some(match lease == *slot {
                true => why,
                false => format!("it shares data with {}, and {why}", lease.service),
            })
        });
        let why = why.or_else(|| match service.is_once() && !runs {
            true => waits_for_confirmation(slot, policy.voters.len(), votes, view),
            false => None,
        });
        if let Some(why) = why.or_else(|| self.lacks_electorate(service, votes, view, now)) {
            return Some(Bar { why, urgent: true });
        }
        let why = view.isolation.bars(policy, runs, now.mono)?;
        Some(Bar { why, urgent: false })
    }

    /// Why the cluster's electorate does not let a scheduled run or a sole writer run now.
    fn lacks_electorate(
        &self,
        service: &Service,
        votes: &Votes,
        view: &ClusterView,
        now: Now,
    ) -> Option<String> {
        let slot = &self.claim.slot;
        let runs = self.may_run();
        if let Some(ballot) = Ballot::of(view, &slot.service, service) {
            return votes
                .writers
                .bars(&ballot, &self.claim, runs, &votes.leases, now);
        }
        let needs_votes = service.begins_once() || service.is_sole_writer();
        if !needs_votes || runs || self.claim.may_have_run() || slot.service.is_instance() {
            return None;
        }
        if electorate::is_awaited(view) {
            return Some("waits until the cluster has chosen its voters".to_owned());
        }
        let jury = Jury::of(view, &slot.service, service)?;
        waits_for_confirmation(slot, jury.voters.len(), votes, view)
    }

    /// Why a part of a job that must never start twice can no longer start. Either it has started and its node will not
    /// report the result, or voters have granted it to several nodes that died before starting it.
    pub(super) fn spent(&self, around: &Surroundings<'_>) -> Option<String> {
        let (view, parts) = (around.view, &around.shared.votes.parts);
        let slot = &self.claim.slot;
        let service = view.desired.services.get(&slot.service)?;
        let has_begun = self.claim.may_have_run() || parts.fate(slot) == Some(Fate::Begun);
        if service.begins_once() && has_begun {
            // Its node retries it as often as the job allows.
            let job = service.spec.job.as_ref();
            let is_spent = job.is_some_and(|job| self.failures > job.retries);
            let why = "was interrupted by a restart of its host, and has no retry left";
            return is_spent.then(|| why.to_owned());
        }
        if Jury::of(view, &slot.service, service).is_some_and(|jury| jury.is_dissolved) {
            let why = "may have begun on a host that was released or removed since, and it must never be started twice";
            return Some(why.to_owned());
        }
        let is_over = |by: Option<NodeId>, since: u64| {
            let waited = around.now.mono.saturating_sub(since);
            let is_given_up = |node| {
                !view.cluster.health(node).holds_claims() && is_overdue(service, waited, around.now)
            };
            waited >= SILENT_MS
                && !by.is_some_and(|node| may_report(node, slot, view) && !is_given_up(node))
        };
        let by = match parts.fate(slot)? {
            Fate::Mine => return None,
            Fate::Begun => Some(view.me()),
            _ if !parts.is_unobtainable(slot, is_over) => return None,
            Fate::Taken { by } => by,
            Fate::Open { .. } => {
                let why = "nodes that have failed since hold the votes that it needs, and it must never be started twice";
                return Some(why.to_owned());
            }
        };
        let who = by.map_or_else(|| "a node".to_owned(), |node| view.name(node));
        Some(format!(
            "{who} has started it and does not know how it ended, and it must never be started twice"
        ))
    }
}

/// Why a replica may not run, and whether it has to stop urgently.
pub(crate) struct Bar {
    pub(super) why: String,
    pub(super) urgent: bool,
}

/// Why a part of a job that must never start twice may not start yet.
fn waits_for_confirmation(
    slot: &SlotId,
    voters: usize,
    votes: &Votes,
    view: &ClusterView,
) -> Option<String> {
    let given = match votes.parts.fate(slot) {
        Some(Fate::Mine | Fate::Begun) => return None,
        Some(Fate::Taken { by }) => {
            let who = by.map_or_else(|| "another node".to_owned(), |node| view.name(node));
            return Some(format!(
                "{who} has started it, its result is not known yet, and it must never be started twice"
            ));
        }
        Some(Fate::Open { given }) => given,
        None => 0,
    };
    Some(format!(
        "it must never be started twice, and {given} of {voters} voters have given it to this node"
    ))
}

/// Whether a scheduled run stops waiting for the lost node that has begun it. It must not hold up the next instant.
fn is_overdue(run: &Service, waited: u64, now: Now) -> bool {
    let next = || {
        let schedule = run.spec.job.as_ref()?.schedule.as_ref()?;
        Timetable::of(schedule).ok()?.next_after(run.instant()?)
    };
    run.begins_once() && (waited >= RESULT_PATIENCE_MS || next().is_some_and(|at| at <= now.wall))
}

/// Whether another node holds the slot, or may come back and report how its replica ended.
fn may_report(node: NodeId, slot: &SlotId, view: &ClusterView) -> bool {
    if node == view.me() {
        return false;
    }
    let Some(register) = view.cluster.register(node) else {
        return false;
    };
    let holds = || register.report.claims.iter().any(|c| c.slot == *slot);
    match view.cluster.health(node) {
        NodeHealth::Alive => !view.cluster.is_trusted(node) || holds(),
        NodeHealth::Suspect | NodeHealth::Gone => true,
        NodeHealth::Left => false,
    }
}
