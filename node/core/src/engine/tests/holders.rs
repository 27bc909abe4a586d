//! One node that gets volume reports of unknown nodes from its peers.

use std::collections::BTreeMap;

use bytes::Bytes;
use dunlin_gossip::replication::ProposalId;
use dunlin_state::Now;
use dunlin_state::desired::Command;
use dunlin_state::model::{
    Claim, HeldVolume, NodeId, NodeReport, ServiceSpec, Slot, SlotId, Version, VolumeMount,
};
use dunlin_state::observed::{Envelope, Register};

use super::net::{config, key, node_id, seal};
use crate::engine::Engine;
use crate::engine::holders::{BYTES_PER_SECOND, MAX_HOLDER_BYTES, MAX_HOLDERS};
use crate::io::{Effect, Input, Recovered, Write};
use crate::wire::PeerMessage;

/// Claims that make a register about a mebibyte long.
const GIANT: u32 = 780;

struct Bench {
    engine: Engine,
    now: u64,
    disk: BTreeMap<NodeId, Bytes>,
    sent: Vec<Sent>,
}

struct Sent {
    at: u64,
    to: NodeId,
    of: NodeId,
    bytes: usize,
}

impl Bench {
    /// Starts a node with a service that names the volume `data`.
    fn new() -> Self {
        let mut bench = Self::start(Vec::new());
        let mount = VolumeMount {
            source: "data".to_owned(),
            target: "/data".to_owned(),
            ..VolumeMount::default()
        };
        let spec = ServiceSpec {
            command: vec!["serve".to_owned()],
            volumes: vec![mount],
            ..ServiceSpec::default()
        };
        bench.input(Input::Propose {
            id: ProposalId(1),
            commands: vec![Command::Deploy {
                service: key(),
                spec: Box::new(spec),
                replicas: Some(0),
            }],
            author: "test".to_owned(),
        });
        assert!(bench.engine.desired().services.contains_key(&key()));
        bench
    }

    fn start(holders: Vec<Bytes>) -> Self {
        let recovered = Recovered {
            holders,
            ..Recovered::default()
        };
        let now = Now {
            mono: 1_000,
            wall: 1_000,
        };
        let seal = seal(node_id(0));
        let (engine, effects) = Engine::new(config(0, 1), seal, recovered, now).unwrap();
        let mut bench = Self {
            engine,
            now: now.mono,
            disk: BTreeMap::new(),
            sent: Vec::new(),
        };
        bench.perform(effects);
        bench
    }

    fn input(&mut self, input: Input) {
        let now = Now {
            mono: self.now,
            wall: self.now,
        };
        let effects = self.engine.handle(input, now);
        self.perform(effects);
    }

    fn perform(&mut self, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Persist { id, writes } => {
                    for write in writes {
                        match write {
                            Write::Holder(node, bytes) if bytes.is_empty() => {
                                self.disk.remove(&node);
                            }
                            Write::Holder(node, bytes) => drop(self.disk.insert(node, bytes)),
                            _ => {}
                        }
                    }
                    self.input(Input::Persisted(id));
                }
                Effect::SendMessage {
                    to,
                    message: PeerMessage::Holder(bytes),
                    ..
                } => self.sent.push(Sent {
                    at: self.now,
                    to,
                    of: opened(&bytes),
                    bytes: bytes.len(),
                }),
                _ => {}
            }
        }
    }

    fn run(&mut self, duration: u64) {
        let end = self.now + duration;
        while let Some(due) = self.engine.poll_timeout().filter(|due| *due <= end) {
            self.now = self.now.max(due);
            self.input(Input::Timeout);
        }
        self.now = end;
    }

    fn hear(&mut self, from: u8, bytes: Bytes) {
        self.input(Input::Decoded {
            from: node_id(from),
            message: PeerMessage::Holder(bytes),
        });
    }

    fn known(&self) -> Vec<NodeId> {
        let mut known: Vec<_> = self.engine.volumes().iter().map(|copy| copy.node).collect();
        known.sort_unstable();
        known
    }

    fn sent_to(&self, peer: u8) -> Vec<NodeId> {
        let nodes = self.sent.iter().filter(|one| one.to == node_id(peer));
        let mut nodes: Vec<_> = nodes.map(|one| one.of).collect();
        nodes.sort_unstable();
        nodes
    }

    /// Asserts the rate limit for every time span, with a slack of two seconds and one message.
    fn assert_paced(&self) {
        for (index, first) in self.sent.iter().enumerate() {
            let mut sent = 0;
            for one in &self.sent[index..] {
                let millis = (one.at - first.at + 2_000) as usize;
                assert!(sent * 1_000 <= BYTES_PER_SECOND * millis, "{sent} bytes");
                sent += one.bytes;
            }
        }
    }
}

fn opened(bytes: &[u8]) -> NodeId {
    let (header, _) = Envelope::peek(bytes).unwrap();
    header.node
}

fn outsider(number: u16) -> NodeId {
    let mut bytes = [0xee; 32];
    bytes[..2].copy_from_slice(&number.to_be_bytes());
    NodeId::from_bytes(bytes)
}

