//! Changes that are prepared without being applied, and documents that grow after they were loaded.

use std::fs;
use std::process;

use super::signed::{NOW, signed, with_role};
use super::*;
use crate::desired::engine::Incoming;

#[test]
fn a_prepared_change_counts_once_it_is_applied() {
    let mut document = signed(1, with_role(4, "operator"));
    let mut other = signed(2, with_role(5, "node"));
    let commands = [
        deploy("web", spec("x:1")),
        scale("web", 3),
        deploy("web", spec("x:2")),
        stop("web"),
        remove("web"),
    ];
    for (wall, command) in (NOW..).zip(commands) {
        let before = document.fingerprint();
        let prepared = document
            .prepare(std::slice::from_ref(&command), "ada", at(wall))
            .unwrap();
        assert_eq!(document.fingerprint(), before);
        // A clone writes exactly the same change.
        let written = document.clone().propose(&[command], "ada", at(wall));
        assert_eq!(prepared, written.unwrap());
        let change = [prepared.unwrap()];
        feed(&mut document, &change);
        feed(&mut other, &change);
        assert_same(&document, &other);
        assert_reads_the_same_from_disk(&document);
    }
}

#[test]
fn nothing_is_prepared_where_nothing_changes() {
    let mut document = Document::new(actor(1));
    write(&mut document, deploy("web", spec("x:1")), 1);
    let same = document.prepare(&[deploy("web", spec("x:1"))], "ada", at(2));
    assert_eq!(same.unwrap(), None);
    let refused = document.prepare(&[scale("db", 1)], "ada", at(2));
    assert!(refused.is_err());
}

#[test]
fn a_change_replaces_all_that_concurrent_ones_have_left() {
    let (mut a, mut b) = (Document::new(actor(1)), Document::new(actor(2)));
    let first = write(&mut a, deploy("web", spec("x:1")), 1);
    feed(&mut b, &[first]);
    let of_a = write(&mut a, scale("web", 2), 2);
    let of_b = write(&mut b, scale("web", 3), 2);
    feed(&mut a, &[of_b]);
    feed(&mut b, &[of_a]);
    let key = "svc/default/web/scale";
    assert_eq!(a.engine.values(key).len(), 2);
    let change = a.prepare(&[scale("web", 4)], "ada", at(3)).unwrap();
    for document in [&mut a, &mut b] {
        feed(document, change.as_slice());
        assert_eq!(document.engine.values(key).len(), 1);
    }
    assert_same(&a, &b);
}

/// Otherwise automerge walks the whole document for each change.
#[test]
fn changes_that_follow_each_other_are_written_as_their_authors_did() {
    let mut documents = [1, 2, 3].map(|n| Document::new(actor(n)));
    for round in 0..12 {
        let author = &mut documents[round % 3];
        let command = [scale_or_deploy(round)];
        let change = match round % 2 {
            0 => author.prepare(&command, "ada", at(round as u64)),
            _ => author.clone().propose(&command, "ada", at(round as u64)),
        };
        let change = [change.unwrap().unwrap()];
        let read = Incoming::inspect(change[0].clone()).unwrap();
        for document in &mut documents {
            assert!(document.engine.is_next(&read), "round {round}");
            feed(document, &change);
        }
        assert_same(&documents[0], &documents[1]);
        assert_same(&documents[0], &documents[2]);
    }
    assert_reads_the_same_from_disk(&documents[0]);
}

fn scale_or_deploy(round: usize) -> Command {
    match round {
        0 => deploy("web", spec("x:1")),
        _ => scale("web", round as u32 + 1),
    }
}

/// A transaction would skip a put of an unchanged value.
#[test]
fn a_change_may_write_what_stands_there() {
    let (mut a, mut b) = (Document::new(actor(1)), Document::new(actor(2)));
    let first = write(&mut a, deploy("web", spec("x:1")), 1);
    feed(&mut b, &[first]);
    let key = "svc/default/web/scale".to_owned();
    let same = a.engine.values(&key).remove(0);
    let change = [a.engine.compose(&[(key, same)].into(), 2).unwrap()];
    for document in [&mut a, &mut b] {
        feed(document, &change);
        assert_reads_the_same_from_disk(document);
    }
    assert_same(&a, &b);
}

/// Regression: each change retained as much memory as the rest of the document after its key.
#[test]
fn changes_after_a_load_take_no_more_memory_than_before_it() {
    alone(
        "changes_after_a_load_take_no_more_memory_than_before_it",
        || {
            let (written, _changes) = hundred_large_services();
            let mut loaded = Document::load(&written.save(), &[], actor(2)).unwrap();
            stops_take_little_memory(&mut loaded);
        },
    );
}

#[test]
fn changes_after_many_at_once_take_no_more_memory_than_before_it() {
    alone(
        "changes_after_many_at_once_take_no_more_memory_than_before_it",
        || {
            let (_written, changes) = hundred_large_services();
            let mut replayed = Document::new(actor(2));
            // Each half is about the size limit of a batch.
            for half in changes.chunks(changes.len() / 2) {
                feed(&mut replayed, half);
            }
            stops_take_little_memory(&mut replayed);
        },
    );
}

const SERVICES: u32 = 100;

/// 6 MB of values, and the changes that wrote them.
fn hundred_large_services() -> (Document, Vec<Bytes>) {
    let mut large = spec("x:1");
    let text = "x".repeat(30_000);
    large.environment.insert("TEXT".to_owned(), text);
    let mut document = Document::new(actor(1));
    let changes = (0..SERVICES)
        .map(|n| write(&mut document, deploy(&format!("s{n:03}"), large.clone()), 1))
        .collect();
    (document, changes)
}

fn stops_take_little_memory(document: &mut Document) {
    let before = resident();
    for n in 0..SERVICES {
        write(document, stop(&format!("s{n:03}")), 2);
    }
    let more = resident().saturating_sub(before);
    assert!(more < 100 << 20, "{} MB", more >> 20);
    assert_reads_the_same_from_disk(document);
}

/// Runs a test in its own process, so that the memory of other tests is not counted.
fn alone(name: &str, test: impl FnOnce()) {
    const ALONE: &str = "DUNLIN_TEST_ALONE";
    if std::env::var_os(ALONE).is_some() {
        return test();
    }
    let name = format!("desired::tests::prepared::{name}");
    let mut itself = process::Command::new(std::env::current_exe().unwrap());
    let ended = itself.args(["--exact", &name]).env(ALONE, "1").output();
    let ended = ended.unwrap();
    assert!(ended.status.success(), "{ended:?}");
}

/// The resident memory of this process, in bytes.
fn resident() -> usize {
    let pages = fs::read_to_string("/proc/self/statm").unwrap();
    let resident = pages.split(' ').nth(1).unwrap();
    resident.parse::<usize>().unwrap() * 4_096
}
