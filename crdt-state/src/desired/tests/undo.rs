//! Removed objects can be restored unchanged.

use std::collections::BTreeMap;

use super::*;
use crate::model::{ItemKey, ItemKind};

const DAY: u64 = 24 * 3_600_000;

fn put(name: &str, content: &'static [u8]) -> Command {
    Command::PutItem {
        kind: ItemKind::Secret,
        item: name.parse().unwrap(),
        new: NewItem {
            stored: Bytes::from_static(content),
            boxes: BTreeMap::from([(node(1), Bytes::from_static(b"box"))]),
            labels: None,
            existing: None,
        },
    }
}

#[test]
fn removed_services_and_secrets_are_known_as_they_were() {
    let mut document = Document::new(actor(1));
    let image = |image: &str| deploy("shop/web", spec(image));
    write(&mut document, image("a:1"), 1);
    write(&mut document, image("a:2"), 2);
    write(&mut document, scale("shop/web", 3), 3);
    write(&mut document, stop("shop/web"), 4);
    write(&mut document, deploy("shop/db", spec("b")), 5);
    write(&mut document, put("shop/key", b"old"), 6);
    write(&mut document, put("shop/key", b"new"), 7);
    assert_eq!(document.removed(), Removed::default());

    write(&mut document, remove("shop/web"), 8);
    let item: ItemKey = "shop/key".parse().unwrap();
    let gone = Command::RemoveItem {
        kind: ItemKind::Secret,
        item: item.clone(),
    };
    write(&mut document, gone, 9);
    // This also holds after a compaction.
    document.compact(LATE).unwrap();
    let removed = document.removed();
    let [web] = &removed.services[..] else {
        panic!("{removed:?}")
    };
    assert_eq!((web.service.clone(), web.at), (key("shop/web"), 8));
    assert_eq!(
        (&*web.spec.image, web.replicas, web.running),
        ("a:2", 3, false)
    );
    let [secret] = &removed.items[..] else {
        panic!("{removed:?}")
    };
    assert_eq!((&secret.item, &secret.new.stored[..]), (&item, &b"new"[..]));

    // The restored secret is an ordinary one again, and its earlier content is forgotten.
    let back = Command::PutItem {
        kind: secret.kind,
        item: item.clone(),
        new: secret.new.clone(),
    };
    write(&mut document, back, 10);
    assert!(document.removed().items.is_empty());
    assert_eq!(document.snapshot().items.secrets[&item].boxes.len(), 1);
}

#[test]
fn a_removed_secret_is_forgotten_after_a_day() {
    let mut document = Document::new(actor(1));
    write(&mut document, put("shop/key", b"old"), 1);
    let gone = Command::RemoveItem {
        kind: ItemKind::Secret,
        item: "shop/key".parse().unwrap(),
    };
    write(&mut document, gone, 2);
    pass_time(&mut document, 3 + DAY);
    document.compact(LATE).unwrap();
    assert!(document.removed().items.is_empty());
}
