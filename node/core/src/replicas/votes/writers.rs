//! This node's part in keeping the sole writer of shared storage from running twice.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::Now;
use dunlin_state::model::{Acknowledgement, Claim, SlotId};

use super::Effect;
use crate::cluster::ClusterView;
use crate::commitments::lease::{FRESH_MS, Leases};
use crate::services::electorate::{self, Ballot, Guard};

#[derive(Debug, Default)]
pub(in crate::replicas) struct Writers {
    /// The votes that the claimed slots need.
    ballots: BTreeMap<SlotId, Ballot>,
    /// The slots that have run here, and for which this node has not voted for another since. With two hosts, nobody
    /// else can have started them.
    owned: BTreeSet<SlotId>,
    /// The electorate for which `owned` holds.
    stamp: Option<u64>,
    /// Until when a replica that ran without a lease may go on while it gets its first.
    graces: BTreeMap<SlotId, u64>,
    pub(in crate::replicas) acknowledgement: Option<Acknowledgement>,
}

impl Writers {
    pub(super) fn is_idle(&self) -> bool {
        self.ballots.is_empty()
    }

    pub(super) fn poll_timeout(&self) -> Option<u64> {
        self.graces.values().copied().min()
    }

    pub(super) fn ballots(&self) -> &BTreeMap<SlotId, Ballot> {
        &self.ballots
    }

    /// Follows this node's claims and the electorate.
    pub(super) fn review<'c>(
        &mut self,
        claims: impl Iterator<Item = &'c Claim>,
        view: &ClusterView,
        now: Now,
    ) -> Vec<Effect> {
        let stamp = electorate::of(view).map(electorate::stamp);
        if std::mem::replace(&mut self.stamp, stamp) != stamp {
            self.owned.clear();
        }
        let mut before = std::mem::take(&mut self.ballots);
        let mut effects = Vec::new();
        for claim in claims.filter(|claim| !claim.phase.has_ended()) {
            let slot = &claim.slot;
            let service = view.desired.services.get(&slot.service);
            let Some(ballot) = service.and_then(|one| Ballot::of(view, &slot.service, one)) else {
                continue;
            };
            let earlier = before.remove(slot).map(|earlier| earlier.guard);
            if ballot.guard == Guard::Owned {
                self.owned
                    .extend(claim.may_have_run().then(|| slot.clone()));
                let had_deadline = earlier.is_some_and(|guard| guard != Guard::Owned);
                effects.extend(had_deadline.then(|| Effect::Unleased(slot.clone())));
            } else if earlier.is_none_or(|guard| guard == Guard::Owned) {
                self.graces.insert(slot.clone(), now.mono + FRESH_MS);
            }
            self.ballots.insert(slot.clone(), ballot);
        }
        let ended = before
            .into_iter()
            .filter(|(_, ballot)| ballot.guard != Guard::Owned);
        effects.extend(ended.map(|(slot, _)| Effect::Unleased(slot)));
        effects
    }

    /// Has the replicas judged whose grace is over.
    pub(super) fn handle_timeout(&mut self, now: Now) -> impl Iterator<Item = Effect> {
        let over = self
            .graces
            .extract_if(.., move |_, until| *until <= now.mono);
        over.map(|(slot, _)| Effect::Granted(slot))
    }

    /// This node has voted for another.
    pub(super) fn pass(&mut self, slot: &SlotId) {
        self.owned.remove(slot);
    }

    /// Whether the replica goes on without a lease, and so must get no deadline.
    pub(super) fn is_owned(&self, slot: &SlotId) -> bool {
        let ballot = self.ballots.get(slot);
        ballot.is_some_and(|ballot| ballot.guard == Guard::Owned)
    }

    /// Acknowledges an announced change, unless a replica here would still go on without a lease. Returns whether the
    /// report has changed.
    pub(super) fn acknowledge<'c>(
        &mut self,
        mut claims: impl Iterator<Item = &'c Claim>,
        leases: &Leases,
        view: &ClusterView,
        now: Now,
    ) -> bool {
        let announced = electorate::of(view)
            .filter(|known| known.is_changing() && known.hosts.contains(&view.me()));
        let stamp = announced.map(electorate::stamp);
        if stamp == self.acknowledgement.map(|known| known.stamp) {
            return false;
        }
        let is_unfenced = |claim: &Claim| {
            let ballot = self.ballots.get(&claim.slot);
            ballot.is_some_and(|ballot| ballot.guard == Guard::Joining)
                && claim.may_have_run()
                && !leases.is_valid(&claim.slot, now.mono)
        };
        let new = stamp.filter(|_| !claims.any(is_unfenced));
        let new = new.map(|stamp| Acknowledgement {
            stamp,
            at: now.wall,
        });
        std::mem::replace(&mut self.acknowledgement, new) != new
    }

    /// The reason why a replica may not run now, if any. `runs` is whether it is already running.
    pub(in crate::replicas) fn bars(
        &self,
        ballot: &Ballot,
        claim: &Claim,
        runs: bool,
        leases: &Leases,
        now: Now,
    ) -> Option<String> {
        let slot = &claim.slot;
        let has_votes = leases.is_valid(slot, now.mono)
            && (runs || leases.has_votes_of(slot, &ballot.owners, now.mono));
        let goes_on = match ballot.guard {
            Guard::Owned => {
                let is_remembered = self.stamp == Some(ballot.stamp) && self.owned.contains(slot);
                runs || claim.has_begun || is_remembered
            }
            Guard::Joining => runs,
            Guard::Fenced => {
                let known = self.ballots.get(slot);
                let is_new = known.is_none_or(|known| known.guard == Guard::Owned);
                runs && (is_new || self.graces.contains_key(slot))
            }
        };
        (!has_votes && !goes_on).then(|| {
            "it writes to shared storage, and waits for the votes that show that no other host runs it"
                .to_owned()
        })
    }
}
