//! Which nodes are admitted, which are refused, and why.

use super::*;
use crate::chain::ChainError;
use crate::founding::{Founding, issue_admin, issue_admission};
use crate::keyring::KeyringSecret;
use crate::orders::{Ends, Order};
use crate::statement::sign;

const NOW: Seconds = 1_800_000_000;

fn key(n: u8) -> SecretKey {
    SecretKey::from_seed([n; 32])
}

fn founding() -> Founding {
    Founding::new([1; 32], [2; 32], key(3).public(), NOW)
}

fn root() -> PublicKey {
    founding().root.public()
}

fn cluster() -> ClusterId {
    ClusterId::of(&root())
}

fn admin() -> Credential {
    Credential::new(key(3), founding().admin, &root()).unwrap()
}

fn member(n: u8) -> Gatekeeper {
    let keyring = founding().keyring;
    let admission = Admission::Member {
        root: root(),
        chain: issue_node(cluster(), &keyring, key(n).public(), NOW),
        keyring,
    };
    Gatekeeper::new(key(n), cluster(), admission)
}

fn newcomer(n: u8, secret: u8) -> Gatekeeper {
    let admission = Admission::Invited(InviteKey::of(&[secret; 16]));
    Gatekeeper::new(key(n), cluster(), admission)
}

fn invite(role: &str, uses: u32) -> Knowledge {
    let invite = Invite {
        role: role.parse().unwrap(),
        not_after: NOW + 3_600,
        uses,
    };
    Knowledge {
        invites: BTreeMap::from([(InviteKey::of(&[8; 16]).id(), invite)]),
        ..Knowledge::default()
    }
}

/// Connects `dialer` to `listener` and returns the verdict of each.
fn meet(
    dialer: &Gatekeeper,
    listener: &mut Gatekeeper,
    now: Seconds,
) -> (Result<Answered, GateError>, Heard) {
    let (from, to) = (dialer.key.public(), listener.key.public());
    let heard = listener.hear(&dialer.hello(&to), &from, now);
    (dialer.judge(&heard.answer, &to, now), heard)
}

#[test]
fn members_accept_each_other() {
    let (answered, heard) = meet(&member(4), &mut member(5), NOW);
    assert!(matches!(answered, Ok(Answered::Accepted)), "{answered:?}");
    assert_eq!(heard.verdict, Ok(None));
}

#[test]
fn a_newcomer_with_a_ticket_becomes_a_member() {
    let mut listener = member(4);
    listener.set_knowledge(invite("node", 1));
    let dialer = newcomer(9, 8);
    let (answered, heard) = meet(&dialer, &mut listener, NOW);
    let Ok(Answered::Welcomed(welcome)) = answered else {
        panic!("{answered:?}");
    };
    assert_eq!(heard.verdict.unwrap().unwrap().role, Role::Node);
    assert!(welcome.role.is_none());
    let mut dialer = dialer;
    dialer.set_admission(Admission::Member {
        root: welcome.root,
        chain: welcome.node,
        keyring: welcome.keyring,
    });
    assert!(matches!(
        meet(&dialer, &mut member(5), NOW).0,
        Ok(Answered::Accepted)
    ));
    assert!(matches!(
        meet(&member(5), &mut dialer, NOW).0,
        Ok(Answered::Accepted)
    ));
}

fn refused(dialer: &Gatekeeper, listener: &mut Gatekeeper, now: Seconds) -> Refusal {
    let (answered, heard) = meet(dialer, listener, now);
    let Err(GateError::Refused(refusal)) = heard.verdict else {
        panic!("{heard:?}");
    };
    // The dialer gets the reason that the listener logs.
    match answered {
        Err(GateError::RefusedUs(reason)) => assert_eq!(reason, refusal.to_string()),
        Err(GateError::WasRemoved) => assert_eq!(refusal, Refusal::Removed),
        other => panic!("{other:?}"),
    }
    refusal
}