/// The signed register of a node with this volume and this many claims.
fn said(node: NodeId, seq: u64, volume: &str, claims: u32) -> Bytes {
    let claim = |replica| {
        let slot = SlotId {
            service: key(),
            slot: Slot::Replica(replica),
        };
        let won = Claim::won(slot, 1, "r", &ServiceSpec::default(), 0);
        Claim {
            message: Some("x".repeat(1_000)),
            ..won
        }
    };
    let report = NodeReport {
        name: "stranger".to_owned(),
        claims: (0..claims).map(claim).collect(),
        volumes: vec![HeldVolume {
            volume: volume.parse().unwrap(),
            generation: 1,
            used: true,
            since: 5,
            backup: None,
            given: None,
            succeeds: None,
            lineage: None,
            impediment: None,
            is_written: false,
        }],
        ..NodeReport::default()
    };
    let version = Version { boot: 1, seq };
    let register = Register::first(node, version, report, &*seal(node)).unwrap();
    register.encode(None)
}

#[test]
fn invented_holders_stay_within_both_bounds_and_who_was_there_before_stays() {
    let mut bench = Bench::new();
    let honest = outsider(999);
    bench.hear(1, said(honest, 1, "data", 5));
    for number in 0..100 {
        // They report a named volume, which is the most likely to be kept.
        bench.hear(1, said(outsider(number), 1, "data", GIANT));
    }
    bench.run(120_000);
    let (nodes, bytes) = bench.engine.holders.kept.size();
    assert!((10..20).contains(&nodes), "{nodes} are kept");
    assert!(bytes <= MAX_HOLDER_BYTES);
    let written: usize = bench.disk.values().map(Bytes::len).sum();
    assert!(bench.disk.len() == nodes && written <= MAX_HOLDER_BYTES);
    let known = bench.known();
    assert!(known.len() == nodes && known.contains(&honest));
    // The same holds after a power loss.
    let again = Bench::start(bench.disk.into_values().collect());
    assert_eq!(again.known(), known);
}

#[test]
fn the_newest_of_what_no_service_names_gives_way_and_is_forgotten() {
    let mut bench = Bench::new();
    let most = MAX_HOLDERS as u16;
    for number in 0..most {
        bench.hear(1, said(outsider(number), 1, "idle", 0));
    }
    bench.run(10_000);
    bench.hear(1, said(outsider(most), 1, "idle", 0));
    assert!(!bench.known().contains(&outsider(most)), "there is no room");
    bench.hear(1, said(outsider(most + 1), 1, "data", 0));
    bench.run(10_000);
    let expected = (0..most - 1).chain([most + 1]).map(outsider);
    assert_eq!(bench.known(), expected.collect::<Vec<_>>());
    assert_eq!(
        bench.disk.keys().copied().collect::<Vec<_>>(),
        bench.known()
    );
}

#[test]
fn of_equals_only_the_removed_give_way() {
    let mut bench = Bench::new();
    let most = MAX_HOLDERS as u16;
    for number in 0..most {
        bench.hear(1, said(outsider(number), 1, "data", 0));
    }
    bench.hear(1, said(outsider(most), 1, "data", 0));
    assert!(!bench.known().contains(&outsider(most)));
    bench.engine.removed.insert(outsider(7));
    bench.hear(1, said(outsider(most), 1, "data", 0));
    let known = bench.known();
    assert!(known.len() == MAX_HOLDERS && known.contains(&outsider(most)));
    assert!(!known.contains(&outsider(7)));
}

#[test]
fn an_update_is_passed_on_slowly_once_and_whole() {
    let mut bench = Bench::new();
    for peer in 1..4 {
        bench.input(Input::Connected(node_id(peer)));
    }
    let mut all = Vec::new();
    for number in 0..4 {
        let giant = said(outsider(number), 1, "data", GIANT);
        bench.hear(1, giant.clone());
        // A peer that has reported it as well does not get it.
        bench.hear(2, giant);
        all.push(outsider(number));
    }
    for number in 4..100 {
        bench.hear(1, said(outsider(number), 1, "data", 5));
        all.push(outsider(number));
    }
    bench.run(60_000);
    assert_eq!(bench.sent_to(1), []);
    assert_eq!(bench.sent_to(3), all);
    // The first one had already been sent when the second peer reported it.
    let sent = bench.sent_to(2);
    assert!(sent.ends_with(&all[4..]) && sent.len() <= 97);
    bench.assert_paced();
}

#[test]
fn a_peer_that_connects_over_and_over_does_not_keep_others_waiting() {
    let mut bench = Bench::new();
    let all: Vec<_> = (0..10).map(outsider).collect();
    for node in &all {
        bench.hear(1, said(*node, 1, "data", 100));
    }
    bench.input(Input::Connected(node_id(3)));
    for _ in 0..150 {
        bench.input(Input::Disconnected(node_id(2)));
        bench.input(Input::Connected(node_id(2)));
        bench.run(100);
    }
    assert_eq!(bench.sent_to(3), all);
    bench.assert_paced();
}

#[test]
fn of_two_words_with_one_number_the_first_counts() {
    let mut bench = Bench::new();
    bench.input(Input::Connected(node_id(3)));
    for _ in 0..3 {
        bench.hear(1, said(outsider(1), 1, "data", 0));
        bench.hear(2, said(outsider(1), 1, "other", 0));
    }
    bench.run(10_000);
    assert_eq!(bench.sent_to(3), [outsider(1)]);
    bench.hear(2, said(outsider(1), 2, "other", 0));
    let volumes = bench.engine.volumes();
    assert_eq!(volumes[0].held.volume.name(), "other");
    assert_eq!((volumes.len(), bench.sent_to(3).len()), (1, 2));
}
