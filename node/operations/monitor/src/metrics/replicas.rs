//! Resource usage metrics of this node's replicas.

use std::collections::BTreeMap;

use dunlin_base::Caller;
use dunlin_core::engine::Engine;
use dunlin_core::io::WorkloadId;
use dunlin_runtime::{RuntimesHandle, Usage};
use dunlin_state::model::{Phase, SlotId};
use futures::future::join_all;

use super::text::{Kind, Text};
use crate::Monitor;

/// Concurrent usage reads.
const AT_ONCE: usize = 8;

/// Maximum replicas reported: more than a host should run.
const MAX_SHOWN: usize = 1_000;

pub(super) struct Replica {
    labels: Vec<(String, String)>,
    restarts: u32,
    ready: bool,
    /// Memory limit in bytes; 0 for no limit.
    limit: u64,
    id: Option<WorkloadId>,
    usage: Option<Usage>,
    /// Bytes in its volumes.
    disk: Option<u64>,
}

type Figure = (&'static str, Kind, &'static str, fn(&Usage) -> Option<u64>);

const FIGURES: [Figure; 4] = [
    (
        "dunlin_replica_memory_bytes",
        Kind::Gauge,
        "Memory of a replica, without what the kernel could drop at once.",
        |used| used.memory,
    ),
    (
        "dunlin_replica_processes",
        Kind::Gauge,
        "Processes of a replica.",
        |used| used.processes,
    ),
    (
        "dunlin_replica_received_bytes_total",
        Kind::Counter,
        "Bytes that a container has received.",
        |used| used.network.map(|(received, _)| received),
    ),
    (
        "dunlin_replica_sent_bytes_total",
        Kind::Counter,
        "Bytes that a container has sent.",
        |used| used.network.map(|(_, sent)| sent),
    ),
];

/// This node's replicas with their current resource usage.
pub(super) async fn read(context: &Monitor, caller: &Caller) -> Vec<Replica> {
    let chosen = context.info.metrics_labels.clone();
    let sizes = context.history.volumes();
    let find = move |engine: &Engine| replicas(engine, &chosen, &sizes);
    let mut replicas = context.engine.ask(find).await.unwrap_or_default();
    let may_see = |replica: &Replica| {
        let mut labels = replica.labels.iter();
        labels.any(|(name, value)| name == "namespace" && caller.sees(value))
    };
    replicas.retain(may_see);
    for some in replicas.chunks_mut(AT_ONCE) {
        let read = some
            .iter()
            .map(|one| used(&context.runtimes, one.id.as_ref()));
        let read = join_all(read).await;
        some.iter_mut()
            .zip(read)
            .for_each(|(one, used)| one.usage = used);
    }
    replicas
}

async fn used(runtimes: &RuntimesHandle, id: Option<&WorkloadId>) -> Option<Usage> {
    runtimes.usage(id?).await.ok()
}

fn replicas(engine: &Engine, chosen: &[String], sizes: &BTreeMap<SlotId, u64>) -> Vec<Replica> {
    let chosen = distinct_labels(chosen);
    let report = engine.report();
    let claims = report
        .claims
        .iter()
        .filter(|claim| !claim.phase.has_ended());
    let replicas = claims.take(MAX_SHOWN).map(|claim| {
        let service = &claim.slot.service;
        let mut labels = vec![
            ("namespace".to_owned(), service.namespace().to_owned()),
            ("service".to_owned(), service.name().to_owned()),
            ("slot".to_owned(), claim.slot.slot.to_string()),
        ];
        let known = engine.desired().services.get(service);
        let own = known.map(|known| &known.spec.labels);
        labels.extend(chosen.iter().filter_map(|(label, name)| {
            let value = own?.get(*name)?;
            Some((label.clone(), value.clone()))
        }));
        let runs = claim.phase == Phase::Running;
        Replica {
            labels,
            restarts: claim.restarts_since_update(),
            ready: claim.ready,
            limit: known.map_or(0, |known| known.spec.limit.memory),
            id: runs.then(|| engine.running(&claim.slot)).flatten(),
            usage: None,
            disk: sizes.get(&claim.slot).copied(),
        }
    });
    replicas.collect()
}

