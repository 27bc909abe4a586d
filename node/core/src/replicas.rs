//! Turns this node's claims into running replicas.
//!
//! Each claim has its own small state machine, [`replica::LocalReplica`]. State that concerns several replicas is in
//! [`surroundings::Shared`]: volumes and their handovers, votes, keys and refused revisions. The [`Reconciler`] owns
//! both. It routes events to the replicas, and re-evaluates a replica whenever an input that affects it has changed.
//!
//! The order of operations keeps the service up: a serving replica is stopped only when it is no longer wanted, when
//! its successor is running and ready, or when its turn in a rolling update has come. A claim's resources stay reserved
//! until its replica has really exited.

mod boot;
mod events;
mod evict;
mod handovers;
mod keys;
mod leftovers;
mod links;
mod outputs;
pub(crate) mod quorum;
mod refusals;
mod replica;
mod shutdown;
mod surroundings;
mod takeovers;
mod volumes;
mod votes;
mod yielding;

use std::collections::BTreeSet;
use std::sync::Arc;

use dunlin_state::Now;
use dunlin_state::desired::Service;
use dunlin_state::model::{
    FailedStart, Mode, NodeId, ServiceKey, ServiceSpec, Slot, SlotId, VolumeId,
};

use crate::cluster::ClusterView;
use crate::commitments::Commitments;
use crate::commitments::lease::Memory;
use crate::io::{Outbox, RuntimeCommand, WorkloadId};
use crate::placement::{Reason, Verdict, judge};
use crate::services::depend::Gate;
use crate::services::rollout::sites::awaits_turn;
use crate::services::rollout::stages::Reverted;
use boot::Boot;
pub(crate) use handovers::Handovers;
use keys::Keys;
use replica::{LocalReplica, Next, REPLACE_SOON_MS};
pub(crate) use replica::{done, forbids_update, is_closed, runs_again, unwanted};
use surroundings::{Shared, Surroundings};
pub(crate) use volumes::Volumes;
use votes::Votes;

/// The changes since the last [`Reconciler::take_changes`].
#[derive(Debug, Default)]
pub(crate) struct Changes {
    /// Whether the reported claims have changed.
    pub(crate) report: bool,
    /// Whether the persisted part of the claims has changed.
    pub(crate) durable: bool,
    /// Whether the list of volumes with data here has changed.
    pub(crate) volumes: bool,
    /// Services of which slots were taken or released.
    pub(crate) held: BTreeSet<ServiceKey>,
    /// Services to re-evaluate because their votes have changed.
    pub(crate) voted: BTreeSet<ServiceKey>,
}

/// Starts, watches and stops the replicas of this node's claims.
#[derive(Debug)]
pub(crate) struct Reconciler {
    me: NodeId,
    pub(crate) commitments: Commitments<LocalReplica>,
    shared: Shared,
    boot: Boot,
    is_leaving: bool,
}

impl Reconciler {
    /// `parts` holds this node's grants as a voter from before its restart.
    pub(crate) fn new(
        (me, token): (NodeId, Option<u64>),
        boot: u64,
        seed: u64,
        parts: Memory,
        now: u64,
    ) -> Self {
        Self {
            me,
            commitments: Commitments::default(),
            shared: Shared::new(
                seed,
                Votes::new((me, token), seed, parts, now),
                Keys::new(me),
            ),
            boot: Boot::new(boot),
            is_leaving: false,
        }
    }

