//! The changes that clients have asked for, until the engine has answered them.
//!
//! Desired state shows a change only once it is on disk. A change with a precondition therefore waits for those before
//! it; otherwise two of them could both find their precondition met.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use dunlin_api::EventRecord;
use dunlin_base::handle::Proposal;
use dunlin_core::io::Input;
use dunlin_gossip::replication::ProposalId;
use dunlin_state::desired::{Command, Desired, Rejection, RolloutChange};
use tokio::sync::oneshot;

/// Most changes that wait for their turn.
const MAX_QUEUED: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Proposals {
    queued: VecDeque<Proposal>,
    submitted: BTreeMap<ProposalId, Submitted>,
    count: u64,
}

#[derive(Debug)]
struct Submitted {
    reply: oneshot::Sender<Result<bool, Rejection>>,
    events: Vec<EventRecord>,
}

/// The event that names the author of a service's change.
fn event(author: &str, command: &Command) -> Option<EventRecord> {
    let (service, deed) = match command {
        Command::Deploy { service, .. } => (service, "deployed"),
        Command::Scale { service, .. } => (service, "scaled"),
        Command::SetRunning { service, running } => {
            (service, if *running { "started" } else { "stopped" })
        }
        Command::Rollout {
            service,
            change: RolloutChange::Rollback { .. } | RolloutChange::Undo { .. },
            ..
        } => (service, "rolled back"),
        Command::RestartInstance { service } => (service, "restarted"),
        Command::Hold { service, .. } => (service, "held"),
        Command::Release { service } => (service, "released"),
        Command::Remove { service } => (service, "removed"),
        _ => return None,
    };
    Some(EventRecord {
        text: format!("{author} {deed} {service}"),
        service: Some(service.clone()),
        ..EventRecord::default()
    })
}

impl Proposals {
    pub(super) fn push(&mut self, proposal: Proposal) {
        if self.queued.len() < MAX_QUEUED {
            return self.queued.push_back(proposal);
        }
        let waiting = MAX_QUEUED;
        // The caller may have gone.
        let _gone = proposal.reply.send(Err(Rejection::Busy { waiting }));
    }

    /// The next change whose turn has come and whose precondition holds.
    pub(super) fn pop(&mut self, desired: &Desired) -> Option<Input> {
        loop {
            let is_due = |next: &mut Proposal| self.submitted.is_empty() || next.basis.is_empty();
            let next = self.queued.pop_front_if(is_due)?;
            if next.basis.holds(desired) {
                let id = self.new_id();
                let commands = Vec::from(next.commands);
                let events = commands
                    .iter()
                    .filter_map(|command| event(&next.author, command));
                // A deploy also starts and scales its services.
                let mut named = BTreeSet::new();
                let events = events
                    .filter(|event| named.insert(event.service.clone()))
                    .collect();
                self.submitted.insert(
                    id,
                    Submitted {
                        reply: next.reply,
                        events,
                    },
                );
                return Some(Input::Propose {
                    id,
                    commands,
                    author: next.author,
                });
            }
        }
    }

    pub(super) fn expect(&mut self, reply: oneshot::Sender<Result<bool, Rejection>>) -> ProposalId {
        let id = self.new_id();
        self.submitted.insert(
            id,
            Submitted {
                reply,
                events: Vec::new(),
            },
        );
        id
    }

    pub(super) fn new_id(&mut self) -> ProposalId {
        self.count += 1;
        ProposalId(self.count)
    }

    /// Returns the events of a change that has taken effect, without their time.
    pub(super) fn answer(
        &mut self,
        id: ProposalId,
        result: Result<bool, Rejection>,
    ) -> Vec<EventRecord> {
        let Some(Submitted { reply, events }) = self.submitted.remove(&id) else {
            return Vec::new();
        };
        let changed = result == Ok(true);
        // The caller may have gone; the change stands.
        let _gone = reply.send(result);
        if changed { events } else { Vec::new() }
    }
}

#[cfg(test)]
mod tests {
    use dunlin_state::model::ServiceKey;

    use super::*;
    use dunlin_base::handle::Assumed;
    use dunlin_base::handle::Basis;

    /// Queues a change that assumes this revision of `web`. The receiver learns if it is outdated.
    fn push(proposals: &mut Proposals, revision: Option<&str>) -> oneshot::Receiver<ServiceKey> {
        let web = ("default/web".parse().unwrap(), revision.map(str::to_owned));
        let (basis, outdated) = Basis::new(Assumed {
            revisions: BTreeMap::from([web]),
            ..Assumed::default()
        });
        proposals.push(Proposal {
            commands: Default::default(),
            author: String::new(),
            basis,
            reply: oneshot::channel().0,
        });
        outdated
    }

    #[test]
    fn a_precondition_is_checked_after_earlier_changes_are_on_disk() {
        let (mut proposals, desired) = (Proposals::default(), Desired::default());
        let [_, mut wrong, _] =
            [None, Some("1"), None].map(|assumed| push(&mut proposals, assumed));
        let Some(Input::Propose { id, .. }) = proposals.pop(&desired) else {
            panic!("the first change waits for nothing")
        };
        assert!(proposals.pop(&desired).is_none());
        assert!(wrong.try_recv().is_err(), "it was checked too early");
        proposals.answer(id, Ok(true));
        assert!(proposals.pop(&desired).is_some());
        assert_eq!(wrong.try_recv().unwrap().name(), "web");
    }
}
