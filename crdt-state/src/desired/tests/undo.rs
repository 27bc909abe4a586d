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
fn the_rollback_of_a_deploy_restores_the_removal_before_it() {
    fn remove_web(document: &mut Document, id: u64, undoes: Option<u64>, wall: u64) {
        let removal = Removal {
            id,
            undoes,
            ..Removal::default()
        };
        let commands = [Command::PartOf(removal), remove("shop/web")];
        document.propose(&commands, "ada", at(wall)).unwrap();
    }
    let mut document = Document::new(actor(1));
    write(&mut document, deploy("shop/web", spec("a:1")), 1);
    write(&mut document, scale("shop/web", 3), 2);
    remove_web(&mut document, 1, None, 3);
    let first = document.removed();

    // A later removal is undone before the deploy is.
    write(&mut document, deploy("shop/web", spec("a:2")), 5);
    remove_web(&mut document, 2, None, 6);
    write(&mut document, deploy("shop/web", spec("a:2")), 7);
    remove_web(&mut document, 3, Some(4), 8);
    assert_eq!(document.removed(), first);

    write(&mut document, deploy("shop/web", spec("a:3")), 10);
    remove_web(&mut document, 4, Some(9), 11);
    assert_eq!(document.removed(), first);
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
