//! Tests which chains stay valid after removals and lowered roles, in every order of events.

use super::*;
use crate::credential::Credential;
use crate::founding::{Founding, issue_admin, issue_admission, issue_node, issue_role};
use crate::keyring::KeyringSecret;
use crate::keys::{ClusterId, SecretKey};

const NOW: Seconds = 1_800_000_000;

fn key(n: u8) -> SecretKey {
    SecretKey::from_seed([n; 32])
}

fn founding() -> Founding {
    Founding::new([1; 32], [2; 32], key(1).public(), NOW)
}

fn root() -> PublicKey {
    founding().root.public()
}

fn founder() -> Credential {
    Credential::new(key(1), founding().admin, &root()).unwrap()
}

fn made_by(admin: &Credential, n: u8) -> Credential {
    let cluster = ClusterId::of(&root());
    let chain = issue_role(cluster, admin, key(n).public(), Role::Admin, NOW);
    Credential::new(key(n), chain, &root()).unwrap()
}

/// An order that lists the certificates of these chains as still valid.
fn order(ends: Ends, of: u8, root: Option<u64>, known: &[&Credential]) -> Order {
    let key = key(of).public();
    let granted = known.iter().flat_map(|credential| {
        let by_key = credential.chain().granted_by(Some(&key));
        let by_root = credential.chain().granted_by(None);
        by_key.chain(by_root.filter(move |_| root.is_some()))
    });
    Order {
        ends,
        counter: 7,
        kept: Some(BTreeSet::new()),
        granted: granted.collect(),
        root,
    }
}

fn is_good(orders: &Orders, chain: &Chain) -> bool {
    orders.against(chain).is_empty()
}

#[test]
fn who_was_let_in_by_removed_admins_goes_on_whatever_the_sequence() {
    let one = founder();
    let two = made_by(&one, 2);
    let three = made_by(&two, 3);
    let all = [&one, &two, &three];
    for sequence in [[1, 2], [2, 1]] {
        let mut orders = Orders::default();
        for removed in sequence {
            orders.insert(
                key(removed).public(),
                order(Ends::Key, removed, Some(1), &all),
            );
        }
        assert!(!is_good(&orders, one.chain()) && !is_good(&orders, two.chain()));
        assert!(is_good(&orders, three.chain()), "{sequence:?}");
        // The remaining admin can appoint others and make keyrings.
        let four = made_by(&three, 4);
        assert!(is_good(&orders, four.chain()));
        let cluster = ClusterId::of(&root());
        let keyring = issue_admission(cluster, &four, KeyringSecret([5; 32]), 2, NOW);
        let node = issue_node(cluster, &keyring, key(9).public(), NOW);
        assert!(node.verify(&root()).is_ok() && is_good(&orders, &node));
    }
}

// docs/operate/security.md: certificates that outlive a removal
#[test]
fn what_a_thief_makes_after_the_removal_is_worth_nothing() {
    let one = founder();
    let two = made_by(&one, 2);
    let mut orders = Orders::default();
    let order = order(Ends::Key, 1, Some(1), &[&one, &two]);
    orders.insert(key(1).public(), order);
    assert!(is_good(&orders, two.chain()));
    let late = made_by(&one, 8);
    assert!(!is_good(&orders, late.chain()));
    assert!(!is_good(&orders, made_by(&late, 9).chain()));
    let by_root = issue_admin(&founding().root, key(8).public(), NOW - 9);
    assert!(!is_good(&orders, &by_root));
    // Members that were offline return with certificates from the founder's keyring.
    let keyring = founding().keyring;
    let member = issue_node(ClusterId::of(&root()), &keyring, key(4).public(), NOW);
    assert!(is_good(&orders, &member));
}

#[test]
fn a_role_ends_with_what_began_before_and_not_with_the_membership() {
    let one = founder();
    let two = made_by(&one, 2);
    let three = made_by(&two, 3);
    let mut orders = Orders::default();
    let lowered = order(Ends::Role(NOW), 2, None, &[&two, &three]);
    orders.insert(key(2).public(), lowered);
    assert!(!is_good(&orders, two.chain()));
    assert!(is_good(&orders, three.chain()), "it was on record");
    assert!(!is_good(&orders, made_by(&two, 4).chain()));
    let cluster = ClusterId::of(&root());
    let node = issue_node(cluster, &founding().keyring, key(2).public(), NOW);
    assert!(is_good(&orders, &node));
    let keyring = issue_admission(cluster, &two, KeyringSecret([5; 32]), 2, NOW);
    let other = issue_node(cluster, &keyring, key(5).public(), NOW);
    assert!(is_good(&orders, &other), "its keyring is the cluster's");
    let again = issue_role(cluster, &one, key(2).public(), Role::Admin, NOW + 1);
    assert!(is_good(&orders, &again));
}

#[test]
fn admins_make_admins_as_long_as_a_chain_has_room_for_their_nodes() {
    let mut last = founder();
    let mut next = 2;
    while last.may_make_admins() {
        last = made_by(&last, next);
        next += 1;
    }
    let cluster = ClusterId::of(&root());
    let keyring = issue_admission(cluster, &last, KeyringSecret([5; 32]), 2, NOW);
    let node = issue_node(cluster, &keyring, key(99).public(), NOW);
    assert!(node.verify(&root()).is_ok());
    assert_eq!(Chain::decode(&node.encode()).unwrap(), node);
    assert!(node.encode().len() <= crate::MAX_CHAIN);
}