// docs/operate/security.md: token leak
#[test]
fn tickets_that_are_worth_nothing_are_refused_with_the_reason() {
    let mut listener = member(4);
    listener.set_knowledge(invite("node", 1));
    let altered = newcomer(9, 7);
    assert_eq!(
        refused(&altered, &mut listener, NOW),
        Refusal::UnknownTicket
    );
    let late = refused(&newcomer(9, 8), &mut listener, NOW + 3_610);
    assert_eq!(late, Refusal::ExpiredTicket(10));
    let foreign = Gatekeeper::new(
        key(9),
        ClusterId([7; 16]),
        Admission::Invited(InviteKey::of(&[8; 16])),
    );
    assert_eq!(
        refused(&foreign, &mut listener, NOW),
        Refusal::ForeignTicket(ClusterId([7; 16]))
    );
    assert!(meet(&newcomer(9, 8), &mut listener, NOW).0.is_ok());
    assert_eq!(
        refused(&newcomer(10, 8), &mut listener, NOW),
        Refusal::UsedUp(1)
    );
    let again = meet(&newcomer(9, 8), &mut listener, NOW).0;
    assert!(again.is_ok(), "the answer may have been lost: {again:?}");
}

#[test]
fn a_recorded_use_counts_once() {
    let mut listener = member(4);
    listener.set_knowledge(invite("node", 2));
    assert!(meet(&newcomer(9, 8), &mut listener, NOW).0.is_ok());
    let mut known = invite("node", 2);
    let subjects = BTreeSet::from([key(9).public()]);
    known.uses.insert(InviteKey::of(&[8; 16]).id(), subjects);
    listener.set_knowledge(known);
    assert!(meet(&newcomer(10, 8), &mut listener, NOW).0.is_ok());
    assert_eq!(
        refused(&newcomer(11, 8), &mut listener, NOW),
        Refusal::UsedUp(2)
    );
}

// docs/operate/security.md: wrong scope
#[test]
fn only_an_admins_node_makes_operators() {
    let mut listener = member(4);
    listener.set_knowledge(invite("operator:shop", 0));
    assert!(matches!(
        refused(&newcomer(9, 8), &mut listener, NOW),
        Refusal::NotHere(_)
    ));
    let mut founder = member(3);
    founder.set_admin(Some(admin()));
    founder.set_knowledge(invite("operator:shop", 0));
    let Ok(Answered::Welcomed(welcome)) = meet(&newcomer(9, 8), &mut founder, NOW).0 else {
        panic!("not welcome");
    };
    let role = welcome.role.unwrap().verify_at(&root(), NOW).unwrap();
    assert_eq!(role.role(), Some(&"operator:shop".parse().unwrap()));
}

// docs/operate/security.md: outsiders among peers
#[test]
fn outsiders_and_borrowed_certificates_are_refused() {
    let other = Founding::new([9; 32], [2; 32], key(9).public(), NOW);
    let outsider = Gatekeeper::new(
        key(9),
        ClusterId::of(&other.root.public()),
        Admission::Member {
            root: other.root.public(),
            chain: other.node,
            keyring: other.keyring,
        },
    );
    assert!(matches!(
        refused(&outsider, &mut member(4), NOW),
        Refusal::Chain(ChainError::Forged(_))
    ));
    let mut thief = member(9);
    let keyring = founding().keyring;
    thief.set_admission(Admission::Member {
        root: root(),
        chain: issue_node(cluster(), &keyring, key(5).public(), NOW),
        keyring,
    });
    assert_eq!(refused(&thief, &mut member(4), NOW), Refusal::NotItsOwn);
    let dialed = meet(&member(4), &mut thief, NOW).0;
    assert!(matches!(
        dialed,
        Err(GateError::Refused(Refusal::NotItsOwn))
    ));
}

#[test]
fn expired_members_are_refused() {
    let late = NOW + crate::founding::NODE_SECONDS + 1_000;
    let mut renewed = member(4);
    renewed.set_admission(Admission::Member {
        root: root(),
        chain: issue_node(cluster(), &founding().keyring, key(4).public(), late),
        keyring: founding().keyring,
    });
    assert!(matches!(
        refused(&member(5), &mut renewed, late),
        Refusal::Chain(ChainError::Expired { .. })
    ));
}

