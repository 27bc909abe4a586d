//! Tests of grants for jobs that start at most once.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::model::{RunId, Slot};
use proptest::prelude::*;

use super::super::given::Ledger;
use super::super::parts::{Effect, Fate, Grants, Message, Wanted};
use super::super::{Memory, Part, Try};
use super::*;

fn slot_at(seconds: u64) -> SlotId {
    SlotId {
        service: RunId::Instant(seconds)
            .service(&"job".parse().unwrap())
            .unwrap(),
        slot: Slot::Replica(0),
    }
}

/// Five nodes, of which the first three vote. A node starts the part as soon as it may. A restarted node keeps only the
/// state on its disk.
struct Town {
    nodes: Vec<Grants>,
    /// The state on each disk, and the writes in progress.
    disks: Vec<Memory>,
    queue: BTreeMap<(u64, u64), (u8, u8, Message)>,
    syncs: BTreeMap<(u64, u64), (u8, Memory, u64)>,
    lives: [u64; 5],
    holds: BTreeSet<u8>,
    begun: Vec<u8>,
    cut: Vec<(u8, u8)>,
    now: u64,
    seq: u64,
}

impl Town {
    fn new() -> Self {
        Self {
            nodes: (0..5)
                .map(|n| Grants::new(n + 1, Memory::default()))
                .collect(),
            disks: vec![Memory::default(); 5],
            queue: BTreeMap::new(),
            syncs: BTreeMap::new(),
            lives: [0; 5],
            holds: BTreeSet::new(),
            begun: Vec::new(),
            cut: Vec::new(),
            now: 0,
            seq: 0,
        }
    }

    fn restart(&mut self, node: u8) {
        let at = usize::from(node);
        self.lives[at] += 1;
        self.seq += 1;
        self.nodes[at] = Grants::new(self.seq * 10 + 7, self.disks[at].clone());
    }

    fn perform(&mut self, node: u8, effects: Vec<Effect>) {
        for effect in effects {
            let Effect::Send { to, message } = effect else {
                continue;
            };
            let to = to.as_bytes()[0];
            if !self.cut.contains(&(node, to)) {
                self.seq += 1;
                // Messages may be reordered.
                let delay = 5 + self.seq * 7 % 30;
                let key = (self.now + delay, self.seq);
                self.queue.insert(key, (node, to, message));
            }
        }
    }

    fn run(&mut self, duration: u64) {
        let end = self.now + duration;
        while self.now < end {
            self.now += 10;
            while let Some(entry) = self.queue.first_entry().filter(|e| e.key().0 <= self.now) {
                let (from, to, message) = entry.remove();
                let effects = self.nodes[usize::from(to)].handle(id(from), message, true, self.now);
                self.perform(to, effects);
            }
            while let Some(entry) = self.syncs.first_entry().filter(|e| e.key().0 <= self.now) {
                let (node, memory, epoch) = entry.remove();
                let at = usize::from(node);
                // A write that was in progress during a power loss is lost.
                if self.lives[at] == epoch {
                    self.disks[at] = memory;
                    let effects = self.nodes[at].written(true, self.now);
                    self.perform(node, effects);
                }
            }
            for node in 0..5 {
                self.step(node);
            }
        }
    }

    fn step(&mut self, node: u8) {
        let at = usize::from(node);
        let begun = self.nodes[at].fate(&slot_at(60)) == Some(Fate::Begun);
        let wanted = self.holds.contains(&node).then(|| {
            let wanted = Wanted {
                electorate: None,
                deployed: 0,
                voters: vec![id(0), id(1), id(2)],
                begun,
            };
            (slot_at(60), wanted)
        });
        self.nodes[at].want(wanted.into_iter().collect(), self.now);
        if self.nodes[at]
            .poll_timeout()
            .is_some_and(|due| due <= self.now)
        {
            let effects = self.nodes[at].handle_timeout(self.now);
            self.perform(node, effects);
        }
        if let Some(memory) = self.nodes[at].take_unwritten(self.now) {
            self.seq += 1;
            let key = (self.now + 20, self.seq);
            self.syncs.insert(key, (node, memory, self.lives[at]));
        }
        if self.nodes[at].fate(&slot_at(60)) == Some(Fate::Mine) {
            self.begun.push(node);
            let wanted = Wanted {
                electorate: None,
                deployed: 0,
                voters: vec![id(0), id(1), id(2)],
                begun: true,
            };
            self.nodes[at].want([(slot_at(60), wanted)].into(), self.now);
        }
    }
}

