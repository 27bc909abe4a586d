//! Programs that run once: how their completion is recorded, and when the record is cleared.

use std::collections::BTreeSet;

use super::*;
use crate::model::Slot;

fn ended(name: &str, document: &Document, slots: &[u32]) -> Command {
    Command::RecordEnds {
        service: key(name),
        ended: Ended {
            revision: service(document, name).unwrap().revision,
            slots: slots.iter().copied().collect(),
        },
    }
}

fn closed(document: &Document) -> BTreeSet<u32> {
    service(document, "seed").unwrap().closed_slots()
}

/// A service with three replicas, two of which have completed.
fn seeded() -> Document {
    let mut document = Document::new(actor(1));
    write(&mut document, deploy("seed", spec("a:1")), 1);
    write(&mut document, scale("seed", 3), 2);
    for slot in [0, 2] {
        let command = ended("seed", &document, &[slot]);
        write(&mut document, command, 3);
    }
    assert_eq!(closed(&document), [0, 2].into());
    document
}

fn run(document: &mut Document, running: bool) {
    let command = Command::SetRunning {
        service: key("seed"),
        running,
    };
    write(document, command, 9);
}

#[test]
fn what_has_done_its_work_is_recorded_once() {
    let mut document = seeded();
    let again = ended("seed", &document, &[0]);
    assert_eq!(document.propose(&[again], "ada", at(4)).unwrap(), None);
    let known = service(&document, "seed").unwrap();
    assert!(known.has_ended(Slot::Replica(2)) && !known.has_ended(Slot::Replica(1)));
    let loaded = Document::load(&document.save(), &[], actor(2)).unwrap();
    assert_eq!(closed(&loaded), [0, 2].into());
}

#[test]
fn what_is_started_scaled_or_deployed_anew_does_it_again() {
    let mut document = seeded();
    run(&mut document, false);
    run(&mut document, true);
    assert_eq!(closed(&document), [].into());

    let mut document = seeded();
    write(&mut document, scale("seed", 1), 4);
    write(&mut document, scale("seed", 3), 5);
    assert_eq!(closed(&document), [0].into());

    // This also holds when the previous revision returns.
    let mut document = seeded();
    let late = ended("seed", &document, &[1]);
    write(&mut document, deploy("seed", spec("a:2")), 4);
    assert_eq!(document.propose(&[late], "ada", at(5)).unwrap(), None);
    write(&mut document, deploy("seed", spec("a:1")), 6);
    assert_eq!(closed(&document), [].into());

    let mut document = seeded();
    write(&mut document, remove("seed"), 4);
    write(&mut document, deploy("seed", spec("a:1")), 5);
    assert_eq!(closed(&document), [].into());
}

#[test]
fn the_same_file_again_changes_nothing() {
    let mut document = seeded();
    let again = deploy("seed", spec("a:1"));
    assert_eq!(document.propose(&[again], "ada", at(4)).unwrap(), None);
    assert_eq!(closed(&document), [0, 2].into());
}
