//! A replica's context: the state that replicas share, and the sink for the effects of transitions.

use std::collections::BTreeSet;

use dunlin_state::Now;
use dunlin_state::model::{NodeId, ServiceKey, ServiceSpec, SlotId, VolumeId};
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::Changes;
use super::handovers::Handovers;
use super::keys::Keys;
use super::refusals::Refusals;
use super::takeovers::{Group, Takeovers};
use super::volumes::Volumes;
use super::votes::Votes;
use super::yielding::Yielding;
use crate::cluster::ClusterView;
use crate::cluster::volumes::lost_since;
use crate::commitments::Evictions;
use crate::io::{Outbox, RuntimeCommand};
use crate::timers::Timers;

/// State that the replicas of this node share.
#[derive(Debug)]
pub(crate) struct Shared {
    rng: ChaCha8Rng,
    pub(super) timers: Timers<SlotId>,
    /// Services to re-evaluate, for example when a refusal ends.
    pub(super) revisits: Timers<ServiceKey>,
    /// Services to re-evaluate because of leftovers, or because they wait for an engine.
    pub(super) looks: Timers<ServiceKey>,
    pub(super) refusals: Refusals,
    pub(super) volumes: Volumes,
    /// Volumes that are moving to other nodes.
    pub(super) handovers: Handovers,
    /// Volumes of lost nodes that this node is taking over.
    pub(super) takeovers: Takeovers,
    /// Volumes with which this node cannot serve.
    pub(super) yielding: Yielding,
    pub(super) votes: Votes,
    pub(super) keys: Keys,
    /// Draining replicas that still have connections.
    pub(super) in_use: BTreeSet<SlotId>,
    /// Whether claims from before the restart may be started: peers have been heard, or there are none.
    pub(super) gate_open: bool,
    pub(super) changes: Changes,
}

impl Shared {
    pub(super) fn new(seed: u64, votes: Votes, keys: Keys) -> Self {
        Self {
            rng: ChaCha8Rng::seed_from_u64(seed ^ 2),
            timers: Timers::default(),
            revisits: Timers::default(),
            looks: Timers::default(),
            refusals: Refusals::default(),
            volumes: Volumes::default(),
            handovers: Handovers::default(),
            takeovers: Takeovers::default(),
            yielding: Yielding::default(),
            votes,
            keys,
            in_use: BTreeSet::new(),
            gate_open: false,
            changes: Changes::default(),
        }
    }

    pub(super) fn random(&mut self) -> u64 {
        self.rng.next_u64()
    }

    /// Sets the takeover that a slot waits for, and withdraws what no slot waits for any more.
    pub(super) fn follow_takeover(&mut self, slot: &SlotId, group: Option<Group>) {
        let dropped = self.takeovers.follow(slot, group);
        self.volumes.withdraw(dropped);
    }
}

/// The inputs of a replica's transitions, and the sink for their effects.
pub(crate) struct Surroundings<'a> {
    pub(super) view: &'a ClusterView,
    pub(super) now: Now,
    pub(super) evictions: &'a Evictions,
    pub(super) shared: &'a mut Shared,
    pub(super) out: &'a mut Outbox,
}

impl Surroundings<'_> {
    /// Marks the claim as changed, so that it is reported.
    pub(super) fn report(&mut self) {
        self.shared.changes.report = true;
    }

    /// Marks the claim as changed, so that it is reported and saved to disk.
    pub(super) fn save(&mut self) {
        self.report();
        self.shared.changes.durable = true;
    }

    pub(super) fn revisit(&mut self, slot: &SlotId, at: u64) {
        self.shared.revisits.set(&slot.service, Some(at));
    }

    pub(super) fn look(&mut self, slot: &SlotId, at: u64) {
        self.shared.looks.set(&slot.service, Some(at));
    }

    /// Describes a secret or config of a specification that is not available yet, if any.
    pub(super) fn lacks_files(&self, spec: &ServiceSpec, service: &ServiceKey) -> Option<String> {
        let ClusterView { desired, host, .. } = self.view;
        if let Some(label) = spec.needed_labels().find(|label| {
            !desired
                .labels_of(self.view.me(), &host.labels)
                .contains_key(label)
        }) {
            return Some(format!(
                "waits for the label '{label}' of its node, which a variable needs: `dunlin label {} {label}=VALUE`",
                host.name
            ));
        }
        let keys = &self.shared.keys.secrets;
        keys.lacks(spec, service, &self.view.desired, self.now.mono)
            .or_else(|| spec.identity.and_then(|_| self.lacks_identity(service)))
    }

    /// An expired certificate is enough: a site that restarts without its link keeps what works without one.
    fn lacks_identity(&self, service: &ServiceKey) -> Option<String> {
        let subject = crate::secrets::identities::subject(service, &self.view.desired);
        let state = self.shared.keys.identities.get(subject);
        if state.is_some_and(|state| state.version.is_some()) {
            return None;
        }
        let failure = state.and_then(|state| state.failure.as_deref());
        let why = failure
            .map(|failure| format!(": {failure}"))
            .unwrap_or_default();
        Some(format!("waits for the certificate of its identity{why}"))
    }

    /// Advances the takeover of the slot's lost data with local copies by one step. Returns a description of what it
    /// waits for.
    pub(super) fn take_over(&mut self, slot: &SlotId, lost: (&VolumeId, NodeId)) -> String {
        let (view, now) = (self.view, self.now);
        let found = Group::find(&mut self.shared.takeovers, slot, view);
        self.shared.follow_takeover(slot, found.clone().ok());
        let group = match found {
            Ok(group) => group,
            Err(why) => return why,
        };
        let Shared {
            takeovers,
            volumes,
            votes,
            ..
        } = &mut *self.shared;
        let (volume, (_, why)) = (
            lost.0,
            lost_since(&view.cluster, lost.0, &view.name(lost.1)),
        );
        if let Some(other) = group.unleased(votes, now) {
            return format!(
                "waits for the votes of {other}, which fails over with it, since {why}"
            );
        }
        let is_known = volumes.announce(group.generations(), now);
        if !is_known || !group.is_recorded(votes, view, now) {
            return format!(
                "waits until a majority of its voters has recorded that it switches to a copy of volume {volume}, since \
                 {why}"
            );
        }
        takeovers.ask(&group, now, self.out);
        format!("takes the copy of volume {volume}, since {why}")
    }

    pub(super) fn order(&mut self, command: RuntimeCommand) {
        self.out.runtime(command);
    }

    pub(super) fn event(&mut self, slot: &SlotId, warning: bool, text: String) {
        self.out.event(slot, warning, text);
    }
}
