//! Limits on the data that a malicious member can make other nodes load, store or accept.

use dunlin_trust::sign;

use super::engine::craft;
use super::signed::*;
use super::*;
use crate::desired::register::Register;

const DAY: u64 = 24 * 3_600_000;

// docs/operate/security.md: resource exhaustion
#[test]
fn a_small_document_that_asks_for_much_work_is_refused_before_automerge_reads_it() {
    let mut document = signed(1, admin());
    let bomb = craft::bomb(300_000);
    assert!(bomb.len() < 2_000, "{} bytes", bomb.len());
    let id = DocumentId {
        epoch: 1,
        root: [0; 32],
    };
    let refused = document.adopt(&bomb, id, LATE).unwrap_err().to_string();
    assert!(refused.contains("too many operations"), "{refused}");
}

/// A document with `services` services and `scales` scale changes, optionally compacted.
fn large(mut document: Document, services: usize, scales: u32, compact: bool) -> Document {
    let names: Vec<String> = (0..services).map(|n| format!("shop-{n}")).collect();
    for names in names.chunks(100) {
        let deployed = names.iter().map(|name| deploy(name, spec("x:1")));
        let deployed: Vec<Command> = deployed.collect();
        document.propose(&deployed, "ada", at(NOW)).unwrap();
    }
    for replicas in 2..2 + scales {
        write(&mut document, scale(&names[0], replicas), NOW);
    }
    if compact {
        document.compact(LATE).unwrap();
    }
    document
}

#[test]
fn honest_documents_ask_for_far_less_than_a_peer_may() {
    for (services, scales) in [(1, 0), (20, 500), (2_000, 0)] {
        for compact in [false, true] {
            let signed = large(
                signed(1, with_role(4, "operator")),
                services,
                scales,
                compact,
            );
            let weight = craft::weight(&signed.save());
            assert!(weight.iter().all(|part| *part <= 30), "{weight:?}");
        }
    }
}

fn invite(n: u32, not_after: u64) -> Command {
    Command::Trust(TrustCommand::Invite {
        labels: Default::default(),
        invite: numbered(n),
        role: "node".to_owned(),
        not_after,
        uses: 0,
    })
}

fn let_in(n: u32, role: &str) -> Command {
    Command::Trust(TrustCommand::Use {
        invite: numbered(0),
        node: numbered(n),
        role: role.to_owned(),
    })
}

fn numbered(n: u32) -> String {
    let hash = blake3::hash(&n.to_le_bytes());
    dunlin_trust::PublicKey(*hash.as_bytes()).to_string()
}

#[test]
fn nodes_write_little_and_only_under_keys_that_are_understood() {
    let mut honest = signed(1, admin());
    let node = with_role(5, "node");
    let register = |bytes: usize| Register {
        past: serde_json::Value::Null,
        seen: None,
        stamp: Stamp {
            counter: 1,
            actor: actor(7),
        },
        author: "eve".to_owned(),
        time: NOW,
        base: None,
        value: "x".repeat(bytes).into(),
    };
    let good = format!("trust/use/{}/{}", numbered(1), numbered(2));
    let cases = [
        ("trust/use/a/b".to_owned(), 10, "may not write"),
        (format!("{good}/more"), 10, "may not write"),
        (
            good.to_uppercase().replace("TRUST/USE", "trust/use"),
            10,
            "may not write",
        ),
        (
            format!("trust/invite/node/{}/x", numbered(1)),
            10,
            "may not write",
        ),
        ("trust/invite/node".to_owned(), 10, "may not write"),
        (good.clone(), 1_100, "may write 1024 bytes"),
    ];
    for (n, (key, bytes, because)) in (10..).zip(cases) {
        let text = register(bytes).encode();
        let change = put(
            &mut lying(n, &honest),
            &key,
            sign(&node, cluster(), &key, &text).into(),
        );
        assert_refused(&mut honest, change, because);
    }
    let text = register(500).encode();
    let fine = sign(&node, cluster(), &good, &text);
    let change = put(&mut lying(30, &honest), &good, fine.into());
    feed(&mut honest, &[change]);
}

