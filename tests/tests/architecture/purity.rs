//! Checks that the decision logic has no clock, socket, thread or randomness of its own.

use super::workspace::{cargo, sources};
use super::{code, of_tests};

/// Crates that must have no I/O library anywhere in their dependency tree.
const PURE_CRATES: &[&str] = &[
    "dunlin-trust",
    "dunlin-model",
    "dunlin-state",
    "dunlin-core",
    "dunlin-gossip",
];

const WORLDLY: &[&str] = &[
    "tokio", "mio", "socket2", "libp2p", "quinn", "bollard", "redb", "axum", "hyper",
];

/// Folders and files that must not name a clock, a socket, a thread, a file, an unordered
/// collection or unseeded randomness.
const PURE_PLACES: &[&str] = &[
    "crdt-state/trust/src",
    "crdt-state/model/src",
    "crdt-state/src",
    "node/interfaces/workloads/src",
    "node/core/src",
    "node/formats/deploy/src",
    "node/formats/kubernetes/src",
    "node/formats/swarm/src",
    "node/host/runtime/src/network/direct/plan",
    "node/host/runtime/src/network/translation/plan",
    "gossip/src/membership",
    "gossip/src/replication",
    "gossip/src/overlay",
    "gossip/src/paths",
    "dns/src/zone",
    "dns/src/wire",
    "dns/src/respond",
    "dns/src/answer",
    "dns/src/suffix",
    "lb/src/balance",
];

const IMPURE_WORDS: &[&str] = &[
    "Instant::now",
    "SystemTime::now",
    "std::fs",
    "std::thread",
    "std::process",
    "UdpSocket",
    "TcpStream",
    "TcpListener",
    "HashMap",
    "HashSet",
    "rand::rng(",
    "thread_rng",
    "getrandom",
    "unbounded",
    "println!",
];

#[test]
fn crates_that_decide_cannot_reach_the_world() {
    for name in PURE_CRATES {
        let tree = cargo(&[
            "tree",
            "-p",
            name,
            "-e",
            "normal",
            "--prefix",
            "none",
            "--offline",
        ]);
        for line in tree.lines() {
            let dependency = line.split(' ').next().unwrap_or_default();
            assert!(
                !WORLDLY.contains(&dependency),
                "{name} reaches {dependency}"
            );
        }
    }
}

#[test]
fn sources_that_decide_name_no_clock_socket_or_chance() {
    for place in PURE_PLACES {
        for (path, text) in sources(place)
            .into_iter()
            .filter(|(path, _)| !of_tests(path))
        {
            for (number, line) in code(&text).lines().enumerate() {
                for word in IMPURE_WORDS {
                    let place = format!("{}:{}", path.display(), number + 1);
                    assert!(!line.contains(word), "{place} names {word}");
                }
            }
        }
    }
}