/// The chosen labels by their names in metrics. Prometheus refuses a page on which a name repeats.
fn distinct_labels(chosen: &[String]) -> BTreeMap<String, &String> {
    let mut labels = BTreeMap::new();
    for name in chosen {
        let mut free = label(name);
        while labels.get(&free).is_some_and(|other| *other != name) {
            free.push('_');
        }
        labels.insert(free, name);
    }
    labels
}

/// Converts a container label to a valid Prometheus label name. The prefix avoids collisions with Dunlin's own labels.
fn label(name: &str) -> String {
    let plain = |c: char| if c.is_ascii_alphanumeric() { c } else { '_' };
    format!("label_{}", name.chars().map(plain).collect::<String>())
}

pub(super) fn of_replicas(text: &mut Text, replicas: &[Replica]) {
    if replicas.is_empty() {
        return;
    }
    let labelled = || replicas.iter().map(|one| (one, words(&one.labels)));
    text.family(
        "dunlin_replica_cpu_seconds_total",
        Kind::Counter,
        "Processor time that a replica has used since it started.",
    );
    for (one, labels) in labelled() {
        if let Some(cpu) = one.usage.and_then(|used| used.cpu_us) {
            text.value(&labels, format_args!("{:.3}", cpu as f64 / 1_000_000.0));
        }
    }
    for (name, kind, help, read) in FIGURES {
        text.family(name, kind, help);
        for (one, labels) in labelled() {
            if let Some(value) = one.usage.as_ref().and_then(read) {
                text.value(&labels, value);
            }
        }
    }
    text.family(
        "dunlin_replica_memory_limit_bytes",
        Kind::Gauge,
        "Memory that a replica may have; absent where it has no limit.",
    );
    for (one, labels) in labelled().filter(|(one, _)| one.limit > 0) {
        text.value(&labels, one.limit);
    }
    let help = "Size of a replica's volumes, measured once an hour.";
    text.family("dunlin_replica_disk_bytes", Kind::Gauge, help);
    for (one, labels) in labelled() {
        if let Some(size) = one.disk {
            text.value(&labels, size);
        }
    }
    text.family(
        "dunlin_replica_restarts_total",
        Kind::Counter,
        "Restarts of a replica on this node since its last update.",
    );
    for (one, labels) in labelled() {
        text.value(&labels, one.restarts);
    }
    text.family(
        "dunlin_replica_ready",
        Kind::Gauge,
        "Whether a replica may have traffic.",
    );
    for (one, labels) in labelled() {
        text.value(&labels, u8::from(one.ready));
    }
}

fn words(labels: &[(String, String)]) -> Vec<(&str, &str)> {
    labels
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_str()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_of_containers_become_names_that_are_allowed() {
        assert_eq!(label("com.example/Team-1"), "label_com_example_Team_1");
        let one = Replica {
            labels: vec![("service".to_owned(), "w\"eb".to_owned())],
            restarts: 3,
            ready: true,
            limit: 1 << 20,
            id: None,
            disk: None,
            usage: Some(Usage {
                cpu_us: Some(1_500_000),
                ..Usage::default()
            }),
        };
        let mut text = Text::default();
        of_replicas(&mut text, &[one]);
        let text = text.finish();
        assert!(text.contains("dunlin_replica_cpu_seconds_total{service=\"w\\\"eb\"} 1.500\n"));
        assert!(
            text.contains("dunlin_replica_restarts_total{service=\"w\\\"eb\"} 3\n"),
            "{text}"
        );
    }

    #[test]
    fn labels_that_differ_only_in_punctuation_get_names_of_their_own() {
        let chosen = ["a.b", "a-b", "a.b"].map(str::to_owned);
        let names = Vec::from_iter(distinct_labels(&chosen).into_keys());
        assert_eq!(names, ["label_a_b", "label_a_b_"]);
    }
}
