//! Decides which node obtains a certificate. Pure: time and replies are arguments.
//!
//! There is no election. For each name, all nodes compute the same node order from a hash of name and node. A node that
//! lacks a certificate asks the nodes before it, and obtains it only if none of them has it, is obtaining it, or could.
//! After a failure the order rotates by one and all nodes back off for the same time. So another node tries next, and a
//! rate-limited authority gets no more requests than from a single node.

use dunlin_state::model::NodeId;
use serde::{Deserialize, Serialize};

/// Nodes that take turns creating a certificate, and nodes asked for one.
pub(super) const TURNS: usize = 3;
const ASKED: usize = 12;

/// Seconds until the other nodes are asked again: if one of them can obtain the certificate, and if none can.
const SOON: u64 = 1;
const LATE: u64 = 60;

/// Backoff in seconds after consecutive failures; the last value repeats. Let's Encrypt allows five failed validations
/// per name and hour.
const PAUSES: [u64; 6] = [30, 120, 900, 3_600, 10_800, 21_600];

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct OrderState {
    pub(super) making: bool,
    pub(super) able: bool,
    /// The authority from which the node orders. `None` if it has none.
    pub(super) directory: Option<String>,
    /// Known consecutive failures, on any node.
    pub(super) failures: u32,
    /// Seconds until the next attempt is allowed.
    pub(super) pause: u64,
    /// Why the last attempt failed.
    pub(super) reason: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    Make,
    /// Seconds.
    Wait(u64),
}

/// The order in which nodes try to obtain a name's certificate, after `failures` failures.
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

/// The nodes that `me` asks: those before it, and some after it that may have an earlier certificate.
pub(super) fn asked(order: &[NodeId], me: NodeId) -> Vec<NodeId> {
    let others = order.iter().copied().filter(|node| *node != me);
    others.take(ASKED).collect()
}

/// Decides the next step when none of the asked nodes has the certificate. `answers` has no entry for a node that did
/// not answer.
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

/// Whether a certificate from the directory `issuer` must be replaced, because all nodes that can order use other
/// directories. While one node uses it the certificate stays, or nodes with different flags would order in turns for ever.
pub(super) fn is_superseded(
    issuer: Option<&str>,
    is_staging: bool,
    directories: &[Option<&str>],
) -> bool {
    let is_other = |directory: &str| match issuer {
        Some(issuer) => issuer != directory,
        None => is_staging && !directory.contains("staging"),
    };
    !directories.is_empty()
        && directories
            .iter()
            .all(|directory| directory.is_some_and(is_other))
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
        // The first node cannot reach the authority.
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

    #[test]
    fn a_certificate_is_replaced_once_no_node_orders_from_its_authority() {
        let (old, new) = (Some("https://staging/dir"), Some("https://ca/dir"));
        assert!(is_superseded(old, false, &[new, new]));
        for directories in [&[new, old][..], &[new, None], &[]] {
            assert!(!is_superseded(old, true, directories), "{directories:?}");
        }
        // An upgrade replaces only staging certificates.
        assert!(is_superseded(None, true, &[new]));
        assert!(!is_superseded(None, true, &[old]) && !is_superseded(None, false, &[new]));
    }
}
