//! Tests of the document, by theme. Helpers first.

mod access;
mod asks;
mod budget;
mod commands;
mod concurrent;
mod confined;
mod converge;
mod disk;
mod ended;
mod fleet;
mod hooks;
mod hostile;
mod hosts;
mod in_place;
mod items;
mod liars;
mod prepared;
mod quotas;
mod rebasing;
mod refused;
mod restarts;
mod revisions;
mod rights;
mod roles;
mod settings;
mod sharing;
mod signed;
mod unattended;
mod undo;
mod variables;
mod vips;
mod visible;

use std::sync::Arc;

use bytes::Bytes;

use super::*;
use crate::Now;
use crate::model::{NodeId, PortSpec, ServiceKey, ServiceSpec};

/// A clock by which everything is old, so that the times of the registers alone decide what a compaction drops.
const LATE: u64 = u64::MAX;

fn actor(n: u8) -> Actor {
    Actor([n; 16])
}

fn node(n: u8) -> NodeId {
    NodeId::from_bytes([n; 32])
}

fn key(name: &str) -> ServiceKey {
    name.parse().unwrap()
}

/// The time `wall` on both clocks; each test chooses its own times.
fn at(wall: u64) -> Now {
    Now { mono: wall, wall }
}

fn spec(image: &str) -> ServiceSpec {
    ServiceSpec {
        image: image.to_owned(),
        ..ServiceSpec::default()
    }
}

fn publishing(image: &str, port: u16) -> ServiceSpec {
    ServiceSpec {
        ports: vec![PortSpec {
            target: 80,
            published: Some(port),
            ..PortSpec::default()
        }],
        ..spec(image)
    }
}

fn deploy(name: &str, spec: ServiceSpec) -> Command {
    Command::Deploy {
        service: key(name),
        spec: Box::new(spec),
        replicas: None,
    }
}

fn scale(name: &str, replicas: u32) -> Command {
    Command::Scale {
        service: key(name),
        replicas,
    }
}

fn remove(name: &str) -> Command {
    Command::Remove { service: key(name) }
}

fn stop(name: &str) -> Command {
    Command::SetRunning {
        service: key(name),
        running: false,
    }
}

/// Writes one command, which must change something.
fn write(document: &mut Document, command: Command, wall: u64) -> Bytes {
    document
        .propose(&[command], "ada", at(wall))
        .unwrap()
        .expect("it changes something")
}

/// Writes enough unrelated changes for a compaction to take `wall` as the present.
fn pass_time(document: &mut Document, wall: u64) {
    for n in 0..8 {
        let labels = [("at".to_owned(), format!("{wall}-{n}"))].into();
        write(
            document,
            Command::SetLabels {
                node: node(200),
                labels,
            },
            wall,
        );
    }
}

/// Applies one document's changes to another, which must accept them all.
fn feed(document: &mut Document, changes: &[Bytes]) -> Vec<DesiredChange> {
    let applied = document.apply_changes(changes).unwrap();
    assert_eq!(applied.refused, []);
    applied.changes
}

fn service(document: &Document, name: &str) -> Option<Service> {
    document.snapshot().services.get(&key(name)).cloned()
}

/// Runs anti-entropy until neither side has a step to send. Returns the number of steps.
fn sync(a: &mut Document, b: &mut Document) -> usize {
    let (mut with_b, mut with_a) = (SyncSession::new(), SyncSession::new());
    for round in 0..100 {
        let to_b = a.generate_step(&mut with_b);
        if let Some(step) = &to_b {
            let applied = b.receive_step(&mut with_a, step).unwrap();
            assert_eq!(applied.refused, []);
        }
        let to_a = b.generate_step(&mut with_a);
        if let Some(step) = &to_a {
            let applied = a.receive_step(&mut with_b, step).unwrap();
            assert_eq!(applied.refused, []);
        }
        if to_a.is_none() && to_b.is_none() {
            return round;
        }
    }
    panic!("anti-entropy does not come to an end");
}

/// Asserts that two documents have the same history and snapshot, and no invalid registers.
fn assert_same(a: &Document, b: &Document) {
    assert_eq!(a.id(), b.id());
    assert_eq!(a.fingerprint(), b.fingerprint());
    assert_eq!(a.snapshot(), b.snapshot());
    assert_eq!(a.invalid(), []);
}

/// Asserts that loading the saved document gives the same state as the incremental updates did.
fn assert_reads_the_same_from_disk(document: &Document) {
    let loaded = Document::load(&document.save(), &[], actor(99)).unwrap();
    assert_eq!(loaded.snapshot(), document.snapshot());
    assert_eq!(loaded.fingerprint(), document.fingerprint());
    assert_eq!(loaded.invalid(), document.invalid());
    for service in document.table.service_keys() {
        assert_eq!(loaded.history(service), document.history(service));
    }
}

fn snapshot_of(document: &Document) -> Arc<Desired> {
    document.snapshot()
}

/// Checks commands as those of an operator of their namespaces.
fn check_commands(current: &Desired, commands: &[Command]) -> Result<(), Rejection> {
    let namespaces = dunlin_trust::Namespaces::Only(Default::default());
    Bounds {
        namespaces,
        host: false,
    }
    .check(current, commands)
}
