//! Finds out whether this node reaches any other.
//!
//! Membership suspects peers one at a time, and slows down while none answers. In a large cluster, a node that is cut
//! off would need a long time to suspect half of them. So if no message has arrived since a peer became a suspect, this
//! node probes a few other peers. A failed probe of this kind does not make its target a suspect.

use super::{Effect, Entry, Heard, Liveness, NodeHealth, PROBE_TIMEOUT_MS};

/// Nodes that are probed at a time. If half of the cluster is alive, one of them nearly always is.
const CALLED: usize = 5;

#[derive(Debug)]
pub(super) struct RollCall {
    /// A sign of life from this time on ends the call.
    since: u64,
    pub(super) due: u64,
    stage: Stage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    New,
    Asked,
    Unanswered,
}

impl RollCall {
    pub(super) fn new(since: u64, now: u64) -> Self {
        Self {
            since,
            due: now,
            stage: Stage::New,
        }
    }
}

impl Liveness {
    /// Whether no node answers, not even those that count as alive.
    pub fn is_alone(&self) -> bool {
        let call = self.roll_call.as_ref();
        call.is_some_and(|call| call.stage == Stage::Unanswered)
    }

    pub(super) fn call_roll(&mut self, heard: Heard<'_>, now: u64) -> Vec<Effect> {
        let was_alone = self.is_alone();
        let Some(call) = self.roll_call.take_if(|call| call.due <= now) else {
            return Vec::new();
        };
        let mut effects = Vec::new();
        let last = |(node, entry): (&_, &Entry)| heard(*node).unwrap_or(0).max(entry.heard);
        if self.nodes.iter().map(last).all(|at| at < call.since) {
            let nodes = self.nodes.iter();
            let alive = nodes.filter(|(_, entry)| entry.health == NodeHealth::Alive);
            let called = alive.filter_map(|(node, entry)| Some((*node, entry.address?)));
            let probes = called.map(|(node, address)| Effect::Probe { node, address });
            effects.extend(probes.take(CALLED));
        }
        self.roll_call = (!effects.is_empty()).then(|| RollCall {
            since: call.since,
            due: now.saturating_add(PROBE_TIMEOUT_MS),
            stage: match call.stage {
                Stage::New => Stage::Asked,
                Stage::Asked | Stage::Unanswered => Stage::Unanswered,
            },
        });
        effects.extend((self.is_alone() != was_alone).then_some(Effect::AloneChanged));
        effects
    }
}
