//! Roles that are granted and ended while their holders write.

use dunlin_trust::{Credential, Role, issue_role};

use super::signed::{NOW, admin, cluster, revoke, root, secret, signed, with_role};
use super::*;

/// A member that an admin admitted without a role record.
fn let_in_by(admin: &Credential, n: u8, role: &str) -> Credential {
    let (key, role) = (secret(n).public(), role.parse().unwrap());
    let chain = issue_role(cluster(), admin, key, role, NOW / 1_000);
    Credential::new(secret(n), chain, &root()).unwrap()
}

fn record(of: &Credential) -> Command {
    let chain = of.chain();
    Command::Trust(TrustCommand::Role {
        key: of.key().public().to_string(),
        role: chain.role().unwrap().to_string(),
        chain: data_encoding::BASE64.encode(&chain.encode()),
        has_root: false,
    })
}

#[test]
fn a_role_goes_on_without_the_admin_who_gave_it_if_it_is_on_record() {
    let giver = with_role(4, "admin");
    let known = let_in_by(&giver, 5, "operator");
    let silent = let_in_by(&giver, 6, "admin");
    let late = let_in_by(&giver, 7, "operator");
    let mut operator = signed(1, known);
    let mut changes = vec![write(&mut operator, deploy("web", spec("x:1")), NOW)];
    let mut remover = signed(2, admin());
    feed(&mut remover, &changes);
    // One member has written something; the other has only a role record.
    changes.push(write(&mut remover, record(&silent), NOW));
    changes.push(write(&mut remover, revoke(4), NOW + 1));
    feed(&mut operator, &changes);
    let mut silent = signed(3, silent);
    feed(&mut silent, &changes);
    let mut late = signed(4, late);
    feed(&mut late, &changes);
    let more = write(&mut operator, scale("web", 2), NOW + 2);
    for document in [&mut remover, &mut silent] {
        feed(document, std::slice::from_ref(&more));
    }
    let last = write(&mut silent, scale("web", 3), NOW + 3);
    feed(&mut remover, &[last]);
    assert_eq!(service(&remover, "web").unwrap().replicas, 3);
    assert_reads_the_same_from_disk(&remover);
    remover.compact(LATE).unwrap();
    assert_eq!(service(&remover, "web").unwrap().replicas, 3);
    let refused = late.propose(&[scale("web", 9)], "", at(NOW + 2));
    assert_eq!(refused, Err(Rejection::GrantorRemoved));
    let admins: Vec<_> = remover.snapshot().trust.admins().copied().collect();
    let mut expected = [3, 6].map(|n| secret(n).public());
    expected.sort_unstable();
    assert_eq!(admins, expected);
}

#[test]
fn a_node_cannot_grant_roles_by_writing() {
    let mut liar = signed(1, with_role(4, "node"));
    let lie = Command::Trust(TrustCommand::Use {
        invite: secret(20).public().to_string(),
        node: secret(4).public().to_string(),
        role: "admin".to_owned(),
    });
    let lie = write(&mut liar, lie, NOW);
    let mut honest = signed(2, admin());
    feed(&mut honest, &[lie]);
    assert!(
        !honest
            .snapshot()
            .trust
            .roles
            .contains_key(&secret(4).public())
    );
    let refused = liar.propose(&[record(&with_role(4, "admin"))], "", at(NOW));
    assert!(matches!(refused, Err(Rejection::NotAllowed { .. })));
}

// docs/operate/security.md: certificates that outlive a removal
#[test]
fn a_role_that_has_ended_writes_nothing_until_it_is_given_again() {
    let before = with_role(4, "admin");
    let mut lowered = signed(1, before.clone());
    let mut changes = vec![write(&mut lowered, deploy("web", spec("x:1")), NOW)];
    let mut remover = signed(2, admin());
    feed(&mut remover, &changes);
    let end = Command::Trust(TrustCommand::Lower {
        key: secret(4).public().to_string(),
        until: NOW / 1_000,
    });
    let order = write(&mut remover, end, NOW + 1);
    // The member was disconnected and keeps writing.
    changes.push(write(&mut lowered, scale("web", 9), NOW + 2));
    feed(&mut remover, &changes[1..]);
    feed(&mut lowered, &[order]);
    assert_same(&lowered, &remover);
    let web = service(&remover, "web").unwrap();
    assert_eq!(web.replicas, 1);
    let refused = lowered.propose(&[scale("web", 9)], "", at(NOW + 9));
    assert_eq!(refused, Err(Rejection::GrantorRemoved));
    assert!(
        !remover
            .snapshot()
            .trust
            .roles
            .contains_key(&secret(4).public())
    );
    remover.compact(LATE).unwrap();
    assert_eq!(service(&remover, "web").unwrap().replicas, 1);
    assert!(
        !remover
            .snapshot()
            .trust
            .roles
            .contains_key(&secret(4).public())
    );
    // A new certificate with a later start.
    let (key, role) = (secret(4).public(), Role::Admin);
    let chain = issue_role(cluster(), &admin(), key, role, NOW / 1_000 + 1);
    let again = Credential::new(secret(4), chain, &root()).unwrap();
    write(&mut remover, record(&again), NOW + 2_000);
    let mut raised = signed(5, again);
    let _adopted = raised.adopt(&remover.save(), remover.id(), LATE).unwrap();
    let change = write(&mut raised, scale("web", 5), NOW + 3_000);
    feed(&mut remover, &[change]);
    assert_eq!(service(&remover, "web").unwrap().replicas, 5);
    assert!(
        remover
            .snapshot()
            .trust
            .roles
            .contains_key(&secret(4).public())
    );
}
