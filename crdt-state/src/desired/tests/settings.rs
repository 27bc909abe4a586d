//! Settings of admins, and revoked tickets, against members that lie.

use super::signed::{NOW, admin, secret, signed, with_role};
use super::*;
use crate::model::Upgrade;

fn upgrade(id: u64) -> Command {
    Command::Trust(TrustCommand::Set(Setting::Upgrade(Some(Upgrade {
        id,
        ..Upgrade::default()
    }))))
}

// docs/operate/security.md: forged upgrades
#[test]
fn only_admins_order_upgrades_and_the_newest_order_counts() {
    for role in ["node", "operator"] {
        let refused = signed(1, with_role(4, role)).propose(&[upgrade(1)], "", at(NOW));
        assert!(
            matches!(refused, Err(Rejection::NotAllowed { .. })),
            "{role}"
        );
    }
    let mut document = signed(1, admin());
    for id in 1..=12 {
        write(&mut document, upgrade(id), NOW);
    }
    // The first version, written again by an admin who has seen none of the others.
    feed(
        &mut document,
        &[write(&mut signed(2, admin()), upgrade(99), NOW + 1)],
    );
    for _before_and_after in 0..2 {
        assert_eq!(document.snapshot().trust.settings.upgrade().unwrap().id, 12);
        document.compact(LATE).unwrap();
    }
}

// docs/operate/security.md: token leak
#[test]
fn a_node_cannot_revive_a_revoked_ticket() {
    let invite = secret(20).public().to_string();
    let ticket = Command::Trust(TrustCommand::Invite {
        invite: invite.clone(),
        role: "node".into(),
        not_after: NOW / 1_000 + 60,
        uses: 0,
        labels: Default::default(),
    });
    let (mut revoker, mut node) = (signed(1, admin()), signed(2, with_role(4, "node")));
    let open = |document: &Document| document.snapshot().trust.open_invites(NOW / 1_000).count();
    feed(&mut revoker, &[write(&mut node, ticket.clone(), NOW)]);
    assert_eq!(open(&revoker), 1);
    feed(
        &mut node,
        &[write(
            &mut revoker,
            Command::Trust(TrustCommand::RevokeInvite { invite }),
            NOW,
        )],
    );
    feed(&mut revoker, &[write(&mut node, ticket, NOW + 1)]);
    revoker.compact(LATE).unwrap();
    assert_eq!([open(&revoker), open(&node)], [0, 0]);
}
