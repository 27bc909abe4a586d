//! Tracks which nodes have had which keys, and what a node removal means for them. Pure.
//!
//! Every member has the keys of the hosts' certificates, and admin nodes have the key of the cluster's authority. A
//! removed node keeps its keys, so all of them are replaced. Each certificate records how many removals its creator
//! knew of, and the authority records which nodes have had its key. This does not depend on synchronised clocks.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use dunlin_base::gate::GateAuthority;
use dunlin_state::model::NodeId;
use dunlin_trust::PublicKey;

use super::bundle::Bundle;

/// Let's Encrypt issues five certificates a week for the same name, and allows one more every 34 hours.
const SAME_NAME: u64 = 34 * 3_600;

/// Let's Encrypt allows a burst of 300 orders per account, and one more every 36 seconds. Half of the burst is reserved
/// for new names.
const AT_ONCE: u64 = 150;
const NEXT_ONE: u64 = 40;

/// The cluster's admins and removed nodes, according to the desired state.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Membership {
    /// Nodes with the role `admin`.
    pub admins: BTreeSet<NodeId>,
    /// Nodes that were permanently removed.
    pub removed: BTreeSet<NodeId>,
    /// How often nodes have lost names without a removal; zero unless the cluster is tightened.
    pub narrowings: u32,
}

/// The source of the [`Membership`].
pub trait Members: Send + Sync {
    fn membership(&self) -> Membership;

    fn may_serve(&self, _node: NodeId, _namespace: &str) -> bool {
        true
    }
}

impl Membership {
    /// Whether this node has received the cluster's state yet. Every founded cluster has an admin.
    pub(super) fn is_known(&self) -> bool {
        !self.admins.is_empty()
    }

    pub(super) fn removals(&self) -> u32 {
        u32::try_from(self.removed.len())
            .unwrap_or(u32::MAX)
            .saturating_add(self.narrowings)
    }

    /// Whether the node has all certificates, and the account that can order them again.
    pub(super) fn has_all(&self, node: NodeId) -> bool {
        self.narrowings == 0 || self.admins.contains(&node)
    }

    /// Whether a removed node may have this key.
    pub(super) fn has_lost(&self, bundle: &Bundle) -> bool {
        match &bundle.holders {
            Some(holders) => !holders.is_disjoint(&self.removed),
            None => bundle.removals.is_some_and(|known| known < self.removals()),
        }
    }

    /// Fills in a missing removal count, and adds the current admins to an authority's key holders. Returns
    /// whether the bundle changed.
    pub(super) fn note(&self, bundle: &mut Bundle) -> bool {
        let is_new = bundle.removals.is_none();
        bundle.removals.get_or_insert(self.removals());
        let holders = bundle.holders.as_mut();
        let more = holders.is_some_and(|holders| {
            let before = holders.len();
            holders.extend(&self.admins);
            holders.len() > before
        });
        is_new || more
    }

    /// Picks one of two certificates for a name: the one that fewer removed nodes can have, then the newer.
    pub(super) fn better(&self, known: Option<Bundle>, mut other: Bundle) -> Bundle {
        // Cap the count. Otherwise a node could claim future removals and keep its certificate in use forever.
        other.removals = other.removals.map(|count| count.min(self.removals()));
        let Some(mut known) = known else {
            return other;
        };
        if known.chain == other.chain {
            known.removals = known.removals.max(other.removals);
            known.directory = known.directory.or(other.directory);
            return known;
        }
        let rank = |bundle: &Bundle| (bundle.removals.unwrap_or_default(), bundle.made);
        match (rank(&known), &known.chain) >= (rank(&other), &other.chain) {
            true => known,
            false => other,
        }
    }

    /// Picks one of two authorities: the one that no removed node has, then the later generation, then the older one,
    /// which more devices trust.
    pub(super) fn better_authority(&self, known: Option<Bundle>, other: Bundle) -> Bundle {
        let Some(mut known) = known else {
            return other;
        };
        if known.chain == other.chain {
            // If one record lacks the holders, any member may have had the key.
            known.holders = known.holders.zip(other.holders).map(|(mut all, more)| {
                all.extend(more);
                all
            });
            if known.key.is_empty() {
                known.key = other.key;
            }
            return known;
        }
        let rank = |bundle: &Bundle| {
            let is_safe = !self.has_lost(bundle);
            (is_safe, bundle.generation, Reverse(bundle.made))
        };
        match (rank(&known), &other.chain) >= (rank(&other), &known.chain) {
            true => known,
            false => other,
        }
    }
}

/// When to reorder a public certificate because a removed node has its key: soon after this node learns of the removal,
/// but within the rate limits of Let's Encrypt. `place` is the name's index among all names.
pub(super) fn replaced_from(made: u64, heard: u64, place: usize) -> u64 {
    let place = u64::try_from(place).unwrap_or(u64::MAX);
    let turn = place.saturating_sub(AT_ONCE).saturating_mul(NEXT_ONE);
    heard
        .saturating_add(turn)
        .max(made.saturating_add(SAME_NAME))
}

impl Members for GateAuthority {
    fn may_serve(&self, node: NodeId, namespace: &str) -> bool {
        self.directory.view().trust.may_serve(node, namespace)
    }

