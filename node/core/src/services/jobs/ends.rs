//! Records the completion of programs that run once.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::Now;
use dunlin_state::desired::{Command, Ended, Service};
use dunlin_state::model::{Claim, Mode, Phase, RestartCondition, ServiceKey, Slot};

use crate::cluster::{Cluster, ClusterView};
use crate::io::{Outbox, Request};
use crate::services::turns::Turns;

/// Milliseconds for which a completion must be visible before it is recorded: ten times the time for a register to
/// reach every node of a small cluster. A service may just have been started again while an old register still shows
/// its completion.
const SEEN_FOR_MS: u64 = 500;

/// Milliseconds until the record is proposed again. This node may lack the right to write it, and nothing waits for it.
const AGAIN_MS: u64 = 60_000;

#[derive(Debug, Default)]
pub(crate) struct Ends {
    /// Completed slots that are not recorded yet.
    missing: BTreeMap<ServiceKey, BTreeSet<u32>>,
    turns: Turns,
}

impl Ends {
    pub(crate) fn poll_timeout(&self) -> Option<u64> {
        self.turns.poll_timeout()
    }

    pub(crate) fn take_due(&mut self, now: Now) -> Vec<ServiceKey> {
        self.turns.take_due(now)
    }

    /// Proposes recording the completed replicas of a service.
    pub(crate) fn review(
        &mut self,
        key: &ServiceKey,
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) {
        let service = view.desired.services.get(key);
        let service = service.filter(|service| may_end(service));
        let slots = service.map(|service| unrecorded(key, service, &view.cluster));
        let (Some(service), Some(slots)) = (service, slots.filter(|slots| !slots.is_empty()))
        else {
            self.missing.remove(key);
            return self.turns.end(key);
        };
        if self.missing.get(key) != Some(&slots) {
            self.turns.end(key);
            self.missing.insert(key.clone(), slots.clone());
        }
        let (cluster, turns) = (&view.cluster, &mut self.turns);
        if turns.has_come(key, SEEN_FOR_MS, AGAIN_MS, cluster, now) {
            let revision = service.revision.clone();
            out.push(Request::Propose(Command::RecordEnds {
                service: key.clone(),
                ended: Ended { revision, slots },
            }));
        }
    }
}

/// Whether the service's replicas may exit without being restarted. Jobs and global services are not recorded here.
fn may_end(service: &Service) -> bool {
    let restart = &service.spec.restart;
    let ends = restart.condition != RestartCondition::Any || restart.max_attempts.is_some();
    let is_plain = service.spec.job.is_none() && service.jobs.run.is_none();
    ends && is_plain && service.spec.mode == Mode::Replicated && service.running
}

/// Slots that have completed according to all their valid claims.
fn unrecorded(key: &ServiceKey, service: &Service, cluster: &Cluster) -> BTreeSet<u32> {
    let watch = cluster.watch(key);
    if watch.is_some_and(|watch| !watch.has_completed()) {
        return BTreeSet::new();
    }
    let mut slots: BTreeMap<u32, bool> = BTreeMap::new();
    for (node, claim) in cluster.all_claims(key) {
        let Slot::Replica(index) = claim.slot.slot else {
            continue;
        };
        if cluster.health(node).holds_claims() && cluster.is_trusted(node) {
            *slots.entry(index).or_insert(true) &= has_done_its_work(claim, service);
        }
    }
    let wanted = service.wanted_replicas();
    let ended = slots.into_iter().filter(|(index, done)| {
        *done && *index < wanted && !service.has_ended(Slot::Replica(*index))
    });
    ended.map(|(index, _)| index).collect()
}

fn has_done_its_work(claim: &Claim, service: &Service) -> bool {
    claim.phase == Phase::Completed && !claim.leaving && claim.revision == service.revision
}
