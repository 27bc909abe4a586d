//! Grants under concurrent changes, removed admins and compaction.

use dunlin_trust::Role;

use super::signed::{NOW, admin, revoke, secret, signed, with_role};
use super::*;
use crate::model::{OpenIdAccount, PanelLogin};

fn id(n: u8) -> String {
    secret(n).public().to_string()
}

fn grant(n: u8, kind: GrantKind, role: Option<&str>, user: Option<u8>) -> Command {
    let grant = Grant {
        role: role.map(str::to_owned),
        user: user.map(id),
        expires_at: (kind == GrantKind::Browser).then_some(NOW + 1_000),
        ..Grant::new(kind, "ann")
    };
    Command::Trust(TrustCommand::Grant {
        id: id(n),
        grant: Box::new(grant),
    })
}

fn end(n: u8) -> Command {
    Command::Trust(TrustCommand::End { id: id(n) })
}

fn role(document: &Document, n: u8) -> Result<Role, NoAccess> {
    document
        .snapshot()
        .trust
        .grants
        .role(&secret(n).public(), (None, &Settings::default()), NOW)
        .map(|permit| permit.role)
}

#[test]
fn a_removal_beats_concurrent_logins_and_roles() {
    let (mut one, mut other) = (signed(1, admin()), signed(2, with_role(4, "admin")));
    feed(
        &mut other,
        &[write(
            &mut one,
            grant(20, GrantKind::User, Some("viewer"), None),
            NOW,
        )],
    );
    let removal = write(&mut one, end(20), NOW);
    let apart = [
        write(
            &mut other,
            grant(21, GrantKind::Device, None, Some(20)),
            NOW + 1,
        ),
        write(
            &mut other,
            grant(22, GrantKind::Role, Some("admin"), Some(20)),
            NOW + 2,
        ),
    ];
    assert_eq!(role(&other, 21), Ok(Role::Admin));
    feed(&mut one, &apart);
    feed(&mut other, &[removal]);
    assert_eq!(
        [role(&one, 21), role(&other, 21)],
        [const { Err(NoAccess::Ended) }; 2]
    );
}

#[test]
fn a_removed_admin_leaves_its_grants_and_makes_no_more() {
    let (mut remover, mut removed) = (signed(1, admin()), signed(2, with_role(4, "admin")));
    let token = |n| grant(n, GrantKind::Token, Some("viewer"), None);
    feed(
        &mut remover,
        &[20, 21].map(|n| write(&mut removed, token(n), NOW)),
    );
    write(&mut remover, revoke(4), NOW);
    feed(
        &mut remover,
        &[end(21), token(22)].map(|command| write(&mut removed, command, NOW)),
    );
    for _before_and_after in 0..2 {
        let expected = [
            Ok(Role::Viewer),
            Err(NoAccess::Ended),
            Err(NoAccess::Unknown),
        ];
        assert_eq!([20, 21, 22].map(|n| role(&remover, n)), expected);
        remover.compact(LATE).unwrap();
    }
}

// docs/operate/security.md: logins that outlive a right
#[test]
fn only_admin_nodes_give_access() {
    for role in ["node", "operator"] {
        let token = grant(20, GrantKind::Token, Some("viewer"), None);
        let refused = signed(1, with_role(4, role)).propose(&[token], "", at(NOW));
        assert!(
            matches!(refused, Err(Rejection::NotAllowed { .. })),
            "{role}"
        );
    }
    for (role, certified) in [("node", 0), ("admin", 1)] {
        let mut document = signed(1, with_role(4, role));
        let used = TrustCommand::Use {
            invite: id(20),
            node: id(21),
            role: format!("{PERSON}admin"),
        };
        write(&mut document, Command::Trust(used), NOW);
        assert_eq!(document.snapshot().trust.grants.certified.len(), certified);
    }
}

#[test]
fn compaction_drops_old_grants_and_keeps_the_ends_that_matter() {
    let mut document = signed(1, admin());
    for command in [
        grant(20, GrantKind::User, Some("viewer"), None),
        grant(21, GrantKind::Browser, None, Some(20)),
        grant(22, GrantKind::Device, None, Some(20)),
        grant(23, GrantKind::Device, None, Some(20)),
        end(21),
        end(22),
    ] {
        write(&mut document, command, NOW);
    }
    pass_time(&mut document, NOW + 2 * MAX_TICKET_MS);
    document.compact(LATE).unwrap();
    assert_eq!(document.snapshot().trust.grants.records.len(), 2);
    let expected = [
        Err(NoAccess::Unknown),
        Err(NoAccess::Ended),
        Ok(Role::Viewer),
    ];
    assert_eq!([21, 22, 23].map(|n| role(&document, n)), expected);
}

// docs/operate/security.md: loose OpenID claims
#[test]
fn only_verified_addresses_and_real_groups_match_rules() {
    let roles = [
        ("desk@x.org", "operator"),
        ("@y.org", "viewer"),
        ("group:a", "operator:a"),
        ("group:b@z.org", "operator:b"),
        ("group:root", "admin"),
    ];
    let mut rules = PanelLogin {
        roles: roles
            .map(|(who, role)| (who.to_owned(), role.to_owned()))
            .into(),
        ..PanelLogin::default()
    };
    for (email, email_verified, trusted, groups, expected) in [
        ("Desk@X.org", Some(true), false, "a", "operator"),
        ("desk@x.org", None, false, "", ""),
        ("desk@x.org", None, true, "", "operator"),
        ("desk@x.org", Some(false), true, "", ""),
        ("des\u{212a}@x.org", Some(true), false, "", ""),
        ("group:a", Some(true), false, "", ""),
        ("group:b@z.org", Some(true), false, "", ""),
        ("eve@z.org@y.org", Some(true), false, "desk@x.org", ""),
        ("ben@y.org", Some(true), false, "other", "viewer"),
        ("ben@y.org", Some(true), false, "A b@z.org", "operator:a,b"),
        ("", None, false, "root", ""),
    ] {
        rules.trust_email = trusted;
        let mut account = OpenIdAccount {
            issuer: String::new(),
            email: Some(email.to_owned()),
            email_verified,
            groups: groups.split(' ').map(str::to_owned).collect(),
            ..OpenIdAccount::default()
        };
        assert_eq!(
            openid_role(&rules, &account, &Settings::default()).map(|permit| permit.role),
            expected.parse().ok(),
            "{account:?}"
        );
        account.issuer = "https://previous.test".to_owned();
        assert_eq!(
            openid_role(&rules, &account, &Settings::default()).map(|permit| permit.role),
            None
        );
    }
}

#[test]
fn a_domain_at_google_must_manage_the_account_and_a_subject_needs_no_address() {
    let issuer = "https://accounts.google.com".to_owned();
    let roles = ["@x.org", "openid:U1"]
        .map(|who| (who.to_owned(), "viewer".to_owned()))
        .into();
    let rules = PanelLogin {
        issuer,
        roles,
        ..PanelLogin::default()
    };
    for (subject, domain, is_in) in [
        ("u1", None, false),
        ("u1", Some("y.org"), false),
        ("u1", Some("x.org"), true),
        ("U1", None, true),
    ] {
        let account = OpenIdAccount {
            issuer: rules.issuer.clone(),
            email: Some("ann@x.org".to_owned()),
            email_verified: Some(true),
            groups: Vec::new(),
            subject: Some(subject.to_owned()),
            hosted_domain: domain.map(str::to_owned),
        };
        assert_eq!(
            openid_role(&rules, &account, &Settings::default()).is_some(),
            is_in,
            "{account:?}"
        );
    }
}