#[test]
fn what_a_removed_member_has_piled_up_goes_with_a_compaction_that_is_due_at_once() {
    let mut liar = signed(1, with_role(4, "node"));
    let mut honest = signed(2, admin());
    let tickets = (0..400).map(|n| invite(n, u64::MAX / 2_000));
    let admitted = (1_000..2_300).map(|n| let_in(n, "node"));
    let lies: Vec<Command> = tickets.chain(admitted).collect();
    for lies in lies.chunks(400) {
        let change = liar.propose(lies, "", at(NOW)).unwrap().unwrap();
        feed(&mut honest, &[change]);
    }
    assert!(!honest.should_compact(usize::MAX));
    assert_eq!(honest.snapshot().trust.invites.len(), 400);
    write(&mut honest, revoke(4), NOW + 1);
    let before = honest.snapshot();
    assert_eq!(
        (before.trust.invites.len(), before.trust.hosts.len()),
        (0, 1_000)
    );
    assert!(honest.should_compact(usize::MAX));
    let keys = honest.engine.len();
    honest.compact(LATE).unwrap();
    assert_eq!(honest.engine.len(), keys - 700);
    assert_eq!(honest.snapshot(), before);
    assert!(!honest.should_compact(usize::MAX));
    assert_reads_the_same_from_disk(&honest);
}

#[test]
fn tickets_that_ended_go_a_week_later_by_the_time_of_people_and_not_of_nodes() {
    let mut node = signed(1, with_role(4, "node"));
    let seconds = NOW / 1_000;
    let mut changes = vec![
        write(&mut node, invite(0, seconds + 60), NOW),
        write(&mut node, let_in(1, "node"), NOW),
        write(&mut node, let_in(2, "person:viewer"), NOW),
        // By a clock that is two months ahead.
        write(
            &mut node,
            invite(3, seconds + 30 * 24 * 3_600),
            NOW + 60 * DAY,
        ),
    ];
    let mut operator = signed(2, with_role(5, "operator"));
    changes.push(write(&mut node, invite(4, seconds + 60), NOW));
    feed(&mut operator, &changes);
    let count = |document: &Document| {
        let trust = document.snapshot().trust.clone();
        let uses = trust.uses.values().map(|uses| uses.len()).sum::<usize>();
        (trust.invites.len(), uses)
    };
    write(&mut operator, deploy("web", spec("x")), NOW + DAY);
    operator.compact(LATE).unwrap();
    assert_eq!(count(&operator), (3, 2));
    pass_time(&mut operator, NOW + 9 * DAY);
    operator.compact(LATE).unwrap();
    // Membership records are kept.
    assert_eq!(count(&operator), (1, 1));
    assert_eq!(operator.snapshot().trust.hosts.len(), 1);
}

// docs/operate/security.md: certificates that outlive a removal
#[test]
fn what_a_removed_operator_signs_under_an_old_number_counts_for_nothing() {
    let mut operator = signed(1, with_role(4, "operator"));
    let past = [
        write(&mut operator, deploy("db", spec("x:1")), NOW),
        write(&mut operator, deploy("web", spec("x:2")), NOW),
    ];
    let mut honest = signed(2, admin());
    feed(&mut honest, &past);
    write(&mut honest, scale("web", 5), NOW + 1);
    write(&mut honest, deploy("other", spec("x:3")), NOW + 2);
    let last = honest.table.max_counter();
    write(&mut honest, revoke(4), NOW + 3);
    let before = honest.snapshot();
    // An accomplice relays new writes of the removed key: one with the counter of that key's last write, which is
    // greater than that of "db", and one with the counter of another member's write.
    for (n, name, counter) in [(7, "db", 2), (8, "web", last)] {
        let backdated = Register {
            past: serde_json::Value::Null,
            seen: None,
            stamp: Stamp {
                counter,
                actor: actor(255),
            },
            author: "eve".to_owned(),
            time: NOW + 2,
            base: None,
            value: 9.into(),
        };
        let key = format!("svc/default/{name}/scale");
        let text = backdated.encode();
        let statement = sign(&with_role(4, "operator"), cluster(), &key, &text);
        let change = put(&mut lying(n, &honest), &key, statement.into());
        feed(&mut honest, &[change]);
        assert_eq!(honest.snapshot(), before, "{name}");
    }
    // The key's writes from before its removal stay.
    honest.compact(LATE).unwrap();
    assert_eq!(honest.snapshot(), before);
    assert_eq!(service(&honest, "db").unwrap().spec.image, "x:1");
    assert_reads_the_same_from_disk(&honest);
}