    /// A local replica and its surroundings.
    fn find<'a>(
        &'a mut self,
        slot: &SlotId,
        view: &'a ClusterView,
        now: Now,
        out: &'a mut Outbox,
    ) -> Option<(&'a mut LocalReplica, Surroundings<'a>)> {
        let Commitments {
            claims, evictions, ..
        } = &mut self.commitments;
        let around = Surroundings {
            view,
            now,
            evictions,
            shared: &mut self.shared,
            out,
        };
        Some((claims.get_mut(slot)?, around))
    }

    /// The slots of the replicas that match a predicate.
    fn slots_with(&self, is_such: impl Fn(&LocalReplica) -> bool) -> Vec<SlotId> {
        let claims = self.commitments.claims.iter();
        let found = claims.filter(|(_, replica)| is_such(replica));
        found.map(|(slot, _)| slot.clone()).collect()
    }

    pub(crate) fn holds_lease(&self, now: u64) -> bool {
        self.shared.votes.leases.holds_any(now)
    }

    /// Whether this node has to watch a service.
    pub(crate) fn cares_for(&self, service: &ServiceKey) -> bool {
        let Commitments { evictions, .. } = &self.commitments;
        self.commitments.holds_any(service)
            || evictions.concern(service)
            || self.commitments.kept_of(service).next().is_some()
    }

    pub(crate) fn running(&self, slot: &SlotId) -> Option<WorkloadId> {
        let replica = self.commitments.claims.get(slot)?;
        replica.is_up().then(|| replica.id())
    }

    /// The specification that the slot's running attempt was started with, if known.
    pub(crate) fn running_spec(&self, slot: &SlotId) -> Option<Arc<ServiceSpec>> {
        self.commitments.claims.get(slot)?.spec.clone()
    }

    pub(crate) fn reverted(&self, key: &ServiceKey, service: &Service) -> Reverted {
        let slots = self.commitments.slots_of(key);
        slots
            .filter_map(|slot| {
                Some((
                    slot.slot,
                    self.commitments
                        .claims
                        .get(slot)?
                        .reverts_to(service)?
                        .clone(),
                ))
            })
            .collect()
    }

    /// Whether a replica of the service is proven only once another node answers.
    pub(crate) fn awaits_contact(&self, service: &ServiceKey) -> bool {
        let mut claims = self.commitments.claims.iter();
        claims.any(|(slot, replica)| slot.service == *service && replica.awaits_contact())
    }

    pub(crate) fn contact_proven(&mut self, view: &ClusterView, now: Now, out: &mut Outbox) {
        for slot in self.slots_with(LocalReplica::awaits_contact) {
            if let Some((replica, mut around)) = self.find(&slot, view, now, out) {
                replica.run_due(&mut around);
            }
        }
    }

    /// Whether a replica is moving to this node and is not ready yet.
    pub(crate) fn is_moving(&self) -> bool {
        let mut replicas = self.commitments.claims.values();
        replicas.any(LocalReplica::is_to_move)
    }

    /// Replicas that have left the routes and were not asked to stop yet.
    pub(crate) fn draining(&self) -> impl Iterator<Item = &SlotId> {
        let claims = self.commitments.claims.iter();
        let draining = claims.filter(|(_, replica)| replica.is_draining());
        draining.map(|(slot, _)| slot)
    }

    /// Sets the draining replicas that still have connections.
    pub(crate) fn set_in_use(&mut self, slots: BTreeSet<SlotId>) {
        self.shared.in_use = slots;
    }

    pub(crate) fn volumes(&self) -> &Volumes {
        &self.shared.volumes
    }

    pub(crate) fn volumes_mut(&mut self) -> &mut Volumes {
        &mut self.shared.volumes
    }

    pub(crate) fn handovers(&self) -> &Handovers {
        &self.shared.handovers
    }

    /// The slots of this node that use the volume and may be running.
    pub(crate) fn users_of(&self, volume: &VolumeId) -> Vec<SlotId> {
        self.slots_with(|replica| replica.may_use(volume))
    }

    /// Why this node would not start a revision although it would fit.
    pub(crate) fn refusal(&self, service: &ServiceKey, revision: &str, now: u64) -> Option<Reason> {
        self.shared.refusals.reason(service, revision, now)
    }

    /// The failed starts that this node is backing off from, for its register.
    pub(crate) fn failed_starts(&self) -> Vec<FailedStart> {
        self.shared.refusals.failed_starts()
    }

    /// Adds each claim's latest phase to its history.
    pub(crate) fn note_steps(&mut self, wall: u64) {
        let replicas = self.commitments.claims.values_mut();
        replicas.for_each(|replica| replica.note_step(wall));
    }

    pub(crate) fn take_changes(&mut self) -> Changes {
        let mut changes = std::mem::take(&mut self.shared.changes);
        changes.volumes |= self.shared.volumes.take_changed();
        changes.report |= changes.volumes;
        self.shared.keys.is_dirty |= changes.report;
        changes
    }

    /// Claims a slot that was won, and starts its replica as soon as possible.
    pub(crate) fn take(
        &mut self,
        slot: SlotId,
        epoch: u64,
        moved_from: Option<NodeId>,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) {
        let Some(service) = view.desired.services.get(&slot.service) else {
            return;
        };
        // While the award waited for desired state, that state may have marked the part as done.
        let is_held = self.commitments.claims.contains_key(&slot);
        if is_held || done(slot.slot, service).is_some() {
            return;
        }
        let changes = &mut self.shared.changes;
        changes.report = true;
        changes.durable = true;
        changes.held.insert(slot.service.clone());
        let kept = self.commitments.kept.remove(&slot);
        // An auctioneer that has restarted knows no epoch of a vacant slot. With the id of the attempt that has ended
        // here, the new one would count as ended too.
        let used = kept.as_ref().map_or(0, |id| id.epoch);
        let epoch = epoch.max(used.saturating_add(1));
        let replica = LocalReplica::new(slot.clone(), epoch, service, now.wall, now.mono);
        self.commitments.claims.insert(slot.clone(), replica);
        if let Some((replica, mut around)) = self.find(&slot, view, now, out) {
            replica.begin(moved_from, kept, &mut around);
        }
    }

    /// Re-evaluates all claims of a service after a change.
    pub(crate) fn review(
        &mut self,
        service: &ServiceKey,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) {
        let slots: Vec<SlotId> = self.commitments.slots_of(service).cloned().collect();
        for slot in slots {
            self.review_slot(&slot, view, now, out);
        }
        self.claim_own_slot(service, view, now, out);
        self.claim_surge(service, view, now, out);
        self.sort_out(service, view, out);
    }

    fn review_slot(&mut self, slot: &SlotId, view: &ClusterView, now: Now, out: &mut Outbox) {
        let Some((replica, mut around)) = self.find(slot, view, now, out) else {
            return;
        };
        let mut next = replica.follow(&mut around);
        if next == Next::Nothing
            && let Some(replica) = self.commitments.claims.get(slot)
        {
            let node = || self.commitments.node_view(view, Some(slot));
            let evicted = self.commitments.evictions.of_victim(slot, now.mono);
            let votes = &self.shared.votes;
            let decision = replica.decide(evicted.as_ref(), votes, view, now, node);
            if let Some((replica, mut around)) = self.find(slot, view, now, out) {
                next = replica.carry_out(decision, &mut around);
            }
        }
        self.go_on(slot, next, view, now, out);
    }

    /// Carries out the follow-up of a transition.
    fn go_on(&mut self, slot: &SlotId, next: Next, view: &ClusterView, now: Now, out: &mut Outbox) {
        match next {
            Next::Nothing => {}
            Next::Release => self.release(slot, out),
            Next::Review => {
                self.review_slot(slot, view, now, out);
                if let Some((replica, mut around)) = self.find(slot, view, now, out) {
                    replica.run_due(&mut around);
                }
            }
        }
    }

    /// Gives up a slot that has no running replica.
    fn release(&mut self, slot: &SlotId, out: &mut Outbox) {
        let Some(mut gone) = self.commitments.claims.remove(slot) else {
            return;
        };
        gone.drop_successor(&mut self.shared, out);
        self.shared.timers.set(slot, None);
        let changes = &mut self.shared.changes;
        changes.report = true;
        changes.durable = true;
        changes.held.insert(slot.service.clone());
        self.shared.follow_takeover(slot, None);
        let others = self.commitments.claims.values();
        self.shared.volumes.unreserve(&gone, others);
        if let Some(id) = gone.residue {
            self.keep_residue(id, out);
        }
    }

    /// A daemon service needs no auction: every node that matches claims its own slot.
    fn claim_own_slot(&mut self, key: &ServiceKey, view: &ClusterView, now: Now, out: &mut Outbox) {
        let Some(service) = view.desired.services.get(key) else {
            return;
        };
        let own = service.spec.mode == Mode::Global && !service.is_job() && !service.is_template();
        let wanted = service.running && own && self.is_adopted();
        let slot = Slot::Node(self.me);
        let held = self.commitments.holds(key, slot);
        let is_free = || {
            Gate::of(view).bars(key, service, slot).is_none()
                && !awaits_turn(key, service, slot, view)
        };
        if wanted && !held && is_free() {
            self.claim_by_itself(key, slot, service, view, now, out);
        }
    }

    /// Claims a service's surge slot when a local update needs it.
    fn claim_surge(&mut self, key: &ServiceKey, view: &ClusterView, now: Now, out: &mut Outbox) {
        let service = view.desired.services.get(key);
        let Some(service) = service.filter(|_| self.is_adopted()) else {
            return;
        };
        let Commitments { claims, .. } = &self.commitments;
        let slots = self.commitments.slots_of(key);
        let mine = slots.filter_map(|slot| claims.get(slot));
        let surge = replica::awaited_surge(key, service, mine, view);
        if let Some(slot) = surge.filter(|slot| !self.commitments.holds(key, *slot)) {
            self.claim_by_itself(key, slot, service, view, now, out);
        }
    }

    /// Claims a slot that is not auctioned, if it fits here.
    fn claim_by_itself(
        &mut self,
        key: &ServiceKey,
        slot: Slot,
        service: &Service,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) {
        if view.leaving || self.refusal(key, &service.revision, now.mono).is_some() {
            return;
        }
        match judge(&service.spec, key, &self.commitments.node_view(view, None)) {
            Verdict::Fit { .. } => {
                let epoch = self.boot.next_epoch();
                let service = key.clone();
                self.take(SlotId { service, slot }, epoch, None, view, now, out);
            }
            Verdict::Refused(reasons) => {
                if reasons.contains(&Reason::Busy) {
                    let at = now.mono + REPLACE_SOON_MS;
                    self.shared.revisits.set(key, Some(at));
                }
            }
        }
    }

    /// Handles due timers. Returns the services to re-evaluate.
    pub(crate) fn handle_timeout(
        &mut self,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) -> Vec<ServiceKey> {
        // A replica that is still waiting then sets its next timer.
        let looks = self.shared.looks.take_due(now.mono);
        if self.boot.is_to_ask(now.mono) {
            out.runtime(RuntimeCommand::Adopt);
        }
        for slot in self.shared.timers.take_due(now.mono) {
            if let Some((replica, mut around)) = self.find(&slot, view, now, out) {
                replica.run_due(&mut around);
            }
        }
        let mut revisits = self.shared.revisits.take_due(now.mono);
        revisits.extend(self.commitments.evictions.handle_timeout(now.mono));
        if !revisits.is_empty() {
            self.shared.refusals.forget_ended(now.mono);
        }
        revisits.extend(looks);
        revisits
    }

    /// The next deadline, in milliseconds of the monotonic clock.
    pub(crate) fn poll_timeout(&self) -> Option<u64> {
        let times = [
            self.shared.timers.next(),
            self.shared.revisits.next(),
            self.shared.looks.next(),
            self.boot.poll_timeout(),
            self.commitments.evictions.poll_timeout(),
            self.shared.votes.poll_timeout(),
            self.shared.keys.secrets.poll_timeout(),
            self.shared.handovers.poll_timeout(),
            self.shared.yielding.poll_timeout(),
        ];
        times.into_iter().flatten().min()
    }
}
