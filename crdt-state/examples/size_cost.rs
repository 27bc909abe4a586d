//! Measures the cost of many services: the time to load them from disk, the time of later changes, and memory use.
//!
//! `cargo run --release -p dunlin-state --example size_cost [SERVICES] [CHANGES]`

use std::error::Error;
use std::fs;
use std::time::Instant;

use bytes::Bytes;
use dunlin_state::Now;
use dunlin_state::desired::{Actor, Command, Document, Rules};
use dunlin_state::model::{NodeId, ServiceSpec};
use dunlin_trust::{Credential, Founding, SecretKey};

const SECONDS: u64 = 1_800_000_000;

/// Services in one file.
const STACK: usize = 100;

fn main() -> Result<(), Box<dyn Error>> {
    let mut numbers = std::env::args().skip(1).map(|n| n.parse::<usize>());
    let services = numbers.next().unwrap_or(Ok(3_000))?;
    let changes = numbers.next().unwrap_or(Ok(600))?;
    let key = SecretKey::from_seed([1; 32]);
    let founding = Founding::new([2; 32], [3; 32], key.public(), SECONDS);
    let root = founding.root.public();
    let credential = Credential::new(key, founding.admin, &root)?;
    let rules = Rules::new(Some(root), vec![credential]);

    let mut writer = Document::new(actor(1));
    writer.set_rules(rules.clone());
    let saved = writer.save();
    let began = Instant::now();
    let mut stored = Vec::new();
    for first in (0..services).step_by(STACK) {
        let numbers = first..services.min(first + STACK);
        let commands: Result<Vec<_>, _> = numbers.map(deploy).collect();
        let change = writer.propose(&commands?, "bench", now(first))?;
        stored.extend(change);
    }
    report("deployed", began, &writer);

    let began = Instant::now();
    let replayed = Document::load_prefix(&saved, &stored, actor(2), Some(rules.clone()))?;
    report("started from changes", began, &replayed.document);

    let began = Instant::now();
    let saved = writer.save();
    report("saved", began, &writer);

    let began = Instant::now();
    let loaded = Document::load_prefix(&saved, &[], actor(3), Some(rules))?;
    let mut readers = [replayed.document, loaded.document];
    report("started from a document", began, &readers[1]);

    let (mut made, mut taken) = (Vec::new(), Vec::new());
    for n in 0..changes {
        let command = Command::SetRunning {
            service: name(n * services / changes.max(1))?,
            running: false,
        };
        let began = Instant::now();
        let change: Option<Bytes> = writer.prepare(&[command], "bench", now(services + n))?;
        let change = change.ok_or("nothing changed")?;
        made.push(began.elapsed());
        let _same = writer.apply_changes(std::slice::from_ref(&change))?;
        for reader in &mut readers {
            let began = Instant::now();
            let applied = reader.apply_changes(std::slice::from_ref(&change))?;
            taken.push(began.elapsed());
            if !applied.refused.is_empty() {
                return Err("refused".into());
            }
        }
    }
    made.sort();
    taken.sort();
    report("after as many changes", began, &readers[0]);
    if let (Some(made), Some(taken)) = (made.get(changes / 2), taken.get(changes)) {
        println!("a change: {made:.1?} to make, {taken:.1?} to apply");
    }
    Ok(())
}

fn actor(boot: u64) -> Actor {
    Actor::new(NodeId::from_bytes([1; 32]), boot)
}

fn now(n: usize) -> Now {
    let time = SECONDS * 1_000 + n as u64;
    Now {
        mono: time,
        wall: time,
    }
}

fn name(n: usize) -> Result<dunlin_state::model::ServiceKey, Box<dyn Error>> {
    Ok(format!("shop/s{n:05}").parse()?)
}

fn deploy(n: usize) -> Result<Command, Box<dyn Error>> {
    let spec = ServiceSpec {
        image: "registry.example/web:1.2.3".to_owned(),
        ..ServiceSpec::default()
    };
    Ok(Command::Deploy {
        service: name(n)?,
        spec: Box::new(spec),
        replicas: Some(0),
    })
}

fn report(what: &str, began: Instant, document: &Document) {
    let took = began.elapsed();
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find(|line| line.starts_with("VmRSS"));
    let resident = line.unwrap_or_default().trim_start_matches("VmRSS:").trim();
    println!(
        "{what}: {took:.1?}, {resident} resident, {} changes",
        document.change_count()
    );
}