fn ending(ends: Ends, root: Option<u64>) -> Order {
    Order {
        ends,
        counter: 0,
        kept: None,
        granted: BTreeSet::new(),
        root,
    }
}

fn removed(n: u8) -> Knowledge {
    let removed = key(n).public();
    let context = rights::revocation_key(&removed);
    let order = sign(&admin(), cluster(), &context, b"{}");
    let mut orders = Orders::default();
    orders.insert(removed, ending(Ends::Key, None));
    Knowledge {
        revoked: BTreeMap::from([(removed, order)]),
        orders: Arc::new(orders),
        ..Knowledge::default()
    }
}

#[test]
fn a_removed_node_learns_it_from_the_order_and_from_nothing_else() {
    let mut listener = member(4);
    listener.set_knowledge(removed(9));
    let (answered, heard) = meet(&member(9), &mut listener, NOW);
    assert_eq!(heard.verdict, Err(Refusal::Removed.into()));
    assert!(matches!(answered, Err(GateError::WasRemoved)));
    let lie = Answer::refused(&Refusal::Removed.to_string(), b"no order");
    let answered = member(9).judge(&lie, &key(4).public(), NOW);
    assert!(matches!(answered, Err(GateError::RefusedUs(_))));
    // An order signed by a plain node is invalid.
    let node = Credential::new(
        key(4),
        issue_node(cluster(), &founding().keyring, key(4).public(), NOW),
        &root(),
    );
    let context = rights::revocation_key(&key(9).public());
    let forged = sign(&node.unwrap(), cluster(), &context, b"{}");
    let answered = member(9).judge(&Answer::refused("x", &forged), &key(4).public(), NOW);
    assert!(matches!(answered, Err(GateError::RefusedUs(_))));
}

// docs/operate/security.md: certificates that outlive a removal
#[test]
fn after_a_removal_only_members_on_record_come_back_with_old_certificates() {
    let mut listener = member(4);
    let keyring = issue_admission(cluster(), &admin(), KeyringSecret([6; 32]), 2, NOW);
    listener.set_admission(Admission::Member {
        root: root(),
        chain: issue_node(cluster(), &keyring, key(4).public(), NOW),
        keyring,
    });
    let mut known = removed(9);
    known.members.insert(key(5).public());
    listener.set_knowledge(known);
    let (answered, _) = meet(&member(5), &mut listener, NOW);
    let Ok(Answered::NewKeyring(keyring)) = answered else {
        panic!("{answered:?}");
    };
    assert_eq!(keyring.epoch, 2);
    // The removed member issued this certificate with the key that it still has.
    assert_eq!(refused(&member(10), &mut listener, NOW), Refusal::Outdated);
    // A dialer with a newer keyring than the listener's is accepted.
    assert!(meet(&listener, &mut member(5), NOW).0.is_ok());
}

// docs/operate/security.md: certificates that outlive a removal
#[test]
fn an_order_of_a_removed_admin_needs_a_member_who_stands_by_it() {
    let order = removed(9).revoked.remove(&key(9).public()).unwrap();
    let refusal = Answer::refused("x", &order);
    let mut node = member(9);
    let judged = |node: &Gatekeeper, by: u8| node.judge(&refusal, &key(by).public(), NOW);
    assert!(matches!(judged(&node, 8), Err(GateError::WasRemoved)));
    // The admin who signed the order, key 3, has since been removed.
    let mut known = removed(3);
    known.members.insert(key(4).public());
    node.set_knowledge(known);
    assert!(matches!(judged(&node, 8), Err(GateError::RefusedUs(_))));
    assert!(matches!(judged(&node, 3), Err(GateError::RefusedUs(_))));
    assert!(matches!(judged(&node, 4), Err(GateError::WasRemoved)));
}

