//! Who makes a certificate. Pure: time and answers are arguments.
//!
//! Nobody is elected. All nodes put each other in the same order for each name, by a hash of both. A node that
//! lacks a certificate asks those before it, and makes it only if none of them has it, makes it now, or could.
//! After a failure the order turns by one, and all wait for as long: so another node tries, and an authority
//! with a rate limit is asked no more often than by one.

use dunlin_state::model::NodeId;
use serde::{Deserialize, Serialize};

/// Nodes that take turns creating a certificate, and nodes asked for one.
pub(super) const TURNS: usize = 3;
const ASKED: usize = 12;

/// Seconds until others are asked again that could make it, and that could not.
const SOON: u64 = 1;
const LATE: u64 = 60;

/// Seconds after failures in a row, the last one from then on. Let's Encrypt allows five failed checks of a name
/// in an hour.
const PAUSES: [u64; 6] = [30, 120, 900, 3_600, 10_800, 21_600];

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct OrderState {
    pub(super) making: bool,
    pub(super) able: bool,
    /// How often it is known to have failed in a row, on any node.
    pub(super) failures: u32,
    /// Seconds until it may be tried again.
    pub(super) pause: u64,
    /// Why it has failed.
    pub(super) reason: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    Make,
    /// Seconds.
    Wait(u64),
}

/// The nodes in the order in which they make a certificate for a name, after so many failures.
pub(super) fn order(name: &str, nodes: impl Iterator<Item = NodeId>, failures: u32) -> Vec<NodeId> {
    let hash = |node: &NodeId| {
        let mut hasher = blake3::Hasher::new_derive_key("dunlin 2026 who makes a certificate");
        hasher.update(name.as_bytes());
        hasher.update(node.as_bytes());
        *hasher.finalize().as_bytes()
    };
    let mut nodes: Vec<NodeId> = nodes.collect();
    nodes.sort_by_cached_key(hash);
    let turning = nodes.len().min(TURNS);
    if let Some(turning @ [_, ..]) = nodes.get_mut(..turning) {
        let by = failures as usize % turning.len();
        turning.rotate_left(by);
    }
    nodes
}

/// The nodes that `me` asks: those before it, and some behind it that may have one from before.
pub(super) fn asked(order: &[NodeId], me: NodeId) -> Vec<NodeId> {
    let others = order.iter().copied().filter(|node| *node != me);
    others.take(ASKED).collect()
}

/// What to do when nobody who was asked has one. `answers` are by node; those that did not answer are absent.
pub(super) fn next(
    order: &[NodeId],
    me: (NodeId, &OrderState),
    answers: &[(NodeId, OrderState)],
) -> Next {
    let all = answers.iter().map(|(_, order_state)| order_state);
    let pause = all
        .clone()
        .chain([me.1])
        .map(|order_state| order_state.pause)
        .max();
    if let Some(pause) = pause.filter(|pause| *pause > 0) {
        return Next::Wait(pause);
    }
    if all.clone().any(|order_state| order_state.making) {
        return Next::Wait(SOON);
    }
    let place = |node: NodeId| order.iter().position(|other| *other == node);
    let before = answers
        .iter()
        .any(|(node, order_state)| order_state.able && place(*node) < place(me.0));
    match (me.1.able, all.clone().any(|order_state| order_state.able)) {
        (true, _) if !before => Next::Make,
        (_, true) => Next::Wait(SOON),
        (_, false) => Next::Wait(LATE),
    }
}

/// Seconds to wait after this many consecutive failures.
pub(super) fn pause(failures: u32) -> u64 {
    let index = (failures.max(1) as usize - 1).min(PAUSES.len() - 1);
    PAUSES[index]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(n: u8) -> NodeId {
        NodeId::from_bytes([n; 32])
    }

    fn able() -> OrderState {
        OrderState {
            able: true,
            ..OrderState::default()
        }
    }

    #[test]
    fn exactly_one_of_those_that_can_makes_it() {
        let nodes: Vec<NodeId> = (1..=5).map(node).collect();
        let order = order("a.org", nodes.iter().copied(), 0);
        // The first cannot: it has no way to the authority.
        let order_state = |node: NodeId| match node == order[0] {
            true => OrderState::default(),
            false => able(),
        };
        let makers = nodes.iter().filter(|me| {
            let others = asked(&order, **me).into_iter();
            let answers: Vec<_> = others.map(|other| (other, order_state(other))).collect();
            next(&order, (**me, &order_state(**me)), &answers) == Next::Make
        });
        assert_eq!(makers.collect::<Vec<_>>(), [&order[1]]);
    }

    #[test]
    fn another_one_tries_after_a_failure_and_all_wait_for_as_long() {
        let nodes = || (1..=5).map(node);
        let (first, then) = (order("a.org", nodes(), 0), order("a.org", nodes(), 1));
        assert_eq!(then[0], first[1]);
        assert_eq!(then[3..], first[3..]);
        assert_eq!(order("a.org", nodes(), 3), first);
        let failed = OrderState {
            failures: 1,
            pause: 30,
            ..able()
        };
        let answers = [(first[0], failed)];
        assert_eq!(next(&then, (then[0], &able()), &answers), Next::Wait(30));
        assert!(pause(1) < pause(2) && pause(99) == 21_600);
    }

    #[test]
    fn a_node_alone_makes_its_own() {
        let order = order("a.org", [node(1)].into_iter(), 7);
        assert_eq!(next(&order, (node(1), &able()), &[]), Next::Make);
        assert!(order == [node(1)] && asked(&order, node(1)).is_empty());
    }
}
