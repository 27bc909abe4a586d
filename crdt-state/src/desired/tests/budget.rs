//! States at the limit of their size.

use std::collections::BTreeMap;

use super::signed::{NOW, admin, signed};
use super::*;
use crate::model::{ItemKind, MAX_ITEM_BYTES};

/// Bytes that do not compress.
fn noise(seed: &str, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    let mut hasher = blake3::Hasher::new();
    hasher
        .update(seed.as_bytes())
        .finalize_xof()
        .fill(&mut bytes);
    bytes
}

fn put(kind: ItemKind, name: &str, content: Vec<u8>) -> Command {
    Command::PutItem {
        kind,
        item: name.parse().unwrap(),
        new: NewItem {
            stored: content.into(),
            boxes: BTreeMap::new(),
            labels: None,
            existing: None,
        },
    }
}

fn secret(name: &str) -> Command {
    put(ItemKind::Secret, name, noise(name, MAX_ITEM_BYTES))
}

fn assert_joins(from: &Document) {
    let mut new = signed(9, admin());
    let saved = from.save_for_peer();
    assert!(saved.len() <= MAX_LOADED_BYTES);
    let _adopted = new.adopt(&saved, from.id(), NOW).unwrap();
    assert_eq!(new.snapshot(), from.snapshot());
}

#[test]
fn a_state_that_compresses_very_well_reaches_a_new_node() {
    let mut document = signed(1, admin());
    for n in 0..40 {
        let blank = put(
            ItemKind::Config,
            &format!("c{n}"),
            vec![b' '; MAX_ITEM_BYTES],
        );
        write(&mut document, blank, NOW);
    }
    document.compact(NOW).unwrap();
    let bare = signed(8, admin()).adopt(&document.save(), document.id(), NOW);
    assert!(bare.is_err(), "it would need no padding");
    assert_joins(&document);
}

mod long {
    use super::*;

    /// Writes as a node does, which compacts when that is due and before it refuses a change.
    fn propose(document: &mut Document, commands: &[Command]) -> Result<(), Rejection> {
        let needs_room = document.lacks_room_for(commands) && document.may_shrink();
        if needs_room || document.should_compact(COMPACT_AT) {
            document.compact(NOW).unwrap();
        }
        document.propose(commands, "ada", at(NOW)).map(drop)
    }

    /// Writes until a change is refused. Returns how many were accepted, and the refusal.
    fn fill(document: &mut Document, change: impl Fn(usize) -> Vec<Command>) -> (usize, Rejection) {
        let refused = (0..).find_map(|n| Some((n, propose(document, &change(n)).err()?)));
        refused.unwrap()
    }

    fn heavy(name: &str, version: usize) -> Command {
        let seed = format!("{name} {version}");
        let value = data_encoding::BASE64.encode(&noise(&seed, 30_000));
        let environment = [("KEY".to_owned(), value)].into();
        deploy(
            name,
            ServiceSpec {
                environment,
                ..spec("x:1")
            },
        )
    }

    #[test]
    fn a_full_state_refuses_only_additions_and_a_removal_makes_room() {
        let mut document = signed(1, admin());
        write(&mut document, deploy("shop/web", spec("x:1")), NOW);
        let (count, refusal) = fill(&mut document, |n| vec![secret(&format!("vault/s{n}"))]);
        assert!(document.save().len() > 8 << 20, "it exceeds one message");
        assert!(
            refusal.to_string().contains("the secrets of vault (2"),
            "{refusal}"
        );
        assert!(propose(&mut document, &[deploy("shop/more", spec("x:1"))]).is_err());

        let rotation = put(ItemKind::Secret, "vault/s0", noise("new", MAX_ITEM_BYTES));
        let back = Command::Rollout {
            service: key("shop/web"),
            revision: None,
            change: RolloutChange::Rollback { reason: None },
        };
        for commands in [
            vec![rotation],
            vec![deploy("shop/web", spec("x:2"))],
            vec![back],
            vec![scale("shop/web", 3)],
            vec![secret("dunlin-https/shop")],
            vec![Command::Restores, secret("vault/earlier")],
            vec![remove("shop/web")],
        ] {
            assert!(document.size() >= BUDGET_BYTES);
            propose(&mut document, &commands).unwrap();
        }
        for n in count - 5..count {
            let item = format!("vault/s{n}").parse().unwrap();
            let kind = ItemKind::Secret;
            propose(&mut document, &[Command::RemoveItem { kind, item }]).unwrap();
        }
        propose(&mut document, &[secret("vault/another")]).unwrap();
        assert_joins(&document);
    }

    #[test]
    fn two_sides_that_are_full_in_any_way_merge() {
        type Filler = fn(&str, usize) -> Vec<Command>;
        let secrets: Filler = |side, n| vec![secret(&format!("{side}/s{n}"))];
        let services: Filler = |side, n| vec![heavy(&format!("{side}/s{n}"), 0)];
        let blanks: Filler = |side, n| {
            let environment = BTreeMap::from([("KEY".to_owned(), " ".repeat(40_000))]);
            let one = ServiceSpec {
                environment,
                ..spec("x:1")
            };
            Vec::from_iter((0..8).map(|m| deploy(&format!("{side}/s{n}-{m}"), one.clone())))
        };
        for (left, right) in [(secrets, services), (blanks, blanks)] {
            let (mut a, mut b) = (signed(1, admin()), signed(2, admin()));
            for (document, side, filler) in [(&mut a, "a", left), (&mut b, "b", right)] {
                let (_, refusal) = fill(document, |n| filler(side, n));
                assert!(matches!(refusal, Rejection::NoRoom { .. }), "{refusal}");
            }
            let count =
                |one: &Document| one.snapshot().services.len() + one.snapshot().items.secrets.len();
            let expected = count(&a) + count(&b);
            let (smaller, greater) = if a.id() < b.id() {
                (&mut a, &mut b)
            } else {
                (&mut b, &mut a)
            };
            let adopted = smaller
                .adopt(&greater.save_for_peer(), greater.id(), NOW)
                .unwrap();
            for change in adopted.carried {
                feed(greater, &[change]);
            }
            assert_same(&a, &b);
            assert_eq!(count(&a), expected);
            assert_joins(&a);
            assert_reads_the_same_from_disk(&a);
        }
    }

    #[test]
    fn updates_of_a_full_state_stay_within_half_of_what_a_peer_takes() {
        let mut document = signed(1, admin());
        let (count, _) = fill(&mut document, |n| vec![heavy(&format!("s{n}"), 0)]);
        for version in 1..=4 {
            for n in 0..count {
                propose(&mut document, &[heavy(&format!("s{n}"), version)]).unwrap();
                assert!(document.size() < MAX_LOADED_BYTES / 2);
            }
        }
    }
}