// docs/operate/security.md: certificates that outlive a removal
#[test]
fn with_a_lost_root_key_no_host_gets_in() {
    let thief = key(9);
    let root_key = founding().root;
    // The thief issues its own admin certificate and a keyring newer than all others.
    let chain = issue_admin(&root_key, thief.public(), NOW);
    let own = Credential::new(thief, chain, &root()).unwrap();
    let keyring = issue_admission(cluster(), &own, KeyringSecret([6; 32]), 9, NOW);
    let mut outsider = member(9);
    outsider.set_admission(Admission::Member {
        root: root(),
        chain: issue_node(cluster(), &keyring, key(9).public(), NOW),
        keyring,
    });
    let mut listener = member(4);
    assert_eq!(meet(&outsider, &mut listener, NOW).1.verdict, Ok(None));
    let mut orders = Orders::default();
    orders.insert(key(3).public(), ending(Ends::Key, Some(1)));
    listener.set_knowledge(Knowledge {
        orders: Arc::new(orders),
        ..Knowledge::default()
    });
    let refusal = refused(&outsider, &mut listener, NOW);
    assert_eq!(refusal, Refusal::RemovedIssuer);
    assert!(meet(&member(5), &mut listener, NOW).0.is_ok());
}

#[test]
fn of_two_keyrings_of_one_epoch_the_lesser_is_the_older() {
    let made = |seed| issue_admission(cluster(), &admin(), KeyringSecret([seed; 32]), 2, NOW);
    let mut keyrings = [made(6), made(7)];
    keyrings.sort_by_key(Keyring::order);
    let [mut older, mut newer] = [(5, &keyrings[0]), (4, &keyrings[1])].map(|(n, keyring)| {
        let mut node = member(n);
        node.set_admission(Admission::Member {
            root: root(),
            chain: issue_node(cluster(), keyring, key(n).public(), NOW),
            keyring: keyring.clone(),
        });
        node
    });
    // A member removed on the other side may have the older keyring, and may have issued certificates with it.
    assert_eq!(refused(&older, &mut newer, NOW), Refusal::Outdated);
    for (node, other) in [(&mut newer, 5), (&mut older, 4)] {
        let members = BTreeSet::from([key(other).public()]);
        node.set_knowledge(Knowledge {
            members,
            ..Knowledge::default()
        });
    }
    let Ok(Answered::NewKeyring(given)) = meet(&older, &mut newer, NOW).0 else {
        panic!("it is not given the newer one");
    };
    assert_eq!(given.order(), keyrings[1].order());
    let answered = meet(&newer, &mut older, NOW).0;
    assert!(matches!(answered, Ok(Answered::Accepted)), "{answered:?}");
}

#[test]
fn in_a_tightened_cluster_only_admins_admit_and_a_returning_device_finds_new_members() {
    let mut tight = member(3);
    tight.set_knowledge(Knowledge {
        is_tight: true,
        ..invite("node", 1)
    });
    assert!(meet(&newcomer(9, 8), &mut tight, NOW).1.verdict.is_err());
    assert_eq!(
        meet(&member(9), &mut tight, NOW).1.verdict,
        Err(Refusal::Unrecorded.into())
    );
    assert!(meet(&tight, &mut member(9), NOW).0.is_ok());
    tight.set_admin(Some(admin()));
    assert!(meet(&newcomer(9, 8), &mut tight, NOW).1.verdict.is_ok());
    assert!(meet(&member(9), &mut tight, NOW).1.verdict.is_ok());
}

#[test]
fn a_member_that_was_turned_away_hears_why_and_may_try_again() {
    let old = member(4);
    let mut new = member(5);
    new.turn_away(key(4).public(), "upgrade it", NOW);

    let (answered, heard) = meet(&old, &mut new, NOW + 1);
    assert!(heard.verdict.is_err());
    let reason = "its version of Dunlin is too old: upgrade it".to_owned();
    assert_eq!(answered.unwrap_err(), GateError::RefusedUs(reason));
    assert!(meet(&new, &mut member(4), NOW + 1).0.is_err());
    assert!(meet(&member(6), &mut new, NOW + 1).0.is_ok());

    assert!(meet(&old, &mut new, NOW + TURNED_AWAY).0.is_ok());
}
