//! Captions of tables and plots. They are kept apart from the samples, so that wording can change without a new run.

use super::comparisons::Kind;

/// The quantity's name in the samples, its caption, and the heading of its axis.
#[rustfmt::skip]
const CAPTIONS: &[(&str, &str, &str)] = &[
    ("from the request to the last process ready", "Time until all processes are ready", "replicas"),
    ("from the command to the last container", "Time until all containers run", "replicas"),
    ("one container is replaced", "Time to replace one container", "interval"),
    ("one line is edited", "Time from the start of the command", "until"),
    ("from the loss to six containers elsewhere", "Time until six containers run on the other hosts", "fault"),
    ("tasks", "Completed tasks", "workload"),
    ("backup", "Time of a backup or restore", "backup"),
    ("answers meanwhile", "Answers of an application meanwhile, 99th percentile", "backup"),
    ("99th percentile of transactions", "Time of a transaction, 99th percentile", "database"),
    ("longest transaction", "Longest transaction", "database"),
    ("reads of the daemons", "Reads of both daemons", "database"),
    ("disk writes of the daemons", "Disk writes of both daemons", "database"),
    ("processor time of the machine", "Processor use of the whole machine", "database"),
    ("peak memory of the sender", "Peak resident memory of the sending daemon", "database"),
    ("refreshes", "Refreshes of the copy", "database"),
    ("processor time of the sender per refresh", "Processor time of the sending daemon per refresh", "database"),
    ("redis", "Redis GET requests", "load"),
    ("download", "Throughput of one HTTP download", "file"),
    ("killed: known to all others", "Time until all hosts detect a killed host", "hosts"),
    ("cable pulled: known to all others", "Time until all hosts detect an unplugged host", "hosts"),
    ("started again: knows all others, and they it", "Time until a restarted host has rejoined", "hosts"),
    ("from the answer until all have it", "Time until all hosts have a write", "hosts"),
    ("resident memory", "Resident memory", "hosts / services"),
    ("processor time", "Processor use", "hosts / services"),
    ("open files", "Open file descriptors", "minutes"),
    ("the state's file", "Size of the state file", "minutes"),
    ("changes in the document's history", "Length of the state's history", "minutes"),
    ("written to disk", "Disk writes", "minutes"),
    ("the binary", "Size of the stripped program", "program"),
    ("from the start until the API answers", "Time until the API answers", "start"),
    ("answers a second", "DNS answers", "load"),
    ("processor time of an answer", "Processor time per answer", "load"),
    ("latency, at % of what the slowest answers", "Mean latency with 4 sockets", SHARE),
    ("a second", "Requests or connections", "load"),
    ("processor time of each", "Processor time per request or connection", "load"),
    ("p50 on one node, at % of what the slowest carries", "Median latency on one node", SHARE),
    ("p99 on one node, at % of what the slowest carries", "99th percentile of latency on one node", SHARE),
    ("p50 between two nodes, at % of what the slowest carries", "Median latency between two nodes", SHARE),
    ("p99 between two nodes, at % of what the slowest carries", "99th percentile of latency between two nodes", SHARE),
    ("one stream between two nodes", "Throughput of one stream between two nodes", "link"),
    ("memory with idle connections", "Resident memory with idle connections", "connections"),
    ("processor time of a member, each minute", "Processor time per node and minute", "nodes"),
    ("processor time of a member with cold caches, each minute", "Processor time per node and minute, cold caches", "nodes"),
    ("datagrams of a member, each minute", "Messages per node and minute", "nodes"),
    ("bytes of a member, each minute", "Traffic per node and minute", "nodes"),
    ("from a crash until all know", "Time until all nodes detect a crash", "nodes"),
    ("slots awarded a second of wall time", "Replicas placed, by the wall clock", "nodes"),
];

const SHARE: &str = "load, % of the slowest program's maximum";

/// The caption and the heading of the axis.
pub(super) fn of(kind: Kind, what: &str) -> (&str, &'static str) {
    match CAPTIONS.iter().find(|(name, ..)| *name == what) {
        // The soak test shares a quantity with the idle daemons.
        Some((_, caption, _)) if kind == Kind::Soak => (caption, "minutes"),
        Some((_, caption, axis)) => (caption, axis),
        None => (what, ""),
    }
}
