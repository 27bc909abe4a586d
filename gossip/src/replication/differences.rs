//! Notices peers whose desired state stays different from this node's, whatever the cause.

use std::collections::BTreeMap;

use dunlin_state::model::NodeId;

/// A difference counts once all comparisons have shown it for this many milliseconds.
const LASTING_MS: u64 = 120_000;

/// It also needs this many comparisons, since a single one may meet a change on its way.
const LEAST_COMPARISONS: u32 = 8;

/// Milliseconds until a peer that has differed is compared again. Rounds alone reach a far peer too rarely.
const AGAIN_MS: u64 = 10_000;

/// A peer with the same state does not answer, so a difference ends after this many milliseconds without a comparison.
const SILENCE_MS: u64 = 25_000;

/// Outlives connections, which a failing exchange may break again and again.
#[derive(Debug, Default)]
pub(super) struct Differences(BTreeMap<NodeId, Difference>);

/// Times are in monotonic milliseconds.
#[derive(Debug)]
struct Difference {
    since: u64,
    last: u64,
    comparisons: u32,
    ask_at: Option<u64>,
    /// Whether the peer had a document with another identity.
    had_other: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Comparison {
    Same,
    OtherChanges,
    OtherDocument,
}

impl Differences {
    pub(super) fn compared(&mut self, peer: NodeId, found: Comparison, mono: u64) {
        let has_other = found == Comparison::OtherDocument;
        // An adoption has made the two agree, even if new changes are under way by now.
        let has_adopted = !has_other && self.0.get(&peer).is_some_and(|known| known.had_other);
        if found == Comparison::Same || has_adopted {
            self.0.remove(&peer);
            return;
        }
        let difference = self.0.entry(peer).or_insert(Difference {
            since: mono,
            last: mono,
            comparisons: 0,
            ask_at: None,
            had_other: false,
        });
        difference.had_other = has_other;
        difference.last = mono;
        difference.comparisons = difference.comparisons.saturating_add(1);
        difference
            .ask_at
            .get_or_insert(mono.saturating_add(AGAIN_MS));
    }

    /// The peers to compare with now.
    pub(super) fn due(&mut self, mono: u64) -> Vec<NodeId> {
        self.0
            .retain(|_, known| mono < known.last.saturating_add(SILENCE_MS));
        let due = self
            .0
            .iter_mut()
            .filter_map(|(peer, known)| known.ask_at.take_if(|at| *at <= mono).map(|_| *peer));
        due.collect()
    }

    pub(super) fn lasting(&self) -> impl Iterator<Item = NodeId> {
        let lasting = self.0.iter().filter(|(_, known)| {
            known.last - known.since >= LASTING_MS && known.comparisons >= LEAST_COMPARISONS
        });
        lasting.map(|(peer, _)| *peer)
    }
}
