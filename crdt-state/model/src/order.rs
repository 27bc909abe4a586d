//! Decides which of two claims to one slot wins.
//!
//! Every node uses this order, both for awards and when partitions heal. It is a pure function of the claims, so it
//! needs no coordination.

use std::cmp::{Ordering, Reverse};

use super::{Claim, NodeId, Phase, Slot};

/// The order over claims to the same slot: [`Ordering::Greater`] when `a` wins.
///
/// 1. The higher epoch: the newest award, which is also the one that fenced storage accepts.
/// 2. Running and ready first: healing a partition must not replace a serving replica by one that is not ready yet.
/// 3. The older claim: a long-running replica has state and connections.
/// 4. The smaller hash of node and slot, so that one node does not win all ties.
///
/// The order is total: only claims of the same node can be equal.
pub fn beats(a: (&NodeId, &Claim), b: (&NodeId, &Claim)) -> Ordering {
    let rank = |(node, claim): (&NodeId, &Claim)| {
        let serving = claim.ready && claim.phase == Phase::Running;
        (
            claim.epoch,
            serving,
            Reverse(claim.since),
            Reverse(lot(node, claim)),
        )
    };
    rank(a).cmp(&rank(b))
}

/// Whether `a` keeps the slot and `b` gives it up. This is [`beats`], except that a provisional claim loses to a replica
/// that has served meanwhile. It is a total order only among serving replicas, which is enough to stop all but one.
pub fn prevails(a: (&NodeId, &Claim), b: (&NodeId, &Claim)) -> bool {
    let outlasts = |one: &Claim, other: &Claim| {
        one.ready
            && !one.leaving
            && other.provisional
            && (!one.provisional || one.since < other.since)
    };
    outlasts(a.1, b.1) || !outlasts(b.1, a.1) && beats(a, b).is_gt()
}

/// A pseudo-random tie-breaker for a node and slot, the same on all nodes. The node id breaks hash collisions.
fn lot(node: &NodeId, claim: &Claim) -> ([u8; 32], NodeId) {
    let mut hasher = blake3::Hasher::new_derive_key("dunlin 2025 claim tie");
    hasher.update(node.as_bytes());
    hasher.update(claim.slot.service.to_string().as_bytes());
    match claim.slot.slot {
        Slot::Replica(index) => hasher.update(&[0]).update(&index.to_be_bytes()),
        Slot::Node(of) => hasher.update(&[1]).update(of.as_bytes()),
    };
    (*hasher.finalize().as_bytes(), *node)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::strategy::ValueTree as _;

    use super::*;
    use crate::{Resources, SlotId};

    /// Draws from few values, so that ties occur.
    fn contender() -> impl Strategy<Value = (NodeId, Claim)> {
        let phase = prop_oneof![Just(Phase::Running), Just(Phase::Starting)];
        (0..4_u8, 0..3_u64, phase, any::<bool>(), 0..3_u64).prop_map(
            |(node, epoch, phase, ready, since)| {
                let claim = Claim {
                    slot: SlotId {
                        service: "web".parse().unwrap(),
                        slot: Slot::Replica(0),
                    },
                    epoch,
                    revision: String::new(),
                    container: None,
                    phase,
                    ready,
                    leaving: false,
                    since,
                    resources: Resources::ZERO,
                    host_ports: Vec::new(),
                    endpoints: Vec::new(),
                    restarts: 0,
                    last_exit: None,
                    message: None,
                    workload: None,
                    started_at: None,
                    trial: crate::Trial::default(),
                    moved_from: None,
                    gang: None,
                    expected: None,
                    provisional: false,
                    busy: false,
                    fetched_at: None,
                    history: Vec::new(),
                    health: None,
                    failed_update: None,
                    addresses: Vec::new(),
                    updated_at_restart: None,
                    outputs: crate::Outputs::default(),
                    has_begun: false,
                };
                (NodeId::from_bytes([node; 32]), claim)
            },
        )
    }

    fn order(a: &(NodeId, Claim), b: &(NodeId, Claim)) -> Ordering {
        beats((&a.0, &a.1), (&b.0, &b.1))
    }

    proptest! {
        #[test]
        fn is_antisymmetric_and_total(a in contender(), b in contender()) {
            prop_assert_eq!(order(&a, &b), order(&b, &a).reverse());
            if order(&a, &b) == Ordering::Equal {
                prop_assert_eq!(a.0, b.0, "claims of two nodes never tie");
            }
        }

        #[test]
        fn one_of_two_prevails(mut a in contender(), mut b in contender(), marks: [bool; 2]) {
            prop_assume!(a.0 != b.0);
            [a.1.provisional, b.1.provisional] = marks;
            let wins = prevails((&a.0, &a.1), (&b.0, &b.1));
            prop_assert_ne!(wins, prevails((&b.0, &b.1), (&a.0, &a.1)));
            prop_assert!(wins || marks != [false, true] || !a.1.ready);
        }

        #[test]
        fn is_transitive(a in contender(), b in contender(), c in contender()) {
            if order(&a, &b).is_ge() && order(&b, &c).is_ge() {
                prop_assert!(order(&a, &c).is_ge());
            }
        }

        #[test]
        fn ranks_epoch_then_serving_then_age(a in contender(), b in contender()) {
            let serving = |c: &Claim| c.ready && c.phase == Phase::Running;
            let (x, y) = (&a.1, &b.1);
            if x.epoch != y.epoch {
                prop_assert_eq!(order(&a, &b), x.epoch.cmp(&y.epoch));
            } else if serving(x) != serving(y) {
                prop_assert_eq!(order(&a, &b).is_gt(), serving(x));
            } else if x.since != y.since {
                prop_assert_eq!(order(&a, &b).is_gt(), x.since < y.since);
            }
        }
    }

    #[test]
    fn ties_fall_on_different_nodes_for_different_slots() {
        let mut winners = std::collections::BTreeSet::new();
        let mut runner = proptest::test_runner::TestRunner::deterministic();
        let (_, mut claim) = contender().new_tree(&mut runner).unwrap().current();
        let (a, b) = (NodeId::from_bytes([1; 32]), NodeId::from_bytes([2; 32]));
        for index in 0..64 {
            claim.slot.slot = Slot::Replica(index);
            winners.insert(beats((&a, &claim), (&b, &claim)));
        }
        assert_eq!(winners.len(), 2, "both nodes win some slots");
    }
}