    fn membership(&self) -> Membership {
        let Some(gate) = self.gate() else {
            return Membership::default();
        };
        let narrowings =
            u32::try_from(self.directory.view().trust.settings.generation()).unwrap_or(u32::MAX);
        gate.update(|gate| {
            let nodes = |keys: &BTreeSet<PublicKey>| {
                let ids = keys.iter().map(|key| NodeId::from_bytes(key.0));
                ids.collect()
            };
            let known = gate.knowledge();
            Membership {
                admins: nodes(&known.admins),
                removed: nodes(&known.removed_nodes),
                narrowings,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(n: u8) -> NodeId {
        NodeId::from_bytes([n; 32])
    }

    fn cluster(admins: &[u8], removed: &[u8]) -> Membership {
        Membership {
            admins: admins.iter().copied().map(node).collect(),
            removed: removed.iter().copied().map(node).collect(),
            narrowings: 0,
        }
    }

    fn bundle(name: &str, made: u64) -> Bundle {
        Bundle {
            chain: name.to_owned(),
            made,
            ..Bundle::default()
        }
    }

    fn authority(name: &str, made: u64, holders: &[u8]) -> Bundle {
        Bundle {
            holders: Some(holders.iter().copied().map(node).collect()),
            removals: Some(0),
            ..bundle(name, made)
        }
    }

    #[test]
    fn nodes_settle_on_one_authority_and_on_the_newest_certificate() {
        let cluster = cluster(&[1], &[]);
        for (one, other) in [(1, 2), (2, 1)] {
            let [one, other] = [one, other].map(|made| bundle(&made.to_string(), made));
            let newest = cluster.better(Some(one.clone()), other.clone());
            assert_eq!(newest.made, 2);
            assert_eq!(cluster.better_authority(Some(one), other).made, 1);
        }
    }

    // docs/operate/security.md: Removal is final
    // docs/operate/security.md: keys of certificates
    #[test]
    fn what_a_removed_node_had_is_replaced_and_nothing_else() {
        let (before, after) = (cluster(&[1, 2], &[]), cluster(&[1], &[2]));
        let mut old = bundle("old", 7);
        assert!(before.note(&mut old) && !before.note(&mut old));
        assert!(!before.has_lost(&old) && after.has_lost(&old));
        // A removed member can forge any date and any removal count.
        let forged = Bundle {
            removals: Some(u32::MAX),
            ..bundle("forged", u64::MAX)
        };
        let forged = before.better(Some(old), forged);
        assert!(after.has_lost(&forged));
        let new = Bundle {
            removals: Some(1),
            ..bundle("new", 8)
        };
        assert_eq!(after.better(Some(forged), new).chain, "new");

        // Only admin nodes have the authority's key.
        let mut kept = authority("a", 1, &[1]);
        let others = cluster(&[1], &[3, 4]);
        assert!(!others.note(&mut kept) && !others.has_lost(&kept));
        assert!(before.note(&mut kept) && after.has_lost(&kept));
    }

    #[test]
    fn an_authority_that_every_member_had_is_replaced_with_any_of_them() {
        let mut old = bundle("old", 1);
        // Removals from before the first count do not justify making all devices trust a new authority.
        let now = cluster(&[1], &[8, 9]);
        now.note(&mut old);
        assert!(!now.has_lost(&old) && cluster(&[1], &[7, 8, 9]).has_lost(&old));
        // Another node has stored the same authority without its holders.
        let known = authority("old", 1, &[1]);
        assert_eq!(now.better_authority(Some(known), old).holders, None);
    }

    // docs/operate/security.md: keys of certificates
    #[test]
    fn the_next_authority_wins_over_the_one_that_was_lost() {
        let (old, mut new) = (authority("old", 1, &[1, 2]), authority("new", 9, &[1]));
        new.generation = 1;
        for cluster in [cluster(&[1], &[2]), cluster(&[1, 2], &[])] {
            for (one, other) in [(&old, &new), (&new, &old)] {
                let best = cluster.better_authority(Some(one.clone()), other.clone());
                assert_eq!(best.chain, "new", "also where the removal isn't known yet");
            }
        }
        // A thief of the old authority cannot win by claiming a later generation.
        let stolen = Bundle {
            generation: u32::MAX,
            ..old
        };
        let after = cluster(&[1], &[2]);
        assert_eq!(after.better_authority(Some(stolen), new).chain, "new");
    }

    #[test]
    fn after_a_removal_certificates_are_ordered_within_the_limits_of_the_authority() {
        const NOW: u64 = 1_800_000_000;
        let month = NOW - 30 * 86_400;
        assert_eq!(replaced_from(month, NOW, 0), NOW);
        assert_eq!(replaced_from(NOW - 60, NOW, 0), NOW - 60 + SAME_NAME);
        let turns: Vec<u64> = (0..2_000).map(|n| replaced_from(month, NOW, n)).collect();
        // 300 at once, and one every 36 seconds.
        let is_allowed = |(n, at): (usize, &u64)| n as u64 <= 300 + (at - NOW) / 36;
        assert!(turns.iter().enumerate().all(is_allowed));
    }
}