#[test]
fn one_of_two_begins_it_and_none_after_that() {
    let mut town = Town::new();
    town.holds = [3, 4].into();
    town.run(30_000);
    assert_eq!(town.begun.len(), 1);
    let first = town.begun[0];
    town.restart(first);
    town.run(30_000);
    assert_eq!(town.begun, [first]);
    for node in [3, 4] {
        let fate = town.nodes[node].fate(&slot_at(60));
        let by = Some(id(first));
        assert!(
            matches!(fate, Some(Fate::Taken { by: who }) if who == by),
            "{fate:?}"
        );
    }
}

#[test]
fn what_was_not_begun_is_taken_back_and_another_begins_it() {
    let mut town = Town::new();
    // Two voters are unreachable, so node 3 never has a majority.
    town.cut = vec![(3, 1), (3, 2)];
    town.holds = [3].into();
    town.run(3_000);
    assert!(town.begun.is_empty());
    town.holds.clear();
    town.run(1_000);
    // The first voter must have released its grant, because another voter is unreachable now.
    town.cut = vec![(4, 2)];
    town.holds = [4].into();
    town.run(10_000);
    assert_eq!(town.begun, [4]);
}

/// Neither node has started the part, and no node ever will. The next holder must detect that.
#[test]
fn votes_of_two_that_have_died_leave_no_majority() {
    let mut town = Town::new();
    town.cut = vec![(3, 1), (3, 2), (4, 0), (4, 2)];
    town.holds = [3, 4].into();
    town.run(2_000);
    town.restart(3);
    town.restart(4);
    town.holds = [2].into();
    let is_unobtainable = |town: &Town, dead: &[u8]| {
        let dead: Vec<NodeId> = dead.iter().map(|node| id(*node)).collect();
        town.nodes[2].is_unobtainable(&slot_at(60), |by, since| {
            since + 10_000 < town.now && by.is_some_and(|node| dead.contains(&node))
        })
    };
    town.run(8_000);
    assert!(!is_unobtainable(&town, &[3, 4]), "it is too early to say");
    town.run(20_000);
    assert!(is_unobtainable(&town, &[3, 4]));
    assert!(!is_unobtainable(&town, &[3]), "the other may take it back");
    assert!(town.begun.is_empty());
}

#[test]
fn voters_remember_it_when_all_of_them_lose_power() {
    let mut town = Town::new();
    town.holds = [3].into();
    town.run(2_000);
    assert_eq!(town.begun, [3]);
    (0..5).for_each(|node| town.restart(node));
    town.holds = [4].into();
    town.run(30_000);
    assert_eq!(town.begun, [3]);
}

#[test]
fn a_voter_gives_nothing_that_it_does_not_know_to_be_open() {
    let mut parts = Grants::new(1, Memory::default());
    let part = Part {
        slot: slot_at(60),
        deployed: 0,
    };
    let by = Try { id: 1, round: 0 };
    let ask = Message::Ask {
        part,
        by,
        electorate: None,
    };
    assert_eq!(parts.handle(id(3), ask.clone(), false, 0), []);
    assert_eq!(parts.take_unwritten(10), None);
    assert_eq!(parts.handle(id(3), ask, true, 0), []);
    assert!(parts.take_unwritten(10).is_some());
    assert_eq!(parts.written(true, 20).len(), 1);
}

/// For a job that runs every minute for a day, the first runs are forgotten and never granted again.
#[test]
fn forgotten_instants_are_not_given_anew() {
    let mut ledger = Ledger::new(Memory::default());
    let part = |minute: u64| Part {
        slot: slot_at(minute * 60),
        deployed: 0,
    };
    let by = Try { id: 1, round: 0 };
    for minute in 0..1_440 {
        assert_eq!(ledger.ask(id(3), part(minute), by, true, 0), None);
    }
    let memory = ledger.take_unwritten(0).unwrap();
    assert!(memory.given.len() < 1_000);
    let mut ledger = Ledger::new(memory);
    for minute in 0..1_440 {
        let other = Try { id: 2, round: 0 };
        let answer = ledger.ask(id(4), part(minute), other, true, 0);
        assert!(matches!(answer, Some(Message::Taken { .. })), "{minute}");
    }
}

proptest! {
    #![proptest_config(fewer_cases())]
    /// A part starts at most once, with any holders, partitions and restarts.
    #[test]
    fn never_begun_twice(
        steps in proptest::collection::vec((0..5_u8, any::<bool>(), 0..30_u32, 100..6_000_u64), 1..16),
    ) {
        let mut town = Town::new();
        for (node, holds, what, pause) in steps {
            if holds {
                town.holds.insert(node);
            } else {
                town.holds.remove(&node);
            }
            match what {
                0..25 if town.cut.len() > 8 => town.cut.clear(),
                0..25 => town.cut.push(((what / 5) as u8, (what % 5) as u8)),
                _ => town.restart((what - 25) as u8),
            }
            town.run(pause);
            prop_assert!(town.begun.len() <= 1, "begun by {:?}", town.begun);
        }
    }
}
