//! Applies and deletes on several nodes that meet, part and compact in a drawn order.

use dunlin_state::Now;
use dunlin_state::desired::{Actor, Command, Document, NewItem, SyncSession};
use dunlin_state::model::{ItemKey, ItemKind, ProjectFiles};

use super::*;

/// An object's name, and the step that has applied it.
type Object = (usize, u64);

struct Node {
    name: String,
    document: Document,
    /// What a node that keeps all history would know.
    applied: BTreeSet<Object>,
    replaced: BTreeSet<Object>,
}

fn key() -> ItemKey {
    ProjectFiles::key("shop", "shop").unwrap()
}

impl Node {
    fn new(number: u8) -> Self {
        Self {
            name: format!("n{number}"),
            document: Document::new(Actor([number; 16])),
            applied: BTreeSet::new(),
            replaced: BTreeSet::new(),
        }
    }

    fn versions(&self) -> Vec<Kept> {
        let desired = self.document.snapshot();
        let versions = desired.items.versions(&key()).into_iter();
        versions
            .map(|item| Kept::unpack(&item.stored).unwrap())
            .collect()
    }

    fn objects(&self) -> BTreeSet<Object> {
        let read = |(_, text): (String, String)| {
            let (name, step) = text["---\n".len()..].trim().split_once(": ").unwrap();
            (name.parse().unwrap(), step.parse().unwrap())
        };
        Kept::merged(&Vec::from_iter(&self.versions()))
            .into_iter()
            .map(read)
            .collect()
    }

    fn check(&self, seed: u64) {
        assert_eq!(
            self.objects(),
            &self.applied - &self.replaced,
            "seed {seed}"
        );
    }

    /// Applies or deletes an object.
    fn change(&mut self, name: usize, is_applied: bool, step: u64) {
        let (old, mut objects): (BTreeSet<_>, BTreeSet<_>) =
            self.objects().iter().partition(|object| object.0 == name);
        if !is_applied && old.is_empty() {
            return;
        }
        self.replaced.extend(old);
        self.applied.extend(is_applied.then_some((name, step)));
        objects.extend(is_applied.then_some((name, step)));
        let text = String::from_iter(
            objects
                .iter()
                .map(|(name, step)| format!("---\n{name}: {step}\n")),
        );
        let packed = Kept::of_text(Path::new("/a.yaml"), &text).pack().unwrap();
        let packed =
            Kept::following(&packed, &Vec::from_iter(&self.versions()), &self.name, step).unwrap();
        let label = [ProjectFiles::OBJECTS_LABEL, ProjectFiles::FIRST_PART].map(str::to_owned);
        let new = NewItem {
            stored: packed.into(),
            boxes: BTreeMap::new(),
            labels: Some([label.into()].into()),
            existing: None,
        };
        let (kind, item) = (ItemKind::Secret, key());
        let now = Now {
            mono: step,
            wall: step,
        };
        self.document
            .propose(&[Command::PutItem { kind, item, new }], "ada", now)
            .unwrap();
        assert_eq!(self.document.snapshot().items.unmerged().count(), 0);
    }
}

fn meet(nodes: &mut [Node], one: usize, other: usize) {
    let Ok(mut pair) = nodes.get_disjoint_mut([one, other]) else {
        return;
    };
    pair.sort_by_key(|node| node.document.id());
    let [a, b] = pair;
    if a.document.id() != b.document.id() {
        let _synced_below = a
            .document
            .adopt(&b.document.save(), b.document.id(), u64::MAX)
            .unwrap();
    }
    let (mut with_b, mut with_a, mut is_done) = (SyncSession::new(), SyncSession::new(), false);
    while !std::mem::replace(&mut is_done, true) {
        if let Some(step) = a.document.generate_step(&mut with_b) {
            is_done = false;
            assert_eq!(
                b.document.receive_step(&mut with_a, &step).unwrap().refused,
                []
            );
        }
        if let Some(step) = b.document.generate_step(&mut with_a) {
            is_done = false;
            assert_eq!(
                a.document.receive_step(&mut with_b, &step).unwrap().refused,
                []
            );
        }
    }
    a.applied.extend(&b.applied);
    a.replaced.extend(&b.replaced);
    (b.applied, b.replaced) = (a.applied.clone(), a.replaced.clone());
}

#[test]
fn object_stays_until_a_node_that_has_seen_it_replaces_it() {
    let mut most_versions = 0;
    for seed in 0..30u64 {
        let mut nodes = [1, 2, 3, 4].map(Node::new);
        for step in 1..50u64 {
            let drawn = ContentId::of(&[seed, step].map(u64::to_le_bytes).concat()).to_string();
            let draw = |index: usize, below: usize| {
                usize::from_str_radix(&drawn[2 * index..][..2], 16).unwrap() % below
            };
            let node = draw(0, 4);
            match draw(1, 10) {
                0..4 => nodes[node].change(draw(2, 6), true, step),
                4..6 => nodes[node].change(draw(2, 6), false, step),
                6 => drop(nodes[node].document.compact(u64::MAX).unwrap()),
                _ => meet(&mut nodes, node, draw(2, 4)),
            }
            nodes[node].check(seed);
            most_versions = most_versions.max(nodes[node].versions().len());
        }
        for other in [1, 2, 3, 1, 2] {
            meet(&mut nodes, 0, other);
        }
        for node in &nodes {
            node.check(seed);
            assert_eq!(node.objects(), nodes[0].objects());
        }
    }
    assert!(most_versions >= 3, "{most_versions}");
}

#[test]
fn removal_of_the_files_takes_no_unseen_object() {
    let mut nodes = [1, 2].map(Node::new);
    nodes[0].change(0, true, 1);
    meet(&mut nodes, 0, 1);
    nodes[0].change(1, true, 2);
    let (kind, item) = (ItemKind::Secret, key());
    let now = Now { mono: 2, wall: 2 };
    nodes[1]
        .document
        .propose(&[Command::RemoveItem { kind, item }], "ada", now)
        .unwrap();
    meet(&mut nodes, 0, 1);
    assert!(nodes[1].objects().contains(&(1, 2)));
}
