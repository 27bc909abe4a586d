//! What keeps a slot that this node holds from being started: votes, files, outputs of jobs, volumes, or a
//! container engine that does not answer.
//!
//! The claim stays, says what it waits for, and is looked at again; changes are reported at once. Should
//! somebody else have taken the slot meanwhile, the order of claims decides as always.

use dunlin_state::Now;
use dunlin_state::desired::Service;
use dunlin_state::model::{NodeId, Phase, RuntimeKind, SlotId, VolumeId};

use super::{LocalReplica, Stage, Surroundings};
use crate::cluster::liveness::NodeHealth;
use crate::cluster::{ClusterView, volumes};
use crate::commitments::lease::parts::Fate;
use crate::placement::resolve_runtime;
use crate::replicas::outputs::awaited_jobs;
use crate::replicas::surroundings::Shared;
use crate::replicas::volumes::Lack;
use crate::replicas::votes::Votes;
use crate::services::depend::{Gate, State};

/// Milliseconds until a slot is looked at again that may not run.
const VOTES_MS: u64 = 500;

/// Milliseconds that a slot waits for its voters to note which data counts.
const CONFIRMATION_PATIENCE_MS: u64 = 10_000;

/// Milliseconds until the words about missing files are looked at again.
const FILES_MS: u64 = 2_000;

/// Milliseconds until a replica looks again whether the record has come that others have acted on;
/// usually it takes less.
const OUTPUTS_MS: u64 = 200;

/// Milliseconds that a replica waits for such a record when it may start without: what its job said
/// earlier is known, or that it has failed. Desired state is compared several times in this time.
const OUTPUTS_PATIENCE_MS: u64 = 5_000;

/// Milliseconds until what waits for a volume is looked at again.
const VOLUMES_MS: u64 = 2_000;

/// Milliseconds until what waits for an engine is looked at again.
const ENGINE_MS: u64 = 5_000;

/// Milliseconds for which another attempt is known to have a part, and its node to know nothing of it,
/// after which that is believed: attempts that came to nothing are taken back in less.
const SILENT_MS: u64 = 15_000;

const NO_ENGINE: &str =
    "waits for the container engine: neither Docker nor Podman answers on this node";

impl LocalReplica {
    /// Whether it cannot be started yet; then it waits and says why.
    pub(super) fn has_to_wait(&mut self, around: &mut Surroundings<'_>) -> bool {
        self.review_succession(around);
        self.is_barred(around)
            || self.lacks_files(around)
            || self.lacks_outputs(around.view, around.now)
            || self.lacks_volumes(around)
            || self.lacks_confirmation(around)
            || self.waits_for_engine(around)
    }

    fn wait(&mut self, why: &str, at: u64) {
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

    /// Why voters do not vote for the data here, if another node was about to go on with a copy of it.
    fn succeeded(&self, view: &ClusterView) -> Option<String> {
        let (volume, node) =
            volumes::successor(&view.cluster, self.spec.as_deref()?, &self.claim.slot)?;
        let (other, own) = (view.name(node), view.name(view.me()));
        Some(format!(
            "{other} may have switched to a copy of volume {volume}: wait for it, or use the data here with \
             `dunlin volume promote {volume} --node {own} --force`"
        ))
    }

    fn lacks_files(&mut self, around: &Surroundings<'_>) -> bool {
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

    /// Whether its first start with this revision waits for the end of a job that others know to be
    /// recorded: who gave the slot away did. Later starts never wait.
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
                let has_outputs = known.jobs.last_outputs.is_some() || !known.is_job();
                match gate.state(&job.service, job.condition) {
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

    /// Whether it lacks a volume. It is looked at again at once if it has to go for that.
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
                // Each vote says what its voter has noted.
                self.waits_for_votes = true;
                (around.take_over(slot, &spec, (&volume, from)), again)
            }
        };
        self.wait(&why, at);
        true
    }

    /// Gives up to go on with copies here as soon as that is not its part any more.
    fn review_succession(&self, around: &mut Surroundings<'_>) {
        let Some(spec) = self.spec.as_deref().filter(|_| self.waits_for_volume) else {
            return;
        };
        let (slot, view) = (&self.claim.slot, around.view);
        if volumes::inherited(&view.cluster, spec, slot, view.me()).is_none() {
            around.shared.volumes.withdraw(self.volumes());
            around.shared.takeovers.forget(self.volumes());
        }
    }

    /// Whether voters have yet to note which data of the slot counts, of which there is more than one. Those of earlier
    /// releases do not say so.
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

    /// Whether a copy of the volume may take the place of lost data for it: nobody else has the votes to write to that.
    pub(crate) fn may_inherit(
        &self,
        volume: &VolumeId,
        votes: &Votes,
        view: &ClusterView,
        now: Now,
    ) -> bool {
        let slot = &self.claim.slot;
        let inherits = self.spec.iter().any(|spec| {
            let lacks = volumes::lacks(&view.cluster, &slot.service, spec, slot.slot, view.me());
            let mut named = spec.volumes.iter().filter_map(|mount| mount.pinning(slot));
            lacks.is_empty() && named.any(|named| named == *volume)
        });
        inherits && self.awaits_volume() && self.bar(votes, view, now).is_none()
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

    /// Votes that it waits for may have come.
    pub(crate) fn on_votes(&mut self, around: &mut Surroundings<'_>) {
        if self.waits_for_votes && matches!(self.stage, Stage::Waiting { .. }) {
            self.waits_for_votes = false;
            self.wake(around);
        }
    }

    /// A secret or config that it names can be had since now, or has changed.
    pub(crate) fn on_files(&mut self, around: &mut Surroundings<'_>) {
        self.retry_successor(around);
        // What could not be started may have lacked the login for its image.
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

    /// Why it may not run now, if anything forbids it: its node is cut off, or it lacks the votes that what
    /// must never run twice needs, or that a part of a job needs which must never be begun twice.
    pub(super) fn bar(&self, votes: &Votes, view: &ClusterView, now: Now) -> Option<Bar> {
        let slot = &self.claim.slot;
        let service = view.desired.services.get(&slot.service)?;
        let (policy, runs) = (&service.spec.policy, self.may_run());
        let why = if service.is_single() {
            votes.leases.bars(slot, runs, now.mono)
        } else if service.is_once() && !runs {
            waits_for_confirmation(slot, policy.voters.len(), votes, view)
        } else {
            None
        };
        if let Some(why) = why {
            return Some(Bar { why, urgent: true });
        }
        let why = view.isolation.bars(policy, runs, now.mono)?;
        Some(Bar { why, urgent: false })
    }

    /// Why a part of a job that must never be begun twice cannot be begun any more: it was, and the node that
    /// did it will not report how it ended; or voters have given it to several who have died before they
    /// could begin it.
    pub(super) fn spent(&self, around: &Surroundings<'_>) -> Option<String> {
        let (view, parts) = (around.view, &around.shared.votes.parts);
        let slot = &self.claim.slot;
        let is_over = |by: Option<NodeId>, since: u64| {
            let waits = around.now.mono.saturating_sub(since) < SILENT_MS;
            !waits && !by.is_some_and(|node| may_report(node, slot, view))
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

/// Why a replica may not run, and whether it has to end quickly.
pub(crate) struct Bar {
    pub(super) why: String,
    pub(super) urgent: bool,
}

/// Why a part of a job that must never be begun twice may not be begun yet.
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

/// Whether another node holds the slot, or may come back and say how its replica ended.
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
