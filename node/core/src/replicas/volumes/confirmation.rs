//! Delays the first use of a new volume until peers have answered.
//!
//! A pause alone proves nothing on a node that is overloaded or whose packets are lost: a peer's reservation of the same
//! volume may still be on its way. An echo that is sent after the pause returns behind what that peer has sent before.

use std::collections::BTreeSet;

use dunlin_state::Now;
use dunlin_state::model::{Cause, Lineage, NodeId, ServiceSpec, SlotId, VolumeId};

use super::{Lack, Volumes};
use crate::cluster::ClusterView;
use crate::io::Outbox;

const MAX_PEERS: usize = 8;
/// Milliseconds until a node goes on without the answers. It outlasts the detection of a lost peer.
const PATIENCE_MS: u64 = 20_000;
const ASK_EVERY_MS: u64 = 1_000;

#[derive(Debug)]
pub(super) struct Confirmation {
    /// The peers that have not answered.
    silent: BTreeSet<NodeId>,
    has_answer: bool,
    first_asked: Option<u64>,
    ask_at: u64,
}

impl Confirmation {
    /// `None` on a node that is alone or cut off, which must still be able to deploy.
    pub(super) fn begin(view: &ClusterView) -> Option<Self> {
        let peers = view.cluster.peers().filter(|(node, known)| {
            *node != view.me() && known.health.holds_claims() && known.register.is_some()
        });
        let mut peers = Vec::from_iter(peers.map(|(node, _)| node));
        peers.sort_by_key(|node| !view.is_alive(*node));
        peers.truncate(MAX_PEERS);
        (!peers.is_empty() && !view.isolation.is_cut_off()).then(|| Self {
            silent: BTreeSet::from_iter(peers),
            has_answer: false,
            first_asked: None,
            ask_at: 0,
        })
    }

    /// A node that has lost all its peers since the reservation is probably the one that is cut off.
    fn is_complete(&self, view: &ClusterView) -> bool {
        self.has_answer && !self.silent.iter().any(|node| view.is_alive(*node))
    }
}

impl Volumes {
    /// Asks the peers about the slot's new volumes, and says why its replica has to wait for them.
    pub(in crate::replicas) fn confirm(
        &mut self,
        (slot, spec): (&SlotId, &ServiceSpec),
        view: &ClusterView,
        now: Now,
        out: &mut Outbox,
    ) -> Option<Lack> {
        let (mut lack, mut asked) = (None, BTreeSet::new());
        for volume in spec.recorded_volumes(slot) {
            let Some(own) = self.own.get_mut(&volume) else {
                continue;
            };
            let is_used = own.held.used;
            own.confirmation
                .take_if(|open| is_used || open.is_complete(view));
            let Some(open) = &mut own.confirmation else {
                continue;
            };
            let first = *open.first_asked.get_or_insert(now.mono);
            if open.ask_at <= now.mono {
                open.ask_at = now.mono.saturating_add(ASK_EVERY_MS);
                asked.extend(open.silent.iter().copied());
            }
            let why = format!("its new volume {volume} waits for an answer from the other nodes");
            let until = Some(open.ask_at);
            lack = Some(Lack::Wait { why, until });
            if first.saturating_add(PATIENCE_MS) <= now.mono {
                let generation = own.held.generation;
                self.reserve_again(volume, generation, view, now);
            }
        }
        out.echo(Vec::from_iter(asked), now.mono);
        lack
    }

    /// The older of two used copies wins. That must be the one which the peers have made meanwhile, and clients have reached.
    fn reserve_again(&mut self, volume: VolumeId, generation: u64, view: &ClusterView, now: Now) {
        let line = Lineage::begin(&volume, view.me(), generation, now.wall, Cause::Create);
        self.insert(volume, (line, false), 0, view);
    }

    /// A peer has answered the echo that was sent at `asked`. Returns whether a volume was waiting for that.
    pub(in crate::replicas) fn note_echo(&mut self, from: NodeId, asked: u64) -> bool {
        let mut was_awaited = false;
        let all = self.own.values_mut();
        for open in all.filter_map(|own| own.confirmation.as_mut()) {
            if open.first_asked.is_some_and(|first| first <= asked) && open.silent.remove(&from) {
                (open.has_answer, was_awaited) = (true, true);
            }
        }
        was_awaited
    }
}
